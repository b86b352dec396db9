import { assert } from "../../assert.ts";
import { asError } from "../../errors.ts";
import {
  type NodeId,
  type Revision,
  type ShardId,
  LogIndex,
  Revision as toRevision,
} from "../../types.ts";
import type { LeaderLoad } from "../interfaces/load.ts";
import type { NewReplica } from "../interfaces/options.ts";
import type { GroupsHost } from "../peers/groups-host.ts";
import type { Replica } from "../replica/replica.ts";
import { HeavyCommands } from "../replica/turn-limits.ts";
import { CommitNotices } from "./commit-notices.ts";
import { Outbox } from "./outbox.ts";
import { StateWriter } from "./state-writer.ts";

interface TurnHost extends Pick<GroupsHost, "options" | "state" | "syncs" | "replica"> {
  /** Called when new shards are on disk, to start their replicas. */
  created(replicas: readonly NewReplica[]): void;
  /** Called when Raft wants to send a snapshot to a peer. */
  sendSnapshot(replica: Replica, to: NodeId): void;
  /** Called after a replica was handled. Its leader or term may have changed. */
  afterReady(replica: Replica): void;
}

/**
 * Runs the turns of a node. At most one write to the log is in flight.
 *
 * Input (messages, commands, reads, ticks) only marks replicas. A turn then handles all marked
 * replicas together. It sends the entries of leaders, applies committed entries and answers
 * clients. Everything that must be durable goes into one batch for all groups. While that batch is
 * being written, further turns handle messages, reads and commits, but do not write. New commands
 * wait for the next batch, so batches become larger under load. On a saturated machine, all other
 * input waits for a short write, too. `StateWriter` writes applied state beside the turns.
 */
export class TurnLoop {
  readonly outbox = new Outbox();
  readonly #host: TurnHost;
  readonly notices: CommitNotices;
  readonly #states: StateWriter;
  readonly #dirty = new Set<Replica>();
  /** Replicas handled while a write was in flight. They are handled again when it completes. */
  readonly #waitingForDisk = new Set<Replica>();
  /** Replicas with heavy commands for which no turn had budget yet. The first is served next. */
  readonly #postponed = new Set<Replica>();
  /**
   * Replicas with data to write that no caller waits for, such as applied state. The replica that
   * has waited longest comes first.
   */
  readonly #deferredWrites = new Set<Replica>();
  /** Replicas whose new state the next batch writes completely, however little it is. */
  #flushing = new Set<Replica>();
  #creating: NewReplica[] = [];
  #removing: ShardId[] = [];
  #floor = toRevision(0);
  #isScheduled = false;
  /** Whether input has arrived since the last iteration of the event loop. */
  #hasNewInput = false;
  #pollsLeft = 0;
  #firstPollMs = 0;
  #isStopped = false;
  #writeStartedMs: number | null = null;
  readonly #heavy: HeavyCommands;
  /** Starts a turn when heavy commands may be proposed again. Null if none wait for that. */
  #pauseTimer: { cancel(): void } | null = null;
  /** Ends the time in which turns wait for the write in flight. Null if they do not wait. */
  #writeWait: { cancel(): void } | null = null;
  #stopWaiters: (() => void)[] = [];

