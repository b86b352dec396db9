import { closeSync, existsSync, openSync } from "node:fs";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, StoreFailure, storeFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import type { ReadGuard } from "../disk/level-database.ts";
import { type LostRanges, overlaps } from "../disk/lost-ranges.ts";
import { type HeldTable, HeldTables, spanOf } from "./held-tables.ts";
import { currentManifest, damagedFile, type LiveTable } from "./level-manifest.ts";
import type { StoreDamage } from "./store-damage.ts";
import { TableChecker, tablePath } from "./table-checker.ts";
import { TableMap } from "./table-map.ts";

/** Memory for copies of indexes and filters. Each 2 MB of small rows need about 30 KB. */
const mapBytesMax = 8 * 1024 * 1024;
/** Time without a read after which these copies are dropped. */
const mapsIdleMs = 60_000;
/** The share of all time for `verifyKeyIfIdle`, and the most time that it can save up. */
const ahead = { share: 0.01, savedMsMax: 50 };

/**
 * Verifies the blocks behind the reads of an open store, which LevelDB's binding cannot do. Damage
 * becomes a lost range, and every read of that range fails. See "Damage while a node runs" in
 * README.md.
 */
export class TableGuard implements ReadGuard {
  readonly lost: LostRanges;
  readonly #store: string;
  readonly #damage: Pick<StoreDamage, "copied">;
  readonly #tables: HeldTables;
  /** By the numbers of their tables, the oldest first. */
  readonly #maps = new Map<number, TableMap>();
  #mapBytes = 0;
  #usedMs = 0;
  /** Sentences about the damaged tables, by their numbers. */
  readonly #damaged = new Map<number, string>();
  /** Replaced tables that LevelDB has not deleted yet, because an older iterator may read them. */
  #retired: readonly HeldTable[] = [];
  /** Their number when the deleted ones were last sorted out. */
  #retiredKept = 0;
  /** The time up to which `verifyKeyIfIdle` has used its share. */
  #paidUntilMs = -Infinity;
  #checker: TableChecker | null = null;
  #checking: Promise<void> = Promise.resolve();
  #unchecked = 0;

  constructor(store: string, damage: Pick<StoreDamage, "lost" | "copied">) {
    [this.#store, this.#damage, this.lost] = [store, damage, damage.lost];
    this.#tables = new HeldTables(store, (table, keys) => this.#compacted(table, keys));
  }

  /** Call when LevelDB has opened the store. See `HeldTables` for `onSplit`. */
  async attach(onSplit: HeldTables["onSplit"]): Promise<void> {
    this.#tables.onSplit = onSplit;
    this.#tables.attach(await currentManifest(this.#store));
  }

  /** Notices new and replaced tables. Call periodically, because LevelDB compacts by itself. */
  follow(): void {
    this.#tables.follow();
    if (this.#mapBytes > 0 && performance.now() - this.#usedMs > mapsIdleMs) {
      this.#maps.forEach((_map, number) => this.#dropMap(number));
    }
  }

  verifyKeyIfIdle(key: Uint8Array, nowMs: number): boolean {
    if (this.#paidUntilMs > nowMs) {
      return false;
    }
    this.verifyKey(key, nowMs);
    const fromMs = Math.max(this.#paidUntilMs, nowMs - ahead.savedMsMax / ahead.share);
    this.#paidUntilMs = fromMs + (performance.now() - nowMs) / ahead.share;
    return true;
  }

  verifyKey(key: Uint8Array, nowMs: number): void {
    this.#usedMs = nowMs;
    this.#tables.follow();
    const range = { gte: key, lt: Buffer.concat([key, zero]) };
    for (const table of this.#tables.overlapping(range)) {
      if (this.#maps.get(table.number)?.mayHave(key) !== false) {
        this.#verify(table, range, key);
      }
    }
    this.lost.refuse(range);
  }

  verifyRange(range: KeyRange): void {
    this.#usedMs = performance.now();
    this.#tables.follow();
    this.#tables.overlapping(range).forEach((table) => this.#verify(table, range, null));
    for (const table of this.#retired.filter((each) => overlaps(spanOf([each]), range))) {
      this.#verify(table, range, null);
    }
    this.lost.refuse(range);
  }

  /** Adds all damaged blocks of a table to `lost`. May be called before `attach`. */
  inspect(table: LiveTable): void {
    const held = this.#tables.table(table.number) ?? this.#tables.hold(table);
    this.#dropMap(table.number);
    this.#verify(held, spanOf([table]), null);
  }

  /** Like `inspect`, but does nothing if the table no longer belongs to the store. */
  inspectLive(number: number): void {
    this.#tables.follow();
    const table = this.#tables.table(number);
    if (table !== null) {
      this.inspect(table);
    }
  }

  /** Resolves when the inputs of all finished compactions are verified, and their space is free. */
  idle(): Promise<void> {
    this.#tables.follow();
    return this.#checking;
  }

  /** Call when LevelDB has closed the store. */
  async close(): Promise<void> {
    try {
      await this.idle();
    } finally {
      await this.#tables.close();
    }
  }

  /** Verifies the blocks for a range. With `key`, a filter may show that none is needed. */
  #verify(table: HeldTable, range: KeyRange, key: Uint8Array | null): void {
    let file: number | null = null;
    try {
      file = openSync(table.path, "r");
      const map = this.#mapOf(file, table);
      if (key !== null && (!map.mayHave(key) || map.lacks(file, key))) {
        return;
      }
      if (!map.isIndexIntact(file, key !== null)) {
        throw damagedFile(this.#nameOf(table), "wrong checksum in its index or filter");
      }
      const last = Math.min(map.find(range.lt), map.blocks - 1);
      for (let block = map.find(range.gte); block <= last; block++) {
        if (!map.isBlockIntact(file, block)) {
          this.#lose(table, map.keysOf(block), this.#sentence(table, "wrong checksum in a block"));
        }
      }
    } catch (error) {
      if (error instanceof StoreFailure) {
        this.#lose(table, spanOf([table]), error.message);
      } else if (isUnreadable(error)) {
        this.#lose(table, spanOf([table]), this.#sentence(table, "the disk cannot read it"));
      } else if (existsSync(table.path)) {
        throw storeFailure(`reading ${table.path}`, error);
      }
    } finally {
      if (file !== null) {
        closeSync(file);
      }
    }
  }

  #lose({ number }: HeldTable, keys: KeyRange, why: string): void {
    this.#damaged.set(number, why);
    this.lost.add({ ...keys, why });
  }

  #loseForGood(keys: KeyRange, why: string): void {
    const range = { ...keys, why };
    this.lost.add(range);
    this.#damage.copied(range);
  }

