import { asError } from "../../errors.ts";
import type { AppendEntries } from "../../raft/message.ts";
import type { Raft } from "../../raft/raft.ts";
import type { WantedEntries } from "../../raft/ready.ts";
import { type Entry, type NodeId, LogIndex, metaShard } from "../../types.ts";
import type { MultiRaftOptions } from "../interfaces/options.ts";
import type { LongLog } from "../interfaces/store.ts";
import type { Replica } from "../replica/replica.ts";
import { catchUpGain, pauseAfterChunk } from "../snapshots/pace.ts";

/** Size of the entries that one round reads and sends, for all shards together. */
const roundBytes = 2 * 1024 * 1024;
/** Rounds grow up to this size while clients write too fast for the usual one. */
const roundBytesMax = 4 * roundBytes;
/** Share of its time in which a busy leader reads, while the member catches up fast enough. */
const readShare = 0.25;
/** Time after which a full queue to the member is checked again. */
const queueWaitMs = 10;
/** Pause before a round that would only repeat the last one, because the member has dropped it. */
const repeatWaitMs = 300;

/** The replicas that wait for entries for the same peer, and are served together. */
interface PeerQueue {
  readonly to: NodeId;
  readonly replicas: Set<Replica>;
  isRunning: boolean;
  /** The first wanted entries of the last round. */
  lastRound: string;
  /** The count of written bytes at the start of the last round. */
  writtenBytes: number | null;
}

/**
 * Sends entries from the long log to members that are far behind.
 *
 * The entries of all shards are mixed on disk, so one round reads for all shards of a peer. A shard
 * asks again when the peer has acknowledged its entries. The meta shard has its own rounds: a peer
 * with an old cluster map drops some entries of the other shards, which could then use up every
 * round.
 */
export class CatchUp {
  readonly #options: MultiRaftOptions;
  readonly #mark: (replica: Replica) => void;
  readonly #writtenBytes: () => number;
  readonly #queues = new Map<string, PeerQueue>();
  #isStopped = false;

  /** `mark` makes a turn handle a replica soon. `writtenBytes` counts all applied entries. */
  constructor(
    options: MultiRaftOptions,
    mark: (replica: Replica) => void,
    writtenBytes: () => number,
  ) {
    this.#writtenBytes = writtenBytes;
    this.#options = options;
    this.#mark = mark;
  }

  /** Starts to read the entries that members of a replica want. Call it after each `Ready`. */
  observe(replica: Replica): void {
    const { longLog } = this.#options;
    if (longLog === undefined) {
      return;
    }
    for (const { to } of replica.raft.wantedEntries()) {
      const key = replica.shard === metaShard ? `${to}/meta` : to;
      const queue = this.#queues.get(key) ?? newQueue(to);
      this.#queues.set(key, queue);
      queue.replicas.add(replica);
      if (!queue.isRunning) {
        queue.isRunning = true;
        this.#run(longLog, queue).catch((error: unknown) => {
          this.#options.events.onFatal(asError(error));
        });
      }
    }
  }

  /** Starts no more rounds. */
  stop(): void {
    this.#isStopped = true;
  }

  async #run(longLog: LongLog, queue: PeerQueue): Promise<void> {
    const { nodeId, transport, clock, loadOf } = this.#options;
    // The other replicas of this turn join the first round.
    await this.#pause(0);
    while (!this.#isStopped && wantedBy(queue).size > 0) {
      if (transport.queuedBytes(queue.to) > roundBytes) {
        await this.#pause(queueWaitMs);
        continue;
      }
      const round = [...wantedBy(queue)]
        .map(([{ shard }, { first }]) => `${shard}/${first}`)
        .sort();
      if (round.join() === queue.lastRound) {
        queue.lastRound = "";
        await this.#pause(repeatWaitMs);
      }
      queue.lastRound = round.join();
      const startedMs = clock();
      const written = this.#writtenBytes();
      const neededBytes = catchUpGain * (written - (queue.writtenBytes ?? written));
      queue.writtenBytes = written;
      const bytes = Math.min(roundBytesMax, Math.max(roundBytes, neededBytes));
      await this.#round(longLog, wantedBy(queue), bytes);
      const loads = neededBytes > roundBytes ? [] : [loadOf(nodeId), loadOf(queue.to)];
      await this.#pause(pauseAfterChunk(clock() - startedMs, loads, readShare));
    }
    queue.isRunning = false;
  }

  async #round(
    longLog: LongLog,
    wanted: ReadonlyMap<Replica, WantedEntries>,
    bytes: number,
  ): Promise<void> {
    const ranges = [...wanted].map(([{ shard }, { first, last }]) => ({ shard, first, last }));
    const found = await longLog.read(ranges, bytes);
    for (const [replica, range] of wanted) {
      const old = found.get(replica.shard);
      if (old !== undefined && !replica.isStopped && !this.#isStopped) {
        replica.raft.sendOldEntries(range, old);
        this.#mark(replica);
        const entries = old?.entries ?? [];
        this.#options.events.onOldEntries?.(entries.length, payloadBytes(entries));
      }
    }
  }

  #pause(delayMs: number): Promise<void> {
    return new Promise((resolve) => void this.#options.after(delayMs, resolve));
  }
}

function newQueue(to: NodeId): PeerQueue {
  return { to, replicas: new Set(), isRunning: false, lastRound: "", writtenBytes: null };
}

/** Returns the entries that each replica of a queue waits for, and removes the other replicas. */
function wantedBy({ to, replicas }: PeerQueue): ReadonlyMap<Replica, WantedEntries> {
  const found = new Map<Replica, WantedEntries>();
  for (const replica of replicas) {
    const wanted = replica.raft.wantedEntries().find((each) => each.to === to);
    if (wanted === undefined || replica.isStopped) {
      replicas.delete(replica);
    } else {
      found.set(replica, wanted);
    }
  }
  return found;
}

/**
 * Returns whether a follower must drop entries, because it stores them faster than it applies them.
 * It acknowledges entries before they are applied, so a long log could otherwise fill its memory.
 * The leader sends dropped entries again.
 */
export function hasApplyBacklog(raft: Raft, { entries, commit }: AppendEntries): boolean {
  const last = entries.at(-1);
  if (last === undefined || last.index > commit) {
    return false;
  }
  const backlog = raft.entriesBetween(LogIndex(raft.appliedIndex + 1), raft.commitIndex);
  return payloadBytes(backlog) > 4 * roundBytes;
}

function payloadBytes(entries: readonly Entry[]): number {
  return entries.reduce((sum, { payload }) => sum + payload.length, 0);
}
