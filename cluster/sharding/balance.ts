import type { ShardId } from "../types.ts";
import { BalancePlan, type PlacedMap } from "./balance-plan.ts";
import type { ReplicaMove } from "./reconfiguration.ts";

/** Input of `planBalance` in addition to the cluster map. */
export interface BalanceOptions {
  /** Returns the size of a shard, in any unit. */
  readonly weightOf: (shard: ShardId) => number;
  /** Shards whose replicas are being moved. The plan does not change them. */
  readonly busy: ReadonlySet<ShardId>;
  /**
   * Whether to exchange replicas between nodes that have the same number of replicas, but different
   * amounts of data. The caller should wait until the difference has lasted for some time.
   */
  readonly evensWeights: boolean;
}

/**
 * Plans moves that spread the replicas evenly over the active nodes, for example after a node has
 * joined. The plan meets these goals, most important first:
 *
 * 1. Each group has an odd number of voters, up to the replication factor. A group of one voter
 *    grows by two at once.
 * 2. No machine has more voters of a shard than it must. No move breaks this rule, even for goal 1.
 * 3. The voters of each shard are spread over the zones as evenly as possible.
 * 4. If the lanes are whole, each shard is in one lane, and the lanes have equally many shards.
 * 5. The numbers of voters on the nodes differ by at most one where the goals above permit.
 * 6. As few replicas as possible move.
 * 7. Nodes that receive replicas get their share of the data, even if shards differ in size.
 *
 * The plan for a balanced cluster is empty. So replicas do not move back and forth. Groups never
 * shrink, and replicas on nodes that are not active stay, because other reconfigurations replace
 * them.
 *
 * This is a generator, because planning takes long in a large cluster. It yields after each short
 * step, so that the caller can do other work in between.
 */
export function* planBalance(
  map: PlacedMap,
  { weightOf, busy, evensWeights }: BalanceOptions,
): Generator<undefined, readonly ReplicaMove[], undefined> {
  const plan = new BalancePlan(map, weightOf, busy);
  for (const item of plan.items) {
    plan.grow(item);
    plan.spreadOverMachines(item);
    plan.spreadOverZones(item);
    yield;
  }
  yield* plan.sortIntoLanes(evensWeights);
  while (plan.evenCounts()) {
    yield;
  }
  while (evensWeights && plan.exchange()) {
    yield;
  }
  return plan.moves();
}
