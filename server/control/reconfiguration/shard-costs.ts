import type { Replica } from "../../../cluster/multiraft/replica/replica.ts";
import type { ShardId } from "../../../cluster/types.ts";

interface ShardCostsOptions {
  readonly clock: () => number;
  /** Resolves to the size of a shard on the disk of this node in bytes. */
  readonly sizeOf: (shard: ShardId) => Promise<number>;
}

/** Cost of a replica without data and without requests. */
export const idleCost = 100;
/** Data that costs as much as an idle replica. */
const bytesPerIdle = 1024 ** 3;
/** Requests per second that cost as much as an idle replica. */
const requestsPerIdle = 2000;
const measureEveryMs = 60_000;

interface Measurement {
  readonly atMs: number;
  readonly requestsTotal: number;
  readonly requestsPerSecond: number;
  bytes: number;
}

/**
 * Estimates what a replica of each shard costs its node, from the size of the shard and from its
 * requests. The balancer uses these costs to give every node a fair share. Every cost includes the
 * cost of an idle replica, so small differences in size or requests hardly matter.
 */
export class ShardCosts {
  readonly #options: ShardCostsOptions;
  readonly #measured = new Map<ShardId, Measurement>();

  constructor(options: ShardCostsOptions) {
    this.#options = options;
  }

  /**
   * Returns the cost of a shard that this node leads, as a whole number. Measures it again in the
   * background, at most once a minute. So the first call returns `idleCost`.
   */
  of({ shard, requestsTotal }: Pick<Replica, "shard" | "requestsTotal">): number {
    const { bytes, requestsPerSecond } = this.#measure(shard, requestsTotal);
    const parts = 1 + bytes / bytesPerIdle + requestsPerSecond / requestsPerIdle;
    return Math.round(idleCost * parts);
  }

  forget(isDeleted: (shard: ShardId) => boolean): void {
    for (const shard of [...this.#measured.keys()].filter(isDeleted)) {
      this.#measured.delete(shard);
    }
  }

  #measure(shard: ShardId, requestsTotal: number): Measurement {
    const { clock, sizeOf } = this.#options;
    const atMs = clock();
    const last = this.#measured.get(shard);
    if (last !== undefined && atMs - last.atMs < measureEveryMs) {
      return last;
    }
    // The count restarts at 0 if the replica was removed and has returned.
    const requests = Math.max(0, requestsTotal - (last?.requestsTotal ?? requestsTotal));
    const requestsPerSecond = (1000 * requests) / (atMs - (last?.atMs ?? 0) || 1);
    const measured = { atMs, requestsTotal, requestsPerSecond, bytes: last?.bytes ?? 0 };
    this.#measured.set(shard, measured);
    sizeOf(shard).then(
      (bytes) => (measured.bytes = bytes),
      () => undefined, // The store has failed, so this node stops.
    );
    return measured;
  }
}
