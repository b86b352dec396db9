import type { HelloRequest } from "../../../cluster/multiraft/interfaces/transport.ts";
import { isBanned } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap, NodeRecord } from "../../../cluster/sharding/cluster-map.ts";
import type { Reconfiguration } from "../../../cluster/sharding/reconfiguration.ts";
import { onMachine } from "../../../cluster/sharding/machines.ts";
import { NodeId } from "../../../cluster/types.ts";
import type { CensusTaker } from "../../control/recovery/census/census.ts";
import { lastCopyObjection } from "../../control/recovery/census/last-copy.ts";
import { LastingFailures } from "../../base/runtime/lasting-failures.ts";
import type { NodeEnv } from "../../routing/node-core.ts";
import { levelObjection, roleObjection } from "./level-check.ts";
import type { MetaShard } from "../../routing/meta-shard.ts";

interface JoinRequestsOptions extends Pick<NodeEnv, "log" | "clock"> {
  readonly meta: Pick<MetaShard, "propose">;
  readonly map: () => ClusterMap | null;
  readonly reconfigurations: () => readonly Reconfiguration[];
  readonly taker: CensusTaker;
  /** Returns whether this node is connected to the instance that the map records for a node. */
  readonly isConnected: (id: NodeId) => boolean;
  /** Called when the cluster map records a new instance. `isNewNode`: its node id is new, too. */
  readonly onArrival: (id: NodeId, isNewNode: boolean) => void;
}

/**
 * Grace period in which a newly admitted instance does not count as lost, although it has not
 * connected. Otherwise two new processes with one node id could replace each other forever.
 */
const arrivalMs = 5_000;
/** Maximum number of nodes for which this node remembers why they were refused. */
const refusalsMax = 16;

/**
 * Admits nodes with a new data directory: nodes that join the cluster, and nodes that have lost
 * their data. An instance is one data directory of a node. To admit a node, the cluster map records
 * its new instance. If the node had another instance before, the new instance replaces it, and
 * peers refuse the old instance from then on.
 *
 * Replacing an instance is safe even if the old process is alive behind a network partition. The
 * new instance has no log. It neither votes nor acknowledges until its groups have removed the vote
 * of the old instance, made the new instance a learner, and sent it a snapshot.
 *
 * An instance without which a shard has no majority is replaced only if the operator has abandoned
 * it. Otherwise one start without a mounted disk would ban a copy that the shard needs.
 */
export class JoinRequests {
  readonly #options: JoinRequestsOptions;
  readonly #failures: LastingFailures;
  /** Instances whose admission is being proposed. */
  readonly #busy = new Set<string>();
  #map: ClusterMap | null = null;
  /** Instances that the cluster map has recorded in the last `arrivalMs`, with the time. */
  readonly #arriving = new Map<string, number>();
  /** Reasons why instances were refused, oldest first. */
  readonly #refusals = new Map<string, string>();

  constructor(options: JoinRequestsOptions) {
    this.#options = options;
    this.#failures = new LastingFailures(options);
  }

