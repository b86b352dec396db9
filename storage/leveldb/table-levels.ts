import type { KeyRange } from "../disk/database.ts";
import { compareKeys as compare, keyAfter } from "../disk/key-ranges.ts";
import { sequenceBytes } from "./level-encoding.ts";
import type { LiveTable } from "./level-manifest.ts";

/** A table whose file stays readable after LevelDB has deleted it. */
export interface HeldTable extends LiveTable {
  /** The second link. If there is none, it names an open descriptor of the file. */
  readonly path: string;
}

/** Tables that do not overlap, in the order of their keys. */
export type TableRun = readonly HeldTable[];

/** The tables of a store at one moment, in their levels. */
export class TableLevels {
  readonly #tables = new Map<number, HeldTable>();
  /** Level 0 has its newest table first. The others do not overlap, and are ordered by keys. */
  readonly #levels: HeldTable[][] = Array.from({ length: 7 }, () => []);

  get(number: number): HeldTable | null {
    return this.#tables.get(number) ?? null;
  }

  /** Adds a table, or changes its level. */
  add(table: HeldTable): void {
    this.remove(table.number);
    const level = this.#levels[table.level] ?? [];
    level.splice(placeOf(level, table), 0, table);
    this.#tables.set(table.number, table);
  }

  remove(number: number): void {
    const table = this.#tables.get(number);
    if (table !== undefined) {
      const level = this.#levels[table.level] ?? [];
      level.splice(level.indexOf(table), 1);
      this.#tables.delete(number);
    }
  }

  /** Returns the tables that may have the key, those with the newer versions first. */
  holding(key: Uint8Array): readonly HeldTable[] {
    const found: HeldTable[] = [];
    for (const table of this.#levels[0] ?? []) {
      if (compare(table.smallest, key) <= 0 && compare(table.largest, key) >= 0) {
        found.push(table);
      }
    }
    for (let depth = 1; depth < this.#levels.length; depth++) {
      const level = this.#levels[depth] ?? [];
      const at = firstReaching(level, key);
      const table = at < level.length ? level[at] : undefined;
      if (table !== undefined && compare(table.smallest, key) <= 0) {
        found.push(table);
      }
    }
    return found;
  }

  /** Returns the tables with keys of a range as runs, those with the newer versions first. */
  runsOf(range: KeyRange): readonly TableRun[] {
    const inRange = (table: HeldTable): boolean => mayHaveKeys(table, range);
    const [top = [], ...deeper] = this.#levels;
    const near = (level: HeldTable[]): HeldTable[] =>
      level.slice(firstReaching(level, range.gte), firstReaching(level, range.lt) + 1);
    const runs = [...top.map((table) => [table]), ...deeper.map(near)];
    return runs.map((run) => run.filter(inRange)).filter((run) => run.length > 0);
  }
}

function placeOf(level: readonly LiveTable[], table: LiveTable): number {
  if (table.level === 0) {
    return level.filter(({ number }) => number > table.number).length;
  }
  // In stores of releases up to 0.5.0, several tables can end with versions of one key.
  const isNewer = (other: LiveTable | undefined): boolean =>
    other !== undefined &&
    compare(other.largest, table.largest) === 0 &&
    lastSequenceOf(other) > lastSequenceOf(table);
  let place = firstReaching(level, table.largest);
  while (isNewer(level[place])) {
    place += 1;
  }
  return place;
}

function lastSequenceOf({ last }: LiveTable): bigint {
  return Buffer.from(last.subarray(-sequenceBytes)).readBigUInt64LE();
}

/** Returns the position of the first table whose largest key is not below `key`. */
export function firstReaching(level: readonly LiveTable[], key: Uint8Array): number {
  let low = 0;
  let high = level.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (compare(level[middle]?.largest ?? key, key) < 0) {
      low = middle + 1;
    } else {
      high = middle;
    }
  }
  return low;
}

/** Returns whether the keys of a table overlap a range. */
export function mayHaveKeys({ smallest, largest }: LiveTable, { gte, lt }: KeyRange): boolean {
  return compare(smallest, lt) < 0 && compare(largest, gte) >= 0;
}

/** Returns the smallest range with all keys of these tables. */
export function spanOf(tables: readonly LiveTable[]): KeyRange {
  const lowest = (one: Uint8Array, other: Uint8Array) => (compare(one, other) < 0 ? one : other);
  const highest = (one: Uint8Array, other: Uint8Array) => (compare(one, other) > 0 ? one : other);
  return {
    gte: tables.map(({ smallest }) => smallest).reduce(lowest),
    lt: keyAfter(tables.map(({ largest }) => largest).reduce(highest)),
  };
}
