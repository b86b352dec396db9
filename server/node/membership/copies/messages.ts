import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import { shardNames } from "../../../control/recovery/census/last-copy.ts";

const keepOrGiveUp =
  "This directory may have the only copy of these writes. To keep them, stop the other nodes, start this one, and run `flotilla recover plan`. " +
  "To give them up, start it once with --accept-old-copy";

/** Says that a leader lacks entries which a replica on this node knows as committed. */
export function contradictionText(own: NodeId, shard: ShardId, leader: NodeId): string {
  return `${own} has acknowledged writes of shard ${shard} that its leader ${leader} lacks, so other nodes have started from old copies of their data directories`;
}

/** Returns the message with which such a node stops. */
export function conflictText(own: NodeId, shard: ShardId, leader: NodeId): string {
  return `${contradictionText(own, shard, leader)}. ${keepOrGiveUp}`;
}

/** Says why an old copy waits for a majority of other nodes. */
export function neededText(shards: readonly ShardId[]): string {
  return (
    `this data directory is an old copy, and the other nodes have no majority of ${shardNames(shards)} without it. ` +
    "Start the nodes that are down, or start this node with its newest directory. If that is lost, run `flotilla recover plan` on another node. " +
    "If all nodes were put back on purpose, start them once with --accept-old-copy"
  );
}

/** Says why an old copy waits although the other nodes have a majority. */
export function uniqueText(shards: readonly ShardId[]): string {
  return (
    `this data directory is an old copy, but has acknowledged writes of ${shardNames(shards)} that the other nodes lack. ` +
    "Start this node once with --accept-old-copy: the cluster then keeps these writes if it has none that conflict with them, and otherwise gives them up"
  );
}

/** Says why no decision can be made yet. */
export function lackingText(shards: readonly ShardId[]): string {
  return (
    `--accept-old-copy waits for a majority of the voters of ${shardNames(shards)}. Start the nodes that are down. ` +
    "If they are lost, start the others without the flag, and run `flotilla recover plan`"
  );
}
