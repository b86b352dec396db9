import { unreachable } from "../../cluster/assert.ts";
import { Revision } from "../../cluster/types.ts";
import { chunkKeyOf } from "../commands/large-commands.ts";
import { fencesOf, keysOf, targetsOfCommand } from "../commands/command-table.ts";
import {
  type ChangeEvent,
  groupTtlMs,
  type KeyRecord,
  type TransactionCommand,
} from "../commands/commands.ts";
import { decodeStoredRecord, groupOf, type StoredRecord } from "./keys/key-record.ts";
import type { KeyTable } from "./keys/key-table.ts";
import { SizeSum } from "./keys/key-sizes.ts";
import { endOfPrefix, keyAfter, latin1Of } from "../disk/key-ranges.ts";
import { decodeHolder, decodeStoredLock } from "./locks/lock-row.ts";
import { lockView, type LockTable } from "./locks/lock-table.ts";
import {
  type AsOf,
  type RangeCount,
  type GetManyQuery,
  type LiveRecord,
  lockListBytes,
  locksBytes,
  type LocksQuery,
  type NamedLock,
  type Query,
  type QueryResult,
  type QueryResultOf,
  type ScanItem,
  type ScanQuery,
} from "../commands/queries.ts";
import type { RecheckQuery } from "../commands/transaction-commands.ts";
import type { StateRow } from "../state/state-scan.ts";
import type { TtlGroups } from "./keys/ttl-groups.ts";
import {
  type ContentsItem,
  type ContentsQuery,
  digestOfKey,
  restoreReadBytesMax,
} from "../commands/restore-commands.ts";
import { stateTable } from "../state/state-tables.ts";
import type { StateStore } from "../state/state-store.ts";
import type { PreparedPart } from "../transactions/rows.ts";
import { type ChangeHistory, withPrevious } from "./keys/change-history.ts";
import { withManifest } from "../commands/large-manifest.ts";
import { sharesLane } from "../commands/lock-commands.ts";
import type { HeldLocksQuery, MovedLock } from "../commands/moved-locks.ts";
import { asMoved } from "./restore/moved-locks.ts";
import { jobWithRest, withJob } from "../commands/job-state.ts";
import { OverdueKeys } from "./keys/overdue-keys.ts";
import type { ShardTables } from "./shard-tables.ts";

type Tables = ShardTables & { readonly history: ChangeHistory };

/** Answers queries from the state at the time of the call. Reads of single keys are synchronous. */
export class KeyQueries {
  readonly #store: StateStore;
  readonly #keys: KeyTable;
  readonly #locks: LockTable;
  readonly #groups: TtlGroups;
  readonly #tables: Tables;

  constructor(tables: Tables) {
    this.#store = tables.store;
    this.#keys = tables.keys;
    this.#locks = tables.locks;
    this.#groups = tables.groups;
    this.#tables = tables;
  }

  get(key: Uint8Array): LiveRecord | null {
    const { record } = this.#keys.find(key);
    return record === null ? null : this.#live(key, record);
  }

