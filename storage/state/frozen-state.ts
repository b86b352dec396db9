import { assert } from "../../cluster/assert.ts";
import type { Database, DatabaseIterator, KeyRange } from "../disk/database.ts";
import { StateDigest } from "../disk/digest.ts";
import { StoreFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { prefixRange, stateKey, stateRange } from "../disk/keys.ts";
import { covers, overlaps } from "../disk/lost-ranges.ts";
import { openRow } from "../disk/sealed-row.ts";
import type { OverlayRow } from "./overlay.ts";
import { StateScan, stateRowId } from "./state-scan.ts";
import { soleRow } from "./state-tables.ts";

/** The rows that a `FrozenState` keeps. */
export interface FrozenRows {
  readonly database: Database;
  /** The first bytes of their keys. */
  readonly prefix: Uint8Array;
  /** The rows that replace those of the database now, in order. */
  readonly overlay: readonly OverlayRow[];
  /** The tables that get an iterator of their own, in ascending order. */
  readonly tables: readonly number[];
  /** Called with the digest of the rows minus the expected one, unless that is zero. */
  readonly onMismatch: (difference: StateDigest) => void;
}

/** A range with its iterator. */
interface Part {
  readonly range: KeyRange;
  readonly iterator: DatabaseIterator;
  isUsed: boolean;
}

/**
 * The rows of one shard as they were at one applied index, including those that were not on disk
 * yet. Nothing that happens to the replica changes them. They hold disk space until `close`.
 *
 * All iterators are opened at once. A batch that takes effect between two of them does no harm,
 * because the overlay has its rows. Each table that the caller scans has its own iterator, which
 * finds its first row on another thread. A seek would block the event loop for that.
 */
export class FrozenState {
  /** The ranges between the tables that have their own iterators. */
  readonly otherRanges: readonly KeyRange[];
  readonly #rows: FrozenRows;
  readonly #overlay: ReadonlyMap<string, OverlayRow>;
  readonly #parts: readonly Part[];
  /** The iterator of `get`, and a promise that resolves when it is free. */
  readonly #seeker: DatabaseIterator;
  #sought: Promise<unknown> = Promise.resolve();

  constructor(rows: FrozenRows) {
    this.#rows = rows;
    this.#overlay = new Map(rows.overlay.map((row) => [row.id, row]));
    const whole = prefixRange(rows.prefix);
    const named = rows.tables.map((table) => this.rangeOf(table));
    this.otherRanges = rangesBetween(whole, named);
    const open = (range: KeyRange): DatabaseIterator =>
      rows.database.iterate(range, { isLasting: true });
    this.#parts = [...named, ...this.otherRanges].map((range) => {
      return { range, iterator: open(range), isUsed: false };
    });
    this.#seeker = open(whole);
  }

  /** Resolves to the content of a row, or null. Rejects with a StoreFailure if it is damaged. */
  async get(table: number, key: Uint8Array): Promise<Uint8Array | null> {
    const rowKey = stateKey(this.#rows.prefix, table, key);
    const changed = this.#overlay.get(stateRowId(rowKey));
    const record = changed === undefined ? await this.#seek(rowKey) : changed.record;
    return record && openRow(this.#rows.database, rowKey, record);
  }

  /**
   * Returns the content of a row that has existed and never changes, if the database still has it.
   * That is much faster than `get`, which the caller needs otherwise.
   */
  getIfKept(table: number, key: Uint8Array): Uint8Array | null {
    const { database, prefix } = this.#rows;
    const rowKey = stateKey(prefix, table, key);
    const record = database.getSync(rowKey);
    return record === undefined ? null : openRow(database, rowKey, record);
  }

  /** Keeps a cold disk from blocking the event loop when `getIfKept` reads these rows. */
  async prepare(table: number, keys: readonly Uint8Array[]): Promise<void> {
    const { database, prefix } = this.#rows;
    if (keys.length > 0 && database.readAhead?.isCold === true) {
      await database.readAhead.load(keys.map((key) => stateKey(prefix, table, key)));
    }
  }

  #seek(key: Uint8Array): Promise<Uint8Array | null> {
    const record = this.#sought.then(async () => {
      this.#seeker.seek({ gte: key, lt: keyAfter(key) });
      return (await this.#seeker.next(1))[0]?.[1] ?? null;
    });
    this.#sought = record.catch(() => null);
    return record;
  }

  /**
   * Returns a scan of a range, which adds each row to `digest`. The range must lie within one of
   * the named tables or `otherRanges`, each of which has one scan at a time. `close` ends it.
   */
  scan(range: KeyRange, digest: StateDigest): Pick<StateScan, "next"> {
    const part = this.#parts.find((each) => covers(each.range, range));
    assert(part !== undefined, "a scan of a frozen state lies within one of its parts");
    if (part.isUsed || !covers(range, part.range)) {
      part.iterator.seek(range);
    }
    part.isUsed = true;
    const isInRange = ({ key }: OverlayRow): boolean =>
      Buffer.compare(range.gte, key) <= 0 && Buffer.compare(key, range.lt) < 0;
    const { database, overlay } = this.#rows;
    return new StateScan(database, part.iterator, overlay.filter(isInRange), digest);
  }

  /** Returns the keys that a table has in the database. */
  rangeOf(table: number): KeyRange {
    return stateRange(this.#rows.prefix, table, soleRow, null);
  }

  /** Returns the parts of a range that are known to be damaged, in order. */
  lostIn(whole: KeyRange): readonly KeyRange[] {
    return (this.#rows.database.lost?.all ?? [])
      .filter((lost) => overlaps(lost, whole))
      .map(({ gte, lt }) => ({
        gte: Buffer.compare(gte, whole.gte) < 0 ? whole.gte : gte,
        lt: Buffer.compare(lt, whole.lt) > 0 ? whole.lt : lt,
      }))
      .sort((a, b) => Buffer.compare(a.gte, b.gte));
  }

  /** Throws StoreFailure `corrupt` unless `digest`, which has all rows, is the expected one. */
  compare(digest: StateDigest, expected: string): void {
    const difference = digest.minus(new StateDigest(Buffer.from(expected, "hex")));
    if (!difference.isZero) {
      this.#rows.onMismatch(difference);
      throw new StoreFailure("corrupt", "the rows of the shard do not match its digest");
    }
  }

  async close(): Promise<void> {
    await this.#sought;
    await Promise.all(
      [this.#seeker, ...this.#parts.map((it) => it.iterator)].map((it) => it.close()),
    );
  }
}

/** Returns the parts of `whole` outside of `gaps`, which lie within it and are in order. */
export function rangesBetween(whole: KeyRange, gaps: readonly KeyRange[]): readonly KeyRange[] {
  const ranges: KeyRange[] = [];
  let { gte } = whole;
  for (const gap of [...gaps, { gte: whole.lt, lt: whole.lt }]) {
    if (Buffer.compare(gte, gap.gte) < 0) {
      ranges.push({ gte, lt: gap.gte });
    }
    gte = Buffer.compare(gte, gap.lt) < 0 ? gap.lt : gte;
  }
  return ranges;
}