  constructor(host: TurnHost) {
    this.#host = host;
    this.#heavy = new HeavyCommands(host.options.limits.turnBytesMax, host.options.clock);
    this.#states = new StateWriter({
      options: host.options,
      syncs: host.syncs,
      written: (replicas) => this.#resume(replicas),
      failed: (error) => this.fail(error),
    });
    this.notices = new CommitNotices({
      outbox: this.outbox,
      after: host.options.after,
      schedule: () => this.schedule(),
    });
  }

  /** Largest revision that this node knows, from its own shards and from other nodes. */
  get floor(): Revision {
    return this.#floor;
  }

  raiseFloor(seen: Revision): void {
    if (seen > this.#floor) {
      this.#floor = seen;
    }
  }

  /** Returns the time since the start of the oldest write in flight, or 0 if there is none. */
  writeAgeMs(nowMs: number): number {
    return nowMs - Math.min(this.#writeStartedMs ?? nowMs, this.#states.startedMs ?? nowMs);
  }

  /** Marks a replica, so that the next turn handles it. */
  mark(replica: Replica): void {
    this.#dirty.add(replica);
    this.schedule();
  }

  /**
   * Makes the next batch write the new state of some of the waiting replicas. Called every tick, so
   * each replica waits a few dozen ticks at most. Waiting saves writes, because a row that changes
   * with every command is then written only once. Writing the state of only a few replicas at a
   * time keeps the batches small, because filling a batch blocks the event loop.
   */
  flushState(): void {
    const count = Math.ceil(this.#deferredWrites.size / flushTicks);
    for (const replica of [...this.#deferredWrites].slice(0, count)) {
      this.#deferredWrites.delete(replica);
      this.#flushing.add(replica);
      this.schedule();
    }
  }

  /**
   * Makes a turn run soon: when the event loop has no new input, but after `pollsMax` iterations or
   * `pollMsMax` milliseconds at the latest. See also `#waitForWrite`.
   */
  schedule(): void {
    this.#hasNewInput = true;
    if (this.#isScheduled || this.#isStopped || this.#writeWait !== null) {
      return;
    }
    this.#isScheduled = true;
    this.#pollsLeft = pollsMax;
    this.#firstPollMs = this.#host.options.clock();
    this.#poll();
  }

  #poll(): void {
    this.#host.options.schedule(() => {
      if (this.#hasNewInput && this.#pollsLeft > 0 && !this.#hasPolledTooLong()) {
        this.#hasNewInput = false;
        this.#pollsLeft -= 1;
        this.#poll();
        return;
      }
      this.#isScheduled = false;
      // The last turn may have scheduled this one before it began its write.
      if (this.#writeWait === null) {
        this.#runOrFail();
      }
    });
  }

  #hasPolledTooLong(): boolean {
    return this.#host.options.clock() - this.#firstPollMs > pollMsMax;
  }

  create(replica: NewReplica): void {
    this.#creating.push(replica);
    this.schedule();
  }

  remove(replica: Replica): void {
    this.#dirty.delete(replica);
    this.#waitingForDisk.delete(replica);
    this.#postponed.delete(replica);
    this.#deferredWrites.delete(replica);
    this.#flushing.delete(replica);
    this.#states.remove(replica);
    this.notices.remove(replica);
    this.#removing.push(replica.shard);
    this.schedule();
  }

  /** Sends the waiting messages and stops the turns. Resolves when no write is in flight. */
  stop(): Promise<void> {
    if (!this.#isStopped) {
      this.flush();
    }
    this.#stopTurns();
    return new Promise((resolve) => {
      this.#stopWaiters.push(resolve);
      this.#settle();
    });
  }

  #stopTurns(): void {
    this.#isStopped = true;
    this.#pauseTimer?.cancel();
    this.#writeWait?.cancel();
    this.notices.stop();
  }

  #runOrFail(): void {
    if (this.#isStopped) {
      return;
    }
    try {
      this.#run();
    } catch (error) {
      this.fail(error);
    }
  }

  #run(): void {
    const mayWrite = this.#writeStartedMs === null && !this.#states.isBehind;
    const marked = mayWrite ? [...new Set([...this.#postponed, ...this.#dirty])] : [...this.#dirty];
    this.#dirty.clear();
    for (const replica of marked) {
      if (replica.mayHaveMissedEntries) {
        this.#endOutage(replica);
      }
    }
    const served = mayWrite ? this.#propose(marked) : null;
    // A caller that gets its answer in this turn may discard a replica. That one is left out.
    for (const replica of marked) {
      if (!replica.isStopped) {
        this.#handleReady(replica, mayWrite);
      }
    }
    const replicas = this.#removing.length === 0 ? marked : marked.filter((it) => !it.isStopped);
    this.notices.collect(mayWrite);
    // Messages are sent before the local write starts, so that followers write at the same time.
    this.flush();
    if (mayWrite) {
      this.#write(this.#sortWrites(replicas));
      // The state follows the turn, which has all entries that were applied so far.
      this.#states.write();
      this.#postpone(replicas, served);
    } else {
      for (const replica of replicas) {
        this.#waitingForDisk.add(replica);
        this.#states.offer(replica, false);
      }
    }
  }

  /**
   * Raises the revisions if a replica leads after an outage. This precedes its first message and
   * its first proposal, so a replica that follows it need not do the same.
   */
  #endOutage(replica: Replica): void {
    const { raft, shard } = replica;
    const { revisionJumpOf, encodePayload } = this.#host.options;
    // A replica that cannot campaign remembers its last leader, however long that is silent.
    const isCurrent = replica.hasCommittedInTerm && !raft.hasHadOutage;
    replica.mayHaveMissedEntries = !raft.isLeader && !isCurrent;
    if (raft.isLeader && revisionJumpOf !== undefined) {
      const { floor, commands } = revisionJumpOf(shard);
      this.raiseFloor(floor);
      if (commands.length > 0) {
        raft.propose([encodePayload(this.#floor, commands, shard)]);
      }
    }
  }

  /**
   * Puts the queued commands of the replicas into their logs, within this turn's budget for heavy
   * commands. Returns the last replica that has used the budget, or null.
   */
  #propose(replicas: readonly Replica[]): Replica | null {
    const budget = this.#heavy.nextTurn(replicas);
    let served: Replica | null = null;
    for (const replica of replicas) {
      const { bytesLeft } = budget;
      const { lastIndex } = replica.raft;
      replica.proposeQueued(this.#floor, budget);
      if (replica.raft.lastIndex > lastIndex) {
        this.#heavy.proposed(replica, bytesLeft - budget.bytesLeft);
      }
      if (budget.bytesLeft < bytesLeft) {
        served = replica;
      }
    }
    return served;
  }

  /**
   * Remembers which replicas still have queued commands, because this turn had no budget for them.
   * `served` is the last replica that has used the budget. It goes to the end of the line, so the
   * heavy commands of all replicas take turns.
   */
  #postpone(replicas: readonly Replica[], served: Replica | null): void {
    for (const replica of replicas) {
      if (replica === served || !replica.proposals.hasDue) {
        this.#postponed.delete(replica);
      } else {
        this.#postponed.add(replica);
      }
    }
    if (served?.proposals.hasDue === true) {
      this.#postponed.add(served);
    }
    if (this.#postponed.size === 0 || this.#writeStartedMs !== null) {
      return;
    }
    // If earlier commands must be committed first, the turn after that commit continues.
    const waitMs = this.#heavy.waitMs();
    if (waitMs === 0) {
      this.schedule();
    } else if (waitMs !== null) {
      this.#pauseTimer ??= this.#host.options.after(waitMs, () => {
        this.#pauseTimer = null;
        this.schedule();
      });
    }
  }

  #handleReady(replica: Replica, mayWrite: boolean): void {
    const entriesMax = replica.ahead.entriesMax(() => {
      if (!replica.isStopped) {
        this.mark(replica);
      }
    });
    const result = replica.handleReady(this.#host.options.clock(), mayWrite, entriesMax);
    for (const message of result.messages) {
      if (message.type === "InstallSnapshot") {
        this.#host.sendSnapshot(replica, message.to);
      } else {
        this.outbox.addMessage(replica.shard, message);
      }
    }
    this.raiseFloor(replica.machine.revision);
    if (result.didWork) {
      this.#host.afterReady(replica);
      this.notices.observe(replica);
      if (mayWrite && replica.raft.hasReady && !replica.ahead.isWaiting) {
        this.mark(replica);
      }
    }
  }

  /** Offers new state to `StateWriter`. Returns the replicas whose logs this turn writes. */
  #sortWrites(candidates: readonly Replica[]): readonly Replica[] {
    const flushing = this.#flushing;
    this.#flushing = new Set();
    for (const replica of new Set([...flushing, ...candidates])) {
      this.#states.offer(replica, flushing.has(replica));
      if (replica.hasWrite && !flushing.has(replica)) {
        this.#deferredWrites.add(replica);
      }
    }
    return [
      ...[...flushing].filter((replica) => replica.hasLogWrite),
      ...candidates.filter((replica) => replica.hasUrgentWrite && !flushing.has(replica)),
    ];
  }

  #write(replicas: readonly Replica[]): void {
    if (replicas.length === 0 && this.#creating.length === 0 && this.#removing.length === 0) {
      return;
    }
    const { clock, store, events } = this.#host.options;
    assert(this.#writeStartedMs === null, "one write to the log is in flight at a time");
    const batch = store.batch();
    for (const replica of replicas) {
      replica.fill(batch);
    }
    const outdated = store.outdated();
    if (outdated !== null) {
      this.#host.replica(outdated.shard)?.repeat(batch, outdated);
    }
    const created = this.#creating;
    this.#creating = [];
    // A shard that was removed and created again since the last batch is in both lists. So the old
    // replica must be removed before the new one is created.
    for (const shard of this.#removing) {
      batch.removeShard(shard);
    }
    this.#removing = [];
    for (const { shard, configuration, isQuarantined, term, isFirst } of created) {
      batch.createShard(shard, configuration, isQuarantined, isFirst);
      if (term !== undefined) {
        batch.setHardState(shard, { term, vote: null, commit: LogIndex(0) });
      }
    }
    const startedMs = clock();
    this.#writeStartedMs = startedMs;
    this.#host.syncs.begin("log");
    batch.write().then(
      () => {
        this.#host.syncs.end("log");
        events.onWrite(clock() - startedMs, batch.entryCount);
        this.#written(replicas, created);
      },
      (error: unknown) => this.fail(error),
    );
    this.#waitForWrite();
  }

  /**
   * If the machine is saturated, makes new input wait for the end of the write that has just begun,
   * but at most for `writeWaitMsMax`. A turn follows each write anyway, so the input then needs no
   * turn and no frames of its own. On other machines, waiting would only delay reads.
   */
  #waitForWrite(): void {
    const { loadOf, nodeId, after } = this.#host.options;
    if (isSaturated(loadOf(nodeId))) {
      this.#writeWait = after(writeWaitMsMax, () => {
        this.#writeWait = null;
        this.schedule();
      });
    }
  }

  /**
   * Called when a batch is on disk. Sends the messages that had to wait for it, such as votes, and
   * makes the next turn run soon.
   */
  #written(replicas: readonly Replica[], created: readonly NewReplica[]): void {
    this.#writeStartedMs = null;
    this.#writeWait?.cancel();
    this.#writeWait = null;
    try {
      for (const replica of replicas) {
        if (replica.isStopped) {
          continue;
        }
        for (const message of replica.written()) {
          this.outbox.addMessage(replica.shard, message);
        }
      }
      if (created.length > 0) {
        this.#host.created(created);
      }
    } catch (error) {
      this.fail(error);
      return;
    }
    this.#resume(replicas);
  }

  /** Handles the replicas of a completed write again, and those that have waited for the disk. */
  #resume(written: readonly Replica[]): void {
    for (const replica of [...this.#waitingForDisk, ...written]) {
      if (!replica.isStopped) {
        this.#dirty.add(replica);
      }
    }
    this.#waitingForDisk.clear();
    this.#settle();
    this.schedule();
  }

  /** Sends the messages in the outbox. */
  flush(): void {
    const { transport, clock, space, events, store } = this.#host.options;
    const header = {
      floor: this.#floor,
      epoch: this.#host.state.epoch,
      isStopping: this.#host.state.isStopping,
      isDiskLow: space() !== "ok",
      syncMs: this.#host.syncs.expectedMs,
      turn: store.durableTurn,
      nowMs: clock(),
    };
    for (const { to, request } of this.outbox.flush(transport, header)) {
      // The transport did not accept the request, so it was certainly not executed.
      const refusal = { status: "not_ready", payload: new Uint8Array(0), leader: null } as const;
      events.onResponse(to, { ...refusal, id: request.id, revision: this.#floor });
    }
  }

  /**
   * Stops running turns after a failure, so that this node acknowledges, votes and sends nothing
   * more. Reports the first failure to the host.
   */
  fail(error: unknown): void {
    const isFirst = !this.#isStopped;
    this.#stopTurns();
    this.#writeStartedMs = null;
    this.#settle();
    if (isFirst) {
      const failure = asError(error);
      this.#host.options.events.onFatal(failure);
    }
  }

  #settle(): void {
    if (this.#writeStartedMs !== null || this.#states.startedMs !== null) {
      return;
    }
    for (const resolve of this.#stopWaiters.splice(0)) {
      resolve();
    }
  }
}

/**
 * Maximum number of event loop iterations before a turn starts. Waiting for more input pays off: an
 * iteration costs microseconds, and a turn costs hundreds of microseconds, whether it handles one
 * message or ten.
 */
const pollsMax = 10;

/**
 * Maximum time in milliseconds for which a turn waits for more input. Without it, ten slow
 * iterations would delay the turn for too long. An iteration is slow when the event loop has other
 * work, such as refusing hundreds of requests.
 */
const pollMsMax = 10;

/**
 * Returns whether a node is busy and its machine has no processor time to spare. The idle time
 * alone would not do, because Linux does not count waiting for a disk as idle.
 */
function isSaturated(load: LeaderLoad | null): boolean {
  return load !== null && load.idleProcessors < 0.2 && load.eventLoop > 0.5;
}

/** Maximum time in milliseconds for which the turns of a saturated machine wait for a write. */
const writeWaitMsMax = 10;

/** Number of ticks over which the writes of waiting state are spread. */
const flushTicks = 10;
