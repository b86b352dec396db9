import assert from "node:assert/strict";
import fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { readManifest } from "../../storage/leveldb/level-manifest.ts";
import { TableMap } from "../../storage/leveldb/table-map.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** Number of puts, deletions and reads. `MODEL_OPERATIONS=10000000` runs for longer. */
const operations = Number(process.env["MODEL_OPERATIONS"] ?? 200_000);
const keys = 6000;

/** Some keys are prefixes of others, and go on with the bytes that LevelDB appends to a key. */
function keyOf(index: number): Buffer {
  const ending = ["", "\0", "\x01", "\x01\0", "\x01\x01", "/".repeat(150)][index % 6];
  return Buffer.from(` ${Math.floor(index / 6)}${ending}`, "latin1");
}

const ordered = Array.from({ length: keys }, (_, index) => ({ index, key: keyOf(index) })).sort(
  (one, other) => Buffer.compare(one.key, other.key),
);

/** An open scan, with the values of its moment. */
class ModelScan {
  readonly #random: Prng;
  readonly #iterator;
  readonly #options;
  readonly #values: readonly (Buffer | undefined)[];
  /** Its range, and the part that it has not returned yet, as positions in `ordered`. */
  readonly #range: readonly number[];
  #rest: readonly number[];

  constructor(random: Prng, level, model: ReadonlyMap<number, Buffer | undefined>) {
    const low = random.range(0, keys);
    this.#random = random;
    this.#range = [low, Math.min(keys - 1, low + random.pick([0, 1, 30, 300, keys]))];
    this.#rest = this.#range;
    this.#values = ordered.map(({ index }) => model.get(index));
    const names = { keysOnly: true, namesAfter: Buffer.from(" ") };
    const reverse = { reverse: true };
    this.#options = random.pick([{}, {}, reverse, reverse, { ...reverse, keysOnly: true }, names]);
    this.#iterator = level.iterate(this.#keys(), this.#options);
  }

