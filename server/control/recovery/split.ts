import type { Hello, HelloResponse } from "../../../cluster/multiraft/interfaces/transport.ts";
import { bannedId, isBanned } from "../../../cluster/sharding/ban.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { ClusterEvent } from "../../base/api/events.ts";
import type { Log } from "../../base/runtime/log.ts";

/** The dependencies of `Split`. */
export interface SplitOptions {
  readonly hello: () => Hello;
  readonly map: () => ClusterMap | null;
  /** Returns the largest revision that this node knows to be committed. */
  readonly floor: () => number;
  readonly isReachable: (id: NodeId) => boolean;
  readonly log: Log;
  readonly onEvent: (event: ClusterEvent) => void;
  readonly clock: () => number;
}

/** Interval at which a split is reported again. */
const reminderMs = 60_000;

/**
 * Decides whether this node obeys a ban. A recovery cannot tell lost nodes from nodes behind a
 * partition. If the banned nodes were in fact running, and have committed writes without the
 * survivors, the cluster is **split**: each side has acknowledged writes that the other lacks. Then
 * both sides continue and refuse each other, until the operator chooses one.
 *
 * The evidence is kept in memory only. So nodes that were really down obey the ban when they
 * return, even if they form a majority.
 */
export class Split {
  readonly #options: SplitOptions;
  /** For each peer, the floor at its last frame. */
  readonly #floors = new Map<NodeId, number>();
  /** Nodes that this side has left behind, as another node of this side has confirmed. */
  readonly #confirmed = new Set<NodeId>();
  #isRunning = false;
  #reportedMs = -Infinity;
  #otherSide: readonly NodeId[] = [];

  constructor(options: SplitOptions) {
    this.#options = options;
  }

  /** Notes that this node has entered its cluster. */
  start(): void {
    this.#isRunning = true;
  }

  /** The nodes on the other side of a split, at the last call of `ownSide`. */
  get otherSide(): readonly NodeId[] {
    return this.#otherSide;
  }

  /** Must be called with each frame of a peer. */
  heard(peer: NodeId): void {
    this.#floors.set(peer, this.#options.floor());
    this.#confirmed.delete(peer);
  }

  /** Returns the nodes without which this side has committed writes or has been recovered. */
  leftBehind(): readonly NodeId[] {
    const { map, floor, isReachable } = this.#options;
    const hasMissedWrites = (id: NodeId): boolean =>
      !isReachable(id) && floor() > (this.#floors.get(id) ?? Infinity);
    return (map()?.nodes ?? [])
      .filter(
        (node) =>
          (this.#isRunning && isBanned(node)) ||
          this.#confirmed.has(node.id) ||
          hasMissedWrites(node.id),
      )
      .map(({ id }) => id);
  }

  /** Returns whether the node that gave this answer has banned this node. */
  readonly bansThisNode = ({ record }: HelloResponse): boolean =>
    record?.instanceId === bannedId(this.#options.hello().instanceId);

  /**
   * Returns the answers of other nodes without those from the other side of a split, and
   * reports the split. An answer with a ban remains if this node must obey it.
   */
  ownSide(responses: readonly HelloResponse[]): readonly HelloResponse[] {
    const { nodeId, instanceId } = this.#options.hello();
    const banning = responses.filter(this.bansThisNode);
    const known = new Set([
      ...this.leftBehind(),
      ...responses
        .filter(({ record }) => record?.instanceId === instanceId)
        .flatMap(({ leftBehind = [] }) => leftBehind),
    ]);
    if (!banning.every(({ hello }) => known.has(hello.nodeId))) {
      return responses;
    }
    banning.forEach(({ hello }) => this.#confirmed.add(hello.nodeId));
    const recorded = new Set(this.#options.map()?.nodes.map((node) => node.instanceId));
    const others = responses.filter(
      (response) =>
        banning.includes(response) ||
        (recorded.has(bannedId(response.hello.instanceId)) &&
          response.leftBehind?.includes(nodeId) === true),
    );
    this.#otherSide = others.map(({ hello }) => hello.nodeId).sort();
    if (others.length > 0) {
      this.#report(this.#otherSide);
    }
    return responses.filter((response) => !others.includes(response));
  }

  #report(nodes: readonly NodeId[]): void {
    const { hello, clock, log, onEvent } = this.#options;
    if (clock() - this.#reportedMs < reminderMs) {
      return;
    }
    this.#reportedMs = clock();
    const detail =
      `the cluster is split by a recovery (flotilla recover apply): the side of ${hello().nodeId} and ` +
      `the side of ${nodes.join(", ")} both run, with different data. Choose one side, and send all clients there. ` +
      "Save the keys of the other side with `flotilla export`, and stop all of its nodes. " +
      "Then move their data directories aside, and start them with empty ones";
    log.error({ nodes }, detail);
    onEvent({ kind: "cluster_split", detail });
  }
}
