import type { NodeId, ShardId } from "../../cluster/types.ts";
import type { Query } from "../../storage/commands/queries.ts";
import type { Consistency } from "../base/api/service.ts";
import type { Timers } from "../base/runtime/timers.ts";
import {
  type AttemptSender,
  decodeRead,
  type EncodedRead,
  type RoutedRequest,
} from "./attempts.ts";
import { encodeForwardedQuery, maxStalenessOf } from "./forwarded-query.ts";
import { type LocalRead, trailingMs } from "./local-reads.ts";
import type { RetryLoopOptions, RoutingTable } from "./retry-loop.ts";

/** The dependencies of `NearReads`. */
export interface NearReadsOptions extends RetryLoopOptions {
  readonly timers: Timers;
}

/** The answer of a follower. */
export interface NearRead {
  readonly value: LocalRead;
  readonly servedBy: NodeId;
}

/** A follower on another machine is near if the leader is this many times as far away. */
const nearFactor = 4;
/** Distance of a leader below which the differences between peers are noise. */
const farMs = 5;
/** A follower that has failed a read is not asked for this long. */
const backoffMs = 1000;
/** A late follower is skipped for this many times its delay, up to `backoffMs`. */
const backoffFactor = 10;

/**
 * Sends the read of a key to a follower that is much nearer than the leader, if this node has no
 * replica. The follower serves it like a read of its own clients, so every consistency holds.
 *
 * The follower gets one attempt and a few round trips. After that, the caller asks the leader, and
 * later reads leave the follower out for a while.
 */
export class NearReads {
  readonly #options: NearReadsOptions;
  readonly #attempts: AttemptSender;
  readonly #table: () => RoutingTable;
  /** The time until which each node is left out. Infinity while its answer is overdue. */
  readonly #skippedUntilMs = new Map<NodeId, number>();

  constructor(options: NearReadsOptions, attempts: AttemptSender, table: () => RoutingTable) {
    this.#options = options;
    this.#attempts = attempts;
    this.#table = table;
  }

  /** Returns null, at once or later, if the leader must serve the read. */
  read(
    routed: RoutedRequest,
    query: Query,
    consistency: Consistency,
  ): Promise<NearRead | null> | null {
    const { leaders, multiRaft, nodeId } = this.#options;
    const { shard, routingKey, context } = routed;
    const leader = leaders.leader(shard);
    // A scan takes longer than a few round trips, and so would run twice.
    const isShort = routingKey !== null && query.type !== "scan" && query.type !== "locks";
    if (!isShort || leader === null || leader === nodeId || !this.#suits(shard, consistency)) {
      return null;
    }
    const to = this.#nearest(shard, leader);
    if (to === null) {
      return null;
    }
    const waitMs =
      multiRaft.peers.responseTimeoutMs(to) + multiRaft.peers.responseTimeoutMs(leader);
    if (context.deadlineMs - this.#options.clock() < 2 * waitMs) {
      return null;
    }
    const payload = encodeForwardedQuery(query, consistency, shard);
    return this.#ask(routed, to, payload, waitMs).then((answer) =>
      answer === null ? null : { value: decodeRead(routed, answer), servedBy: to },
    );
  }

  /** Returns whether a follower needs no more messages for a read than the leader. */
  #suits(shard: ShardId, consistency: Consistency): boolean {
    switch (consistency.type) {
      case "lease":
        return false;
      case "linearizable":
        // In a larger group, the leader needs a round besides the follower's question.
        return (this.#table().voters.get(shard)?.length ?? 0) <= 3;
      default:
        return maxStalenessOf(consistency) === Infinity;
    }
  }

  #nearest(shard: ShardId, leader: NodeId): NodeId | null {
    const { multiRaft, isReachable, clock } = this.#options;
    const { voters, siblings } = this.#table();
    if (siblings.has(leader) || !isReachable(leader)) {
      return null;
    }
    const leaderMs = multiRaft.peers.distanceMs(leader);
    let limitMs = leaderMs >= farMs && leaderMs < Infinity ? leaderMs / nearFactor : 0;
    let nearest: NodeId | null = null;
    for (const id of voters.get(shard) ?? []) {
      const distanceMs = siblings.has(id) ? -1 : multiRaft.peers.distanceMs(id);
      if (
        distanceMs < limitMs &&
        isReachable(id) &&
        (this.#skippedUntilMs.get(id) ?? 0) <= clock()
      ) {
        nearest = id;
        limitMs = distanceMs;
      }
    }
    return nearest;
  }

  /**
   * Resolves to the encoded answer, or to null after `waitMs`. The request keeps its usual time
   * limit, so that its end shows whether the follower is slow or has failed.
   */
  #ask(
    routed: RoutedRequest,
    to: NodeId,
    payload: Uint8Array,
    waitMs: number,
  ): Promise<EncodedRead | null> {
    const { timers, clock } = this.#options;
    const startedMs = clock();
    return new Promise((resolve) => {
      let isLate = false;
      const timer = timers.after(Math.ceil(waitMs), () => {
        isLate = true;
        this.#skippedUntilMs.set(to, Infinity);
        resolve(null);
      });
      const end = (answer: EncodedRead | null): void => {
        timer.cancel();
        if (answer === null || isLate) {
          const ms = answer === null ? backoffMs : backoffFactor * (clock() - startedMs);
          this.#skippedUntilMs.set(to, clock() + Math.min(ms, backoffMs));
        }
        resolve(answer);
      };
      this.#attempts.readBytes(routed, to, payload).then(
        (it) => end(it.type === "done" && (it.stalenessMs ?? 0) <= trailingMs ? it : null),
        // If the refusal is not the follower's own, the leader repeats it.
        () => end(null),
      );
    });
  }
}
