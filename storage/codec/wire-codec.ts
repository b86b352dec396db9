import { Buffer } from "node:buffer";
import { assert } from "../../cluster/assert.ts";

/**
 * Reason why data could not be decoded.
 *
 * - `truncated`: the data ends too early.
 * - `trailing`: more bytes follow the end of the data.
 * - `malformed`: a field has an impossible value.
 * - `unsupported_version`: a newer program wrote the data.
 */
export type CodecErrorCode = "truncated" | "trailing" | "malformed" | "unsupported_version";

/**
 * Error for data from a peer or a disk that has the wrong format. The decoders of this file throw
 * no other error.
 */
export class CodecError extends Error {
  override readonly name = "CodecError";
  readonly code: CodecErrorCode;

  constructor(code: CodecErrorCode, detail: string) {
    super(`${code}: ${detail}`);
    this.code = code;
  }
}

/**
 * Returns the result of `decode`, or null if it throws anything. A decoder may hit an assertion
 * with bytes from another node, which must not end this one. So `decode` must do nothing else.
 */
export function unlessMalformed<T>(decode: () => T): T | null {
  try {
    return decode();
  } catch {
    return null;
  }
}

const initialBytes = 16 * 1024;
/**
 * Maximum size of the buffer that is kept for reuse. After a huge value, `clear` replaces the
 * buffer with a small one.
 */
const keptBytesMax = 4 * 1024 * 1024;
/** A writer also drops a grown buffer if it has not needed it this many times in a row. */
const smallUsesMax = 1000;

/**
 * Writes fields into a buffer that is reused. `take` returns a copy of the fields, so a message
 * needs only one allocation.
 *
 * Integers are LEB128 (7 bits per byte, low bits first). Bytes and strings are written after their
 * length.
 */
export class ByteWriter {
  #buffer = Buffer.allocUnsafeSlow(initialBytes);
  #length = 0;
  #smallUses = 0;

  get length(): number {
    return this.#length;
  }

  u8(value: number): void {
    this.#reserve(1);
    this.#buffer[this.#length++] = value;
  }

