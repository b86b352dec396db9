import { Buffer } from "node:buffer";
import * as field from "../codec/fields.ts";
import { decodeWith, type ByteWriter } from "../codec/wire-codec.ts";
import { stageField, type UploadName, type UploadStage } from "../commands/large-commands.ts";
import { uploadIdLength } from "../commands/large-manifest.ts";

/** The row of an upload that is open, retired or garbage. A live upload has none. */
export interface UploadRow {
  readonly stage: UploadStage;
  /** Every chunk of the upload has an index below this number. */
  readonly chunks: number;
  /** Number of times that the upload was kept in this stage. */
  readonly renewals: number;
}

/** The small row beside each chunk. It lets a sweep find the chunk's home without reading it. */
export interface ChunkLabel {
  /** The key of the value. */
  readonly key: Uint8Array;
  readonly bytes: number;
}

/** The binary form of an upload's row. */
export const uploadRowField: field.Field<UploadRow> = field.versioned(
  "an upload",
  1,
  field.struct({ stage: stageField, chunks: field.uint, renewals: field.uint }),
);

/** The binary form of a chunk's label. */
export const labelField: field.Field<ChunkLabel> = field.versioned(
  "the label of a chunk",
  1,
  field.struct({ key: field.bytes, bytes: field.uint }),
);

/** Decodes a row of the table of labels. */
export function decodeLabel(body: Uint8Array): ChunkLabel {
  return decodeWith(labelField.read, body);
}

/** Writes the row of a chunk, which is only its bytes. */
export function writeChunk(writer: ByteWriter, bytes: Uint8Array): void {
  writer.raw(bytes);
}

/** Returns the key of an upload's row: its id, then the key of its value. */
export function uploadRowKey({ key, id }: UploadName): Uint8Array {
  return Buffer.concat([Buffer.from(id, "latin1"), key]);
}

/** Returns the upload to which the key of a row belongs. */
export function uploadOfRow(rowKey: Uint8Array): UploadName {
  const id = Buffer.from(rowKey.subarray(0, uploadIdLength)).toString("latin1");
  return { key: rowKey.subarray(uploadIdLength), id };
}
