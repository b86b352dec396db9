import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { isActive, type Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import { Violation } from "../violation.ts";
import { groupOf } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

/**
 * Maximum time for which a job may stand still without a reason. A failing copy counts as progress
 * during its first three attempts, and for 10 s after its last chunk; see `CopyProgress`.
 */
const unexplainedMs = 15_000;

/** Checks the promises of jobs while faults last. */
export class JobChecks {
  /** The newest map and jobs that a leader of the meta shard has had. */
  map: ClusterMap | null = null;
  reconfigurations: readonly Reconfiguration[] = [];
  readonly #cluster: ScriptedCluster;
  /** For each job, its last step, and the last time at which it progressed or had a reason. */
  readonly #explained = new Map<number, { readonly step: string; readonly atMs: number }>();
  /** The last voters of each data shard, and the index at which its leader had them. */
  readonly #voters = new Map<ShardId, { readonly ids: readonly NodeId[]; readonly at: number }>();
  /** Nodes that have ever had a fault. */
  readonly harmed = new Set<NodeId>();

  constructor(cluster: ScriptedCluster) {
    this.#cluster = cluster;
  }

  /** Throws a `Violation` if a promise is broken. Call this often. */
  look(): void {
    const cluster = this.#cluster;
    const leader = groupOf(cluster, metaShard);
    const meta = leader === null ? null : cluster.node(leader.id).meta;
    if (meta?.map && meta.map.epoch >= (this.map?.epoch ?? 0)) {
      this.map = meta.map;
      this.reconfigurations = meta.reconfigurations;
    }
    this.map?.shards.slice(1).forEach(({ id }) => this.#checkVoters(id));
    const isCopying = cluster.machines.some(
      ({ copyFault, process }) =>
        copyFault?.failsAfter === undefined && process?.node.multiRaft.snapshots.receivingCount,
    );
    for (const job of this.reconfigurations.filter(isActive)) {
      const step = `${leader?.term} ${job.moves.map(({ state }) => state).join()}`;
      const last = this.#explained.get(job.id);
      if (last?.step !== step || job.waiting !== null || meta === null || isCopying) {
        this.#explained.set(job.id, { step, atMs: cluster.time.now });
      } else if (cluster.time.now - last.atMs > unexplainedMs) {
        throw new Violation("jobs-explain", `no progress and no reason: ${JSON.stringify(job)}`);
      }
    }
  }

  /**
   * Returns whether only an operator can help a job: a shard has no leader, or too few nodes work.
   */
  needsOperator({ state }: Reconfiguration): boolean {
    const cluster = this.#cluster;
    const { nodes = [], shards = [], replicationFactor = 0 } = this.map ?? {};
    const working = nodes.filter(({ id, state }) => {
      const { isUp, copyFault } = cluster.machine(id);
      return state === "active" && isUp && copyFault?.failsAfter === undefined;
    });
    const isShort = state === "running" && working.length < replicationFactor;
    return isShort || shards.some(({ id }) => groupOf(cluster, id) === null);
  }

  /** Checks that no healthy voter leaves a group that then has too few. */
  #checkVoters(shard: ShardId): void {
    const group = groupOf(this.#cluster, shard);
    const before = this.#voters.get(shard);
    if (group === null || group.appliedIndex < (before?.at ?? 0)) {
      return;
    }
    const { voters } = group.configuration;
    const gone = before?.ids.find((id) => !voters.includes(id) && !this.harmed.has(id));
    // A move and the loss of a log can both happen between two looks. Then a harmed voter has left.
    const isLoss = before?.ids.some((id) => !voters.includes(id) && this.harmed.has(id));
    if (gone !== undefined && !isLoss && voters.length < (this.map?.replicationFactor ?? 0)) {
      throw new Violation("healthy-stay", `${gone} has left shard ${shard} to ${voters.join()}`);
    }
    this.#voters.set(shard, { ids: voters, at: group.appliedIndex });
  }
}
