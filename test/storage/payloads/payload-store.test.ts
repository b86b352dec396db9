import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { isSealed } from "../../../storage/disk/checksum.ts";
import { pairsOf } from "../../../storage/disk/database.ts";
import { StoreFailure } from "../../../storage/disk/failure.ts";
import { journalKey, journalRange, prefixRange } from "../../../storage/disk/keys.ts";
import { MemoryDatabase } from "../memory-database.ts";
import { PayloadStore } from "../../../storage/payloads/payload-store.ts";
import { decodeStub, encodeStub } from "../../../storage/payloads/stub.ts";
import { PayloadDisk } from "../../support/payload-disk.ts";
import { Prng } from "../../support/prng.ts";
import { seed } from "../../support/seed.ts";
import { SimulatedDisk } from "../simulated-disk.ts";
import {
  prefix,
  readRow,
  rowKey,
  smallLimits,
  verifyAll,
  valuesIn,
  writeRow,
  writeTurn,
} from "./rig.ts";

const empty = new Uint8Array(0);

/** Returns a store with `rows` values of 1000 bytes, which the log no longer has. */
async function filled(rows: number) {
  const random = new Prng(seed);
  const disk = new PayloadDisk();
  const inner = { log: new MemoryDatabase(), state: new MemoryDatabase() };
  const fault = { isFull: false };
  const open = () => {
    const files = disk.open(async (change, needsSpace) => {
      if (fault.isFull && needsSpace) {
        throw new StoreFailure("disk_full", "the disk is full");
      }
      change();
    });
    return new PayloadStore({ ...inner, files, limits: smallLimits });
  };
  const store = open();
  const values = Array.from({ length: rows }, () => random.bytes(1000));
  for (const [name, value] of values.entries()) {
    await writeTurn(store, name + 1, value);
    await writeRow(store, name, value);
  }
  await writeTurn(store, rows + 1, empty);
  return { random, disk, inner, fault, open, store, values };
}

/** Lets the collector work for a simulated second. */
async function idle(store: PayloadStore, fromMs = 0): Promise<void> {
  for (let nowMs = fromMs; nowMs < fromMs + 1000; nowMs += 20) {
    store.tick(nowMs, false);
    await setImmediate();
  }
}

test("a value is written once, and readers of log and state see whole records", async () => {
  const { disk, inner, store, values } = await filled(40);
  assert.equal(disk.appendedBytes, 40_000);
  assert.ok((await inner.state.sizeOf(prefixRange(prefix))) < 4000);
  assert.ok((await store.state.sizeOf(prefixRange(prefix))) > 40_000);
  values.forEach((value, name) => assert.deepEqual(readRow(store, name), value));
  const scanned = [];
  for await (const [, record] of pairsOf(store.state, prefixRange(prefix))) {
    scanned.push(Buffer.from(record.subarray(1, -4)));
  }
  assert.deepEqual(scanned, values);
});

test("a step of an iterator has a bounded size", async () => {
  const { store } = await filled(0);
  for (let name = 0; name < 10; name += 1) {
    await writeRow(store, name, Buffer.alloc(600_000, name));
  }
  const iterator = store.state.iterate(prefixRange(prefix));
  assert.equal((await iterator.next(1000)).length, 2);
  assert.equal((await iterator.next(1)).length, 1);
  await iterator.close();
});

test("the last write of a key in a batch wins, and any bytes can be a record", async () => {
  const { store } = await filled(0);
  const pointers = [{ at: 0, file: 1, offset: 0, length: 5 }];
  const likeStub = encodeStub(rowKey(2), { pointers, rest: empty });
  const batch = store.state.batch();
  batch.put(rowKey(1), Buffer.alloc(1000));
  batch.del(rowKey(1));
  batch.put(rowKey(2), Buffer.alloc(1000));
  batch.put(rowKey(2), likeStub);
  await batch.write(true);
  assert.equal(store.state.getSync(rowKey(1)), undefined);
  assert.deepEqual(store.state.getSync(rowKey(2)), likeStub);
});

