import assert from "node:assert/strict";
import fs from "node:fs";
import promises from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Number of puts, deletions and reads. `MODEL_OPERATIONS=10000000` runs for longer. */
const operations = Number(process.env["MODEL_OPERATIONS"] ?? 90_000);
const keys = 6000;

/** Some keys are prefixes of others, and go on with the bytes that LevelDB appends to a key. */
function keyOf(index: number): Buffer {
  const ending = ["", "\0", "\x01", "\x01\0", "\x01\x01", "/".repeat(150)][index % 6];
  return Buffer.from(` ${Math.floor(index / 6)}${ending}`, "latin1");
}

/** A store with tiny buffers, and a map that has the values of its finished writes. */
class Subject {
  done = 0;
  readonly #random: Prng;
  readonly #options;
  readonly #noise: Buffer;
  readonly #model = new Map<number, Buffer | undefined>();
  /** The keys of the latest writes, which are the likeliest to be read wrongly. */
  readonly #recent: number[] = [0];
  #directory: DataDirectory;
  #compaction: Promise<void> | null = null;

  constructor(random: Prng, path: string) {
    this.#random = random;
    this.#noise = Buffer.from(random.bytes(200_000));
    this.#options = { path, nodeId: NodeId("n1"), clusterId: null, writeBufferBytes: 128 * 1024 };
  }