  query(query: Query): QueryResult | Promise<QueryResult> {
    const { ownership } = this.#tables.arcs;
    if (ownership.row.arcs !== null && !namesOfQuery(query).every((name) => ownership.owns(name))) {
      return { type: "moved", ...this.#asOf() };
    }
    switch (query.type) {
      case "arcs": {
        const asOf = this.#asOf();
        return this.#tables.arcs
          .query(query)
          .then((answer) => ({ type: "arcs", ...answer, ...asOf }));
      }
      case "restore_progress":
        return { type: "restore_progress", ...this.#tables.restore.progress, ...this.#asOf() };
      case "restore_gate":
        return { type: "restore_gate", ...this.#tables.restore.gate.state, ...this.#asOf() };
      case "restore_contents":
        return this.#contents(query);
      case "held_locks":
        return this.#heldLocks(query);
      case "holding": {
        const asOf = this.#asOf();
        return this.#tables.arcs
          .holding(query, this.#tables.ledger)
          .then((answer) => ({ type: "holding", ...answer, ...asOf }));
      }
      case "get":
        return { type: "get", record: this.get(query.key), ...this.#asOf() };
      case "get_many":
        return this.#getMany(query);
      case "scan":
        return this.#scanWithVerdict(query);
      case "lock":
        return { type: "lock", lock: this.#locks.view(query.lock), ...this.#asOf() };
      case "locks":
        return this.#listLocks(query);
      case "upload":
      case "chunk":
        return { ...this.#tables.large.query(query), ...this.#asOf() };
      case "txn_judge":
        return {
          type: "txn_judge",
          verdict: this.#tables.transactions.judge(query.part, this.#store.revision).verdict,
          marks: this.#marksOf(query.part),
          isLocked: this.writersOf(query).length > 0,
          ...this.#asOf(),
        };
      case "txn_recheck":
        return { type: "txn_recheck", isUnchanged: this.#isUnchanged(query), ...this.#asOf() };
      default:
        return unreachable(query);
    }
  }

  /** Returns the prepared parts that may change the result of a query. */
  writersOf(query: Query): readonly PreparedPart[] {
    const { locks } = this.#tables.ledger;
    switch (query.type) {
      case "get":
        return locks.writersOf([query.key]);
      case "get_many":
        return locks.writersOf(query.keys);
      case "scan":
        return locks.writersIn(query.start, query.end);
      case "lock":
        return locks.writersOf([query.lock]);
      case "locks":
        return locks.writersIn(query.prefix, endOfPrefix(query.prefix));
      case "upload":
      case "chunk":
      case "arcs":
      case "restore_progress":
      case "restore_gate":
      case "restore_contents":
      case "held_locks":
      case "holding":
        return [];
      case "txn_judge":
      case "txn_recheck":
        return locks.writersOf(keysOf(query.part));
      default:
        return unreachable(query);
    }
  }

  #marksOf(part: TransactionCommand): readonly number[] {
    const records = targetsOfCommand(part).map((key) => this.#keys.find(key).record);
    return [
      ...records.flatMap((record) => [record?.modRevision ?? 0, record?.deadlineRevision ?? 0]),
      ...fencesOf(part).map(({ lock }) => this.#locks.holder(lock)?.token ?? 0),
    ];
  }

  #isUnchanged({ part, marks, since }: RecheckQuery): boolean {
    // The keys may have been on another shard in between.
    const { past } = this.#tables.arcs.ownership.row;
    const hasMoved = past.some(({ activated }) => (activated?.position ?? 0) > since);
    if (hasMoved || this.#marksOf(part).some((mark, at) => mark !== marks[at])) {
      return false;
    }
    // An absent key has no revision. It may have come and gone.
    const absent = new Set(
      targetsOfCommand(part)
        .filter((key, at) => key.length > 0 && marks[2 * at] === 0)
        .map((key) => latin1Of(key)),
    );
    const changes = absent.size === 0 ? [] : this.#tables.history.since(since);
    return (
      changes !== null &&
      ![...changes].some(({ events }) => events.some(({ key }) => absent.has(latin1Of(key))))
    );
  }

  #getMany({ keys, bytesMax }: GetManyQuery): QueryResult {
    const records: (LiveRecord | null)[] = [];
    let bytes = 0;
    for (const key of keys) {
      const record = this.get(key);
      bytes += record?.value.length ?? 0;
      if (bytes > bytesMax) {
        break;
      }
      records.push(record);
    }
    return { type: "get_many", records, ...this.#asOf() };
  }

  async #scanWithVerdict(query: ScanQuery): Promise<QueryResult> {
    const overdue = new OverdueKeys(this.#tables.horizon, query);
    const answer = await this.#scan(query, overdue);
    return overdue.hasChanged ? answer : this.#withVerdict(query, answer, overdue);
  }

  async #scan(query: ScanQuery, overdue: OverdueKeys): Promise<QueryResult> {
    const { start, end, limit, bytesMax } = query;
    const asOf = this.#asOf();
    const items: ScanItem[] = [];
    if (end !== null && Buffer.compare(start, end) >= 0) {
      const none = query.mode === "count" && { counted: { count: 0, next: null } };
      return { type: "scan", items, more: false, ...none, ...asOf };
    }
    const isClosed = asOf.revision >= (query.at ?? 0) && overdue.isKnown;
    const earlier = isClosed ? earlierKeys(this.#tables.history, query) : null;
    if (earlier === null) {
      return { type: "expired", ...asOf };
    }
    if (query.mode === "count") {
      const sum = query.sizes && new SizeSum(query);
      if (sum) {
        await this.#eachKey(query, earlier, overdue, sum.add);
      }
      const counted = sum ? sum.counted : await this.#count(query, earlier);
      return { type: "scan", items, more: counted.next !== null, counted, ...asOf };
    }
    let bytes = 0;
    const ending = await this.#eachKey(query, earlier, overdue, (key, record) => {
      const item = this.#item(key, record, query);
      bytes += item.key.length + item.record.value.length + (item.group?.length ?? 0);
      const fits = items.length === 0 || (items.length < limit && bytes <= bytesMax);
      if (fits) {
        items.push(item);
      }
      return fits;
    });
    return ending === "lost"
      ? { type: "expired", ...asOf }
      : { type: "scan", items, more: ending === "more", ...asOf };
  }

  /**
   * Passes the keys of a range to `add` in their order, until it refuses one. Those of `earlier`
   * are as they were before their change. A count reads no values from payload files.
   */
  async #eachKey(
    query: ScanQuery,
    earlier: ChangeEvent[],
    overdue: OverdueKeys,
    add: (key: Uint8Array, record: StoredRecord, unreadBytes?: number) => boolean,
  ): Promise<"more" | "end" | "lost"> {
    const { start, end, limit, mode } = query;
    const direction = mode === "reverse" ? -1 : 1;
    const headsOnly = mode === "count";
    earlier.sort((a, b) => direction * Buffer.compare(b.key, a.key));
    let isLost = false;
    /** Adds the earlier keys before `key`, and then that key as it was. Null: all that are left. */
    const addUpTo = (row: StateRow | null): boolean => {
      for (let next = earlier.at(-1); next !== undefined; next = earlier.at(-1)) {
        const order = row === null ? -1 : direction * Buffer.compare(next.key, row.key);
        if (order > 0) {
          break;
        }
        earlier.pop();
        const change = query.keysOnly || headsOnly ? next : withPrevious(next);
        if (change === null) {
          isLost = true;
          return false;
        }
        const { key, previous, unread } = change;
        const isAbsent = previous === null || overdue.wasHidden(change);
        const fits = isAbsent || add(key, this.#withPresentGroup(key, previous), unread?.length);
        if (!fits || order === 0) {
          return fits;
        }
      }
      if (row === null) {
        return true;
      }
      const record = decodeStoredRecord(row.body);
      return overdue.hides(row.key, record) || add(row.key, record, row.tailBytes);
    };
    const range = { table: stateTable.keys, start, end, limit, reverse: direction < 0, headsOnly };
    const more = (await this.#eachRow(range, addUpTo)) || !addUpTo(null);
    return isLost ? "lost" : more ? "more" : "end";
  }

  /** Adds whether the keys that an answer covers have changed after `since`. */
  #withVerdict(query: ScanQuery, answer: QueryResult, overdue: OverdueKeys): QueryResult {
    if (query.since === undefined || answer.type !== "scan") {
      return answer;
    }
    const covered = coveredBy(query, answer);
    const entries = this.#tables.history.since(query.since);
    let searched = 0;
    for (const { index, events } of entries ?? []) {
      if (index > answer.appliedIndex) {
        break;
      }
      const visible = events.filter((event) => !overdue.wasHiddenAtStart(event));
      searched += visible.length;
      if (searched > searchedChangesMax || visible.some(({ key }) => isInside(key, covered))) {
        return answer;
      }
    }
    return entries === null ? answer : { ...answer, isUnchanged: true };
  }

  /** Reads no values. The keys of `earlier` count if they existed before their change. */
  async #count(query: ScanQuery, earlier: readonly ChangeEvent[]): Promise<RangeCount> {
    const { start, end, limit, bytesMax } = query;
    const isVisible = this.#tables.arcs.visible();
    const changed = new Set(earlier.map(({ key }) => latin1Of(key)));
    const keyOf = (name: string): Uint8Array => Buffer.from(name, "latin1");
    const counts = (name: string): boolean =>
      !changed.has(name) && isVisible?.(keyOf(name)) !== false;
    const scan = this.#store.names(stateTable.keys, start, end);
    let count = 0;
    let next: Uint8Array | null = null;
    try {
      for (let left = limit; next === null;) {
        const names = await scan.next(Math.min(countedPerStep, left + 1));
        const last = names.at(-1);
        if (last === undefined) {
          break;
        }
        count +=
          changed.size === 0 && isVisible === undefined
            ? Math.min(names.length, left)
            : names.slice(0, left).filter(counts).length;
        const first = names[left];
        next = first === undefined ? null : keyOf(first);
        left -= names.length;
        // The database has to pass the values that lie between the keys.
        if (
          left > 0 &&
          (await this.#store.sizeOfRange(stateTable.keys, start, keyOf(last))) > bytesMax
        ) {
          next = keyAfter(keyOf(last));
        }
      }
    } finally {
      await scan.close();
    }
    for (const { key, previous } of earlier) {
      count += previous !== null && (next === null || Buffer.compare(key, next) < 0) ? 1 : 0;
    }
    return { count, next };
  }

  async #contents({ ofGroups, start }: ContentsQuery): Promise<QueryResult> {
    const asOf = this.#asOf();
    const items: ContentsItem[] = [];
    const table = ofGroups ? stateTable.groups : stateTable.keys;
    let next: Uint8Array | null = null;
    let bytes = 0;
    const overdue = new OverdueKeys(this.#tables.horizon);
    await this.#eachRow({ table, start, end: null, limit: contentsMax }, ({ key: name, body }) => {
      if (items.length === contentsMax || bytes >= restoreReadBytesMax) {
        next = name;
        return false;
      }
      bytes += name.length + body.length;
      const record = ofGroups ? null : decodeStoredRecord(body);
      if (record !== null && overdue.hides(name, record)) {
        return true;
      }
      const id = groupOf(record);
      const group = id === null ? null : this.#groups.nameOf(id);
      const digest = record === null ? 0 : digestOfKey({ ...record, group });
      items.push({ name, digest, isLarge: record?.large !== undefined });
      return true;
    });
    return { type: "restore_contents", items, next, ...asOf };
  }

  /** The history does not name the TTL group of a record. */
  #withPresentGroup(key: Uint8Array, record: KeyRecord): StoredRecord {
    const group = record.ttlMs === groupTtlMs ? groupOf(this.#keys.find(key, false).record) : null;
    return { ...record, deadlineRevision: group ?? Revision(0), dueMs: null, delay: null };
  }

  async #listLocks({ prefix, start, limit, lane }: LocksQuery): Promise<QueryResult> {
    const asOf = this.#asOf();
    this.#locks.flush();
    const locks: NamedLock[] = [];
    let bytesBeforeLast = 0;
    const end = endOfPrefix(prefix);
    await this.#eachRow(
      {
        table: stateTable.locks,
        start: start ?? prefix,
        end,
        limit: lane === undefined ? limit : Infinity,
      },
      (row) => {
        if (this.#locks.ended.has(decodeHolder(row.body)) || !isInLane(row.body, lane)) {
          return true;
        }
        const fits = locks.length < limit && (start === null || bytesBeforeLast < lockListBytes);
        if (fits) {
          bytesBeforeLast += locksBytes(locks.slice(-1));
          locks.push({ name: row.key, lock: lockView(decodeStoredLock(row.body)) });
        }
        return fits;
      },
    );
    return { type: "locks", locks, ...asOf };
  }

  async #heldLocks({ start }: HeldLocksQuery): Promise<QueryResult> {
    const asOf = this.#asOf();
    this.#locks.flush();
    const clockMs = this.#tables.clock.stored.lifeMs;
    const locks: MovedLock[] = [];
    let next: Uint8Array | null = null;
    let rows = 0;
    let bytes = 0;
    const range = { table: stateTable.locks, start, end: null, limit: heldLocksMax };
    await this.#eachRow(range, ({ key: name, body }) => {
      if (rows === heldLocksMax || bytes >= lockListBytes) {
        next = name;
        return false;
      }
      rows += 1;
      bytes += name.length + body.length;
      const lock = decodeStoredLock(body);
      if (!this.#locks.ended.has(lock.holder)) {
        locks.push(asMoved(name, lock, this.#keys, clockMs));
      }
      return true;
    });
    return { type: "held_locks", locks, next, ...asOf };
  }

  /**
   * Passes rows to `take` in order. Returns true as soon as `take` refuses a row, and false at the
   * end of the range.
   */
  async #eachRow(
    range: {
      readonly table: number;
      readonly start: Uint8Array;
      readonly end: Uint8Array | null;
      readonly limit: number;
      readonly reverse?: boolean;
      readonly headsOnly?: boolean;
    },
    take: (row: StateRow) => boolean,
  ): Promise<boolean> {
    const isVisible = this.#tables.arcs.visible();
    let count = Math.min(rowsPerStep, range.limit + 1);
    const scan = this.#store.scan(range.table, range.start, range.end, isVisible, {
      reverse: range.reverse === true,
      headsOnly: range.headsOnly === true,
    });
    try {
      for (;;) {
        const rows = await scan.next(count);
        if (rows.length === 0) {
          return false;
        }
        if (rows.some((row) => isVisible?.(row.key) !== false && !take(row))) {
          return true;
        }
        // Some rows may have been left out, and many more like them may follow.
        count = Math.min(rowsPerStep, 2 * count);
      }
    } finally {
      await scan.close();
    }
  }

  #item(key: Uint8Array, record: StoredRecord, { keysOnly, withGroups }: ScanQuery): ScanItem {
    const live = this.#live(key, record, keysOnly ? noBytes : record.value);
    const id = withGroups === true ? groupOf(record) : null;
    const group = id === null ? null : this.#groups.nameOf(id);
    return group === null ? { key, record: live } : { key, record: live, group };
  }

  #live(key: Uint8Array, record: StoredRecord, value = record.value): LiveRecord {
    const job =
      record.job && jobWithRest(record, (ms) => this.#keys.remainingMs(key, record, "delay", ms));
    return withJob(job, withManifest(record.large, this.#timed(key, record, value)));
  }

  #timed(key: Uint8Array, record: StoredRecord, value: Uint8Array): LiveRecord {
    const { contentType, createRevision, modRevision, version, ttlMs } = record;
    if (ttlMs === groupTtlMs) {
      const time = this.#groups.timeOf(record.deadlineRevision);
      return { value, contentType, createRevision, modRevision, version, ...time };
    }
    const expiresInMs =
      ttlMs === null
        ? null
        : (record.expiresInMs ?? this.#keys.remainingMs(key, record, "key", ttlMs));
    return { value, contentType, createRevision, modRevision, version, ttlMs, expiresInMs };
  }

  #asOf(): AsOf {
    const { revision, position: appliedIndex } = this.#store;
    const { lastMove } = this.#tables.arcs.ownership;
    return lastMove === 0 ? { revision, appliedIndex } : { revision, appliedIndex, lastMove };
  }
}

