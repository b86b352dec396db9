import { asError } from "../../errors.ts";
import { type NodeId, type ShardId, metaShard, Term } from "../../types.ts";
import type { SnapshotWriter } from "../interfaces/state-machine.ts";
import { ReceiverBusy, type SnapshotHeader } from "../interfaces/transport.ts";
import { isOfOlderEra, leaveOlderEra } from "../replica/eras.ts";
import type { Replica } from "../replica/replica.ts";
import { TransferMeter, type SnapshotHost, type RunningTransfer } from "./host.ts";
import { InterruptedTransfers, resumeMs } from "./interrupted.ts";

/** The part of a snapshot that this node has received. */
class IncomingSnapshot {
  readonly writer: SnapshotWriter;
  bytes = 0;
  advancedMs: number;
  readonly #host: SnapshotHost;
  readonly #replica: Replica;
  readonly #header: SnapshotHeader;

  constructor(host: SnapshotHost, replica: Replica, header: SnapshotHeader) {
    this.writer = replica.machine.receiveSnapshot();
    this.advancedMs = host.clock();
    this.#host = host;
    this.#replica = replica;
    this.#header = header;
  }

  /** Returns whether a header means this snapshot. A leader has one state at each index. */
  is({ term, snapshot }: SnapshotHeader): boolean {
    return term === this.#header.term && snapshot.index === this.#header.snapshot.index;
  }

  /** The receiver checks this, because a paused or cut-off sender may believe it still leads. */
  isObsolete(): boolean {
    return this.#replica.isStopped || this.#replica.raft.term > this.#header.term;
  }

  isOver(): boolean {
    const { clock, space } = this.#host;
    return this.isObsolete() || space() !== "ok" || clock() - this.advancedMs > resumeMs;
  }

  discard(): void {
    this.writer.abort().catch(() => {});
  }
}

interface Reception extends RunningTransfer {
  readonly incoming: IncomingSnapshot;
  readonly ended: Promise<void>;
}

/** Receives the snapshots of a node, and keeps what an interrupted transfer has brought. */
export class SnapshotReceptions {
  readonly #host: SnapshotHost;
  readonly #running = new Map<ShardId, Reception>();
  readonly #interrupted = new InterruptedTransfers<ShardId, IncomingSnapshot>();
  #isStopped = false;

  constructor(host: SnapshotHost) {
    this.#host = host;
  }

  get running(): ReadonlyMap<ShardId, RunningTransfer> {
    return this.#running;
  }

  /** Deletes the parts of snapshots that will not be completed. Call this at every tick. */
  check(): void {
    this.#interrupted.check();
  }

  /** Deletes the parts of all interrupted transfers, and keeps no further ones. */
  stop(): void {
    this.#isStopped = true;
    this.#interrupted.clear();
  }

  /** Returns the number of bytes that this node has of a snapshot. */
  async offsetOf(header: SnapshotHeader): Promise<number> {
    const running = this.#running.get(header.shard);
    if (running?.incoming.is(header) === true) {
      // Only the sender has noticed that the connection broke.
      running.abort.abort(new Error("the sender has lost its connection"));
      await running.ended;
    }
    const kept = this.#interrupted.get(header.shard);
    return kept?.is(header) === true && !kept.isOver() ? kept.bytes : 0;
  }

  /**
   * Receives a snapshot from a leader and offers it to Raft. Returns its size. Rejects if the
   * snapshot is unwanted or damaged.
   */
  async receive(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<number> {
    const { shard } = header;
    const replica = this.#replicaFor(header);
    this.#checkReplaceable(replica, from, header);
    const incoming = this.#incomingFor(replica, header);
    const abort = new AbortController();
    const { promise: ended, resolve: end } = Promise.withResolvers<void>();
    this.#running.set(shard, { abort, isObsolete: () => incoming.isObsolete(), incoming, ended });
    const meter = new TransferMeter(this.#host.clock);
    // Only an error between two chunks leaves the writer in a state that can continue.
    let isBetweenChunks = true;
    try {
      for await (const chunk of meter.counted(untilAborted(chunks, abort.signal))) {
        isBetweenChunks = false;
        await this.#write(incoming, chunk);
        isBetweenChunks = true;
      }
      abort.signal.throwIfAborted();
      isBetweenChunks = false;
      const snapshot = await incoming.writer.finish();
      abort.signal.throwIfAborted();
      const to = this.#host.nodeId;
      const term = Term(header.term);
      this.#checkReplaceable(replica, from, header);
      if (isOfOlderEra(replica, term)) {
        leaveOlderEra(replica, snapshot);
      }
      const message = { type: "InstallSnapshot", from, to, term, snapshot } as const;
      replica.offerSnapshot(message, incoming.writer, header.termStarts);
      this.#host.events.onSnapshot(shard, "receive", null, meter.read());
      this.#host.wake(shard);
      return incoming.bytes;
    } catch (error) {
      if (isBetweenChunks && !this.#isStopped && !incoming.isOver()) {
        this.#interrupted.keep(shard, incoming);
      } else {
        await incoming.writer.abort();
      }
      this.#host.events.onSnapshot(shard, "receive", asError(error), meter.read());
      throw error;
    } finally {
      this.#running.delete(shard);
      end();
    }
  }

  async #write(incoming: IncomingSnapshot, chunk: Uint8Array): Promise<void> {
    if (this.#host.space() === "full") {
      throw new Error("the receiver's disk is full");
    }
    await incoming.writer.write(chunk);
    incoming.bytes += chunk.length;
    incoming.advancedMs = this.#host.clock();
  }

  /** Throws if a snapshot must not replace the data of a replica. */
  #checkReplaceable({ shard, terms, isHeld }: Replica, from: NodeId, header: SnapshotHeader): void {
    const { snapshot: last, termStarts: starts = [] } = header;
    if (isHeld) {
      throw new Error("the receiver takes no part in its cluster");
    }
    // Raft ignores a snapshot that only trails the committed entries.
    const { lastToKeep } = terms;
    const trails = last.term <= lastToKeep.term && last.index <= lastToKeep.index;
    if (!trails && terms.wouldLoseTo({ last, starts })) {
      this.#host.events.onContradicted?.(shard, from);
      throw new Error("the snapshot lacks entries that the receiver knows as committed");
    }
  }

  /** Returns the replica that receives a snapshot. Throws if the snapshot is unwanted. */
  #replicaFor(header: SnapshotHeader): Replica {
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
    if (this.#running.has(header.shard)) {
      throw new ReceiverBusy(`shard ${header.shard} already receives a snapshot`);
    }
    return replica;
  }

  /** Returns the part of the snapshot that the data after this header continues. */
  #incomingFor(replica: Replica, header: SnapshotHeader): IncomingSnapshot {
    const { shard, offset = 0 } = header;
    const kept = this.#interrupted.take(shard);
    if (kept?.is(header) === true && kept.bytes === offset && !kept.isObsolete()) {
      return kept;
    }
    kept?.discard();
    if (offset > 0) {
      throw new Error(`the receiver does not have the first ${offset} bytes of the snapshot`);
    }
    return new IncomingSnapshot(this.#host, replica, header);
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