  /** Records which instances are new. Must be called with each new cluster map. */
  follow(map: ClusterMap): void {
    const nowMs = this.#options.clock();
    const known = new Set(this.#map?.nodes.map(({ instanceId }) => instanceId));
    for (const [instanceId, sinceMs] of this.#arriving) {
      if (nowMs - sinceMs > arrivalMs) {
        this.#arriving.delete(instanceId);
      }
    }
    const ids = new Set(this.#map?.nodes.map(({ id }) => id));
    if (this.#map !== null) {
      for (const { id, instanceId } of map.nodes) {
        if (!known.has(instanceId) && !isBanned({ instanceId })) {
          this.#arriving.set(instanceId, nowMs);
          this.#options.onArrival(id, !ids.has(id));
        }
      }
    }
    this.#map = map;
  }

  /**
   * Proposes to record the instance of a node if the node asks for it. Returns at once. The node
   * repeats its request until the cluster map records the instance.
   */
  consider(request: HelloRequest): void {
    const { instanceId } = request.hello;
    const map = this.#options.map();
    const isRecorded = map?.nodes.some((node) => node.instanceId === instanceId) ?? false;
    if (map === null || isRecorded || this.#busy.has(instanceId)) {
      return;
    }
    const replacement = this.#replacement(request, map);
    const isReplacement = replacement !== null;
    const node = isReplacement ? roleObjection(request.hello, replacement) : newcomer(request, map);
    if (typeof node === "string") {
      this.#refuse(instanceId, node);
    } else if (isReplacement || node !== null) {
      const { nodeId: id } = request.hello;
      this.#busy.add(instanceId);
      (node === null ? this.#replace(request, map) : this.#propose(node, map, null))
        .catch((error: unknown) =>
          this.#failures.failed(
            "admit",
            { id, error },
            "a data directory could not be admitted yet",
          ),
        )
        .finally(() => this.#busy.delete(instanceId));
    }
  }

  /** Replaces the recorded instance of a node, unless a shard has no majority without it. */
  async #replace(request: HelloRequest, before: ClusterMap): Promise<void> {
    const { taker, reconfigurations, log } = this.#options;
    const { hello, replaces, abandons } = request;
    const census = await taker.take(before);
    const map = this.#options.map() ?? before;
    const node = this.#replacement(request, map);
    const old = map.nodes.find(({ id }) => id === hello.nodeId);
    if (node === null || old === undefined) {
      return;
    }
    const objection =
      abandons === replaces ? null : lastCopyObjection(old, map, reconfigurations(), census);
    if (objection === null) {
      this.#refusals.delete(hello.instanceId);
      await this.#propose(node, map, replaces);
    } else if (objection !== this.objectionTo(hello.instanceId)) {
      log.warn({ id: old.id }, `not admitting an empty data directory: ${objection}`);
      this.#refuse(hello.instanceId, objection);
    }
  }

  /** Returns why the cluster has refused to add an instance, or null. */
  objectionTo(instanceId: string): string | null {
    return this.#refusals.get(instanceId) ?? null;
  }

  /** Returns the changed record of a node that has lost its data, or null. */
  #replacement({ hello, replaces }: HelloRequest, map: ClusterMap): NodeRecord | null {
    const { nodeId: id, instanceId, peerAddress, httpAddress, zone } = hello;
    const record = map.nodes.find((node) => node.id === id);
    const isLost =
      record?.instanceId === replaces &&
      !this.#options.isConnected(id) &&
      !this.#isArriving(replaces);
    if (record === undefined || !isLost) {
      return null;
    }
    const node = { ...record, instanceId, peerAddress, httpAddress, zone };
    return onMachine(node, hello.machine ?? record.machine);
  }

  #isArriving(instanceId: string): boolean {
    const sinceMs = this.#arriving.get(instanceId) ?? -Infinity;
    return this.#options.clock() - sinceMs < arrivalMs;
  }

  async #propose(node: NodeRecord, map: ClusterMap, replaced: string | null): Promise<void> {
    const { meta, log } = this.#options;
    const { id, instanceId } = node;
    const outcome = await meta.propose({
      type: "change",
      change: { type: "putNode", node },
      // Refuse the change if the cluster map has changed since `map` was read. Otherwise, two
      // nodes could receive the same id, or the last two copies of a shard could both be replaced.
      ifEpoch: map.epoch,
    });
    log.info({ id, instanceId, replaced, outcome }, "admitting a new data directory");
    if (outcome.type === "refused") {
      this.#refuse(instanceId, outcome.reason);
    } else {
      this.#refusals.delete(instanceId);
    }
  }

  #refuse(instanceId: string, reason: string): void {
    const [oldest] = this.#refusals.keys();
    if (oldest !== undefined && this.#refusals.size >= refusalsMax) {
      this.#refusals.delete(oldest);
    }
    this.#refusals.set(instanceId, reason);
  }
}

/**
 * Returns the record of a node that joins the cluster, or the reason against it. Returns null if
 * the node does not ask to join, or if its id is in use.
 */
function newcomer({ hello, joins }: HelloRequest, map: ClusterMap): NodeRecord | string | null {
  // A directory with a cluster id was in a cluster before. If the map does not record it, the node
  // was removed and must not return.
  if (joins === null || hello.clusterId !== null) {
    return null;
  }
  const { instanceId, peerAddress, httpAddress, zone } = hello;
  const id = joins === "unnamed" ? freeId(map) : hello.nodeId;
  if (map.nodes.some((node) => node.id === id)) {
    return null;
  }
  const neighbour = map.nodes.find((node) => node.peerAddress === peerAddress);
  if (neighbour !== undefined) {
    return (
      `the cluster records ${neighbour.id} at the peer address ${peerAddress}: to replace the lost data of ` +
      `${neighbour.id}, start this node with --node-id=${neighbour.id}; otherwise give it another address ` +
      "with --peer-port or --peer-advertise"
    );
  }
  return (
    levelObjection(hello, map.featureLevel) ?? {
      ...onMachine({ id }, hello.machine),
      instanceId,
      peerAddress,
      httpAddress,
      zone,
      state: "active",
      ...(hello.role === "reader" ? { role: hello.role } : {}),
    }
  );
}

/** Returns the id after the largest one of the form `n1`, `n2` and so on, or `n2.3`. */
function freeId(map: ClusterMap): NodeId {
  const numbers = map.nodes.map(({ id }) => Number(/^n(\d{1,9})(\.\d+)?$/.exec(id)?.[1] ?? 0));
  return NodeId(`n${Math.max(0, ...numbers) + 1}`);
}
