import assert from "node:assert/strict";
import type { Status } from "../../../cluster/raft/status.ts";
import type { MapChange } from "../../../cluster/sharding/cluster-map.ts";
import { isActive, type Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import type { ClusterOperations } from "../../../server/base/api/operations.ts";
import type { Config } from "../../../server/base/config/config.ts";
import {
  decodeMetaOutcome,
  encodeMetaCommand,
  type MetaOutcome,
} from "../../../storage/commands/meta-commands.ts";
import { make } from "../../support/shard-harness.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

/** Maximum time of a move in a cluster without load. */
export const moveMs = 20_000;

/** Changes the cluster map through n1. */
export async function change(cluster: ScriptedCluster, step: MapChange): Promise<MetaOutcome> {
  const command = encodeMetaCommand({ type: "change", change: step, ifEpoch: null });
  const answer = await cluster.run(
    "n1",
    ({ router }) => router.executeEncoded(metaShard, command, cluster.context("n1")),
    moveMs,
  );
  return decodeMetaOutcome(answer);
}

/** Starts a cluster and waits until jobs can be stored. */
export async function start(
  count: number,
  config: Partial<Config> = {},
  seed = 1,
): Promise<ScriptedCluster> {
  const settings = { shards: 4, replicationFactor: 3, replaceAfterMs: 5000, ...config };
  const cluster = await ScriptedCluster.start(count, settings, seed);
  await cluster.until(() => cluster.nodes.every(({ meta }) => meta.map !== null), moveMs);
  return cluster;
}

/** Runs an operation through a node. */
export function ask<T>(
  cluster: ScriptedCluster,
  name: string,
  run: (requests: ClusterOperations, deadlineMs: number) => Promise<T>,
): Promise<T> {
  const { deadlineMs } = cluster.context(name);
  return cluster.run(
    name,
    ({ reconfigurations }) => run(reconfigurations.requests, deadlineMs),
    moveMs,
  );
}

export function jobOf(cluster: ScriptedCluster, id: number): Reconfiguration {
  const views = cluster.nodes.flatMap((node) =>
    node.meta.reconfigurations.filter((job) => job.id === id),
  );
  return views.sort((a, b) => b.step - a.step)[0] ?? assert.fail(`there is no job ${id}`);
}

/** Waits until a job has ended, and returns it. */
export async function ended(cluster: ScriptedCluster, id: number): Promise<Reconfiguration> {
  await cluster
    .until(() => !isActive(jobOf(cluster, id)), 3 * moveMs)
    .catch((cause: unknown) => {
      throw new Error(JSON.stringify(jobOf(cluster, id)), { cause });
    });
  return jobOf(cluster, id);
}

/** Returns the number of data shards of which each running node has a replica. */
export function replicaCounts(cluster: ScriptedCluster): Readonly<Record<string, number>> {
  return Object.fromEntries(
    cluster.machines.flatMap(({ id, process }) => {
      const replicas = [...(process?.node.multiRaft.replicas() ?? [])];
      return process === null
        ? []
        : [[id, replicas.filter((replica) => replica.shard !== metaShard).length]];
    }),
  );
}

/**
 * Checks that every group has the voters that the cluster map wants. A data shard must have `count`
 * voters, and the meta shard an odd number.
 */
export function checkGroups(cluster: ScriptedCluster, count: number): void {
  const replicas = cluster.nodes.flatMap(({ multiRaft }) => [...multiRaft.replicas()]);
  for (const { shard: id, raft } of replicas.filter((replica) => replica.raft.isLeader)) {
    const { voters, votersOutgoing } = raft.configuration;
    assert.deepEqual(votersOutgoing, [], `shard ${id} has a joint configuration`);
    assert.deepEqual(voters, [...votersOf(cluster, id)].sort(), `shard ${id}`);
    assert.ok(id === metaShard ? voters.length % 2 === 1 : voters.length === count, `${voters}`);
  }
}

export function votersOf(cluster: ScriptedCluster, id: ShardId): readonly NodeId[] {
  return cluster.node("n1").meta.map?.shards.find((each) => each.id === id)?.voters ?? [];
}

/** Returns the node that leads a shard. */
export function leaderOf(cluster: ScriptedCluster, id: ShardId): NodeId {
  const leader = cluster.machines.find(
    ({ process }) => process?.node.multiRaft.replica(id)?.raft.isLeader === true,
  );
  return leader?.id ?? assert.fail(`shard ${id} has no leader`);
}

/** Moves the replicas of a shard to these nodes. Resolves when the group has these voters. */
export async function place(
  cluster: ScriptedCluster,
  id: ShardId,
  voters: readonly NodeId[],
  learners: readonly NodeId[] = [],
): Promise<void> {
  await change(cluster, { type: "setReplicas", replicas: [{ id, voters, learners }] });
  const wanted = [...voters].sort().join();
  await cluster.until(
    () =>
      cluster.nodes.some(({ multiRaft }) => {
        const raft = multiRaft.replica(id)?.raft;
        const { voters: actual = [], votersOutgoing = [] } = raft?.configuration ?? {};
        return raft?.isLeader === true && votersOutgoing.length === 0 && actual.join() === wanted;
      }),
    moveMs,
  );
}

/** Writes the keys `k0`, `k1` and so on through n1, so that snapshots have several chunks. */
export async function fill(cluster: ScriptedCluster, count: number): Promise<void> {
  await cluster.run(
    "n1",
    ({ router }) => {
      const keys = Array.from({ length: count }, (_, at) => `k${at}`);
      const write = (key: string) =>
        router.execute(
          Buffer.from(key),
          make.put(key, key.padEnd(300)),
          cluster.context("n1"),
          null,
        );
      return Promise.all(keys.map(write));
    },
    moveMs,
  );
}

/** Returns the state of a group as its newest leader sees it, or null if it has no leader. */
export function groupOf(cluster: ScriptedCluster, id: ShardId): Status | null {
  const rafts = cluster.nodes.flatMap(({ multiRaft }) => multiRaft.replica(id)?.raft ?? []);
  const [leader] = rafts.filter(({ isLeader }) => isLeader).sort((a, b) => b.term - a.term);
  return leader?.status() ?? null;
}
