import type { NodeId, ShardId } from "../../types.ts";
import { metaShard, Term } from "../../types.ts";
import type { NodeLoad } from "../leadership.ts";
import { CopyProgress } from "./copy-progress.ts";
import { LogHolds } from "./log-holds.ts";
import type { MultiRaftEvents, MultiRaftLimits, SnapshotTransfer, SpaceState } from "../options.ts";
import { isOfOlderEra, leaveOlderEra } from "../eras.ts";
import type { Replica } from "../replica.ts";
import { pauseAfterChunk, transferShare } from "./pace.ts";
import type { SnapshotHeader, Transport } from "../transport.ts";

/** Dependencies of `Snapshots`. */
export interface SnapshotHost {
  readonly nodeId: NodeId;
  readonly transport: Transport;
  readonly limits: MultiRaftLimits;
  readonly events: MultiRaftEvents;
  /** Returns monotonic time in milliseconds. */
  readonly clock: () => number;
  readonly after: (delayMs: number, run: () => void) => unknown;
  /** Returns the load of this node or of a connected node, or null if the load is not known. */
  readonly loadOf: (node: NodeId) => NodeLoad | null;
  /** Epoch of the cluster map. */
  readonly epoch: number;
  /** Returns whether this node is short of disk space. */
  readonly space: () => SpaceState;
  /** Makes a turn handle this shard soon, because Raft has new input. */
  wake(shard: ShardId): void;
  replica(shard: ShardId): Replica | null;
}

/** A snapshot that is being sent or received. */
interface Transfer {
  readonly abort: AbortController;
  /** Returns whether the snapshot could no longer be installed, or is no longer needed. */
  readonly isObsolete: () => boolean;
}

/**
 * Transfers snapshots between replicas, separately from frames. Raft is only informed when a
 * transfer has ended.
 */
export class Snapshots {
  readonly holds: LogHolds;
  readonly progress: CopyProgress;
  readonly #host: SnapshotHost;
  readonly #sending = new Map<string, Transfer>();
  readonly #receiving = new Map<ShardId, Transfer>();

  constructor(host: SnapshotHost) {
    this.#host = host;
    this.holds = new LogHolds(host);
    this.progress = new CopyProgress(host.clock);
  }

  get sendingCount(): number {
    return this.#sending.size;
  }

  get receivingCount(): number {
    return this.#receiving.size;
  }

  isReceiving(shard: ShardId): boolean {
    return this.#receiving.has(shard);
  }

  /**
   * Cancels obsolete transfers, which would block those of the next leader. Call it at every tick.
   */
  check(): void {
    this.holds.check();
    this.progress.check();
    for (const { abort, isObsolete } of [...this.#sending.values(), ...this.#receiving.values()]) {
      if (!abort.signal.aborted && isObsolete()) {
        abort.abort(new Error("the leader or the members of the shard have changed"));
      }
    }
  }

  /**
   * Sends a snapshot of a shard to the node `to`, unless a snapshot of this shard is already being
   * sent to that node. If too many snapshots are being sent, the transfer fails at once, and Raft
   * tries again later.
   *
   * The limit does not apply to the meta shard, which contains the cluster map. A node with an old
   * map refuses the snapshots of all other shards. Attempts to send them could use up the limit for
   * ever, and the node would never receive the new map.
   */
  send(replica: Replica, to: NodeId): void {
    const key = `${replica.shard}/${to}`;
    if (this.#sending.has(key)) {
      return;
    }
    const isFull = this.#sending.size >= this.#host.limits.snapshotSendsMax;
    if (isFull && replica.shard !== metaShard) {
      this.progress.queued(replica, to);
      replica.raft.reportSnapshot(to, "failed");
      return;
    }
    const abort = new AbortController();
    const { raft } = replica;
    const { term } = raft;
    // Only a leader has the progress of members.
    const isObsolete = (): boolean =>
      replica.isStopped || raft.term !== term || !raft.status().progress.has(to);
    this.#sending.set(key, { abort, isObsolete });
    const meter = new Meter(this.#host.clock);
    void this.#transfer(replica, to, abort.signal, meter).then((error) => {
      this.#sending.delete(key);
      this.progress.ended(replica, to, meter.read().bytes);
      // The replica may have been deleted and created again during the transfer.
      const present = this.#host.replica(replica.shard);
      present?.raft.reportSnapshot(to, error === null ? "sent" : "failed");
      this.#host.events.onSnapshot(replica.shard, "send", error, meter.read());
      this.#host.wake(replica.shard);
    });
  }

