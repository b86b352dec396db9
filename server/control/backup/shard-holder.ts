import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ShardCut } from "../../../storage/backup/records/begin-record.ts";
import type { Timer } from "../../base/runtime/timers.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { HeldShard } from "./held-shard.ts";
import {
  type BackupAnswer,
  type BackupRequest,
  confirmMs,
  leaseMs,
  refused,
  travelMs,
} from "./protocol.ts";

/** The shards that this node has frozen for one attempt of a coordinator. */
interface Holding {
  readonly id: string;
  readonly shards: Map<ShardId, HeldShard>;
  /** Frees the shards when the coordinator has been silent for too long. */
  lease: Timer;
}

/** A write pause, in which the shards are frozen at a consistent cut. `ended` resolves after it. */
interface Pause {
  readonly holding: Holding;
  readonly end: () => void;
  readonly ended: Promise<void>;
}

/** Maximum number of backups for which a node keeps frozen states at a time. */
const holdingsMax = 4;

const ok: BackupAnswer = { type: "ok" };

/** Serves backup coordinators: pauses writes, snapshots the shards led here, and streams them. */
export class ShardHolder {
  readonly #core: NodeCore;
  /** Returns whether the disk is so full that frozen states could make a write fail. */
  readonly #isDiskExhausted: () => boolean;
  /** By coordinator. Each takes one backup at a time, so a new attempt replaces the old one. */
  readonly #holdings = new Map<NodeId, Holding>();
  /** The id of the last attempt of each coordinator that was given up for lack of space. */
  readonly #evicted = new Map<NodeId, string>();
  /** Pauses never overlap, so they cannot add up to a longer one. */
  #pause: Pause | null = null;
  #closing: Promise<unknown> = Promise.resolve();
  #isStopped = false;

  constructor(core: NodeCore, isDiskExhausted: () => boolean) {
    this.#core = core;
    this.#isDiskExhausted = isDiskExhausted;
  }

  /** Number of backups for which this node keeps frozen states. */
  get count(): number {
    return this.#holdings.size;
  }

  /** Frees all frozen states if the disk needs their space. Must be called with each tick. */
  tick(): void {
    if (this.#holdings.size > 0 && this.#isDiskExhausted()) {
      for (const [coordinator, { id }] of this.#holdings) {
        this.#evicted.set(coordinator, id);
        this.#close(coordinator);
      }
    }
  }

