/**
 * A sign of life is a small file in the target. It says that the cluster still had the state of its
 * last segment at some time, so that an idle cluster needs no empty segments.
 */
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Work } from "../schedule/store.ts";
import type { StoredSegment, TargetArchive } from "./target-archive.ts";

/** The longest wait for a sign. A bucket would repeat a failing request for much longer. */
const waitMs = 3000;
const pauseMsMax = 10 * 60_000;

/** Stores the signs of life of a chain, so that one that fails or hangs delays no segment. */
export class SignOfLifeWriter {
  readonly #env: NodeCore["env"];
  readonly #store: TargetArchive;
  #failures = 0;
  #dueMs = -Infinity;
  /** No sign begins while one hangs, because a dead mount would use up the database's threads. */
  #isBusy = false;

  constructor(env: NodeCore["env"], store: TargetArchive) {
    this.#env = env;
    this.#store = store;
  }

  /** Whether the last sign was stored. Otherwise each round must store a segment. */
  get works(): boolean {
    return this.#failures === 0;
  }

  /** Stores a sign, or rejects within seconds. After a failure, it does nothing for some time. */
  async sign(last: StoredSegment, work: Work): Promise<void> {
    const { clock, timers, config } = this.#env;
    if (this.#isBusy || clock() < this.#dueMs) {
      return;
    }
    const [abort, late] = [new AbortController(), Promise.withResolvers<never>()];
    const timer = timers.after(waitMs, () => {
      const error = new Error(`the target has not stored the sign of life in ${waitMs / 1000} s`);
      late.reject(error);
      abort.abort(error);
    });
    this.#isBusy = true;
    const signing = this.#store.sign(last, { ...work, signal: abort.signal });
    try {
      await Promise.race([signing.finally(() => (this.#isBusy = false)), late.promise]);
      this.#failures = 0;
    } catch (error) {
      const pauseMs = config.backupSegmentInterval * (2 ** this.#failures++ - 1);
      this.#dueMs = clock() + Math.min(pauseMs, pauseMsMax);
      throw error;
    } finally {
      timer.cancel();
    }
  }
}