test("deleted, overwritten and cleared values return their space by themselves", async () => {
  const { disk, store, values } = await filled(80);
  for (let name = 0; name < 80; name += 4) {
    await writeRow(store, name, name % 8 === 0 ? null : Buffer.from("small"));
  }
  await idle(store);
  assert.equal(disk.bytes, 60_000);
  assert.equal(store.usage.liveBytes, 60_000);
  assert.deepEqual(readRow(store, 1), values[1]);
  await store.state.clear(prefixRange(prefix));
  await idle(store, 1000);
  assert.equal(disk.bytes, 0);
  assert.equal(await store.state.sizeOf({ gte: empty, lt: Uint8Array.of(0xff) }), 0);
});

test("a turn with few large entries needs no file, and its values get one later", async () => {
  const { disk, random, store } = await filled(0);
  const value = random.bytes(300);
  await writeTurn(store, 2, value);
  assert.equal(disk.appendedBytes, 0);
  await writeRow(store, 1, value);
  assert.deepEqual([disk.appendedBytes, readRow(store, 1)], [300, value]);
});

test("steady overwrites take less than twice the space, and few values are moved", async () => {
  const { disk, random, inner, store: first } = await filled(0);
  await first.close();
  const limits = { ...smallLimits, fileBytesMax: 40_000, quietMs: Infinity };
  const store = new PayloadStore({ ...inner, files: disk.open(async (run) => run()), limits });
  const rows = 600;
  const writes = 3000;
  let bytesMax = 0;
  for (let at = 0; at < rows + writes; at += 1) {
    const value = Buffer.alloc(1000, at);
    await writeTurn(store, at + 2, value);
    await writeRow(store, at < rows ? at : random.range(0, rows - 1), value);
    store.tick(at, false);
    await setImmediate();
    bytesMax = Math.max(bytesMax, disk.bytes);
  }
  assert.ok(bytesMax < 2 * rows * 1000, `${bytesMax} bytes`);
  const moved = disk.appendedBytes / 1000 - rows - writes;
  assert.ok(moved > 0 && moved < writes / 2, `${moved} moves`);
});

test("a start verifies small values without their rows, and counts the garbage later", async (context) => {
  const { disk, inner, open, store } = await filled(80);
  for (let name = 0; name < 80; name += 2) {
    await writeRow(store, name, null);
  }
  await store.close();
  const next = open();
  const reads = context.mock.method(inner.state, "getSync");
  assert.deepEqual([await verifyAll(next), reads.mock.callCount()], [[], 0]);
  await idle(next);
  assert.equal(disk.bytes, 40_000);
});

test("a flipped bit in a small value is found at the start", async () => {
  const { disk, open, store } = await filled(4);
  await store.close();
  for (const { bytes } of disk.files.values()) {
    bytes[2500] = (bytes[2500] ?? 0) ^ 1;
  }
  assert.equal((await verifyAll(open())).length, 1);
});

test("a damaged head of a row is reported once the collector has met it", async () => {
  const { inner, store } = await filled(8);
  const stub = Buffer.from(inner.state.getSync(rowKey(0)) ?? empty);
  stub.writeUInt8(9, stub.length - 5);
  const batch = inner.state.batch();
  batch.put(rowKey(0), stub);
  await batch.write(true);
  await writeRow(store, 1, null);
  await store.collect();
  assert.equal((await verifyAll(store)).length, 1);
});

test("the next process collects the garbage that it finds", async () => {
  const { disk, open, store } = await filled(40);
  for (let name = 0; name < 40; name += 2) {
    await writeRow(store, name, null);
  }
  await store.close();
  await idle(open());
  assert.equal(disk.bytes, 20_000);
});

