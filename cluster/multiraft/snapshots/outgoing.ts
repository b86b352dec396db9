import type { NodeId } from "../../types.ts";
import type { SnapshotReader } from "../interfaces/state-machine.ts";
import type { SnapshotHeader } from "../interfaces/transport.ts";
import type { Replica } from "../replica/replica.ts";
import type { CopyProgress } from "./copy-progress.ts";
import type { SnapshotHost } from "./host.ts";
import { resumeMs } from "./interrupted.ts";
import type { LogHolds } from "./log-holds.ts";

/**
 * A snapshot on its way to one member. It outlives a broken connection: until `end`, it holds the
 * state that it was made of, and the log entries after it.
 */
export class OutgoingSnapshot {
  readonly replica: Replica;
  readonly to: NodeId;
  /** Position in the snapshot's data up to which it was sent. The receiver may have less. */
  bytes = 0;
  readonly #host: SnapshotHost;
  readonly #progress: CopyProgress;
  readonly #term: number;
  readonly #reader: SnapshotReader;
  readonly #endHold: (isSent: boolean) => void;
  #furthestBytes = 0;
  #advancedMs: number;
  #isUnreadable = false;

  constructor(
    host: SnapshotHost,
    sender: { readonly holds: LogHolds; readonly progress: CopyProgress },
    replica: Replica,
    to: NodeId,
  ) {
    this.replica = replica;
    this.to = to;
    this.#host = host;
    this.#progress = sender.progress;
    this.#term = replica.raft.term;
    this.#reader = replica.machine.snapshot();
    this.#endHold = sender.holds.begin(replica, to, this.#reader.metadata.index);
    this.#advancedMs = host.clock();
  }

  get header(): SnapshotHeader {
    const { shard, terms } = this.replica;
    const snapshot = this.#reader.metadata;
    return { shard, term: this.#term, snapshot, epoch: this.#host.epoch, termStarts: terms.starts };
  }

  /** Returns the data from `offset` on. */
  async *chunks(offset: number): AsyncGenerator<Uint8Array> {
    this.bytes = offset;
    try {
      for await (const chunk of this.#reader.chunks(this.#host.limits.snapshotChunkBytes, offset)) {
        this.bytes += chunk.length;
        yield chunk;
        this.#progress.sent(this.replica, this.to, this.bytes);
        if (this.bytes > this.#furthestBytes) {
          this.#furthestBytes = this.bytes;
          this.#advancedMs = this.#host.clock();
        }
      }
    } catch (error) {
      this.#isUnreadable = true;
      throw error;
    }
  }

  isOver(): boolean {
    const { raft, isStopped } = this.replica;
    const state = raft.status().progress.get(this.to)?.state ?? "replicate";
    const isNeeded = !isStopped && raft.term === this.#term && state !== "replicate";
    return !isNeeded || this.#isUnreadable || this.#host.clock() - this.#advancedMs > resumeMs;
  }

  discard(): void {
    this.end(false).catch(() => {});
  }

  end(isSent: boolean): Promise<void> {
    this.#endHold(isSent);
    this.#progress.ended(this.replica, this.to, this.bytes);
    return this.#reader.close();
  }
}
