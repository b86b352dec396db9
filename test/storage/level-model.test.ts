import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { NodeId, Revision } from "../../cluster/types.ts";
import { RecordReader, RecordWriter } from "../../storage/backup/records/records.ts";
import { dataRecords } from "../../storage/backup/shards/shard-records.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { readManifest } from "../../storage/leveldb/level-manifest.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { make, plain, ShardHarness } from "../support/shard-harness.ts";
import { temporaryDirectory } from "../support/temporary.ts";

/** `MODEL_STEPS=5000` runs for longer. */
const steps = Number(process.env["MODEL_STEPS"] ?? 500);

type Contents = ReadonlyMap<string, string>;

/** A reader that has begun. It resolves to the keys and values of its moment. */
type LongReader = () => Promise<Contents>;

const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString();

function backupOf({ machine }: ShardHarness): LongReader {
  const records = dataRecords(machine.freeze(), machine.digest);
  return async () => {
    const writer = new RecordWriter();
    const head = { backupId: "b", clusterId: "c", takenAtMs: 1, featureLevel: 3, shards: [] };
    writer.add({ type: "begin", ...head, revision: Revision(0) });
    const reader = new RecordReader();
    reader.push(writer.take());
    const found = new Map<string, string>();
    for (let block = await records.next(); block !== null; block = await records.next()) {
      for (const record of reader.push(block.bytes).filter((each) => each.type === "key")) {
        found.set(text(record.key), text(record.value));
      }
    }
    await records.close();
    return found;
  };
}

function transferOf({ machine }: ShardHarness): LongReader {
  const reader = machine.snapshot();
  return async () => {
    const target = await ShardHarness.create();
    const source = { snapshot: () => reader, shard: machine.shard };
    await ShardHarness.copy(source, target);
    return backupOf(target)();
  };
}

/** Returns the keys with which one table of a level ends, and the next one begins. */
async function splitKeysIn(store: string): Promise<readonly string[]> {
  const deep = (await readManifest(store)).tables.filter(({ level }) => level > 0);
  const ends = new Map(deep.map((table) => [`${table.level} ${text(table.largest)}`, table]));
  return deep
    .filter((table) => (ends.get(`${table.level} ${text(table.smallest)}`) ?? table) !== table)
    .map(({ smallest }) => text(smallest).slice(10, 40));
}

function assertSame(found: Contents, expected: Contents, what: string): void {
  const keys = [...new Set([...found.keys(), ...expected.keys()])];
  const wrong = keys.filter((key) => found.get(key) !== expected.get(key));
  assert.deepEqual(
    wrong.map((key) => key.slice(0, 20)),
    [],
    what,
  );
}

test(`the store on a real LevelDB with tiny buffers behaves like a map (seed ${seed})`, async (context) => {
  const random = new Prng(seed);
  const path = join(await temporaryDirectory(context), "data");
  const options = { path, nodeId: NodeId("n1"), clusterId: null, writeBufferBytes: 512 * 1024 };
  let directory = await DataDirectory.open(options);
  context.after(() => directory.close());
  const shard = await ShardHarness.create({}, directory.database, directory.log);
  const model = new Map<string, string>();
  const readers: { read: LongReader; expected: Contents; until: number }[] = [];
  const written: string[][] = [];
  const finish = async (step: number): Promise<void> => {
    for (const { read, expected } of readers.filter(({ until }) => until <= step)) {
      assertSame(await read(), expected, `a long reader at step ${step}`);
    }
    readers.splice(0, Infinity, ...readers.filter(({ until }) => until > step));
  };

  for (let step = 0; step < steps; step++) {
    // With long keys and short values, a table often ends between two versions of a key.
    const fresh = Array.from({ length: 60 }, () =>
      Buffer.from(random.bytes(500)).toString("base64"),
    );
    const changed = written.length === 0 ? [] : random.pick(written).slice(0, 20);
    written.push(fresh);
    const gone = written.length > 12 ? (written.shift() ?? []) : [];
    const puts = [...fresh, ...changed];
    const commands = [
      ...puts.map((key) => make.put(key, `${step}`)),
      ...gone.map((key) => make.delete(key)),
    ];
    shard.apply(commands.map(plain));
    puts.forEach((key) => model.set(key, `${step}`));
    gone.forEach((key) => model.delete(key));
    const begins = random.range(0, 25) === 0 && readers.length < 4;
    const reader = { expected: new Map(model), until: step + random.range(10, 120) };
    if (begins && step % 2 === 0) {
      readers.push({ ...reader, read: backupOf(shard) });
    }
    await shard.persist();
    if (begins && step % 2 === 1) {
      readers.push({ ...reader, read: transferOf(shard) });
    }
    await finish(step);
    for (const key of [...gone, ...changed].slice(0, 10)) {
      const record = shard.machine.get(Buffer.from(key));
      assert.equal(record === null ? undefined : text(record.value), model.get(key));
    }
    assert.deepEqual(await splitKeysIn(join(path, "store")), [], `split keys at step ${step}`);
    if (step % 200 === 199 || step === steps - 1) {
      await finish(Infinity);
      await directory.close();
      directory = await DataDirectory.open(options);
      await shard.restart(directory.databases);
      assertSame(await backupOf(shard)(), model, `the restart at step ${step}`);
    }
  }
});
