import { wrongNamespaceName } from "../../../cluster/sharding/namespaces.ts";
import {
  aboutKey,
  isNamespaceItem,
  type NamespaceHead,
  type NamespaceItem,
  wrongSize,
} from "../../../storage/backup/records/namespace-records.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import type { DropRecord } from "../../../storage/backup/records/segment-records.ts";
import type { FencedStep } from "../../../storage/namespace/messages.ts";
import { namespaceLimits } from "../../../storage/namespace/requests.ts";
import { malformed } from "./batches.ts";

/** Highest revision or version that leaves room for those of a namespace's life. */
const numberMax = 2 ** 52;
/** Limits of one command, which keep the time to apply it at some milliseconds. */
const loadRecordsMax = 1000;
const dropRecordsMax = 100;
const loadBytesMax = 512 * 1024;

/** Returns the first record of a namespace. Throws if the record is something else, or invalid. */
export function checkedHead(record: BackupRecord | undefined): NamespaceHead {
  if (record?.type !== "namespace") {
    throw malformed("the body must begin with a record of the type namespace");
  }
  const reason = wrongNamespaceName(record.name);
  if (reason !== null) {
    throw malformed(reason);
  }
  if (record.revision < 1 || record.revision > numberMax) {
    throw malformed(`a namespace cannot have the revision ${record.revision}`);
  }
  return record;
}

/** Divides the keys that a standby deletes into commands. */
export function dropStepsOf(drops: readonly DropRecord[]): FencedStep[] {
  return Array.from({ length: Math.ceil(drops.length / dropRecordsMax) }, (_, at) => ({
    type: "load_drop",
    keys: drops.slice(at * dropRecordsMax, (at + 1) * dropRecordsMax).map(({ name }) => name),
  }));
}

/** Divides leases and keys into commands. Throws if a namespace could not hold one of them. */
export function loadStepsOf(
  head: NamespaceHead,
  records: readonly BackupRecord[],
  quotaBytes: number | null,
): FencedStep[] {
  const parts: NamespaceItem[][] = [];
  let bytes = Infinity;
  for (const record of records) {
    if (!isNamespaceItem(record)) {
      throw malformed(`a record of the type ${record.type} does not belong in this request`);
    }
    checkItem(record, head);
    const size = sizeOf(record);
    if (bytes + size > loadBytesMax || parts.at(-1)?.length === loadRecordsMax) {
      parts.push([]);
      bytes = 0;
    }
    parts.at(-1)?.push(record);
    bytes += size;
  }
  return parts.map((items) => ({
    type: "load",
    leases: items.filter((item) => item.type === "lease"),
    kvs: items.filter((item) => item.type === "namespace_key"),
    quotaBytes,
  }));
}

function sizeOf(item: NamespaceItem): number {
  return item.type === "lease" ? 0 : item.key.length + item.value.length;
}

function checkItem(item: NamespaceItem, head: NamespaceHead): void {
  const { ttlSecondsMax } = namespaceLimits;
  if (item.type === "lease") {
    if (item.id === 0n || item.ttlSeconds < 1 || item.ttlSeconds > ttlSecondsMax) {
      throw malformed(`a lease has the id ${item.id} and ${item.ttlSeconds} seconds to live`);
    }
    return;
  }
  const { key, createRevision, modRevision, version } = item;
  const fault = (text: string) => malformed(aboutKey(key, text));
  const reason = wrongSize(item);
  if (reason !== null) {
    throw malformed(reason);
  }
  if (createRevision < 1 || createRevision > modRevision || modRevision > head.revision) {
    throw fault(`has the revisions ${createRevision} and ${modRevision} of ${head.revision}`);
  }
  if (version < 1 || version > numberMax) {
    throw fault(`has the version ${version}`);
  }
}
