import type { Command, Compare, TransactionOperation } from "../commands/commands.ts";
import type { Query } from "../commands/queries.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import type { DeadlineId } from "./deadlines.ts";
import { decodeStoredGroup, sweepBytesMax } from "./ttl-groups.ts";

/**
 * Returns the size of the stored records that a command reads, and usually writes again. This can
 * be much more than the size of the request: a `touch` of a few bytes rewrites the whole value.
 */
export function storedBytesOf(command: Command, store: StateStore): number {
  switch (command.type) {
    case "put":
    case "delete":
    case "increment":
    case "append":
    case "touch":
    case "take":
      return store.lengthOf(stateTable.keys, command.key);
    case "transaction":
      return (
        bytesOfKeys(command.compares, store) +
        Math.max(bytesOfKeys(command.success, store), bytesOfKeys(command.failure, store))
      );
    case "lock_acquire":
    case "lock_keep_alive":
      return store.lengthOf(stateTable.locks, command.lock);
    case "lock_release":
      return bytesEndedWith({ kind: "lock_holder", key: command.lock }, store);
    case "group_keep":
      return store.lengthOf(stateTable.groups, command.group);
    case "group_end":
      return bytesEndedWith({ kind: "group", key: command.group }, store);
    case "expire":
    case "ttl_checkpoint":
    case "acknowledge":
    case "time_passed":
      return 0;
  }
}

function bytesOfKeys(
  parts: readonly (Compare | TransactionOperation)[],
  store: StateStore,
): number {
  return parts.reduce((sum, { key }) => sum + store.lengthOf(stateTable.keys, key), 0);
}

/** Estimated cost of deleting a key in bytes, in addition to the size of its value. */
const deletionBytes = 1024;

/**
 * Estimates the size of the records that are read and written when a key, a lock or a TTL group
 * ends. The end of a group deletes its keys, and the end of a claim writes the claimed key again.
 */
export function bytesEndedWith(
  { kind, key }: Pick<DeadlineId, "kind" | "key">,
  store: StateStore,
): number {
  if (kind === "key") {
    return store.lengthOf(stateTable.keys, key);
  }
  if (kind !== "group") {
    const job = kind === "lock_holder" ? store.lengthOf(stateTable.keys, key) : 0;
    return store.lengthOf(stateTable.locks, key) + job;
  }
  const body = store.get(stateTable.groups, key);
  let bytes = body?.length ?? 0;
  for (const member of body === null ? [] : decodeStoredGroup(body).keys) {
    if (bytes >= sweepBytesMax) {
      break;
    }
    bytes += deletionBytes + store.lengthOf(stateTable.keys, member);
  }
  return bytes;
}

/**
 * Returns the size of the records that a query for given keys returns. Returns 0 for other queries,
 * whose size is not known in advance.
 */
export function answerBytesOf(query: Query, store: StateStore): number {
  switch (query.type) {
    case "get":
      return store.lengthOf(stateTable.keys, query.key);
    case "get_many": {
      // Stop at the limit, because finding a length can read the whole value.
      const bytes = query.keys.reduce(
        (sum, key) => (sum < query.bytesMax ? sum + store.lengthOf(stateTable.keys, key) : sum),
        0,
      );
      return Math.min(bytes, query.bytesMax);
    }
    case "lock":
      return store.lengthOf(stateTable.locks, query.lock);
    case "scan":
    case "locks":
      return 0;
  }
}
