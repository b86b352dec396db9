import { asError } from "../../../cluster/errors.ts";
import type { Revision } from "../../../cluster/types.ts";
import * as field from "../../codec/fields.ts";
import { decodeWith } from "../../codec/wire-codec.ts";
import { readU64, writeU64 } from "../../disk/keys.ts";
import type { StateRow } from "../../state/state-scan.ts";
import type { StateStore } from "../../state/state-store.ts";
import { soleRow, stateTable } from "../../state/state-tables.ts";
import type { Deadlines, Readings } from "./deadlines.ts";

/** The clocks of the index. The position of each is the first byte of its rows. */
const indexClocks = ["life", "delay", "wall"] as const;

type IndexClock = (typeof indexClocks)[number];

/** The end of a key's time to live or of its delay, as the record of the key names it. */
export interface DueTime {
  readonly clock: IndexClock;
  readonly dueMs: number;
  readonly revision: Revision;
}

/** The dependencies of the index. */
export interface DueIndexOptions {
  readonly store: StateStore;
  readonly deadlines: Deadlines;
  /** Returns whether the shard answers for a key. */
  readonly owns: (key: Uint8Array) => boolean;
  /** Time after which a failed read is repeated. */
  readonly reofferMs: number;
}

/** A position among the rows of one clock. */
interface Place {
  readonly dueMs: number;
  readonly key: Uint8Array;
}

/** The rows of one clock that have a copy in memory. */
class Window {
  /** Each row before it has a copy, unless the shard does not own its key, or `read` lacks it. */
  next: Place = { dueMs: 0, key: soleRow };
  /** The read that is under way. */
  read: { readonly from: Place; readonly done: Promise<void> } | null = null;
  /** The error of the last read, and the monotonic time of the next attempt. */
  failure: { readonly error: Error; readonly untilMs: number } | null = null;

  goBackTo(place: Place): void {
    if ((place.dueMs - this.next.dueMs || Buffer.compare(place.key, this.next.key)) < 0) {
      this.next = place;
    }
  }
}

/** The leader reads the rows that are due within this time. */
const aheadMs = 1000;
/** It reads on when its window ends within this time. */
const marginMs = 250;
/** Maximum memory of the copies for one clock. */
const windowBytesMax = 128 * 1024;
const rowsPerStep = 256;

const revisionField = field.versioned("a row of the index of deadlines", 1, field.revision);
const countsRow = Uint8Array.of(2);
const countsField = field.versioned(
  "the size of the index of deadlines",
  1,
  field.struct<Record<IndexClock, number>>({
    life: field.uint,
    delay: field.uint,
    wall: field.uint,
  }),
);

/**
 * The deadlines and delays of a shard's keys, on disk and in the order in which they are due. The
 * leader copies the next ones to `Deadlines`. It reads on from where it has stopped, so it passes
 * each deleted row once.
 */
export class DueIndex {
  readonly #options: DueIndexOptions;
  #counts = { life: 0, delay: 0, wall: 0 };
  #isChanged = false;
  #windows = newWindows();
  /** The time of day at the last call of `readAhead`. */
  #wallMs = 0;

  constructor(options: DueIndexOptions) {
    this.#options = options;
    this.reload();
  }

  /** Number of rows. */
  get size(): number {
    return this.#counts.life + this.#counts.delay + this.#counts.wall;
  }

  /** Replaces a row of a key. The old one can be missing if an operator has accepted wrong rows. */
  replace(key: Uint8Array, before: DueTime | null, after: DueTime | null): void {
    const { store, deadlines, owns } = this.#options;
    if (before !== null) {
      const { clock, dueMs } = before;
      const row = store.find(stateTable.dueIndex, rowKeyOf(clock, dueMs, key));
      store.delete(row);
      deadlines.remove({ kind: kindOf(clock), key, owner: "" });
      this.#counts[clock] = Math.max(0, this.#counts[clock] - Number(row.record !== null));
      this.#isChanged = true;
    }
    if (after !== null) {
      const { clock, dueMs, revision } = after;
      const row = store.absent(stateTable.dueIndex, rowKeyOf(clock, dueMs, key));
      store.put(row, revisionField.write, revision);
      this.#counts[clock] += 1;
      this.#isChanged = true;
      if (before === null) {
        deadlines.countNew(kindOf(clock));
      }
      if (dueMs <= this.#windows[clock].next.dueMs && owns(key)) {
        this.#windows[clock].goBackTo({ dueMs, key: soleRow });
      }
    }
  }

  /** Returns whether keys may be due that have no copy in memory. */
  isBehind(now: Readings): boolean {
    const { next, read } = this.#windows.life;
    return this.#counts.life > 0 && Math.min(next.dueMs, read?.from.dueMs ?? Infinity) <= now.life;
  }

