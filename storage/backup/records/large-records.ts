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
type OtherRecord = {
  readonly type:
    | "begin"
    | "access"
    | "role"
    | "user"
    | "group"
    | "answer"
    | "segment"
    | "drop"
    | "end";
};
type NamespaceRecord = NamespaceHead | NamespaceItem;

/** A large value whose `upload` record has passed, but not its key. */
interface Begun {
  readonly key: Uint8Array;
  readonly large: LargeValue;
  readonly digest: Hash;
  chunks: number;
}

/** Checks that each large value of a stream has all its chunks in order, and its SHA-256. */
export class LargeCheck {
  #begun: Begun | null = null;

  /** Takes the next record. Throws CodecError if it does not fit the records before it. */
  add(record: UploadRecord | ChunkRecord | KeyRecord | NamespaceRecord | OtherRecord): void {
    const begun = this.#begun;
    if (begun === null) {
      if (record.type === "upload") {
        const { key, large } = record;
        this.#begun = { key, large, digest: createHash("sha256"), chunks: 0 };
      } else if (record.type === "chunk" || (record.type === "key" && record.large !== undefined)) {
        throw new CodecError("malformed", "a large value lacks its beginning");
      }
    } else if (begun.chunks < chunksOf(begun.large)) {
      if (record.type !== "chunk" || !isNextChunk(record, begun)) {
        throw malformed(begun, `lacks its chunk ${begun.chunks}`);
      }
      begun.digest.update(record.bytes);
      begun.chunks += 1;
    } else {
      if (record.type !== "key" || !isKeyOf(record, begun)) {
        throw malformed(begun, "lacks its key");
      }
      if (!begun.digest.digest().equals(begun.large.sha256)) {
        throw malformed(begun, "does not match its SHA-256");
      }
      this.#begun = null;
    }
  }
}

function isNextChunk(record: ChunkRecord, begun: Begun): boolean {
  return (
    record.id === begun.large.id &&
    record.index === begun.chunks &&
    record.bytes.length === bytesOfChunk(begun.large, begun.chunks) &&
    Buffer.compare(record.key, begun.key) === 0
  );
}

function isKeyOf({ key, large }: KeyRecord, begun: Begun): boolean {
  return (
    large?.id === begun.large.id &&
    large.sizeBytes === begun.large.sizeBytes &&
    large.chunkBytes === begun.large.chunkBytes &&
    Buffer.compare(large.sha256, begun.large.sha256) === 0 &&
    Buffer.compare(key, begun.key) === 0
  );
}

function malformed({ key }: Begun, fault: string): CodecError {
  const name = JSON.stringify(Buffer.from(key).toString());
  return new CodecError("malformed", `the large value of the key ${name} ${fault}`);
}
