import { type FeatureLevel, featureLevels } from "../../cluster/feature-level.ts";
import type { SnapshotReader, StateMachine } from "../../cluster/multiraft/state-machine.ts";
import type { Configuration, Entry, ShardId } from "../../cluster/types.ts";
import { LogIndex, Revision } from "../../cluster/types.ts";
import type { Ownership } from "../arcs/ownership.ts";
import { type ShardTables, tablesOf } from "./shard-tables.ts";
import { DueCommands } from "./due-commands.ts";
import { ChangeHistory } from "./change-history.ts";
import { decodeCommandEnvelope } from "../commands/command-codec.ts";
import { deadlineOf } from "../commands/command-table.ts";
import type { DeadlineKind, LeaderView } from "../commands/description.ts";
import type {
  Command,
  CommandEnvelope,
  CommandResult,
  LockParty,
  RequestId,
} from "../commands/commands.ts";
import { decodeEntryPayload } from "../commands/entry-payload.ts";
import { applyCommand, type Handlers, handlersOf } from "./handlers.ts";
import { KeyQueries } from "./key-queries.ts";
import { groupOf } from "./key-table.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import { restoreDeadlines } from "./deadline-restore.ts";
import { AppliedOutcome, asKept, asReplayed } from "../commands/outcome-codec.ts";
import type { LiveRecord, Query, QueryResult } from "../commands/queries.ts";
import type { RestoreProgress } from "../commands/restore-commands.ts";
import type { StoredFeed } from "../feed/feed.ts";
import { RowsAhead } from "../state/rows-ahead.ts";
import type { FreeKey, Queues } from "./queues.ts";
import { applyReadable } from "../state/shard-features.ts";
import { createSnapshotReader } from "../snapshot/reader.ts";
import { SnapshotReceiver } from "../snapshot/receiver.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import { answerBytesOf, StoredBytes } from "./stored-bytes.ts";
import { answerOf } from "../transactions/answers.ts";
import type { Ledger } from "../transactions/ledger.ts";
import type { PreparedPart } from "../transactions/rows.ts";
import { lockedOut } from "../transactions/steps.ts";
import type { StateRecords } from "../log/database-state-batch.ts";
import type { DatabaseTurnBatch } from "../log/database-turn-batch.ts";
import type { LargeTables } from "../large/large-tables.ts";

const none: readonly never[] = [];

/**
 * State machine of a data shard: keys, locks, retries and time to live. It decodes log entries and
 * recognises retries. handlers.ts names the code that applies each command.
 */
export class KvStateMachine implements StateMachine<DatabaseTurnBatch, SnapshotReceiver> {
  readonly shard: ShardId;
  readonly history: ChangeHistory;
  /** Only log entries may change it. */
  readonly feed: StoredFeed;
  readonly storedBytes: StoredBytes;
  readonly ahead: RowsAhead;
  /** The open transactions. Only commands may change it. */
  readonly ledger: Ledger;
  /** The uploads and chunks of large values. Only commands may change them. */
  readonly large: LargeTables;
  readonly view: LeaderView = {
    hasKey: (key) => this.#state.lengthOf(stateTable.keys, key) > 0,
    hasGroup: (name) => this.#state.lengthOf(stateTable.groups, name) > 0,
    holderOf: (lock) => this.#tables.locks.holder(lock),
    groupOf: (key) => {
      const id = groupOf(this.#tables.keys.find(key, false).record);
      return id === null ? null : this.#tables.groups.nameOf(id);
    },
    hasDeadline: (kind, key, owner = "") => this.#tables.deadlines.has({ kind, key, owner }),
  };
  /** The view for commands, which includes the TTL groups that their log entry has changed. */
  readonly #entryView: LeaderView = {
    ...this.view,
    hasGroup: (name) => this.#tables.groups.has(name),
  };
  readonly #options: KvStateMachineOptions;
  readonly #state: StateStore;
  readonly #tables: ShardTables;
  readonly #handlers: Handlers;
  readonly #queries: KeyQueries;
  readonly #due: DueCommands;
  /** `EntryPayload.floor` of the log entry that is being applied. */
  #floor = Revision(0);
  #restores = 0;
  #restoring: Promise<void> = Promise.resolve();
  #restoreFailure: Error | null = null;

