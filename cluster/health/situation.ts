import { recoveryJump } from "../types.ts";
import {
  copiesOf,
  type HealthEvidence,
  isDown,
  isDrained,
  type ReportedNode,
  type ShardState,
} from "./evidence.ts";

/** The evidence, and the conclusions that several findings share. */
export interface Situation extends HealthEvidence {
  /** The nodes that are not readers. */
  readonly voting: readonly ReportedNode[];
  /** Shards that cannot be used, because the data of a majority is gone. */
  readonly gone: readonly ShardState[];
  /** Shards that cannot be used until nodes are back. */
  readonly waiting: readonly ShardState[];
  /** Shards that have a majority, but no leader. */
  readonly electing: readonly ShardState[];
  /** The shards that can be used. */
  readonly working: readonly ShardState[];
  /** Working shards with fewer working voters than `wanted`. */
  readonly short: readonly ShardState[];
  /** Returns the number of voters that a shard should have. */
  readonly wanted: (shard: ShardState) => number;
  /** Nodes that are not up, although no removal has stopped them and they wait for no data. */
  readonly away: readonly ReportedNode[];
  /** Nodes with a nearly full disk. */
  readonly low: readonly ReportedNode[];
  /** Shards whose writes fail because of these disks. */
  readonly refusing: readonly ShardState[];
}

/** Sorts the nodes and shards by their condition. */
export function situationOf(evidence: HealthEvidence): Situation {
  const { state, reconfigurations } = evidence;
  const { nodes, shards } = state;
  const halts = [...evidence.facts.values()].flatMap(({ haltedReplicas = [] }) => haltedReplicas);
  const conditionOf = (shard: ShardState) => {
    const { leader, voters, emptyVoters } = shard;
    if (halts.some((halt) => halt.haltsShard && halt.shard === shard.id)) {
      return "halted";
    }
    if (leader !== null && 2 * voters.filter((id) => !isDown(id, nodes)).length > voters.length) {
      return "working";
    }
    if (2 * emptyVoters.length >= voters.length) {
      return "gone";
    }
    return 2 * copiesOf(shard, nodes) <= voters.length ? "waiting" : "electing";
  };
  const having = (condition: ReturnType<typeof conditionOf>): readonly ShardState[] =>
    shards.filter((shard) => conditionOf(shard) === condition);
  const working = having("working");
  const voting = nodes.filter(({ role }) => role !== "reader");
  const wanted = wantedBy(evidence, voting);
  const empty = new Set(shards.flatMap(({ emptyVoters }) => emptyVoters));
  const isLeaving = (node: ReportedNode): boolean =>
    reconfigurations.some(({ kind, nodeId }) => kind === "remove" && nodeId === node.id) &&
    isDrained(node, state);
  const low = nodes.filter(({ load }) => load?.isDiskLow);
  const isLow = (id: string): boolean => low.some((node) => node.id === id);
  const cannotStore = (id: string): boolean => isLow(id) || isDown(id, nodes);
  return {
    ...evidence,
    voting,
    gone: having("gone"),
    waiting: having("waiting"),
    electing: having("electing"),
    working,
    short: working.filter((shard) => copiesOf(shard, nodes) < wanted(shard)),
    wanted,
    away: nodes.filter(
      (node) => !node.isUp && !node.isOldCopy && !empty.has(node.id) && !isLeaving(node),
    ),
    low,
    refusing: working.filter(
      ({ voters }) => voters.some(isLow) && 2 * voters.filter(cannotStore).length >= voters.length,
    ),
  };
}

function wantedBy(
  { state, reconfigurations }: HealthEvidence,
  voting: readonly ReportedNode[],
): Situation["wanted"] {
  const { replicationFactor: factor = 1, epoch } = state;
  // Only a recovery takes a cluster back to fewer than three nodes. Other clusters of this size
  // have never had more replicas.
  const isGrowing = voting.length < 3 && Number(epoch) < recoveryJump;
  const isResizing = reconfigurations.some(({ kind }) => kind === "resize");
  // Shard 0 grows only to odd sizes.
  const sizeOf = (id: number): number => (id === 0 && factor % 2 === 0 ? factor - 1 : factor);
  return ({ id, voters }) => Math.max(voters.length, isGrowing || isResizing ? 0 : sizeOf(id));
}

/** Returns the two sides of a cluster that a recovery has split, or null. */
export function sidesOf({ state, facts }: HealthEvidence): readonly (readonly string[])[] | null {
  const { nodes } = state;
  const [reported] = [...facts.values()].filter(({ splitFrom }) => splitFrom.length > 0);
  const other = reported?.splitFrom ?? [];
  const own = nodes.filter(({ id, isUp, isCutOff }) => (isUp || isCutOff) && !other.includes(id));
  return other.length === 0 ? null : [own.map(({ id }) => id).sort(), other.toSorted()].sort();
}

/** Says where the connections or leaders of running nodes differ, in parts of a sentence. */
export function disagreements({ state }: HealthEvidence): readonly string[] {
  const { nodes, views = [] } = state;
  const isUp = (id: string): boolean => nodes.some((node) => node.id === id && node.isUp);
  const seen = views.filter(({ nodeId }) => isUp(nodeId));
  const links = seen.flatMap(({ nodeId, unreached }) =>
    unreached.filter(isUp).map((id) => `${[nodeId, id].sort().join(" and ")} have no connection`),
  );
  const unaware = seen
    .filter(({ unreached, unknownLeaders }) => unknownLeaders.length > 0 && !unreached.some(isUp))
    .map(({ nodeId, unknownLeaders: { length } }) => `${nodeId} misses ${length} of the leaders`);
  return [...new Set([...links, ...unaware])].sort();
}
