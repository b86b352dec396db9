import { StoreFailure } from "../disk/failure.ts";
import { liveRowsOf } from "./back-references.ts";
import { checkedRowsOf } from "./file-check.ts";
import { countLive, type PayloadFileInfo, type FileTable } from "./file-table.ts";
import type { LogPayloads } from "./log-payloads.ts";
import type { PayloadLimits } from "./payload-limits.ts";
import type { StatePayloads } from "./state-payloads.ts";

/** The parts that the collector works on. */
export interface PayloadCollectorOptions {
  readonly table: FileTable;
  readonly log: LogPayloads;
  readonly state: StatePayloads;
  readonly limits: PayloadLimits;
}

/**
 * How much work a round may do for its space. `normal` waits for more garbage while clients write
 * or a file changes. `urgent` does not wait. `forced` also counts all files again.
 */
export type CollectionEffort = "normal" | "urgent" | "forced";

/** Size of all files, relative to their live bytes, from which they count as crowded. */
const crowdedRatio = 1.75;
/**
 * The share of garbage from which a file is collected. If the files are crowded, at least one of
 * them has the share `crowded`.
 */
const garbageShare = {
  busy: 1,
  changing: 3 / 4,
  crowded: 1 - 1 / crowdedRatio,
  quiet: 1 / 10,
  forced: 1 / 50,
};
/** The node counts as busy for `quietMs` whenever its log grows by this share of a file. */
const busyShare = 1 / 16;
/** Deleted values wait at most this multiple of `quietMs` for a quiet period. */
const waitFactorMax = 6;
/** Number of files that a round counts after a start. Each takes up to 8,000 reads of rows. */
const countsPerRound = 6;
/** A closed file below this share of the maximum size is merged with others. */
const smallShare = 1 / 16;

/** A file without pointers, which waits for the end of its last reader. */
interface EmptiedFile {
  readonly isUnread: () => boolean;
  /** Size of the payloads that are on disk twice until the file is deleted. */
  readonly movedBytes: number;
}

/**
 * Returns the space of payloads that nothing points to. It moves the live payloads out of a file,
 * and then deletes the file. Only one round may run at a time.
 */
export class PayloadCollector {
  readonly #options: PayloadCollectorOptions;
  /** For each file, its live bytes and the time of the round that first saw this number. */
  readonly #seen = new WeakMap<
    PayloadFileInfo,
    { readonly liveBytes: number; readonly ms: number }
  >();
  /** For each file with enough deleted values, the time of the round that first saw them. */
  readonly #deletedMs = new WeakMap<PayloadFileInfo, number>();
  /** The last time at which the node was seen busy, and the log's `writtenBytes` then. */
  #busy = { ms: -Infinity, writtenBytes: 0 };
  readonly #emptied = new Map<PayloadFileInfo, EmptiedFile>();
  /** Files that could not be emptied because of damage, with their live bytes at that time. */
  readonly #damaged = new WeakMap<PayloadFileInfo, number>();
  #lastCounted = 0;
  #nextCountMs = 0;

  constructor(options: PayloadCollectorOptions) {
    this.#options = options;
  }

  /** Collects all files that are worth it, the emptiest first. */
  async round(nowMs: number, effort: CollectionEffort): Promise<void> {
    const { table, log, state } = this.#options;
    await this.#removeEmptied();
    for (const info of this.#dueCounts(nowMs, effort)) {
      await this.#count(info);
    }
    const files = [...table.infos.values()]
      .map((info) => ({ info, bytes: info.bytes, liveBytes: info.liveBytes }))
      .sort((a, b) => a.liveBytes * b.bytes - b.liveBytes * a.bytes);
    let excessBytes = files.reduce((sum, it) => sum + it.bytes - crowdedRatio * it.liveBytes, 0);
    const garbageBytes = files.reduce((sum, it) => sum + it.bytes - it.liveBytes, 0);
    // A nearly full disk refuses writes, so garbage that waits must not bring the disk near that.
    const mayYield = (await table.files.freeBytes().catch(() => 0)) > garbageBytes;
    for (const { info, bytes, liveBytes } of files) {
      // Clients may return in the middle of a long round.
      const isYielding = this.#isBusy(nowMs) && mayYield;
      if (!this.#isWorthIt(info, nowMs, effort, { isCrowded: excessBytes > 0, isYielding })) {
        continue;
      }
      excessBytes -= bytes - liveBytes;
      table.checkUsable();
      for (const { appender } of [log, state]) {
        if (appender.current === info) {
          await appender.close();
        }
      }
      // A closed file gets no new pointers from the log, so the log's answer stays true.
      const isFree = !info.isOpen && info.pins === 0 && !(await log.needs(info));
      const mayMove = isFree && !this.#waitsForReaders(info) && (await this.#hasSpaceFor(info));
      if (mayMove && info.pins === 0) {
        await this.#empty(info);
        await this.#removeEmptied();
      }
    }
  }

