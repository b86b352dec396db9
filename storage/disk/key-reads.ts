import { statSync } from "node:fs";
import { join } from "node:path";
import { hashOfKey, KeyHashes } from "./key-hashes.ts";
import { keyAfter } from "./key-ranges.ts";
import type { Level } from "./level.ts";
import { newestLogIn } from "./log-space.ts";
import type { ReadVerifier } from "./lost-ranges.ts";

/*
 * LevelDB's `Get` verifies no checksum, and it compacts a table that about a hundred reads have
 * passed on their way to a deeper one. Random reads would so rewrite the whole store. Therefore
 * `Get` is only asked for keys in LevelDB's write buffers, where it looks at no table, and for
 * those of the write in progress. The verifier reads all other keys from the tables. (Iterators
 * count only as one such read for each MiB.)
 *
 * A read never returns an old row, for the reason for which LevelDB survives a crash: the manifest
 * names a first log, and each write is in the manifest's tables or in a log from that one on.
 *
 * 1. The keys of a write are known here before the write begins.
 * 2. When it has ended, they are filed under the newest log. The write is in that log or in an
 *    earlier one, because LevelDB never returns to a log.
 * 3. The keys of a log are forgotten only when the verifier's first log is a later one. The
 *    verifier takes that number and the tables from the same record of the manifest.
 *
 * So the verifier's tables have the newest version of each key that is not known here, even if the
 * verifier is behind the manifest. For a known key `Get` answers, and `Get` is always up to date.
 * A key that is known for too long, or by a collision of hashes, costs time but is read rightly.
 */

/** The keys that were written to one log, and so to one write buffer. */
interface BufferedKeys {
  readonly log: number;
  readonly path: string;
  readonly keys: KeyHashes;
}

/** Reads single keys of a LevelDB without causing a compaction. */
export class KeyReads {
  readonly #level: Level;
  readonly #verifier: ReadVerifier;
  /** The oldest first. LevelDB has at most two buffers. */
  readonly #buffers: BufferedKeys[] = [];
  /** The keys of the write in progress, and of earlier ones whose log is unknown. */
  #unfiled: KeyHashes | null = null;

  constructor(level: Level, verifier: ReadVerifier) {
    this.#level = level;
    this.#verifier = verifier;
  }

  /**
   * Returns the value of a key. During a write, it agrees with the iterators of the same moment.
   *
   * @param nowMs the time of `performance.now`
   */
  get(key: Uint8Array, nowMs: number): Uint8Array | undefined {
    const verifier = this.#verifier;
    const hash = hashOfKey(key);
    if (this.#isBuffered(hash)) {
      // After a flush, `Get` would look for the key in the tables.
      verifier.follow();
      if (this.#isBuffered(hash)) {
        verifier.lost.refuseKey(key);
        return this.#level.getSync(key);
      }
    }
    if (this.#unfiled?.has(hash) === true) {
      // Only LevelDB knows whether the write has taken effect. If it has not, `Get` reads tables.
      verifier.verifyRange({ gte: key, lt: keyAfter(key) });
      return this.#level.getSync(key, { fillCache: false });
    }
    return verifier.readKey(key, nowMs);
  }

  /** Returns true if the key is certainly missing, and the memory suffices to tell. */
  lacks(key: Uint8Array): boolean {
    const hash = hashOfKey(key);
    const isKnown = this.#isBuffered(hash) || this.#unfiled?.has(hash) === true;
    return !isKnown && this.#verifier.lacksKey(key);
  }

  /** Brings the blocks that `get` would read for these keys into the system's cache. */
  async prepare(keys: readonly Uint8Array[]): Promise<void> {
    for (const key of keys.filter((each) => !this.#isBuffered(hashOfKey(each)))) {
      await this.#verifier.prepareKey(key);
    }
  }

  /** Runs a write of these keys, which must be the only write in progress. */
  async track(keys: KeyHashes, write: () => Promise<void>): Promise<void> {
    const unfiled = this.#unfiled ?? keys;
    if (unfiled !== keys) {
      unfiled.addAll(keys);
    }
    this.#unfiled = unfiled;
    const newest = this.#buffers.at(-1);
    const bytes = sizeOf(newest);
    await write();
    // A log that has grown has taken the write. That spares a listing of all tables.
    const buffer = sizeOf(newest) > bytes ? newest : await this.#findNewest();
    if (buffer !== undefined) {
      buffer.keys.addAll(unfiled);
      this.#unfiled = null;
    }
    this.#verifier.follow();
    this.#forgetFlushed();
  }

  async #findNewest(): Promise<BufferedKeys | undefined> {
    const { location } = this.#level;
    const name = await newestLogIn(location).catch(() => null);
    if (name === null) {
      return undefined;
    }
    const log = Number.parseInt(name, 10);
    if (this.#buffers.at(-1)?.log !== log) {
      this.#buffers.push({ log, path: join(location, name), keys: new KeyHashes() });
    }
    return this.#buffers.at(-1);
  }

  #isBuffered(hash: number): boolean {
    this.#forgetFlushed();
    for (const { keys } of this.#buffers) {
      if (keys.has(hash)) {
        return true;
      }
    }
    return false;
  }

  #forgetFlushed(): void {
    while ((this.#buffers[0]?.log ?? Infinity) < this.#verifier.firstLog) {
      this.#buffers.shift();
    }
  }
}

/** Returns NaN if the size is unknown. */
function sizeOf(buffer: BufferedKeys | undefined): number {
  try {
    return buffer === undefined ? NaN : statSync(buffer.path).size;
  } catch {
    return NaN;
  }
}
