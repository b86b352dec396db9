import { type ArcMove, arcsOf } from "../../../../cluster/sharding/arcs.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { isPublished } from "../../../../cluster/sharding/shard-changes.ts";
import {
  afterTables,
  type ArcStatus,
  bytesOfRows,
  isSameCursor,
  type ArcMark,
  type MovedRow,
  type RowCursor,
  type RowPage,
  type RowSum,
} from "../../../../storage/commands/arc-commands.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import { pause, type Timers } from "../../../base/runtime/timers.ts";
import { purge, findLeftovers } from "./released-rows.ts";
import { MovePeer, type ShardRouter } from "./move-peer.ts";

/** The parts of a node that an arc move uses. */
export interface ArcMoverOptions {
  readonly router: ShardRouter;
  /** Returns a map that has all earlier moves. */
  readonly map: () => Pick<ClusterMap, "shards">;
  readonly clock: () => number;
  readonly timers: Timers;
  /** Returns a revision above all that were used before the latest recovery, or 0. */
  readonly recoveryFloor?: () => number;
  /** Called with the time from proposing a release until activation and publication have ended. */
  readonly onPause?: (durationMs: number) => void;
}

/** The progress of an arc move. From `released` on, it cannot be cancelled. */
export interface ArcMoveProgress {
  readonly stage: "copying" | "released" | "purging" | "cancelling";
  /** Number of keys that the taker has, and size of the rows that it has received. */
  readonly rows: number;
  readonly bytes: number;
  /** The reason why the move does not progress, or null. */
  readonly waiting: string | null;
}

/** Connects an arc move to its reconfiguration. */
export interface ArcMoveControl {
  /** Gives the arcs to the taker in the cluster map. It must be safe to repeat. */
  readonly publish: () => Promise<unknown>;
  readonly onProgress: (progress: ArcMoveProgress) => void;
  readonly isCancelled: () => boolean;
  /** Aborted when another node continues the move. */
  readonly signal: AbortSignal;
}

/** After `cancelled` and `refused`, both shards are as before. Another attempt needs a new id. */
export type ArcMoveEnd =
  | { readonly type: "done" | "cancelled" }
  | { readonly type: "refused"; readonly reason: string };

/** The last rows of a move, which the release has returned. */
interface LastRows {
  readonly from: RowCursor;
  readonly rows: readonly MovedRow[];
  readonly proposedMs: number;
}

/** A copy gathers pages until they have this size, because each command costs a commit. */
const gatheredBytesMin = 8 * 1024;
const retryMsMax = 1000;
/** Pause after a release that key locks have refused, and the tries before a long pause. */
const drainRetryMs = 5;
const drainTries = 50;
/** Pause before a comparison that has failed is repeated. */
const compareAgainMs = 60_000;

/**
 * Moves arcs from one shard to another; see storage/arcs/README.md. It continues from whatever
 * stage the shards have reached, so any node can take over. It waits for as long as a shard or the
 * map fails, and rejects only when the signal is aborted.
 */
export function runArcMove(
  options: ArcMoverOptions,
  move: ArcMove,
  control: ArcMoveControl,
): Promise<ArcMoveEnd> {
  return new ArcMover(options, move, control).run();
}

class ArcMover {
  readonly #options: ArcMoverOptions;
  readonly #move: ArcMove;
  readonly #control: ArcMoveControl;
  readonly #donor: MovePeer;
  readonly #taker: MovePeer;
  #progress: ArcMoveProgress = { stage: "copying", rows: 0, bytes: 0, waiting: null };
  #obstacle: string | null = null;
  #failures = 0;
  #drains = 0;

  constructor(options: ArcMoverOptions, move: ArcMove, control: ArcMoveControl) {
    this.#options = options;
    this.#move = move;
    this.#control = control;
    this.#donor = new MovePeer(move.from, move.id, options, control.signal);
    this.#taker = new MovePeer(move.to, move.id, options, control.signal);
  }