  /** Writes a safe integer >= 0. */
  varuint(value: number): void {
    assert(Number.isSafeInteger(value) && value >= 0, "an unsigned integer is out of range");
    this.#reserve(8);
    const buffer = this.#buffer;
    let rest = value;
    while (rest >= 0x80) {
      // `&` sees the low 32 bits of any safe integer, and is much faster than `%`.
      buffer[this.#length++] = (rest & 0x7f) | 0x80;
      rest = rest < 0x80000000 ? rest >>> 7 : Math.floor(rest / 0x80);
    }
    buffer[this.#length++] = rest;
  }

  /** Writes an integer as four bytes, big-endian, so that its size is fixed. */
  u32(value: number): void {
    this.#reserve(4);
    this.#length = this.#buffer.writeUInt32BE(value, this.#length);
  }

  bool(value: boolean): void {
    this.u8(value ? 1 : 0);
  }

  bytes(value: Uint8Array): void {
    this.varuint(value.length);
    this.raw(value);
  }

  /** Writes bytes without their length. */
  raw(value: Uint8Array): void {
    this.#reserve(value.length);
    this.#buffer.set(value, this.#length);
    this.#length += value.length;
  }

  string(value: string): void {
    // A short string has fewer than 128 bytes, so its length fits in one byte. That byte is written
    // last, because the length is known only after encoding.
    if (value.length < 0x80 / 3) {
      this.#reserve(1 + 0x80);
      const written = this.#buffer.write(value, this.#length + 1, "utf8");
      this.#buffer[this.#length] = written;
      this.#length += 1 + written;
    } else {
      this.bytes(Buffer.from(value, "utf8"));
    }
  }

  /** Returns a view of the written bytes. It is valid until the next write. */
  view(): Buffer {
    return this.#buffer.subarray(0, this.#length);
  }

  /** Returns a copy of the written bytes and empties the writer. */
  take(): Buffer {
    const result = Buffer.allocUnsafe(this.#length);
    this.#buffer.copy(result, 0, 0, this.#length);
    this.clear();
    return result;
  }

  clear(): void {
    this.#smallUses = this.#length > initialBytes ? 0 : Math.min(smallUsesMax, this.#smallUses + 1);
    this.#length = 0;
    if (this.#buffer.length > (this.#smallUses < smallUsesMax ? keptBytesMax : initialBytes)) {
      this.#buffer = Buffer.allocUnsafeSlow(initialBytes);
    }
  }

  #reserve(count: number): void {
    const needed = this.#length + count;
    if (needed <= this.#buffer.length) {
      return;
    }
    const grown = Buffer.allocUnsafeSlow(Math.max(needed, this.#buffer.length * 2));
    this.#buffer.copy(grown, 0, 0, this.#length);
    this.#buffer = grown;
  }
}

const shared = new ByteWriter();

/** Encodes a value with `write`, which must not call this function: all calls share a buffer. */
export function encodeWith<T>(write: (writer: ByteWriter, value: T) => void, value: T): Uint8Array {
  // Discards the fields of an earlier call whose `write` threw. No other call can be in progress,
  // because writing is synchronous.
  shared.clear();
  write(shared, value);
  return shared.take();
}

/**
 * Reads fields in the order in which they were written. Byte fields are views of the input. All
 * errors are CodecErrors.
 */
export class ByteReader {
  readonly #bytes: Buffer;
  #offset = 0;

  constructor(bytes: Uint8Array) {
    this.#bytes = Buffer.isBuffer(bytes)
      ? bytes
      : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  }

  get remaining(): number {
    return this.#bytes.length - this.#offset;
  }

  u8(): number {
    const value = this.#bytes[this.#offset];
    if (value === undefined) {
      throw new CodecError("truncated", "a byte is missing");
    }
    this.#offset += 1;
    return value;
  }

  /** Skips the next byte if it is 0, and returns whether it was. */
  skipsZero(): boolean {
    return this.skips(0);
  }

  /** Reads the next byte only if it has this value. Returns whether it has. */
  skips(byte: number): boolean {
    const isNext = this.#bytes[this.#offset] === byte;
    this.#offset += Number(isNext);
    return isNext;
  }

  varuint(): number {
    const first = this.u8();
    if (first < 0x80) {
      return first;
    }
    let value = first & 0x7f;
    let scale = 0x80;
    for (let count = 1; count < 8; count++) {
      const byte = this.u8();
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) {
        if (byte === 0 || value > Number.MAX_SAFE_INTEGER) {
          throw new CodecError("malformed", "an integer is not in its shortest form or too large");
        }
        return value;
      }
      scale *= 0x80;
    }
    throw new CodecError("malformed", "an integer is too long");
  }

  /**
   * Reads the number of elements of a list. Throws if that many elements of `elementBytesMin` bytes
   * do not fit in the remaining input. So callers can safely allocate memory for all elements.
   */
  count(elementBytesMin: number): number {
    const count = this.varuint();
    if (count * elementBytesMin > this.remaining) {
      throw new CodecError("truncated", `${count} elements do not fit in ${this.remaining} bytes`);
    }
    return count;
  }

  bool(): boolean {
    const value = this.u8();
    if (value > 1) {
      throw new CodecError("malformed", `not a boolean: ${value}`);
    }
    return value === 1;
  }

  bytes(): Uint8Array {
    return this.raw(this.varuint());
  }

  /** Returns the next `length` bytes. */
  raw(length: number): Uint8Array {
    const start = this.skip(length);
    return this.#bytes.subarray(start, start + length);
  }

  string(): string {
    const length = this.varuint();
    const start = this.skip(length);
    return this.#bytes.toString("utf8", start, start + length);
  }

  /** Throws CodecError `trailing` if any input is left. */
  end(): void {
    if (this.remaining !== 0) {
      throw new CodecError("trailing", `${this.remaining} bytes follow the end`);
    }
  }

  /** Skips `length` bytes, and returns the offset of the first one. */
  skip(length: number): number {
    const start = this.#offset;
    if (length > this.#bytes.length - start) {
      throw new CodecError(
        "truncated",
        `${length} bytes are expected, but only ${this.remaining} are left`,
      );
    }
    this.#offset = start + length;
    return start;
  }
}

/** Decodes `bytes` with `read`. Throws a CodecError if `read` leaves some of the bytes. */
export function decodeWith<T>(read: (reader: ByteReader) => T, bytes: Uint8Array): T {
  const reader = new ByteReader(bytes);
  const value = read(reader);
  reader.end();
  return value;
}

/** Reads the length of a list, then its elements. Each element has at least one byte. */
export function readList<T>(reader: ByteReader, read: (reader: ByteReader) => T): readonly T[] {
  const count = reader.count(1);
  const list: T[] = [];
  for (let i = 0; i < count; i++) {
    list.push(read(reader));
  }
  return list;
}

/** Writes the length of a list, then its elements. */
export function writeList<T>(
  writer: ByteWriter,
  list: readonly T[],
  write: (writer: ByteWriter, element: T) => void,
): void {
  writer.varuint(list.length);
  for (const element of list) {
    write(writer, element);
  }
}

/** Reads the format version of a message. Throws a CodecError if it is not `version`. */
export function expectVersion(reader: ByteReader, version: number, what: string): void {
  const found = reader.u8();
  if (found !== version) {
    throw new CodecError(
      found > version ? "unsupported_version" : "malformed",
      `${what} has version ${found}, this program reads ${version}`,
    );
  }
}
