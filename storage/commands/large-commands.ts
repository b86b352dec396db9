import { Buffer } from "node:buffer";
import * as field from "../codec/fields.ts";
import { always, type CommandDescriptions, need, ofNodes } from "./description.ts";
import { uploadIdField } from "./large-manifest.ts";

/** Names an upload, and the large value that it becomes. The shard of `key` is its home. */
export interface UploadName {
  readonly key: Uint8Array;
  readonly id: string;
}

/** Names a chunk. `chunkKeyOf` decides its shard, and `key` the rights that it needs. */
export interface ChunkName extends UploadName {
  readonly index: number;
}

/**
 * The stages of an upload. It passes them in this order, and can skip `live` and `retired`.
 *
 * - `open`: chunks arrive.
 * - `live`: the record of the key has the manifest.
 * - `retired`: the key no longer has it. Readers can keep the chunks.
 * - `garbage`: the chunks are being deleted.
 * - `unknown`: home has forgotten the upload. Its remaining chunks are strays.
 */
export type UploadStage = "open" | "live" | "retired" | "garbage" | "unknown";

/** Opens an upload. It may store chunks with an index below `chunks`. */
export interface UploadBeginCommand extends UploadName {
  readonly type: "upload_begin";
  readonly chunks: number;
}

/** Restarts the time of an open or retired upload, and raises its number of chunks to `chunks`. */
export interface UploadKeepCommand extends UploadName {
  readonly type: "upload_keep";
  readonly chunks: number;
}

/** Turns an open upload into garbage. It has sent `chunks` chunks. Ignored in any other stage. */
export interface UploadAbortCommand extends UploadName {
  readonly type: "upload_abort";
  readonly chunks: number;
}

/** Turns an upload into garbage, unless its stage has changed or somebody has kept it since. */
export interface UploadExpireCommand extends UploadName {
  readonly type: "upload_expire";
  readonly stage: UploadStage;
  readonly renewals: number;
}

/** Removes the row of garbage whose chunks are deleted. */
export interface UploadForgetCommand extends UploadName {
  readonly type: "upload_forget";
}

/** Stores a chunk. Chunks never change, so a repetition does nothing. */
export interface ChunkPutCommand extends ChunkName {
  readonly type: "chunk_put";
  readonly bytes: Uint8Array;
}

/** Deletes a chunk, if it exists. */
export interface ChunkDeleteCommand extends ChunkName {
  readonly type: "chunk_delete";
}

/** The commands of large values. A `put` with a manifest completes an upload. */
export type LargeCommand =
  | UploadBeginCommand
  | UploadKeepCommand
  | UploadAbortCommand
  | UploadExpireCommand
  | UploadForgetCommand
  | ChunkPutCommand
  | ChunkDeleteCommand;

/** The types of the results of these commands. */
export type LargeResultTypes = { [Type in LargeCommand["type"]]: "done" | "upload_lost" };

/** Reads the stage of an upload from its home, or a chunk from its shard. */
export type LargeQuery =
  | (UploadName & { readonly type: "upload" })
  /** A probe gets empty bytes in place of the chunk. */
  | (ChunkName & { readonly type: "chunk"; readonly isProbe?: true | undefined });

/** The result of a `LargeQuery`. `bytes` is null if the replica does not have the chunk. */
export type LargeAnswer =
  | { readonly type: "upload"; readonly stage: UploadStage }
  | { readonly type: "chunk"; readonly bytes: Uint8Array | null };

/** Returns the routing key of a chunk, which is also the key of its rows. It has no `{tag}`. */
export function chunkKeyOf({ id, index }: Omit<ChunkName, "key">): Uint8Array {
  return Buffer.from(`\0${id}${index.toString(16).padStart(8, "0")}`, "latin1");
}

/** Returns the upload and the index in the result of `chunkKeyOf`. */
export function parseChunkKey(chunkKey: Uint8Array): Omit<ChunkName, "key"> {
  const text = Buffer.from(chunkKey).toString("latin1");
  return { id: text.slice(1, -8), index: Number.parseInt(text.slice(-8), 16) };
}

/** Returns the name that decides the shard of a command or a query of large values. */
export function routingKeyOfLarge(operation: LargeCommand | LargeQuery): Uint8Array {
  return "index" in operation ? chunkKeyOf(operation) : operation.key;
}

const { bytes, uint } = field;

/** The stage of an upload. */
export const stageField: field.Field<UploadStage> = field.oneOf<UploadStage>("stage of an upload", [
  "open",
  "live",
  "retired",
  "garbage",
  "unknown",
]);

const upload = { key: bytes, id: uploadIdField };
const chunk = { ...upload, index: uint };

/** These commands change no key, so they wait for no transaction. */
const upkeep = {
  ...ofNodes,
  targets: (command: LargeCommand) => [routingKeyOfLarge(command)],
};
const ofClients = {
  ...upkeep,
  grows: always,
  needs: ({ key }: UploadName) => [need("write", key)],
};

/** The rows of the commands. */
export const largeDescriptions: CommandDescriptions<LargeCommand> = {
  upload_begin: {
    ...ofClients,
    code: 50,
    fields: { ...upload, chunks: uint },
    reads: ({ key }, sizes) => sizes.ofKey(key),
  },
  upload_keep: { ...upkeep, code: 51, fields: { ...upload, chunks: uint } },
  upload_abort: { ...upkeep, code: 52, fields: { ...upload, chunks: uint } },
  upload_expire: { ...upkeep, code: 53, fields: { ...upload, stage: stageField, renewals: uint } },
  upload_forget: { ...upkeep, code: 54, fields: upload },
  // Each node limits its chunks in flight. As heavy commands, they would rest most of the time.
  chunk_put: { ...ofClients, code: 55, fields: { ...chunk, bytes }, share: () => "light" },
  chunk_delete: {
    ...upkeep,
    code: 56,
    fields: chunk,
    reads: (name, sizes) => sizes.ofChunk(chunkKeyOf(name)),
  },
};

/** The binary forms of the queries. */
export const largeQueryForms: field.Forms<LargeQuery> = {
  upload: { code: 15, fields: upload },
  chunk: {
    code: 16,
    fields: chunk as field.Fields<ChunkName & { isProbe?: true | undefined }>,
    later: {
      code: 30,
      isNeeded: ({ isProbe }) => isProbe === true,
      fields: { ...chunk, isProbe: field.implied<true | undefined>(true) },
    },
  },
};