  #keys() {
    const [gte, lt] = this.#rest.map((at) => ordered[at].key);
    return { gte, lt };
  }

  /** Resolves to the number of rows, which is 0 at the end. */
  async step(): Promise<number> {
    const { reverse, keysOnly, namesAfter } = this.#options;
    if (!reverse && this.#random.range(0, 10) === 0) {
      const any = () => this.#random.range(this.#range[0], this.#range[1] + 1);
      this.#rest = [any(), any()].sort((a, b) => a - b);
      this.#iterator.seek(this.#keys());
    }
    const count = this.#random.pick([1, 7, 21, 100]);
    const found = namesAfter
      ? (await this.#iterator.nextNames(count)).map((it) => [Buffer.from(` ${it}`, "latin1")])
      : await this.#iterator.next(count);
    assert.ok(found.length <= count);
    for (const [key, value] of found) {
      const at = this.#take();
      assert.ok(isSame(key, ordered[at]?.key), `a scan has ${key} instead of ${ordered[at]?.key}`);
      assert.ok(keysOnly || isSame(value, this.#values[at]), `a scan has a wrong row of ${key}`);
    }
    assert.ok(found.length > 0 || this.#take() === -1, "a scan has ended early");
    return found.length;
  }

  #take(): number {
    while (this.#rest[0] < this.#rest[1]) {
      const [low, high] = this.#rest;
      const at = this.#options.reverse ? high - 1 : low;
      this.#rest = this.#options.reverse ? [low, at] : [at + 1, high];
      if (this.#values[at] !== undefined) {
        return at;
      }
    }
    return -1;
  }

  close(): Promise<void> {
    return this.#iterator.close();
  }
}

/** A store with tiny buffers, and a map that has the values of its finished writes. */
class Subject {
  done = 0;
  /** Reads that were refused after the damage. */
  refusals = 0;
  #isDamaged = false;
  readonly #scans = new Set<ModelScan>();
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
    const indexBytesMax = this.#random.range(0, 10) === 0 ? 40_000 : 8_000_000;
    this.#directory = await DataDirectory.open({ ...this.#options, indexBytesMax });
  }

  async close(): Promise<void> {
    await this.#compaction;
    await Promise.all([...this.#scans].map((scan) => scan.close()));
    this.#scans.clear();
    await this.#directory.close();
  }

  async step(): Promise<void> {
    const choice = this.#random.range(0, 1000);
    if (choice < 3 && !this.#isDamaged) {
      await this.close();
      await this.open();
      this.#check(Array.from({ length: keys }, (_, index) => index));
    } else if (choice < 20) {
      this.#compact(choice);
    } else if (choice < 25 && !this.#isDamaged) {
      await this.#clear();
    } else {
      await this.#write();
    }
    this.#check(Array.from({ length: 40 }, (_, at) => this.#anyKey(at % 2 === 0)));
    await this.#scan();
  }

  /** The first scans of the set get few steps, and so stay open through many compactions. */
  async #scan(): Promise<void> {
    if (this.#scans.size < 6) {
      this.#scans.add(new ModelScan(this.#random, this.#level, this.#model));
    }
    const scans = [...this.#scans];
    const scan = this.#random.pick(this.#random.range(0, 8) === 0 ? scans : scans.slice(-2));
    const rows = await scan.step().catch((error) => this.#refused(error));
    this.done += rows;
    if (rows === 0 || this.#random.range(0, 6) === 0) {
      this.#scans.delete(scan);
      await scan.close();
    }
  }

  /** Changes a value or a checksum in some tables. LevelDB could abort on other damage. */
  async damage(): Promise<void> {
    this.#isDamaged = true;
    await this.#compaction;
    const { tables } = await readManifest(this.#level.path);
    for (const table of new Set(tables.map(() => this.#random.pick(tables)).slice(0, 2))) {
      const path = join(this.#level.path, "held", String(table.number));
      if (fs.existsSync(path)) {
        const content = fs.readFileSync(path);
        const map = new TableMap(content, table, path);
        const block = this.#random.range(0, map.blocks);
        const { offset, size } = map.handleOf(block);
        const end = offset + size;
        const hasValue =
          content[end] === 0 && map.recordsOf(content, block).at(-1).value.length > 0;
        content[hasValue ? end - 5 - 4 * content.readUInt32LE(end - 4) : end + 1] ^= 1;
        fs.writeFileSync(path, content, { flag: "r+" });
      }
    }
    // Reads of keys would find most of the damage before a scan meets it.
    for (let left = 30; left > 0; left--) {
      const scan = new ModelScan(this.#random, this.#level, this.#model);
      while ((await scan.step().catch((error) => this.#refused(error))) > 0) {}
      await scan.close();
    }
  }

  #refused(error: unknown): number {
    assert.ok(this.#isDamaged && error instanceof DamagedRead, error);
    this.refusals += 1;
    return 0;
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

  /** A write takes effect for no read before this thread has learnt of its end. */
  async #checkDuring(changes: ReadonlyMap<number, Buffer | undefined>): Promise<void> {
    if (this.#random.range(0, 3) === 0) {
      await Promise.resolve();
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, this.#random.pick([0, 0.3]));
      this.#check([...changes.keys()].slice(0, 8));
      if (this.#scans.size < 8) {
        this.#scans.add(new ModelScan(this.#random, this.#level, this.#model));
      }
    }
  }

  #check(indexes: readonly number[]): void {
    for (const index of indexes) {
      try {
        this.#compare(index, this.#read(index), this.#model.get(index));
      } catch (error) {
        this.#refused(error);
      }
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

/** Each store is damaged for the last tenth of its operations. Resolves to the refused reads. */
async function run(context: TestContext, random: Prng, total: number): Promise<number> {
  let refusals = 0;
  for (let done = 0; done < total;) {
    const path = join(await temporaryDirectory(context), "data");
    const subject = new Subject(random, path);
    const count = Math.min(total / 2, 200_000);
    await subject.open();
    try {
      while (subject.done < 0.9 * count) {
        await subject.step();
      }
      await subject.damage();
      while (subject.done < count) {
        await subject.step();
      }
    } finally {
      await subject.close();
    }
    fs.rmSync(path, { recursive: true });
    done += subject.done;
    refusals += subject.refusals;
  }
  return refusals;
}

test(`keys and scans have the rows of their moment, through flushes, compactions and damage (seed ${seed})`, async (context) => {
  assert.ok((await run(context, new Prng(seed), operations)) > 0);
});

test(`the same holds without hard links (seed ${seed})`, async (context) => {
  context.mock.method(fs, "linkSync", () => assert.fail("EPERM"));
  syncBuiltinESMExports();
  await run(context, new Prng(seed + 1), operations / 4).finally(() => {
    context.mock.restoreAll();
    syncBuiltinESMExports();
  });
});
