import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { Violation } from "../violation.ts";
import type { Machine } from "./machine.ts";
import { recomputeDigest } from "../../support/rows.ts";

/** Returns what the nodes do not agree about yet, or null. All nodes must agree after healing. */
export function disagreementOf(machines: readonly Machine[]): string | null {
  const differing = [...statesOf(machines)].filter(([, each]) => new Set(each).size > 1);
  if (differing.length > 0) {
    return `replicas differ: ${JSON.stringify(differing)}`;
  }
  const unrest = unrestOf(machines);
  return unrest === null && !hasRisen(machines) ? "the feature level has not risen" : unrest;
}

/** Returns whether the cluster and all its shards have reached the newest feature level. */
function hasRisen(machines: readonly Machine[]): boolean {
  return machines.every(({ process }) => {
    const { meta, replicas } = process?.node ?? {};
    const shards = meta?.map?.shards.map(({ id }) => replicas?.machine(id)?.featureLevel) ?? [];
    const levels = [meta?.map?.featureLevel, ...shards.filter((level) => level !== undefined)];
    return levels.every((level) => level === newestFeatureLevel);
  });
}

/** Returns the content of all replicas that the cluster map requires, by shard. */
function statesOf(machines: readonly Machine[]): Map<number, string[]> {
  const states = new Map<number, string[]>();
  for (const { id, process } of machines) {
    const map = process?.node.meta.map;
    for (const shard of map?.shards ?? []) {
      if (!shard.voters.includes(id) && !shard.learners.includes(id)) {
        continue;
      }
      const replica = process?.node.multiRaft.replica(shard.id);
      const state =
        replica === null || replica === undefined
          ? `${id} has none`
          : replica.raft.isQuarantined
            ? `${id} is quarantined`
            : `${replica.machine.appliedIndex} ${replica.machine.digest}`;
      states.set(shard.id, [...(states.get(shard.id) ?? []), state]);
    }
  }
  return states;
}

/**
 * Returns the reason why the placement of replicas is not final yet, or null. In the final
 * placement, all nodes are active and every job has ended. Every group has exactly the members that
 * the cluster map wants, and no other replicas exist.
 */
function unrestOf(machines: readonly Machine[]): string | null {
  for (const { id, process } of machines) {
    const node = process?.node;
    const map = node?.meta.map ?? null;
    const job = node?.meta.reconfigurations.find(isActive);
    if (node === undefined || map === null || job !== undefined) {
      return `${id}: ${job === undefined ? "no map" : JSON.stringify(job)}`;
    }
    const away = map.nodes.find(({ state }) => state !== "active");
    if (away !== undefined) {
      return `${id}: ${away.id} is ${away.state}`;
    }
    for (const { shard, raft } of node.multiRaft.replicas()) {
      const wanted = map.shards.find((each) => each.id === shard);
      const { voters, votersOutgoing, learners } = raft.configuration;
      const isWanted = [...(wanted?.voters ?? []), ...(wanted?.learners ?? [])].includes(id);
      const actual = `${voters.join()}|${votersOutgoing.join()}|${learners.join()}`;
      const planned = `${wanted?.voters.toSorted().join()}||${wanted?.learners.toSorted().join()}`;
      if (!isWanted || actual !== planned) {
        return `${id} shard ${shard}: ${actual}, wanted ${planned}`;
      }
    }
  }
  return null;
}

/** Computes the digest of each replica again. `settle` advances the time until it is known. */
export async function checkDigests(
  machines: readonly Machine[],
  settle: (digest: Promise<string>) => Promise<string>,
): Promise<void> {
  for (const { id, process } of machines) {
    for (const { shard } of process?.node.multiRaft.replicas() ?? []) {
      const machine = process?.node.replicas?.machine(shard);
      if (machine === null || machine === undefined) {
        continue;
      }
      const { digest } = machine;
      const anew = await settle(recomputeDigest(machine));
      if (anew !== digest) {
        throw new Violation(
          "digest-is-true",
          `${id} shard ${shard}: stored ${digest}, computed ${anew}`,
        );
      }
    }
  }
}
