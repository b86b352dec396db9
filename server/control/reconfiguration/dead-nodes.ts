import type { ClusterMap, NodeRecord, NodeState } from "../../../cluster/sharding/cluster-map.ts";
import {
  isActive,
  type Reconfiguration,
  reconfigurationLimits,
  newReconfiguration,
  nextId,
} from "../../../cluster/sharding/reconfiguration.ts";
import { machineOf } from "../../../cluster/sharding/machines.ts";
import { isReader } from "../../../cluster/sharding/readers.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { MapCommand } from "../../../storage/commands/meta-commands.ts";
import type { GroupReports } from "./replicas/group-reports.ts";
import { storing } from "./replicas/move-steps.ts";

interface DeadNodeDetectorOptions {
  readonly nodeId: NodeId;
  readonly clock: () => number;
  readonly isConnected: (id: NodeId) => boolean;
  readonly leadsMeta: () => boolean;
  /** Time without a connection to a node after which its replicas are replaced. */
  readonly replaceAfterMs: number;
}

/**
 * Notices on the leader of the meta shard that a node is dead, or that a dead node has returned.
 *
 * All times count from the moment at which this node became the leader. So a new leader gives every
 * node the full time, and no clocks are compared.
 */
export class DeadNodeDetector {
  readonly #options: DeadNodeDetectorOptions;
  /** Time of the last connection to each node. Empty while this node does not lead. */
  readonly #heardMs = new Map<NodeId, number>();
  /** The most bytes that each node has checked at a start since its last connection. */
  readonly #checkedBytes = new Map<NodeId, number>();
  /** Nodes other than readers that are dead according to the cluster map. */
  readonly #dead = new Set<NodeId>();
  /** When the latest node was declared dead, and its machine. */
  #declared = { atMs: -Infinity, machine: "" };

  constructor(options: DeadNodeDetectorOptions) {
    this.#options = options;
  }

  /** Updates the times. Must be called with each tick. */
  tick(map: ClusterMap | null): void {
    const { clock, isConnected, leadsMeta } = this.#options;
    if (!leadsMeta()) {
      this.#heardMs.clear();
      this.#checkedBytes.clear();
      return;
    }
    const nowMs = clock();
    for (const node of map?.nodes ?? []) {
      const { id, state } = node;
      if (!this.#heardMs.has(id) || isConnected(id)) {
        this.#heardMs.set(id, nowMs);
        this.#checkedBytes.delete(id);
      }
      if (state !== "dead" || isReader(node)) {
        this.#dead.delete(id);
      } else if (!this.#dead.has(id)) {
        this.#dead.add(id);
        this.#declared = { atMs: nowMs, machine: machineOf(node) };
      }
    }
  }

