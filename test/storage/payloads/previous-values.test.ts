import assert from "node:assert/strict";
import { test } from "node:test";
import type { Revision } from "../../../cluster/types.ts";
import { readChanges } from "../../../server/data/watch/changes.ts";
import { positionAt } from "../../../server/data/watch/positions.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { pairsOf } from "../../../storage/disk/database.ts";
import { prefixRange, recordKind } from "../../../storage/disk/keys.ts";
import { MemoryDatabase } from "../memory-database.ts";
import { PayloadStore } from "../../../storage/payloads/payload-store.ts";
import { decodeStub, encodeStub, type Stub } from "../../../storage/payloads/stub.ts";
import { scrubSuspects } from "../../../storage/upkeep/scrub.ts";
import { PayloadDisk } from "../../support/payload-disk.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { bytes, make, plain, ShardHarness } from "../../support/shard-harness.ts";
import { smallLimits } from "./rig.ts";
import { recomputeDigest } from "../../support/rows.ts";

/** Returns a shard on payload files, and counts the reads of these files. */
async function open(historyBytes = 1_000_000) {
  const disk = new PayloadDisk();
  const real = disk.open(async (change) => change());
  const reads = { now: 0, ahead: 0 };
  const files: typeof real = {
    ...real,
    readSync: (read) => {
      reads.now++;
      return real.readSync(read);
    },
    read: (all) => {
      reads.ahead += all.length;
      return real.read(all);
    },
  };
  const readAhead = { isCold: true, load: async () => true };
  const inner = Object.assign(new MemoryDatabase(), { readAhead });
  const limits = smallLimits;
  const store = new PayloadStore({ log: new MemoryDatabase(), state: inner, files, limits });
  const shard = await ShardHarness.create({ historyBytes }, store.state);
  const write = async (command: Command) => {
    const result = shard.run(command);
    await shard.persist();
    return result;
  };
  /** Returns the previous values that a watch gets, or null if this replica lacks them. */
  const watched = (after = shard.machine.history.goneIndex) => {
    const wanted = { filter: { type: "prefix", prefix: bytes("") }, wantPrevious: true } as const;
    const chunk = readChanges(shard.machine, positionAt(after), wanted, Infinity);
    return chunk && chunk.changes.map(({ event }) => textOf(event.previous?.value));
  };
  const listed = async (at: Revision) => {
    const range = { start: bytes(""), end: null, limit: 100, bytesMax: 1e6, keysOnly: false };
    const page = await shard.machine.query({ type: "scan", ...range, at });
    return page.type === "scan" ? page.items.map(({ record }) => textOf(record.value)) : page.type;
  };
  const changeStubs = async (change: (stub: Stub) => Stub) => {
    const batch = inner.batch();
    for await (const [key, value] of pairsOf(inner, prefixRange(Uint8Array.of(recordKind.state)))) {
      const stub = decodeStub(key, value);
      batch.put(key, stub === null ? value : encodeStub(key, change(stub)));
    }
    await batch.write(true);
  };
  return { disk, reads, store, shard, write, watched, listed, changeStubs };
}

const textOf = (value?: Uint8Array) => (value ? Buffer.from(value).toString() : null);
const [a, b, c] = ["a", "b", "c"].map((letter) => letter.repeat(3000)) as [string, string, string];

test("a put and a deletion read the old value only for those who ask", async () => {
  const { reads, shard, write, watched } = await open();
  await write(make.put("k", a));
  for (const command of [make.put("k", b), make.delete("k")]) {
    shard.machine.storedBytes.estimate(command).end();
    await shard.machine.ahead.ofCommand(command);
    await write(command);
  }
  assert.deepEqual(reads, { now: 0, ahead: 0 });
  await write(make.put("k", c));
  const asking = make.put("k", a, { wantPrevious: true });
  await shard.machine.ahead.ofCommand(asking);
  const result = await write(asking);
  assert.equal(result.type === "put" && textOf(result.previous?.value), c);
  assert.deepEqual(reads, { now: 1, ahead: 1 });
  assert.deepEqual(watched(), [null, a, b, null, c]);
  assert.equal(shard.machine.digest, await recomputeDigest(shard.machine));
});

