import type { FeatureLevel } from "../../cluster/feature-level.ts";
import type { Ring } from "../../cluster/sharding/ring.ts";
import { metaShard, type NodeId, type ShardId } from "../../cluster/types.ts";
import type { ServiceError } from "../base/api/errors.ts";
import { type AttemptOutcome, type AttemptSenderOptions, type RoutedRequest } from "./attempts.ts";
import {
  keyLocked,
  keyMoving,
  lockWaitMs,
  lossOf,
  noLeader,
  outcomeUnknown,
  shuttingDown,
} from "./failures.ts";

/** The part of the cluster map that the router needs. Each new map replaces the whole table. */
export interface RoutingTable {
  readonly epoch: number;
  /** The feature level of the cluster. Every shard applies commands of this level. */
  readonly featureLevel: FeatureLevel;
  readonly ring: Ring;
  /** The ids of all data shards in ascending order. */
  readonly shards: readonly ShardId[];
  /** The nodes with a replica of each shard. They are asked while the leader is unknown. */
  readonly members: ReadonlyMap<ShardId, readonly NodeId[]>;
  readonly voters: ReadonlyMap<ShardId, readonly NodeId[]>;
  /** The other nodes on the machine of this node. */
  readonly siblings: ReadonlySet<NodeId>;
  /** `ShardRecord.lastMove` of each shard. */
  readonly lastMoves: ReadonlyMap<ShardId, number>;
}

/** The dependencies of `RetryLoop`. */
export interface RetryLoopOptions extends Pick<
  AttemptSenderOptions,
  "nodeId" | "multiRaft" | "leaders" | "majorities" | "clock"
> {
  /** Whether a node is connected and not silent. */
  readonly isReachable: (peer: NodeId) => boolean;
  /** Returns the term of the last recovery that this node knows, or 0. */
  readonly recoveryTerm: () => number;
}

/** Maximum time to wait for a new leader before the next attempt. */
const retryWaitMs = 40;
/** Time that a request must have left to wait for a locked key once more. */
const lockRetryMs = 1000;
/** Longest pause of a request whose key is moving. Each attempt of a write costs a log entry. */
const movePauseMsMax = 200;

/** Chooses the node for each attempt of a request, and decides when to give up. */
export class RetryLoop {
  readonly #options: RetryLoopOptions;
  readonly #table: () => RoutingTable;
  #next = 0;

  constructor(options: RetryLoopOptions, table: () => RoutingTable) {
    this.#options = options;
    this.#table = table;
  }

  /**
   * Repeats `attempt` until it succeeds. Throws when the deadline has passed, or earlier when no
   * leader can be expected.
   *
   * Each attempt goes to the shard that has the key now. But after an attempt with an unknown
   * outcome, the request stays with its shard: only that shard can recognise the retry. A recovery
   * ends such a request, because a revived shard may accept keys that it has given away.
   */
  async run<T>(
    routed: RoutedRequest,
    attempt: (target: NodeId) => Promise<AttemptOutcome<T>> | AttemptOutcome<T>,
  ): Promise<{ value: T; servedBy: NodeId }> {
    const { context, routingKey } = routed;
    const recoveryTerm = this.#options.recoveryTerm();
    for (let tries = 1; ; tries++) {
      if (tries > 1 && routingKey !== null && !routed.isUncertain) {
        routed.shard = this.#table().ring.shardOf(routingKey);
      } else if (routed.isUncertain && this.#options.recoveryTerm() !== recoveryTerm) {
        throw this.outcomeUnknown(routed);
      }
      const { shard } = routed;
      const target = this.#target(shard);
      const result: AttemptOutcome<T> =
        target === null ? { type: "retry", leader: null } : await attempt(target);
      if (result.type === "done") {
        return result;
      }
      const { leaders, clock, majorities } = this.#options;
      if (result.type === "locked") {
        this.checkLockWait(routed, result.home);
      } else if (result.type === "uncertain") {
        routed.isUncertain = true;
      } else if (result.leader !== null && result.leader !== target) {
        leaders.suggest(shard, result.leader);
        if (this.#isReachable(result.leader)) {
          continue;
        }
      } else if (
        target !== null &&
        target === leaders.leader(shard) &&
        !this.#hasWorkingReplica(shard)
      ) {
        // The node in the table did not act as leader. This node has no replica that would report
        // the new leader, so remove the entry and ask another member next.
        leaders.doubt(shard);
      }
      const leftMs = context.deadlineMs - clock();
      const isOver = leftMs <= 0 || context.signal?.aborted === true;
      // A read that needs no majority asks each member before it gives up on a lost shard.
      const members = this.#table().members.get(shard) ?? [];
      const mayAskNext = !routed.needsMajority && target !== null && tries < members.length;
      if (isOver || (majorities.isLost(shard) && !mayAskNext) || this.#areAllStopping(shard)) {
        throw this.#unanswered(routed);
      }
      const waitedFromMs = clock();
      await leaders.changed(shard, Math.min(retryWaitMs, leftMs));
      context.timings.add("route", waitedFromMs, clock());
    }
  }

