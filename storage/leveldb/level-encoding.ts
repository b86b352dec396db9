import type { StoreFailure } from "../disk/failure.ts";

/** Length of the sequence number and type with which LevelDB makes an internal key of a key. */
export const sequenceBytes = 8;

/**
 * Reads LevelDB's encoding of numbers and bytes. Throws the error that `malformed` returns if the
 * data does not have this encoding.
 */
export class LittleEndianReader {
  readonly malformed: () => StoreFailure;
  readonly #bytes: Uint8Array;
  #offset = 0;

  constructor(bytes: Uint8Array, malformed: () => StoreFailure) {
    this.#bytes = bytes;
    this.malformed = malformed;
  }

  get offset(): number {
    return this.#offset;
  }

  get remaining(): number {
    return this.#bytes.length - this.#offset;
  }

  /** Reads a number with seven bits per byte, low bits first. */
  varint(): number {
    let value = 0;
    for (let scale = 1; scale < 2 ** 56; scale *= 128) {
      const byte = this.byte();
      value += (byte & 0x7f) * scale;
      if (byte < 0x80) {
        return value;
      }
    }
    throw this.malformed();
  }

  byte(): number {
    const byte = this.#bytes[this.#offset++];
    if (byte === undefined) {
      throw this.malformed();
    }
    return byte;
  }

  lengthPrefixed(): Uint8Array {
    return this.take(this.varint());
  }

  /** Reads the position of a block in its table. */
  handle(): { readonly offset: number; readonly size: number } {
    return { offset: this.varint(), size: this.varint() };
  }

  skip(count: number): void {
    if (count > this.remaining) {
      throw this.malformed();
    }
    this.#offset += count;
  }

  take(count: number): Uint8Array {
    this.skip(count);
    return this.#bytes.subarray(this.#offset - count, this.#offset);
  }
}

/**
 * Uncompresses data in Snappy's raw format (format_description.txt). The data consists of the
 * length of the result, then of literal bytes and of copies from the result so far.
 *
 * @param room receives the result, if it is large enough
 */
export function snappyUncompress(
  bytes: Uint8Array,
  malformed: () => StoreFailure,
  room?: Buffer,
): Buffer {
  const reader = new LittleEndianReader(bytes, malformed);
  const size = Math.min(reader.varint(), uncompressedBytesMax);
  const result = room !== undefined && size <= room.length ? room : Buffer.alloc(size);
  const input = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const output = new DataView(result.buffer, result.byteOffset, result.length);
  let length = 0;
  for (let at = bytes.length - reader.remaining; at < bytes.length;) {
    const tag = bytes[at++] ?? 0;
    const kind = tag & 3;
    const code = tag >>> 2;
    // The tag is followed by the length of a long literal, or by the distance of a copy.
    const numberBytes = kind === 0 ? Math.max(0, code - 59) : kind === 3 ? 4 : kind;
    let number = 0;
    for (let i = numberBytes - 1; i >= 0; i--) {
      number = 256 * number + (bytes[at + i] ?? 0);
    }
    at += numberBytes;
    const count = kind === 1 ? 4 + (code & 7) : 1 + (kind === 0 && code >= 60 ? number : code);
    const source = kind === 0 ? input : output;
    let from = kind === 0 ? at : length - number - (kind === 1 ? 256 * (code >>> 3) : 0);
    at += kind === 0 ? count : 0;
    const end = length + count;
    if ((kind !== 0 && (from < 0 || from >= length)) || at > bytes.length || end > size) {
      throw malformed();
    }
    // Four bytes at a time, if they fit and are final. Later bytes overwrite those beyond the end.
    if (end + 3 < size && (kind === 0 ? at + 3 < bytes.length : length - from > 3)) {
      for (; length < end; length += 4, from += 4) {
        output.setInt32(length, source.getInt32(from, true), true);
      }
    }
    while (length < end) {
      output.setInt8(length++, source.getInt8(from++));
    }
    length = end;
  }
  if (length !== size) {
    throw malformed();
  }
  return result.subarray(0, size);
}

/**
 * Maximum size of an uncompressed block. Index blocks have only some kilobytes. The limit prevents
 * a damaged length from allocating gigabytes.
 */
const uncompressedBytesMax = 256 * 1024 * 1024;

/** Returns the bytes of a number, as `LittleEndianReader.varint` reads them. */
export function varint(value: number): number[] {
  const bytes: number[] = [];
  let rest = value;
  for (; rest >= 0x80; rest = Math.floor(rest / 0x80)) {
    bytes.push((rest % 0x80) + 0x80);
  }
  return [...bytes, rest];
}
