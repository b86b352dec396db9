import { StoreFailure } from "../disk/failure.ts";
import { liveRowsOf } from "./back-references.ts";
import { checkedRowsOf } from "./file-check.ts";
import { countLive, type PayloadFileInfo, type FileTable } from "./file-table.ts";
import type { LogPayloads } from "./log-payloads.ts";
import type { PayloadLimits } from "./payload-limits.ts";
import type { StatePayloads } from "./state-payloads.ts";

interface PayloadCollectorOptions {
  readonly table: FileTable;
  readonly log: LogPayloads;
  readonly state: StatePayloads;
  readonly limits: PayloadLimits;
}

/**
 * How eagerly a round reclaims space. `normal` defers files while clients write or garbage still
 * accumulates. `urgent` (the disk is nearly full) does not. `forced` also recounts all files.
 */
export type CollectionEffort = "normal" | "urgent" | "forced";

/** Space amplification (total bytes / live bytes) above which the files count as "crowded". */
const crowdedRatio = 1.75;
/**
 * The minimum fraction of garbage for collecting a file, by situation. If the files are crowded, at
 * least one of them reaches the threshold `crowded`, so a round always finds work.
 */
const garbageThreshold = {
  busy: 1,
  changing: 3 / 4,
  crowded: 1 - 1 / crowdedRatio,
  quiet: 1 / 10,
  forced: 1 / 50,
};
/** The node counts as busy for `quietMs` each time its log grows by this fraction of a file. */
const busyShare = 1 / 16;
/** The space of deleted values is reclaimed after this many `quietMs`, even on a busy node. */
const waitFactorMax = 6;
/** Files whose live bytes one round counts after a restart. Each costs up to 8,000 row reads. */
const countsPerRound = 6;
/** A closed file below this fraction of the maximum size is merged with others. */
const smallShare = 1 / 16;

/** A file that no row refers to any more. It is deleted when its last reader has finished. */
interface EmptiedFile {
  readonly isUnread: () => boolean;
  /** Size of the payloads that are on disk twice until the file is deleted. */
  readonly movedBytes: number;
}

/**
 * Reclaims the disk space of payloads that no row refers to. A payload is a large value that is
 * stored in an append-only file, outside LevelDB. The collector copies a file's live payloads to
 * another file, updates their rows, and deletes the file. Only one round may run at a time.
 */
export class PayloadCollector {
  readonly #options: PayloadCollectorOptions;
  /** For each file, its live bytes and when a round last saw that number change. */
  readonly #lastChange = new WeakMap<
    PayloadFileInfo,
    { readonly liveBytes: number; readonly ms: number }
  >();
  /** For each file, since when its deleted values have exceeded the threshold `quiet`. */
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

  /** Collects every file that exceeds its garbage threshold, the emptiest first. */
  async runRound(nowMs: number, effort: CollectionEffort): Promise<void> {
    const { table, log, state } = this.#options;
    await this.#removeEmptied();
    for (const info of this.#filesToCount(nowMs, effort)) {
      await this.#countLiveBytes(info);
    }
    const files = [...table.infos.values()]
      .map((info) => ({ info, bytes: info.bytes, liveBytes: info.liveBytes }))
      .sort((a, b) => a.liveBytes * b.bytes - b.liveBytes * a.bytes);
    let excessBytes = files.reduce((sum, it) => sum + it.bytes - crowdedRatio * it.liveBytes, 0);
    const garbageBytes = files.reduce((sum, it) => sum + it.bytes - it.liveBytes, 0);
    // Defer to clients only while free space exceeds the garbage: a full disk refuses writes.
    const mayYield = (await table.files.freeBytes().catch(() => 0)) > garbageBytes;
    for (const { info, bytes, liveBytes } of files) {
      // Check for each file, because clients may resume writing during a long round.
      const isYielding = this.#checkBusy(nowMs) && mayYield;
      if (!this.#shouldCollect(info, nowMs, effort, { isCrowded: excessBytes > 0, isYielding })) {
        continue;
      }
      excessBytes -= bytes - liveBytes;
      table.checkUsable();
      for (const { appender } of [log, state]) {
        if (appender.current === info) {
          await appender.close();
        }
      }
      // The log adds no pointers to a closed file, so this result cannot become stale.
      const isFree = !info.isOpen && info.pins === 0 && !(await log.needs(info));
      const mayMove = isFree && !this.#waitsForReaders(info) && (await this.#hasSpaceFor(info));
      if (mayMove && info.pins === 0) {
        await this.#evacuate(info);
        await this.#removeEmptied();
      }
    }
  }

