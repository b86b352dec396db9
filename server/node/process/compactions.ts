import { messageOf } from "../../../cluster/errors.ts";
import { NoRoomError, type Reclaimer, type ReclaimRun } from "../../../storage/upkeep/reclaimer.ts";
import type { CompactionStatus, Compactor } from "../../base/api/compaction.ts";
import type { Log } from "../../base/runtime/log.ts";
import { delay } from "../../base/runtime/timers.ts";
import type { Instruments } from "../../telemetry/instruments.ts";
import type { Scrubber } from "./scrubber.ts";

interface CompactionsOptions {
  readonly reclaimers: readonly Reclaimer[];
  readonly scrubber: Pick<Scrubber, "hasFoundDamage" | "verify">;
  /** Frees unused data outside of LevelDB's tables. */
  readonly collect: () => Promise<void>;
  /** Resolves to the size of the data directory. */
  readonly measure: () => Promise<number>;
  readonly instruments: Instruments;
  readonly log: Log;
}

/** Minimum pause between two automatic rounds. */
const roundMs = 15_000;
/** The pause after a round is this many times its duration, up to `restMaxMs`. */
const restRatio = 3;
const restMaxMs = 60_000;

const noCompaction: CompactionStatus = {
  state: "none",
  progress: 0,
  beforeBytes: null,
  afterBytes: null,
  failure: null,
};

/**
 * Runs the compactions of a node, one at a time: automatic rounds that return the space of deleted
 * data, and complete ones that an operator asks for. A request interrupts an automatic round.
 */
export class Compactions implements Compactor {
  readonly #options: CompactionsOptions;
  #status = noCompaction;
  #isRequested = false;
  /** Ends the automatic round in progress, or the pause before it. */
  #interruption = new AbortController();

  constructor(options: CompactionsOptions) {
    this.#options = options;
    options.instruments.compactedBytes.inc({ cause: "deletions" }, 0);
    options.instruments.compactedBytes.inc({ cause: "request" }, 0);
  }

  get status(): CompactionStatus {
    return this.#status;
  }

  start(): void {
    if (this.#status.state !== "running") {
      this.#status = { ...noCompaction, state: "running" };
    }
    this.#isRequested = true;
    this.#interruption.abort();
  }

  /** Works until `stopping` is aborted. Never rejects. */
  async run(stopping: AbortSignal): Promise<void> {
    const { reclaimers } = this.#options;
    stopping.addEventListener("abort", () => this.#interruption.abort());
    await Promise.all(reclaimers.map((reclaimer) => reclaimer.load()));
    let restMs = 0;
    while (!stopping.aborted) {
      this.#interruption = new AbortController();
      if (this.#isRequested) {
        await this.#compactAll(stopping);
      } else {
        restMs = Math.min(restMaxMs, restRatio * (await this.#round(Math.max(roundMs, restMs))));
      }
    }
  }

  /** Runs an automatic round after a pause. Resolves to the duration of the round. */
  async #round(pauseMs: number): Promise<number> {
    const { reclaimers, scrubber, log } = this.#options;
    const { signal } = this.#interruption;
    const run = this.#runOf("deletions", signal);
    const startMs = performance.now() + pauseMs;
    try {
      await run.pause(pauseMs);
      if (!scrubber.hasFoundDamage) {
        for (const reclaimer of reclaimers) {
          await reclaimer.reclaim(run);
        }
      }
    } catch (error) {
      // `DiskSpaceMonitor` reports a full disk.
      if (!signal.aborted && !(error instanceof NoRoomError)) {
        log.warn({ error }, "the store could not be compacted");
      }
    }
    return Math.max(0, performance.now() - startMs);
  }

  async #compactAll(stopping: AbortSignal): Promise<void> {
    const { measure, log } = this.#options;
    try {
      const beforeBytes = await measure();
      this.#status = { ...this.#status, beforeBytes };
      let afterBytes = beforeBytes;
      while (this.#isRequested) {
        this.#isRequested = false;
        await this.#pass(stopping, afterBytes);
        afterBytes = await measure();
      }
      this.#status = { ...this.#status, state: "done", progress: 1, afterBytes };
      log.info({ beforeBytes, afterBytes }, "the store was compacted on request");
    } catch (error) {
      const reason = messageOf(error);
      const failure = stopping.aborted ? "the node is stopping" : reason;
      this.#isRequested = false;
      this.#status = { ...this.#status, state: "failed", failure };
      log.warn({ failure }, "the store could not be compacted");
    }
  }

  async #pass(stopping: AbortSignal, sizeBytes: number): Promise<void> {
    const { reclaimers, scrubber, collect } = this.#options;
    let doneBytes = 0;
    // The pass handles each byte twice.
    const advance = (bytes: number): void => {
      doneBytes += bytes;
      this.#status = { ...this.#status, progress: Math.min(0.99, doneBytes / (2 * sizeBytes + 1)) };
    };
    // A compaction gives damaged data a valid checksum, so that no later check would find it.
    await scrubber.verify((bytes) => {
      advance(bytes);
      stopping.throwIfAborted();
    });
    if (scrubber.hasFoundDamage) {
      throw new Error("a file of this node is damaged: see its log");
    }
    await collect();
    const run = this.#runOf("request", stopping, advance);
    for (const reclaimer of reclaimers) {
      await reclaimer.compactAll(run);
    }
  }

  #runOf(cause: string, signal: AbortSignal, onSlice?: (bytes: number) => void): ReclaimRun {
    return {
      pause: (ms) => delay(ms, signal),
      onSlice: (bytes) => {
        this.#options.instruments.compactedBytes.inc({ cause }, bytes);
        onSlice?.(bytes);
      },
    };
  }
}
