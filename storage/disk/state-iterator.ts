import { setImmediate as nextPass } from "node:timers/promises";
import { CursorMerge } from "./cursor-merge.ts";
import type { DatabaseIterator, DatabasePair, IterateOptions, KeyRange } from "./database.ts";
import type { ScanStart } from "./empty-ranges.ts";
import { StoreFailure } from "./failure.ts";
import { compareKeys, keyAfter } from "./key-ranges.ts";
import { type LostRanges, overlaps } from "./lost-ranges.ts";
import type { ReadAhead } from "./read-ahead.ts";
import type { SourceCursor, ScanRest, TableScan } from "./row-sources.ts";
import type { WriteBuffer } from "./write-buffer.ts";

/** The rows of a range at one moment. */
export interface ScanSources {
  /** The newest first. */
  readonly buffers: readonly { readonly rows: WriteBuffer; readonly moment: number }[];
  readonly tables: TableScan;
  readonly lost: LostRanges;
  /** Null for a reverse scan. */
  readonly start: ScanStart | null;
}

/** One call of `next` or `nextNames`. */
interface Step<Row> {
  readonly rows: Row[];
  readonly count: number;
  readonly rowOf: (cursor: SourceCursor) => Row;
  bytes: number;
  /** Null when the range has ended. */
  rest: ScanRest | null;
  /** Number of keys that it has passed, including deleted ones. */
  passed: number;
  isDone: boolean;
}

const stepBytesMax = 1024 * 1024;
/** Time for all scans in one pass of the event loop, and the least that each of them gets. */
const sliceMs = 2;
const shareMs = 0.2;
const keysPerClockRead = 16;
const orderedPerClockRead = 128;
/** On a cold disk, a scan reads so many bytes ahead in each source. */
const ahead = { bytesPerKey: 256, bytesMax: 512 * 1024 };
const noBytes = new Uint8Array(0);

/** The time that scans and their callers may use in this pass of the event loop. */
let slice: { readonly endMs: number; readonly ended: Promise<void> } | null = null;

function thisSlice(): NonNullable<typeof slice> {
  slice ??= {
    endMs: performance.now() + sliceMs,
    ended: nextPass().then(() => void (slice = null)),
  };
  return slice;
}

/**
 * Merges the sources of a scan. Between two slices of work it has only its position, and no block.
 * So a step that fails can be repeated, and `seek` costs nothing.
 */
export class StateIterator implements DatabaseIterator {
  #sources: ScanSources | null;
  readonly #options: IterateOptions;
  readonly #readAhead: ReadAhead;
  #rest: ScanRest | null = null;
  #step: Promise<unknown> | null = null;
  /** Set until the scan has found its first row, or has been moved. */
  #start: ScanStart | null = null;

  constructor(sources: ScanSources, range: KeyRange, options: IterateOptions, disk: ReadAhead) {
    this.#sources = sources;
    this.#options = options;
    this.#readAhead = disk;
    this.seek({ gte: sources.start?.gte ?? range.gte, lt: range.lt });
    this.#start = sources.start;
    if (this.#rest === null) {
      this.#found(range.lt, 0);
    }
  }

  get isOpen(): boolean {
    return this.#sources !== null;
  }

  seek({ gte, lt }: KeyRange): void {
    this.#start = null;
    this.#rest = restOf(gte, lt, this.#options.reverse === true);
  }

  next(count: number): Promise<readonly DatabasePair[]> {
    const valueOf = this.#options.keysOnly === true ? () => noBytes : copyValue;
    return this.#begin(count, (cursor) => [keyOf(cursor), valueOf(cursor)] as const);
  }

  nextNames(count: number): Promise<readonly string[]> {
    const skipped = this.#options.namesAfter?.length ?? 0;
    return this.#begin(count, (it) => it.keyIn.toString("latin1", it.keyAt + skipped, it.keyEnd));
  }