  /** Returns the files to count: uncounted ones, or else one per `quietMs`, to correct drift. */
  #filesToCount(nowMs: number, effort: CollectionEffort): readonly PayloadFileInfo[] {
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

  async #countLiveBytes(info: PayloadFileInfo): Promise<void> {
    const live = new Map<string, number>();
    await this.#unlessDamaged(info, async () => {
      for await (const { key, pointer } of liveRowsOf(this.#options.state.inner, info.number)) {
        countLive(live, key, pointer.length);
      }
    });
    info.live = live;
    info.isCounted = true;
  }

  #checkBusy(nowMs: number): boolean {
    const { log, limits } = this.#options;
    if (log.writtenBytes - this.#busy.writtenBytes >= busyShare * limits.fileBytesMax) {
      this.#busy = { ms: nowMs, writtenBytes: log.writtenBytes };
    }
    return nowMs - this.#busy.ms < limits.quietMs;
  }

  /** Tracks how long deleted values have waited, and returns whether that is too long. */
  #checkOverdue(info: PayloadFileInfo, nowMs: number): boolean {
    if (info.bytes - info.liveBytes - info.replacedBytes < garbageThreshold.quiet * info.bytes) {
      this.#deletedMs.delete(info);
      return false;
    }
    const sinceMs = this.#deletedMs.get(info) ?? nowMs;
    this.#deletedMs.set(info, sinceMs);
    return nowMs - sinceMs >= waitFactorMax * this.#options.limits.quietMs;
  }

  #shouldCollect(
    info: PayloadFileInfo,
    nowMs: number,
    effort: CollectionEffort,
    { isCrowded, isYielding }: { readonly isCrowded: boolean; readonly isYielding: boolean },
  ): boolean {
    const { log, limits } = this.#options;
    const { bytes, liveBytes } = info;
    const before = this.#lastChange.get(info);
    const seen = before?.liveBytes === liveBytes ? before : { liveBytes, ms: nowMs };
    this.#lastChange.set(info, seen);
    if (this.#emptied.has(info) || this.#damaged.get(info) === liveBytes) {
      return false;
    }
    const isQuiet = !isYielding && nowMs - seen.ms >= limits.quietMs;
    const isDue = this.#checkOverdue(info, nowMs) || isQuiet || effort !== "normal";
    const isSmall = bytes < smallShare * limits.fileBytesMax;
    if (info.isOpen) {
      // Unapplied entries look like garbage, so the log's current file stays open while it is busy.
      // On a nearly full disk a small file stays open too, or each round would start a new one.
      const isWaiting = info === log.appender.current && !isDue;
      if (isWaiting || (effort === "urgent" && isSmall && nowMs - seen.ms < limits.quietMs)) {
        return false;
      }
    } else if (isSmall) {
      return true;
    }
    const { busy, changing, crowded, quiet, forced } = garbageThreshold;
    const waiting = isCrowded ? crowded : isYielding ? busy : changing;
    const share = effort === "forced" ? forced : isDue ? quiet : waiting;
    return bytes - liveBytes >= share * bytes;
  }

  /** Moving a file that a reader still uses frees nothing, so a long backup could fill the disk. */
  #waitsForReaders({ number, liveBytes }: PayloadFileInfo): boolean {
    const { table, limits } = this.#options;
    const duplicatedBytes = [...this.#emptied.values()].reduce(
      (sum, each) => sum + each.movedBytes,
      0,
    );
    return liveBytes > 0 && duplicatedBytes >= limits.fileBytesMax && !table.watchViews(number)();
  }

  /** A failed write would stop the node, so a move leaves the space of one more file free. */
  async #hasSpaceFor({ liveBytes }: PayloadFileInfo): Promise<boolean> {
    const { table, limits } = this.#options;
    return liveBytes === 0 || (await table.files.freeBytes()) >= liveBytes + limits.fileBytesMax;
  }

  /** Moves all live payloads out of a file. Finds them by the exact index of back references. */
  async #evacuate(info: PayloadFileInfo): Promise<void> {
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

  /** Runs `run`, and skips the file if its back references are corrupt. The scrubber reports it. */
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
