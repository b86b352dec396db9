import { type FeatureLevel, ruleChanges } from "../../cluster/feature-level.ts";
import type {
  DueScope,
  FailedCommand,
  StateMachine,
} from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { Configuration, Entry, Term } from "../../cluster/types.ts";
import { LogIndex, Revision } from "../../cluster/types.ts";
import type { Ownership } from "../arcs/ownership.ts";
import { CommandRunner } from "./command-runner.ts";
import { freezeShard, type FrozenShard } from "./frozen-shard.ts";
import { AllTables, leaderViewOf, type ShardTables, tablesOf } from "./shard-tables.ts";
import { DueCommands } from "./due-commands.ts";
import { ChangeHistory } from "./keys/change-history.ts";
import { decodeCommandEnvelope } from "../commands/command-codec.ts";
import { deadlineOf, keysOf, targetsOfCommand } from "../commands/command-table.ts";
import type { DeadlineKind, LeaderView } from "../commands/description.ts";
import type { Command, CommandEnvelope, LockParty, RequestId } from "../commands/commands.ts";
import { decodeEntryPayload, timeOfPayload } from "../commands/entry-payload.ts";
import type { ClockTime } from "../commands/time-commands.ts";
import { KeyQueries } from "./key-queries.ts";
import type { KvStateMachineOptions } from "./machine-options.ts";
import { restoreDeadlines } from "./deadline-restore.ts";
import type { AppliedOutcome } from "../commands/outcome-codec.ts";
import type { LiveRecord, Query, QueryResult } from "../commands/queries.ts";
import type { RestoreProgress } from "../commands/restore-commands.ts";
import type { StoredFeed } from "../feed/feed.ts";
import type { KeyCount } from "../state/key-count.ts";
import { RowsAhead } from "../state/rows-ahead.ts";
import type { FreeKey, Queues } from "./queues/queues.ts";
import { applyReadable } from "../state/shard-features.ts";
import { StoredMachine } from "../state/stored-machine.ts";
import { stateTable } from "../state/state-tables.ts";
import { answerBytesOf, StoredBytes } from "./stored-bytes.ts";
import type { TransactionLedger } from "../transactions/ledger.ts";
import type { PreparedPart } from "../transactions/rows.ts";
import type { LargeTables } from "../large/large-tables.ts";

const none: readonly never[] = [];

/**
 * State machine of a data shard: keys, locks, retries and time to live. It decodes log entries, and
 * publishes their changes. `CommandRunner` applies each command.
 */
export class KvStateMachine extends StoredMachine implements StateMachine {
  readonly history: ChangeHistory;
  /** Only log entries may change it. */
  readonly feed: StoredFeed;
  readonly storedBytes: StoredBytes;
  readonly ahead: RowsAhead;
  /** The open transactions. Only commands may change it. */
  readonly ledger: TransactionLedger;
  /** The uploads and chunks of large values. Only commands may change them. */
  readonly large: LargeTables;
  readonly view: LeaderView;
  readonly #options: KvStateMachineOptions;
  readonly #tables: ShardTables;
  readonly #allTables: AllTables;
  readonly #runner: CommandRunner;
  readonly #queries: KeyQueries;
  readonly #due: DueCommands;
  /** `EntryPayload.floor` of the log entry that is being applied. */
  #floor = Revision(0);
  /** The command that is being applied. It stays if it throws. */
  #running: Command | null = null;
  #restores = 0;
  #restoring: Promise<void> = Promise.resolve();
  #restoreFailure: Error | null = null;