  get #level() {
    return this.#directory.levels.state;
  }

  async open(): Promise<void> {
    const verifierBytes = this.#random.range(0, 10) === 0 ? 40_000 : 8_000_000;
    this.#directory = await DataDirectory.open({ ...this.#options, verifierBytes });
  }

  async close(): Promise<void> {
    await this.#compaction;
    await this.#directory.close();
  }

  async step(): Promise<void> {
    const choice = this.#random.range(0, 1000);
    if (choice < 3) {
      await this.close();
      await this.open();
      this.#check(Array.from({ length: keys }, (_, index) => index));
    } else if (choice < 20) {
      this.#compact(choice);
    } else if (choice < 25) {
      await this.#clear();
    } else {
      await this.#write();
    }
    this.#check(Array.from({ length: 40 }, (_, at) => this.#anyKey(at % 2 === 0)));
  }

  #anyKey(isRecent: boolean): number {
    return isRecent ? this.#random.pick(this.#recent) : this.#random.range(0, keys);
  }

  /** Returns a value that no earlier write has had. Half of them can be compressed. */
  #newValue(): Buffer {
    const random = this.#random;
    const length = random.range(0, 500) === 0 ? 100_000 : random.pick([0, 10, 200, 200, 1500]);
    const start = random.range(0, 100_000);
    const noise = this.#noise.subarray(start, start + length);
    const rest = start % 2 === 0 ? noise : Buffer.alloc(length, noise.subarray(0, 70));
    return Buffer.concat([Buffer.from(`${this.done}:`), rest]);
  }

  /** Begins a flush or a compaction, beside which the other steps go on. */
  #compact(choice: number): void {
    const { tables } = this.#level;
    const [gte, lt] = [false, false].map(() => keyOf(this.#anyKey(false))).sort(Buffer.compare);
    const works = [
      () => tables.flush(),
      () => tables.compact(),
      () => tables.compact({ gte, lt }),
      () => tables.rewrite({ gte, lt }, [gte]),
    ];
    this.#compaction ??= works[choice % 4]().then(() => void (this.#compaction = null));
  }

  async #clear(): Promise<void> {
    const prefix = String(this.#random.range(10, 100));
    await this.#level.clear({ gte: Buffer.from(` ${prefix}`), lt: Buffer.from(` ${prefix}~`) });
    const indexes = [...this.#model.keys()];
    const cleared = indexes.filter((index) => String(Math.floor(index / 6)).startsWith(prefix));
    cleared.forEach((index) => this.#model.delete(index));
    this.#check(cleared);
  }

  async #write(): Promise<void> {
    const batch = this.#level.batch();
    const changes = new Map<number, Buffer | undefined>();
    for (let left = this.#random.pick([1, 5, 30, 30, 200]); left > 0; left--) {
      const index = this.#anyKey(left % 4 === 0);
      const value = this.#random.range(0, 4) === 0 ? undefined : this.#newValue();
      changes.set(index, value);
      if (value === undefined) {
        batch.del(keyOf(index));
      } else {
        batch.put(keyOf(index), value);
      }
      this.done += 1;
    }
    const indexes = [...changes.keys()];
    this.#check(indexes.slice(0, 3));
    const written = batch.write(false);
    await this.#checkDuring(changes);
    await written;
    changes.forEach((value, index) => this.#model.set(index, value));
    this.#recent.push(...indexes.slice(0, 30));
    this.#recent.splice(0, this.#recent.length - 600);
    this.#check(indexes.slice(0, 20));
  }

  /** A write in progress takes effect at one moment, for all its keys and for iterators. */
  async #checkDuring(changes: ReadonlyMap<number, Buffer | undefined>): Promise<void> {
    const puts = [...changes].filter(([, value]) => value !== undefined).slice(0, 8);
    if (puts.length === 0 || this.#random.range(0, 3) > 0) {
      return;
    }
    // The write begins, and this thread does not learn of its end.
    await Promise.resolve();
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, this.#random.pick([0, 0.3]));
    const [[first, firstValue]] = puts;
    const gte = keyOf(first);
    const iterator = this.#level.iterate({ gte, lt: Buffer.concat([gte, Buffer.of(0)]) });
    const found = puts.map(([index]) => this.#read(index));
    const [pair] = await iterator.next(1);
    await iterator.close();
    let hasEffect = isSame(pair?.[1], firstValue);
    puts.forEach(([index, value], at) => {
      hasEffect ||= isSame(found[at], value);
      this.#compare(index, found[at], hasEffect ? value : this.#model.get(index));
    });
  }

  #check(indexes: readonly number[]): void {
    for (const index of indexes) {
      this.#compare(index, this.#read(index), this.#model.get(index));
    }
  }

  #read(index: number): Uint8Array | undefined {
    const key = keyOf(index);
    return index % 5 === 0 && this.#level.lacks(key) ? undefined : this.#level.getSync(key);
  }

  #compare(index: number, found?: Uint8Array, expected?: Uint8Array): void {
    this.done += 1;
    if (!isSame(found, expected)) {
      const versionOf = (value) => value && Buffer.from(value).toString("latin1").split(":")[0];
      const versions = `${versionOf(found)} instead of ${versionOf(expected)}`;
      assert.fail(`operation ${this.done} read a wrong row of key ${index}: ${versions}`);
    }
  }
}

function isSame(one?: Uint8Array, other?: Uint8Array): boolean {
  return one === undefined || other === undefined
    ? one === other
    : Buffer.compare(one, other) === 0;
}

async function run(context: TestContext, random: Prng, count: number): Promise<void> {
  const subject = new Subject(random, join(await temporaryDirectory(context), "data"));
  await subject.open();
  try {
    while (subject.done < count) {
      await subject.step();
    }
  } finally {
    await subject.close();
  }
}

test(`each read of a key gives its newest row, while LevelDB flushes and compacts (seed ${seed})`, async (context) => {
  await run(context, new Prng(seed), operations);
});

test(`the same holds without hard links, and if the logs cannot always be listed (seed ${seed})`, async (context) => {
  const { readdir } = promises;
  let listings = 0;
  context.mock.method(fs, "linkSync", () => assert.fail("EPERM"));
  context.mock.method(promises, "readdir", (...all) =>
    new Error().stack.includes("KeyReads") && ++listings % 3 === 0
      ? Promise.reject(new Error("EMFILE"))
      : readdir(...all),
  );
  syncBuiltinESMExports();
  await run(context, new Prng(seed + 1), operations / 3).finally(() => {
    context.mock.restoreAll();
    syncBuiltinESMExports();
  });
  assert.ok(listings > 3);
});
