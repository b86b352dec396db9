import type { NodeId, ShardId } from "../../types.ts";
import type { MultiRaftEvents, SnapshotTransfer } from "../interfaces/events.ts";
import type { LeaderLoad } from "../interfaces/load.ts";
import type { MultiRaftLimits, SpaceState } from "../interfaces/options.ts";
import type { Transport } from "../interfaces/transport.ts";
import type { Replica } from "../replica/replica.ts";

/** Dependencies of `SnapshotTransfers`. */
export interface SnapshotHost {
  readonly nodeId: NodeId;
  readonly transport: Transport;
  readonly limits: MultiRaftLimits;
  readonly events: MultiRaftEvents;
  /** Returns monotonic time in milliseconds. */
  readonly clock: () => number;
  readonly after: (delayMs: number, run: () => void) => unknown;
  /** Returns the load of this node or of a connected node, or null if the load is not known. */
  readonly loadOf: (node: NodeId) => LeaderLoad | null;
  readonly isReader: (node: NodeId) => boolean;
  /** Epoch of the cluster map. */
  readonly epoch: number;
  /** Returns whether this node is short of disk space. */
  readonly space: () => SpaceState;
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
