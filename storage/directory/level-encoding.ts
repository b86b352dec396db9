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
 */
export function snappyUncompress(bytes: Uint8Array, malformed: () => StoreFailure): Uint8Array {
  const reader = new LittleEndianReader(bytes, malformed);
  const result = Buffer.alloc(Math.min(reader.varint(), uncompressedBytesMax));
  let length = 0;
  while (reader.remaining > 0) {
    const tag = reader.byte();
    if ((tag & 3) === 0) {
      const literal = reader.take(1 + literalLength(tag >>> 2, reader));
      if (length + literal.length > result.length) {
        throw malformed();
      }
      result.set(literal, length);
      length += literal.length;
      continue;
    }
    const { distance, count } = copyOf(tag, reader);
    if (distance === 0 || distance > length || length + count > result.length) {
      throw malformed();
    }
    for (let i = 0; i < count; i++, length++) {
      result[length] = result[length - distance] ?? 0;
    }
  }
  if (length !== result.length) {
    throw malformed();
  }
  return result;
}

/**
 * Maximum size of an uncompressed block. Index blocks have only some kilobytes. The limit prevents
 * a damaged length from allocating gigabytes.
 */
const uncompressedBytesMax = 256 * 1024 * 1024;

function literalLength(code: number, reader: LittleEndianReader): number {
  return code < 60 ? code : littleEndian(reader.take(code - 59));
}

function copyOf(
  tag: number,
  reader: LittleEndianReader,
): { readonly distance: number; readonly count: number } {
  if ((tag & 3) === 1) {
    const low = reader.byte();
    return { distance: ((tag >>> 5) << 8) | low, count: 4 + ((tag >>> 2) & 7) };
  }
  return { distance: littleEndian(reader.take((tag & 3) === 2 ? 2 : 4)), count: 1 + (tag >>> 2) };
}

function littleEndian(bytes: Uint8Array): number {
  return bytes.reduceRight((value, byte) => value * 256 + byte, 0);
}

/** Returns the bytes of a number, as `LittleEndianReader.varint` reads them. */
export function varint(value: number): number[] {
  const bytes: number[] = [];
  let rest = value;
  for (; rest >= 0x80; rest = Math.floor(rest / 0x80)) {
    bytes.push((rest % 0x80) + 0x80);
  }
  return [...bytes, rest];
}
