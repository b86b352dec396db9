import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { pairsOf } from "../../storage/disk/database.ts";
import { allKeys } from "../../storage/disk/key-ranges.ts";
import {
  decodeHead,
  encodeFrame,
  encodeHead,
  encodePreamble,
  frameType,
} from "../../storage/snapshot/format.ts";
import { FrameParser } from "../../storage/snapshot/frame-parser.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { make, ShardHarness } from "../support/shard-harness.ts";

async function withReturnedKey(): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  harness.run(make.put("kept", "1"), make.put("victim", "2"));
  await harness.persist();
  const rows = await Array.fromAsync(pairsOf(harness.database, allKeys));
  const row = rows.find(([key]) => Buffer.from(key).toString().endsWith("victim")) ?? assert.fail();
  harness.run(make.delete("victim"));
  await harness.persist();
  const batch = harness.database.batch();
  batch.put(...row);
  await batch.write(true);
  await harness.restart();
  return harness;
}

test(`a pass gives the same verdict whatever is written meanwhile (seed ${seed})`, async () => {
  const random = new Prng(seed);
  for (const harness of [await ShardHarness.create(), await withReturnedKey()]) {
    const write = (): void => {
      const key = `key ${random.range(0, 60)}`;
      harness.run(random.chance(0.3) ? make.delete(key) : make.put(key, "v", { ttlMs: 9000 }));
    };
    const verdicts = new Set<string | null>();
    for (let round = 0; round < 20; round++) {
      const pass = harness.machine.rows.begin();
      for (let isLast = false; !isLast;) {
        write();
        const step = pass.step(random.range(1, 20));
        write();
        await (random.chance(0.5) ? harness.persist() : null);
        ({ isLast } = await step);
      }
      verdicts.add(harness.machine.rows.mismatch);
    }
    assert.equal(verdicts.size, 1);
    assert.equal(verdicts.has(null), harness.machine.get(Buffer.from("victim")) === null);
  }
});

test("a state with wrong rows gives no whole snapshot until they are accepted", async () => {
  const harness = await withReturnedKey();
  const target = await ShardHarness.create();
  await assert.rejects(harness.sendSnapshot(target), /do not match its digest/);
  harness.machine.rows.accept();
  // The disk still has the old digest.
  await assert.rejects(harness.sendSnapshot(target), /do not match its digest/);
  assert.equal(harness.machine.rows.mismatch, null);
  await harness.persist();
  await harness.sendSnapshot(target);
  assert.deepEqual(await target.rows(), await harness.rows());
});

test("a receiver refuses rows that do not match their digest, as an earlier release may send", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.put("a", "1"));
  await harness.persist();
  const parts = [encodePreamble()];
  let crc = 0;
  for (const { type, body } of new FrameParser().push(
    await buffer(harness.machine.snapshot().chunks(999)),
  )) {
    const head = type === frameType.header ? decodeHead(body) : null;
    const other =
      head && encodeHead({ ...head, state: { ...head.state, extra: Buffer.alloc(8, 1) } });
    const encoded = encodeFrame(type, other ?? body, crc);
    parts.push(encoded.frame);
    crc = encoded.crc;
  }
  const receiver = (await ShardHarness.create()).machine.receiveSnapshot();
  await assert.rejects(receiver.write(Buffer.concat(parts)), {
    code: "bad_snapshot",
    message: /do not match its digest/,
  });
});
