import { statSync } from "node:fs";
import { join } from "node:path";
import { assert } from "../../cluster/assert.ts";
import type { KeyRange } from "./database.ts";
import { EmptyRanges } from "./empty-ranges.ts";
import { newestLogIn } from "./log-space.ts";
import type { TableSource } from "./row-sources.ts";
import type { ScanSources } from "./state-iterator.ts";
import { type BatchRows, WriteBuffer } from "./write-buffer.ts";

/*
 * LevelDB writes, syncs and compacts the state, but does not read it: its reads verify no checksum,
 * its iterators skip errors, and its `Get` causes compactions. Every row comes from a copy of a
 * write buffer, or from a block of a table whose checksum was just verified.
 *
 * A read never returns an old row, for the reason for which LevelDB survives a crash: the manifest
 * names a first log, and each write is in the manifest's tables or in a log from that one on.
 *
 * 1. The logs are empty at first, because LevelDB turns them into tables when it opens a store.
 *    `TableReader.attach` asserts that.
 * 2. Each write is copied to the buffer of the newest log before it resolves. The write is in that
 *    log or in an earlier one, because LevelDB never returns to a log.
 * 3. A buffer is dropped only when the first log of the tables is a later one. That number and the
 *    tables come from the same record of the manifest.
 *
 * So the newest buffer that knows a key has its newest version, and otherwise the tables have, even
 * if they are behind the manifest.
 *
 * A scan shows one moment. In one synchronous step, it takes the buffers with their numbers of
 * versions, and the tables. Buffers only grow, and tables never change. No table has a part of the
 * write in progress: only a later operation can begin its flush, and `track` asserts that writes
 * run one at a time. That write takes effect for all reads at once, when it is copied.
 */

/** One log of LevelDB, and the copy of its write buffer. */
interface LoggedRows {
  readonly log: number;
  readonly path: string;
  readonly rows: WriteBuffer;
  /** Size of the log after its last write. */
  bytes: number;
}

/** Reads the keys and ranges of a LevelDB without LevelDB. */
export class StateReader {
  readonly tables: TableSource;
  readonly #store: string;
  /** The newest first. LevelDB has at most two buffers. */
  readonly #buffers: LoggedRows[] = [];
  readonly #empty = new EmptyRanges();
  #isWriting = false;

  constructor(store: string, tables: TableSource) {
    this.#store = store;
    this.tables = tables;
  }

  get(key: Uint8Array): Uint8Array | undefined {
    this.tables.lost.refuseKey(key);
    const value = this.#buffered(key);
    return value === undefined ? this.tables.readKey(key) : (value ?? undefined);
  }

  /** Returns true if the key is certainly missing, and the memory suffices to tell. */
  lacks(key: Uint8Array): boolean {
    return this.#buffered(key) === undefined && this.tables.lacksKey(key);
  }

  /** Brings the blocks that `get` would read for these keys into the system's cache. */
  async prepare(keys: readonly Uint8Array[]): Promise<void> {
    for (const key of keys.filter((each) => this.#buffered(each) === undefined)) {
      await this.tables.prepareKey(key);
    }
  }

  /** Returns the sources of a range as they are now. */
  sourcesOf(range: KeyRange, isReverse: boolean): ScanSources {
    const buffers = this.#current().map(({ rows }) => ({ rows, moment: rows.versions }));
    const start = isReverse ? null : this.#empty.startOf(range);
    return { buffers, tables: this.tables.scan(range), lost: this.tables.lost, start };
  }

  /** Runs a write of these rows. If it rejects, the database must stop. */
  async track(rows: BatchRows, write: () => Promise<void>): Promise<void> {
    assert(!this.#isWriting, "the state has one write at a time");
    this.#isWriting = true;
    await write();
    const [newest] = this.#buffers;
    // A log that has grown by the write has taken it. That spares a listing of all tables.
    const hasTaken = newest !== undefined && growthOf(newest) >= rows.bytes;
    (hasTaken ? newest : await this.#findNewest()).rows.addAll(rows);
    this.#empty.wrote(rows);
    this.#isWriting = false;
    this.tables.follow();
    this.#current();
  }

  async #findNewest(): Promise<LoggedRows> {
    const name = await newestLogIn(this.#store);
    if (name === null) {
      throw new Error("its log is missing");
    }
    const log = Number.parseInt(name, 10);
    let [newest] = this.#buffers;
    if (newest === undefined || newest.log < log) {
      newest = { log, path: join(this.#store, name), rows: new WriteBuffer(), bytes: 0 };
      this.#buffers.unshift(newest);
    }
    growthOf(newest);
    return newest;
  }

  #buffered(key: Uint8Array): Uint8Array | null | undefined {
    for (const { rows } of this.#current()) {
      const value = rows.get(key);
      if (value !== undefined) {
        return value;
      }
    }
    return undefined;
  }

  /** Drops the buffers that are in the tables, and returns the others. */
  #current(): readonly LoggedRows[] {
    while ((this.#buffers.at(-1)?.log ?? Infinity) < this.tables.firstLog) {
      this.#buffers.pop();
    }
    return this.#buffers;
  }
}

/** Returns by how much a log has grown since the last call, or NaN if that is unknown. */
function growthOf(logged: LoggedRows): number {
  const before = logged.bytes;
  logged.bytes = statSync(logged.path, { throwIfNoEntry: false })?.size ?? NaN;
  return logged.bytes - before;
}
