import type { LogIndex, Revision, ShardId } from "../../cluster/types.ts";
import { ShardArcs } from "../arcs/shard-arcs.ts";
import { ArcSteps } from "../arcs/move-steps.ts";
import type { LeaderView } from "../commands/description.ts";
import { StoredFeed } from "../feed/feed.ts";
import { LargeTables } from "../large/large-tables.ts";
import { Idempotency } from "../retries/idempotency.ts";
import { RetryWindows } from "../retries/retry-windows.ts";
import { ShardFeatures } from "../state/shard-features.ts";
import type { StateStore, TableOptions } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import { TransactionLedger } from "../transactions/ledger.ts";
import { Checkpoints } from "./deadlines/checkpoints.ts";
import { Deadlines } from "./deadlines/deadlines.ts";
import { DueIndex } from "./deadlines/due-index.ts";
import { ExpiryClock } from "./deadlines/expiry-clock.ts";
import { Horizon } from "./deadlines/horizon.ts";
import { ClockOffers } from "./deadlines/level-8.ts";
import { OldRows } from "./deadlines/old-rows.ts";
import { groupOf } from "./keys/key-record.ts";
import { KeyTable } from "./keys/key-table.ts";
import { LockTable } from "./locks/lock-table.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import { movingTablesOf } from "./moving-tables.ts";
import { Queues } from "./queues/queues.ts";
import { ShardRestore } from "./restore/shard-restore.ts";
import { Transactions } from "./keys/transactions.ts";
import { TtlGroups } from "./keys/ttl-groups.ts";

/** The tables that say when records expire. */
interface TimeTables extends TableOptions {
  readonly clock: ExpiryClock;
  readonly deadlines: Deadlines;
  readonly index: DueIndex;
  readonly horizon: Horizon;
  readonly oldRows: OldRows;
  readonly checkpoints: Checkpoints;
  readonly clockOffers: ClockOffers;
}

/** The tables that hold what clients have stored. */
interface DataTables extends TimeTables {
  readonly features: ShardFeatures;
  readonly keys: KeyTable;
  readonly feed: StoredFeed;
  readonly large: LargeTables;
  readonly locks: LockTable;
  readonly groups: TtlGroups;
  readonly queues: Queues;
  readonly idempotency: Idempotency;
  readonly revision: () => Revision;
  readonly transactionAnswerBytesMax: number;
}

/** All tables of a data shard. */
export interface ShardTables extends DataTables {
  readonly retryWindows: RetryWindows;
  readonly restore: ShardRestore;
  readonly transactions: Transactions;
  readonly ledger: TransactionLedger;
  readonly arcs: ShardArcs;
  readonly arcSteps: ArcSteps;
}

/** The moments at which a table that keeps something in memory must act. */
export interface TableHooks {
  /** Called after the commands of each log entry. */
  endEntry?(index: LogIndex): void;
  /** Writes the changes that only its memory has to the overlay. */
  flush?(): void;
  /** Reads the table's rows again, because a snapshot has replaced the state. */
  reload?(): void;
}

/** The hooks of all tables of a shard, so that no caller can forget one. */
export class AllTables implements Required<TableHooks> {
  readonly #ending: readonly TableHooks[];
  readonly #flushing: readonly TableHooks[];
  readonly #reloading: readonly TableHooks[];

  constructor({ features, idempotency, arcs, ...others }: ShardTables) {
    // The order matters. The other tables ask for the feature level, so it comes first. The arcs
    // number the changes of the other tables, so every release must end an entry with the answers,
    // then the TTL groups, and then the arcs.
    const all = [features, idempotency, ...Object.values(others), arcs].filter(
      (it) => typeof it === "object",
    );
    const having = (hook: keyof TableHooks): readonly TableHooks[] =>
      all.filter((table) => hook in table) as TableHooks[];
    this.#ending = having("endEntry");
    this.#flushing = having("flush");
    this.#reloading = having("reload");
  }

  endEntry(index: LogIndex): void {
    for (const table of this.#ending) {
      table.endEntry?.(index);
    }
  }

  flush(): void {
    this.#flushing.forEach((table) => table.flush?.());
  }

  reload(): void {
    this.#reloading.forEach((table) => table.reload?.());
  }
}

/** Returns the state of a shard, as far as its leader needs it to admit a command. */
export function leaderViewOf({ store, locks, keys, groups, deadlines }: ShardTables): LeaderView {
  return {
    hasKey: (key) => store.lengthOf(stateTable.keys, key) > 0,
    hasGroup: (name) => store.lengthOf(stateTable.groups, name) > 0,
    holderOf: (lock) => locks.holder(lock),
    groupOf: (key) => {
      const id = groupOf(keys.find(key, false).record);
      return id === null ? null : groups.nameOf(id);
    },
    hasDeadline: (kind, key, owner = "") => deadlines.has({ kind, key, owner }),
  };
}

