import type { ReachedLimit } from "../../../cluster/health/evidence.ts";
import type { SharedLimit } from "../../../cluster/health/limit-findings.ts";
import { ServiceError, type ServiceErrorOptions } from "../api/errors.ts";

/** The refusals of this time are one burst. */
const burstMs = 3000;
/** Number of bursts in a row from which a limit counts as reached. */
const burstsMin = 3;
/** The longest pause between two bursts in a row. */
const pauseMsMax = 60_000;

interface LimitRecord {
  total: number;
  /** The shard of the latest refusal, unless the limit is one of this node. */
  shard: number | undefined;
  /** The starts of the latest bursts in a row, the newest first. */
  startsMs: readonly number[];
}

/**
 * Counts the refusals at shared limits, and finds those that last. Only a refusal that reaches a
 * client may be counted, because a node repeats or divides many others with success.
 */
export class Refusals {
  readonly #records = new Map<SharedLimit, LimitRecord>();
  readonly #clock: () => number;

  constructor(clock: () => number = () => performance.now()) {
    this.#clock = clock;
  }

  /** Counts an error if it names a shared limit. */
  count(error: unknown): void {
    if (error instanceof ServiceError) {
      this.add(error.options);
    }
  }

  /** Like `count`, for a refusal that is not a `ServiceError`. */
  add({ limit, shard }: Pick<ServiceErrorOptions, "limit" | "shard">): void {
    if (limit === undefined) {
      return;
    }
    const record = this.#records.get(limit) ?? { total: 0, shard, startsMs: [] };
    this.#records.set(limit, record);
    const nowMs = this.#clock();
    const sinceMs = nowMs - (record.startsMs[0] ?? -Infinity);
    record.total += 1;
    record.shard = shard;
    if (sinceMs >= burstMs) {
      const earlier = sinceMs > pauseMsMax ? [] : record.startsMs;
      record.startsMs = [nowMs, ...earlier].slice(0, burstsMin);
    }
  }

  /** Returns the number of refusals at a limit since the start of the node. */
  totalOf(limit: SharedLimit): number {
    return this.#records.get(limit)?.total ?? 0;
  }

  /**
   * Returns the limits at which refusals go on. They have ended after a pause of twice the time
   * that the latest bursts took. So a flood ends soon, and rare refusals give a steady result.
   */
  reached(): readonly ReachedLimit[] {
    return [...this.#records].flatMap(([limit, { shard, startsMs }]) => {
      const newestMs = Math.max(...startsMs);
      const endMs = newestMs + Math.min(pauseMsMax, 2 * (newestMs - Math.min(...startsMs)));
      return startsMs.length === burstsMin && this.#clock() <= endMs ? { limit, shard } : [];
    });
  }
}