  /**
   * Opens the state that the database contains; see `StateStore`. Deadlines are read in the
   * background.
   */
  constructor(options: KvStateMachineOptions) {
    const { database, rowCache, shard, historyBytes, isWatched } = options;
    this.shard = shard;
    this.#options = options;
    const store = new StateStore(database, shard, rowCache, options.filters);
    this.#state = store;
    const tables = tablesOf(store, options, () => this.#floor);
    this.#tables = tables;
    this.large = tables.large;
    this.feed = tables.feed;
    this.ledger = tables.ledger;
    this.storedBytes = new StoredBytes(store, tables.groups);
    this.history = new ChangeHistory(historyBytes, store.position, isWatched, store.revision);
    this.ahead = new RowsAhead(store, this.view, () => this.history.isPreviousWanted);
    this.#queries = new KeyQueries({ ...tables, history: this.history });
    this.#due = new DueCommands(tables, options);
    this.#handlers = handlersOf({
      ...tables,
      view: this.#entryView,
      applyOnce: (write) => this.#once(write, store.appliedIndex).outcome,
      onExpired: () => options.onExpired?.(),
      onUnlocked: (names) => options.onUnlocked?.(names),
    });
    this.#restoreDeadlines();
  }

  /** The names for which the shard answers. */
  get ownership(): Ownership {
    return this.#tables.arcs.ownership;
  }

  get appliedIndex(): LogIndex {
    return this.#state.appliedIndex;
  }

  /** The place in the history of changes; see `StateStore.position`. */
  get position(): LogIndex {
    return this.#state.position;
  }

  get revision(): Revision {
    return this.#state.revision;
  }

  /** No change at or below this revision is still to come. */
  get closedRevision(): number {
    const prepared = [...this.ledger.parts.values()].map(({ revision }) => revision);
    return Math.min(this.revision, ...prepared);
  }

  get digest(): string {
    this.#flush();
    return this.#state.digest;
  }

  get keyCount(): StateStore["keyCount"] {
    return this.#state.keyCount;
  }

  get isDirty(): boolean {
    return this.#state.isDirty;
  }

  get featureLevel(): FeatureLevel {
    return this.#tables.features.level;
  }

  get unstagedBytes(): number {
    return this.#state.unstagedBytes;
  }

  /** Whether a restore has stored only a part of the shard's records. Nobody may read them. */
  get isLoading(): boolean {
    return this.#tables.restore.isLoading;
  }

  get restoreProgress(): RestoreProgress {
    return this.#tables.restore.progress;
  }

  /** Disk space of the answers that the shard keeps for idempotency keys, in bytes. */
  get keptAnswerBytes(): number {
    return this.#tables.idempotency.bytes;
  }

  /** Number of deadlines that this replica tracks. */
  get deadlineCount(): number {
    return this.#tables.deadlines.size;
  }

  /** Estimated memory of these deadlines. */
  get deadlineBytes(): number {
    return this.#tables.deadlines.bytes;
  }

  /** Returns the kind of deadline that applying a command now could add, or null. */
  deadlineAddedBy({ command, idempotency }: Omit<CommandEnvelope, "request">): DeadlineKind | null {
    const kind = deadlineOf(command, this.view);
    const isRetry =
      kind !== null && idempotency && this.#tables.idempotency.isAnswered(idempotency, command);
    return isRetry === true ? null : kind;
  }

  apply(entry: Entry, configuration: Configuration): readonly AppliedOutcome[] {
    const before = this.position;
    return this.#state.attempt(entry, configuration, () => this.#applyEntry(entry, before));
  }

  #applyEntry(entry: Entry, before: LogIndex): readonly AppliedOutcome[] {
    const wasLoading = this.isLoading;
    const wasClosed = this.#tables.restore.gate.isClosed;
    const { lastMove } = this.ownership;
    const { position } = this;
    if (position > before + 1) {
      // A recovery has begun a new era, so watches must start again.
      this.history.reset(position);
      this.feed.interrupt();
      this.#options.onReplaced?.(before);
    }
    const results =
      entry.type === "command"
        ? applyReadable(this.shard, entry.index, () => this.#applyPayload(entry))
        : [];
    this.#tables.idempotency.endEntry(entry.index);
    this.#tables.groups.endEntry();
    this.#tables.arcs.endEntry();
    const events = this.#tables.keys.takeEvents();
    const hasChanges = events.length > 0 && !this.isLoading;
    const isAligned = this.ownership.lastMove !== lastMove && this.ownership.row.past.length === 0;
    if (entry.type === "command") {
      this.feed.end(!isAligned && !wasLoading && !this.isLoading);
    }
    if (isAligned || (wasLoading && !this.isLoading)) {
      // Keys have come or gone without events, so watchers read the state anew. Clients could renew
      // nothing meanwhile, so the remaining times begin now.
      this.#beginAnew(LogIndex(position - 1), wasLoading);
    } else if (hasChanges) {
      this.history.add(position, events);
      this.#tables.queues.changed(events);
    }
    if (wasClosed && !wasLoading && !this.#tables.restore.gate.isClosed) {
      // Clients could renew nothing meanwhile.
      this.restartDeadlines();
    }
    if (hasChanges) {
      this.#options.onChanges(position, events);
    }
    return results;
  }

  stage(batch: StateRecords): void {
    this.#flush();
    this.#state.stage(batch);
  }

  onDurable(): void {
    const lastApplied = this.position;
    if (this.#state.onDurable()) {
      this.#tables.features.reload();
      this.#tables.retryWindows.reload();
      this.#tables.idempotency.reload();
      this.#tables.restore.reload();
      this.#tables.locks.reload();
      this.ledger.reload();
      this.feed.reload();
      this.#tables.arcs.reload();
      this.#options.onUnlocked?.(null);
      this.#beginAnew(lastApplied);
    }
  }

  /** Forgets what this replica has derived from the changes up to `lastApplied`. */
  #beginAnew(lastApplied: LogIndex, keepsDelays = false): void {
    this.#tables.queues.reload();
    this.history.reset(this.position, this.revision);
    this.restartDeadlines(keepsDelays);
    this.#options.onReplaced?.(lastApplied);
  }

  /** Lets every deadline begin now, with the remaining time that the state has recorded. */
  restartDeadlines(keepsDelays = true): void {
    // Nobody renews a delay, so the time on a standby counts.
    this.#tables.deadlines.clear(keepsDelays);
    this.#restoreDeadlines();
  }

  dueCommands(limit: number): readonly Uint8Array[] {
    if (this.#restoreFailure !== null) {
      throw this.#restoreFailure;
    }
    const { isClosed } = this.#tables.restore.gate;
    if (this.isLoading || isClosed || this.#options.isTimeStopped?.() === true) {
      return this.#options.isStandby?.() === true ? this.#due.ofAnswers() : [];
    }
    return this.#due.take(limit);
  }

  snapshot(): SnapshotReader {
    return createSnapshotReader(this.#options.database, this.shard);
  }

  receiveSnapshot(): SnapshotReceiver {
    const { database, store } = this.#options;
    return new SnapshotReceiver(database, store, this.shard);
  }

  install(batch: DatabaseTurnBatch, received: SnapshotReceiver): void {
    this.#state.install(batch, received);
  }

  /** Returns all rows as they are now, for a backup. The caller must close the result. */
  freeze(): FrozenState {
    return this.#state.freeze();
  }

  /** Resolves to the approximate size of the shard on this node's disk in bytes. */
  sizeOnDisk(): Promise<number> {
    return this.#state.sizeOnDisk();
  }

  /** Estimates the size of a query's result; see `answerBytesOf`. Takes microseconds. */
  answerBytesOf(query: Query): number {
    return answerBytesOf(query, this.#state);
  }

  /** Returns the current record of a key, or null. Takes microseconds. */
  get(key: Uint8Array): LiveRecord | null {
    return this.#queries.get(key);
  }

  /**
   * Returns the holder of a lock, or null if it is free. The cost does not depend on the length of
   * the queue.
   */
  lockHolder(lock: Uint8Array): LockParty | null {
    return this.#tables.locks.holder(lock);
  }

  /** Returns the first keys of a queue that can be taken; see `Queues`. */
  freeKeys(...search: Parameters<Queues["freeKeys"]>): Promise<readonly FreeKey[]> {
    return this.#tables.queues.freeKeys(...search);
  }

  /**
   * Answers a query from the current state. Returns a promise only for queries that read a range.
   */
  query(query: Query): QueryResult | Promise<QueryResult> {
    return this.#queries.query(query);
  }

  /** Returns the prepared parts that may change the result of a query. */
  writersOf(query: Query): readonly PreparedPart[] {
    return this.ledger.parts.size === 0 ? none : this.#queries.writersOf(query);
  }

  /** Returns whether a request has been applied, so that a retry would get the first answer. */
  hasAnswered(request: RequestId): boolean {
    return this.#tables.retryWindows.has(request);
  }

  /** Computes the digest from all rows. The result must equal `digest` at the time of the call. */
  recomputeDigest(): Promise<string> {
    this.#flush();
    return this.#state.recomputeDigest();
  }

  /** Resolves when the deadlines of the opened state have been read. */
  deadlinesRestored(): Promise<void> {
    return this.#restoring;
  }

  #applyPayload(entry: Entry): readonly AppliedOutcome[] {
    const { floor, commands, stamp } = decodeEntryPayload(entry.payload);
    this.#floor = floor;
    this.feed.begin(stamp);
    if (stamp !== undefined) {
      this.#tables.features.raiseTo(featureLevels.feed);
    }
    return commands.map((bytes) => this.#run(decodeCommandEnvelope(bytes), entry.index));
  }

  /**
   * Applies a command and returns its outcome. A retry of an applied command returns the first
   * outcome and changes nothing.
   */
  #run(envelope: CommandEnvelope, index: LogIndex): AppliedOutcome {
    const { level, request } = envelope;
    this.#tables.features.raiseTo(level);
    if (request !== null) {
      const known = this.#tables.retryWindows.begin(request, index);
      if (known.type === "answered") {
        return asReplayed(known.outcome);
      }
      if (known.type === "stale") {
        return this.#outcome({ type: "stale_request" });
      }
    }
    const outcome = this.#tables.arcs.refuses(envelope.command, this.ledger)
      ? this.#outcome({ type: "moved" })
      : this.#once(envelope, index);
    if (request !== null) {
      this.#tables.retryWindows.record(request, this.#keptAnswer(outcome));
    }
    return outcome;
  }

  #once(
    { idempotency, command }: Omit<CommandEnvelope, "level" | "request">,
    index: LogIndex,
  ): AppliedOutcome {
    if (this.#tables.restore.refuses(command)) {
      return this.#outcome({ type: "restoring" });
    }
    if (this.#tables.restore.refusesWrite(command)) {
      // A retry still learns that its first attempt was applied.
      const isKept = idempotency && this.#tables.idempotency.isAnswered(idempotency, command);
      if (isKept !== true) {
        return this.#outcome({ type: "writes_closed" });
      }
    }
    const locked = lockedOut(this.ledger, command, this.#entryView);
    if (locked !== null) {
      return this.#outcome(locked);
    }
    return idempotency === null
      ? this.#execute(command)
      : this.#tables.idempotency.once(idempotency, command, index, {
          run: () => this.#execute(command),
          keep: (applied) =>
            this.#keptAnswer(
              command.type === "txn_decide"
                ? new AppliedOutcome(answerOf(command, applied.outcome))
                : applied,
            ),
          refuse: (refusal) => this.#outcome(refusal),
        });
  }

  #keptAnswer(outcome: AppliedOutcome): Uint8Array {
    const mayAbridge = this.#tables.features.has("abridged_answers");
    return asKept(outcome, this.#options.limits.answerBytesMax, mayAbridge).encode();
  }

  #execute(command: Command): AppliedOutcome {
    return this.#outcome(applyCommand(this.#handlers, command.type, command));
  }

  #outcome(result: CommandResult): AppliedOutcome {
    return new AppliedOutcome({
      result,
      revision: this.#state.revision,
      replayed: false,
      isAbridged: false,
    });
  }

  /** Writes the changes that the tables still have in memory to the overlay. */
  #flush(): void {
    this.#tables.retryWindows.flush();
    this.#tables.idempotency.flush();
    this.#tables.locks.flush();
    this.ledger.flush();
    this.feed.flush();
    this.#tables.arcs.flush();
  }

  #restoreDeadlines(): void {
    this.#restores += 1;
    const own = this.#restores;
    this.#restoreFailure = null;
    const isCurrent = (): boolean => own === this.#restores;
    const restoring = restoreDeadlines(this.#state, this.#tables.deadlines, isCurrent);
    this.#restoring = restoring.catch((error: unknown) => {
      this.#restoreFailure = new Error("reading the deadlines of the state failed", {
        cause: error,
      });
    });
  }
}
