import { type NodeId } from "../../cluster/types.ts";
import {
  decodeLoad,
  encodeLoad,
  type NodeLoad,
  type ShardSize,
  type UserUsage,
} from "../base/api/node-load.ts";
import type { PeerCall, PeerCalls } from "./peer-calls.ts";

interface NodeLoadsOptions {
  readonly nodeId: NodeId;
  readonly peers: PeerCalls;
  readonly own: (withReport: boolean) => NodeLoad;
  /** Returns the sizes of the replicas of this node, as far as they are counted. */
  readonly sizes?: () => readonly ShardSize[];
  readonly usage?: () => readonly UserUsage[];
  /** Returns all nodes of the cluster map, also this one. */
  readonly members: () => readonly NodeId[];
  readonly isConnected: (node: NodeId) => boolean;
  readonly clock: () => number;
}

/** Maximum time to wait for the load of a connected node. Only a very busy node takes longer. */
const answerTimeoutMs = 1000;
/** Callers within this time share one answer, so that many readers cost as much as one. */
const sharedForMs = 250;

/** The addition to the load that a caller wants: none, the health report (true), sizes or usage. */
type Addition = boolean | "sizes" | "usage";

/** The additions that a request names by one byte, which is their position plus 1. */
const namedAdditions = ["sizes", "usage"] as const;

/** Asks a node for its load. */
const loadCall: PeerCall<Addition, NodeLoad> = {
  kind: "load",
  request: {
    encode: (addition) =>
      typeof addition === "string"
        ? Uint8Array.of(namedAdditions.indexOf(addition) + 1)
        : new Uint8Array(Number(addition)),
    decode: (it) => namedAdditions[(it[0] ?? 0) - 1] ?? it.length > 0,
  },
  answer: { encode: encodeLoad, decode: decodeLoad },
};

/** Asks the nodes of the cluster for their load. Sends requests only when it is called. */
export class NodeLoads {
  readonly #options: NodeLoadsOptions;
  /** The last round with each addition. */
  readonly #last = new Map<
    Addition,
    { readonly atMs: number; readonly loads: Promise<LoadByNode> }
  >();

  constructor(options: NodeLoadsOptions) {
    this.#options = options;
    options.peers.serve(loadCall, (addition) => this.own(addition));
  }

  own(addition: Addition = false): NodeLoad {
    const { own, sizes, usage } = this.#options;
    if (addition === "usage") {
      return { ...own(false), usage: usage?.() ?? [] };
    }
    return addition === "sizes" ? { ...own(false), sizes: sizes?.() ?? [] } : own(addition);
  }

  /** Returns the size of each shard that a node has counted, that of its leader if possible. */
  async sizes(): Promise<ReadonlyMap<number, ShardSize>> {
    const all = [...(await this.all("sizes")).values()].flatMap((load) => load?.sizes ?? []);
    const leadersLast = all.toSorted((a, b) => Number(a.isLeader) - Number(b.isLeader));
    return new Map(leadersLast.map((size) => [size.shard, size]));
  }

  /** Returns the load of each node, or null for a node that did not answer. Never rejects. */
  all(addition: Addition = false): Promise<LoadByNode> {
    const nowMs = this.#options.clock();
    let last = this.#last.get(addition);
    if (last === undefined || nowMs - last.atMs >= sharedForMs) {
      last = { atMs: nowMs, loads: this.#ask(addition) };
      this.#last.set(addition, last);
    }
    return last.loads;
  }

  async #ask(addition: Addition): Promise<LoadByNode> {
    const members = this.#options.members();
    const loads = await Promise.all(members.map((node) => this.of(node, addition)));
    return new Map(members.map((node, at) => [node, loads[at] ?? null]));
  }

  /** Returns the load of one node, or null if it did not answer. Never rejects. */
  async of(node: NodeId, addition: Addition = false): Promise<NodeLoad | null> {
    const { nodeId, peers, isConnected } = this.#options;
    if (node === nodeId) {
      return this.own(addition !== true && addition);
    }
    if (!isConnected(node)) {
      return null;
    }
    return peers.ask(loadCall, node, addition, { timeoutMs: answerTimeoutMs });
  }
}

/** The load of each node, or null if it is not known. */
export type LoadByNode = ReadonlyMap<NodeId, NodeLoad | null>;
