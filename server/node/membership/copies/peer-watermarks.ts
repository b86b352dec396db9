import type {
  Watermark,
  Hello,
  ProcessStart,
} from "../../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../../cluster/types.ts";
import type { Watermarks } from "../../../../storage/directory/watermarks.ts";
import type { NodeCore } from "../../../routing/node-core.ts";

/** Number of peers above which the watermarks of removed nodes are forgotten. */
const seenMax = 256;

/** Records the latest watermark of each peer, with which the peer can detect its own rollback. */
export class PeerWatermarks {
  readonly #core: NodeCore;
  readonly #watermarks: Watermarks;
  /** The start of each peer that this process has been connected to. */
  readonly #starts = new Map<NodeId, ProcessStart>();

  constructor(core: NodeCore, watermarks: Watermarks) {
    this.#core = core;
    this.#watermarks = watermarks;
    core.signals
      .on("connected", (peer, start) => this.#starts.set(peer, start))
      .on("heard", (peer, turn) => this.#recordTurn(peer, turn))
      .on("map", (map) => this.#forgetOthers(map));
  }

  /** Returns the latest watermark at which this directory has seen a peer. */
  of(peer: NodeId): Watermark | undefined {
    return this.#watermarks.seen.get(peer);
  }

  /** Returns whether this process has been connected to a peer. */
  hasMet(peer: NodeId): boolean {
    return this.#starts.has(peer);
  }

  /** Returns whether a different process is already connected under the sender's node id. */
  isDouble({ nodeId, incarnation }: Hello): boolean {
    const isReachable = this.#core.replicas.multiRaft.peers.isReachable(nodeId);
    return isReachable && this.#starts.get(nodeId)?.incarnation !== incarnation;
  }

  #recordTurn(peer: NodeId, turn: number | undefined): void {
    const start = this.#starts.get(peer);
    const seen = this.#watermarks.seen.get(peer);
    if (start === undefined || turn === undefined) {
      return;
    }
    const isSameStart =
      seen?.incarnation === start.incarnation &&
      seen.rewinds === start.rewinds &&
      seen.instanceId === start.instanceId;
    if (!isSameStart || turn > seen.turn) {
      this.#watermarks.note(peer, { ...start, turn });
    }
  }

  /**
   * Forgets removed nodes, but only when they are many: a replica that catches up also passes old
   * maps, which lack present nodes.
   */
  #forgetOthers({ nodes }: ClusterMap): void {
    if (this.#watermarks.seen.size > seenMax) {
      [...this.#watermarks.seen.keys()]
        .filter((peer) => !nodes.some(({ id }) => id === peer))
        .forEach((peer) => this.#watermarks.note(peer, null));
    }
  }
}
