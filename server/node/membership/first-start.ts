import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import { metaShard, type NodeId } from "../../../cluster/types.ts";
import { pause } from "../../base/runtime/timers.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { ClusterNodeOptions } from "../replicas/node-options.ts";
import { type ClusterEntry, Joiner, type JoinerOptions } from "./joiner.ts";
import { Founding, mapOf } from "./founding.ts";
import type { PeerWiring } from "./old-copy.ts";
import { configurationOf, desiredReplicas } from "../replicas/map-reconciler.ts";

type FirstStartOptions = Pick<JoinerOptions, "own" | "others" | "ask" | "isStopped"> &
  Pick<ClusterNodeOptions, "config" | "home" | "log" | "clock" | "timers" | "targetHasKeys"> &
  Pick<NodeCore & PeerWiring, "replicas" | "addresses">;

/** Interval between two rounds of questions to the other nodes. */
const roundPauseMs = 50;

/**
 * Brings a new data directory into a cluster and ensures that this node has a replica of the meta
 * shard. The meta shard contains the cluster map, which lists all other replicas.
 *
 * Only a founding node may create voters without a log, and only once. So it makes its first
 * replicas durable before it stores the cluster id. If a directory with a cluster id lacks
 * replicas, they start in quarantine: they do not vote until their leader has sent a snapshot.
 */
export class FirstStart {
  readonly founding: Founding;
  readonly #options: FirstStartOptions;
  #joiner: Joiner | null = null;

  constructor(options: FirstStartOptions) {
    this.#options = options;
    const { config, home, own: hello, others, targetHasKeys } = options;
    const founders = [config.nodeId, ...others.keys()];
    this.founding = new Founding({ config, home, hello, founders, targetHasKeys });
  }

  /** The nodes whose silence keeps this node from founding a cluster. */
  get absentFounders(): readonly string[] {
    return this.#joiner?.absentFounders ?? [];
  }

  /**
   * Resolves to true when the node belongs to a cluster, or to false when the node was stopped
   * first. Rejects with a `MembershipRefusal`. Must be called after the groups have started.
   */
  async run(): Promise<boolean> {
    const { home, replicas } = this.#options;
    if (home.identity.clusterId === null) {
      const entry = this.#interrupted() ?? (await this.#enter());
      if (entry === null) {
        return false;
      }
      await this.#begin(entry);
    }
    if (replicas.multiRaft.replica(metaShard) === null) {
      this.#askForMap();
    }
    return true;
  }

  /** Returns a founding that a crash interrupted, leaving replicas but no cluster id, or null. */
  #interrupted(): ClusterEntry | null {
    const { accepted } = this.founding;
    const map = accepted && mapOf(accepted);
    return map && this.#options.replicas.multiRaft.replicaCount > 0
      ? { type: "founder", map }
      : null;
  }

  async #begin(entry: ClusterEntry): Promise<void> {
    const { home, log, addresses } = this.#options;
    if (entry.type === "founder") {
      const { clusterId, nodes } = entry.map;
      log.info({ clusterId }, "founding the cluster");
      await this.#createReplicas(entry.map);
      const founders = new Map(nodes.map(({ id, instanceId }) => [id, instanceId]));
      await home.remember({ clusterId, founders });
    } else {
      const { clusterId, founders, epoch, members } = entry;
      log.info({ clusterId }, "joining the cluster with a new data directory");
      await home.remember({ clusterId, founders, admittedEpoch: epoch, accepted: null });
      addresses.learn(members);
    }
  }

  /** Creates the first replicas of a founding node in one batch. */
  async #createReplicas(map: ClusterMap): Promise<void> {
    const { replicas, config } = this.#options;
    const { multiRaft, store } = replicas;
    // Must run before the replicas exist, so that the same node campaigns first in all groups.
    multiRaft.setDesired(desiredReplicas(map), 0);
    for (const shard of map.shards) {
      if (shard.voters.includes(config.nodeId) || shard.learners.includes(config.nodeId)) {
        multiRaft.hosted.create({
          shard: shard.id,
          configuration: configurationOf(shard),
          isQuarantined: store.hasLostTurns,
        });
      }
    }
    await multiRaft.hosted.created();
  }

  /**
   * Creates a replica of the meta shard in quarantine. The leader of the meta shard then makes it a
   * learner and sends it the cluster map.
   */
  #askForMap(): void {
    const { home, replicas, config, addresses } = this.#options;
    const known: readonly NodeId[] = [
      ...new Set([config.nodeId, ...addresses.known, ...home.identity.founders.keys()]),
    ];
    replicas.multiRaft.hosted.create({
      shard: metaShard,
      configuration: configurationOf({ voters: [...known], learners: [] }),
      isQuarantined: true,
    });
  }

  #enter(): Promise<ClusterEntry | null> {
    const { config, timers } = this.#options;
    this.founding.open();
    this.#joiner = new Joiner({
      ...this.#options,
      founding: this.founding,
      joins: config.join,
      abandons: config.abandonInstance,
      pause: () => pause(timers, roundPauseMs),
    });
    return this.#joiner.enter();
  }
}
