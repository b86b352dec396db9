import { isDeepStrictEqual } from "node:util";
import { type FeatureLevel, lowestServedLevel } from "../../../cluster/feature-level.ts";
import type { PeerStatus } from "../../../cluster/multiraft/interfaces/transport.ts";
import type {
  ArchiverRecord,
  ClusterMap,
  MapChange,
  NodeRecord,
} from "../../../cluster/sharding/cluster-map.ts";
import { firstProcessOf, onMachine } from "../../../cluster/sharding/machines.ts";
import { metaShard, type NodeId } from "../../../cluster/types.ts";
import { type MapCommand, raiseToServedLevel } from "../../../storage/commands/meta-commands.ts";
import { LastingFailures } from "../../base/runtime/lasting-failures.ts";
import type { NodeEnv } from "../../routing/node-core.ts";
import type { MetaShard } from "../../routing/meta-shard.ts";

interface MapUpdaterOptions extends Pick<NodeEnv, "log" | "clock"> {
  readonly meta: Pick<MetaShard, "propose">;
  readonly map: () => ClusterMap | null;
  /** Returns the correct entry for this node in the cluster map. */
  readonly own: () => Omit<NodeRecord, "state" | "role">;
  /** The settings of continuous backup, or null if this node lacks them. */
  readonly archiver: ArchiverRecord | null;
  /** Returns the first map of a new cluster, or null. All founding nodes return the same map. */
  readonly foundingMap: () => ClusterMap | null;
  readonly leadsMeta: () => boolean;
  /** Highest feature level that this node supports. */
  readonly ownLevel: FeatureLevel;
  readonly peers: () => ReadonlyMap<NodeId, PeerStatus>;
}

/**
 * Keeps the cluster map up to date. It writes the first map of a new cluster, and it corrects the
 * addresses of this node, so a container that restarts with a new address needs no manual change.
 * It also records whether this node has continuous backup.
 * It never replaces the record of another instance: only an admission does that.
 *
 * If the map's level is too low to serve, it raises that level before anything else.
 * On the leader of the meta shard, it also gives new nodes a replica of the meta shard, and raises
 * the feature level of the cluster when every node supports a higher one.
 */
export class MapUpdater {
  readonly #options: MapUpdaterOptions;
  readonly #refusals: LastingFailures;
  #isBusy = false;
  #hasReportedLevel = false;
  /**
   * The last map in which the entry for this node was found correct. It need not be checked again,
   * because map objects never change, and the addresses of this node change only with a restart.
   */
  #checkedMap: ClusterMap | null = null;

  constructor(options: MapUpdaterOptions) {
    this.#options = options;
    this.#refusals = new LastingFailures(options);
  }