test("a file stays while a turn or an open iterator points to it", async () => {
  const { random, disk, open, store, values } = await filled(16);
  const iterator = store.state.iterate(prefixRange(prefix));
  for (let name = 0; name < 16; name += 1) {
    await writeRow(store, name, null);
  }
  await writeTurn(store, 100, random.bytes(1000));
  await store.collect();
  assert.deepEqual(await valuesIn(iterator), values);
  await iterator.close();
  await store.collect();
  assert.equal(disk.bytes, 1000);
  await store.close();
  const next = open();
  await next.collect();
  assert.ok(isSealed(journalKey(100), next.log.getSync(journalKey(100)) ?? empty));
  await writeTurn(next, 101, empty);
  await next.collect();
  assert.equal(disk.bytes, 0);
});

test("an open iterator keeps no file that was begun after it", async () => {
  const { random, disk, store, values } = await filled(16);
  const iterator = store.state.iterate(prefixRange(prefix));
  for (let turn = 100; turn < 260; turn += 1) {
    const value = random.bytes(1000);
    await writeTurn(store, turn, value);
    await writeRow(store, turn % 16, value);
  }
  await store.collect();
  assert.equal(disk.bytes, 32_000);
  assert.deepEqual(await valuesIn(iterator), values);
});

test("the collector copies little while an open iterator keeps the originals", async () => {
  const { disk, store } = await filled(160);
  const iterator = store.state.iterate(prefixRange(prefix));
  for (let name = 0; name < 160; name += 8) {
    await writeRow(store, name, null);
  }
  await idle(store);
  await store.collect();
  assert.ok(disk.bytes <= 160_000 + 2 * smallLimits.fileBytesMax, `${disk.bytes} bytes`);
  await iterator.close();
  await store.collect();
  assert.equal(disk.bytes, 140_000);
});

test("on a full disk, the collector deletes empty files and writes no payload", async () => {
  const { disk, fault, store } = await filled(16);
  for (let name = 0; name < 12; name += 1) {
    await writeRow(store, name, null);
  }
  fault.isFull = true;
  disk.freeBytes = 0;
  await store.collect();
  assert.equal(disk.bytes, 8000);
  assert.equal(store.state.failure, null);
});

test("the collector moves values only if the space of one more file stays free", async () => {
  const { disk, store } = await filled(8);
  for (let name = 0; name < 4; name += 1) {
    await writeRow(store, name, null);
  }
  const needed = 4000 + smallLimits.fileBytesMax;
  for (const [freeBytes, bytes] of [
    [needed - 1, 8000],
    [needed, 4000],
  ] as const) {
    disk.freeBytes = freeBytes;
    await store.collect();
    assert.equal(disk.bytes, bytes);
  }
});

test("a stub with a flipped bit in its head, or under another key, points nowhere", () => {
  const stub = { pointers: [{ at: 1, file: 2, offset: 3, length: 4 }], rest: Buffer.of(5) };
  const bytes = encodeStub(rowKey(1), stub);
  assert.deepEqual(decodeStub(rowKey(1), bytes), stub);
  assert.equal(decodeStub(rowKey(2), bytes), null);
  for (let at = 0; at < bytes.length - stub.rest.length; at += 1) {
    assert.equal(
      decodeStub(
        rowKey(1),
        bytes.map((byte, index) => (index === at ? byte ^ 1 : byte)),
      ),
      null,
    );
  }
});

test("a failed write of a payload stops log and state, and leaves no pointer", async () => {
  const { fault, inner, store } = await filled(1);
  fault.isFull = true;
  await assert.rejects(writeTurn(store, 5, Buffer.alloc(1000)), { code: "disk_full" });
  fault.isFull = false;
  await assert.rejects(writeTurn(store, 6, empty), { code: "disk_full" });
  await assert.rejects(writeRow(store, 0, null), { code: "disk_full" });
  assert.equal(inner.log.getSync(journalKey(5)), undefined);
});

