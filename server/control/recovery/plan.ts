/**
 * Computes the plan of a recovery from the states of the nodes. A shard is lost if no majority of
 * its voters has an intact replica, or if it has halted. It continues from its most recent log. The
 * id of the plan is a hash of these facts, so a plan is refused once they have changed.
 */
import { hash } from "node:crypto";
import { jumped, revisionOfClock } from "../../../cluster/jumps.ts";
import { nextEra } from "../../../cluster/raft/force.ts";
import { isBanned, promotedReaders } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap, ShardRecord } from "../../../cluster/sharding/cluster-map.ts";
import { metaShard, type NodeId, recoveryJump, type ShardId } from "../../../cluster/types.ts";
import type { Recovery, Revival } from "../../../storage/commands/recovery.ts";
import { clusterRefuses } from "../../base/api/errors.ts";
import type { LostKeys, LostShard, RecoveryPlan } from "../../base/api/recovery.ts";
import type { ReportedHalt, SurvivorState, ReplicaState } from "./messages.ts";

/** The cluster map, and the states of the nodes that answer, in the order of the map. */
export interface NodeStates {
  readonly map: ClusterMap;
  readonly nodes: ReadonlyMap<NodeId, SurvivorState>;
}

/** A replica that is neither in quarantine nor wrong, with its node. */
export type IntactReplica = ReplicaState & { readonly node: NodeId };

/** Returns the intact replicas of a shard. The most recent log comes first, as in an election. */
export function intactReplicas({ nodes }: NodeStates, shard: ShardId): readonly IntactReplica[] {
  return [...nodes]
    .flatMap(([node, { replicas }]) => {
      const replica = replicas.find((each) => each.shard === shard);
      return replica?.isIntact === true ? [{ ...replica, node }] : [];
    })
    .sort((a, b) => b.lastTerm - a.lastTerm || b.lastIndex - a.lastIndex || rank(b) - rank(a));
}

/** Returns for each shard the node with its most recent intact replica. */
export function holdersOf(census: NodeStates): ReadonlyMap<ShardId, NodeId> {
  const best = census.map.shards.flatMap(({ id }) => intactReplicas(census, id).slice(0, 1));
  return new Map(best.map(({ shard, node }) => [shard, node]));
}

/**
 * Of equal logs, that of a halted replica is preferred, because it knows what the recovery gives
 * up. Then follows that of a voter, because a removed replica is about to be deleted.
 */
function rank({ node, voters, halt }: IntactReplica): number {
  return 2 * Number(halt !== null) + Number(voters.includes(node));
}

/** Returns the nodes that do not answer and are not banned yet. */
export function absentNodes({ map, nodes }: NodeStates): readonly NodeId[] {
  return map.nodes.filter((node) => !nodes.has(node.id) && !isBanned(node)).map(({ id }) => id);
}

/** A plan without the parts that do not decide its id. */
export type PlanCore = Omit<RecoveryPlan, "openTransactions">;

/** Returns what a recovery would do. The same state of the cluster gives the same plan. */
export function planOf(census: NodeStates, lostKeys: readonly LostKeys[]): PlanCore {
  const shards = census.map.shards.flatMap((shard) => lostShard(census, shard) ?? []);
  if (shards.length === 0) {
    return { id: null, bans: [], promotes: [], shards, lostKeys };
  }
  const instances = census.map.nodes.map(({ id, instanceId }) => [
    instanceId,
    census.nodes.has(id),
  ]);
  const logs = shards.map(({ shard, survivor, halt, mayLose }) => [
    shard,
    survivor && [survivor.node, survivor.lastTerm, survivor.lastIndex],
    ...(halt === undefined ? [] : [mayLose]),
  ]);
  // The id of the previous recovery makes a second loss of the same kind another plan.
  const previous = [...census.nodes.values()].map(({ recoveryId }) => recoveryId);
  const id = hash("sha256", JSON.stringify([instances, logs, previous, ...lostKeys])).slice(0, 12);
  const promotes = promotedReaders(census.map.nodes.filter((node) => census.nodes.has(node.id)));
  return { id, bans: absentNodes(census), promotes, shards, lostKeys };
}

function lostShard(census: NodeStates, record: ShardRecord): LostShard | null {
  const { id: shard, voters: planned, namespace } = record;
  const intact = intactReplicas(census, shard);
  const isLost = (id: NodeId): boolean => !intact.some(({ node }) => node === id);
  const best = intact.find(({ lastIndex }) => lastIndex > 0);
  const halves = best === undefined ? [planned] : [best.voters, best.votersOutgoing];
  const hasMajority = halves.every(
    (voters) => voters.length === 0 || 2 * voters.filter(isLost).length < voters.length,
  );
  // Without any log, only the founders of a new cluster are a majority. They know their voters.
  const canGoOn = intact.some(({ node, halt }) => halt === null && halves.flat().includes(node));
  const hasHalted = !canGoOn && intact.some(({ halt }) => halt !== null);
  if (hasMajority && !hasHalted && intact.some(({ voters }) => voters.length > 0)) {
    return null;
  }
  const lostVoters = [...new Set(halves.flat())].filter(isLost).sort();
  if (best === undefined) {
    const mayLose = namespace ? `all keys of the namespace ${namespace.name}` : "all of its keys";
    return { shard, survivor: null, lostVoters, mayLose };
  }
  const { node, lastTerm, lastIndex, revision } = best;
  // The clients of a namespace see other revisions than those of its shard.
  const writes = namespace
    ? `writes to the namespace ${namespace.name}`
    : `writes after revision ${revision}`;
  const what =
    shard === metaShard ? "changes of nodes, shards, namespaces, users, roles and tokens" : writes;
  const lost = { shard, survivor: { node, lastTerm, lastIndex, revision }, lostVoters };
  if (best.halt !== null) {
    return { ...lost, ...haltLossOf(best.halt, intact, lostVoters) };
  }
  const others = hasHalted ? "other replicas" : lostVoters.join(", ");
  return { ...lost, mayLose: `${what} that only ${others} had received` };
}