  /** Opens the state that the database contains, and reads its deadlines in the background. */
  constructor(options: KvStateMachineOptions) {
    super(options);
    const { historyBytes, isWatched } = options;
    this.#options = options;
    const store = this.state;
    const tables = tablesOf(store, options, () => this.#floor);
    this.#tables = tables;
    this.#allTables = new AllTables(tables);
    this.view = leaderViewOf(tables);
    this.large = tables.large;
    this.feed = tables.feed;
    this.ledger = tables.ledger;
    this.storedBytes = new StoredBytes(store, tables.groups);
    this.history = new ChangeHistory(historyBytes, store.position, isWatched, store.revision);
    this.ahead = new RowsAhead(store, this.view, () => this.history.isPreviousWanted);
    this.#queries = new KeyQueries({ ...tables, history: this.history });
    this.#due = new DueCommands(tables, options);
    this.#runner = new CommandRunner(tables, this.view, options);
    this.#restoreDeadlines();
  }

  /** The names for which the shard answers. */
  get ownership(): Ownership {
    return this.#tables.arcs.ownership;
  }

  /** The position in the history of changes; see `StateStore.position`. */
  get position(): LogIndex {
    return this.state.position;
  }

  /** No change at or below this revision is still to come. */
  get closedRevision(): number {
    const prepared = [...this.ledger.parts.values()].map(({ revision }) => revision);
    return Math.min(this.revision, ...prepared);
  }

  get keyCount(): KeyCount {
    return this.state.keyCount;
  }

  get featureLevel(): FeatureLevel {
    return this.#tables.features.level;
  }

  /** Whether a restore has stored only a part of the shard's records. Nobody may read them. */
  get isLoading(): boolean {
    return this.#tables.restore.isLoading;
  }

  /** Whether another cluster may have newer values, because this one is closed. */
  get isClosed(): boolean {
    return this.#tables.restore.gate.isClosed;
  }

  get restoreProgress(): RestoreProgress {
    return this.#tables.restore.progress;
  }

  /** Disk space of the answers that the shard keeps for idempotency keys, in bytes. */
  get keptAnswerBytes(): number {
    return this.#tables.idempotency.bytes;
  }

  get deadlineCount(): number {
    return this.#tables.deadlines.size + this.#tables.index.size;
  }

  /** Estimated memory of those deadlines that every replica keeps there. */
  get deadlineBytes(): number {
    return this.#tables.deadlines.bytes;
  }

  /** See `Deadlines.lateMs`. */
  get removalLagMs(): number {
    return this.#tables.deadlines.lateMs;
  }

  /** Returns the kind of deadline that applying a command now could add to memory, or null. */
  deadlineAddedBy({ command, idempotency }: Omit<CommandEnvelope, "request">): DeadlineKind | null {
    const kind = deadlineOf(command, this.view);
    if (kind === "key" && this.#hasTime) {
      return null;
    }
    const isRetry =
      kind !== null && idempotency && this.#tables.idempotency.isAnswered(idempotency, command);
    return isRetry === true ? null : kind;
  }

  get #hasTime(): boolean {
    return !this.#tables.features.predates("stamped_time");
  }

  /** Returns the time for a log entry that this replica proposes now, as the leader. */
  timeOfEntry(): ClockTime | undefined {
    return this.#hasTime ? this.#tables.clock.stamp() : undefined;
  }

  logged(entries: readonly Entry[]): void {
    const last = entries.findLast(
      ({ type, payload }) => type === "command" && timeOfPayload(payload),
    );
    const time = last && timeOfPayload(last.payload);
    if (time !== undefined) {
      this.#tables.clock.follow(time);
    }
  }

  apply(entry: Entry, configuration: Configuration): readonly AppliedOutcome[] {
    const before = this.position;
    return this.state.attempt(entry, configuration, () => this.#applyEntry(entry, before));
  }

  #applyEntry(entry: Entry, before: LogIndex): readonly AppliedOutcome[] {
    const wasLoading = this.isLoading;
    const wasClosed = this.isClosed;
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
    this.#allTables.endEntry(entry.index);
    const events = this.#tables.keys.takeEvents();
    const hasChanges = events.length > 0 && !this.isLoading;
    const isAligned = this.ownership.lastMove !== lastMove && this.ownership.row.past.length === 0;
    if (entry.type === "command") {
      this.feed.end(!isAligned && !wasLoading && !this.isLoading);
    }
    if (isAligned || (wasLoading && !this.isLoading)) {
      // Keys were added or removed without events, so watchers must read the state again. Clients
      // could not renew anything meanwhile, so the remaining times start now.
      this.#resetDerivedState(LogIndex(position - 1), wasLoading);
    } else if (hasChanges) {
      this.history.add(position, events);
      this.#tables.queues.changed(events);
    }
    if (wasClosed && !wasLoading && !this.isClosed) {
      // Clients could not renew their keys and locks while the shard was closed.
      this.restartDeadlines();
    }
    if (hasChanges) {
      this.#options.onChanges(position, events);
    }
    return results;
  }

  failedCommand(): FailedCommand | null {
    const command = this.#running;
    if (command === null) {
      return null;
    }
    const isCommit = command.type === "txn_finish" && command.commit !== null;
    const targets = targetsOfCommand(command);
    return {
      kind: command.type,
      key: targets.length === 1 ? targets[0] : undefined,
      transaction: isCommit ? command.id : undefined,
      rows: () => keysOf(command).flatMap((key) => this.state.get(stateTable.keys, key) ?? []),
    };
  }