  async answer(from: NodeId, request: BackupRequest): Promise<BackupAnswer> {
    const holding = this.#holdings.get(from);
    if (request.type === "hold") {
      this.#close(from);
      return this.#hold(from, request);
    }
    if (holding?.id !== request.id) {
      return refused(this.#evicted.get(from) === request.id ? "disk_full" : "forgotten");
    }
    if (request.type === "close") {
      this.#close(from);
      return ok;
    }
    holding.lease.cancel();
    holding.lease = this.#startLease(from, leaseMs);
    if (request.type === "pull" || request.type === "chunk") {
      return this.#read(holding, request);
    }
    if (request.type === "decisions") {
      const decisions = holding.shards.get(request.shard)?.decisions;
      return decisions === undefined ? refused("forgotten") : { type: "decided", decisions };
    }
    return request.type === "confirm" ? this.#confirm(holding) : ok;
  }

  /** Frees all frozen states. When it has resolved, the database can be closed. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    [...this.#holdings.keys()].forEach((coordinator) => this.#close(coordinator));
    await this.#closing;
  }

  async #hold(
    from: NodeId,
    { id, shards, holdMs, namespaces }: Extract<BackupRequest, { type: "hold" }>,
  ): Promise<BackupAnswer> {
    const { multiRaft } = this.#core.replicas;
    if (this.#isDiskExhausted()) {
      return refused("disk_full");
    }
    if (this.#isStopped || this.#pause !== null || this.#holdings.size >= holdingsMax) {
      return refused("busy");
    }
    const lease = this.#startLease(from, holdMs + 2 * travelMs);
    const holding: Holding = { id, shards: new Map(), lease };
    this.#holdings.set(from, holding);
    const { ended } = this.#beginPause(holding, holdMs);
    for (const shard of shards) {
      const replica = multiRaft.replica(shard);
      if (replica?.raft.isLeader !== true) {
        this.#close(from);
        return refused("not_leader", shard);
      }
      holding.shards.set(shard, new HeldShard(multiRaft, replica));
    }
    const late = (shard: ShardId) => ended.then(() => refused("late", shard));
    const results = await Promise.all(
      [...holding.shards.values()].map((held) =>
        Promise.race([held.freeze(namespaces), late(held.shard)]),
      ),
    );
    const cuts = results.filter((result): result is ShardCut => !("reason" in result));
    const homes = [...new Set([...holding.shards.values()].flatMap((held) => held.homes))];
    const lastMoves = [...holding.shards.values()].map((held) => held.lastMove);
    return results.find((result) => "reason" in result) ?? { type: "held", cuts, homes, lastMoves };
  }

  #beginPause(holding: Holding, holdMs: number): Pause {
    const { timers, clock, work } = this.#core.env;
    const { promise: ended, resolve } = Promise.withResolvers<void>();
    const startedMs = clock();
    const end = (): void => {
      timer.cancel();
      this.#pause = null;
      holding.shards.forEach((held) => held.release());
      work?.onBackupPause(clock() - startedMs);
      resolve();
    };
    const timer = timers.after(holdMs, end);
    this.#pause = { holding, end, ended };
    return this.#pause;
  }

  #endPause(holding: Holding): void {
    if (this.#pause?.holding === holding) {
      this.#pause.end();
    }
  }

  async #confirm(holding: Holding): Promise<BackupAnswer> {
    const { promise: overdue, resolve } = Promise.withResolvers<void>();
    const timer = this.#core.env.timers.after(confirmMs, resolve);
    const confirmations = [...holding.shards.values()].map((held) =>
      Promise.race([held.confirm(), overdue.then(() => refused("not_leader", held.shard))]),
    );
    this.#endPause(holding);
    const refusals = await Promise.all(confirmations);
    timer.cancel();
    return refusals.find((each) => each !== null) ?? ok;
  }

  async #read(
    holding: Holding,
    request: Extract<BackupRequest, { type: "pull" | "chunk" }>,
  ): Promise<BackupAnswer> {
    const { shard } = request;
    const held = holding.shards.get(shard);
    if (held === undefined) {
      return refused("forgotten");
    }
    try {
      return request.type === "pull"
        ? await this.#pull(held, request)
        : { type: "chunk", bytes: await held.chunk(request.chunkKey) };
    } catch (error) {
      this.#core.env.log.error({ shard, error }, "a backup could not read a shard");
      return refused("unreadable", shard);
    }
  }

  async #pull(
    held: HeldShard,
    request: Extract<BackupRequest, { type: "pull" }>,
  ): Promise<BackupAnswer> {
    const pulled = held.pull(request.block, request.decisions);
    if (pulled === null) {
      return refused("forgotten");
    }
    const block = await pulled;
    const { hasChunks } = held;
    // The keys of later shards may need the chunks.
    if (block === null && !hasChunks) {
      this.#free(held);
    }
    return { type: "pulled", block, hasChunks };
  }

  #startLease(coordinator: NodeId, durationMs: number): Timer {
    return this.#core.env.timers.after(durationMs, () => this.#close(coordinator));
  }

  #close(coordinator: NodeId): void {
    const holding = this.#holdings.get(coordinator);
    if (holding !== undefined) {
      this.#holdings.delete(coordinator);
      holding.lease.cancel();
      this.#endPause(holding);
      holding.shards.forEach((held) => this.#free(held));
    }
  }

  #free(held: HeldShard): void {
    this.#closing = Promise.all([this.#closing, held.close()]).then(() => null);
  }
}
