import { bytesReadBy } from "../commands/command-table.ts";
import { type Command, isGroup, type TransactionOperation } from "../commands/commands.ts";
import type { RowSizes } from "../commands/description.ts";
import type { Query } from "../commands/queries.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { type RowGrowth, PendingGrowth, replacementBytesMin } from "../state/pending-growth.ts";
import { stateLimits } from "../state/state-limits.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import { type DeadlineId, deletionBytes } from "./deadlines/deadlines.ts";
import {
  decodeStoredGroup,
  groupBytesMax,
  sweepBytesMax,
  type TtlGroups,
} from "./keys/ttl-groups.ts";
import { chunkKeyOf } from "../commands/large-commands.ts";
import { storedBytesOfChunk } from "../large/chunks.ts";

/** The estimate for a command that waits to be applied. */
export interface ReadEstimate {
  /** Size of the stored records that the command reads, and usually writes again. */
  readonly storedBytes: number;
  /**
   * Cost of the TTL groups and fences of its keys, in bytes. They take time, but little memory,
   * because commands share these rows or only read them.
   */
  readonly sharedBytes: number;
  /** Must be called once, when the command was applied or will not be applied. */
  readonly end: () => void;
}

/** The estimate for a command that reads no stored records. */
export const noEstimate: ReadEstimate = { storedBytes: 0, sharedBytes: 0, end: () => {} };

/** Cost of searching a row, relative to writing it. */
const searchShare = 1 / 4;
/** Cost of changing the row of a lock that another command writes in any case. */
const sharedLockShare = 1 / 32;

/** Size from which a put covers the read of the old value. */
const coveringBytesMin = 1024;

/**
 * Estimates the size of the records that commands read. This can be much more than the size of the
 * request: a `touch` of a few bytes rewrites the whole value. An estimate takes into account that
 * earlier commands, which are not applied yet, can make the records larger.
 */
export class StoredBytes {
  readonly #store: StateStore;
  readonly #groups: TtlGroups;
  readonly #pending = new PendingGrowth();
  /** The locks whose rows are already counted in the estimate of a waiting command. */
  readonly #countedLocks = new Set<string>();

  constructor(store: StateStore, groups: TtlGroups) {
    this.#store = store;
    this.#groups = groups;
  }

  estimate(command: Command): ReadEstimate {
    const tally = new Tally(this.#store, this.#groups, this.#pending, this.#countedLocks);
    const storedBytes = bytesReadBy(command, tally);
    return { storedBytes, sharedBytes: tally.sharedBytes, end: () => tally.end() };
  }
}

/** Measures the rows of one command. */
class Tally implements RowSizes {
  sharedBytes = 0;
  readonly #store: StateStore;
  readonly #groups: TtlGroups;
  readonly #pending: PendingGrowth;
  readonly #countedLocks: Set<string>;
  readonly #growths: RowGrowth[] = [];
  readonly #ownLocks: string[] = [];
  /** The TTL groups and locks that are already counted. Null if there are none. */
  #rows: Set<string> | null = null;

  constructor(
    store: StateStore,
    groups: TtlGroups,
    pending: PendingGrowth,
    countedLocks: Set<string>,
  ) {
    this.#store = store;
    this.#groups = groups;
    this.#pending = pending;
    this.#countedLocks = countedLocks;
  }

  end(): void {
    this.#growths.forEach((growth) => this.#pending.remove(growth));
    this.#ownLocks.forEach((row) => this.#countedLocks.delete(row));
  }

  ofKey(key: Uint8Array): number {
    return this.#lengthOf(stateTable.keys, key);
  }