/** Says what it costs to give up a halted entry and all later ones. */
function haltLossOf(
  { index, command, error, transaction }: ReportedHalt,
  intact: readonly IntactReplica[],
  lostVoters: readonly NodeId[],
): Pick<LostShard, "mayLose" | "halt"> {
  const doubted = intact.filter(({ halt }) => halt?.mayHaveAnswered).map(({ node }) => node);
  const reasons: string[] = [];
  if (transaction !== null) {
    reasons.push(
      "the entry is this shard's part of a decided transaction, which stays half applied",
    );
  }
  if (doubted.length > 0) {
    const nodes = doubted.sort().join(", ");
    reasons.push(`${nodes} cannot rule out that the entry was applied once, as before an upgrade`);
  }
  if (lostVoters.length > 0) {
    reasons.push(`${lostVoters.join(", ")} may have applied the entry`);
  }
  const losesAcknowledged = reasons.length > 0;
  const answers = losesAcknowledged
    ? `with acknowledged writes: ${reasons.join("; ")}`
    : "for which no client has had an answer";
  const mayLose = `entry ${index} and all later ones, ${answers}`;
  return { mayLose, halt: { index, command, error, losesAcknowledged } };
}

/**
 * Returns the recovery that carries out the plan with this id. Throws `cluster_refuses` if that is
 * not the present plan, or if `empty` are not exactly the shards without a survivor.
 */
export function recoveryOf(
  census: NodeStates,
  plan: PlanCore,
  id: string,
  empty: readonly ShardId[],
  previous: Recovery | null,
  floor: number,
): Recovery {
  if (plan.id === null) {
    throw clusterRefuses(
      "every shard has a majority of its voters, so there is nothing to recover",
    );
  }
  if (plan.id !== id) {
    throw clusterRefuses(
      `the cluster has changed since plan ${id}, or there was no such plan. ${again}`,
    );
  }
  const bare = plan.shards.filter(({ survivor }) => survivor === null).map(({ shard }) => shard);
  const needless = empty.filter((shard) => !bare.includes(shard));
  if (needless.length > 0) {
    throw clusterRefuses(
      `only a shard without a survivor can start empty, not ${needless.join(", ")}`,
    );
  }
  if (bare.some((shard) => !empty.includes(shard))) {
    throw clusterRefuses(
      `no replica of shard ${bare.join(", ")} has survived. If a data directory with one still exists, start its node. ` +
        `To give up all keys of these shards, run: flotilla recover apply ${id} --empty ${bare.join()}`,
    );
  }
  const states = [...census.nodes.values()];
  const terms = states.map(({ replicas }) => Math.max(0, ...replicas.map(({ term }) => term)));
  return {
    id,
    // Every replica that has used the numbers of the previous recovery may be lost.
    term: nextEra(Math.max(previous?.term ?? 0, ...terms)),
    floor,
    alive: states.map(({ instanceId }) => instanceId),
    shards: plan.shards.map((lost) => revivalOf(census, lost)),
  };
}

/** Throws unless the operator has named each shard that would open with a part of a backup. */
export function refuseHalfLoaded(
  id: string,
  shards: readonly LostShard[],
  named: readonly ShardId[],
): void {
  const halfLoaded = shards.filter(({ isHalfLoaded }) => isHalfLoaded).map(({ shard }) => shard);
  if (halfLoaded.some((shard) => !named.includes(shard))) {
    throw clusterRefuses(
      `shard ${halfLoaded.join(", ")} would open half loaded, because its survivor has missed the end of a restore; nothing was changed. ` +
        `Restore the backup into a new cluster, or accept the loss: repeat flotilla recover apply ${id} with --half-loaded ${halfLoaded.join()}`,
    );
  }
}

/** Returns the floor of a recovery for a node that knows this revision. */
export function floorAfter(known: number, nowMs: number): number {
  return jumped(known, revisionOfClock(nowMs), recoveryJump);
}

function revivalOf({ map, nodes }: NodeStates, { shard, survivor }: LostShard): Revival {
  if (survivor !== null) {
    const { node, lastTerm, lastIndex } = survivor;
    return { shard, node, lastTerm, lastIndex };
  }
  const voters = map.shards.find(({ id }) => id === shard)?.voters ?? [];
  const node = [...voters, ...nodes.keys()].find((id) => nodes.has(id));
  if (node === undefined || shard === metaShard) {
    throw clusterRefuses(
      `no node can start shard ${shard} again: restore a backup into a new cluster`,
    );
  }
  return { shard, node, lastTerm: 0, lastIndex: 0 };
}

/** The advice for a plan that is out of date. */
export const again = "Make a new plan: flotilla recover plan";
