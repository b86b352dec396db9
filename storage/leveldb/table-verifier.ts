import { closeSync, existsSync, openSync } from "node:fs";
import type { KeyRange } from "../disk/database.ts";
import { isUnreadable, StoreFailure, storeFailure } from "../disk/failure.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import type { LostRanges, ReadVerifier } from "../disk/lost-ranges.ts";
import { type HeldTable, HeldTables, mayHaveKeys, spanOf } from "./held-tables.ts";
import { currentManifest, damagedFile, type LiveTable } from "./level-manifest.ts";
import { OpenTables } from "./open-tables.ts";
import type { StoreDamage } from "./store-damage.ts";
import { TableChecker, tablePath } from "./table-checker.ts";
import { type CheckTime, TableChecks } from "./table-checks.ts";

/*
 * LevelDB stores a checksum with each block, but its binding does not verify it on reads. The seal
 * of a row does not help against a damaged key, index or filter: LevelDB then misses the newest
 * record, and returns an older one or none.
 *
 * So the verifier repeats each read in part. It follows the manifest to know the tables, asks its
 * own verified copies of their indexes and filters which blocks the read needs, and compares these
 * blocks with their checksums. Both readers see the same bytes in the system's cache. A damaged
 * block becomes a lost range, and every read of that range fails.
 */

/** Time for which a verified block is still in the system's cache, so no disk can change it. */
const trustMs = 1000;
/** Time for which reads of keys may overlook a new table. It is in the system's cache, too. */
const followMs = 2;
/** Time without a read after which the copies of indexes and filters are dropped. */
const copiesIdleMs = 60_000;

/** Options of a `TableVerifier`. */
export interface TableVerifierOptions {
  readonly store: string;
  readonly damage: Pick<StoreDamage, "lost" | "copied">;
  /** Memory for copies of indexes and filters. Each 2 MB of small rows need about 38 KB. */
  readonly copyBytesMax: number;
  /** Number of files that the verifier may keep open. */
  readonly filesMax: number;
  /** Called if a compaction has split a key, which level-moment.ts rules out. */
  readonly onSplit: (key: Uint8Array) => void;
}

/** Verifies the blocks behind the reads of an open store. */
export class TableVerifier implements ReadVerifier {
  readonly lost: LostRanges;
  readonly #options: TableVerifierOptions;
  readonly #tables: HeldTables;
  /** By the numbers of their tables, the oldest first. */
  readonly #checks = new Map<number, TableChecks>();
  readonly #files: OpenTables;
  #copyBytes = 0;
  /** Time at which a read last followed the manifest. */
  #usedMs = -Infinity;
  /** Sentences about the damaged tables, by their numbers. */
  readonly #damaged = new Map<number, string>();
  /** Replaced tables that LevelDB has not deleted yet, because an older iterator may read them. */
  #retired: readonly HeldTable[] = [];
  /** Their number when the deleted ones were last sorted out. */
  #retiredKept = 0;
  #checker: TableChecker | null = null;
  #checking: Promise<void> = Promise.resolve();
  #unchecked = 0;

