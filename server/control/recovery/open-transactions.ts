import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { Recovery } from "../../../storage/commands/recovery.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import type { OpenTransaction } from "./messages.ts";
import { type NodeStates, intactReplicas } from "./plan.ts";

/** Returns the open transactions of a replica in which one of the shards `lost` takes part. */
export function openOn({ shard, machine }: Replica, lost: ReadonlySet<ShardId>): OpenTransaction[] {
  if (lost.size === 0 || !(machine instanceof KvStateMachine)) {
    return [];
  }
  const { parts, decisions } = machine.ledger;
  const involves = (others: readonly ShardId[]) => [shard, ...others].some((it) => lost.has(it));
  return [
    ...[...parts.values()]
      .filter(({ attempt }) => involves([attempt.home]))
      .map(({ attempt: { id, stamp } }) => ({ id, stamp })),
    ...[...decisions.values()]
      .filter(({ shards }) => involves(shards))
      .map(({ id }) => ({ id, stamp: null })),
  ];
}

/** Counts the open transactions that the nodes have reported. */
export function countOpen(census: NodeStates): number {
  return new Set(openIn(census).map(({ id }) => id)).size;
}

/** Returns whether a transaction that began before a recovery still locks keys. */
export function locksFromBefore(census: NodeStates, { floor }: Recovery): boolean {
  return openIn(census).some(({ stamp }) => stamp !== null && stamp < floor);
}

/** Takes one replica of each shard, because the others may be behind. */
function openIn(census: NodeStates): readonly OpenTransaction[] {
  return census.map.shards.flatMap(({ id }) => {
    const replicas = intactReplicas(census, id);
    return (replicas.find(({ isLeader }) => isLeader) ?? replicas[0])?.transactions ?? [];
  });
}
