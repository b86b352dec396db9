import { assert } from "../../assert.ts";
import type { InstallSnapshot, Message } from "../../raft/message.ts";
import type { RaftOptions } from "../../raft/options.ts";
import { Raft } from "../../raft/raft.ts";
import type { Ready, Write } from "../../raft/ready.ts";
import {
  type Configuration,
  type Entry,
  type NodeId,
  type Revision,
  type ShardId,
  type Term,
  LogIndex,
} from "../../types.ts";
import type { DueFailure } from "../interfaces/events.ts";
import type { MultiRaftLimits, MultiRaftOptions } from "../interfaces/options.ts";
import type { AppliedResult, SnapshotWriter, StateMachine } from "../interfaces/state-machine.ts";
import type { LogPart, RecoveredShard, TurnBatch } from "../interfaces/store.ts";
import { TermHistory, type TermStart } from "../interfaces/term-history.ts";
import { isConfinedDamage } from "./confined-damage.ts";
import { DueWork } from "./due-work.ts";
import { HaltedEntry, isStoreFailure } from "./halted-entry.ts";
import { type ProposalDone, type ProposalLogged, Proposals } from "./proposals.ts";
import { type ReadDone, Reads } from "./reads.ts";
import { LogRetention } from "./retention.ts";
import { payloadSlabs } from "./slabs.ts";
import { StateComparison } from "./state-comparison.ts";
import { StatePersistence } from "./state-persistence.ts";
import { ApplyAhead, ApplyPace, TurnBudget } from "./turn-limits.ts";
import { WrongMembers } from "./wrong-members.ts";

/** Result of `Replica.handleReady`. */
export interface ReadyResult {
  readonly messages: readonly Message[];
  /** Whether Raft had anything to handle. */
  readonly didWork: boolean;
}

/** Options of a replica. */
export interface ReplicaOptions extends Pick<
  MultiRaftOptions,
  "limits" | "terms" | "encodePayload" | "isWatched"
> {
  readonly shard: ShardId;
  readonly raft: RaftOptions;
  /** Opens the state that is on disk. */
  readonly openMachine: () => StateMachine;
  readonly recovered: RecoveredShard;

  /** Returns this replica's share of the node's limit for applied log entries. */
  readonly retainedBytes: () => number;
  /** Called while entries are applied, when the state has reached `comparison.wantedIndex`. */
  readonly onComparable: (replica: Replica) => void;

  /** Called when a snapshot has replaced the state on disk. */
  readonly onInstalled: () => void;
  /** Called when an entry has thrown, and the replica has halted. */
  readonly onHalted: (replica: Replica, halt: HaltedEntry) => void;
  /** See `MultiRaftEvents.onDueFailed`. */
  readonly onDueFailed: (failure: DueFailure) => void;
  /** Called when a halted replica has become `isTooFarBehind`. */
  readonly onTooFarBehind: (replica: Replica) => void;
  /**
   * Called when the store has failed while an entry was applied. The node must then stop.
   * `applyCommitted` also throws the error, but its caller may handle it and continue.
   */
  readonly onFailed: (error: unknown) => void;
}

/** The voters of a group after a replica was removed, as of a commit index. */
export interface VotersAfterRemoval {
  readonly voters: readonly NodeId[];
  readonly commitIndex: LogIndex;
}

/** A received snapshot that is complete on disk and waits for the next batch, which installs it. */
interface StagedSnapshot {
  readonly index: LogIndex;
  readonly writer: SnapshotWriter;
  readonly starts: readonly TermStart[];
}

/**
 * The replica of one shard on this node. It combines the Raft group, the state machine, and the
 * callers that wait for them. The turn loop calls its methods in the order that `Ready` requires.
 */