  /**
   * Records the progress of a node that checks its data directory. Only a new maximum counts as a
   * sign of life. So a node is still replaced if its disk hangs, or if it fails after each check.
   */
  checking(id: NodeId, checkedBytes: number): void {
    if (checkedBytes > (this.#checkedBytes.get(id) ?? 0)) {
      this.#checkedBytes.set(id, checkedBytes);
      this.#heardMs.set(id, this.#options.clock());
    }
  }

  /** Returns the time since the last sign of life from a node. 0 while it is connected. */
  ofNode(id: NodeId): number {
    const { nodeId, clock, isConnected } = this.#options;
    return id === nodeId || isConnected(id)
      ? 0
      : Math.max(1, clock() - (this.#heardMs.get(id) ?? clock()));
  }

  /** Returns whether a node may be dead, or a dead node is connected. */
  hasNews(map: ClusterMap, reconfigurations: readonly Reconfiguration[]): boolean {
    return map.nodes.some((node) => this.#isSilent(node, reconfigurations) || this.#isBack(node));
  }

  /**
   * Returns the command that declares a node dead and replaces its replicas, or that makes a dead
   * node active again after its return. Returns null if neither is due.
   *
   * A node is dead only if no leader of any group receives messages from it. `replaceAfterMs` must
   * pass before another node is declared dead: if several nodes disconnect at once, the usual cause
   * is the network. But the nodes of a machine that is silent as a whole count as one failure. A
   * reader needs neither condition, because no replica moves when it is dead.
   */
  nextChange(
    map: ClusterMap,
    reconfigurations: readonly Reconfiguration[],
    reports: GroupReports,
  ): MapCommand | null {
    const back = map.nodes.find((node) => this.#isBack(node));
    if (back !== undefined) {
      return this.#reactivate(back, map, reconfigurations);
    }
    // An operator may have drained or undrained the node while it was dead.
    const needless = reconfigurations.find(
      ({ kind, state, node }) =>
        kind === "replace" && state === "running" && node !== null && this.ofNode(node) === 0,
    );
    if (needless !== undefined) {
      return storing({ ...needless, state: "cancelling" }, map);
    }
    const silent = map.nodes.filter((node) => this.#isSilent(node, reconfigurations));
    const reader = silent.find(isReader);
    if (reader !== undefined) {
      return { type: "change", change: withState(reader, "dead"), ifEpoch: map.epoch };
    }
    const dead = silent.find((node) => !reports.isHeard(node.id) && !this.#mustPause(node, map));
    const isFull = reconfigurations.filter(isActive).length >= reconfigurationLimits.active;
    if (dead === undefined || isFull) {
      return null;
    }
    const change = withState(dead, "dead");
    const isLeaving = reconfigurations.some((it) => it.state === "running" && it.node === dead.id);
    return isLeaving
      ? { type: "change", change, ifEpoch: map.epoch }
      : storing(newReconfiguration(nextId(reconfigurations), "replace", dead.id, []), map, change);
  }

  #mustPause(node: NodeRecord, { nodes }: ClusterMap): boolean {
    const { clock, replaceAfterMs } = this.#options;
    const { atMs, machine } = this.#declared;
    const isSameFailure =
      machineOf(node) === machine &&
      nodes.every((other) => machineOf(other) !== machine || this.ofNode(other.id) > 0);
    return !isSameFailure && clock() - atMs < replaceAfterMs;
  }

  /** Makes a dead node active again, and cancels the replacement of its replicas. */
  #reactivate(
    node: NodeRecord,
    map: ClusterMap,
    reconfigurations: readonly Reconfiguration[],
  ): MapCommand {
    const own = reconfigurations.filter((it) => it.state === "running" && it.node === node.id);
    const isLeaving = own.some(({ kind }) => kind !== "replace");
    const change = withState(node, isLeaving ? "draining" : "active");
    const replacement = own.find(({ kind }) => kind === "replace");
    return replacement === undefined
      ? { type: "change", change, ifEpoch: map.epoch }
      : storing({ ...replacement, state: "cancelling" }, map, change);
  }

  /**
   * Returns whether a node has been away for too long. A drained node never is: its drain moves its
   * replicas anyway, and only its state records that it must stay empty when it returns.
   */
  #isSilent(node: NodeRecord, reconfigurations: readonly Reconfiguration[]): boolean {
    const { id, state } = node;
    const isRemoved = (it: Reconfiguration): boolean =>
      it.kind === "remove" && it.state === "running" && it.node === id;
    const mayDie =
      state === "active" ||
      (state === "draining" && !isReader(node) && reconfigurations.some(isRemoved));
    return mayDie && this.ofNode(id) > this.#options.replaceAfterMs;
  }

  #isBack({ id, state }: NodeRecord): boolean {
    return state === "dead" && this.ofNode(id) === 0;
  }
}

/** Returns the change of the map that sets the state of a node. */
export function withState(
  node: NodeRecord,
  state: NodeState,
): { readonly type: "putNode"; readonly node: NodeRecord } {
  return { type: "putNode", node: { ...node, state } };
}
