import { StoreFailure } from "../disk/failure.ts";
import { Generation, readU32, readU64 } from "../disk/keys.ts";

/**
 * Writes a record whose numbers have a fixed width, big-endian. The format of wire-codec.ts is more
 * compact.
 */
export class FixedWriter {
  #buffer: Buffer;
  #length = 0;

  constructor(bytesExpected = 128) {
    this.#buffer = Buffer.allocUnsafe(bytesExpected);
  }

  u8(value: number): this {
    this.#reserve(1);
    this.#length = this.#buffer.writeUInt8(value, this.#length);
    return this;
  }

  u32(value: number): this {
    this.#reserve(4);
    this.#length = this.#buffer.writeUInt32BE(value, this.#length);
    return this;
  }

  /** Writes a safe integer in 8 bytes. */
  u64(value: number): this {
    return this.u32(Math.floor(value / 0x1_0000_0000)).u32(value % 0x1_0000_0000);
  }

  raw(bytes: Uint8Array): this {
    this.#reserve(bytes.length);
    this.#buffer.set(bytes, this.#length);
    this.#length += bytes.length;
    return this;
  }

  /** Writes the length in 4 bytes, then the bytes. */
  bytes(bytes: Uint8Array): this {
    return this.u32(bytes.length).raw(bytes);
  }

  /** Writes the length in 4 bytes, then the text as UTF-8. */
  text(text: string): this {
    return this.bytes(Buffer.from(text));
  }

  /** Returns a view of the written bytes. It is valid until the next write. */
  finish(): Buffer {
    return this.#buffer.subarray(0, this.#length);
  }

  #reserve(count: number): void {
    if (this.#length + count > this.#buffer.length) {
      const larger = Buffer.allocUnsafe(Math.max(this.#buffer.length * 2, this.#length + count));
      larger.set(this.#buffer.subarray(0, this.#length), 0);
      this.#buffer = larger;
    }
  }
}

/**
 * Reads records that FixedWriter wrote. Throws StoreFailure `corrupt` when a record ends too early
 * or has an impossible value.
 */
export class FixedReader {
  readonly #bytes: Uint8Array;
  readonly #what: string;
  #offset = 0;

  /**
   * Creates a reader of one record.
   *
   * @param what name of the record for error messages
   */
  constructor(bytes: Uint8Array, what: string) {
    this.#bytes = bytes;
    this.#what = what;
  }

  get remaining(): number {
    return this.#bytes.length - this.#offset;
  }

  u8(): number {
    return this.raw(1)[0] ?? 0;
  }

  u32(): number {
    return readU32(this.raw(4), 0);
  }

  u64(): number {
    const value = readU64(this.raw(8), 0);
    if (!Number.isSafeInteger(value)) {
      throw this.#damaged("a number is too large");
    }
    return value;
  }

  /** Returns the next `count` bytes as a view, not a copy. */
  raw(count: number): Uint8Array {
    if (count > this.remaining) {
      throw this.#damaged("it ends too early");
    }
    this.#offset += count;
    return this.#bytes.subarray(this.#offset - count, this.#offset);
  }

  generation(): Generation {
    const value = this.u32();
    if (value === 0) {
      throw this.#damaged("there is no generation 0");
    }
    return Generation(value);
  }

  bytes(): Uint8Array {
    return this.raw(this.u32());
  }

  text(): string {
    return Buffer.from(this.bytes()).toString("utf8");
  }

  end(): void {
    if (this.remaining !== 0) {
      throw this.#damaged("bytes follow its end");
    }
  }

  #damaged(why: string): StoreFailure {
    return new StoreFailure("corrupt", `${this.#what} cannot be read: ${why}`);
  }
}
