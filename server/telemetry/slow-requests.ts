import { assert } from "../../cluster/assert.ts";

/** A slow request with the time that it spent in each stage. */
export interface SlowRequest {
  /** Time at which the request ended, in ISO 8601. */
  readonly at: string;
  readonly requestId: string;
  /** Id of the trace, or null if the request was not traced. */
  readonly traceId: string | null;
  readonly method: string;
  /** The template of the route. The URL is left out because it contains a key. */
  readonly route: string;
  readonly code: number;
  readonly durationMs: number;
  /**
   * Duration of each stage in milliseconds, as in the header Server-Timing. Different stages can
   * overlap, because the operations of a request run at the same time.
   *
   * - `route`: waiting for a leader
   * - `forward`: request to another node, including the network
   * - `raft`: from the proposal until the entry is applied, including replication and sync
   * - `read`: read on this node
   */
  readonly stages: Readonly<Record<string, number>>;
}

/**
 * Keeps the latest slow requests for GET /v1/debug/slow, so that operators can find them without
 * tracing. For a fast request, it only compares the duration with the threshold.
 */
export class SlowRequests {
  readonly thresholdMs: number;
  readonly #capacity: number;
  readonly #kept: SlowRequest[] = [];
  #next = 0;

  constructor(thresholdMs: number, capacity: number) {
    assert(thresholdMs >= 0, "thresholdMs must not be negative");
    assert(Number.isInteger(capacity), "capacity must be an integer");
    assert(capacity >= 1, "capacity must be at least 1");
    this.thresholdMs = thresholdMs;
    this.#capacity = capacity;
  }

  /** Keeps a request if it was slow. Calls `describe` only for slow requests. */
  note(durationMs: number, describe: () => Omit<SlowRequest, "durationMs">): void {
    if (durationMs < this.thresholdMs) {
      return;
    }
    this.#kept[this.#next] = { ...describe(), durationMs };
    this.#next = (this.#next + 1) % this.#capacity;
  }

  /** Returns the slow requests, newest first. */
  list(): readonly SlowRequest[] {
    const newest = this.#kept.slice(0, this.#next).toReversed();
    return [...newest, ...this.#kept.slice(this.#next).toReversed()];
  }
}