  async run(): Promise<ArcMoveEnd> {
    for (;;) {
      this.#control.signal.throwIfAborted();
      try {
        const end = await this.#continue();
        if (end !== null) {
          // After a recovery, the donor may have learned of its release only from the map.
          return isPublished(this.#options.map(), this.#move) ? { type: "done" } : end;
        }
      } catch (error) {
        if (!(error instanceof ServiceError)) {
          throw error;
        }
        this.#report({ waiting: error.message });
      }
      this.#failures += 1;
      await pause(this.#options.timers, Math.min(retryMsMax, 2 ** this.#failures));
    }
  }

  /** Continues from the donor's status. Resolves to null if that has to be read again. */
  async #continue(): Promise<ArcMoveEnd | null> {
    const { id } = this.#move;
    const status = await this.#donor.status();
    if (status.last?.move.id === id) {
      return this.#finish(status.last.released, null);
    }
    if ((status.last?.move.id ?? 0) > id) {
      return { type: "refused", reason: `a later move has changed shard ${this.#move.from}` };
    }
    const isOver = status.newest >= id && this.#stageOf(status) !== "exporting";
    if (isOver || this.#obstacle !== null || this.#control.isCancelled()) {
      return this.#undo();
    }
    // The taker opens first, because from then on it refuses the keys until it has them.
    const taker = await this.#open(this.#taker, await this.#taker.status());
    const cursor = this.#stageOf(taker) === "importing" ? taker.transfer?.cursor : undefined;
    if (cursor === undefined) {
      this.#obstacle ??= `shard ${this.#move.to} has ended its part of the move`;
      return null;
    }
    await this.#open(this.#donor, status);
    return this.#copy(cursor);
  }

  async #open(peer: MovePeer, before: ArcStatus): Promise<ArcStatus> {
    if (before.newest >= this.#move.id) {
      return before;
    }
    const owned = before.knowsArcs ? [] : arcsOf(this.#options.map().shards, peer.shard);
    const command = { type: "arcs_open", move: this.#move, owned, routing: [] } as const;
    const { status, refusal } = await peer.send(command);
    this.#obstacle ??= refusal;
    return status;
  }

  /** Copies the rows, and then their changes, until the donor releases the arcs. */
  async #copy(first: RowCursor): Promise<ArcMoveEnd | null> {
    const { id } = this.#move;
    const throttle = new WriteThrottle();
    for (let from = first; this.#obstacle === null && !this.#control.isCancelled();) {
      const page = await this.#gather(from);
      if (page === null || !(await this.#store(from, page))) {
        return null;
      }
      const bytes = from.table === afterTables ? throttle.after(page) : null;
      from = page.next;
      if (page.isLast) {
        const proposedMs = this.#options.clock();
        const release = { type: "arcs_release", id, change: from.change } as const;
        const { status, rows, refusal } = await this.#donor.send(release);
        if (status.last?.move.id === id) {
          return this.#finish(status.last.released, rows && { from, rows, proposedMs });
        }
        if (refusal !== null) {
          await this.#awaitKeyLocks(refusal);
          // The transactions are what the move waits for, so the writers need not be slowed.
          throttle.reset();
          continue;
        }
      }
      if (bytes !== null) {
        await this.#donor.send({ type: "arcs_pace", id, bytes });
      }
    }
    return null;
  }

  /** Waits for the transactions that have locked keys of the arcs. Most end within milliseconds. */
  async #awaitKeyLocks(reason: string): Promise<void> {
    this.#drains += 1;
    const isLong = this.#drains % drainTries === 0;
    if (isLong) {
      // One of them may be unable to end. Other transactions must not be refused meanwhile.
      await this.#donor.send({ type: "arcs_pace", id: this.#move.id, bytes: null });
      this.#report({ waiting: reason });
    }
    await pause(this.#options.timers, isLong ? retryMsMax : drainRetryMs);
  }

  /** Reads the next rows. Resolves to null if the donor no longer exports them. */
  async #gather(from: RowCursor): Promise<RowPage | null> {
    const rows: MovedRow[] = [];
    let next = from;
    let bytes = 0;
    for (;;) {
      this.#control.signal.throwIfAborted();
      const { page } = await this.#donor.read("copy", next);
      this.#obstacle ??= page?.obstacle ?? null;
      if (page === null || this.#obstacle !== null) {
        return null;
      }
      rows.push(...page.rows);
      bytes += bytesOfRows(page.rows);
      next = page.next;
      if (bytes >= gatheredBytesMin || next.table === afterTables || this.#control.isCancelled()) {
        return { ...page, rows };
      }
    }
  }

  /** Gives a page to the taker. Resolves to false if it has not taken it. */
  async #store(from: RowCursor, { rows, next: to }: RowPage): Promise<boolean> {
    if (isSameCursor(from, to)) {
      return true;
    }
    const command = {
      type: "arcs_store",
      id: this.#move.id,
      from,
      to,
      rows,
      released: null,
    } as const;
    const { status, refusal } = await this.#taker.send(command);
    this.#obstacle ??= refusal;
    this.#failures = 0;
    this.#count(status);
    return status.transfer !== null && isSameCursor(status.transfer.cursor, to);
  }