/** Opens the tables of a state. `floor` returns the revision floor of the current log entry. */
export function tablesOf(
  store: StateStore,
  options: KvStateMachineOptions,
  floor: () => Revision,
): ShardTables {
  const { limits, shard } = options;
  const { clock } = options.deadlines;
  const ledger = new TransactionLedger(store, limits, clock);
  const nextRevision = (): Revision => store.nextRevision(floor());
  const isStopped = (): boolean =>
    restore.isLoading || restore.gate.isClosed || options.isTimeStopped?.() === true;
  const time = timeTablesOf({ store, nextRevision }, options, {
    ledger,
    arcs: () => arcs,
    isStopped,
    isRestoring: () => restore.isRunning,
  });
  const data = dataTablesOf(time, options, () => arcs);
  const { features, locks, groups, deadlines, index, queues, idempotency } = data;
  const restore: ShardRestore = new ShardRestore(data);
  const arcs: ShardArcs = new ShardArcs(store, movingTablesOf(data), () => {
    groups.endEntry();
    locks.flush();
  });
  const home = (): ShardId | null => (features.predates("transactions_over_shards") ? null : shard);
  return {
    ...data,
    retryWindows: new RetryWindows(store, limits),
    restore,
    transactions: new Transactions({ ...data, home }),
    ledger,
    arcs,
    arcSteps: new ArcSteps({
      ...data,
      arcs,
      ledger,
      hasOldAnswers: () => idempotency.hasOldKeys,
      hasTime: () => time.clock.entry !== null,
      onAligned: () => {
        queues.reload();
        index.rewind();
      },
      onMoved: (past) => {
        index.rewind();
        if (past.activated !== null) {
          deadlines.beginGrace();
          queues.reload();
        }
        options.onMoved?.(past);
      },
      clock,
    }),
  };
}

/** The other parts of a shard on which expiry depends. */
interface ExpiryContext {
  readonly ledger: TransactionLedger;
  readonly arcs: () => ShardArcs;
  readonly isStopped: () => boolean;
  readonly isRestoring: () => boolean;
}

function timeTablesOf(
  { store, nextRevision }: TableOptions,
  { deadlines: options }: KvStateMachineOptions,
  { ledger, arcs, isStopped, isRestoring }: ExpiryContext,
): TimeTables {
  const clock = new ExpiryClock({ store, clock: options.clock, isStopped });
  const checkpoints = new Checkpoints(options);
  const deadlines = new Deadlines(options, clock, checkpoints);
  const owns = (key: Uint8Array): boolean => arcs().ownership.owns(key);
  return {
    store,
    nextRevision,
    clock,
    deadlines,
    index: new DueIndex({ store, deadlines, owns, reofferMs: options.reofferMs }),
    horizon: new Horizon({
      store,
      nextRevision,
      ledger,
      isRestoring,
      transfer: () => arcs().transfer,
    }),
    oldRows: new OldRows(store, deadlines),
    checkpoints,
    clockOffers: new ClockOffers(options, clock, checkpoints),
  };
}

function dataTablesOf(
  time: TimeTables,
  options: KvStateMachineOptions,
  arcs: () => ShardArcs,
): DataTables {
  const { store, nextRevision, deadlines } = time;
  const { limits } = options;
  const { clock, reofferMs } = options.deadlines;
  const features = new ShardFeatures(store);
  const large: LargeTables = new LargeTables(store, (key) => keys.findStored(key).record?.large);
  const feed = new StoredFeed(store, () => store.revision);
  const keys: KeyTable = new KeyTable({
    ...time,
    features,
    feed,
    uploads: large.uploads,
    groups: () => groups,
    onExpired: () => options.onExpired?.(),
  });
  const groups: TtlGroups = new TtlGroups({ store, deadlines, keys, features, feed, nextRevision });
  const locks = new LockTable({
    store,
    deadlines,
    nextRevision,
    features,
    onWakeup: (lock, owner) => options.onLockWakeup?.(lock, owner),
    onClaimLost: (key) => queues.returned(key),
    onClaimExpired: (key, claim) => queues.expired(key, claim),
    onPostponed: (key, claim) => queues.postponed(key, claim),
  });
  const owns = (key: Uint8Array): boolean => arcs().ownership.owns(key);
  const queues: Queues = new Queues({ store, keys, locks, features, owns, nextRevision, clock });
  const idempotency = new Idempotency({
    store,
    features,
    limits,
    clock,
    reofferMs,
    isExporting: () => arcs().transfer?.stage === "exporting",
    reportsAnswers: () => feed.isOn && !features.predates("fed_answers"),
    onAnswer: ({ name: key, ...answer }, before) => {
      // A segment may already end at the revision before the command.
      const revision = store.revision > before ? store.revision : nextRevision();
      feed.add({ type: "answer", key, revision, ...answer });
    },
  });
  return {
    ...time,
    features,
    keys,
    feed,
    large,
    locks,
    groups,
    queues,
    idempotency,
    revision: () => store.revision,
    transactionAnswerBytesMax: limits.transactionAnswerBytesMax,
  };
}
