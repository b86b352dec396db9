import type { NodeId, ShardId } from "../../types.ts";
import type { SnapshotTransfer } from "../interfaces/events.ts";
import type { MultiRaftOptions } from "../interfaces/options.ts";
import type { Replica } from "../replica/replica.ts";

/** Dependencies of `SnapshotTransfers`. */
export interface SnapshotHost extends Pick<
  MultiRaftOptions,
  "nodeId" | "transport" | "limits" | "events" | "clock" | "after" | "loadOf" | "space"
> {
  readonly isReader: (node: NodeId) => boolean;
  readonly epoch: number;

  /** Makes a turn handle this shard soon, because Raft has new input. */
  wake(shard: ShardId): void;
  /** Returns the size of all entries that the present replicas have applied. */
  writtenBytes(): number;
  replica(shard: ShardId): Replica | null;
}

/** A snapshot that is being sent or received. */
export interface RunningTransfer {
  readonly abort: AbortController;
  /** Returns whether the snapshot could no longer be installed, or is no longer needed. */
  readonly isObsolete: () => boolean;
}

/** Measures the size and duration of a transfer, from its start or its resumption. */
export class TransferMeter {
  pausedMs = 0;
  readonly #clock: () => number;
  readonly #startedMs: number;
  #bytes = 0;

  constructor(clock: () => number) {
    this.#clock = clock;
    this.#startedMs = clock();
  }

  async *counted(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      this.#bytes += chunk.length;
      yield chunk;
    }
  }

  read(): SnapshotTransfer {
    const durationMs = this.#clock() - this.#startedMs;
    return { durationMs, bytes: this.#bytes, pausedMs: this.pausedMs };
  }
}
