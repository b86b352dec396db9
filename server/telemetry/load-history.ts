import type { NodeId } from "../../cluster/types.ts";
import { decodeJson, shape } from "../base/api/json-shape.ts";
import { isWork, type NodeWork, workWithout } from "../base/api/node-load.ts";
import type { NodeCore } from "../routing/node-core.ts";
import { bytesForm, type PeerCall } from "../routing/peer-calls.ts";

/** The operations that a node has answered during some seconds. */
export interface LoadInterval extends NodeWork {
  /** Time since the end of the interval. Unlike a time of day, it needs no common clock. */
  readonly ageMs: number;
  readonly durationMs: number;
}

/** The intervals of each node, oldest first. Null for a node that did not answer. */
export type HistoryByNode = ReadonlyMap<NodeId, readonly LoadInterval[] | null>;

interface LoadHistoryOptions extends Pick<NodeCore, "peers" | "isConnected"> {
  readonly nodeId: NodeId;
  /** Returns all nodes of the cluster map, also this one. */
  readonly members: () => readonly NodeId[];
  /** Returns the operations since the start of this process. */
  readonly work: () => NodeWork;
  readonly clock: () => number;
}

const intervalMs = 10_000;
const keptMs = 3_600_000;
/** A longer interval means that the process was paused. It is left out, and so becomes a gap. */
const intervalMsMax = 2 * intervalMs;
const timeoutMs = 1000;
/** Callers within this time share the answers of the other nodes. */
const sharedForMs = 1000;

/** Intervals whose ages count from `atMs` on the clock of this node. */
interface ReceivedIntervals {
  readonly atMs: number;
  readonly intervals: readonly LoadInterval[] | null;
}

const { number, object } = shape;
const isInterval = object({
  ageMs: number,
  durationMs: number,
  reads: isWork,
  writes: isWork,
  failed: isWork,
});

const historyCall: PeerCall<Uint8Array, readonly LoadInterval[]> = {
  kind: "history",
  request: bytesForm,
  answer: {
    encode: (intervals) => Buffer.from(JSON.stringify(intervals)),
    decode: (bytes) => {
      const intervals = decodeJson(bytes);
      return Array.isArray(intervals) && intervals.every(isInterval) ? intervals : null;
    },
  },
};

/**
 * Keeps the last hour of this node's load in memory, so a restart forgets it. Other nodes are asked
 * for theirs only when a client wants it.
 */
export class LoadHistory {
  readonly #options: LoadHistoryOptions;
  readonly #samples: (NodeWork & { readonly atMs: number })[] = [];
  #round: {
    readonly atMs: number;
    readonly answers: Promise<[NodeId, ReceivedIntervals][]>;
  } | null = null;

  constructor(options: LoadHistoryOptions) {
    this.#options = options;
    options.peers.serve(historyCall, () => this.#own());
  }

  /** Takes a sample when one is due. */
  tick(): void {
    const atMs = this.#options.clock();
    if (atMs - (this.#samples.at(-1)?.atMs ?? -Infinity) >= intervalMs) {
      this.#samples.push({ atMs, ...this.#options.work() });
      this.#samples.splice(0, this.#samples.length - keptMs / intervalMs - 1);
      this.#round = null;
    }
  }

  /** Asks all nodes. Never rejects. */
  async all(): Promise<HistoryByNode> {
    const { clock, members } = this.#options;
    if (this.#round === null || clock() - this.#round.atMs >= sharedForMs) {
      const asked = members().map((node) => this.#ask(node));
      this.#round = { atMs: clock(), answers: Promise.all(asked) };
    }
    const answers = await this.#round.answers;
    const nowMs = clock();
    return new Map(
      answers.map(([node, { atMs, intervals }]) => [
        node,
        intervals?.map((each) => ({ ...each, ageMs: each.ageMs + nowMs - atMs })) ?? null,
      ]),
    );
  }

  async #ask(node: NodeId): Promise<[NodeId, ReceivedIntervals]> {
    const { nodeId, peers, isConnected, clock } = this.#options;
    let intervals: ReceivedIntervals["intervals"] = null;
    if (node === nodeId) {
      intervals = this.#own();
    } else if (isConnected(node)) {
      intervals = await peers.ask(historyCall, node, new Uint8Array(), { timeoutMs });
    }
    return [node, { atMs: clock(), intervals }];
  }

  /** Returns the intervals between the samples. The last one ends now. */
  #own(): readonly LoadInterval[] {
    const nowMs = this.#options.clock();
    const now = { atMs: nowMs, ...this.#options.work() };
    return this.#samples
      .map((start, at) => {
        const end = this.#samples[at + 1] ?? now;
        return {
          ageMs: Math.round(nowMs - end.atMs),
          durationMs: Math.round(end.atMs - start.atMs),
          reads: workWithout(end.reads, start.reads),
          writes: workWithout(end.writes, start.writes),
          failed: workWithout(end.failed, start.failed),
        };
      })
      .filter(({ ageMs, durationMs: ms }) => ageMs < keptMs && ms > 0 && ms <= intervalMsMax);
  }
}