  override flush(): void {
    this.state.unlessTorn(() => this.#allTables.flush());
  }

  onDurable(): void {
    const lastApplied = this.position;
    if (this.state.onDurable()) {
      this.#allTables.reload();
      this.#options.onUnlocked?.(null);
      this.#resetDerivedState(lastApplied);
    }
  }

  /** Forgets what this replica has derived from the changes up to `lastApplied`. */
  #resetDerivedState(lastApplied: LogIndex, keepsDelays = false): void {
    this.#tables.queues.reload();
    this.history.reset(this.position, this.revision);
    this.restartDeadlines(keepsDelays);
    this.#options.onReplaced?.(lastApplied);
  }

  /** Lets every deadline begin now, with the remaining time that the state has recorded. */
  restartDeadlines(keepsDelays = true): void {
    // The deadlines are read from the rows, and the latest changes of locks have none yet.
    if (!this.state.isTorn) {
      this.#tables.locks.flush();
    }
    // Delays keep running: nobody renews them, so the time that has passed on a standby counts.
    const { clock, deadlines, index } = this.#tables;
    clock.restart();
    index.rewind();
    deadlines.removeAll((each) => !(keepsDelays && each.kind === "delay" && each.clock === "own"));
    this.#restoreDeadlines();
  }

  get hasBacklog(): boolean {
    return this.#tables.deadlines.hasBacklog || this.#tables.checkpoints.hasBacklog;
  }

  dueCommands(
    limit: number,
    _term?: Term,
    scope: DueScope = "all",
    onException?: (thrown: unknown) => void,
  ): readonly Uint8Array[] {
    if (this.#restoreFailure !== null) {
      throw this.#restoreFailure;
    }
    return this.#due.take(limit, scope, onException);
  }

  /** Resolves to whether a switchover has closed the shard, and hidden keys are still to go. */
  async owesRemovals(): Promise<boolean> {
    const { restore, index, horizon } = this.#tables;
    return restore.isSwitchedOver && index.hasKeysUpTo(horizon.lifeMs);
  }

  lastCommand(): Uint8Array | null {
    return this.#due.last();
  }

  /** Returns all rows as they are now, for a backup. The caller must close the result. */
  freeze(): FrozenShard {
    this.flush();
    return freezeShard(this.#tables);
  }

  /** Estimates the size of a query's result; see `answerBytesOf`. Takes microseconds. */
  answerBytesOf(query: Query): number {
    return answerBytesOf(query, this.state);
  }

  /** Returns the current record of a key, or null. Takes microseconds. */
  get(key: Uint8Array): LiveRecord | null {
    return this.#queries.get(key);
  }

  /** Returns the holder of a lock, or null if it is free. Does not decode its queue. */
  lockHolder(lock: Uint8Array): LockParty | null {
    return this.#tables.locks.holder(lock);
  }

  /** Returns the first keys of a queue that can be taken; see `Queues`. */
  freeKeys(...search: Parameters<Queues["freeKeys"]>): Promise<readonly FreeKey[]> {
    return this.#tables.queues.freeKeys(...search);
  }

  /** Returns the size of the row of a key, or 0 if it has none. */
  storedBytesOf(key: Uint8Array): number {
    return this.state.lengthOf(stateTable.keys, key);
  }

  /** Answers a query from the current state. Only a query of a range returns a promise. */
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

  /** Resolves when the reads of deadlines that are under way have ended. */
  async deadlinesRead(): Promise<void> {
    await this.#restoring;
    await this.#tables.index.settled();
  }

  #applyPayload(entry: Entry): readonly AppliedOutcome[] {
    const { floor, commands, stamp, time } = decodeEntryPayload(entry.payload);
    this.#floor = floor;
    this.feed.begin(stamp);
    if (stamp !== undefined) {
      this.#tables.features.raiseTo(ruleChanges.feed);
    }
    if (time !== undefined) {
      this.#tables.clock.begin(time);
    }
    return commands.map((bytes) => {
      const envelope = decodeCommandEnvelope(bytes);
      this.#running = envelope.command;
      const outcome = this.#runner.run(envelope, entry.index);
      this.#running = null;
      this.state.endCommand();
      return outcome;
    });
  }

  #restoreDeadlines(): void {
    this.#restores += 1;
    const own = this.#restores;
    this.#restoreFailure = null;
    const isCurrent = (): boolean => own === this.#restores;
    const restoring = restoreDeadlines(this.#tables, this.#options.deadlines, isCurrent);
    this.#restoring = restoring.catch((error: unknown) => {
      this.#restoreFailure = new Error("reading the deadlines of the state failed", {
        cause: error,
      });
    });
  }
}