export class Replica {
  readonly shard: ShardId;
  readonly raft: Raft;
  /** It is replaced, together with `ahead` and `state`, soon after the replica has halted. */
  machine: StateMachine;
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly due: DueWork;
  readonly comparison: StateComparison;
  readonly wrongMembers = new WrongMembers();
  readonly retention: LogRetention;
  readonly terms: TermHistory;
  ahead: ApplyAhead;
  /** Whether the next turn must write this replica's head, even if it has not changed. */
  isHeadDue = false;
  state: StatePersistence;
  readonly #options: Omit<ReplicaOptions, "recovered">;
  #configuration: Configuration;
  #derived: MembershipView | null = null;
  #compacting: LogIndex | null = null;
  #staged: StagedSnapshot | null = null;
  /** The term starts of the snapshot that is being installed. */
  #installedStarts: readonly TermStart[] = [];
  #write: Write | null = null;
  /** Committed entries that are not applied yet, and the total size of their payloads. */
  #unapplied: Entry[] = [];
  #unappliedBytes = 0;
  readonly #limits: MultiRaftLimits;
  readonly #pace = new ApplyPace();
  /** Size of the committed entries that could not be applied. They stay in the log. */
  #skippedBytes = 0;
  #halt: HaltedEntry | null = null;
  /** The last entry that this replica may have applied, now or before its start. */
  #maybeAppliedIndex: LogIndex;
  #isOutOfService = false;
  #isStopped = false;
  /** The term in which the queued commands of `proposeDue` were due. */
  #dueTerm: Term | null = null;
  /** The group's voters if this replica was removed but has not received that entry, or null. */
  successors: VotersAfterRemoval | null = null;
  /** Whether stored rows of the state are damaged. Reads of these rows fail. */
  isDamaged = false;
  /** Whether it is out of service only because of damaged or wrong rows. Its log is complete. */
  isSuspended = false;
  /** Whether its rows are wrong, and no other voter was found to serve in its place. */
  lacksTakeover = false;
  /** Whether the cluster map wants this replica. True as long as there is no map. */
  isWanted = true;
  /** Whether a leader of a newer era has appeared, whose snapshot will replace this replica. */
  isSuperseded = false;
  /** See `MultiRaft.hold`. */
  isHeld = false;
  /** Number of ticks since the last command, read or log entry. */
  idleTicks = 0;
  /** Number of recent commands and reads. See `HandOvers.check`. */
  requests = 0;
  /** Number of all commands and reads since this object was created. */
  requestsTotal = 0;
  /** Number of ticks since this replica last knew a leader. */
  leaderlessTicks = 0;
  /**
   * Whether the group may have committed entries that this replica does not know of. True from its
   * start or from an outage until it has caught up with a leader.
   */
  mayHaveMissedEntries: boolean;

  constructor({ recovered, ...options }: ReplicaOptions) {
    this.#options = options;
    this.shard = options.shard;
    this.machine = options.openMachine();
    this.raft = new Raft(options.raft, recovered);
    this.terms = new TermHistory(this.raft, recovered, options.terms);
    this.mayHaveMissedEntries = this.raft.lastIndex > 0;
    this.#maybeAppliedIndex = this.raft.lastIndex;
    this.ahead = new ApplyAhead(this.raft, this.machine.ahead);
    this.proposals = new Proposals(options.limits);
    const start = Math.floor(options.raft.random() * contextStarts);
    this.reads = new Reads(options.limits.queuedReadsMax, start * contextsPerStart);
    this.due = new DueWork(options.onDueFailed);
    this.comparison = new StateComparison(options.raft.id);
    this.retention = new LogRetention({
      retainedBytes: options.retainedBytes,
      retainedEntries: options.limits.retainedEntries,
      isNeeded: (index) =>
        [...this.raft.status().progress.values()].some(
          (to) => to.isRecentlyActive && to.matchIndex < index,
        ),
    });
    for (const entry of recovered.entries) {
      if (entry.index <= recovered.appliedIndex) {
        this.retention.applied(entry);
      }
    }
    this.#limits = options.limits;
    this.#configuration = recovered.configuration;
    this.state = new StatePersistence(this.shard, this.machine, recovered.appliedIndex);
  }

