import type { Iterator, Snapshot } from "classic-level";
import { assert } from "../../cluster/assert.ts";
import type { DatabaseIterator, DatabasePair, IterateOptions, KeyRange } from "./database.ts";
import { storeFailure } from "./failure.ts";
import { keyAfter, latin1Of } from "./key-ranges.ts";
import type { Level } from "./level.ts";
import { atThisMoment } from "./level-moment.ts";
import { LevelNames, textKeys } from "./level-names.ts";
import type { LevelHealth } from "./level-writes.ts";
import { overlaps, type ReadVerifier } from "./lost-ranges.ts";
import { reportNativeGarbage } from "./native-garbage.ts";

/**
 * Maximum number of bytes that an iterator reads in one step. Larger steps need fewer trips to the
 * thread pool.
 */
const stepBytesMax = 1024 * 1024;
/** Memory that the binding reserves for each row that a step asks for. */
const rowSlotBytes = 64;

const noBytes = new Uint8Array(0);

/** The parts of a database that its iterators use. */
export interface IteratorHost {
  readonly level: Level;
  readonly verifier: ReadVerifier | null;
  readonly health: LevelHealth;
}

/** An iterator of a LevelDatabase. It verifies the blocks that each step has passed. */
export class LevelIterator implements DatabaseIterator {
  readonly #iterator: Iterator<Level, Uint8Array, Uint8Array>;
  /** A second iterator of the same moment, until it meets a key that it cannot read. */
  #names: LevelNames | null = null;
  /** The last name that `#names` has returned. */
  #lastName: string | null = null;
  readonly #options: IterateOptions;
  readonly #host: IteratorHost;
  /** The part of the range that no step has passed yet. */
  #rest: KeyRange;
  /** Whether `#rest` may end before the range of the binding's iterator does. */
  #isNarrowed = false;
  /** Maximum size of the binding's copy of the last rows. `close` does not free this copy. */
  #copiedBytes = 0;
  #isOpen = true;

  constructor(host: IteratorHost, range: KeyRange, options: IterateOptions) {
    this.#host = host;
    this.#rest = range;
    this.#options = options;
    const { reverse = false, keysOnly, namesAfter } = options;
    const open = <Key>(keyEncoding: "view" | typeof textKeys, snapshot: Snapshot) =>
      host.level.iterator<Key, Key>({
        snapshot,
        gte: range.gte as Key,
        lt: range.lt as Key,
        reverse,
        keyEncoding: keyEncoding as string,
        values: keysOnly !== true,
        // The binding would make an empty buffer for each value that it leaves out.
        valueEncoding: keysOnly === true ? "utf8" : "view",
        highWaterMarkBytes: stepBytesMax,
      });
    this.#iterator = atThisMoment(host.level, (snapshot) => {
      if (namesAfter !== undefined && (namesAfter.at(-1) ?? 0) < 0x80) {
        this.#names = new LevelNames(open<string>(textKeys, snapshot), namesAfter);
      }
      return open<Uint8Array>("view", snapshot);
    });
  }

  get isOpen(): boolean {
    return this.#isOpen;
  }

  seek(part: KeyRange): void {
    assert(this.#options.reverse !== true, "only an ascending iterator seeks");
    // Verifying first spares LevelDB bytes on which it would abort the process.
    this.#host.verifier?.verifyRange({ gte: part.gte, lt: keyAfter(part.gte) });
    this.#iterator.seek(part.gte);
    this.#rest = part;
    this.#isNarrowed = true;
  }

  next(count: number): Promise<readonly DatabasePair[]> {
    return this.#step(
      count,
      (rows) => this.#read(rows),
      ([key]) => key,
    );
  }

  nextNames(count: number): Promise<readonly string[]> {
    return this.#step(
      count,
      (rows) => this.#readNames(rows),
      (name) => this.#keyOf(name),
    );
  }

  /** Reads rows, and verifies the blocks behind them. */
  async #step<Row>(
    count: number,
    read: (count: number) => Promise<readonly Row[]>,
    keyOf: (row: Row) => Uint8Array,
  ): Promise<readonly Row[]> {
    const { verifier, health } = this.#host;
    const { gte, lt } = this.#rest;
    if (Buffer.compare(gte, lt) >= 0) {
      return [];
    }
    const isDamaged = verifier !== null && verifier.lost.all.length > 0;
    if (isDamaged && this.#options.reverse !== true) {
      verifier.lost.refuse({ gte, lt: keyAfter(gte) });
    }
    let rows: readonly Row[] = [];
    try {
      // LevelDB looks one record beyond the range. If that fails, the binding drops the whole step.
      rows = await read(isDamaged ? 1 : count);
    } catch (error) {
      verifier?.verifyAgain(this.#rest);
      if (!isDamaged || storeFailure("reading", error).code !== "corrupt") {
        throw health.poison("reading from", error);
      }
    }
    if (this.#isNarrowed) {
      rows = rows.filter((row) => Buffer.compare(keyOf(row), lt) < 0);
    }
    const last = rows.at(-1);
    verifier?.verifyRange(this.#pass(last === undefined ? undefined : keyOf(last)));
    return rows;
  }

  /** Returns the keys that a step has passed. It ended with `last`, or at the end of the range. */
  #pass(last: Uint8Array | undefined): KeyRange {
    const rest = this.#rest;
    // A damaged key can be out of order. Then it does not show how far the step has come.
    if (last === undefined || !overlaps(rest, { gte: last, lt: keyAfter(last) })) {
      return rest;
    }
    const isReverse = this.#options.reverse === true;
    const border = isReverse ? new Uint8Array(last) : keyAfter(last);
    const below = { gte: rest.gte, lt: border };
    const above = { gte: border, lt: rest.lt };
    this.#rest = isReverse ? below : above;
    return isReverse ? above : below;
  }

  async #read(count: number): Promise<readonly DatabasePair[]> {
    const read = await this.#iterator.nextv(count);
    const pairs: DatabasePair[] =
      this.#options.keysOnly === true ? read.map(([key]) => [key, noBytes]) : read;
    const bytes = pairs.reduce((sum, [key, value]) => sum + key.length + value.length, 0);
    this.#copiedBytes = Math.max(this.#copiedBytes, bytes + count * rowSlotBytes);
    return pairs;
  }

  async #readNames(count: number): Promise<readonly string[]> {
    if (this.#names !== null) {
      const names = await this.#names.next(count);
      const bytes = names?.reduce((sum, name) => sum + name.length, 0) ?? stepBytesMax;
      this.#copiedBytes = Math.max(this.#copiedBytes, bytes + 2 * count * rowSlotBytes);
      if (names !== null) {
        this.#lastName = names.at(-1) ?? this.#lastName;
        return names;
      }
      await this.#names.close();
      this.#names = null;
      if (this.#lastName !== null) {
        // That key exists, so the seek need not pass deleted ones.
        this.#iterator.seek(this.#keyOf(this.#lastName));
        await this.#read(1);
      }
    }
    const start = this.#options.namesAfter?.length;
    return (await this.#read(count)).map(([key]) => latin1Of(key.subarray(start)));
  }

  #keyOf(name: string): Uint8Array {
    return Buffer.concat([this.#options.namesAfter ?? noBytes, Buffer.from(name, "latin1")]);
  }

  async close(): Promise<void> {
    await this.#names?.close();
    await this.#iterator.close();
    this.#isOpen = false;
    reportNativeGarbage(this.#copiedBytes);
    this.#copiedBytes = 0;
  }
}
