import type {
  AppliedResult,
  DueScope,
  FailedCommand,
  StateMachine,
} from "../../cluster/multiraft/interfaces/state-machine.ts";
import { predates } from "../../cluster/feature-level.ts";
import { jumped } from "../../cluster/jumps.ts";
import { eraOf } from "../../cluster/raft/force.ts";
import type { Configuration, Entry, Revision, Term } from "../../cluster/types.ts";
import { CodecError, decodeWith, encodeWith } from "../codec/wire-codec.ts";
import { decodeCommandEnvelope } from "../commands/command-codec.ts";
import { decodeEntryPayload, type FeedStamp } from "../commands/entry-payload.ts";
import { StoredFeed } from "../feed/feed.ts";
import { RetryWindows } from "../retries/retry-windows.ts";
import { applyReadable, ShardFeatures } from "../state/shard-features.ts";
import { stateLimits } from "../state/state-limits.ts";
import { StoredMachine, type StoredMachineOptions } from "../state/stored-machine.ts";
import { applyCommand } from "./commands.ts";
import { type FrozenNamespace, frozenTables } from "./frozen-namespace.ts";
import { NamespaceHistory } from "./history.ts";
import type { NamespaceTables } from "./key-requests.ts";
import { Leases } from "./leases.ts";
import { LongDeletion } from "./long-deletion.ts";
import { envelopeField, messageVersion, outcomeField } from "./message-codec.ts";
import type { NamespaceAnswer, NamespaceOutcome, NamespaceQuery } from "./messages.ts";
import { answerQuery, statusOf } from "./queries.ts";
import type { NamespaceStatus } from "./requests.ts";
import { idle, NamespaceDueCommands, type NamespaceDueOptions } from "./due-commands.ts";
import { WriteGate } from "../state/write-gate.ts";

interface NamespaceMachineOptions extends StoredMachineOptions, NamespaceDueOptions {
  /** Returns whether no lease may end, because a restore keeps clients out of the cluster. */
  readonly isTimeStopped: () => boolean;
  /** Returns the stamp that this node would give a log entry now. */
  readonly stamp?: () => FeedStamp | undefined;
  /** Called when `completeRevision` has changed. Must not throw, and must not use the machine. */
  readonly onRevision: (revision: number) => void;
}

/** Distance by which a recovery raises the revision, if its floor is of no use. */
const revisionJump = 1_000_000_000;

/** The outcome of a command that this process has applied. */
export class AppliedNamespaceOutcome implements AppliedResult {
  readonly outcome: NamespaceOutcome;
  #encoded: Uint8Array | null = null;

  constructor(outcome: NamespaceOutcome) {
    this.outcome = outcome;
  }

  encode(): Uint8Array {
    return (this.#encoded ??= encodeWith(outcomeField.write, this.outcome));
  }
}

/**
 * State machine of a namespace: keys with their history, and leases. Its `revision` is always 0,
 * because a namespace takes no part in the revisions of the data shards.
 */
export class NamespaceMachine extends StoredMachine implements StateMachine {
  /** Only log entries may change it. */
  readonly feed: StoredFeed;
  readonly #options: NamespaceMachineOptions;
  readonly #tables: NamespaceTables;
  readonly #windows: RetryWindows;
  readonly #due: NamespaceDueCommands;
  #hasNewCounters = false;
  /** The type of the command that is being applied. It stays if that throws. */
  #runningKind: string | null = null;
  #wasTimeStopped = false;

  constructor(options: NamespaceMachineOptions) {
    super(options);
    this.#options = options;
    const history = new NamespaceHistory(this.state);
    this.#tables = {
      history,
      leases: new Leases(this.state, history, options.clock),
      deletion: new LongDeletion(this.state, history),
      features: new ShardFeatures(this.state),
      gate: new WriteGate(this.state),
    };
    this.feed = new StoredFeed(this.state, () => this.ownRevision);
    history.onChange = ({ key, createRevision, version, lease, value }, revision) => {
      if (this.feed.isOn) {
        const ttlSeconds = lease === 0n ? 0 : (this.#tables.leases.get(lease)?.ttlSeconds ?? 0);
        const numbers = { revision, createRevision, version, ttlSeconds };
        this.feed.add({ type: "version", key, ...numbers, lease, value });
      }
    };
    this.#windows = new RetryWindows(this.state, stateLimits);
    this.#due = new NamespaceDueCommands(this.#tables, options);
  }

