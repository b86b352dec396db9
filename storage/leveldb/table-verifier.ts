import { closeSync, existsSync, openSync } from "node:fs";
import { codeOf } from "../../cluster/errors.ts";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, StoreFailure, storeFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import type { LostRanges, ReadVerifier } from "../disk/lost-ranges.ts";
import { HeldTables } from "./held-tables.ts";
import { currentManifest, damagedFile, type LiveTable } from "./level-manifest.ts";
import { readIntoCache } from "./open-tables.ts";
import type { StoreDamage } from "./store-damage.ts";
import { tablePath } from "./table-checker.ts";
import type { CheckTime } from "./table-checks.ts";
import { type CopyLimits, TableCopies } from "./table-copies.ts";
import { type HeldTable, mayHaveKeys, spanOf } from "./table-levels.ts";
import { bloomHash } from "./table-map.ts";
import { VerifiedTables } from "./verified-tables.ts";

/*
 * LevelDB stores a checksum with each block, but its binding does not verify it on reads. The seal
 * of a row does not help against a damaged key, index or filter: LevelDB then misses the newest
 * record, and returns an older one or none.
 *
 * So the verifier follows the manifest to know the tables, and keeps verified copies of their
 * indexes and filters. It takes a single key from the block that it has just verified. For a range,
 * it verifies the blocks that LevelDB's iterator has read: both see the same bytes in the system's
 * cache. A damaged block becomes a lost range, and every read of that range fails.
 */

/** Time for which a verified block is still in the system's cache, so no disk can change it. */
const trustMs = 1000;
/** Time without a read after which the copies of indexes and filters are dropped. */
const copiesIdleMs = 60_000;
/** The part at the end of a table that has its index and its filters, unless its rows are tiny. */
const rootsShare = 1 / 32;

/** Options of a `TableVerifier`. */
export interface TableVerifierOptions extends CopyLimits {
  readonly store: string;
  readonly damage: Pick<StoreDamage, "lost" | "copied">;
  /** Called if a compaction has split a key, which level-moment.ts rules out. */
  readonly onSplit: (key: Uint8Array) => void;
}

/** Reads keys from the tables of an open store, and verifies the blocks behind its iterators. */
export class TableVerifier implements ReadVerifier {
  readonly lost: LostRanges;
  readonly #options: TableVerifierOptions;
  readonly #tables: HeldTables;
  readonly #verified: VerifiedTables;
  readonly #copies: TableCopies;
  /** Time of the last read. */
  #usedMs = -Infinity;
  /** Sentences about the damaged tables, by their numbers. */
  readonly #damaged = new Map<number, string>();
  /** Replaced tables that LevelDB has not deleted yet, because an older iterator may read them. */
  #retired: HeldTable[] = [];
  /** Their number when the deleted ones were last sorted out. */
  #retiredKept = 0;
  /** Why damage could not be sought or recorded. The links then stay, for the next start. */
  #failure: Error | null = null;
  #isClosed = false;

  constructor(options: TableVerifierOptions) {
    this.#options = options;
    this.lost = options.damage.lost;
    this.#copies = new TableCopies(options.store, options);
    this.#verified = new VerifiedTables({
      verify: (inputs) => this.#verifyInputs(inputs),
      release: (inputs) => Promise.all(inputs.map((table) => this.#release(table))),
    });
    this.#tables = new HeldTables(options.store, {
      onChange: (change) => {
        const { inputs } = change;
        inputs.forEach(({ number }) => this.#copied(inputs, this.#damaged.get(number)));
        this.#verified.add(change);
      },
      onSplit: options.onSplit,
      onUnheld: (error) => (this.#failure ??= storeFailure("keeping a table open", error)),
    });
  }

  /** Memory of the copies of indexes and filters. */
  get copyBytes(): number {
    return this.#copies.bytes;
  }

  get firstLog(): number {
    return this.#verified.firstLog;
  }

  /** Call when LevelDB has opened the store. */
  async attach(): Promise<void> {
    this.#tables.attach(await currentManifest(this.#options.store));
  }

  follow(): void {
    this.#tables.follow();
  }

  /** Call periodically, because LevelDB compacts by itself. Throws if the node must stop. */
  tick(): void {
    this.#tables.follow();
    if (this.#failure !== null) {
      throw this.#failure;
    }
    // An open file would keep the space of a table that LevelDB has deleted.
    this.#retired.forEach(({ number }) => this.#copies.files.close(number));
    if (this.#copies.bytes > 0 && performance.now() - this.#usedMs > copiesIdleMs) {
      this.#copies.clear();
    }
  }

  readKey(key: Uint8Array, nowMs: number): Uint8Array | undefined {
    this.#usedMs = nowMs;
    this.lost.refuseKey(key);
    const hash = bloomHash(key);
    for (const table of this.#verified.levels.holding(key)) {
      try {
        const value = this.#copies.load(table).read(table, key, hash);
        if (value !== undefined) {
          return value ?? undefined;
        }
      } catch (error) {
        return this.#readAfterError(table, key, error);
      }
    }
    return undefined;
  }

