import type { NodeId } from "../../../cluster/types.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import type { NodeLoad } from "../../base/api/node-load.ts";
import { schemeOf } from "../../base/config/access.ts";
import type { ClusterNode } from "../../node/cluster-node.ts";
import { EtcdListener } from "./listener.ts";
import type { MemberView } from "./members.ts";
import type { EtcdParts } from "./parts.ts";
import { PendingCalls } from "./port-call.ts";

/** The parts that belong to the process, not to the member of the cluster. */
export type ProcessParts = Pick<
  EtcdParts,
  "config" | "log" | "certificate" | "audit" | "instruments" | "probesOf"
>;

/** All ports of a node for clients of etcd. */
export class EtcdServer {
  readonly #own: ProcessParts;
  readonly #listeners: readonly EtcdListener[];

  constructor(node: ClusterNode, own: ProcessParts) {
    const { namespaces, keyspace, access, budget } = node;
    const view = viewOf(node, own.config.nodeId);
    const pendingCalls = new PendingCalls(own.config);
    const parts = { ...own, namespaces, keyspace, access, budget, pendingCalls, view };
    this.#own = own;
    this.#listeners = own.config.etcdListen.map((port) => new EtcdListener(parts, port));
  }

  /** The addresses of the ports. Other nodes get them together with the load of this node. */
  get announced(): Pick<NodeLoad, "etcd"> {
    return { etcd: this.#listeners.map(({ namespace, address }) => ({ namespace, address })) };
  }

  /** Starts to listen. Rejects if a port is in use. */
  async start(): Promise<void> {
    const { log, config } = this.#own;
    for (const listener of this.#listeners) {
      await listener.start();
      const url = `${schemeOf(config)}://${listener.address}`;
      log.info({ namespace: listener.namespace, url }, "serving clients of etcd");
    }
  }

  /** Ends all streams, and waits up to `timeoutMs` for the other calls. */
  async stop(timeoutMs: number): Promise<void> {
    await Promise.all(this.#listeners.map((listener) => listener.stop(timeoutMs)));
  }
}

function viewOf(node: ClusterNode, nodeId: NodeId): MemberView {
  return {
    nodeId,
    map: () => node.meta.newestMap,
    isClosed: node.meta.isClosed,
    isRestoring: () => isRestoring(node.meta.restore),
    // The protocol of etcd has no halted state, so a halted namespace is shown as leaderless.
    leaderOf: (shard) => (node.majorities.haltOf(shard) === null ? node.leaderOf(shard) : null),
    termOf: (shard) => node.leaders.term(shard),
    indexesOf: (shard) => {
      const raft = node.multiRaft.replica(shard)?.raft;
      return raft ? { committed: raft.commitIndex, applied: raft.appliedIndex } : null;
    },
    addressesOf: async (namespace) => {
      const addresses = new Map<NodeId, string>();
      for (const [id, load] of await node.loads.all()) {
        const port = load?.etcd?.find((each) => each.namespace === namespace);
        if (port !== undefined) {
          addresses.set(id, port.address);
        }
      }
      return addresses;
    },
  };
}