  /** Resolves when this node has a new ring, or after a pause that grows with `tries`. */
  pauseForMove(shard: ShardId, tries: number): Promise<void> {
    return this.#options.leaders.changed(shard, Math.min(movePauseMsMax, 2 * 2 ** tries));
  }

  /**
   * Prepares the next attempt of a request whose shard does not have all of its `names` now. Throws
   * `key_moving` if they have been separated, or if the move takes too long.
   */
  async follow(routed: RoutedRequest, names: readonly Uint8Array[]): Promise<void> {
    const { clock } = this.#options;
    const { shard, routingKey, context } = routed;
    const startedMs = clock();
    const move = (routed.move ??= {
      tries: 0,
      endMs: startedMs + lockWaitMs(context.deadlineMs - startedMs),
    });
    const shardOf = (name: Uint8Array): ShardId => this.#table().ring.shardOf(name);
    if (startedMs >= move.endMs || context.signal?.aborted === true) {
      throw keyMoving(shard);
    }
    if (names.every((name) => shardOf(name) === shard)) {
      await this.pauseForMove(shard, move.tries++);
      context.timings.add("route", startedMs, clock());
    }
    routed.shard = routingKey === null ? shard : shardOf(routingKey);
    if (names.some((name) => shardOf(name) !== routed.shard)) {
      throw keyMoving(shard);
    }
    if (routed.shard !== shard) {
      // The receiving shard is activated together with the map's change, so its refusals end soon.
      move.tries = 0;
    }
  }

  /** Throws unless a request that has met a locked key should be sent again. */
  checkLockWait(routed: RoutedRequest, home: ShardId | null): void {
    const { majorities, clock } = this.#options;
    const { shard, waits, context, isUncertain } = routed;
    const isOver = context.deadlineMs - clock() < lockRetryMs || context.signal?.aborted === true;
    if (!waits || isOver || (home !== null && majorities.isLost(home))) {
      throw isUncertain ? this.outcomeUnknown(routed) : keyLocked(shard, home, majorities);
    }
  }

  /**
   * Returns the node to which the next attempt goes: the leader if it is known and reachable.
   * Otherwise returns null if a replica on this node will report the new leader. If there is no
   * such replica, returns the members of the shard in turn, because each of them may know the
   * leader. Readers come last, because they may be far away.
   */
  #target(shard: ShardId): NodeId | null {
    const { leaders, isReachable, multiRaft, majorities } = this.#options;
    const leader = leaders.leader(shard);
    if (leader !== null && this.#isReachable(leader)) {
      return leader;
    }
    if (this.#hasWorkingReplica(shard)) {
      // Ask the replica, because the table may lack its leader: the replica reports a leader only
      // once, and the entry may have been removed while the replica did not take part yet.
      const followed = multiRaft.replica(shard)?.raft.leader ?? null;
      return followed !== null && this.#isReachable(followed) ? followed : null;
    }
    const empty = majorities.emptyVoters(shard);
    const members = (this.#table().members.get(shard) ?? []).filter(
      (id) => isReachable(id) && !empty.includes(id),
    );
    const voters = members.filter((id) => this.#table().voters.get(shard)?.includes(id));
    // The other learners of the meta shard are ordinary nodes.
    const asked = voters.length > 0 && shard !== metaShard ? voters : members;
    this.#next += 1;
    return asked[this.#next % Math.max(1, asked.length)] ?? null;
  }

  #isReachable(node: NodeId): boolean {
    return node === this.#options.nodeId || this.#options.isReachable(node);
  }

  /**
   * Returns whether the shard will get no leader before this node has stopped. This is the case
   * when this node and all members of the shard are stopping, and this node has no working replica.
   */
  #areAllStopping(shard: ShardId): boolean {
    const members = this.#table().members.get(shard) ?? [];
    return !this.#hasWorkingReplica(shard) && this.#options.multiRaft.peers.areAllLeaving(members);
  }

  /** Returns whether this node has a working replica of the shard, which reports each leader. */
  #hasWorkingReplica(shard: ShardId): boolean {
    return this.#options.multiRaft.replica(shard)?.followsGroup ?? false;
  }

  /** Returns the error for a request that the shard did not answer in time. */
  #unanswered(routed: RoutedRequest): ServiceError {
    const { leaders, majorities } = this.#options;
    const { shard } = routed;
    if (routed.isUncertain) {
      return this.outcomeUnknown(routed);
    }
    const loss = lossOf(shard, majorities);
    if (loss !== null) {
      return loss;
    }
    return this.#areAllStopping(shard)
      ? shuttingDown(shard)
      : noLeader(shard, leaders.leader(shard));
  }

  /** Returns the error for a request that may have been applied. */
  outcomeUnknown({ shard }: RoutedRequest): ServiceError {
    const { leaders, majorities } = this.#options;
    return outcomeUnknown(shard, leaders.leader(shard), majorities.haltOf(shard));
  }
}