  /**
   * Queues a command for the next turn. See `Proposals.enqueue`. Refuses it while a halted voter
   * is too far behind, so that this voter can still acknowledge the changes of members that
   * replace it.
   */
  propose(
    command: Uint8Array,
    done: ProposalDone,
    logged: ProposalLogged | null = null,
    weight = command.length,
  ): boolean {
    this.#countRequest();
    const mayQueue = !this.wrongMembers.isAnyTooFarBehind(this.raft.configuration.voters);
    return mayQueue && this.proposals.enqueue(command, done, logged, weight);
  }

  /** Queues a command of `dueCommands`. It enters the log in the present term, or never. */
  proposeDue(command: Uint8Array, done: ProposalDone = ignoreOutcome): boolean {
    this.#withdrawOutdated();
    dueCallbacks.add(done);
    return !this.isDamaged && this.#halt === null && this.propose(command, done);
  }

  /** Drops the due commands of earlier terms: another leader may have renewed those leases. */
  #withdrawOutdated(): void {
    if (this.#dueTerm !== this.raft.term) {
      this.#dueTerm = this.raft.term;
      this.proposals.withdraw(dueCallbacks);
    }
  }

  /** Queues a linearizable read. Returns false if too many reads are waiting. */
  read(done: ReadDone): boolean {
    this.#countRequest();
    return this.reads.enqueue(done);
  }

  #countRequest(): void {
    this.idleTicks = 0;
    this.requests += 1;
    this.requestsTotal += 1;
  }

  /**
   * Turns queued commands into log entries, as many as `budget` allows. Called only when no
   * write is in flight. Commands that arrive during a write share the next entry, so entries get
   * larger under load. A replica that does not lead refuses all commands at once.
   */
  proposeQueued(floor: Revision, budget: TurnBudget): void {
    this.#withdrawOutdated();
    if (!this.proposals.hasDue) {
      return;
    }
    if (!this.raft.isLeader) {
      for (const { done } of this.proposals.takeGroups(new TurnBudget(Infinity))) {
        this.proposals.refuse("not_leader", done);
      }
      return;
    }
    for (const group of this.proposals.takeGroups(budget)) {
      const payload = payloadSlabs.keep(
        this.#options.encodePayload(floor, group.commands, this.shard),
      );
      const result = this.raft.propose([payload]);
      if (result.type === "accepted") {
        this.proposals.wait(result.term, result.index, group.done);
        continue;
      }
      const reason = result.reason === "uncommitted_full" ? "overloaded" : "not_leader";
      this.proposals.refuse(reason, group.done);
    }
  }

  /**
   * Handles everything that Raft has ready, except for the write to disk. If `mayWrite` is true, a
   * batch follows in this turn. Then the write is taken from Raft, too, and `fill` adds it to the
   * batch.
   */
  handleReady(nowMs: number, mayWrite: boolean, entriesMax = Infinity): ReadyResult {
    if (this.#halt !== null && this.state.isTorn && !this.state.isWriting) {
      this.#rebuildState(this.#halt);
    }
    const question = this.reads.nextQuestion(nowMs);
    if (question !== null) {
      this.raft.readIndex(question);
    }
    if (!this.raft.hasReady) {
      this.#applyIfDue();
      return nothing;
    }
    const { unstagedStateMax } = this.#limits;
    const applyMax = this.#pace.entriesMax(this.machine.unstagedBytes, unstagedStateMax);
    const busyMax = this.machine.isBusy === true ? 1 : Infinity;
    const ready = this.raft.ready(mayWrite, Math.min(applyMax, entriesMax, busyMax));
    if (ready.write !== null) {
      this.#write = ready.write;
      if (!this.raft.isLeader) {
        this.machine.logged?.(ready.write.entries);
      }
    }
    this.#queueCommitted(ready);
    if (this.machine.isBusy === true && this.raft.isLeader) {
      const request = { limit: 1, term: this.raft.term, scope: "all", nowMs } as const;
      this.due.take(this.machine, request).forEach((command) => this.proposeDue(command));
    }
    this.reads.answered(ready.reads, nowMs);
    this.reads.applied(this.machine.appliedIndex);
    return { messages: ready.messages, didWork: true };
  }

  #queueCommitted({ committed, write }: Ready): void {
    for (const entry of committed) {
      this.#unapplied.push(entry);
      this.#unappliedBytes += entry.payload.length;
    }
    if (committed.at(-1)?.type === "config" || write?.snapshot) {
      this.applyCommitted();
    } else {
      this.#applyIfDue();
    }
  }

  /**
   * Applies the committed entries, unless they can wait. On a follower that nobody reads from, they
   * wait for the next tick or until `heldBytesMax` have come together. Applying many entries at a
   * time needs less processor time than applying each when it arrives.
   */
  #applyIfDue(): void {
    const { raft, reads, proposals } = this;
    const mayWait =
      this.#unappliedBytes < this.#limits.heldBytesMax &&
      !raft.isLeader &&
      !raft.isQuiesced &&
      this.machine.isBusy !== true &&
      reads.pendingCount === 0 &&
      proposals.waitingCount === 0 &&
      !this.#options.isWatched();
    if (!mayWait) {
      this.applyCommitted();
    }
  }

  /**
   * Applies all committed entries that have waited. Must be called before the state machine is
   * read, except for reads that may return a slightly older state.
   */
  applyCommitted(): void {
    if (this.#unapplied.length === 0) {
      return;
    }
    const entries = this.#unapplied;
    this.#unapplied = [];
    this.#unappliedBytes = 0;
    const bytesBefore = this.machine.unstagedBytes;
    try {
      for (const entry of entries) {
        if (this.state.isTorn || this.#halt !== null) {
          this.#skip(entry);
        } else {
          this.#applyEntry(entry);
        }
      }
    } catch (error) {
      this.#options.onFailed(error);
      throw error;
    }
    this.#pace.applied(entries.length, this.machine.unstagedBytes - bytesBefore);
  }

  #skip({ payload }: Entry): void {
    const wasTooFarBehind = this.isTooFarBehind;
    this.#skippedBytes += 128 + payload.length;
    if (!this.isTooFarBehind || wasTooFarBehind) {
      return;
    }
    if (this.#halt === null) {
      this.#options.onFailed(
        new Error(`the damaged replica of shard ${this.shard} is too far behind`),
      );
    } else {
      this.#options.onTooFarBehind(this);
    }
  }

  /** Whether the entries that this replica cannot apply take too much memory. */
  get isTooFarBehind(): boolean {
    return this.#skippedBytes > skippedBytesMax;
  }

  #applyEntry(entry: Entry): void {
    const configuration = entry.type === "config" ? this.raft.configuration : this.#configuration;
    const results = this.#tryApply(entry, configuration);
    if (results === null) {
      return;
    }
    this.#configuration = configuration;
    this.retention.applied(entry);
    this.terms.recordApplied(entry);
    this.state.applied(entry, results.length);
    this.proposals.applied(entry, results);
    if (entry.index === this.comparison.wantedIndex) {
      this.#options.onComparable(this);
    }
  }

  /**
   * Returns the results of an entry, or null if it has met damage or a bug. The log is intact in
   * both cases, so the replica still votes and acknowledges. Throws a failure of the store.
   */
  #tryApply(entry: Entry, configuration: Configuration): readonly AppliedResult[] | null {
    try {
      const results = this.machine.apply(entry, configuration);
      if (entry.index <= this.#maybeAppliedIndex) {
        // This finds the entry whose deferred work has thrown, before any later one is answered.
        this.machine.flush?.();
      }
      return results;
    } catch (error) {
      this.#failAt(entry, error);
      return null;
    }
  }

  /**
   * Finishes the work that applied entries have deferred. Must precede each use of the whole state,
   * such as its digest. Returns false if the state is torn, now or from before.
   */
  flush(): boolean {
    if (this.state.isTorn) {
      return false;
    }
    try {
      this.machine.flush?.();
      return true;
    } catch (error) {
      const index = this.machine.appliedIndex;
      const [last] = this.raft.entriesBetween(index, index);
      if (last === undefined) {
        throw error;
      }
      // The cause may be an earlier entry, at which the replica then halts when it is rebuilt.
      this.#maybeAppliedIndex = LogIndex(Math.max(this.#maybeAppliedIndex, index));
      this.#failAt(last, error);
      return false;
    }
  }

  #failAt(entry: Entry, error: unknown): void {
    this.state.isTorn = true;
    if (isConfinedDamage(error)) {
      this.isDamaged = true;
      this.leaveService();
      return;
    }
    if (isStoreFailure(error)) {
      throw error;
    }
    const halt = new HaltedEntry(entry, error, this.machine, this.terms);
    this.#halt = halt;
    if (entry.index > this.#maybeAppliedIndex) {
      this.#maybeAppliedIndex = LogIndex(entry.index - 1);
      this.terms.setUnapplied(entry);
    }
    this.proposals.stop();
    this.reads.stop();
    this.#options.onHalted(this, halt);
  }

  /**
   * Replaces the state, which has a part of the halted entry, by the state before that entry. The
   * tables cannot take changes back, so this opens the state on disk and applies the log again.
   */
  #rebuildState({ index }: HaltedEntry): void {
    const { durableIndex } = this.state;
    this.machine = this.#options.openMachine();
    this.ahead = new ApplyAhead(this.raft);
    this.state = new StatePersistence(this.shard, this.machine, durableIndex);
    for (const entry of this.raft.entriesBetween(LogIndex(durableIndex + 1), LogIndex(index - 1))) {
      const results = this.#tryApply(entry, this.#configuration);
      if (results === null) {
        return;
      }
      this.state.applied(entry, results.length);
    }
  }

  /** The entry at which this replica has halted, or null. It then applies no further entry. */
  get halt(): HaltedEntry | null {
    return this.#halt;
  }

  /** Like `halt`, but only if this replica leads and knows that the whole shard has halted. */
  get shardHalt(): HaltedEntry | null {
    return this.#halt?.haltsShard === true && this.raft.isLeader ? this.#halt : null;
  }

  /** The last entry that a forced restart keeps. It gives up a halted entry, and all later ones. */
  get keptIndex(): LogIndex {
    return this.#halt === null ? this.raft.lastIndex : LogIndex(this.#halt.index - 1);
  }

  /** Restarts the group with this replica alone, from `keptIndex`: see raft/force.ts. */
  force(term: Term, command: Uint8Array): void {
    const { raft, keptIndex } = this;
    raft.force(term, command, keptIndex);
    // The lost members may have sent digests for indexes that now get other entries.
    this.comparison.clear();
    if (this.#halt !== null) {
      assert(!this.state.isTorn, "a halted replica restarts only from its rebuilt state");
      this.retention.reset();
      this.terms.recordSnapshot(
        { index: keptIndex, term: raft.termAt(keptIndex) ?? 0 },
        this.terms.starts,
      );
      this.#endHalt(keptIndex);
    }
  }

  #endHalt(appliedIndex: LogIndex): void {
    this.#halt = null;
    this.#maybeAppliedIndex = appliedIndex;
    this.#unapplied = [];
    this.#unappliedBytes = 0;
    this.#skippedBytes = 0;
    this.ahead = new ApplyAhead(this.raft, this.machine.ahead);
    this.state.isTorn = false;
  }

  get hasWrite(): boolean {
    return this.hasLogWrite || this.machine.isDirty;
  }

  /** Whether the next turn must write this replica's entries, vote or snapshot. */
  get hasUrgentWrite(): boolean {
    return this.#write !== null || this.isHeadDue;
  }

  /** Whether the next turn can write a change of this replica's log. */
  get hasLogWrite(): boolean {
    return this.hasUrgentWrite || this.#compactionIndex() !== null;
  }

  /** Adds the changes of this replica's log to the turn's batch. */
  fill(batch: TurnBatch): void {
    const write = this.#write;
    if (write?.snapshot) {
      this.#installStaged(batch, write.snapshot.index);
      batch.resetLog(this.shard, write.snapshot);
    }
    if (write?.hardState) {
      batch.setHardState(this.shard, write.hardState);
    }
    if (write !== null && write.entries.length > 0) {
      batch.append(this.shard, write.entries);
    }
    if (this.isHeadDue) {
      this.isHeadDue = false;
      batch.repeat(this.shard, []);
    }
    const compaction = write?.snapshot ? null : this.#compactionIndex();
    if (compaction !== null) {
      const term = this.raft.termAt(compaction);
      if (term !== null) {
        batch.compact(this.shard, compaction, term);
        this.#compacting = compaction;
      }
    }
  }

  /**
   * Writes again a part of the log that is already on disk, because the store has asked for it (see
   * `LogStore.outdated`). Must be called after `fill` if the turn calls both.
   */
  repeat(batch: TurnBatch, { first, last }: LogPart): void {
    const gone = this.#compacting ?? this.raft.compactedIndex;
    const isInLog = first > gone && last <= this.raft.persistedIndex;
    if (!this.#write?.snapshot && (isInLog || last < first)) {
      batch.repeat(this.shard, this.raft.entriesBetween(LogIndex(first), LogIndex(last)));
    }
  }

  /**
   * Called when the batch of the last `fill` is on disk. Returns the messages that had to wait for
   * it, such as votes and acknowledgements.
   */
  written(): readonly Message[] {
    const write = this.#write;
    this.#write = null;
    if (write?.snapshot) {
      this.state.installed(write.snapshot.index);
    }
    if (this.#compacting !== null) {
      this.raft.compact(this.#compacting);
      this.#compacting = null;
    }
    if (write === null) {
      return [];
    }
    this.raft.advance();
    if (write.snapshot) {
      if (this.#halt !== null) {
        this.#endHalt(write.snapshot.index);
      }
      this.#configuration = write.snapshot.configuration;
      this.retention.reset();
      this.terms.recordSnapshot(write.snapshot, this.#installedStarts);
      this.comparison.clear();
      this.proposals.skippedTo(write.snapshot.index);
      this.#options.onInstalled();
    }
    return write.messages;
  }

  /**
   * Returns the index up to which the log can be compacted now, or null. Entries up to this index
   * are old enough, and their effects are on disk.
   */
  #compactionIndex(): LogIndex | null {
    const index = LogIndex(Math.min(this.retention.compactableIndex, this.state.durableIndex));
    return index > this.raft.compactedIndex ? index : null;
  }

  /**
   * Offers a received snapshot to Raft. If Raft accepts the snapshot, the next batch installs it,
   * and an earlier snapshot that still waits for a batch is deleted. If Raft finds the snapshot
   * outdated, the snapshot is deleted.
   */
  offerSnapshot(
    message: InstallSnapshot,
    writer: SnapshotWriter,
    starts: readonly TermStart[] = [],
  ): void {
    if (!this.#isStopped) {
      this.raft.step(message);
    }
    const { index } = message.snapshot;
    if (this.#isStopped || this.raft.incomingSnapshotIndex !== index) {
      writer.abort().catch(() => {});
      return;
    }
    this.#staged?.writer.abort().catch(() => {});
    this.#staged = { index, writer, starts };
  }

  #installStaged(batch: TurnBatch, index: LogIndex): void {
    const staged = this.#staged;
    if (staged === null || staged.index !== index) {
      throw new Error(
        `shard ${this.shard}: raft installs a snapshot at ${index} that is not staged`,
      );
    }
    this.#staged = null;
    this.#installedStarts = staged.starts;
    this.state.installing();
    this.machine.install(batch, staged.writer);
  }

  /**
   * Stops serving clients and answers all waiting callers, for example because the state of this
   * replica is wrong. Its log and its vote are still valid, so it remains a member of its group.
   */
  leaveService(): void {
    this.#isOutOfService = true;
    this.isSuspended = false;
    this.proposals.stop();
    this.reads.stop();
  }

  get isOutOfService(): boolean {
    return this.#isOutOfService;
  }

  /** Lets a suspended replica serve its intact keys again. */
  returnToService(): void {
    this.#isOutOfService = false;
    this.isSuspended = false;
  }

  /** Whether `stop` was called. After that, the end of a write has no effect on this replica. */
  get isStopped(): boolean {
    return this.#isStopped;
  }

  /** Stops this replica and answers all waiting callers. */
  stop(): void {
    this.#isStopped = true;
    this.proposals.stop();
    this.reads.stop();
    this.#staged?.writer.abort().catch(() => {});
    this.#staged = null;
  }

  /**
   * Whether this replica can serve clients: its log is complete, its state is not known to be
   * wrong, it has not halted, and it is a member of its group.
   *
   * The group may have replaced this replica while its node was away. So a replica without a leader
   * does not serve clients if the cluster map does not want it.
   */
  get canServe(): boolean {
    return this.followsGroup && this.#halt === null;
  }

  /** Like `canServe`, but also true for a halted replica, which still hears of each new leader. */
  get followsGroup(): boolean {
    const mayBeReplaced = this.isSuperseded || (!this.isWanted && this.raft.leader === null);
    const isOff = this.#isOutOfService || this.isHeld;
    return !this.raft.isQuarantined && !isOff && this.isMember && !mayBeReplaced;
  }

  /** Whether this replica has a leader, and has committed an entry of that leader's term. */
  get hasCommittedInTerm(): boolean {
    const { raft } = this;
    return raft.leader !== null && raft.termAt(raft.commitIndex) === raft.term;
  }

  /**
   * Whether the members of this replica may be outdated. Its node then asks the group's leader
   * before it deletes the replica.
   */
  get needsSuccessors(): boolean {
    return this.isMember || this.mayHaveMissedEntries;
  }

  /** Whether this replica is a member of its group, as far as it knows. */
  get isMember(): boolean {
    return this.#members.isMember;
  }

  /** Whether another replica could lead the group. */
  get hasOtherVoters(): boolean {
    return this.#members.hasOtherVoters;
  }

  /** Returns the members of the group except this replica, always in the same order. */
  otherMembers(): readonly NodeId[] {
    return this.#members.others;
  }

  /** Cached for each configuration, because every request and every tick needs it. */
  get #members(): MembershipView {
    const { configuration, id } = this.raft;
    if (this.#derived?.configuration !== configuration) {
      this.#derived = membershipViewOf(configuration, id);
    }
    return this.#derived;
  }
}

