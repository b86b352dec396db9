import type { MultiRaft } from "../../../cluster/multiraft/multi-raft.ts";
import type { DesiredReplicas } from "../../../cluster/multiraft/interfaces/desired-replicas.ts";
import type { ClusterMap, ShardRecord } from "../../../cluster/sharding/cluster-map.ts";
import { machineOf } from "../../../cluster/sharding/machines.ts";
import { isReader } from "../../../cluster/sharding/readers.ts";
import { Ring } from "../../../cluster/sharding/ring.ts";
import { hasKeys } from "../../../cluster/sharding/shard-changes.ts";
import type { Configuration, NodeId, ShardId } from "../../../cluster/types.ts";
import type { Log } from "../../base/runtime/log.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { Router } from "../../routing/router.ts";
import type { AddressBook } from "./address-book.ts";

/**
 * The dependencies of the reconciler, which are the parts of a node that follow the cluster map.
 */
export interface MapReconcilerOptions {
  readonly nodeId: NodeId;
  readonly multiRaft: MultiRaft;
  readonly router: Router;
  readonly addresses: AddressBook;
  readonly signals: NodeCore["signals"];
  readonly log: Log;
  readonly onEvent: NodeCore["env"]["onEvent"];
}

/** Applies each new cluster map to this node: to its peers, its replicas and its routes. */
export class MapReconciler {
  readonly #options: MapReconcilerOptions;
  readonly #known = Promise.withResolvers<void>();
  #map: ClusterMap | null = null;
  #ring: Ring | null = null;

  constructor(options: MapReconcilerOptions) {
    this.#options = options;
  }

  /** The newest cluster map that this node has received, or null. */
  get map(): ClusterMap | null {
    return this.#map;
  }

  /** Resolves when this node has received its first cluster map of a served level. */
  get known(): Promise<void> {
    return this.#known.promise;
  }

  /** Applies a cluster map. Ignores a map that is not newer than the current one. */
  follow(map: ClusterMap): void {
    if (this.#map !== null && map.epoch <= this.#map.epoch) {
      return;
    }
    const previous = this.#map;
    this.#map = map;
    const { multiRaft, router, addresses, signals, log } = this.#options;
    if (previous === null || !sameRoutes(previous, map) || this.#ring === null) {
      this.#ring = new Ring(map);
    }
    addresses.follow(map);
    multiRaft.setDesired(desiredReplicas(map), map.epoch);
    this.#fitReplicas(map);
    router.setTable({
      epoch: map.epoch,
      featureLevel: map.featureLevel,
      ring: this.#ring,
      shards: map.shards.filter(hasKeys).map(({ id }) => id),
      members: new Map(
        map.shards.map(({ id, voters, learners }) => [id, [...voters, ...learners]]),
      ),
      voters: new Map(map.shards.map(({ id, voters }) => [id, voters])),
      siblings: siblingsOf(this.#options.nodeId, map),
      lastMoves: new Map(map.shards.map(({ id, lastMove = 0 }) => [id, lastMove])),
    });
    if (router.hasTable) {
      this.#known.resolve();
    }
    const [before, zones] = [previous, map].map((it) => it?.leaderZones?.join(", ") ?? "none");
    if (previous !== null && zones !== before) {
      const detail = `the leader zones have changed from ${before} to ${zones}`;
      log.info({}, detail);
      this.#options.onEvent({ kind: "leader_zones_changed", detail });
    }
    signals.emit("map", map);
    log.debug({ epoch: map.epoch }, "new cluster map");
  }

  /**
   * Creates the replicas that the map places on this node and that do not exist yet. They start in
   * quarantine: they do not vote until their leader has made them learners and sent a snapshot.
   * MultiRaft deletes the replicas that have left their group.
   */
  #fitReplicas(map: ClusterMap): void {
    const { multiRaft, nodeId } = this.#options;
    for (const shard of map.shards) {
      const isHere = shard.voters.includes(nodeId) || shard.learners.includes(nodeId);
      if (isHere && shard.bornOn === undefined) {
        const configuration = configurationOf(shard);
        multiRaft.hosted.create({ shard: shard.id, configuration, isQuarantined: true });
      }
    }
  }
}

/** Returns the Raft configuration in which a new replica of this shard starts. */
export function configurationOf(shard: Pick<ShardRecord, "voters" | "learners">): Configuration {
  return {
    voters: [...shard.voters].sort(),
    votersOutgoing: [],
    learners: [...shard.learners].sort(),
    learnersNext: [],
    autoLeave: false,
  };
}

/**
 * Returns the voters and learners that the cluster map intends for each shard. Leaderships leave
 * nodes that are not `active`.
 */
export function desiredReplicas(map: ClusterMap): ReadonlyMap<ShardId, DesiredReplicas> {
  const leaving = map.nodes.filter(({ state }) => state !== "active").map(({ id }) => id);
  const readers = map.nodes.filter(isReader).map(({ id }) => id);
  const leaderZones = (map.leaderZones ?? []).map((zone) => ({
    zone,
    nodes: map.nodes.filter((node) => node.zone === zone).map(({ id }) => id),
  }));
  const common = { leaving, readers, leaderZones };
  return new Map(
    map.shards.map(({ id, voters, learners }) => [id, { voters, learners, ...common }]),
  );
}

function sameRoutes(a: ClusterMap, b: ClusterMap): boolean {
  return (
    a.shards.length === b.shards.length &&
    a.shards.every((shard, index) => {
      const other = b.shards[index];
      return shard.id === other?.id && sameTokens(shard.tokens, other.tokens);
    })
  );
}

/** Compares lists of tokens, first by identity, because most new maps reuse the same lists. */
function sameTokens(a: readonly number[], b: readonly number[]): boolean {
  return a === b || (a.length === b.length && a.every((token, index) => token === b[index]));
}

/** Returns the other nodes on the machine of a node. */
function siblingsOf(id: NodeId, { nodes }: ClusterMap): ReadonlySet<NodeId> {
  const own = machineOf(nodes.find((node) => node.id === id) ?? { id });
  const beside = nodes.filter((node) => node.id !== id && machineOf(node) === own);
  return new Set(beside.map((node) => node.id));
}