test("a sum of sizes reads neither present nor old values, unless a stub has no head", async () => {
  const { reads, shard, write, changeStubs } = await open();
  await write(make.put("j", a));
  await write(make.put("k", b));
  const { revision } = shard.machine;
  await write(make.put("k", c + c));
  await write(make.delete("j"));
  const sum = async (at?: Revision) => {
    const range = { start: bytes(""), end: null, limit: 100, bytesMax: 1e6, keysOnly: true };
    const sizes = { delimiter: bytes(""), skip: 0, folderBytesMax: 1 };
    const page = await shard.machine.query({ type: "scan", ...range, mode: "count", sizes, at });
    return page.type === "scan" && page.counted?.sizes?.bytes;
  };
  assert.deepEqual([await sum(), await sum(revision)], [6001, 6002]);
  assert.deepEqual(reads, { now: 0, ahead: 0 });
  await changeStubs((stub) => ({ ...stub, restCrc: undefined }));
  assert.deepEqual([await sum(), reads.ahead], [6001, 1]);
});

test("old values are read ahead again while a watch asks for them", async () => {
  const { reads, shard, write, watched } = await open();
  await write(make.put("k", a));
  await write(make.put("k", b));
  watched();
  await shard.machine.ahead.ofCommand(make.put("k", c));
  assert.equal(reads.ahead, 1);
});

test("old values outlive their files, which the history does not keep", async () => {
  const { disk, store, shard, write, watched, listed } = await open();
  await write(make.put("j", a));
  await write(make.put("k", b));
  const { revision } = shard.machine;
  await write(make.put("k", c));
  await write(make.delete("j"));
  await write(make.delete("k"));
  await store.collect();
  assert.equal(disk.bytes, 0);
  assert.deepEqual(watched(), [null, null, b, a, c]);
  assert.deepEqual(await listed(revision), [a, b]);
});

for (const when of ["on the disk", "before its file goes"]) {
  test(`an old value that is damaged ${when} reaches nobody`, async () => {
    const { disk, store, shard, write, watched, listed } = await open();
    await write(make.put("k", a));
    const { revision } = shard.machine;
    await write(make.put("k", b));
    const { position } = shard.machine;
    await write(make.put("k", c));
    disk.files.get(1)?.bytes.fill(0, 100, 101);
    if (when !== "on the disk") {
      await store.collect();
    }
    assert.equal(await listed(revision), "expired");
    assert.equal(watched(), null);
    const steps = await Array.fromAsync(scrubSuspects(store));
    assert.deepEqual(
      steps.map(({ suspect, damage }) => [suspect, damage]),
      when === "on the disk" ? [["payload file 1", null]] : [],
    );
    assert.equal(shard.machine.history.goneIndex, position);
    assert.deepEqual(watched(position), [b]);
  });
}

test("a put refuses a damaged head", async () => {
  const { shard, write, changeStubs } = await open();
  await write(make.put("k", a));
  await changeStubs((stub) => ({ ...stub, rest: stub.rest.with(3, (stub.rest[3] ?? 0) ^ 1) }));
  assert.throws(() => shard.run(make.put("k", b)), { code: "corrupt" });
});

test("a short history has the right old values, whatever the collector does", async () => {
  const random = new Prng(seed);
  const { disk, store, shard, watched } = await open(60_000);
  const values = new Map<string, string>();
  const previous = new Map<number, (string | null)[]>();
  for (let step = 0; step < 400; step++) {
    const replaced: (string | null)[] = [];
    const commands = Array.from({ length: random.pick([1, 1, 3]) }, (_, at) => {
      const key = `k${random.range(0, 6)}`;
      const value = `${step}.${at}`.padEnd(random.pick([10, 300, 3000, 9000]), "x");
      const isDeletion = values.has(key) && random.chance(0.2);
      replaced.push(values.get(key) ?? null);
      void (isDeletion ? values.delete(key) : values.set(key, value));
      return isDeletion ? make.delete(key) : make.put(key, value);
    });
    shard.apply(commands.map(plain));
    previous.set(shard.machine.position, replaced);
    await (random.chance(0.7) && shard.persist());
    await (random.chance(0.2) && store.collect());
    const { goneIndex, bytes: historyBytes } = shard.machine.history;
    assert.ok(historyBytes <= 70_000);
    if (random.chance(0.2)) {
      const expected = [...previous].filter(([index]) => index > goneIndex);
      assert.deepEqual(
        watched(),
        expected.flatMap(([, each]) => each),
      );
    }
  }
  assert.ok(disk.removedFiles > 20);
  assert.equal(shard.machine.digest, await recomputeDigest(shard.machine));
});