/** A configuration as one of its replicas sees it. */
interface MembershipView {
  readonly configuration: Configuration;
  readonly isMember: boolean;
  readonly hasOtherVoters: boolean;
  readonly others: readonly NodeId[];
}

function membershipViewOf(configuration: Configuration, own: NodeId): MembershipView {
  const { voters, votersOutgoing, learners } = configuration;
  const all = new Set([...voters, ...votersOutgoing, ...learners]);
  const isMember = all.delete(own);
  const hasOtherVoters = voters.some((id) => id !== own);
  return { configuration, isMember, hasOtherVoters, others: [...all] };
}

/**
 * Number of ranges for the contexts of reads. Each start of a replica picks a random range, so two
 * starts pick the same one with a probability of one in a million.
 */
const contextStarts = 2 ** 20;
const contextsPerStart = 2 ** 32;

/**
 * Memory for entries that cannot be applied. Beyond it, the leader of a halted voter refuses
 * commands. A node with a damaged replica stops, and its next start repairs it.
 */
const skippedBytesMax = 64 * 1024 * 1024;

const ignoreOutcome: ProposalDone = () => {};
/** The callbacks by which `#withdrawOutdated` finds the commands of `proposeDue`. */
const dueCallbacks = new WeakSet<ProposalDone>();
const nothing: ReadyResult = { messages: [], didWork: false };