/**
 * Returns the first change of each key of a scan's range after its revision.
 * Returns null if the history does not reach back so far.
 */
function earlierKeys(history: ChangeHistory, query: ScanQuery): ChangeEvent[] | null {
  const { at } = query;
  if (at === undefined) {
    return [];
  }
  const entries = history.above(at);
  const found = new Map<string, ChangeEvent>();
  for (const { events } of entries ?? []) {
    for (const event of events) {
      const { key, revision } = event;
      // The revisions of one key grow, so its first change above `at` knows its record.
      if (revision > at && isInside(key, query) && !found.has(latin1Of(key))) {
        found.set(latin1Of(key), event);
      }
    }
  }
  return entries && [...found.values()];
}

type Bounds = Pick<ScanQuery, "start" | "end">;

function isInside(key: Uint8Array, { start, end }: Bounds): boolean {
  return Buffer.compare(key, start) >= 0 && (end === null || Buffer.compare(key, end) < 0);
}

/** Returns the part of a scan's range in which its answer has all keys. */
function coveredBy({ start, end, mode }: ScanQuery, answer: QueryResultOf<"scan">): Bounds {
  const last = answer.more ? answer.items.at(-1)?.key : undefined;
  if (last === undefined) {
    return { start, end: answer.counted?.next ?? end };
  }
  return mode === "reverse" ? { start: last, end } : { start, end: keyAfter(last) };
}

