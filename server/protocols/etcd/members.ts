import { hash } from "node:crypto";
import type { ClusterMap } from "../../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ResponseHeader, Int64 } from "./messages.ts";

/** This node's knowledge of its cluster. */
export interface MemberView {
  readonly nodeId: NodeId;
  map(): ClusterMap | null;
  /** Returns whether the cluster is closed, because another one takes over. */
  isClosed(): boolean;
  /** Returns whether the cluster is a standby, or is being restored. */
  isRestoring(): boolean;
  leaderOf(shard: ShardId): NodeId | null;
  /** Returns the newest term of a shard that this node knows. */
  termOf(shard: ShardId): number;
  /** Returns the indexes of this node's replica, or null if it has none. */
  indexesOf(shard: ShardId): { readonly committed: number; readonly applied: number } | null;
  /** Resolves to the `host:port` at which each other node serves a namespace. */
  addressesOf(namespace: string): Promise<ReadonlyMap<NodeId, string>>;
}

/** Returns the number under which clients know a node or a namespace. It is never 0. */
export function idOf(name: string): Int64 {
  const digest = hash("sha256", name, "buffer");
  return { low: digest.readInt32BE(0) | 1, high: digest.readUInt32BE(4) >>> 1 };
}

/** Describes a namespace as a cluster of etcd, whose members are the nodes. */
export class EtcdMembers {
  readonly view: MemberView;
  readonly ownId: Int64;
  readonly #scheme: string;
  #named: { readonly shard: ShardId; readonly id: Int64 } | null = null;

  constructor(view: MemberView, scheme: string) {
    this.view = view;
    this.ownId = idOf(view.nodeId);
    this.#scheme = scheme;
  }

  /** Returns the header of an answer. A namespace that is created again has another cluster id. */
  header(shard: ShardId, revision: number): ResponseHeader {
    if (this.#named?.shard !== shard) {
      this.#named = { shard, id: idOf(`${this.view.map()?.clusterId}/${shard}`) };
    }
    const raft_term = this.view.termOf(shard);
    return { cluster_id: this.#named.id, member_id: this.ownId, revision, raft_term };
  }

  /** Returns this node alone, at an address that the client knows already. */
  alone(address: string): readonly object[] {
    return [{ ID: this.ownId, name: "flotilla", clientURLs: [`${this.#scheme}://${address}`] }];
  }

  /** Returns the nodes that serve a namespace. This node does so at `ownAddress`. */
  async list(namespace: string, ownAddress: string): Promise<readonly object[]> {
    const others = await this.view.addressesOf(namespace);
    return (this.view.map()?.nodes ?? []).flatMap(({ id, peerAddress }) => {
      const address = id === this.view.nodeId ? ownAddress : others.get(id);
      const peerURLs = [`${this.#scheme}://${peerAddress}`];
      const clientURLs = [`${this.#scheme}://${address}`];
      return address === undefined ? [] : [{ ID: idOf(id), name: id, peerURLs, clientURLs }];
    });
  }
}
