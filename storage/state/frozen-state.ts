import { openRow } from "../disk/sealed-row.ts";
import type { Database, DatabaseSnapshot, KeyRange } from "../disk/database.ts";
import { stateKey, stateRange } from "../disk/keys.ts";
import { overlaps } from "../disk/lost-ranges.ts";
import type { StateDigest } from "./digest.ts";
import type { OverlayRow } from "./overlay.ts";
import { StateScan, stateRowId } from "./state-scan.ts";
import { soleRow } from "./state-tables.ts";

/**
 * The rows of one shard as they were at one applied index, including those that were not on disk
 * yet. Nothing that happens to the replica changes them. They hold disk space until `close`.
 */
export class FrozenState {
  readonly #database: Database;
  readonly #snapshot: DatabaseSnapshot;
  readonly #prefix: Uint8Array;
  readonly #overlay: ReadonlyMap<string, OverlayRow>;

  /**
   * Freezes the rows that begin with `prefix`.
   *
   * @param overlay the rows that replace those of the database now, in order
   */
  constructor(database: Database, prefix: Uint8Array, overlay: readonly OverlayRow[]) {
    this.#database = database;
    this.#snapshot = database.snapshot();
    this.#prefix = prefix;
    this.#overlay = new Map(overlay.map((row) => [row.id, row]));
  }

  /** Returns the content of a row, or null. Throws a StoreFailure if the row is damaged. */
  get(table: number, key: Uint8Array): Uint8Array | null {
    const rowKey = stateKey(this.#prefix, table, key);
    const changed = this.#overlay.get(stateRowId(rowKey));
    const record = changed ? changed.record : this.#database.getSync(rowKey, this.#snapshot);
    return record ? openRow(this.#database, rowKey, record) : null;
  }

  /**
   * Returns a scan of a table, which adds each row to `digest`. The caller must close it.
   *
   * @param range the keys of the database to read, within `rangeOf(table)`
   */
  scan(table: number, digest: StateDigest, range = this.rangeOf(table)): StateScan {
    const [first, end] = [stateRowId(range.gte), stateRowId(range.lt)];
    return new StateScan(
      this.#database,
      this.#database.iterate(range, { snapshot: this.#snapshot }),
      [...this.#overlay.values()].filter(({ id }) => first <= id && id < end),
      digest,
    );
  }

  /** Returns the keys that a table has in the database. */
  rangeOf(table: number): KeyRange {
    return stateRange(this.#prefix, table, soleRow, null);
  }

  /** Returns the parts of a table that are known to be damaged, in order and within the table. */
  lostIn(table: number): readonly KeyRange[] {
    const whole = this.rangeOf(table);
    return (this.#database.lost?.all ?? [])
      .filter((lost) => overlaps(lost, whole))
      .map(({ gte, lt }) => ({
        gte: Buffer.compare(gte, whole.gte) < 0 ? whole.gte : gte,
        lt: Buffer.compare(lt, whole.lt) > 0 ? whole.lt : lt,
      }))
      .sort((a, b) => Buffer.compare(a.gte, b.gte));
  }

  close(): Promise<void> {
    return this.#snapshot.close();
  }
}
