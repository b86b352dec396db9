import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import fs from "node:fs";
import { access, open, readdir, readFile, writeFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { basename, join } from "node:path";
import type { TestContext } from "node:test";
import { test } from "node:test";
import type { RecoveredShard } from "../../cluster/multiraft/store.ts";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import type { DataDirectoryOptions } from "../../storage/directory/data-directory.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { type LiveTable, readManifest } from "../../storage/directory/level-manifest.ts";
import { tablePath } from "../../storage/directory/table-checker.ts";
import { TableMap } from "../../storage/directory/table-map.ts";
import { remainsOf } from "../../storage/directory/table-remains.ts";
import { allKeys, keyAfter } from "../../storage/disk/key-ranges.ts";
import { saveVoters } from "../../storage/directory/voters-file.ts";
import { sealRecord } from "../../storage/disk/checksum.ts";
import {
  recordKind,
  shardOf,
  stateKey,
  stateKeyTail,
  statePrefix,
} from "../../storage/disk/keys.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { readApplied } from "./actor.ts";
import { configuration } from "./workload.ts";

const shards = [1, 2, 3].map(ShardId);
/** Number of rows in each shard. Together, they are larger than two of LevelDB's tables of 2 MB. */
const rowsPerShard = 3_000;
const rowBytes = 2_000;

test("a damaged table quarantines only the replicas whose state is in it", async (context) => {
  const options = await compactedDirectory(context);
  const store = join(options.path, "store");
  const victim = await tableOfShard2(store);
  await damageTable(store, victim);

  const recovered = await recover(options);
  assert.deepEqual(
    recovered.map(({ shard, isQuarantined }) => [shard, isQuarantined]),
    [
      [1, false],
      [2, true],
      [3, false],
    ],
  );
  const again = await recover(options);
  assert.deepEqual(
    again.map(({ isQuarantined, verdict }) => [isQuarantined, verdict.type]),
    [
      [false, "ok"],
      [true, "ok"],
      [false, "ok"],
    ],
  );
});

test("damage is not forgotten by a crash before the replicas are quarantined", async (context) => {
  const options = await compactedDirectory(context);
  const store = join(options.path, "store");
  const victim = await tableOfShard2(store);
  await damageTable(store, victim);
  for (let crash = 0; crash < 3; crash++) {
    await (await DataDirectory.open(options)).close();
  }
  const recovered = await recover(options);
  assert.deepEqual(
    recovered.filter(({ isQuarantined }) => isQuarantined).map(({ shard }) => shard),
    [2],
  );
});

test("a store that cannot be opened is replaced by an empty one, which creates no voters", async (context) => {
  const options = await writtenDirectory(context);
  const { identity } = await openAndClose(options);
  await flipBit((await readManifest(join(options.path, "store"))).path, 0);
  const directory = await DataDirectory.open(options);
  assert.equal(directory.identity.instanceId, identity.instanceId);
  assert.equal(directory.damage.isOpen, true);
  const log = new DatabaseLogStore(
    directory.databases,
    directory.witness,
    undefined,
    directory.damage,
  );
  // The log still knows the replicas.
  const quarantined = (await log.recover()).map(({ isQuarantined }) => isQuarantined);
  assert.deepEqual(quarantined, [true, true, true]);
  assert.throws(() => log.batch().createShard(ShardId(4), configuration, false), {
    code: "corrupt",
  });
  const [kept] = (await readdir(join(options.path, "damaged"))).filter((name) =>
    /^store-/.test(name),
  );
  assert.ok(kept !== undefined, "the damaged store must be kept");
  await directory.damage.healed();
  await assert.rejects(access(join(options.path, "damaged")));
  await directory.close();
});

test("a node that nobody can restore refuses a store without its first block, and does not change it", async (context) => {
  const options = await writtenDirectory(context, ["n1", "n2"].map(NodeId));
  const store = join(options.path, "store");
  const [table] = (await readManifest(store)).tables;
  assert.ok(table !== undefined);
  await flipBit(tablePath(store, table), 0);
  const before = await contents(store);
  for (let start = 0; start < 2; start++) {
    await assert.rejects(DataDirectory.open(options), /Too few other nodes.*Nothing was changed/);
  }
  assert.deepEqual(await contents(store), before);
  await assert.rejects(access(join(options.path, "damaged")));
});

test("the voters of the map decide whether damage is repaired, not the founders", async (context) => {
  const options = await writtenDirectory(context, [NodeId("n1")]);
  const store = join(options.path, "store");
  const table = (await readManifest(store)).tables.at(-1);
  assert.ok(table !== undefined);
  await damageTable(store, table);
  const alone = await openAndClose(options);
  assert.deepEqual([alone.damage.lost.all.length, alone.damage.keys.length], [1, 0]);

  const voters = ["n1", "n2", "n3"].map(NodeId);
  await saveVoters(options.path, new Map(shards.map((shard) => [shard, voters])));
  const grown = await openAndClose(options);
  assert.ok(grown.damage.keys.length > 0);
});

for (const [part, offsetOf, intactMin] of [
  ["block", (bytes: number) => Math.floor(bytes / 2), 3 * rowsPerShard - 20],
  ["index", (bytes: number) => bytes - 4096, 2 * rowsPerShard],
] as const) {
  test(`a compaction of the only copy loses no more than a zeroed ${part}`, async (context) => {
    const options = await compactedDirectory(context, [NodeId("n1")]);
    const store = join(options.path, "store");
    const victim = await tableOfShard2(store);
    const path = tablePath(store, victim);
    const at = offsetOf(victim.bytes);
    const damaged = (await readFile(path)).fill(0, at, at + 4096);
    await writeFile(path, damaged);

    for (let start = 0; start < 2; start++) {
      const directory = await DataDirectory.open(options);
      const { database, levels } = directory;
      await levels.state.rewrite(allKeys, [victim.smallest]);
      let intact = 0;
      for (const shard of shards) {
        const prefix = statePrefix(shard, readApplied(database, shard).generation);
        for (let row = 0; row < rowsPerShard; row++) {
          try {
            assert.ok(database.getSync(stateKey(prefix, 1, Buffer.from(`row ${row}`))));
            intact += 1;
          } catch (error) {
            assert.ok(error instanceof DamagedRead, String(error));
          }
        }
      }
      assert.ok(intact >= intactMin && intact < 3 * rowsPerShard, `${intact} rows are intact`);
      await directory.close();
    }
    const kept = join(options.path, "damaged", `store-${basename(path)}`);
    assert.ok(damaged.equals(await readFile(kept)), "the damaged file must be kept");
  });
}

test("the guard finds no key in a block that was cut out", async (context) => {
  const options = await compactedDirectory(context, [NodeId("n1")]);
  const store = join(options.path, "store");
  const table = (await readManifest(store)).tables.at(-1);
  assert.ok(table !== undefined);
  const path = tablePath(store, table);
  await flipBit(path, Math.floor(table.bytes / 2));
  const { lost, content } = await remainsOf(store, table);
  await writeFile(path, content);
  await using file = await open(path);
  const map = new TableMap(file.fd, table, path);
  const lacked = lost.map(({ gte }) => map.lacks(file.fd, keyAfter(gte)));
  assert.deepEqual([lacked, map.lacks(file.fd, table.largest)], [[true], false]);
});

test("without hard links, damage that a compaction has copied stays known", async (context) => {
  const { options, victim } = await damagedOnlyCopy(context);
  refuse(context, "EPERM", [fs, "linkSync"], [fs.promises, "link"]);
  const first = await DataDirectory.open(options);
  await first.levels.state.rewrite(allKeys, [victim.smallest]);
  await first.close();
  const second = await DataDirectory.open(options);
  context.after(() => second.close());
  for (const key of [victim.smallest, victim.largest]) {
    assert.throws(() => second.database.getSync(key), DamagedRead);
  }
});

test("the only copy does not start if its lost keys cannot be recorded", async (context) => {
  const { options, store } = await damagedOnlyCopy(context);
  const before = await readManifest(store);
  await fs.promises.mkdir(join(options.path, "damaged", "keys.new"), { recursive: true });
  await assert.rejects(DataDirectory.open(options), /writing .*damaged.keys/);
  assert.deepEqual(await readManifest(store), before);
});

async function tableOfShard2(store: string): Promise<LiveTable> {
  const { tables } = await readManifest(store);
  const table = tables.find(({ smallest, largest }) => isOf(smallest, 2) && isOf(largest, 2));
  assert.ok(table !== undefined, "a table must contain only the state of shard 2");
  return table;
}

/** Returns the directory of a single node, with a flipped bit in a table of rows. */
async function damagedOnlyCopy(context: TestContext) {
  const options = await compactedDirectory(context, [NodeId("n1")]);
  const store = join(options.path, "store");
  const victim = await tableOfShard2(store);
  await damageTable(store, victim);
  return { options, store, victim };
}

/** Lets functions of the file system fail until the test ends. */
function refuse(context: TestContext, code: string, ...functions: [object, string][]): void {
  for (const [owner, name] of functions) {
    context.mock.method(owner, name, () => {
      throw Object.assign(new Error(code), { code });
    });
  }
  syncBuiltinESMExports();
  context.after(() => {
    context.mock.restoreAll();
    syncBuiltinESMExports();
  });
}

test("a damaged log of a node without peers is kept when LevelDB has deleted it", async (context) => {
  const options = await writtenDirectory(context, [NodeId("n1")]);
  const store = join(options.path, "store");
  const [name = ""] = (await readdir(store)).filter((file) => file.endsWith(".log"));
  await flipBit(join(store, name), 20);
  const bytes = await readFile(join(store, name));
  await assert.rejects(recover(options), /too few other nodes have them/);
  assert.deepEqual(await readFile(join(options.path, "damaged", `store-${name}`)), bytes);
});

/**
 * Returns a closed directory of node n1. It has three replicas, and the state of each fills several
 * tables.
 */
async function writtenDirectory(
  context: TestContext,
  founders = ["n1", "n2", "n3"].map(NodeId),
): Promise<DataDirectoryOptions> {
  const path = join(await temporaryDirectory(context), "data");
  const options = { path, nodeId: NodeId("n1"), clusterId: null, writeBufferBytes: 1024 * 1024 };
  const directory = await DataDirectory.open(options);
  await directory.remember({ clusterId: "blue", founders: instancesOf(founders) });
  const { database, databases, witness } = directory;
  const store = new DatabaseLogStore(databases, witness);
  await store.recover();
  const batch = store.batch();
  for (const shard of shards) {
    const members = { ...configuration, voters: founders };
    batch.createShard(shard, members, false);
    batch.setHardState(shard, { term: Term(1), vote: null, commit: LogIndex(0) });
  }
  await batch.write();
  for (const shard of shards) {
    const prefix = statePrefix(shard, readApplied(database, shard).generation);
    for (let row = 0; row < rowsPerShard; row += 100) {
      const rows = store.stateBatch();
      for (let at = row; at < row + 100; at++) {
        const key = stateKey(prefix, 1, Buffer.from(`row ${at}`));
        rows.put(key, sealRecord(stateKeyTail(key), randomBytes(rowBytes)));
      }
      await rows.write();
    }
  }
  await directory.close();
  return options;
}

/** Returns a directory in which each shard has a table with only its own rows. */
async function compactedDirectory(
  context: TestContext,
  founders?: NodeId[],
): Promise<DataDirectoryOptions> {
  const options = await writtenDirectory(context, founders);
  const directory = await DataDirectory.open(options);
  await directory.levels.state.compact();
  await directory.close();
  return options;
}

function isOf(key: Uint8Array, shard: number): boolean {
  return key[0] === recordKind.state && shardOf(key) === shard;
}

async function damageTable(store: string, { number, bytes }: LiveTable): Promise<void> {
  await flipBit(join(store, `${String(number).padStart(6, "0")}.ldb`), Math.floor(bytes / 2));
}

async function flipBit(path: string, at: number): Promise<void> {
  const bytes = await readFile(path);
  bytes[at] = (bytes[at] ?? 0) ^ 1;
  await writeFile(path, bytes);
}

async function openAndClose(options: DataDirectoryOptions): Promise<DataDirectory> {
  const directory = await DataDirectory.open(options);
  await directory.close();
  return directory;
}

async function recover(options: DataDirectoryOptions): Promise<readonly RecoveredShard[]> {
  const directory = await DataDirectory.open(options);
  const { databases, witness, damage } = directory;
  try {
    return await new DatabaseLogStore(databases, witness, undefined, damage).recover();
  } finally {
    await directory.close();
  }
}

async function contents(folder: string): Promise<ReadonlyMap<string, string>> {
  // LevelDB starts a new message file (LOG) each time it opens a store.
  const names = (await readdir(folder)).filter((name) => !name.startsWith("LOG")).sort();
  const read = async (name: string): Promise<[string, string]> => [
    name,
    createHash("sha256")
      .update(await readFile(join(folder, name)))
      .digest("hex"),
  ];
  return new Map(await Promise.all(names.map(read)));
}

function instancesOf(founders: readonly NodeId[]): ReadonlyMap<NodeId, string> {
  return new Map(founders.map((id) => [id, `instance of ${id}`]));
}
