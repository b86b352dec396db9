import type { MultiRaft } from "../../../../cluster/multiraft/multi-raft.ts";
import type { ClusterMap, ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import { wasCreated } from "../../../../cluster/sharding/shard-changes.ts";
import { metaShard, type NodeId, type ShardId } from "../../../../cluster/types.ts";

interface LocalShardsOptions {
  readonly nodeId: NodeId;
  readonly instanceId: string;
  readonly multiRaft: MultiRaft;
  readonly map: () => ClusterMap | null;
}

/**
 * Creates the groups of new shards that start on this node, and deletes its replicas of deleted
 * shards.
 *
 * A second group with the id of an existing one could overwrite its data, and after a restart this
 * node may see an old map again. So it first confirms with a linearizable read that the shard is
 * still being created. Such a shard has no other member and no keys.
 */
export class LocalShards {
  readonly #options: LocalShardsOptions;
  #isReading = false;
  /** The map and the number of replicas with which nothing was left to do. */
  #settled: readonly [ClusterMap, number] | null = null;

  constructor(options: LocalShardsOptions) {
    this.#options = options;
  }

  /** Must be called with each tick. */
  check(): void {
    const { multiRaft } = this.#options;
    const map = this.#options.map();
    const [seen, count] = this.#settled ?? [];
    if (map === null || this.#isReading || (map === seen && multiRaft.replicaCount === count)) {
      return;
    }
    const known = new Set(map.shards.map(({ id }) => id));
    for (const { shard } of [...multiRaft.replicas()]) {
      if (!known.has(shard) && wasCreated(map, shard)) {
        multiRaft.hosted.discard(shard);
      }
    }
    const unborn = this.#unborn();
    const asked = new Set([...unborn.map(({ id }) => id), ...this.#forgotten()]);
    this.#settled = asked.size === 0 ? [map, multiRaft.replicaCount] : null;
    if (asked.size > 0) {
      this.#confirm(asked);
    }
  }

  #confirm(asked: ReadonlySet<number>): void {
    const { multiRaft } = this.#options;
    this.#isReading = true;
    const refusal = multiRaft.read(metaShard, (outcome) => {
      this.#isReading = false;
      const forgotten = outcome === "ready" ? this.#forgotten() : [];
      forgotten
        .filter((shard) => asked.has(shard))
        .forEach((shard) => multiRaft.hosted.discard(shard));
      if (outcome === "ready") {
        for (const { id: shard, voters } of this.#unborn()) {
          if (asked.has(shard)) {
            const none = { votersOutgoing: [], learners: [], learnersNext: [], autoLeave: false };
            const configuration = { voters, ...none };
            multiRaft.hosted.create({ shard, configuration, isQuarantined: false, isFirst: true });
          }
        }
      }
    });
    this.#isReading &&= refusal === null;
  }

  /** Returns the shards whose ids a recovered meta shard would give out again. */
  #forgotten(): readonly ShardId[] {
    const map = this.#options.map();
    const here = [...this.#options.multiRaft.replicas()].map(({ shard }) => shard);
    return here.filter((shard) => map !== null && !wasCreated(map, shard));
  }

  #unborn(): readonly ShardRecord[] {
    const { map, nodeId, instanceId, multiRaft } = this.#options;
    return (map()?.shards ?? []).filter(({ id, voters, bornOn }) => {
      return bornOn === instanceId && voters[0] === nodeId && multiRaft.replica(id) === null;
    });
  }
}
