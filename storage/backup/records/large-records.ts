import { createHash, type Hash } from "node:crypto";
import { CodecError } from "../../codec/wire-codec.ts";
import {
  bytesOfChunk,
  chunksOf,
  type LargeValue,
  type MaybeLarge,
} from "../../commands/large-manifest.ts";
import type { NamespaceHead, NamespaceItem } from "./namespace-records.ts";

/** Begins a large value. A restore decides by this record whether it needs the chunks. */
export interface UploadRecord {
  readonly type: "upload";
  readonly key: Uint8Array;
  readonly large: LargeValue;
  readonly contentType: string;
}

/** A chunk of a large value. */
export interface ChunkRecord {
  readonly type: "chunk";
  readonly key: Uint8Array;
  readonly id: string;
  readonly index: number;
  readonly bytes: Uint8Array;
}

type KeyRecord = MaybeLarge & { readonly type: "key"; readonly key: Uint8Array };
type OtherType = "begin" | "access" | "role" | "user" | "group" | "answer" | "segment" | "drop";
type OtherRecord = { readonly type: OtherType | "end" };
type NamespaceRecord = NamespaceHead | NamespaceItem;

/** A large value whose `upload` record has passed, but not its key. */
interface OpenUpload {
  readonly key: Uint8Array;
  readonly large: LargeValue;
  readonly digest: Hash;
  chunks: number;
}

/** Checks that each large value of a stream has all its chunks in order, and its SHA-256. */
export class LargeValueCheck {
  #begun: OpenUpload | null = null;

  /** Takes the next record. Throws CodecError if it does not fit the records before it. */
  add(record: UploadRecord | ChunkRecord | KeyRecord | NamespaceRecord | OtherRecord): void {
    const open = this.#begun;
    if (open === null) {
      if (record.type === "upload") {
        const { key, large } = record;
        this.#begun = { key, large, digest: createHash("sha256"), chunks: 0 };
      } else if (record.type === "chunk" || (record.type === "key" && record.large !== undefined)) {
        throw new CodecError("malformed", "a large value lacks its beginning");
      }
    } else if (open.chunks < chunksOf(open.large)) {
      if (record.type !== "chunk" || !isNextChunk(record, open)) {
        throw malformed(open, `lacks its chunk ${open.chunks}`);
      }
      open.digest.update(record.bytes);
      open.chunks += 1;
    } else {
      if (record.type !== "key" || !isKeyOf(record, open)) {
        throw malformed(open, "lacks its key");
      }
      if (!open.digest.digest().equals(open.large.sha256)) {
        throw malformed(open, "does not match its SHA-256");
      }
      this.#begun = null;
    }
  }
}

function isNextChunk(record: ChunkRecord, open: OpenUpload): boolean {
  return (
    record.id === open.large.id &&
    record.index === open.chunks &&
    record.bytes.length === bytesOfChunk(open.large, open.chunks) &&
    Buffer.compare(record.key, open.key) === 0
  );
}

function isKeyOf({ key, large }: KeyRecord, open: OpenUpload): boolean {
  return (
    large?.id === open.large.id &&
    large.sizeBytes === open.large.sizeBytes &&
    large.chunkBytes === open.large.chunkBytes &&
    Buffer.compare(large.sha256, open.large.sha256) === 0 &&
    Buffer.compare(key, open.key) === 0
  );
}

function malformed({ key }: OpenUpload, fault: string): CodecError {
  const name = JSON.stringify(Buffer.from(key).toString());
  return new CodecError("malformed", `the large value of the key ${name} ${fault}`);
}