  /** Resolves to whether the shard has a key that is due at this time or before. */
  async hasKeysUpTo(lifeMs: number): Promise<boolean> {
    const { store, owns } = this.#options;
    const end = rowKeyOf("life", lifeMs + 1, soleRow);
    const scan = store.scan(stateTable.dueIndex, rowKeyOf("life", 0, soleRow), end);
    try {
      let rows = await scan.next(1);
      while (rows.length > 0 && !rows.some(({ key }) => owns(key.subarray(headBytes)))) {
        rows = await scan.next(rowsPerStep);
      }
      return rows.length > 0;
    } finally {
      await scan.close();
    }
  }

  /** Begins to read the rows that are due soon. Reports each read that has failed. */
  readAhead(now: Readings, onFailed: (error: Error) => void): void {
    if (now.wall < this.#wallMs - aheadMs) {
      // Otherwise the copies of far jobs could fill the window for hours.
      this.rewind();
    }
    this.#wallMs = now.wall;
    for (const clock of indexClocks) {
      const window = this.#windows[clock];
      const { next: from, read, failure } = window;
      const isNeeded = this.#counts[clock] > 0 && from.dueMs <= now[clock] + marginMs;
      if (isNeeded && read === null && this.#hasRoom(clock) && now.own >= (failure?.untilMs ?? 0)) {
        // Writes during the read move this position back again.
        window.next = { dueMs: Math.ceil(now[clock]) + aheadMs, key: soleRow };
        window.failure = null;
        window.read = { from, done: this.#read(clock, from, now.own) };
        if (failure !== null) {
          onFailed(failure.error);
        }
      }
    }
  }

  /** Resolves when the reads that are under way have ended. */
  async settled(): Promise<void> {
    for (const { read } of Object.values(this.#windows)) {
      await read?.done;
    }
  }

  /** Forgets all copies, because the shard's keys have changed without this index. */
  rewind(): void {
    this.#windows = newWindows();
    this.#options.deadlines.removeAll(({ isIndexed }) => isIndexed);
  }

  flush(): void {
    if (this.#isChanged) {
      this.#isChanged = false;
      const counts = this.size === 0 ? null : this.#counts;
      this.#options.store.set(stateTable.expiryClock, countsRow, countsField.write, counts);
    }
  }

  reload(): void {
    const stored = this.#options.store.read(stateTable.expiryClock, countsRow, countsField.read);
    this.#counts = stored ?? { life: 0, delay: 0, wall: 0 };
    this.#isChanged = false;
  }

  async #read(clock: IndexClock, from: Place, startMs: number): Promise<void> {
    const { store, reofferMs } = this.#options;
    const window = this.#windows[clock];
    const start = rowKeyOf(clock, from.dueMs, from.key);
    const scan = store.scan(
      stateTable.dueIndex,
      start,
      rowKeyOf(clock, window.next.dueMs, soleRow),
    );
    try {
      try {
        let rows = await scan.next(rowsPerStep);
        while (rows.length > 0 && rows.every((row) => this.#copy(clock, window, row))) {
          rows = await scan.next(rowsPerStep);
        }
      } finally {
        await scan.close();
      }
    } catch (error) {
      window.goBackTo(from);
      window.failure = { error: asError(error), untilMs: startMs + reofferMs };
    }
    window.read = null;
  }

  /** Copies a row. Returns false if the read must end before it. */
  #copy(clock: IndexClock, window: Window, row: StateRow): boolean {
    const { deadlines, owns } = this.#options;
    const dueMs = readU64(row.key, 1);
    const key = row.key.subarray(headBytes);
    if (window !== this.#windows[clock] || !this.#hasRoom(clock)) {
      window.goBackTo({ dueMs, key: Buffer.from(key) });
      return false;
    }
    if (owns(key)) {
      const revision = decodeWith(revisionField.read, row.body);
      deadlines.copy({ kind: kindOf(clock), key, owner: "" }, clock, dueMs, revision);
    }
    return true;
  }

  #hasRoom(clock: IndexClock): boolean {
    return this.#options.deadlines.indexedBytes[clock] < windowBytesMax;
  }
}

function newWindows(): Record<IndexClock, Window> {
  return { life: new Window(), delay: new Window(), wall: new Window() };
}

function kindOf(clock: IndexClock): "key" | "delay" {
  return clock === "life" ? "key" : "delay";
}

/** Length of the clock and the due time in the key of a row. */
const headBytes = 9;

function rowKeyOf(clock: IndexClock, dueMs: number, key: Uint8Array): Uint8Array {
  const rowKey = Buffer.allocUnsafe(headBytes + key.length);
  rowKey[0] = indexClocks.indexOf(clock);
  writeU64(rowKey, 1, dueMs);
  rowKey.set(key, headBytes);
  return rowKey;
}
