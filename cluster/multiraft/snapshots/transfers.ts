import { asError } from "../../errors.ts";
import { type NodeId, type ShardId, metaShard } from "../../types.ts";
import type { SnapshotHeader } from "../interfaces/transport.ts";
import type { Replica } from "../replica/replica.ts";
import { CopyProgress } from "./copy-progress.ts";
import { TransferMeter, type SnapshotHost, type RunningTransfer } from "./host.ts";
import { InterruptedTransfers } from "./interrupted.ts";
import { LogHolds } from "./log-holds.ts";
import { OutgoingSnapshot } from "./outgoing.ts";
import { isOutrun, pauseAfterChunk, transferShare } from "./pace.ts";
import { SnapshotReceptions } from "./receptions.ts";

/**
 * Size from which an interrupted transfer keeps its place before new ones to the same node. A
 * transfer that the receiver refuses sends less before it fails.
 */
const reservingBytes = 32 * 1024 * 1024;
/** Interrupted transfers kept for each one that may run. Each pins buffers and files. */
const keptPerSend = 2;

/**
 * Transfers snapshots between replicas, separately from frames. Raft is only informed when a
 * transfer has ended.
 *
 * After a broken connection, both nodes keep their part of the transfer. When Raft wants a snapshot
 * again, the leader asks how much the receiver has, and sends the rest.
 */
export class SnapshotTransfers {
  readonly holds: LogHolds;
  readonly progress: CopyProgress;
  readonly #host: SnapshotHost;
  readonly #sending = new Map<string, RunningTransfer & { readonly to: NodeId }>();
  readonly #interrupted = new InterruptedTransfers<string, OutgoingSnapshot>();
  readonly #receptions: SnapshotReceptions;

  constructor(host: SnapshotHost) {
    this.#host = host;
    this.#receptions = new SnapshotReceptions(host);
    this.holds = new LogHolds(host);
    this.progress = new CopyProgress(host.clock);
  }

  get sendingCount(): number {
    return this.#sending.size;
  }

  get receivingCount(): number {
    return this.#receptions.running.size;
  }

  isReceiving(shard: ShardId): boolean {
    return this.#receptions.running.has(shard);
  }

  /** Cancels obsolete transfers, which would block the next leader's. Call it at every tick. */
  check(): void {
    this.#interrupted.check();
    this.#receptions.check();
    this.holds.check();
    this.progress.check();
    for (const { abort, isObsolete } of this.#running) {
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
    const key = keyOf(replica, to);
    if (this.#sending.has(key)) {
      return;
    }
    const kept = this.#interrupted.get(key);
    if (kept !== null && kept.isOver()) {
      this.#interrupted.take(key)?.discard();
    }
    const ahead = this.#interrupted.all.filter((it) => it.to === to && it.bytes >= reservingBytes);
    const reserved = kept !== null && ahead.includes(kept) ? 0 : ahead.length;
    if (this.#isFull(to, reserved) && replica.shard !== metaShard) {
      this.progress.queued(replica, to);
      replica.raft.reportSnapshot(to, "failed");
      return;
    }
    if (isTooEarly(replica, to)) {
      replica.raft.reportSnapshot(to, "failed");
      return;
    }
    const abort = new AbortController();
    const { raft } = replica;
    const { term } = raft;
    // Only a leader has the progress of members.
    const isObsolete = (): boolean =>
      replica.isStopped || raft.term !== term || !raft.status().progress.has(to);
    this.#sending.set(key, { abort, isObsolete, to });
    const meter = new TransferMeter(this.#host.clock);
    void this.#transfer(replica, to, abort.signal, meter).then((error) => {
      this.#sending.delete(key);
      // The replica may have been deleted and created again during the transfer.
      const present = this.#host.replica(replica.shard);
      present?.raft.reportSnapshot(to, error === null ? "sent" : "failed");
      this.#host.events.onSnapshot(replica.shard, "send", error, meter.read());
      this.#host.wake(replica.shard);
    });
  }

  /**
   * Returns whether a transfer must wait. A transfer to a reader begins only while no other one
   * runs, and does not count against the limit. So a slow reader never delays the copy of a voter.
   */
  #isFull(to: NodeId, reserved: number): boolean {
    const { isReader, limits } = this.#host;
    if (isReader(to)) {
      return this.#sending.size > 0 || reserved >= limits.snapshotSendsMax;
    }
    const counted = [...this.#sending.values()].filter((each) => !isReader(each.to));
    return counted.length + reserved >= limits.snapshotSendsMax;
  }

