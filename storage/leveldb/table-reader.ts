import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { assert } from "../../cluster/assert.ts";
import { codeOf } from "../../cluster/errors.ts";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, StoreFailure, storeFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { logsIn } from "../disk/log-space.ts";
import { DamagedRead, type LostRanges } from "../disk/lost-ranges.ts";
import type { ScanRest, TableScan, TableSource } from "../disk/row-sources.ts";
import { HeldTables } from "./held-tables.ts";
import { currentManifest, damagedFile, type LiveTable } from "./level-manifest.ts";
import { readIntoCache } from "./open-tables.ts";
import type { StoreDamage } from "./store-damage.ts";
import { tablePath } from "./table-checker.ts";
import { type CopyLimits, TableCopies } from "./table-copies.ts";
import { type BlockReader, cursorOf, placeIn } from "./table-cursor.ts";
import { type HeldTable, spanOf, type TableRun } from "./table-levels.ts";
import { type BlockBounds, bloomHash, type TableMap } from "./table-map.ts";
import { TablePins } from "./table-pins.ts";
import { VerifiedTables } from "./verified-tables.ts";

/** Time without a read after which the copies of indexes and filters are dropped. */
const copiesIdleMs = 60_000;
/** The part at the end of a table that has its index and its filters, unless its rows are tiny. */
const rootsShare = 1 / 32;

/** Options of a `TableReader`. */
export interface TableReaderOptions extends CopyLimits {
  readonly store: string;
  readonly damage: Pick<StoreDamage, "lost" | "copied">;
  /** Called if a compaction has split a key, which level-moment.ts rules out. */
  readonly onSplit: (key: Uint8Array) => void;
}

/**
 * Reads the tables of an open store. It follows the manifest to know them, and keeps verified
 * copies of their indexes and filters. A damaged block becomes a lost range.
 */
export class TableReader implements TableSource {
  readonly lost: LostRanges;
  readonly #options: TableReaderOptions;
  readonly #tables: HeldTables;
  readonly #verified: VerifiedTables;
  readonly #copies: TableCopies;
  readonly #pins = new TablePins((table) => this.#release(table));
  /** Whether a table was read since the last tick, and the time of the last tick that saw this. */
  #isUsed = false;
  #usedMs = performance.now();
  /** Sentences about the damaged tables, by their numbers. */
  readonly #damaged = new Map<number, string>();
  /** Whether a compaction has deleted a new table before it could be held. */
  #lacksTable = false;
  /** Why damage could not be sought or recorded. The links then stay, for the next start. */
  #failure: Error | null = null;
  #isClosed = false;

