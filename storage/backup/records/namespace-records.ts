import { jumped, revisionOfClock } from "../../../cluster/jumps.ts";
import type { NamespaceSettings } from "../../../cluster/sharding/namespaces.ts";
import * as field from "../../codec/fields.ts";
import { CodecError } from "../../codec/wire-codec.ts";
import { type KeyValue, type LeaseRecord, namespaceLimits } from "../../namespace/requests.ts";

// The command checks the records of an import by the same rules as the nodes.
export { bytesOfVersion, namespaceLimits } from "../../namespace/requests.ts";

/** The name and the settings of a namespace. */
export interface NamedSettings extends NamespaceSettings {
  readonly name: string;
}

/** Begins a namespace. Its leases follow, and then its keys. */
export interface NamespaceHead extends NamedSettings {
  readonly type: "namespace";
  readonly revision: number;
  /** Number of its keys. */
  readonly keys: number;
}

/** A lease or a live key of the namespace that has begun last. */
export type NamespaceItem =
  | ({ readonly type: "lease" } & LeaseRecord)
  | ({ readonly type: "namespace_key" } & KeyValue);

/** Amount by which a restore raises the revision if the clock gives no higher one. */
const revisionGap = 1_000_000_000;
/** Maximum size of one key with its value. */
const itemBytesMax = 2 * 1024 * 1024;

/** Returns the revision at which a restored namespace opens; see `jumped`. */
export function restoredRevision(ofBackup: number, nowMs: number): number {
  return jumped(ofBackup, revisionOfClock(nowMs), revisionGap);
}

/** Returns a sentence about a key. It quotes the start of the key. */
export function aboutKey(key: Uint8Array, text: string): string {
  return `the key ${JSON.stringify(Buffer.from(key.subarray(0, 80)).toString())} ${text}`;
}

/** Returns why a namespace cannot load a key of this size, or null. */
export function wrongSize({ key, value }: KeyValue): string | null {
  const { keyBytes } = namespaceLimits;
  if (key.length === 0 || key.length > keyBytes) {
    return aboutKey(key, `has ${key.length} bytes, and a namespace accepts 1 to ${keyBytes}`);
  }
  const size = key.length + value.length;
  return size > itemBytesMax
    ? aboutKey(key, `has ${size} bytes with its value, and a namespace accepts ${itemBytesMax}`)
    : null;
}

const { bytes, text, uint } = field;

const leaseId = new field.Field<bigint>(
  (writer, id) => {
    const buffer = Buffer.alloc(8);
    buffer.writeBigInt64BE(id);
    writer.raw(buffer);
  },
  (reader) => Buffer.from(reader.raw(8)).readBigInt64BE(),
);

/** The binary form of `NamedSettings`. */
export const settingsFields: field.Fields<NamedSettings> = {
  name: text,
  quotaBytes: uint,
  historyMs: uint,
};

/** The binary forms of the records of namespaces. */
export const namespaceForms: field.Forms<NamespaceHead | NamespaceItem> = {
  namespace: { code: 11, fields: { ...settingsFields, revision: uint, keys: uint } },
  lease: { code: 12, fields: { id: leaseId, ttlSeconds: uint } },
  namespace_key: {
    code: 13,
    fields: {
      key: bytes,
      value: bytes,
      createRevision: uint,
      modRevision: uint,
      version: uint,
      lease: leaseId,
    },
  },
};

/** Returns whether a record is a lease or a key of a namespace. */
export function isNamespaceItem(record: { readonly type: string }): record is NamespaceItem {
  return record.type === "lease" || record.type === "namespace_key";
}

/** Checks that each namespace of a stream has all its keys, and the leases of these keys. */
export class NamespaceCheck {
  #head: NamespaceHead | null = null;
  #keys = 0;
  readonly #leases = new Set<bigint>();

  /** Takes the next record. Throws CodecError if it does not fit the records before it. */
  add(record: { readonly type: string }): void {
    const head = this.#head;
    if (!isNamespaceItem(record)) {
      if (head !== null) {
        this.#end(head);
      }
      this.#head = record.type === "namespace" ? (record as NamespaceHead) : null;
    } else if (head === null) {
      throw new CodecError("malformed", `a record of the type ${record.type} has no namespace`);
    } else if (record.type === "lease") {
      this.#leases.add(record.id);
    } else if (record.lease === 0n || this.#leases.has(record.lease)) {
      this.#keys += 1;
    } else {
      throw malformed(head, `lacks the lease ${record.lease}`);
    }
  }

  #end(head: NamespaceHead): void {
    if (this.#keys !== head.keys) {
      throw malformed(head, `has ${this.#keys} keys, not ${head.keys}`);
    }
    this.#keys = 0;
    this.#leases.clear();
  }
}

function malformed({ name }: NamespaceHead, fault: string): CodecError {
  return new CodecError("malformed", `the namespace ${JSON.stringify(name)} ${fault}`);
}
