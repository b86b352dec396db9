import { assert } from "../../cluster/assert.ts";
import type { DatabaseIterator, DatabasePair, IterateOptions, KeyRange } from "./database.ts";
import { storeFailure } from "./failure.ts";
import { allKeys, keyAfter, latin1Of } from "./key-ranges.ts";
import { instanceKey } from "./keys.ts";
import type { Level } from "./level.ts";
import { type CursorRow, LevelCursor } from "./level-cursor.ts";
import { atThisMoment } from "./level-moment.ts";
import { namesOf } from "./level-names.ts";
import type { LevelHealth } from "./level-writes.ts";
import { overlaps, type ReadVerifier } from "./lost-ranges.ts";

const noBytes = new Uint8Array(0);
/** One more than the records that one damaged key can change, because they share its bytes. */
const straysMax = 17;

interface IteratorHost {
  readonly level: Level;
  readonly verifier: ReadVerifier | null;
  readonly health: LevelHealth;
  /** The steps in progress. Each needs several calls of the binding, so closing waits for them. */
  readonly steps: Set<Promise<unknown>>;
  /** Returns whether the database has a key now. */
  readonly has: (key: Uint8Array) => boolean;
}

/**
 * An iterator of a LevelDatabase. A step returns its rows only after LevelDB has confirmed that it
 * has skipped nothing, and after the blocks that the step has passed are verified.
 */
export class LevelIterator implements DatabaseIterator {
  readonly #cursor: LevelCursor<Uint8Array>;
  /**
   * Faster cursors of the same moment, for the first step and for names. If one of them cannot do a
   * step, for whatever reason, `#cursor` takes over.
   */
  #first: LevelCursor<Uint8Array> | null = null;
  #names: LevelCursor<string> | null = null;
  /** Finds the first key above a range that is read in reverse; see `#verifyApproach`. */
  #above: LevelCursor<Uint8Array> | null = null;
  /** Finds the keys behind a step, also outside of the range; see `#verifyDetour`. */
  #beyond: LevelCursor<Uint8Array> | null = null;
  readonly #options: IterateOptions;
  readonly #host: IteratorHost;
  /** The part of the range that no step has passed yet. */
  #rest: KeyRange;
  /** The last key that a step has returned since the last seek. */
  #last: Uint8Array | null = null;
  /** Whether `#rest` may end before the range of the cursors does. */
  #isNarrowed = false;
  /** The error of a failed step, after which the position is unknown until the next seek. */
  #error: Error | null = null;
  #step: Promise<unknown> | null = null;
  #isOpen = true;

