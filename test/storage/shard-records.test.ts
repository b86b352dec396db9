import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Revision } from "../../cluster/types.ts";
import { noRecords } from "../../storage/backup/records/counts.ts";
import {
  BackupAborted,
  type BackupRecord,
  blockBytes,
  encodeFailure,
  RecordReader,
  RecordWriter,
} from "../../storage/backup/records/records.ts";
import { dataRecords, type ShardRecords } from "../../storage/backup/shards/shard-records.ts";
import { pairsOf } from "../../storage/disk/database.ts";
import { fuzzParameters } from "../support/seed.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";

const text = (value: Uint8Array | null) => value && Buffer.from(value).toString();

function encode(...records: BackupRecord[]): Buffer {
  const writer = new RecordWriter();
  records.forEach((record) => writer.add(record));
  return writer.take();
}

const begin = encode({
  type: "begin",
  backupId: "b",
  clusterId: "c",
  takenAtMs: 1,
  featureLevel: 3,
  revision: Revision(9),
  shards: [],
});
const group = encode({ type: "group", name: bytes("g"), ttlMs: 5, remainingMs: 4 });
const end = encode({ type: "end", ...noRecords, groups: 1 });

function decode(...chunks: Uint8Array[]): BackupRecord[] {
  const reader = new RecordReader();
  const records = chunks.flatMap((chunk) => reader.push(chunk));
  reader.end();
  return records;
}

function freeze({ machine }: ShardHarness): ShardRecords {
  return dataRecords(machine.freeze(), machine.digest);
}

async function read(source: ShardRecords): Promise<BackupRecord[]> {
  const reader = new RecordReader();
  reader.push(begin);
  const records: BackupRecord[] = [];
  try {
    for (let block = await source.next(); block !== null; block = await source.next()) {
      assert.ok(block.bytes.length < 2 * blockBytes);
      records.push(...reader.push(block.bytes));
    }
  } finally {
    await source.close();
  }
  return records;
}

test("a stream of records can be split anywhere, and is incomplete wherever it stops", async () => {
  const stream = Buffer.concat([begin, group, end]);
  const place = fc.nat(stream.length - 1);
  await fc.assert(
    fc.property(place, place, (a, b) => {
      const [first, second] = [Math.min(a, b), Math.max(a, b)];
      const parts = [stream.subarray(0, first), stream.subarray(first, second)];
      assert.deepEqual(decode(...parts, stream.subarray(second)), decode(stream));
      assert.throws(() => decode(...parts), { code: "truncated" });
    }),
    fuzzParameters(200),
  );
});

test("a stream with missing, misplaced or huge records is refused", () => {
  assert.throws(() => decode(begin, end), /has 0 groups, not 1/);
  assert.throws(() => decode(group), /out of place/);
  assert.throws(() => decode(begin, group, end, group), /out of place/);
  assert.throws(() => decode(begin, Buffer.alloc(4, 0xff)), /claims to have/);
  assert.throws(() => decode(begin, encodeFailure("why")), new BackupAborted("why"));
});

test("the records of a shard show its moment, whether or not its rows were on disk", async () => {
  const harness = await ShardHarness.create();
  harness.apply([{ ...plain(make.put("old", "1")), level: newestFeatureLevel }]);
  harness.run(make.put("gone", "1"), make.put("changed", "1"));
  await harness.persist();
  harness.run(
    make.delete("gone"),
    make.put("changed", "2"),
    { type: "group_keep", group: bytes("g"), ttlMs: 7000 },
    make.put("member", "3", { ttlMs: { group: bytes("g") } }),
  );
  const frozen = freeze(harness);
  harness.run(make.delete("old"), make.put("new", "4"), { type: "group_end", group: bytes("g") });
  await harness.persist();
  assert.deepEqual(
    (await read(frozen)).map((each) =>
      each.type === "key"
        ? [text(each.key), text(each.value), each.version, text(each.group)]
        : each.type,
    ),
    ["group", ["changed", "2", 2, null], ["member", "3", 1, "g"], ["old", "1", 1, null]],
  );
});

test("each key has its own remaining time, across many blocks", async () => {
  const harness = await ShardHarness.create();
  const ttlOf = (at: number) => (at % 3 === 0 ? null : 1000 + at);
  harness.apply(
    Array.from({ length: 3000 }, (_, at) =>
      plain(make.put(String(at), "v".repeat(300), { ttlMs: ttlOf(at) })),
    ),
  );
  await harness.persist();
  const keys = (await read(freeze(harness))).filter((each) => each.type === "key");
  assert.equal(keys.length, 3000);
  for (const { key, ttlMs, remainingMs } of keys) {
    assert.deepEqual([ttlMs, remainingMs], Array(2).fill(ttlOf(Number(text(key)))));
  }
});

for (const harm of ["changed", "lost"] as const) {
  test(`a ${harm} row fails the reading`, async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("a", "1"), make.put("victim", "2"));
    await harness.persist();
    const batch = harness.database.batch();
    for await (const [key, value] of pairsOf(harness.database, {
      gte: Buffer.of(0),
      lt: Buffer.of(255),
    })) {
      if (text(key)?.endsWith("victim") && harm === "lost") {
        batch.del(key);
      } else if (text(key)?.endsWith("victim")) {
        batch.put(key, value.with(-5, 0x33));
      }
    }
    await batch.write(true);
    await assert.rejects(read(freeze(harness)), { code: "corrupt" });
  });
}
