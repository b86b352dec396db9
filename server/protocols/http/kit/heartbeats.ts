import { systemTimers } from "../../../base/runtime/timers.ts";

/** A stream that `StreamHeartbeats` keeps alive. */
export interface HeartbeatTarget {
  beat(): void;
}

/**
 * Calls `beat` on all open streams at a fixed interval. All streams share one timer, which runs
 * only while there are streams.
 */
export class StreamHeartbeats {
  readonly #intervalMs: number;
  readonly #streams = new Set<HeartbeatTarget>();
  #stop = (): void => {};

  constructor(intervalMs: number) {
    this.#intervalMs = intervalMs;
  }

  add(stream: HeartbeatTarget): void {
    this.#streams.add(stream);
    if (this.#streams.size === 1) {
      this.#plan();
    }
  }

  remove(stream: HeartbeatTarget): void {
    this.#streams.delete(stream);
    if (this.#streams.size === 0) {
      this.#stop();
    }
  }

  #plan(): void {
    const timer = systemTimers.after(this.#intervalMs, () => {
      this.#plan();
      for (const stream of this.#streams) {
        stream.beat();
      }
    });
    this.#stop = () => timer.cancel();
  }
}