  /**
   * Sends a snapshot, or the rest of an interrupted one. Returns the error of a failed transfer,
   * because that is an ordinary event.
   */
  async #transfer(
    replica: Replica,
    to: NodeId,
    signal: AbortSignal,
    meter: TransferMeter,
  ): Promise<Error | null> {
    const { transport } = this.#host;
    const key = keyOf(replica, to);
    let outgoing = this.#interrupted.take(key);
    let offset = 0;
    try {
      if (outgoing !== null) {
        const question = { ...outgoing.header, asksOffset: true };
        offset = await transport.sendSnapshot(to, question, noChunks(), signal);
      }
      if (outgoing === null || offset === 0) {
        // The receiver has kept nothing, so the newest state serves it better.
        const old = outgoing;
        outgoing = new OutgoingSnapshot(this.#host, this, replica, to);
        old?.discard();
      }
      const header = offset === 0 ? outgoing.header : { ...outgoing.header, offset };
      const paced = this.#paced(replica, to, outgoing.chunks(offset), meter);
      await transport.sendSnapshot(to, header, meter.counted(paced), signal);
    } catch (error) {
      if (outgoing === null) {
        // This node cannot read its own state, so it must not go on.
        throw error;
      }
      if (!signal.aborted && outgoing.bytes > 0 && !outgoing.isOver()) {
        this.#keep(key, outgoing);
      } else {
        await outgoing.end(false);
      }
      return asError(error);
    }
    await outgoing.end(true);
    return null;
  }

  /** Keeps an interrupted transfer. If they are too many, the one that has sent least ends. */
  #keep(key: string, outgoing: OutgoingSnapshot): void {
    this.#interrupted.keep(key, outgoing);
    const kept = this.#interrupted.all.toSorted((a, b) => b.bytes - a.bytes);
    for (const { replica, to } of kept.slice(keptPerSend * this.#host.limits.snapshotSendsMax)) {
      this.#interrupted.take(keyOf(replica, to))?.discard();
    }
  }

  /** Pauses between the chunks while this node or the receiver is busy with clients. */
  async *#paced(
    replica: Replica,
    to: NodeId,
    chunks: AsyncIterable<Uint8Array>,
    meter: TransferMeter,
  ): AsyncGenerator<Uint8Array> {
    const { nodeId, clock, after, loadOf } = this.#host;
    let startedMs = clock();
    let writtenBefore = this.#host.writtenBytes();
    for await (const chunk of chunks) {
      yield chunk;
      const loads = [loadOf(nodeId), loadOf(to)];
      const transfers = this.sendingCount + this.receivingCount;
      const share = transferShare(replica.raft.status(), to, this.holds.urgencyOf(replica));
      const pauseMs = pauseAfterChunk(clock() - startedMs, loads, share / transfers);
      const written = this.#host.writtenBytes() - writtenBefore;
      writtenBefore += written;
      if (pauseMs >= 1 && !isOutrun(share, transfers * chunk.length, written)) {
        await new Promise<void>((resolve) => void after(pauseMs, resolve));
        meter.pausedMs += pauseMs;
      }
      startedMs = clock();
    }
  }

  /** Answers a call of a leader; see `TransportHandlers.onSnapshot`. */
  receive(
    from: NodeId,
    header: SnapshotHeader,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<number> {
    return header.asksOffset === true
      ? this.#receptions.offsetOf(header)
      : this.#receptions.receive(from, header, chunks);
  }

  get #running(): readonly RunningTransfer[] {
    return [...this.#sending.values(), ...this.#receptions.running.values()];
  }

  stop(): void {
    this.#interrupted.clear();
    this.#receptions.stop();
    for (const { abort } of this.#running) {
      abort.abort(new Error("the node is stopping"));
    }
  }
}

/**
 * Returns whether the state on disk does not yet name a new learner as one. The learner would
 * refuse that snapshot, but only after the whole transfer.
 */
function isTooEarly({ raft, machine }: Replica, to: NodeId): boolean {
  if (!raft.configuration.learners.includes(to)) {
    return false;
  }
  const reader = machine.snapshot();
  reader.close().catch(() => {});
  return !reader.metadata.configuration.learners.includes(to);
}

function keyOf({ shard }: Replica, to: NodeId): string {
  return `${shard}/${to}`;
}

async function* noChunks(): AsyncGenerator<Uint8Array> {}