  constructor(options: TableVerifierOptions) {
    this.#options = options;
    this.lost = options.damage.lost;
    this.#files = new OpenTables(options.filesMax);
    this.#tables = new HeldTables(options.store, {
      onCompacted: (table, keys) => this.#compacted(table, keys),
      onSplit: options.onSplit,
    });
  }

  /** Memory of the copies of indexes and filters. */
  get copyBytes(): number {
    return this.#copyBytes;
  }

  /** Call when LevelDB has opened the store. */
  async attach(): Promise<void> {
    this.#tables.attach(await currentManifest(this.#options.store));
  }

  /** Notices new and replaced tables. Call periodically, because LevelDB compacts by itself. */
  follow(): void {
    this.#tables.follow();
    // An open file would keep the space of a table that LevelDB has deleted.
    this.#files.closeAll();
    if (this.#copyBytes > 0 && performance.now() - this.#usedMs > copiesIdleMs) {
      this.#checks.forEach((_checks, number) => this.#forget(number));
    }
  }

  verifyKey(key: Uint8Array, nowMs: number): void {
    const hasDamage = this.lost.all.length > 0;
    if (hasDamage || nowMs - this.#usedMs > followMs) {
      this.#usedMs = nowMs;
      this.#tables.follow();
    }
    const time = { nowMs, trustedSinceMs: nowMs - trustMs };
    for (const table of this.#tables.holding(key)) {
      this.#verify(table, key, time);
    }
    if (this.lost.all.length > 0) {
      this.lost.refuse({ gte: key, lt: keyAfter(key) });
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
    for (const table of this.#tables.around(range).filter((each) => mayHaveKeys(each, range))) {
      try {
        closeSync(openSync(this.#nameOf(table), "r"));
      } catch (error) {
        // A compaction may just have replaced the table.
        this.#tables.follow();
        if (this.#tables.table(table.number) !== null) {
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

  #verifyRange(range: KeyRange, time: CheckTime): void {
    const retired = this.#retired.filter((table) => mayHaveKeys(table, range));
    for (const table of [...this.#tables.around(range), ...retired]) {
      this.#verify(table, range, time);
    }
  }

  /** Adds all damaged blocks of a table to `lost`. May be called before `attach`. */
  inspect(table: LiveTable): void {
    const held = this.#tables.table(table.number) ?? this.#tables.hold(table);
    this.#forget(table.number);
    this.#verify(held, spanOf([table]), this.#begin(0));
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
      this.#files.closeAll();
      await this.#tables.close();
    }
  }

  /** Verifies the parts of a table that the read of a key or of a range needs. */
  #verify(table: HeldTable, read: Uint8Array | KeyRange, time: CheckTime): void {
    try {
      const checks = this.#checksOf(table, time.nowMs);
      const damaged =
        read instanceof Uint8Array
          ? checks.ofKey(table, read, time)
          : checks.ofRange(table, read, time);
      for (const { gte, lt } of damaged) {
        const reach = this.#tables.reachOf(table);
        const keys = { gte: gte ?? reach.gte, lt: lt ?? reach.lt };
        this.#lose(table, keys, this.#sentence(table, "wrong checksum in a block"));
      }
    } catch (error) {
      if (error instanceof StoreFailure) {
        this.#lose(table, spanOf([table]), error.message);
      } else if (isUnreadable(error)) {
        this.#lose(table, spanOf([table]), this.#sentence(table, "the disk cannot read it"));
      } else if (existsSync(table.path)) {
        throw storeFailure(`reading ${table.path}`, error);
      } else {
        this.#retired = this.#retired.filter((each) => each !== table);
        this.#forget(table.number);
      }
    }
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

  #checksOf(table: HeldTable, nowMs: number): TableChecks {
    let checks = this.#checks.get(table.number);
    if (checks === undefined) {
      checks = new TableChecks(table, this.#files, this.#nameOf(table), nowMs);
      for (const number of this.#checks.keys()) {
        if (this.#copyBytes + checks.bytes <= this.#options.copyBytesMax) {
          break;
        }
        this.#forget(number);
      }
      this.#checks.set(table.number, checks);
      this.#copyBytes += checks.bytes;
    }
    return checks;
  }

  #forget(number: number): void {
    this.#copyBytes -= this.#checks.get(number)?.bytes ?? 0;
    this.#checks.delete(number);
    this.#files.close(number);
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
        const range = { ...keys, why: `${why}, and a compaction has copied the damage` };
        this.lost.add(range);
        this.#options.damage.copied(range);
      }
    };
    const known = this.#damaged.get(table.number);
    copied(known);
    this.#unchecked += 1;
    const check = async (): Promise<void> => {
      // Without a second link, the file is gone.
      if (known === undefined && table.path !== this.#nameOf(table)) {
        this.#checker ??= new TableChecker(this.#options.store);
        copied(await this.#checker.findDamage(table, table.path).catch(() => null));
      }
      this.#checker = --this.#unchecked === 0 ? null : this.#checker;
      this.#retire(table);
      await this.#tables.release(table);
      this.#forget(table.number);
    };
    // The next start deletes a link that could not be deleted now.
    this.#checking = this.#checking.then(check).catch(() => {});
  }
}