test(`damage is found, yields no wrong value, and survives a collection (seed ${seed})`, async () => {
  const random = new Prng(seed);
  for (let run = 0; run < 20; run += 1) {
    const { disk, open, values } = await filled(24);
    disk.damage(random);
    const store = open();
    const intact = values.flatMap((value, name) => {
      const isIntact = isSealed(rowKey(name), store.state.getSync(rowKey(name)) ?? empty, 9);
      assert.ok(!isIntact || value.equals(readRow(store, name) ?? empty));
      return isIntact ? [name] : [];
    });
    for (const name of intact.filter((name) => name % 2 === 0)) {
      await writeRow(store, name, null);
    }
    await store.collect();
    const found = await verifyAll(store);
    assert.deepEqual(
      found.map(({ keys }) => keys),
      [[prefixRange(prefix)]],
    );
    for (const name of intact.filter((name) => name % 2 === 1)) {
      assert.deepEqual(readRow(store, name), values[name]);
    }
  }
});

/** Writes and collects, with power failures. Returns the number of deleted files. */
async function survivePowerFailures(random: Prng, isSyncMissing: boolean): Promise<number> {
  const disk = new PayloadDisk();
  const log = new SimulatedDisk();
  const state = new SimulatedDisk();
  /** For each row, the acknowledged value and possibly one that was being written. */
  const allowed = new Map<number, (Buffer | null)[]>();
  for (let life = 0; life < 12; life += 1) {
    let stepsLeft = Infinity;
    const files = disk.open(async (change) => {
      for (let wait = random.range(0, 30); wait > 0; wait -= 1) {
        await Promise.resolve();
      }
      stepsLeft -= 1;
      if (stepsLeft === 0) {
        disk.losePower(random);
        log.powerLoss(random);
        state.powerLoss(random);
      }
      if (stepsLeft <= 0) {
        throw new StoreFailure("closed", "the power failed");
      }
      change();
    });
    const create = async (file: number) => ({
      ...(await files.create(file)),
      sync: async () => {},
    });
    const store = new PayloadStore({
      log: await log.open(),
      state: await state.open(),
      files: isSyncMissing ? { ...files, create } : files,
      limits: smallLimits,
    });
    assert.deepEqual(await verifyAll(store), []);
    let turn = 0;
    for await (const [key, record] of pairsOf(store.log, journalRange)) {
      assert.ok(isSealed(key, record), "a stored turn is whole");
      turn = Buffer.from(key).readUInt32BE(5);
    }
    for (const [name, values] of allowed) {
      const found = readRow(store, name);
      assert.ok(values.some((value) => isDeepStrictEqual(value, found)));
      allowed.set(name, [found]);
    }
    stepsLeft = random.range(1, 200);
    const write = async () => {
      for (;;) {
        const name = random.range(0, 30);
        const value = random.chance(0.2) ? null : random.bytes(random.range(100, 1500));
        if (value !== null && random.chance(0.8)) {
          turn += 1;
          await writeTurn(store, turn, value, 3);
        }
        allowed.set(name, [...(allowed.get(name) ?? [null]), value]);
        await writeRow(store, name, value);
        allowed.set(name, [value]);
      }
    };
    const collect = async () => {
      while (stepsLeft > 0) {
        await store.collect();
      }
    };
    await Promise.allSettled([write(), collect()]);
    assert.ok(stepsLeft <= 0, "only the power failure ends the writes");
    await store.close();
  }
  return disk.removedFiles;
}

test(`power failures during writes and collection lose nothing (seed ${seed})`, async () => {
  const random = new Prng(seed);
  let removed = 0;
  for (let run = 0; run < Number(process.env["POWER_RUNS"] ?? 4); run += 1) {
    removed += await survivePowerFailures(random, false);
  }
  assert.ok(removed > 5, `${removed} files were collected`);
});

test("these power failures find a missing sync of a payload file", async () => {
  await assert.rejects(survivePowerFailures(new Prng(1), true), assert.AssertionError);
});
