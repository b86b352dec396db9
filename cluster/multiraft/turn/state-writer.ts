import { assert } from "../../assert.ts";
import type { MultiRaftOptions } from "../interfaces/options.ts";
import type { SyncTimes } from "../peers/sync-times.ts";
import type { Replica } from "../replica/replica.ts";

interface StateWriterHost {
  readonly options: Pick<MultiRaftOptions, "store" | "clock" | "limits">;
  readonly syncs: SyncTimes;
  /** Called when the state of these replicas is on disk. */
  written(replicas: readonly Replica[]): void;
  failed(error: unknown): void;
}

/** A batch is worth its sync when its weight is this multiple of `unstagedBytesMax`. */
const batchFactor = 4;

/**
 * Writes the applied state of all replicas, one batch at a time. No caller waits for these batches,
 * because the log can restore the state. So they are rarer than turns, and run beside them.
 */
export class StateWriter {
  readonly #host: StateWriterHost;
  /** Replicas for the next batch. */
  readonly #due = new Set<Replica>();
  /** Whether the next batch is written however small it is. */
  #isUrgent = false;
  #startedMs: number | null = null;

  constructor(host: StateWriterHost) {
    this.#host = host;
  }

  /** Time at which the batch in flight began, or null if there is none. */
  get startedMs(): number | null {
    return this.#startedMs;
  }

  /**
   * Whether too much state waits for the batch in flight. Turns must not write until that batch has
   * ended. Otherwise entries that cannot be applied or compacted would fill the memory.
   */
  get isBehind(): boolean {
    const { unstagedStateMax } = this.#host.options.limits;
    return this.#startedMs !== null && this.#dueBytes() >= unstagedStateMax;
  }

  /** Adds a replica to the next batch if it has enough new state, or if `isFlushed` is true. */
  offer(replica: Replica, isFlushed: boolean): void {
    const { state } = replica;
    if (!state.isDirty) {
      return;
    }
    const isUrgent = isFlushed || state.isUrgent;
    this.#isUrgent ||= isUrgent;
    if (isUrgent || state.unstagedBytes >= this.#host.options.limits.unstagedBytesMax) {
      this.#due.add(replica);
    }
  }

  remove(replica: Replica): void {
    this.#due.delete(replica);
  }

  /**
   * Starts a batch if one is due and none is in flight. Every applied entry must be in a turn that
   * is durable or in flight.
   */
  write(): void {
    const { store, clock } = this.#host.options;
    if (this.#startedMs !== null || (!this.#isUrgent && !this.#isLargeEnough())) {
      return;
    }
    const replicas = [...this.#due].filter((replica) => replica.state.isDirty && replica.flush());
    this.#due.clear();
    this.#isUrgent = false;
    if (replicas.length === 0) {
      return;
    }
    const batch = store.stateBatch();
    for (const { state } of replicas) {
      state.stage(batch);
    }
    this.#startedMs = clock();
    this.#host.syncs.begin("state");
    batch
      .write()
      .then(() => this.#written(replicas.filter(({ isStopped }) => !isStopped)))
      .catch((error: unknown) => {
        this.#startedMs = null;
        this.#host.failed(error);
      });
  }

  #isLargeEnough(): boolean {
    const { unstagedBytesMax, unstagedStateMax } = this.#host.options.limits;
    const weightMin = Math.min(batchFactor * unstagedBytesMax, unstagedStateMax);
    let weight = 0;
    for (const { state } of this.#due) {
      weight += state.unstagedWeight;
    }
    // With little memory, a batch of large values must begin well before replicas stop applying.
    return weight >= weightMin || this.#dueBytes() >= Math.max(weightMin, unstagedStateMax / 2);
  }

  #written(replicas: readonly Replica[]): void {
    this.#startedMs = null;
    this.#host.syncs.end("state");
    for (const { shard, state, machine } of replicas) {
      const before = state.durableIndex;
      state.written();
      // The log is compacted up to this index.
      assert(
        before <= state.durableIndex && state.durableIndex <= machine.appliedIndex,
        `the durable index of shard ${shard} only grows, and does not pass the applied index`,
      );
    }
    this.#host.written(replicas);
  }

  #dueBytes(): number {
    let bytes = 0;
    for (const { state } of this.#due) {
      bytes += state.unstagedBytes;
    }
    return bytes;
  }
}