  /**
   * A lost key cannot be renewed. After a compaction of one of its two tables, a read may find an
   * old version, even if the damaged table returns. See "Keys in two tables" in README.md.
   */
  #giveUpSplitKeys(table: HeldTable): void {
    for (const key of this.lost.all.length === 0 ? [] : this.#tables.splitKeysBeside(table)) {
      const range = { gte: key, lt: keyAfter(key) };
      const lost = this.lost.all.find((each) => overlaps(each, range));
      if (lost !== undefined) {
        this.#loseForGood(range, lost.why);
      }
    }
  }

  #nameOf(table: LiveTable): string {
    return tablePath(this.#store, table);
  }

  #sentence(table: LiveTable, why: string): string {
    return damagedFile(this.#nameOf(table), why).message;
  }

  #mapOf(file: number, table: HeldTable): TableMap {
    let map = this.#maps.get(table.number);
    if (map === undefined) {
      map = new TableMap(file, table, this.#nameOf(table));
      for (const number of this.#maps.keys()) {
        if (this.#mapBytes + map.bytes <= mapBytesMax) {
          break;
        }
        this.#dropMap(number);
      }
      this.#maps.set(table.number, map);
      this.#mapBytes += map.bytes;
    }
    return map;
  }

  #dropMap(number: number): void {
    this.#mapBytes -= this.#maps.get(number)?.bytes ?? 0;
    this.#maps.delete(number);
  }

  #retire(table: HeldTable): void {
    const tables = [...this.#retired, { ...table, path: this.#nameOf(table) }];
    // Asking for every file each time would take quadratic time during a long backup.
    const isDue = tables.length > 2 * this.#retiredKept;
    this.#retired = tables.filter(
      ({ number, path }) => (!isDue && number !== table.number) || existsSync(path),
    );
    this.#retiredKept = isDue ? this.#retired.length : this.#retiredKept;
  }

  /** A changed key disturbs the order of a compaction's output, so all its keys are in doubt. */
  #compacted(table: HeldTable, keys: KeyRange): void {
    const copied = (why: string | null | undefined): void => {
      if (typeof why === "string") {
        this.#loseForGood(keys, `${why}, and a compaction has copied the damage`);
      }
    };
    const known = this.#damaged.get(table.number);
    copied(known);
    this.#giveUpSplitKeys(table);
    this.#unchecked += 1;
    const check = async (): Promise<void> => {
      // Without a second link, the file is gone.
      if (known === undefined && table.path !== this.#nameOf(table)) {
        this.#checker ??= new TableChecker(this.#store);
        copied(await this.#checker.whatIsWrong(table, table.path).catch(() => null));
      }
      this.#checker = --this.#unchecked === 0 ? null : this.#checker;
      this.#retire(table);
      await this.#tables.release(table);
      this.#dropMap(table.number);
    };
    // The next start deletes a link that could not be deleted now.
    this.#checking = this.#checking.then(check).catch(() => {});
  }
}

const zero = Uint8Array.of(0);
