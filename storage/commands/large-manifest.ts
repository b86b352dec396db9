import * as field from "../codec/fields.ts";
import type { ByteReader, ByteWriter } from "../codec/wire-codec.ts";

/** The manifest of a large value. The record of its key has this instead of the bytes. */
export interface LargeValue {
  /** The id of its upload: 32 hexadecimal digits. Ids never repeat. */
  readonly id: string;
  readonly sizeBytes: number;
  /** Size of every chunk but the last. */
  readonly chunkBytes: number;
  readonly sha256: Uint8Array;
}

/** A record, or a change of one, whose value may be large. */
export interface MaybeLarge {
  /** Present if the value is large. `value` is then empty. */
  readonly large?: LargeValue | undefined;
}

/** Length of the id of an upload. */
export const uploadIdLength = 32;

const idPattern = new RegExp(`^[0-9a-f]{${uploadIdLength}}$`);

/** The id of an upload. */
export const uploadIdField: field.Field<string> = field.checked(field.text, (id) =>
  idPattern.test(id) ? id : field.refuse("malformed", "not the id of an upload"),
);

/** The binary form of a manifest. */
export const manifestField: field.Field<LargeValue> = field.struct({
  id: uploadIdField,
  sizeBytes: field.uint,
  chunkBytes: field.checked(field.uint, (bytes) =>
    bytes > 0 ? bytes : field.refuse("malformed", "chunks are never empty"),
  ),
  sha256: field.checked(field.bytes, (digest) =>
    digest.length === 32 ? digest : field.refuse("malformed", "not a SHA-256"),
  ),
});

/**
 * Announces a manifest in front of a content type, whose codes are all lower. So other records keep
 * their form.
 */
const manifestMark = 0xff;

/** Writes the manifest of a large value, and otherwise nothing. A content type must follow. */
export function writeManifest(writer: ByteWriter, { large }: MaybeLarge): void {
  if (large !== undefined) {
    writer.u8(manifestMark);
    manifestField.write(writer, large);
  }
}

/** Reads the result of `writeManifest`. */
export function readManifest(reader: ByteReader): LargeValue | undefined {
  return reader.skips(manifestMark) ? manifestField.read(reader) : undefined;
}

/** Adds a manifest to a record. Returns the record itself if there is none. */
export function withManifest<T>(large: LargeValue | undefined, record: T): T & MaybeLarge {
  return (large === undefined ? record : { ...record, large }) as T & MaybeLarge;
}

/** Returns the number of chunks of a large value. */
export function chunksOf({ sizeBytes, chunkBytes }: LargeValue): number {
  return Math.ceil(sizeBytes / chunkBytes);
}

/** Returns the size of one chunk of a large value. */
export function bytesOfChunk({ sizeBytes, chunkBytes }: LargeValue, index: number): number {
  return Math.min(chunkBytes, sizeBytes - index * chunkBytes);
}