/** Returns the names that a shard must own to answer a query. A range shows what it owns. */
export function namesOfQuery(query: Query): readonly Uint8Array[] {
  switch (query.type) {
    case "get":
    case "upload":
      return [query.key];
    case "chunk":
      return [chunkKeyOf(query)];
    case "get_many":
      return query.keys;
    case "lock":
      return [query.lock];
    case "txn_judge":
    case "txn_recheck":
      return keysOf(query.part);
    case "scan":
    case "locks":
    case "arcs":
    case "restore_progress":
    case "restore_gate":
    case "restore_contents":
    case "held_locks":
    case "holding":
      return [];
  }
}

/** Number of changes beyond which a range counts as changed, because reading anew is cheaper. */
const searchedChangesMax = 1024;
/** Number of names in one page of the contents of a standby. */
const contentsMax = 1000;
/** Number of rows in one page of held locks. Each claim among them reads its key, too. */
const heldLocksMax = 250;

/**
 * Maximum number of rows per read. A query with a usual limit needs only one read. This read asks
 * for one row more than the query's limit, to find out whether the range continues. The database
 * also limits the bytes of a read.
 */
const rowsPerStep = 1024;
/** Number of keys that a count reads at a time. Other requests run between these steps. */
const countedPerStep = 2048;
const noBytes = new Uint8Array(0);

/** Returns whether the row of a lock matches the `lane` of a query. */
function isInLane(body: Uint8Array, lane: string | undefined): boolean {
  if (lane === undefined) {
    return true;
  }
  const own = decodeStoredLock(body).claim?.lane;
  return own !== undefined && sharesLane(own, lane);
}
