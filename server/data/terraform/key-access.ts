/** The reads and writes of ordinary keys from which states, locks and versions are made. */
import type { KeyRecord, PutCommand } from "../../../storage/commands/commands.ts";
import type { ScanItem } from "../../../storage/commands/queries.ts";
import { startsWith } from "../../../storage/disk/key-ranges.ts";
import type { Call } from "../keyspace/call.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import { rangeOf } from "../keyspace/listing.ts";
import type { Operation, TransactionRequest } from "../keyspace/operations.ts";

const consistency = { type: "linearizable" } as const;

/** Returns the command that stores JSON without a time to live. */
export function putJson(key: Uint8Array, value: Uint8Array = new Uint8Array(0)): PutCommand {
  const plain = { ttlMs: null, condition: null, fence: null, wantPrevious: false };
  return { type: "put", key, value, contentType: "application/json", ...plain };
}

/** Returns the command that deletes a key. */
export function deleteKey(key: Uint8Array) {
  return { type: "delete", key, condition: null, fence: null, wantPrevious: false } as const;
}

/** A key with its revision, which is 0 if the key does not exist. */
export interface KeyVersion {
  readonly key: Uint8Array;
  readonly revision: number;
}

/** Returns the transaction that runs operations only if all keys still have these revisions. */
export function whileUnchanged(
  versions: readonly KeyVersion[],
  success: readonly Operation[],
): TransactionRequest {
  const equal = { target: "mod_revision", operator: "equal" } as const;
  const compares = versions.map(({ key, revision }) => ({ key, ...equal, operand: revision }));
  return { type: "transaction", compares, success, failure: [], fence: null };
}

/** Returns the record of a key, or null. */
export async function readKey(
  keyspace: Keyspace,
  key: Uint8Array,
  call: Call,
): Promise<KeyRecord | null> {
  return (await keyspace.query({ type: "get", key }, consistency, call)).value.record;
}

/** Yields the keys with a prefix in order, without their values. */
export async function* keysBelow(
  keyspace: Keyspace,
  prefix: Uint8Array,
  call: Call,
): AsyncGenerator<ScanItem> {
  const page = { keysOnly: true, limit: 1000, bytesMax: 256 * 1024, delimiter: null };
  const listing = await keyspace.scan(
    { ...rangeOf(prefix, null, null), ...page, consistency },
    call,
  );
  while (await listing.hasMore()) {
    for (let item = listing.take(); item !== null && "key" in item; item = listing.take()) {
      yield item;
    }
  }
}

/** Returns whether trying a key is worthwhile. The keyspace still checks each operation. */
export function mayUse(
  { principal }: Call,
  permission: "read" | "write",
  key: Uint8Array,
): boolean {
  return principal.rights[permission].some((granted) => startsWith(key, granted));
}
