import assert from "node:assert/strict";
import { test } from "node:test";
import type { Entry } from "../../cluster/types.ts";
import { LogIndex, ShardId, Term } from "../../cluster/types.ts";
import { pairsOf } from "../../storage/disk/database.ts";
import { journalKey, journalRange } from "../../storage/disk/keys.ts";
import { MemoryDatabase } from "./memory-database.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { type KnownDamage, noDamage } from "../../storage/log/known-damage.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { readApplied } from "./actor.ts";
import { configuration } from "./workload.ts";

const shards = [1, 2, 3].map(ShardId);
const [first = ShardId(1)] = shards;
const neededBytesMax = 8 * 1024;
/** Number of entries at the end of a log that are neither committed nor compacted. */
const tail = 6;

/** A store whose shards append, overwrite and compact, and the entries that they should have. */
class Host {
  readonly database = new MemoryDatabase();
  readonly logs = new Map<ShardId, Entry[]>(shards.map((shard) => [shard, []]));
  readonly #compacted = new Map<ShardId, number>();
  readonly #random = new Prng(seed);
  readonly #bytesMax: number;
  #term = Term(1);
  roomBytes = Infinity;
  store!: DatabaseLogStore;

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  static async start(bytesMax: number, turns: number): Promise<Host> {
    const host = new Host(bytesMax);
    await host.open();
    const batch = host.store.batch();
    shards.forEach((shard) => batch.createShard(shard, configuration, false));
    await batch.write();
    await host.write(turns);
    return host;
  }

