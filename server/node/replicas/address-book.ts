import type { Peer } from "../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId } from "../../../cluster/types.ts";

/**
 * Peer addresses of the other nodes. Addresses are hints, because nodes may move while this node is
 * down. So each node can have several addresses: from the cluster map, from the settings, and from
 * a member of the cluster.
 */
export class AddressBook {
  readonly #configured: ReadonlyMap<NodeId, string>;
  readonly #onPeers: (peers: readonly Peer[]) => void;
  /** Addresses that members of the cluster have sent. */
  #learned: ReadonlyMap<NodeId, string> = new Map();
  #map: ClusterMap | null = null;
  #isOpen = false;

  /** `onPeers` receives the nodes to which this node connects, with their addresses. */
  constructor(configured: ReadonlyMap<NodeId, string>, onPeers: (peers: readonly Peer[]) => void) {
    this.#configured = configured;
    this.#onPeers = onPeers;
  }

  /** Ids of all nodes of which an address is known. */
  get known(): readonly NodeId[] {
    const mapped = this.#map?.nodes.map(({ id }) => id) ?? [];
    return [...new Set([...mapped, ...this.#configured.keys(), ...this.#learned.keys()])];
  }

  /** Connects to the nodes of a new cluster map. */
  follow(map: ClusterMap): void {
    this.#map = map;
    this.connect();
  }

  /**
   * Adds the addresses that a member of this node's cluster has sent. If this node has already
   * begun to connect, it uses the addresses at once.
   */
  learn(members: ReadonlyMap<NodeId, string>): void {
    const isNews = [...members].some(([id, address]) => this.#learned.get(id) !== address);
    if (isNews) {
      this.#learned = members;
      this.reconnect();
    }
  }

  /** Adds the address of a member that has called this node. */
  meet(id: NodeId, address: string): void {
    this.learn(new Map(this.#learned).set(id, address));
  }

  /** Checks all peers again and dials the missing ones, if this node has begun to connect. */
  reconnect(): void {
    if (this.#isOpen) {
      this.connect();
    }
  }

  /** Connects to the nodes of the cluster map, or to all known nodes if there is no map yet. */
  connect(): void {
    this.#isOpen = true;
    const mapped = this.#map?.nodes.map(({ id, peerAddress }) => [id, peerAddress] as const);
    const places = mapped ?? [...this.#learned, ...this.#configured];
    const peers = [...new Map(places)].map(([id, address]) => {
      const others = new Set([this.#configured.get(id), this.#learned.get(id)]);
      const otherAddresses = [...others].filter((each) => each !== undefined && each !== address);
      return { id, address, otherAddresses: otherAddresses as readonly string[] };
    });
    this.#onPeers(peers);
  }
}
