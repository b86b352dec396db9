import { hasOnlyWrongRows, hasWrongRows } from "../../cluster/multiraft/digests/wrong-rows.ts";
import type { MultiRaft } from "../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../cluster/multiraft/replica/replica.ts";
import type { ShardId, Term } from "../../cluster/types.ts";
import type { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import {
  folderBytes,
  itemBytes,
  locksBytes,
  type Query,
  type QueryResult,
} from "../../storage/commands/queries.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import type { PreparedPart } from "../../storage/transactions/rows.ts";
import { restoreIncomplete } from "../base/api/restores.ts";
import type { Consistency, RequestContext } from "../base/api/service.ts";
import { runWork } from "../base/runtime/long-work.ts";
import { Semaphore } from "../base/runtime/semaphore.ts";
import { pause, type Timers } from "../base/runtime/timers.ts";
import type { WorkObserver } from "../base/api/work-observer.ts";
import { KeysLost, WrongRows } from "./damage.ts";
import { keyLocked, lockWaitMs, readNotConfirmed, tooManyReads } from "./failures.ts";
import { maxStalenessOf, takesAnyAge } from "./forwarded-query.ts";
import type { Majorities } from "./majorities.ts";

interface LocalReadsOptions {
  readonly multiRaft: MultiRaft;
  readonly machine: (shard: ShardId) => KvStateMachine | null;
  readonly majorities: Majorities;
  readonly clock: () => number;
  readonly timers: Timers;
  /**
   * Returns the number of ticks by which leases must end earlier; see `Ticker.overdueTicks` and
   * `LeaseLimit.missingTicks`.
   */
  readonly overdueTicks: () => number;
  /** Returns the age of the replica's state in milliseconds, or Infinity if it is unknown. */
  readonly stalenessMs: (replica: Replica) => number;
  readonly work: WorkObserver | null;
  /** `beginWork` of long-work.ts, if the event loop is a real one. Without it, no scan waits. */
  readonly beginWork?: ((restMs: number) => Promise<void>) | undefined;
}

/** The answer of a replica on this node. */
export interface LocalRead {
  readonly value: QueryResult;
  /** The maximum age of its state. Infinity in a closed shard, whatever the consistency. */
  readonly stalenessMs: number;
}

/** The deadline and abort signal of a read, and the function that reserves its answer's memory. */
export type ReadContext = Pick<RequestContext, "deadlineMs" | "signal" | "hold">;

/**
 * Maximum number of scans that run at the same time. LevelDB runs four in parallel. The limit also
 * bounds their memory: a scan may return up to a megabyte, which is reserved only when the size is
 * known.
 */
const scansMax = 8;
/** Number of keys from which a scan is long work. */
const longScanKeys = 32;
/** Number of keys that earn the longest rest after the start of a scan, one millisecond. */
const restKeys = 200;
/** An answer up to this size is covered by the memory that every request reserves. */
const freeBytes = 16 * 1024;

/** A replica whose state is older than this counts as lagging. A dead leader is noticed earlier. */
export const trailingMs = 2000;

/** Longest pause between two checks of a locked key. */
const recheckMsMax = 100;

/** Serves reads from the replicas on this node, at every level of consistency. */
export class LocalReads {
  readonly #options: LocalReadsOptions;
  readonly #scans = new Semaphore(scansMax);
  /** Number of keys that the last scan has found. A limit says little: ranges can be empty. */
  #foundKeys = 0;

  constructor(options: LocalReadsOptions) {
    this.#options = options;
  }

  /**
   * Returns whether this node has a replica of the shard that can serve reads: its log is complete
   * and it is a member of its group.
   */
  hosts(shard: ShardId): boolean {
    return this.#options.multiRaft.replica(shard)?.canServe ?? false;
  }

  /** Returns the position that the replica on this node has applied, or 0 if there is none. */
  position(shard: ShardId): number {
    if (!this.hosts(shard)) {
      return 0;
    }
    this.#options.multiRaft.replica(shard)?.applyCommitted();
    return this.#options.machine(shard)?.position ?? 0;
  }

  /** Returns whether another replica can take over from a damaged one on this node. */
  hasOtherVoters(shard: ShardId): boolean {
    return this.#options.multiRaft.replica(shard)?.hasOtherVoters ?? true;
  }

  /**
   * Returns whether a replica serves a read although it is out of service, so that its keys can be
   * saved. A halted one serves reads of any age. A damaged one does so if no other is known to
   * work.
   */
  isLastResort(shard: ShardId, consistency: Consistency): boolean {
    const replica = this.#options.multiRaft.replica(shard);
    if (replica === null || !takesAnyAge(consistency)) {
      return false;
    }
    if (replica.halt !== null) {
      return this.servesHalted(shard);
    }
    return (
      replica.isDamaged &&
      (!replica.hasOtherVoters || (replica.raft.leader === null && !replica.state.isTorn))
    );
  }

  /** Returns whether the replica on this node has halted, and has the state before that entry. */
  servesHalted(shard: ShardId): boolean {
    const replica = this.#options.multiRaft.replica(shard);
    return replica !== null && replica.halt !== null && !replica.state.isTorn;
  }

  /**
   * Returns false if the replica on this node has wrong rows, so that another one must answer.
   * Throws if there is none.
   */
  vouchesFor(shard: ShardId): boolean {
    const replica = this.#options.multiRaft.replica(shard);
    if (replica === null || !hasWrongRows(replica)) {
      return true;
    }
    if (replica.raft.isLeader && hasOnlyWrongRows(replica)) {
      throw new WrongRows(shard);
    }
    return false;
  }

  /** Returns the term in which this node leads the shard as far as it knows, or null. */
  ledTerm(shard: ShardId): Term | null {
    const raft = this.#options.multiRaft.replica(shard)?.raft;
    return raft?.isLeader ? raft.term : null;
  }

  /**
   * Like `hosts`, but false if the replica has fallen far behind a leader that it can reach, for
   * example because its disk is full. A watch of such a replica would stop without a sign.
   */
  keepsUp(shard: ShardId): boolean {
    const { multiRaft, stalenessMs } = this.#options;
    const replica = multiRaft.replica(shard);
    if (!replica?.canServe) {
      return false;
    }
    // Entries that wait to be applied would count as missing.
    replica.applyCommitted();
    const { isLeader, leader } = replica.raft;
    if (isLeader || leader === null) {
      return true;
    }
    return stalenessMs(replica) <= trailingMs || !multiRaft.peers.isReachable(leader);
  }

  /**
   * Reads from the replica on this node. Returns null when another replica must serve the read.
   * Throws `no_leader` when no quorum confirmed the read before the deadline, and `overloaded` or
   * `client_limit` when a limit is reached.
   */
  async read(
    shard: ShardId,
    query: Query,
    consistency: Consistency,
    context: ReadContext,
  ): Promise<LocalRead | null> {
    const replica = this.#options.multiRaft.replica(shard);
    const machine = this.#options.machine(shard);
    if (replica === null || machine === null) {
      return null;
    }
    const loading = machine.ahead.ofQuery(query);
    if (loading !== null && !(await loading)) {
      throw tooManyReads(shard);
    }
    // The router would refuse the answer of a closed replica, which may lack an undo.
    const needsOpening = machine.isClosed && !takesAnyAge(consistency);
    if (
      replica.isStopped ||
      this.#isTooOld(replica, consistency) ||
      ((needsOpening || !this.#mayAnswerNow(replica, consistency)) &&
        !(await this.confirm(shard, context.deadlineMs)))
    ) {
      return null;
    }
    if (machine.isLoading && !isAboutLoad(query)) {
      // The replica may be behind. Only a confirmed state proves that the restore is incomplete.
      if (!(await this.confirm(shard, context.deadlineMs))) {
        return null;
      }
      if (machine.isLoading) {
        throw restoreIncomplete();
      }
    }
    const writers = machine.writersOf(query);
    const mustWait = writers.length > 0 && consistency.type !== "stale";
    if (mustWait && !(await this.awaitTransactions(machine, writers, context.deadlineMs))) {
      return null;
    }
    const stalenessMs = consistency.type === "stale" ? this.#options.stalenessMs(replica) : 0;
    if (stalenessMs > maxStalenessOf(consistency)) {
      return null;
    }
    const isBehindLog = replica.state.isTorn || replica.halt !== null;
    if (replica.machine !== machine || (isBehindLog && !this.isLastResort(shard, consistency))) {
      return null;
    }
    if (!takesAnyAge(consistency) && !isAboutLoad(query) && !this.vouchesFor(shard)) {
      return null;
    }
    try {
      const answer = this.#answer(machine, query, context);
      const value = answer instanceof Promise ? await answer : answer;
      return { value, stalenessMs: machine.isClosed ? Infinity : stalenessMs };
    } catch (error) {
      if (!(error instanceof DamagedRead)) {
        throw error;
      }
      if (replica.hasOtherVoters && !this.isLastResort(shard, consistency)) {
        return null;
      }
      throw new KeysLost(shard, error);
    }
  }

  /**
   * Waits until these parts have ended, because their clients may have an answer already. Parts
   * that are prepared later are newer than the read. Resolves like `confirm`. Throws
   * `key_locked` if they do not end in time.
   */
  async awaitTransactions(
    { shard, ledger }: KvStateMachine,
    parts: readonly PreparedPart[],
    deadlineMs: number,
  ): Promise<boolean> {
    const { majorities, clock, timers } = this.#options;
    const endMs = clock() + lockWaitMs(deadlineMs - clock());
    for (let pauseMs = 1; ; pauseMs = Math.min(recheckMsMax, 2 * pauseMs)) {
      const home = parts.find(({ attempt }) => ledger.parts.has(attempt.id))?.attempt.home;
      if (home === undefined) {
        return true;
      }
      if ((majorities.isLost(home) && pauseMs > 1) || clock() >= endMs) {
        throw keyLocked(shard, home, majorities);
      }
      await pause(timers, Math.min(pauseMs, Math.max(1, endMs - clock())));
      // A follower would not hear of the commit, or apply it, before the next heartbeat.
      if (!(await this.confirm(shard, deadlineMs))) {
        return false;
      }
    }
  }

  /**
   * Runs a query and reserves memory for its answer. The size of a single value is known before the
   * value is read, the size of a scan only afterwards.
   */
  #answer(
    machine: KvStateMachine,
    query: Query,
    context: ReadContext,
  ): QueryResult | Promise<QueryResult> {
    if (query.type !== "scan" && query.type !== "locks") {
      const bytes = machine.answerBytesOf(query);
      reserveAnswer(context, bytes);
      // A quorum confirms many reads together. `runWork` runs the large ones one after the other,
      // so that they do not block the event loop.
      return runWork(bytes, () => machine.query(query));
    }
    return this.#scans.run(async () => {
      const { clock, beginWork } = this.#options;
      const keys = Math.min(query.limit, this.#foundKeys);
      if (keys >= longScanKeys) {
        // The scans of a list would otherwise all end in one iteration of the event loop.
        await beginWork?.(Math.min(1, keys / restKeys));
      }
      // The client has disconnected or the deadline has passed, so nobody needs the result.
      if (context.signal?.aborted || clock() > context.deadlineMs) {
        throw tooManyReads(machine.shard);
      }
      const result = await machine.query(query);
      this.#foundKeys = result.type === "scan" ? result.items.length : 0;
      // Finish large scans one at a time, so that other requests can run between them.
      const bytes = bytesOfList(result);
      await runWork(bytes, () => reserveAnswer(context, bytes));
      return result;
    });
  }

  #isTooOld(replica: Replica, consistency: Consistency): boolean {
    const limitMs = maxStalenessOf(consistency);
    return limitMs < Infinity && this.#options.stalenessMs(replica) > limitMs;
  }

  #mayAnswerNow(replica: Replica, consistency: Consistency): boolean {
    // A leader reports no age, but behind a firewall that rejects packets it is replaced at once.
    const limitMs = maxStalenessOf(consistency);
    const { freshness } = this.#options.multiRaft;
    if (limitMs < Infinity && replica.raft.isLeader && freshness.provenAgeMs(replica) > limitMs) {
      return false;
    }
    switch (consistency.type) {
      case "stale":
        return true;
      case "linearizable":
        return false;
      case "lease": {
        const index = replica.raft.leaseRead(this.#options.overdueTicks());
        return index !== null && replica.machine.appliedIndex >= index;
      }
      case "session":
        return replica.machine.revision >= (consistency.revisions.get(replica.shard) ?? 0);
    }
  }

  /**
   * Asks a quorum whether the state of the replica on this node is current. Resolves to false when
   * the replica is behind and does not catch up soon, when it is removed, or when its shard has
   * lost its majority. Rejects with the same errors as `read`.
   */
  confirm(shard: ShardId, deadlineMs: number): Promise<boolean> {
    const { multiRaft, majorities, clock, work } = this.#options;
    if (majorities.isLost(shard)) {
      return Promise.resolve(false);
    }
    const startedMs = clock();
    return new Promise((resolve, reject) => {
      const timer = majorities.limit(shard, deadlineMs - startedMs, () => {
        work?.onReadIndex(clock() - startedMs, "timeout");
        if (majorities.isLost(shard)) {
          resolve(false);
        } else {
          reject(readNotConfirmed(shard));
        }
      });
      const refusal = multiRaft.read(shard, (outcome) => {
        timer.cancel();
        work?.onReadIndex(clock() - startedMs, outcome === "ready" ? null : outcome);
        resolve(outcome === "ready");
      });
      if (refusal === null) {
        return;
      }
      timer.cancel();
      if (refusal === "overloaded") {
        reject(tooManyReads(shard));
      } else {
        resolve(false);
      }
    });
  }
}

/** Reserves memory for an answer. Throws at a limit of the node or of the client. */
function reserveAnswer({ hold }: ReadContext, bytes: number): void {
  const refusal = bytes > freeBytes ? hold(bytes) : null;
  if (refusal !== null) {
    throw refusal;
  }
}

function bytesOfList(result: QueryResult): number {
  if (result.type !== "scan") {
    return result.type === "locks" ? locksBytes(result.locks) : 0;
  }
  const folders = result.counted?.sizes?.folders.reduce((sum, it) => sum + folderBytes(it), 0);
  return result.items.reduce((sum, item) => sum + itemBytes(item), folders ?? 0);
}

/** Returns whether a loading shard answers a query. A recovery aligns its arcs with the map. */
function isAboutLoad(query: Query): boolean {
  return query.type === "arcs" || query.type === "holding" || query.type.startsWith("restore_");
}