  get status(): NamespaceStatus {
    return statusOf(this.#tables);
  }

  /** The revision that the clients of the namespace see. */
  get ownRevision(): number {
    return this.#tables.history.counters.revision;
  }

  /** The revision that watches can read. It is below `ownRevision` during a long deletion. */
  get completeRevision(): number {
    return this.#tables.deletion.completeRevision;
  }

  get isBusy(): boolean {
    return this.#tables.deletion.remainder !== null;
  }

  /** Whether another cluster may have newer values, because this one is closed. */
  get isClosed(): boolean {
    return this.#tables.gate.isClosed;
  }

  override get unstagedBytes(): number {
    return this.state.unstagedBytes + this.#tables.history.changedBytes;
  }

  /** Resolves when the query `leases` can be answered. */
  get leasesRestored(): Promise<void> {
    return this.#tables.leases.restored;
  }

  apply(entry: Entry, configuration: Configuration): readonly AppliedResult[] {
    return this.state.attempt(entry, configuration, () => this.#applyEntry(entry));
  }

  #applyEntry(entry: Entry): readonly AppliedResult[] {
    if (entry.type !== "command") {
      return [];
    }
    const before = this.completeRevision;
    this.#hasNewCounters = true;
    const wasLoading = this.#tables.history.counters.isLoading;
    const results = applyReadable(this.shard, entry.index, () => {
      const { commands, stamp, floor } = decodeEntryPayload(entry.payload);
      this.feed.begin(stamp);
      this.#tables.deletion.step();
      this.state.endCommand();
      return commands.map((bytes) => {
        const result = this.#run(bytes, entry, floor);
        this.#runningKind = null;
        this.state.endCommand();
        return result;
      });
    });
    this.feed.end(!wasLoading && !this.#tables.history.counters.isLoading);
    if (this.completeRevision !== before) {
      this.#due.sample();
      this.#options.onRevision(this.completeRevision);
    }
    return results;
  }

  failedCommand(): FailedCommand | null {
    return this.#runningKind === null ? null : { kind: this.#runningKind };
  }

  /** Must be called before the leader answers a query about leases; see `Leases.lead`. */
  lead(term: Term): void {
    this.#tables.leases.lead(term);
  }

  query(query: NamespaceQuery): NamespaceAnswer {
    return answerQuery(this.#tables, query);
  }

  override flush(): void {
    this.state.unlessTorn(() => this.#flushTables());
  }

  onDurable(): void {
    if (this.state.onDurable()) {
      this.#hasNewCounters = false;
      this.#tables.history.reload();
      this.#tables.leases.restart();
      this.#windows.reload();
      this.#tables.deletion.reload();
      this.#tables.features.reload();
      this.#tables.gate.reload();
      this.feed.reload();
      this.#options.onRevision(this.completeRevision);
    }
  }

  get hasBacklog(): boolean {
    return this.#due.hasBacklog;
  }

  dueCommands(limit: number, term: Term, scope: DueScope = "all"): readonly Uint8Array[] {
    const { history, leases, gate } = this.#tables;
    if (leases.failure !== null) {
      throw leases.failure;
    }
    const isStopped = history.counters.isLoading || gate.isClosed || this.#options.isTimeStopped();
    leases.lead(term);
    if (this.#wasTimeStopped) {
      leases.renewAll();
    }
    this.#wasTimeStopped = isStopped;
    const due = isStopped && !this.isBusy ? [] : this.#due.due(limit, this.appliedIndex, scope);
    const commands = due.length === 0 && this.feed.needsEntry(this.#options.stamp) ? [idle] : due;
    return commands.map((command) => encodeWith(envelopeField.write, { request: null, command }));
  }

  /** Returns all rows as they are now, for a backup. The caller must close the result. */
  freeze(): FrozenNamespace {
    this.flush();
    return { state: this.state.freeze(frozenTables), remainder: this.#tables.deletion.remainder };
  }

  #run(bytes: Uint8Array, entry: Entry, floor: Revision): AppliedResult {
    if ((bytes[0] ?? 0) < messageVersion) {
      return new AppliedNamespaceOutcome(this.#revive(bytes, entry, floor));
    }
    const { level = 0, request, command } = decodeWith(envelopeField.read, bytes);
    this.#runningKind = command.type;
    this.#tables.features.raiseTo(level);
    const known = request && this.#windows.begin(request, entry.index);
    if (known?.type === "answered") {
      return { encode: () => known.outcome };
    }
    if (known?.type === "stale") {
      return new AppliedNamespaceOutcome({ type: "stale" });
    }
    const applied = new AppliedNamespaceOutcome(applyCommand(this.#tables, command));
    if (request !== null) {
      this.#windows.record(request, applied.encode());
    }
    return applied;
  }

  /** Applies the first entry after a recovery, which is the same for all shards but shard 0. */
  #revive(bytes: Uint8Array, { term }: Entry, floor: Revision): NamespaceOutcome {
    const { command, level } = decodeCommandEnvelope(bytes);
    if (command.type !== "revive") {
      throw new CodecError("unsupported_version", "a namespace has a command of a data shard");
    }
    const { history } = this.#tables;
    if (!history.counters.isLoading) {
      // This replica may have missed earlier recoveries, or may be empty. Without a floor, the
      // first argument of `max` jumps over the last of them. The second jumps over all, but not
      // over a restore.
      const era = Math.max(1, eraOf(term));
      const gap = Math.max(era * revisionJump, era * era * revisionJump - this.ownRevision);
      history.jump(jumped(this.ownRevision, predates(level, "clock_jumps") ? 0 : floor, gap));
    }
    return { type: "done", revision: this.ownRevision, ttlSeconds: 0 };
  }

  #flushTables(): void {
    this.#windows.flush();
    this.feed.flush();
    this.#tables.history.flush();
    if (this.#hasNewCounters) {
      this.#hasNewCounters = false;
      this.#tables.history.saveCounters();
    }
  }
}
