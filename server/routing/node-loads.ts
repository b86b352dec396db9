import type { FeatureLevel } from "../../cluster/feature-level.ts";
import { type NodeId } from "../../cluster/types.ts";
import { decodeLoad, encodeLoad, type NodeLoad } from "../base/api/node-load.ts";
import type { PeerCall, PeerCalls } from "./peer-calls.ts";

/** The dependencies of `NodeLoads`. */
export interface NodeLoadsOptions {
  readonly nodeId: NodeId;
  readonly peers: PeerCalls;
  /** Measures the load of this node. */
  readonly own: (withReport: boolean) => NodeLoad;
  /** Returns all nodes of the cluster map, also this one. */
  readonly members: () => readonly NodeId[];
  /** Returns the feature level of a connected node, otherwise null. */
  readonly featureLevelOf: (node: NodeId) => FeatureLevel | null;
  readonly clock: () => number;
}

/** Maximum time to wait for the load of a connected node. Only a very busy node takes longer. */
const patienceMs = 1000;
/** Callers within this time share one answer, so that many readers cost as much as one. */
const sharedForMs = 250;
/** The first feature level at which nodes answer requests for their load. */
const levelWithLoads = 2;

/** Asks a node for its load. A request with a payload also wants its report. */
const loadCall: PeerCall<boolean, NodeLoad> = {
  kind: "load",
  request: {
    encode: (withReport) => new Uint8Array(Number(withReport)),
    decode: (it) => it.length > 0,
  },
  answer: { encode: encodeLoad, decode: decodeLoad },
};

/** Asks the nodes of the cluster for their load. Sends requests only when it is called. */
export class NodeLoads {
  readonly #options: NodeLoadsOptions;
  /** The last round with reports, and the last one without. */
  readonly #last = new Map<
    boolean,
    { readonly atMs: number; readonly loads: Promise<LoadByNode> }
  >();

  constructor(options: NodeLoadsOptions) {
    this.#options = options;
    options.peers.serve(loadCall, options.own);
  }

  /** Measures the load of this node. */
  own(withReport = false): NodeLoad {
    return this.#options.own(withReport);
  }

  /** Returns the load of each node, or null for a node that did not answer. Never rejects. */
  all(withReports = false): Promise<LoadByNode> {
    const nowMs = this.#options.clock();
    let last = this.#last.get(withReports);
    if (last === undefined || nowMs - last.atMs >= sharedForMs) {
      last = { atMs: nowMs, loads: this.#ask(withReports) };
      this.#last.set(withReports, last);
    }
    return last.loads;
  }

  async #ask(withReports: boolean): Promise<LoadByNode> {
    const members = this.#options.members();
    const loads = await Promise.all(members.map((node) => this.of(node, withReports)));
    return new Map(members.map((node, at) => [node, loads[at] ?? null]));
  }

  /** Returns the load of one node, or null if it did not answer. Never rejects. */
  async of(node: NodeId, withReport = false): Promise<NodeLoad | null> {
    const { nodeId, own, peers, featureLevelOf } = this.#options;
    if (node === nodeId) {
      return own(false);
    }
    if ((featureLevelOf(node) ?? 0) < levelWithLoads) {
      return null;
    }
    return peers.ask(loadCall, node, withReport, { timeoutMs: patienceMs });
  }
}

/** The load of each node, or null if it is not known. */
export type LoadByNode = ReadonlyMap<NodeId, NodeLoad | null>;