  constructor(options: TableReaderOptions) {
    this.#options = options;
    this.lost = options.damage.lost;
    this.#copies = new TableCopies(options.store, options);
    this.#verified = new VerifiedTables({
      verify: (inputs) => this.#verifyInputs(inputs),
      release: (inputs) => this.#pins.replace(inputs),
    });
    this.#tables = new HeldTables(options.store, {
      onChange: (change) => {
        const { inputs } = change;
        inputs.forEach(({ number }) => this.#copied(inputs, this.#damaged.get(number)));
        this.#verified.add(change);
      },
      onSplit: options.onSplit,
      onUnheld: (error) => {
        if (codeOf(error) === "ENOENT") {
          this.#lacksTable = true;
        } else {
          this.#failure ??= storeFailure("keeping a table open", error);
        }
      },
    });
  }

  /** Memory of the copies of indexes and filters. */
  get copyBytes(): number {
    return this.#copies.bytes;
  }

  get firstLog(): number {
    return this.#verified.firstLog;
  }

  /** Call when LevelDB has opened the store, and before any read or write. */
  async attach(): Promise<void> {
    const { store } = this.#options;
    this.#tables.attach(await currentManifest(store));
    this.follow();
    const logs = (await logsIn(store)).filter((name) => Number.parseInt(name, 10) >= this.firstLog);
    const isEmpty = logs.every((name) => statSync(join(store, name)).size === 0);
    assert(isEmpty, "LevelDB turns its logs into tables when it opens a store");
  }

  follow(): void {
    this.#tables.follow();
    // The manifest has that compaction by now. No read may begin before its output is in use.
    while (this.#lacksTable) {
      this.#lacksTable = false;
      this.#tables.follow();
      this.#verified.catchUp();
    }
  }

  /** Call periodically, because LevelDB compacts by itself. Throws if the node must stop. */
  tick(): void {
    this.follow();
    if (this.#failure !== null) {
      throw this.#failure;
    }
    this.#usedMs = this.#isUsed ? performance.now() : this.#usedMs;
    this.#isUsed = false;
    if (this.#copies.bytes > 0 && performance.now() - this.#usedMs > copiesIdleMs) {
      this.#copies.clear();
    }
  }

  readKey(key: Uint8Array): Uint8Array | undefined {
    const hash = bloomHash(key);
    for (const table of this.#verified.levels.holding(key)) {
      let map: TableMap | null = null;
      try {
        map = this.#mapOf(table);
        const block = map.blockFor(key, hash);
        const value = block === null ? undefined : map.valueOf(this.#fileOf(table), block, key);
        if (value !== undefined) {
          return value ?? undefined;
        }
      } catch (error) {
        // A deeper table could have an old row.
        throw this.#lose(table, map?.keysOf(map.find(key)) ?? spanOf([table]), error);
      }
    }
    return undefined;
  }

  lacksKey(key: Uint8Array): boolean {
    this.#isUsed = true;
    const hash = bloomHash(key);
    const lacks = (table: HeldTable): boolean =>
      this.#copies.find(table)?.blockFor(key, hash) === null;
    return this.lost.all.length === 0 && this.#verified.levels.holding(key).every(lacks);
  }

  async prepareKey(key: Uint8Array): Promise<void> {
    const { levels } = this.#verified;
    const hash = bloomHash(key);
    for (const table of levels.holding(key)) {
      const map = await this.#prepareMap(table, () => levels.get(table.number) !== null);
      const block = map?.blockFor(key, hash) ?? null;
      if (map !== null && block !== null && levels.get(table.number) !== null) {
        return readIntoCache(this.#fileOf(table), map.handleOf(block));
      }
    }
  }

  scan(range: KeyRange): TableScan {
    const runs = this.#verified.levels.runsOf(range);
    return {
      cursors: (rest) => {
        if (this.#isClosed) {
          throw new StoreFailure("closed", `the store in ${this.#options.store} is closed`);
        }
        return runs.map((run, at) => cursorOf(run, rest, this.#readBlock, at));
      },
      // The read that follows meets the same error, and reports it.
      prepare: (rest, bytes) => this.#prepareScan(runs, rest, bytes).catch(() => {}),
      close: this.#pins.pin(runs),
    };
  }

  /** Adds all damaged blocks of a table to `lost`. May be called before `attach`. */
  inspect(live: LiveTable): void {
    const table = this.#tables.levels.get(live.number) ?? this.#tables.hold(live);
    this.#copies.forget(table.number);
    try {
      const error = damagedFile(this.#nameOf(table), "wrong checksum in a block");
      const lost = this.#mapOf(table).emptyDamagedBlocks(readFileSync(this.#fileOf(table)));
      lost.forEach((keys) => this.#lose(table, keys, error));
    } catch (error) {
      this.#lose(table, spanOf([table]), error);
    }
  }

  /** Like `inspect`, but does nothing if the table no longer belongs to the store. */
  inspectLive(number: number): void {
    this.follow();
    const table = this.#tables.levels.get(number);
    if (table !== null) {
      this.inspect(table);
    }
  }

  idle(): Promise<void> {
    this.follow();
    return this.#verified.idle();
  }

  /** Call when LevelDB has closed the store. */
  async close(): Promise<void> {
    try {
      await this.idle();
    } finally {
      this.#isClosed = true;
      this.#copies.clear();
      this.#tables.detach();
      if (this.#failure === null) {
        await this.#tables.releaseAll();
      }
    }
  }

  readonly #readBlock: BlockReader = (table, key, rows) => {
    let bounds: BlockBounds = { after: null, last: table.largest };
    rows.count = 0;
    try {
      const map = this.#mapOf(table);
      const block = map.find(key);
      bounds = map.boundsOf(block);
      map.readRows(this.#fileOf(table), block, rows);
    } catch (error) {
      this.#lose(table, { gte: bounds.after ?? table.smallest, lt: keyAfter(bounds.last) }, error);
    }
    return bounds;
  };

  async #prepareScan(runs: readonly TableRun[], rest: ScanRest, bytes: number): Promise<void> {
    for (const run of runs) {
      const place = placeIn(run, rest.isReverse ? rest.lt : rest.gte, rest);
      const map = place && (await this.#prepareMap(place.table, () => true));
      if (place !== null && map !== null) {
        const { offset, size } = map.handleOf(map.find(place.key));
        const start = rest.isReverse ? Math.max(0, offset - bytes) : offset;
        await readIntoCache(this.#fileOf(place.table), { offset: start, size: size + bytes });
      }
    }
  }

  /** Like `#mapOf`, but does not block the event loop. Null if the table is no longer needed. */
  async #prepareMap(table: HeldTable, isNeeded: () => boolean): Promise<TableMap | null> {
    if (isNeeded() && this.#copies.find(table) === undefined) {
      const size = Math.ceil(rootsShare * table.bytes);
      await readIntoCache(this.#fileOf(table), { offset: table.bytes - size, size });
    }
    return isNeeded() ? this.#mapOf(table) : null;
  }

  #mapOf(table: HeldTable): TableMap {
    assert(!this.#isClosed, "a closed store opens no table");
    this.#isUsed = true;
    return this.#copies.load(table);
  }

  #fileOf(table: HeldTable): number {
    assert(!this.#isClosed, "a closed store opens no table");
    return this.#copies.files.open(table);
  }

  /** Returns a sentence about the damage that an error shows, if it shows any. */
  #damageIn(table: HeldTable, error: unknown): string | undefined {
    if (error instanceof StoreFailure) {
      return error.message;
    }
    return isUnreadable(error)
      ? damagedFile(this.#nameOf(table), "the disk cannot read it").message
      : undefined;
  }

  /** Records the keys that an error has cost. Throws if it is no damage, and so may pass. */
  #lose(table: HeldTable, keys: KeyRange, error: unknown): DamagedRead {
    const missing = codeOf(error) === "ENOENT" && damagedFile(this.#nameOf(table), "it is missing");
    const why = this.#damageIn(table, missing || error);
    if (why === undefined) {
      throw storeFailure(`reading ${table.path}`, error);
    }
    this.#damaged.set(table.number, why);
    this.lost.add({ ...keys, why });
    return new DamagedRead({ ...keys, why });
  }

  #nameOf(table: LiveTable): string {
    return tablePath(this.#options.store, table);
  }

  *#verifyInputs(inputs: readonly HeldTable[]): Generator<void> {
    for (const table of inputs) {
      try {
        // The compaction has read the index from the file, which may differ from an earlier copy.
        this.#copies.forget(table.number);
        const map = this.#copies.load(table);
        for (let block = 0; block < map.blocks;) {
          block = map.verifyFrom(this.#fileOf(table), block);
          yield;
        }
      } catch (error) {
        const why = this.#damageIn(table, error);
        this.#copied(inputs, why);
        // A table that is gone was compacted as soon as it was written.
        if (why === undefined && codeOf(error) !== "ENOENT") {
          this.#failure ??= storeFailure(`verifying ${this.#nameOf(table)}`, error);
          this.lost.add({ ...spanOf(inputs), why: this.#failure.message });
        }
      }
    }
  }

  /** A changed key disturbs the order of a compaction's output, so all its keys are in doubt. */
  #copied(inputs: readonly HeldTable[], why: string | undefined): void {
    if (why === undefined) {
      return;
    }
    const range = { ...spanOf(inputs), why: `${why}, and a compaction has copied the damage` };
    this.lost.add(range);
    try {
      this.#options.damage.copied(range);
    } catch (error) {
      this.#failure ??= storeFailure("recording damage", error);
    }
  }

  #release(table: HeldTable): Promise<void> {
    this.#copies.forget(table.number);
    const isKept = this.#isClosed || this.#failure !== null;
    return isKept ? Promise.resolve() : this.#tables.release(table);
  }
}
