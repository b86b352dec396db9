import type { NodeId } from "../../types.ts";
import type { GroupsHost } from "./groups-host.ts";

/** The changes that a tick has found. */
export interface SilenceChanges {
  /** The peers that have fallen silent since the last tick. */
  readonly fallen: readonly NodeId[];
  /** Whether a reader that was silent has been heard again. */
  readonly isReaderBack: boolean;
}

/** Counts the ticks, and finds the peers from which nothing has arrived for `silentPeerTicks`. */
export class SilentPeers {
  readonly #host: Pick<GroupsHost, "options" | "peers">;
  #silent = new Set<NodeId>();
  #now = 0;

  constructor(host: Pick<GroupsHost, "options" | "peers">) {
    this.#host = host;
  }

  /** Number of ticks since the start. A pause of this process counts as one tick. */
  get now(): number {
    return this.#now;
  }

  /** Returns whether a peer was silent at the last tick. */
  wasSilent(peer: NodeId): boolean {
    return this.#silent.has(peer);
  }

  /** Returns whether a peer was silent at the last tick, and nothing has arrived since then. */
  isSilent(peer: NodeId): boolean {
    const { peers, options } = this.#host;
    const { silentPeerTicks } = options.limits;
    return this.#silent.has(peer) && peers.isSilent(peer, this.#now, silentPeerTicks);
  }

  /** Advances time, and reports silent peers to the transport and as events. */
  tick(elapsedTicks: number): SilenceChanges {
    const { peers, options } = this.#host;
    // A pause of this process says nothing about its peers: their frames have not been handled yet.
    this.#now += elapsedTicks > 2 ? 1 : elapsedTicks;
    const silent = new Set<NodeId>();
    for (const id of peers.ids) {
      if (peers.isSilent(id, this.#now, options.limits.silentPeerTicks)) {
        silent.add(id);
        options.transport.suspect?.(id);
      }
    }
    const fallen = [...silent].filter((id) => !this.#silent.has(id));
    const isReaderBack = [...this.#silent].some((id) => !silent.has(id) && peers.isReader(id));
    this.#silent = silent;
    for (const peer of fallen) {
      if (peers.isConnected(peer)) {
        options.events.onPeerSilent(peer);
      }
    }
    return { fallen, isReaderBack };
  }
}