  /** Updates the cluster map if it is stale. Call periodically: the next call retries a failure. */
  check(): void {
    const command = this.#isBusy ? null : this.#nextCommand();
    if (command === null) {
      return;
    }
    this.#isBusy = true;
    this.#propose(command)
      .catch((error: unknown) => {
        this.#options.log.debug(
          { error },
          "this node could not update its entry in the cluster map yet",
        );
      })
      .finally(() => {
        this.#isBusy = false;
      });
  }

  #nextCommand(): MapCommand | null {
    const { map, foundingMap, leadsMeta } = this.#options;
    const current = map();
    if (current === null) {
      const first = leadsMeta() ? foundingMap() : null;
      return first === null ? null : { type: "found", map: first };
    }
    if (current.featureLevel < lowestServedLevel) {
      this.#reportLevel(current);
      return { ...raiseToServedLevel, ifEpoch: current.epoch };
    }
    return this.#raiseLevel(current) ?? this.#ownChange(current) ?? this.#addMetaLearners(current);
  }

  #reportLevel({ featureLevel }: ClusterMap): void {
    if (!this.#hasReportedLevel) {
      this.#hasReportedLevel = true;
      this.#options.log.info(
        { featureLevel },
        `raising the feature level to ${lowestServedLevel} before this node serves; that needs a majority of shard 0`,
      );
    }
  }

  /**
   * Returns the command that gives every active or running node a replica of the meta shard, or
   * null. A node needs this replica to read the cluster map. The new replicas are learners.
   */
  #addMetaLearners(current: ClusterMap): MapCommand | null {
    const meta = current.shards.find(({ id }) => id === metaShard);
    if (meta === undefined || !this.#options.leadsMeta()) {
      return null;
    }
    const { id, voters, learners } = meta;
    const holders = new Set([...voters, ...learners]);
    // The removal of a node takes its replica away after it has stopped.
    const needsMap = (node: NodeRecord): boolean =>
      node.state === "active" ||
      (node.state === "draining" && this.#options.peers().get(node.id)?.isConnected === true);
    const missing = current.nodes.filter((node) => !holders.has(node.id) && needsMap(node));
    const replicas = [{ id, voters, learners: [...learners, ...missing.map((node) => node.id)] }];
    return missing.length === 0
      ? null
      : { type: "change", change: { type: "setReplicas", replicas }, ifEpoch: current.epoch };
  }

  #ownChange(current: ClusterMap): MapCommand | null {
    if (current === this.#checkedMap) {
      return null;
    }
    const wanted = this.#options.own();
    const known = current.nodes.find((node) => node.id === wanted.id);
    if (known === undefined || known.instanceId !== wanted.instanceId) {
      return null;
    }
    // A further process that is started by hand is still beside its process 1.
    const kept = firstProcessOf(known, current.nodes) === null ? undefined : known.machine;
    const node = onMachine({ ...known, ...wanted }, wanted.machine ?? kept);
    const change: MapChange | null = isSame(known, node)
      ? this.#archiverChange(current, known.id)
      : { type: "putNode", node };
    this.#checkedMap = change === null ? current : null;
    return change && { type: "change", change, ifEpoch: current.epoch };
  }

  #archiverChange({ archivers }: ClusterMap, id: NodeId): MapChange | null {
    const { archiver } = this.#options;
    const known = archivers?.find((each) => each.id === id) ?? null;
    if (isDeepStrictEqual(known, archiver)) {
      return null;
    }
    return archiver ? { type: "putArchiver", archiver } : { type: "removeArchiver", id };
  }

  /**
   * Returns the command that raises the feature level to the highest level that all nodes support,
   * or null. A node without a connection holds the level back, because it may return with the
   * previous release. `ifEpoch` makes the change fail if a node was added meanwhile.
   */
  #raiseLevel(current: ClusterMap): MapCommand | null {
    const { ownLevel, own, peers, leadsMeta } = this.#options;
    if (ownLevel <= current.featureLevel || !leadsMeta()) {
      return null;
    }
    const statuses = peers();
    const others = current.nodes.filter(({ id, state }) => id !== own().id && state !== "dead");
    const levels = others.map(({ id }) => statuses.get(id)?.featureLevel ?? lowestServedLevel);
    const featureLevel = Math.min(ownLevel, ...levels);
    return featureLevel > current.featureLevel
      ? {
          type: "change",
          change: { type: "raiseFeatureLevel", featureLevel },
          ifEpoch: current.epoch,
        }
      : null;
  }

  async #propose(command: MapCommand): Promise<void> {
    const outcome = await this.#options.meta.propose(command);
    if (outcome.type === "refused") {
      const { reason } = outcome;
      this.#refusals.failed("update", { reason }, "the cluster map refused an update by this node");
    } else {
      this.#refusals.succeeded("update");
    }
  }
}

function isSame(known: NodeRecord, wanted: Omit<NodeRecord, "state">): boolean {
  return (
    known.peerAddress === wanted.peerAddress &&
    known.httpAddress === wanted.httpAddress &&
    known.zone === wanted.zone &&
    known.machine === wanted.machine
  );
}