  ofChunk(chunkKey: Uint8Array): number {
    return storedBytesOfChunk(this.#store, chunkKey);
  }

  /**
   * The row of a lock is only searched and copied, and a turn writes it once. If each command paid
   * for all of it, a long queue would leave no memory for the release of its lock.
   */
  ofLock(lock: Uint8Array): number {
    const bytes = this.#store.lengthOf(stateTable.locks, lock);
    const row = rowOf(stateTable.locks, lock);
    if (this.#countedLocks.has(row)) {
      this.sharedBytes += sharedLockShare * bytes;
      return 0;
    }
    this.#countedLocks.add(row);
    this.#ownLocks.push(row);
    return Math.ceil(searchShare * bytes);
  }

  ofGroup(name: Uint8Array): number {
    return Math.min(groupBytesMax, this.#lengthOf(stateTable.groups, name));
  }

  ofEnd(kind: "lock_holder" | "group", key: Uint8Array): number {
    return kind === "group"
      ? bytesEndedWith({ kind, key }, this.#store)
      : this.ofLock(key) + this.#store.lengthOf(stateTable.keys, key);
  }

  ofOperations(operations: readonly TransactionOperation[]): number {
    let bytes = 0;
    for (const operation of operations) {
      const keyBytes = this.ofKey(operation.key);
      bytes += Math.max(0, keyBytes - coveredBytesOf(operation));
      if (operation.type === "get") {
        continue;
      }
      const { key, fence } = operation;
      this.#countGroup(groupJoinedBy(operation));
      // Finding the group that a key leaves reads its value. Skip values larger than any group.
      if (keyBytes < groupBytesMax && (operation.type === "delete" || operation.ttlMs !== "keep")) {
        this.#countGroup(this.#groups.groupOf(key));
      }
      if (fence !== null && this.#isFirstUse(rowOf(stateTable.locks, fence.lock))) {
        this.sharedBytes += searchShare * this.#store.lengthOf(stateTable.locks, fence.lock);
      }
      for (const growth of growthsOf(operation)) {
        this.#pending.add(growth);
        this.#growths.push(growth);
      }
    }
    return bytes;
  }

  #countGroup(name: Uint8Array | null): void {
    if (name !== null) {
      const share = this.#isFirstUse(rowOf(stateTable.groups, name)) ? 1 : searchShare;
      this.sharedBytes += share * this.ofGroup(name);
    }
  }

  /** Records that the command uses a row. Returns false if it has used the row before. */
  #isFirstUse(row: string): boolean {
    this.#rows ??= new Set();
    const isFirst = !this.#rows.has(row);
    this.#rows.add(row);
    return isFirst;
  }

  #lengthOf(table: number, key: Uint8Array): number {
    const bytes = this.#store.lengthOf(table, key);
    return this.#pending.isEmpty ? bytes : this.#pending.lengthOf(rowOf(table, key), bytes);
  }
}

/**
 * Returns the size of an old value that the size of the request already accounts for. A put at most
 * reads the old value, which costs little beside replicating a new one of the same size.
 */
function coveredBytesOf(operation: TransactionOperation): number {
  const isPlain = operation.type === "put" && !operation.wantPrevious;
  return isPlain && operation.value.length >= coveringBytesMin ? operation.value.length : 0;
}

function rowOf(table: number, key: Uint8Array): string {
  return `${table} ${latin1Of(key)}`;
}

function groupJoinedBy(operation: TransactionOperation): Uint8Array | null {
  return "ttlMs" in operation && isGroup(operation.ttlMs) ? operation.ttlMs.group : null;
}

/** Returns how an operation can make its value and its TTL group larger. */
function growthsOf(operation: TransactionOperation): readonly RowGrowth[] {
  const { type, key } = operation;
  const growths: RowGrowth[] = [];
  if (type === "append" || (type === "put" && operation.value.length >= replacementBytesMin)) {
    const row = rowOf(stateTable.keys, key);
    growths.push({
      row,
      type: type === "put" ? "replaces" : "adds",
      bytes: operation.value.length,
    });
  }
  const group = groupJoinedBy(operation);
  if (group !== null) {
    growths.push({ row: rowOf(stateTable.groups, group), type: "adds", bytes: key.length });
  }
  return growths;
}

/**
 * Estimates the size of the records that are read and written when a key, a lock or a TTL group
 * ends. The end of a group deletes its keys, and the end of a claim writes the claimed key again.
 */
function bytesEndedWith(
  { kind, key }: Pick<DeadlineId, "kind" | "key">,
  store: StateStore,
): number {
  if (kind === "key" || kind === "delay") {
    return store.lengthOf(stateTable.keys, key);
  }
  if (kind !== "group") {
    const job = kind === "lock_holder" ? store.lengthOf(stateTable.keys, key) : 0;
    return store.lengthOf(stateTable.locks, key) + job;
  }
  const body = store.get(stateTable.groups, key);
  let bytes = body?.length ?? 0;
  if (body !== null) {
    for (const member of decodeStoredGroup(body).keys) {
      if (bytes >= sweepBytesMax) {
        break;
      }
      bytes += deletionBytes + store.lengthOf(stateTable.keys, member);
    }
  }
  return bytes;
}

/** Size that an expiring key is assumed to have if reading it would wait for a cold disk. */
const unreadBytes = 32 * 1024;

/** Like `bytesEndedWith`, for a deadline that has passed. Many of them can pass at once. */
export function expirationBytesOf(of: DeadlineId, store: StateStore): number {
  const isCold = of.kind === "key" && store.readAhead?.isCold === true;
  return isCold && store.keyOnDisk(stateTable.keys, of.key) !== null
    ? unreadBytes
    : store.stored.readingOnce(() => bytesEndedWith(of, store));
}

const judgedBytesMax = 2 * stateLimits.transactionAnswerBytesMax;

/**
 * Returns the size of the records that a query for given keys returns. Returns 0 for other queries,
 * whose size is not known in advance.
 */
export function answerBytesOf(query: Query, store: StateStore): number {
  switch (query.type) {
    case "get":
      return store.lengthOf(stateTable.keys, query.key, true);
    case "get_many": {
      // Stop at the limit, because finding a length can read the whole value.
      const bytes = query.keys.reduce(
        (sum, key) =>
          sum < query.bytesMax ? sum + store.lengthOf(stateTable.keys, key, true) : sum,
        0,
      );
      return Math.min(bytes, query.bytesMax);
    }
    case "lock":
      return store.lengthOf(stateTable.locks, query.lock);
    case "txn_judge":
      // Stop at the limit of both branches, as above.
      return [...query.part.success, ...query.part.failure].reduce(
        (sum, { key }) => (sum < judgedBytesMax ? sum + store.lengthOf(stateTable.keys, key) : sum),
        0,
      );
    case "chunk":
      return storedBytesOfChunk(store, chunkKeyOf(query));
    case "upload":
    case "arcs":
    case "restore_progress":
    case "restore_gate":
    case "restore_contents":
    case "held_locks":
    case "holding":
    case "txn_recheck":
    case "scan":
    case "locks":
      return 0;
  }
}