  async close(): Promise<void> {
    if (this.#step !== null) {
      await Promise.allSettled([this.#step]);
    }
    this.#sources?.tables.close();
    this.#sources = null;
  }

  #begin<Row>(countMax: number, rowOf: Step<Row>["rowOf"]): Promise<readonly Row[]> {
    const rest = this.#rest;
    // Small steps give the caller all rows before known damage.
    const meetsDamage = rest !== null && this.#sources?.lost.all.some((it) => overlaps(it, rest));
    const count = meetsDamage === true ? 1 : countMax;
    const rows = this.#run({ rows: [], count, rowOf, bytes: 0, rest, passed: 0, isDone: false });
    this.#step = rows;
    return rows;
  }

  async #run<Row>(step: Step<Row>): Promise<readonly Row[]> {
    const sources = this.#sources;
    if (sources === null) {
      throw new StoreFailure("closed", "the scan was closed");
    }
    while (step.rest !== null && !step.isDone) {
      if (this.#readAhead.isCold) {
        const bytes = ahead.bytesPerKey * Math.max(step.count, step.passed);
        await sources.tables.prepare(step.rest, Math.min(bytes, ahead.bytesMax));
      }
      await (performance.now() > thisSlice().endMs ? thisSlice().ended : null);
      const endMs = Math.max(thisSlice().endMs, performance.now() + shareMs);
      if (isOrdered(sources, endMs)) {
        this.#merge(sources, step, step.rest, endMs);
      }
    }
    this.#rest = step.rest;
    this.#step = null;
    return step.rows;
  }

  /** Adds rows to a step until it is done, or until the time has come. */
  #merge<Row>(sources: ScanSources, step: Step<Row>, rest: ScanRest, endMs: number): void {
    const { buffers, tables, lost } = sources;
    let clockMs = performance.now();
    const merge = new CursorMerge(
      [...buffers.map(({ rows, moment }) => rows.cursor(moment, rest)), ...tables.cursors(rest)],
      rest,
    );
    for (let cursor = merge.next(); cursor !== undefined; cursor = merge.next()) {
      // The cursors have skipped their damaged blocks up to this key.
      if (lost.all.length > 0) {
        lost.refuse(partUpTo(rest, keyOf(cursor)));
      }
      if (cursor.valueEnd >= 0) {
        if (this.#start !== null) {
          this.#found(keyOf(cursor), step.passed);
        }
        step.rows.push(step.rowOf(cursor));
        step.bytes += cursor.keyEnd - cursor.keyAt;
        step.bytes += this.#options.keysOnly === true ? 0 : cursor.valueEnd - cursor.valueAt;
        step.isDone = step.rows.length >= step.count || step.bytes >= stepBytesMax;
      }
      if (step.passed++ % keysPerClockRead === 0) {
        const beforeMs = clockMs;
        clockMs = performance.now();
        this.#readAhead.blocked(clockMs - beforeMs);
      }
      if (step.isDone || clockMs > endMs) {
        step.rest = restAfter(rest, keyOf(cursor));
        return;
      }
    }
    lost.refuse(rest);
    this.#found(rest.lt, step.passed);
    step.rest = null;
  }

  #found(key: Uint8Array, passed: number): void {
    this.#start?.found(key, passed);
    this.#start = null;
  }
}

function isOrdered({ buffers }: ScanSources, endMs: number): boolean {
  for (const { rows, moment } of buffers) {
    while (!rows.order(moment, orderedPerClockRead)) {
      if (performance.now() > endMs) {
        return false;
      }
    }
  }
  return true;
}

/** Returns the keys of `rest` up to and including `key`. */
function partUpTo({ gte, lt, isReverse }: ScanRest, key: Uint8Array): KeyRange {
  return isReverse ? { gte: key, lt } : { gte, lt: keyAfter(key) };
}

function restOf(gte: Uint8Array, lt: Uint8Array, isReverse: boolean): ScanRest | null {
  return compareKeys(gte, lt) < 0 ? { gte, lt, isReverse } : null;
}

function restAfter({ gte, lt, isReverse }: ScanRest, key: Uint8Array): ScanRest | null {
  return isReverse ? restOf(gte, key, true) : restOf(keyAfter(key), lt, false);
}

function copyOf(bytes: Buffer, at: number, end: number): Uint8Array {
  const copy = Buffer.allocUnsafe(end - at);
  bytes.copy(copy, 0, at, end);
  return copy;
}

function keyOf({ keyIn, keyAt, keyEnd }: SourceCursor): Uint8Array {
  return copyOf(keyIn, keyAt, keyEnd);
}

function copyValue({ valueIn, valueAt, valueEnd }: SourceCursor): Uint8Array {
  return copyOf(valueIn, valueAt, valueEnd);
}
