import type { LeaderLoad as Use } from "../../cluster/multiraft/interfaces/load.ts";
import type { NodeId } from "../../cluster/types.ts";
import type { NodeLoad } from "../base/api/node-load.ts";
import type { NodeLoads } from "./node-loads.ts";

/** Interval between two measurements, as long as `of` is called. */
const measureEveryMs = 1000;
/** Time over which the use of a node is averaged. */
const windowMs = 5000;

interface Measurement {
  readonly atMs: number;
  readonly load: NodeLoad;
}

/**
 * Measures how busy the nodes were in the last seconds. It asks another node only as long as
 * `of` is called for it, so the first calls after a pause return null.
 */
export class RecentLoads {
  readonly #nodeId: NodeId;
  readonly #loads: Pick<NodeLoads, "own" | "of">;
  readonly #clock: () => number;
  readonly #measurements = new Map<NodeId, readonly Measurement[]>();
  /** The results of `of`, which every turn asks for. Each holds while its first part is recent. */
  readonly #uses = new Map<NodeId, { readonly sinceMs: number; readonly use: Use }>();
  readonly #dueMs = new Map<NodeId, number>();

  constructor(nodeId: NodeId, loads: Pick<NodeLoads, "own" | "of">, clock: () => number) {
    this.#nodeId = nodeId;
    this.#loads = loads;
    this.#clock = clock;
  }

  /** Returns the recent load of a node. Null if it is not known yet, or no longer. */
  of(node: NodeId): Use | null {
    const nowMs = this.#clock();
    if (nowMs >= (this.#dueMs.get(node) ?? 0)) {
      this.#dueMs.set(node, nowMs + measureEveryMs);
      this.#measure(node);
    }
    const last = this.#uses.get(node);
    return last !== undefined && isRecent(last.sinceMs, nowMs)
      ? last.use
      : this.#useOf(node, nowMs);
  }

  #useOf(node: NodeId, nowMs: number): Use | null {
    const known = (this.#measurements.get(node) ?? []).filter(({ atMs }) => isRecent(atMs, nowMs));
    const first = known[0];
    const last = known.at(-1);
    if (first === undefined || last === undefined || first === last) {
      return null;
    }
    const use = useBetween(first.load, last.load);
    this.#uses.set(node, { sinceMs: first.atMs, use });
    return use;
  }

  #measure(node: NodeId): void {
    if (node === this.#nodeId) {
      this.#add(node, this.#loads.own());
    } else {
      void this.#loads.of(node).then((load) => this.#add(node, load));
    }
  }

  /** Adds a measurement. Drops the older ones if the node did not answer, or has restarted. */
  #add(node: NodeId, load: NodeLoad | null): void {
    const atMs = this.#clock();
    this.#uses.delete(node);
    const before = this.#measurements.get(node) ?? [];
    const isSameProcess = load !== null && load.uptimeMs > (before.at(-1)?.load.uptimeMs ?? 0);
    const kept = isSameProcess ? before.filter((each) => isRecent(each.atMs, atMs)) : [];
    this.#measurements.set(node, load === null ? [] : [...kept, { atMs, load }]);
  }
}

function isRecent(atMs: number, nowMs: number): boolean {
  return nowMs - atMs <= windowMs;
}

/**
 * A node that uses all the time of its container is saturated, however idle the machine is. Below
 * one processor, the whole allowance of the container counts as one.
 */
function useBetween(first: NodeLoad, last: NodeLoad): Use {
  const elapsedMs = last.uptimeMs - first.uptimeMs;
  const limit = last.processorLimit ?? Infinity;
  const used = (last.processorMs - first.processorMs) / elapsedMs;
  const idle = Math.min((last.machineIdleMs - first.machineIdleMs) / elapsedMs, limit - used);
  return {
    eventLoop: Math.max(
      (last.loopBusyMs - first.loopBusyMs) / elapsedMs,
      Math.min(1, used / limit),
    ),
    idleProcessors: Math.max(0, idle) / Math.min(1, limit),
    leaderships: last.leaderships,
    ...(last.roundTripsMs && { roundTripsMs: last.roundTripsMs }),
  };
}