  /** Starts the store again. No replica may be damaged. */
  async open(damage: KnownDamage = noDamage): Promise<void> {
    const limits = { bytesMax: this.#bytesMax, roomBytes: () => this.roomBytes };
    this.store = new DatabaseLogStore(this.database, null, neededBytesMax, damage, limits);
    for (const { verdict } of await this.store.recover()) {
      assert.deepEqual(verdict, { type: "ok" });
    }
  }

  async write(turns: number): Promise<void> {
    for (let turn = 0; turn < turns; turn++) {
      const shard = this.#random.pick(shards);
      const log = this.logs.get(shard) ?? [];
      if (this.#random.chance(0.1)) {
        this.#term = Term(this.#term + 1);
        log.length = Math.max(this.committed(shard), log.length - this.#random.range(0, tail));
      }
      const entries = Array.from({ length: this.#random.range(1, 4) }, (_, at) => ({
        index: LogIndex(log.length + at + 1),
        term: this.#term,
        type: "command" as const,
        payload: this.#random.bytes(100),
      }));
      log.push(...entries);
      const batch = this.store.batch();
      batch.setHardState(shard, { term: this.#term, vote: null, commit: LogIndex(0) });
      batch.append(shard, entries);
      const last = log[log.length - tail - 1];
      if (last !== undefined && last.index > this.committed(shard)) {
        const { index, term } = last;
        this.#compacted.set(shard, index);
        batch.compact(shard, index, term);
        batch.setApplied(shard, { ...readApplied(this.database, shard), index, term });
      }
      await batch.write();
    }
  }

  committed(shard: ShardId): number {
    return this.#compacted.get(shard) ?? 0;
  }

  /**
   * Reads the committed entries from `from` on in small rounds, and compares them with the model.
   * Returns the shards whose entries are not all available.
   */
  async missing(from: (shard: ShardId) => number): Promise<ShardId[]> {
    const next = new Map(shards.map((shard) => [shard, from(shard)]));
    const missing: ShardId[] = [];
    while (next.size > 0) {
      const ranges = [...next].map(([shard, index]) => ({
        shard,
        first: LogIndex(index),
        last: LogIndex(this.committed(shard)),
      }));
      const found = await this.store.longLog.read(ranges, 4000);
      assert.ok(found.size > 0, "every round makes progress");
      const count = [...found.values()].reduce((sum, old) => sum + (old?.entries.length ?? 0), 0);
      assert.ok(count < 50, `a round returned ${count} entries`);
      for (const [shard, old] of found) {
        const index = next.get(shard) ?? 0;
        const log = this.logs.get(shard) ?? [];
        const end = index + (old?.entries.length ?? 0);
        if (old === null) {
          missing.push(shard);
        } else {
          assert.equal(old.prevTerm, log[index - 2]?.term ?? 0);
          assert.deepEqual(old.entries.map(textOf), log.slice(index - 1, end - 1).map(textOf));
          assert.ok(end - 1 <= this.committed(shard));
        }
        next.set(shard, end);
        if (old === null || end > this.committed(shard)) {
          next.delete(shard);
        }
      }
    }
    return missing.sort();
  }

  async diskBytes(): Promise<number> {
    await this.store.collectGarbage();
    let bytes = 0;
    for await (const [, record] of pairsOf(this.database, journalRange)) {
      bytes += record.length;
    }
    return bytes;
  }
}

function textOf({ index, term, payload }: Entry): string {
  return `${index}/${term}:${Buffer.from(payload).toString("hex")}`;
}

test(`the long log returns the committed entries, never overwritten ones, also after a start (seed ${seed})`, async () => {
  const host = await Host.start(4_000_000, 600);
  assert.deepEqual(await host.missing(() => 1), []);
  await host.open();
  await host.write(100);
  assert.deepEqual(await host.missing(() => 1), []);
  assert.equal(host.store.longLog.bytes, await host.diskBytes());
});

test(`the long log keeps its newest entries within its limit and the room on the disk (seed ${seed})`, async () => {
  const host = await Host.start(300_000, 2000);
  const bytes = await host.diskBytes();
  assert.ok(bytes > 200_000 && bytes < 330_000, `${bytes} bytes`);
  assert.deepEqual(await host.missing(() => 1), shards);
  assert.deepEqual(await host.missing((shard) => host.committed(shard) - 150), []);
  host.roomBytes = 100_000;
  await host.write(200);
  assert.ok((await host.diskBytes()) < 130_000);
  await host.open();
});

test(`released turns are deleted without a further write, and later ones stay (seed ${seed})`, async () => {
  const host = await Host.start(4_000_000, 600);
  const { position } = host.store.longLog;
  const lengths = new Map([...host.logs].map(([shard, log]) => [shard, log.length]));
  await host.write(300);
  const before = await host.diskBytes();
  host.store.longLog.release(position);
  assert.ok((await host.diskBytes()) < before / 2);
  assert.deepEqual(await host.missing((shard) => (lengths.get(shard) ?? 0) + 1), []);
  host.store.longLog.release(host.store.longLog.position);
  assert.ok((await host.diskBytes()) < before / 5);
  await host.open();
});

test(`damage to the long log costs only the entries before it (seed ${seed})`, async () => {
  for (const damaged of [null, Buffer.from("damaged")]) {
    const host = await Host.start(4_000_000, 600);
    const batch = host.database.batch();
    if (damaged === null) {
      batch.del(journalKey(100));
    } else {
      batch.put(journalKey(100), damaged);
    }
    await batch.write(true);
    await host.missing(() => 1);
    await host.open({ ...noDamage, keys: [{ gte: journalKey(100), lt: journalKey(101) }] });
    assert.deepEqual(await host.missing(() => 1), shards);
    assert.deepEqual(await host.missing((shard) => host.committed(shard) - 100), []);
  }
});

test("an overwritten entry is not returned from the segment that also has its successor", async () => {
  const host = await Host.start(400_000_000, 0);
  const entry = (index: number, term: number): Entry => ({
    index: LogIndex(index),
    term: Term(term),
    type: "command",
    payload: Buffer.of(term),
  });
  for (const entries of [[entry(1, 1), entry(2, 1)], [entry(2, 2)]]) {
    const batch = host.store.batch();
    batch.append(first, entries);
    await batch.write();
  }
  const range = { shard: first, first: LogIndex(1), last: LogIndex(2) };
  const found = await host.store.longLog.read([range], 4000);
  assert.deepEqual(found.get(first)?.entries.map(textOf), ["1/1:01", "2/2:02"]);
});

test("entries from before a snapshot are not returned, and those right after it are", async () => {
  const host = await Host.start(4_000_000, 100);
  const snapshot = { index: LogIndex(1000), term: Term(1), configuration };
  const entry: Entry = { ...snapshot, index: LogIndex(1001), type: "noop", payload: Buffer.of() };
  const batch = host.store.batch();
  batch.resetLog(first, snapshot);
  batch.append(first, [entry]);
  await batch.write();
  const read = async (index: number) => {
    const range = { shard: first, first: LogIndex(index), last: entry.index };
    return (await host.store.longLog.read([range], 4000)).get(first);
  };
  assert.equal(await read(1), null);
  assert.deepEqual((await read(1001))?.entries.map(textOf), [textOf(entry)]);
});
