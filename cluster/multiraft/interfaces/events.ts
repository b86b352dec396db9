import type { Halt } from "../../halt.ts";
import type { LogIndex, NodeId, ShardId } from "../../types.ts";
import type { LeaderLoad } from "./load.ts";
import type { ForwardRequest, ForwardResponse, Leadership } from "./transport.ts";

/** Events for the owner of the groups. Handlers are called synchronously and must not throw. */
export interface MultiRaftEvents {
  /** Called when the store fails or an invariant breaks. The groups stop; the process must end. */
  onFatal(error: Error): void;
  onLeaderChange(shard: ShardId, leader: NodeId | null, term: number): void;
  /** Called when another node says which shards it leads. This node may have no replica of them. */
  onPeerLeads(peer: NodeId, leads: readonly Leadership[]): void;
  /** Called when another node asks this node to execute an operation. */
  onRequest(from: NodeId, request: ForwardRequest): void;
  onResponse(from: NodeId, response: ForwardResponse): void;
  onPeerConnected(peer: NodeId): void;
  onPeerDisconnected(peer: NodeId, evidence: "gone" | "lost"): void;
  /** Called when nothing has arrived from a connected peer for `silentPeerTicks`. */
  onPeerSilent(peer: NodeId): void;
  /**
   * Called for each frame from `peer`. `roundTripMs` is null if the frame does not acknowledge an
   * earlier frame of this node. `turn` is that of the frame.
   */
  onPeerFrame(peer: NodeId, roundTripMs: number | null, turn?: number): void;
  /** Called when a leader lacks entries that the replica on this node knows as committed. */
  onContradicted?: (shard: ShardId, leader: NodeId) => void;
  /** Called when an entry has thrown, and the replica on this node has halted. */
  onHalted?: (shard: ShardId, halt: Halt & { readonly stack: string }) => void;
  /** Called when the search for due commands has begun to throw on this node. */
  onDueFailed?: (shard: ShardId, failure: DueFailure) => void;
  /** Called after a group was handled. Its indexes may have changed. */
  onProgress?: (shard: ShardId) => void;
  /** Called when a batch was written. */
  onWrite(durationMs: number, entries: number): void;
  /**
   * Called when replicas of a shard have different states at the same index. If the replica on this
   * node has the wrong state, it has already stopped serving clients.
   */
  onStatesDiffer(shard: ShardId, finding: StateDifference): void;
  /**
   * Called when a snapshot was sent, received or installed, or when that has failed. `error` is the
   * reason for the failure, or null. `transfer` is null for an installation.
   */
  onSnapshot(
    shard: ShardId,
    operation: "send" | "receive" | "install",
    error: Error | null,
    transfer: SnapshotTransfer | null,
  ): void;
  /** Called when entries from the long log were passed to a member that is behind. */
  onOldEntries?: (entries: number, bytes: number) => void;
  /** Called when this node moves leaderships because of zones, distances or loads. */
  onLeadershipPlan?: (plan: LeadershipPlan) => void;
  /**
   * Called when the measured round trips have changed the election timeouts of this node.
   *
   * @param delayMs time that is added to the configured timeout, for the first voter of a group
   * @param roundTripMs round trip to the farthest node
   */
  onElectionDelay?: (delayMs: number, roundTripMs: number) => void;
  /** Called when this node has started hand-overs because a write has waited for its disk. */
  onStuckWrite?: (waitingMs: number, shards: readonly ShardId[]) => void;
  /** Called when this node has started to hand over its leadership of the shard. */
  onHandOver?: (shard: ShardId, reason: HandOverReason) => void;
}

/** Size and duration of a snapshot transfer, successful or not. */
export interface SnapshotTransfer {
  readonly durationMs: number;
  readonly bytes: number;
  /** Part of the duration in which the sender paused, so that busy nodes serve clients first. */
  readonly pausedMs: number;
}

/**
 * Reason why a leader hands over its leadership.
 * - `near`, `gather`, `spread`: see `planLeaderships`.
 * - `chosen`: an operator has chosen another leader.
 * - `leaving`: the node is stopping, its disk hangs or is nearly full, or its replica leaves the
 *   group.
 * - `odd`: the leader's state differs from that of the majority, or the leader has halted.
 */
export type HandOverReason = LeadershipPlan["reason"] | "chosen" | "leaving" | "odd";

/** Leaderships that this node should hand over, and the reason. */
export interface LeadershipPlan {
  readonly reason: "near" | "gather" | "spread";
  readonly transfers: readonly { readonly shard: ShardId; readonly to: NodeId }[];
  /** The loads that led to the decision, for the log. */
  readonly loads: Readonly<Record<NodeId, LeaderLoad>>;
}

/**
 * A difference between replicas of one shard at the same index.
 *
 * - `differ`: not all digests are equal. Reported once per index.
 * - `odd`: a majority of the voters agrees, and the members in `odd` differ from it. Reported again
 *   when more members differ.
 * - `split`: all voters have reported, and no majority agrees. It is then unknown which state is
 *   right.
 */
export interface StateDifference {
  readonly type: "differ" | "odd" | "split";
  readonly index: LogIndex;
  readonly digests: ReadonlyMap<NodeId, string>;
  /** Members that differ from the majority. Empty unless `type` is `odd`. */
  readonly odd: readonly NodeId[];
}

/** An exception in the periodic work of a shard. It has no message, which may quote data. */
export interface DueFailure {
  /** Its class, such as `TypeError`. */
  readonly error: string;
  /** The calls that have led to it, one in each line. */
  readonly stack: string;
}