  /** Never goes on to a deeper table, which could have an old row. */
  #readAfterError(table: HeldTable, key: Uint8Array, error: unknown): Uint8Array | undefined {
    this.#verify(table, { gte: key, lt: keyAfter(key) }, this.#begin(-Infinity));
    this.#verified.catchUp();
    const isListed = this.#verified.levels.get(table.number) !== null;
    if (isListed && codeOf(error) === "ENOENT") {
      this.#lose(table, spanOf([table]), this.#sentence(table, "it is missing"));
    }
    this.lost.refuseKey(key);
    if (isListed) {
      throw storeFailure(`reading ${table.path}`, error);
    }
    // A compaction has replaced the table, which had no second link.
    return this.readKey(key, performance.now());
  }

  lacksKey(key: Uint8Array): boolean {
    this.#usedMs = performance.now();
    const hash = bloomHash(key);
    const lacks = (table: HeldTable): boolean =>
      this.#copies.find(table)?.blockOf(key, hash) === null;
    return this.lost.all.length === 0 && this.#verified.levels.holding(key).every(lacks);
  }

  async prepareKey(key: Uint8Array): Promise<void> {
    const { levels } = this.#verified;
    const hash = bloomHash(key);
    for (const table of levels.holding(key)) {
      const isListed = (): boolean => !this.#isClosed && levels.get(table.number) !== null;
      if (isListed() && this.#copies.find(table) === undefined) {
        const size = Math.ceil(rootsShare * table.bytes);
        await readIntoCache(table.path, { offset: table.bytes - size, size });
      }
      const block = isListed() ? this.#copies.load(table).blockOf(key, hash) : null;
      if (block !== null) {
        return readIntoCache(table.path, block);
      }
    }
  }

  verifyRange(range: KeyRange): void {
    this.#verifyRange(range, this.#begin(trustMs));
    this.lost.refuse(range);
  }

  verifyAgain(range: KeyRange): void {
    this.findDamage(range);
    this.lost.refuse(range);
  }

  findDamage(range: KeyRange): void {
    this.#verifyRange(range, this.#begin(-Infinity));
  }

  checkOpening(range: KeyRange): void {
    const { levels } = this.#tables;
    for (const table of levels.around(range).filter((each) => mayHaveKeys(each, range))) {
      try {
        closeSync(openSync(this.#nameOf(table), "r"));
      } catch (error) {
        // A compaction may just have replaced the table.
        this.#tables.follow();
        if (levels.get(table.number) !== null) {
          throw error;
        }
      }
    }
  }

  #begin(ageMsMax: number): CheckTime {
    const nowMs = performance.now();
    this.#usedMs = nowMs;
    this.#tables.follow();
    return { nowMs, trustedSinceMs: nowMs - ageMsMax };
  }

  /** An iterator reads the newest tables, which are only as good as the inputs that made them. */
  #verifyRange(range: KeyRange, time: CheckTime): void {
    const { levels } = this.#tables;
    const inputs = this.#verified.inputsAround(range);
    const retired = this.#retired.filter((table) => mayHaveKeys(table, range));
    for (const table of [...levels.around(range), ...inputs, ...retired]) {
      this.#verify(table, range, time);
    }
  }

  /** Adds all damaged blocks of a table to `lost`. May be called before `attach`. */
  inspect(table: LiveTable): void {
    const held = this.#tables.levels.get(table.number) ?? this.#tables.hold(table);
    this.#copies.forget(table.number);
    this.#verify(held, spanOf([table]), this.#begin(0));
  }

  /** Like `inspect`, but does nothing if the table no longer belongs to the store. */
  inspectLive(number: number): void {
    this.#tables.follow();
    const table = this.#tables.levels.get(number);
    if (table !== null) {
      this.inspect(table);
    }
  }

  idle(): Promise<void> {
    this.#tables.follow();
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

  /** Verifies the parts of a table that the read of a range needs. */
  #verify(table: HeldTable, range: KeyRange, time: CheckTime): void {
    try {
      for (const { gte, lt } of this.#copies.load(table).ofRange(table, range, time)) {
        const reach = this.#tables.levels.reachOf(table);
        const keys = { gte: gte ?? reach.gte, lt: lt ?? reach.lt };
        this.#lose(table, keys, this.#sentence(table, "wrong checksum in a block"));
      }
    } catch (error) {
      const why = this.#damageIn(table, error);
      if (why !== undefined) {
        this.#lose(table, spanOf([table]), why);
      } else if (existsSync(table.path)) {
        throw storeFailure(`reading ${table.path}`, error);
      } else {
        this.#retired = this.#retired.filter((each) => each !== table);
        this.#copies.forget(table.number);
      }
    }
  }

  /** Returns a sentence about the damage that an error shows, if it shows any. */
  #damageIn(table: HeldTable, error: unknown): string | undefined {
    if (error instanceof StoreFailure) {
      return error.message;
    }
    return isUnreadable(error) ? this.#sentence(table, "the disk cannot read it") : undefined;
  }

  #lose({ number }: HeldTable, keys: KeyRange, why: string): void {
    this.#damaged.set(number, why);
    this.lost.add({ ...keys, why });
  }

  #nameOf(table: LiveTable): string {
    return tablePath(this.#options.store, table);
  }

  #sentence(table: LiveTable, why: string): string {
    return damagedFile(this.#nameOf(table), why).message;
  }

  *#verifyInputs(inputs: readonly HeldTable[]): Generator<void> {
    for (const table of inputs) {
      try {
        yield* this.#copies.load(table).ofAll(table);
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
    const path = this.#nameOf(table);
    if (existsSync(path)) {
      this.#retired.push({ ...table, path });
    }
    // Asking for every file each time would take quadratic time during a long backup.
    if (this.#retired.length > 2 * this.#retiredKept) {
      const deleted = new Set(this.#retired.filter((each) => !existsSync(each.path)));
      deleted.forEach(({ number }) => this.#copies.forget(number));
      this.#retired = this.#retired.filter((each) => !deleted.has(each));
      this.#retiredKept = this.#retired.length;
    }
    return this.#failure === null ? this.#tables.release(table) : Promise.resolve();
  }
}
