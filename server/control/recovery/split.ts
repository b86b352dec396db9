import type { HelloResponse } from "../../../cluster/multiraft/interfaces/transport.ts";
import { bannedId, isBanned } from "../../../cluster/sharding/ban.ts";
import type { NodeId } from "../../../cluster/types.ts";
import type { NodeCore } from "../../routing/node-core.ts";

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
  readonly #core: NodeCore;
  /** For each peer, the highest committed revision that this node knew at the peer's last frame. */
  readonly #floors = new Map<NodeId, number>();
  /** Nodes that this side has left behind, as another node of this side has confirmed. */
  readonly #confirmed = new Set<NodeId>();
  #isRunning = false;
  #reportedMs = -Infinity;
  #otherSide: readonly NodeId[] = [];

  constructor(core: NodeCore) {
    this.#core = core;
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
    this.#floors.set(peer, this.#core.replicas.multiRaft.floor);
    this.#confirmed.delete(peer);
  }

  /** Returns the nodes without which this side has committed writes or has been recovered. */
  leftBehind(): readonly NodeId[] {
    const { multiRaft } = this.#core.replicas;
    const hasMissedWrites = (id: NodeId): boolean =>
      !multiRaft.peers.isReachable(id) && multiRaft.floor > (this.#floors.get(id) ?? Infinity);
    return (this.#core.meta.map?.nodes ?? [])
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
    record?.instanceId === bannedId(this.#core.env.instanceId);

  /**
   * Returns the answers of other nodes without those from the other side of a split, and
   * reports the split. An answer with a ban remains if this node must obey it.
   */
  ownSide(responses: readonly HelloResponse[]): readonly HelloResponse[] {
    const { nodeId, instanceId } = this.#core.env;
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
    const recorded = new Set(this.#core.meta.map?.nodes.map((node) => node.instanceId));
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
    const { nodeId, clock, log, onEvent } = this.#core.env;
    if (clock() - this.#reportedMs < reminderMs) {
      return;
    }
    this.#reportedMs = clock();
    const detail =
      `the cluster is split by a recovery (flotilla recover apply): the side of ${nodeId} and ` +
      `the side of ${nodes.join(", ")} both run, with different data. Choose one side, and send all clients there. ` +
      "Save the keys of the other side with `flotilla export`, and stop all of its nodes. " +
      "Then move their data directories aside, and start them with empty ones";
    log.error({ nodes }, detail);
    onEvent({ kind: "cluster_split", detail });
  }
}