  /** Runs all steps after the release. Clients wait for the activation and the publication. */
  async #finish(released: ArcMark, last: LastRows | null): Promise<ArcMoveEnd | null> {
    const { id } = this.#move;
    const { publish, signal } = this.#control;
    // Another mover may have released the arcs after this one had decided to give up.
    this.#obstacle = null;
    const activating = this.#activate(released, last);
    const publishing = publish();
    this.#progress = { ...this.#progress, stage: "released" };
    await Promise.allSettled([activating, publishing]);
    const [taker] = await Promise.all([activating, publishing]);
    if (last !== null) {
      this.#options.onPause?.(this.#options.clock() - last.proposedMs);
    }
    this.#report({ stage: taker.lastMove < id ? "released" : "purging" });
    if (taker.lastMove < id) {
      return null;
    }
    // A recovery ends the locks of the donor, and may have refilled the taker.
    const isComparable =
      taker.last?.move.id === id && released.revision >= (this.#options.recoveryFloor?.() ?? 0);
    const rows = isComparable ? (taker.last?.activated?.rows ?? null) : null;
    const mustCompare = rows !== null && this.#stageOf(await this.#donor.status()) === "released";
    const leftovers = mustCompare ? await findLeftovers(this.#donor, signal) : null;
    if (
      rows !== null &&
      leftovers !== null &&
      (leftovers.sum.count !== rows.count || leftovers.sum.sum !== rows.sum)
    ) {
      await this.#keepLeftovers(leftovers.sum, rows);
      return null;
    }
    // If the taker has lost its majority during the comparison, these rows may be the only ones.
    if (leftovers !== null) {
      await this.#taker.status();
    }
    await purge(this.#donor, signal, leftovers?.pages);
    await purge(this.#taker, signal);
    return { type: "done" };
  }

  /** Activates the arcs, and resolves to the taker's status. */
  async #activate(released: ArcMark, last: LastRows | null): Promise<ArcStatus> {
    const { id } = this.#move;
    const store = async (from: RowCursor, rows: readonly MovedRow[]): Promise<ArcStatus> =>
      (await this.#taker.send({ type: "arcs_store", id, from, to: from, rows, released })).status;
    let status = await (last === null ? this.#taker.status() : store(last.from, last.rows));
    // One page is enough, unless a recovery has made the taker forget some.
    while (status.transfer !== null && this.#stageOf(status) === "importing") {
      const from = status.transfer.cursor;
      const page = await this.#gather(from);
      if (page === null) {
        break;
      }
      status = page.isLast
        ? await store(from, page.rows)
        : await this.#store(from, page).then(() => this.#taker.status());
    }
    this.#count(status);
    return status;
  }

  async #keepLeftovers(own: RowSum, taken: RowSum): Promise<void> {
    const { from, to } = this.#move;
    // Another mover may have begun to purge while this one was reading.
    if (this.#stageOf(await this.#donor.status()) === "released") {
      this.#report({
        waiting: `the ${taken.count} rows that shard ${to} has received differ from the ${own.count} rows of shard ${from}, which keeps them; see docs/troubleshooting.md#flotillaarcmovestalled`,
      });
      for (let ms = 0; ms < compareAgainMs && !this.#control.signal.aborted; ms += retryMsMax) {
        await pause(this.#options.timers, retryMsMax);
      }
    }
  }

  async #undo(): Promise<ArcMoveEnd | null> {
    const { id } = this.#move;
    const { status } = await this.#donor.send({ type: "arcs_cancel", id });
    if ((status.last?.move.id ?? 0) >= id) {
      return null;
    }
    this.#obstacle ??= status.transfer?.move.id === id ? status.transfer.obstacle : null;
    this.#report({ stage: "cancelling" });
    await purge(this.#donor, this.#control.signal);
    await this.#taker.send({ type: "arcs_cancel", id });
    await purge(this.#taker, this.#control.signal);
    return this.#obstacle === null
      ? { type: "cancelled" }
      : { type: "refused", reason: this.#obstacle };
  }

  #stageOf({ transfer }: ArcStatus): string | null {
    return transfer?.move.id === this.#move.id ? transfer.stage : null;
  }

  #count({ transfer }: ArcStatus): void {
    if (transfer?.move.id === this.#move.id) {
      this.#report({ rows: transfer.keys, bytes: transfer.bytes });
    }
  }

  #report(change: Partial<ArcMoveProgress>): void {
    this.#progress = { ...this.#progress, waiting: null, ...change };
    this.#control.onProgress(this.#progress);
  }
}

/** Number of rounds without progress after which writers are slowed, and after which they stop. */
const stallsUntilSlow = 5;
const stallsUntilStop = 10;

/** Slows the writers of moving arcs if the taker would otherwise never catch up. */
class WriteThrottle {
  #leastBehindBytes = Infinity;
  #stalls = 0;

  /** Forgets the rounds so far. */
  reset(): void {
    this.#leastBehindBytes = Infinity;
    this.#stalls = 0;
  }

  /**
   * Counts a round of catching up. Returns the bytes of changes that the donor may accept until the
   * next round, or null if it need not refuse any.
   */
  after({ rows, behindBytes }: RowPage): number | null {
    this.#stalls += Number(behindBytes >= this.#leastBehindBytes);
    this.#leastBehindBytes = Math.min(this.#leastBehindBytes, behindBytes);
    if (this.#stalls < stallsUntilSlow) {
      return null;
    }
    return this.#stalls < stallsUntilStop ? Math.floor(bytesOfRows(rows) / 2) : 0;
  }
}
