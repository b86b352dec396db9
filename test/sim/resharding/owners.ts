import {
  type Arcs,
  arcsOf,
  difference,
  intersection,
  union,
} from "../../../cluster/sharding/arcs.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { circle } from "../../../cluster/sharding/tokens.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import type { Ownership } from "../../../storage/arcs/ownership.ts";
import { KvStateMachine } from "../../../storage/machine/kv-state-machine.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { check } from "../violation.ts";

/** Observes the arcs and the voters of all shards. */
export class Owners {
  /** The ids of the moves that a donor has released. */
  readonly released = new Set<number>();
  readonly #cluster: Pick<ScriptedCluster, "nodes">;
  readonly #first: ClusterMap;
  /** For each shard, the ownership with the latest move that any replica has had. */
  readonly #newest = new Map<ShardId, Ownership>();
  readonly #voters = new Map<ShardId, { readonly ids: readonly NodeId[]; readonly at: number }>();
  /** A node that has been down for so long that every other node knows it. */
  dead: NodeId | null = null;

  constructor(cluster: Pick<ScriptedCluster, "nodes">, first: ClusterMap) {
    this.#cluster = cluster;
    this.#first = first;
  }

  /** Must be called often, and before a process ends. Otherwise it could miss a release. */
  look(): void {
    let isChanged = false;
    for (const { multiRaft, meta } of this.#cluster.nodes) {
      meta.reconfigurations.forEach(checkAttempt);
      for (const { shard, machine, raft } of multiRaft.replicas()) {
        if (raft.isLeader) {
          this.#checkVoters(shard, raft.configuration.voters, machine.appliedIndex);
        }
        const before = this.#newest.get(shard)?.lastMove ?? 0;
        if (machine instanceof KvStateMachine && machine.ownership.lastMove > before) {
          this.#newest.set(shard, machine.ownership);
          isChanged = true;
        }
      }
    }
    if (isChanged) {
      this.#checkCircle();
    }
  }

  #checkCircle(): void {
    const { shards } = this.#first;
    const unchanged = shards.filter(({ id }) => id !== metaShard && !this.#newest.has(id));
    const past = [...this.#newest.values()].flatMap(({ row }) => row.past);
    const arrived = new Set(past.flatMap(({ move, activated }) => (activated ? [move.id] : [])));
    past.forEach(({ move }) => this.released.add(move.id));
    const parts = [
      ...unchanged.map(({ id }) => arcsOf(shards, id)),
      ...[...this.#newest.values()].map(({ row }) => row.arcs ?? []),
      ...past.filter(({ move }) => !arrived.has(move.id)).map(({ move }) => move.arcs),
    ];
    let all: Arcs = [];
    for (const arcs of parts) {
      const [twice] = intersection(all, arcs);
      check(twice === undefined, "one owner", () => `two shards own ${twice?.first}`);
      all = union(all, arcs);
    }
    const [lost] = difference([{ first: 0, last: circle - 1 }], all);
    check(lost === undefined, "one owner", () => `no shard owns ${lost?.first}`);
  }

  #checkVoters(shard: ShardId, ids: readonly NodeId[], at: number): void {
    const before = this.#voters.get(shard) ?? { ids, at };
    if (at >= before.at) {
      const lives = (voters: readonly NodeId[]): boolean =>
        2 * voters.filter((id) => id !== this.dead).length > voters.length;
      check(lives(ids) || !lives(before.ids), "majorities stay", () => {
        return `shard ${shard} goes from ${before.ids.join()} to ${ids.join()}`;
      });
      this.#voters.set(shard, { ids, at });
    }
  }
}

/** Checks that a job moves arcs only to its new shards, or only from its removed shard. */
function checkAttempt({ id, kind, ring }: Reconfiguration): void {
  const move = ring?.attempt?.move;
  if (ring !== undefined && move !== undefined) {
    const [own, other] = kind === "add_shards" ? [move.to, move.from] : [move.from, move.to];
    const isNeeded = ring.shards.includes(own) && !ring.shards.includes(other);
    check(isNeeded, "old shards keep still", () => `job ${id}: ${move.from} to ${move.to}`);
  }
}
