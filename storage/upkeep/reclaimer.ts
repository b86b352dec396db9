import { Buffer } from "node:buffer";
import { readFile, rm, writeFile } from "node:fs/promises";
import { allKeys } from "../disk/key-ranges.ts";
import { type DiskSpace, measureSpace } from "../directory/disk-space.ts";
import type { KeyRange } from "../disk/database.ts";
import { type GarbageSpan, spansMax } from "../disk/garbage-map.ts";
import type { LevelDatabase } from "../disk/level-database.ts";
import { covers } from "../disk/lost-ranges.ts";
import { rangesToCompact, slicesOf, type CompactionThresholds } from "./compaction-plan.ts";

/** Controls one run of a reclaimer. */
export interface ReclaimRun {
  /** Waits for this time. Rejects if the run must end. */
  pause(ms: number): Promise<void>;
  /** Called after each slice, with the size that it had before. */
  onSlice(bytes: number): void;
}

/** The error of a compaction that could fill the disk. */
export class NoRoomError extends Error {
  override readonly name = "NoRoomError";
}

const MiB = 1024 * 1024;
/** Minimum size of new garbage before the reclaimer looks for ranges to compact. */
const newGarbageBytesMin = MiB;
/** Part of a range that must be garbage. A disk that is nearly full justifies more work. */
const garbageShare = { ok: 1 / 10, scarce: 1 / 100 };
/** Maximum size of a slice. A node that stops must wait for the slice in progress. */
const sliceBytesMax = 64 * MiB;
/** Maximum size of a database that is cheap enough to compact as a whole, again and again. */
const smallBytesMax = 1024 * MiB;
const halfTableBytes = MiB;
const iteratorPollMs = 500;

/**
 * Returns the space of deleted data in one LevelDB. It compacts only the ranges in which a good
 * part of the data was deleted, so its work follows the deleted bytes and not the size of the
 * database. `reclaim` and `compactAll` must not run at the same time.
 */
export class Reclaimer {
  readonly #database: LevelDatabase;
  readonly #space: DiskSpace;
  readonly #file: string;
  /** `GarbageMap.addedBytes` at the last complete run, and when the file was saved. */
  #handledBytes = 0;
  #savedBytes = 0;
  /** The spans that the run in progress has not compacted yet. */
  #taken: readonly GarbageSpan[] = [];
  #wasScarce = false;
  /** Whether files may be left that an iterator used while they were compacted. */
  #mayHaveLeftovers = false;

  constructor(database: LevelDatabase, space: DiskSpace) {
    this.#database = database;
    this.#space = space;
    this.#file = `${database.path}.garbage`;
  }

  /** Adds the garbage that an earlier process has left. */
  async load(): Promise<void> {
    for (const span of await loadGarbage(this.#file)) {
      this.#database.garbage.add(span);
    }
  }

  /** Saves the spans of garbage for the next process, if they have grown notably. */
  async save(): Promise<void> {
    if (this.#database.garbage.addedBytes - this.#savedBytes >= newGarbageBytesMin) {
      await this.#save();
    }
  }

  /** Resolves to the size of all tables. */
  sizeBytes(): Promise<number> {
    return this.#database.sizeOf(allKeys);
  }

  /**
   * Compacts the ranges that are worth it. After each slice it pauses for as long as the slice
   * took. Call it regularly.
   */
  async reclaim(run: ReclaimRun): Promise<void> {
    const { garbage } = this.#database;
    const { addedBytes } = garbage;
    const isScarce = this.#space.state !== "ok";
    const isDue =
      addedBytes - this.#handledBytes >= newGarbageBytesMin || (isScarce && !this.#wasScarce);
    if (!isDue) {
      await this.#deleteLeftovers();
      return;
    }
    this.#taken = garbage.take();
    try {
      await this.#awaitIterators(run);
      await this.#checkFreeSpace();
      await this.#database.tables.flush();
      for (const range of await rangesToCompact(
        this.#taken,
        this.#sizeOf,
        await this.#thresholds(isScarce),
      )) {
        await this.#compact(range, run, 1);
        this.#taken = this.#taken.filter((span) => !covers(range, span));
      }
      this.#handledBytes = addedBytes;
      this.#wasScarce = isScarce;
    } finally {
      await this.#putBack();
    }
  }

  /**
   * Rewrites the whole database without pauses. Files that an open iterator can read stay, and
   * `reclaim` deletes them later.
   */
  async compactAll(run: ReclaimRun): Promise<void> {
    const { garbage } = this.#database;
    this.#taken = garbage.take();
    try {
      await this.#checkFreeSpace();
      await this.#database.tables.flush();
      await this.#compact(allKeys, run, 0);
      await this.#database.tables.flush();
      this.#taken = [];
    } finally {
      await this.#putBack();
    }
  }

  /** Frees every byte that it can in a small database. Call it while the disk is nearly full. */
  async freeAllSpace(): Promise<void> {
    if ((await this.sizeBytes()) > smallBytesMax) {
      return;
    }
    // Given all keys, LevelDB merges two small tables with all older ones between them in one step.
    for await (const slice of slicesOf(allKeys, this.#sizeOf, this.#sliceBytes)) {
      // An iterator would keep the old files beside the new ones.
      if (this.#database.watchIterators()()) {
        return;
      }
      await this.#database.tables.compact(slice);
      if (!this.#space.canCompact(await measureSpace(this.#database.path))) {
        return;
      }
    }
  }

  readonly #sizeOf = (range: KeyRange): Promise<number> => this.#database.sizeOf(range);

  /** Each compaction also rewrites tables at the ends of its range, more in a deeper database. */
  async #thresholds(isScarce: boolean): Promise<CompactionThresholds> {
    const gainBytes = Math.min(4 * MiB, Math.max(MiB / 16, (await this.sizeBytes()) / 4096));
    return { share: isScarce ? garbageShare.scarce : garbageShare.ok, gainBytes };
  }

  /** Waits for the deletions in flight, and then for the iterators that may be older than they. */
  async #awaitIterators(run: ReclaimRun): Promise<void> {
    await run.pause(iteratorPollMs);
    const isPinned = this.#database.watchIterators();
    while (isPinned()) {
      await run.pause(iteratorPollMs);
    }
  }