  /** Returns the files without a count, and now and then another one to correct its estimate. */
  #dueCounts(nowMs: number, effort: CollectionEffort): readonly PayloadFileInfo[] {
    const infos = [...this.#options.table.infos.values()];
    const uncounted = infos.filter(({ isCounted }) => !isCounted);
    const due = effort === "forced" ? infos : uncounted.slice(0, countsPerRound);
    if (due.length > 0 || nowMs < this.#nextCountMs) {
      return due;
    }
    const next = infos.find(({ number }) => number > this.#lastCounted);
    this.#lastCounted = next?.number ?? 0;
    this.#nextCountMs = nowMs + this.#options.limits.quietMs;
    return next === undefined ? [] : [next];
  }

  async #count(info: PayloadFileInfo): Promise<void> {
    const live = new Map<string, number>();
    await this.#unlessDamaged(info, async () => {
      for await (const { key, pointer } of liveRowsOf(this.#options.state.inner, info.number)) {
        countLive(live, key, pointer.length);
      }
    });
    info.live = live;
    info.isCounted = true;
  }

  #isBusy(nowMs: number): boolean {
    const { log, limits } = this.#options;
    if (log.writtenBytes - this.#busy.writtenBytes >= busyShare * limits.fileBytesMax) {
      this.#busy = { ms: nowMs, writtenBytes: log.writtenBytes };
    }
    return nowMs - this.#busy.ms < limits.quietMs;
  }

  /** Returns whether the file's deleted values are overdue. Replaced values never are. */
  #isOverdue(info: PayloadFileInfo, nowMs: number): boolean {
    if (info.bytes - info.liveBytes - info.replacedBytes < garbageShare.quiet * info.bytes) {
      this.#deletedMs.delete(info);
      return false;
    }
    const sinceMs = this.#deletedMs.get(info) ?? nowMs;
    this.#deletedMs.set(info, sinceMs);
    return nowMs - sinceMs >= waitFactorMax * this.#options.limits.quietMs;
  }

  #isWorthIt(
    info: PayloadFileInfo,
    nowMs: number,
    effort: CollectionEffort,
    { isCrowded, isYielding }: { readonly isCrowded: boolean; readonly isYielding: boolean },
  ): boolean {
    const { log, limits } = this.#options;
    const { bytes, liveBytes } = info;
    const before = this.#seen.get(info);
    const seen = before?.liveBytes === liveBytes ? before : { liveBytes, ms: nowMs };
    this.#seen.set(info, seen);
    if (this.#emptied.has(info) || this.#damaged.get(info) === liveBytes) {
      return false;
    }
    const isQuiet = !isYielding && nowMs - seen.ms >= limits.quietMs;
    const isDue = this.#isOverdue(info, nowMs) || isQuiet || effort !== "normal";
    const isSmall = bytes < smallShare * limits.fileBytesMax;
    if (info.isOpen) {
      // Entries that are not applied yet look like garbage, so a busy file of the log stays open.
      // On a nearly full disk, a small one stays open too, or each round would begin a new file.
      const isWaiting = info === log.appender.current && !isDue;
      if (isWaiting || (effort === "urgent" && isSmall && nowMs - seen.ms < limits.quietMs)) {
        return false;
      }
    } else if (isSmall) {
      return true;
    }
    const { busy, changing, crowded, quiet, forced } = garbageShare;
    const waiting = isCrowded ? crowded : isYielding ? busy : changing;
    const share = effort === "forced" ? forced : isDue ? quiet : waiting;
    return bytes - liveBytes >= share * bytes;
  }

  /** While a reader keeps the original, a move frees nothing. A long backup could fill the disk. */
  #waitsForReaders({ number, liveBytes }: PayloadFileInfo): boolean {
    const { table, limits } = this.#options;
    const twiceBytes = [...this.#emptied.values()].reduce((sum, each) => sum + each.movedBytes, 0);
    return liveBytes > 0 && twiceBytes >= limits.fileBytesMax && !table.watchViews(number)();
  }

  /** A failed write would stop the node, so a move leaves the space of one more file free. */
  async #hasSpaceFor({ liveBytes }: PayloadFileInfo): Promise<boolean> {
    const { table, limits } = this.#options;
    return liveBytes === 0 || (await table.files.freeBytes()) >= liveBytes + limits.fileBytesMax;
  }

  /** Moves all rows out of a file. The back references name them, not the estimate. */
  async #empty(info: PayloadFileInfo): Promise<void> {
    const { table, state } = this.#options;
    const movedBytes = info.liveBytes;
    info.isRetiring = true;
    await this.#unlessDamaged(info, async () => {
      let isIntact = true;
      for await (const rows of checkedRowsOf(state.inner, table, info.number)) {
        const intact = rows.filter((row) => row.isIntact);
        isIntact &&= intact.length === rows.length;
        if (intact.length > 0) {
          await state.move(intact);
        }
      }
      if (isIntact) {
        await state.forget(info.number);
        info.live = new Map();
        this.#emptied.set(info, { isUnread: table.watchViews(info.number), movedBytes });
      } else {
        this.#damaged.set(info, info.liveBytes);
        table.suspects.add(info.number);
      }
    });
  }

  /** Leaves a file with damaged back references alone. The verification reports it. */
  async #unlessDamaged(info: PayloadFileInfo, run: () => Promise<void>): Promise<void> {
    try {
      await run();
    } catch (error) {
      const isDamage = error instanceof StoreFailure && error.code === "corrupt";
      if (!isDamage || this.#options.state.failure !== null) {
        throw error;
      }
      this.#damaged.set(info, info.liveBytes);
    }
  }

  async #removeEmptied(): Promise<void> {
    const { table } = this.#options;
    for (const [info, { isUnread }] of this.#emptied) {
      if (isUnread()) {
        table.checkUsable();
        await table.remove(info);
        this.#emptied.delete(info);
      }
    }
  }
}