  constructor(host: IteratorHost, range: KeyRange, options: IterateOptions) {
    this.#host = host;
    this.#rest = range;
    this.#options = options;
    const { level, verifier } = host;
    const { reverse, keysOnly, namesAfter, firstCount } = options;
    const how = { range, reverse, keysOnly };
    this.#cursor = atThisMoment(level, (snapshot) => {
      if (namesAfter !== undefined && (namesAfter.at(-1) ?? 0) < 0x80) {
        this.#names = new LevelCursor(level, snapshot, { ...how, asText: true });
      }
      if (firstCount !== undefined) {
        this.#first = new LevelCursor(level, snapshot, { ...how, rowsMax: firstCount });
      }
      if (reverse === true && verifier !== null) {
        const above = { gte: range.lt, lt: allKeys.lt };
        this.#above = new LevelCursor(level, snapshot, { range: above, keysOnly: true });
      }
      if (verifier !== null) {
        this.#beyond = new LevelCursor(level, snapshot, {
          range: allKeys,
          reverse,
          keysOnly: true,
        });
      }
      return new LevelCursor(level, snapshot, how);
    });
  }

  get isOpen(): boolean {
    return this.#isOpen;
  }

  seek(part: KeyRange): void {
    assert(this.#options.reverse !== true, "only an ascending iterator seeks");
    // Verifying first spares LevelDB bytes on which it would abort the process.
    this.#host.verifier?.verifyRange({ gte: part.gte, lt: keyAfter(part.gte) });
    this.#cursor.seek(part.gte);
    this.#rest = part;
    this.#last = null;
    this.#error = null;
    this.#isNarrowed = true;
  }

  next(count: number): Promise<readonly DatabasePair[]> {
    return this.#run(() => this.#nextPairs(count));
  }

  nextNames(count: number): Promise<readonly string[]> {
    return this.#run(() => this.#nextNames(count));
  }

  async close(): Promise<void> {
    if (this.#step !== null) {
      await Promise.allSettled([this.#step]);
    }
    for (const cursor of [this.#first, this.#names, this.#above, this.#beyond, this.#cursor]) {
      if (cursor !== null) {
        await cursor.close();
      }
    }
    this.#isOpen = false;
  }

  async #run<Row>(read: () => Promise<readonly Row[]>): Promise<readonly Row[]> {
    if (this.#error !== null) {
      throw this.#error;
    }
    if (Buffer.compare(this.#rest.gte, this.#rest.lt) >= 0) {
      return [];
    }
    const step = read();
    this.#step = step;
    this.#host.steps.add(step);
    try {
      return await step;
    } catch (error) {
      this.#error = error as Error;
      throw error;
    } finally {
      this.#step = null;
      this.#host.steps.delete(step);
    }
  }

  async #nextPairs(count: number): Promise<readonly DatabasePair[]> {
    const read = this.#readPairs(count);
    const pairs = await (this.#above === null ? read : this.#verifyApproach(this.#above, read));
    await this.#pass(pairs.slice(-straysMax).map(([key]) => key));
    const { keysOnly } = this.#options;
    return keysOnly === true ? pairs.map(([key]) => [key, noBytes]) : (pairs as DatabasePair[]);
  }

  async #nextNames(count: number): Promise<readonly string[]> {
    const prefix = this.#options.namesAfter ?? noBytes;
    if (this.#names !== null) {
      const rows = await this.#tryFast(this.#names, count);
      const names = rows && namesOf(rows, prefix);
      if (names !== null) {
        const start = latin1Of(prefix);
        await this.#pass(
          names.slice(-straysMax).map((name) => Buffer.from(start + name, "latin1")),
        );
        return names;
      }
      await this.#names.close();
      this.#names = null;
    }
    return (await this.#nextPairs(count)).map(([key]) => latin1Of(key.subarray(prefix.length)));
  }

  /** Returns confirmed rows, or null if `#cursor` must read them. */
  async #tryFast<Form extends Uint8Array | string>(cursor: LevelCursor<Form>, count: number) {
    if (this.#isDamaged || this.#isNarrowed) {
      return null;
    }
    try {
      const rows = await cursor.read(count, this.#last);
      await cursor.confirm();
      return rows;
    } catch {
      return null;
    }
  }

  /** Returns confirmed pairs. */
  async #readPairs(count: number): Promise<CursorRow<Uint8Array>[]> {
    const first = this.#first;
    if (first !== null) {
      const pairs = count === this.#options.firstCount ? await this.#tryFast(first, count) : null;
      if (pairs === null || !first.hasEnded) {
        this.#first = null;
        await first.close();
      }
      if (pairs !== null) {
        return pairs;
      }
    }
    const { verifier } = this.#host;
    const { gte, lt } = this.#rest;
    const isReverse = this.#options.reverse === true;
    const isDamaged = this.#isDamaged;
    if (isDamaged && !isReverse) {
      verifier?.lost.refuse({ gte, lt: keyAfter(gte) });
    }
    let pairs: CursorRow<Uint8Array>[] = [];
    try {
      // LevelDB looks one record beyond the range. If that fails, the binding drops the whole step.
      pairs = await this.#cursor.read(isDamaged ? 1 : count, this.#last);
    } catch (error) {
      verifier?.verifyAgain(this.#rest);
      this.#checkHarmless(error, isDamaged, this.#rest);
    }
    if (this.#isNarrowed) {
      pairs = pairs.filter(([key]) => Buffer.compare(key, lt) < 0);
    }
    try {
      await this.#cursor.confirm();
    } catch (error) {
      const { passed } = this.#split(pairs.at(-1)?.[0]);
      verifier?.verifyAgain(passed);
      // To confirm, the cursor has also read at the end of the database.
      const end = isReverse ? instanceKey : allKeys.lt;
      verifier?.findDamage({ gte: end, lt: keyAfter(end) });
      this.#checkHarmless(error, this.#isDamaged, passed);
    }
    return pairs;
  }

  get #isDamaged(): boolean {
    return (this.#host.verifier?.lost.all.length ?? 0) > 0;
  }

  /**
   * Stops the database, unless damage outside of the verified keys explains the error. LevelDB
   * reports only one error, which could hide that it has skipped a table with these keys.
   */
  #checkHarmless(error: unknown, isDamaged: boolean, verified: KeyRange): void {
    const { verifier, health } = this.#host;
    if (!isDamaged || storeFailure("reading", error).code !== "corrupt") {
      throw health.poison("reading from", error);
    }
    try {
      verifier?.checkOpening(verified);
    } catch (hidden) {
      throw health.poison("reading from", hidden);
    }
  }

  /**
   * To begin in reverse, LevelDB goes up to the first key above the range, and turns back there. A
   * damaged key among the deleted ones on this way may be out of order, and then hides its level.
   */
  async #verifyApproach<T>(above: LevelCursor<Uint8Array>, step: Promise<T>): Promise<T> {
    const gte = this.#rest.lt;
    const [found] = await Promise.allSettled([above.read(1, null), step]);
    this.#above = null;
    await above.close();
    const key = found.status === "fulfilled" ? found.value[0]?.[0] : undefined;
    this.#host.verifier?.verifyRange({ gte, lt: key === undefined ? allKeys.lt : keyAfter(key) });
    return step;
  }

  /**
   * LevelDB passes deleted keys without regard to the range, and a damaged key among them can seem
   * to belong to the range. The step then ends with such stray keys, which show nothing of the
   * blocks that it has read. So the blocks up to the next real key are verified.
   */
  async #verifyDetour(beyond: LevelCursor<Uint8Array>, keys: readonly Uint8Array[]): Promise<void> {
    const from = keys.reduce((one, other) => (this.#isBefore(one, other) ? other : one));
    let reached: Uint8Array | null = from;
    for (let read = 0; read < straysMax && reached !== null; read++) {
      const rows: CursorRow<Uint8Array>[] = await beyond
        .read(1, read === 0 ? from : null)
        .catch(() => []);
      const key = rows[0]?.[0] ?? null;
      if (key === null || this.#isBefore(reached, key)) {
        reached = key;
        if (key !== null && this.#host.has(key)) {
          break;
        }
      }
    }
    this.#host.verifier?.verifyRange(
      this.#options.reverse === true
        ? { gte: reached ?? allKeys.gte, lt: keyAfter(from) }
        : { gte: from, lt: reached === null ? allKeys.lt : keyAfter(reached) },
    );
  }

  /** Returns whether the last keys of a step are in order, and the last one exists. */
  #endsRightly(keys: readonly Uint8Array[], last: Uint8Array): boolean {
    return (
      keys.every((key, at) => at === keys.length - 1 || this.#isBefore(key, last)) &&
      overlaps(this.#rest, { gte: last, lt: keyAfter(last) }) &&
      this.#host.has(last)
    );
  }

  #isBefore(one: Uint8Array, other: Uint8Array): boolean {
    return Buffer.compare(one, other) === (this.#options.reverse === true ? 1 : -1);
  }

  /** Verifies and passes the keys of a step, which has ended with `keys` or with the range. */
  async #pass(keys: readonly Uint8Array[]): Promise<void> {
    const last = keys.at(-1);
    // The key may also have been deleted since the moment of this iterator.
    if (this.#beyond !== null && last !== undefined && !this.#endsRightly(keys, last)) {
      await this.#verifyDetour(this.#beyond, keys);
    }
    const { passed, rest } = this.#split(last);
    this.#host.verifier?.verifyRange(passed);
    this.#rest = rest;
    // The caller may change the key.
    this.#last = last === undefined ? this.#last : new Uint8Array(last);
  }

  #split(last: Uint8Array | undefined): Record<"passed" | "rest", KeyRange> {
    const { gte, lt } = this.#rest;
    if (last === undefined) {
      return { passed: this.#rest, rest: { gte: lt, lt } };
    }
    // A damaged key can be out of order. Then it does not show how far the step has come.
    if (!overlaps(this.#rest, { gte: last, lt: keyAfter(last) })) {
      throw this.#outOfOrder();
    }
    const isReverse = this.#options.reverse === true;
    const border = isReverse ? new Uint8Array(last) : keyAfter(last);
    const below = { gte, lt: border };
    const above = { gte: border, lt };
    return isReverse ? { passed: above, rest: below } : { passed: below, rest: above };
  }

  #outOfOrder(): Error {
    this.#host.verifier?.verifyAgain(this.#rest);
    return this.#host.health.poison("reading from", new Error("Corruption: keys are out of order"));
  }
}