  async #compact(range: KeyRange, run: ReclaimRun, restRatio: number): Promise<void> {
    for await (const slice of slicesOf(range, this.#sizeOf, this.#sliceBytes)) {
      await this.#checkFreeSpace();
      const startedMs = performance.now();
      this.#mayHaveLeftovers = true;
      const innerKeys: Uint8Array[] = [];
      for await (const { gte } of slicesOf(slice, this.#sizeOf, halfTableBytes)) {
        innerKeys.push(gte);
      }
      await this.#database.tables.rewrite(slice, innerKeys);
      run.onSlice(slice.bytes);
      await run.pause(restRatio * (performance.now() - startedMs));
    }
  }

  get #sliceBytes(): number {
    return Math.min(sliceBytesMax, this.#space.limits.lowBytes / 4);
  }

  async #checkFreeSpace(): Promise<void> {
    const size = await measureSpace(this.#database.path);
    if (!this.#space.canCompact(size)) {
      throw new NoRoomError("the disk has too little free space for a compaction: enlarge it");
    }
  }

  async #deleteLeftovers(): Promise<void> {
    if (this.#database.watchIterators()()) {
      this.#mayHaveLeftovers = true;
    } else if (this.#mayHaveLeftovers) {
      await this.#checkFreeSpace();
      await this.#database.tables.flush();
      this.#mayHaveLeftovers = false;
    }
  }

  async #putBack(): Promise<void> {
    this.#database.garbage.putBack(this.#taken);
    this.#taken = [];
    await this.#save();
  }

  async #save(): Promise<void> {
    const { garbage } = this.#database;
    this.#savedBytes = garbage.addedBytes;
    await saveGarbage(this.#file, [...this.#taken, ...garbage.spans()]);
  }
}

/**
 * Saves the spans of a `GarbageMap` for the next start. The file is only a hint, so it is not
 * synced, and a failure to write it is ignored.
 */
async function saveGarbage(path: string, spans: readonly GarbageSpan[]): Promise<void> {
  const hex = (key: Uint8Array): string => Buffer.from(key).toString("hex");
  const lines = spans.map(({ gte, lt, bytes }) => `${hex(gte)} ${hex(lt)} ${Math.ceil(bytes)}\n`);
  const saved = lines.length === 0 ? rm(path, { force: true }) : writeFile(path, lines.join(""));
  await saved.catch(() => {});
}

/** Returns the saved spans. Leaves out lines that are malformed. */
async function loadGarbage(path: string): Promise<readonly GarbageSpan[]> {
  const text = await readFile(path, "latin1").catch(() => "");
  return [...text.matchAll(/^([0-9a-f]*) ([0-9a-f]+) (\d{1,15})$/gm)]
    .slice(0, 2 * spansMax)
    .map(([, gte = "", lt = "", bytes]) => ({
      gte: Buffer.from(gte, "hex"),
      lt: Buffer.from(lt, "hex"),
      bytes: Number(bytes),
    }))
    .filter(({ gte, lt }) => Buffer.compare(gte, lt) < 0);
}