  /**
   * Sends a snapshot. Never rejects, but returns the error, because a failed transfer is an
   * ordinary event.
   */
  async #transfer(
    replica: Replica,
    to: NodeId,
    signal: AbortSignal,
    meter: Meter,
  ): Promise<Error | null> {
    const reader = replica.machine.snapshot();
    const ended = this.holds.begin(replica, to, reader.metadata.index);
    try {
      const header: SnapshotHeader = {
        shard: replica.shard,
        term: replica.raft.term,
        snapshot: reader.metadata,
        epoch: this.#host.epoch,
      };
      const chunks = reader.chunks(this.#host.limits.snapshotChunkBytes);
      const paced = this.#paced(replica, to, chunks, meter);
      await this.#host.transport.sendSnapshot(to, header, meter.counted(paced), signal);
      ended(true);
      return null;
    } catch (error) {
      ended(false);
      return asError(error);
    } finally {
      await reader.close();
    }
  }

  /** Pauses between the chunks while this node or the receiver is busy with clients. */
  async *#paced(
    replica: Replica,
    to: NodeId,
    chunks: AsyncIterable<Uint8Array>,
    meter: Meter,
  ): AsyncGenerator<Uint8Array> {
    const { nodeId, clock, after, loadOf } = this.#host;
    let startedMs = clock();
    for await (const chunk of chunks) {
      yield chunk;
      this.progress.sent(replica, to, meter.read().bytes);
      const loads = [loadOf(nodeId), loadOf(to)];
      const transfers = this.#sending.size + this.#receiving.size;
      const share = transferShare(replica.raft.status(), to, this.holds.urgencyOf(replica));
      const pauseMs = pauseAfterChunk(clock() - startedMs, loads, share / transfers);
      if (pauseMs >= 1) {
        await new Promise<void>((resolve) => void after(pauseMs, resolve));
        meter.pausedMs += pauseMs;
      }
      startedMs = clock();
    }
  }

  /**
   * Receives a snapshot from a leader and offers it to Raft. Rejects if the snapshot is unwanted or
   * damaged.
   */
  async receive(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<void> {
    const replica = this.#host.replica(header.shard);
    if (replica === null) {
      throw new Error(`the receiver has no replica of shard ${header.shard}`);
    }
    if (header.term < replica.raft.term) {
      throw new Error(`snapshot of term ${header.term} is older than term ${replica.raft.term}`);
    }
    if (header.shard !== metaShard && header.epoch > this.#host.epoch) {
      // The comment on `changesMembers` says why a snapshot requires a current map.
      throw new Error(
        `the receiver's cluster map is older than the sender's (epoch ${header.epoch})`,
      );
    }
    // The meta shard is accepted even on a nearly full disk. It is small, and it contains the
    // cluster map, without which a node cannot work.
    if (header.shard !== metaShard && this.#host.space() !== "ok") {
      throw new Error("the receiver's disk is nearly full");
    }
    if (this.#receiving.has(header.shard)) {
      throw new Error(`shard ${header.shard} already receives a snapshot`);
    }
    const abort = new AbortController();
    const writer = replica.machine.receiveSnapshot();
    // The sender may be paused or cut off, and so may not know that it no longer leads.
    const isObsolete = (): boolean => replica.isStopped || replica.raft.term > header.term;
    this.#receiving.set(header.shard, { abort, isObsolete });
    const meter = new Meter(this.#host.clock);
    try {
      for await (const chunk of meter.counted(untilAborted(chunks, abort.signal))) {
        if (this.#host.space() === "full") {
          throw new Error("the receiver's disk is full");
        }
        await writer.write(chunk);
      }
      const snapshot = await writer.finish();
      abort.signal.throwIfAborted();
      const to = this.#host.nodeId;
      const term = Term(header.term);
      if (isOfOlderEra(replica, term)) {
        leaveOlderEra(replica, snapshot);
      }
      replica.offerSnapshot({ type: "InstallSnapshot", from, to, term, snapshot }, writer);
      this.#host.events.onSnapshot(header.shard, "receive", null, meter.read());
      this.#host.wake(header.shard);
    } catch (error) {
      await writer.abort();
      this.#host.events.onSnapshot(header.shard, "receive", asError(error), meter.read());
      throw error;
    } finally {
      this.#receiving.delete(header.shard);
    }
  }

  /** Cancels all transfers. */
  stop(): void {
    for (const { abort } of [...this.#sending.values(), ...this.#receiving.values()]) {
      abort.abort(new Error("the node is stopping"));
    }
  }
}

/** Measures the size and duration of one transfer. */
class Meter {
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

/** Yields the chunks. Throws as soon as `signal` is aborted, even while it waits for a chunk. */
async function* untilAborted(
  chunks: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  const iterator = chunks[Symbol.asyncIterator]();
  let interrupt: (reason: unknown) => void = () => {};
  signal.addEventListener("abort", () => interrupt(signal.reason));
  try {
    for (;;) {
      signal.throwIfAborted();
      const next = await new Promise<IteratorResult<Uint8Array>>((resolve, reject) => {
        interrupt = reject;
        iterator.next().then(resolve, reject);
      });
      if (next.done === true) {
        return;
      }
      yield next.value;
    }
  } finally {
    // Not awaited: an iterator that waits for a chunk returns only after that chunk.
    iterator.return?.().catch(() => {});
  }
}

function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error(String(error));
}
