import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import fs from "node:fs";
import { access, open, readdir, readFile, writeFile } from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { basename, join } from "node:path";
import type { TestContext } from "node:test";
import { test } from "node:test";
import type { RecoveredShard } from "../../cluster/multiraft/interfaces/store.ts";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import type { DataDirectoryOptions } from "../../storage/directory/directory-options.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { readIdentity, writeIdentity } from "../../storage/directory/identity-file.ts";
import { type LiveTable, readManifest } from "../../storage/leveldb/level-manifest.ts";
import { StoreDamage } from "../../storage/leveldb/store-damage.ts";
import { rootsOf, tablePath } from "../../storage/leveldb/table-checker.ts";
import { TableMap } from "../../storage/leveldb/table-map.ts";
import { remainsOf } from "../../storage/leveldb/table-remains.ts";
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
import { findGenerations } from "../../storage/log/open-log.ts";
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
    directory.turnMarker,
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
  await assert.rejects(access(join(options.path, "damaged.keys")));
  await directory.close();
});

test("a node that nobody can restore refuses a store without its first block, and does not change it", async (context) => {
  const options = await writtenDirectory(context, ["n1", "n2"].map(NodeId));
  // Below this level, one of two voters cannot repair the other.
  await writeIdentity(options.path, { ...(await readIdentity(options.path)), featureLevel: 5 });
  const store = join(options.path, "store");
  // The order of the tables depends on how far LevelDB's compactions have come.
  const { tables } = await readManifest(store);
  const table = tables.find(({ smallest }) => smallest[0] === recordKind.instance);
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

const zeroPage = (bytes: Buffer, at: number) => bytes.fill(0, at, at + 4096);
const flipped = (bytes: Buffer, at: number) => bytes.with(at, (bytes.at(at) ?? 0) ^ 1);
const metaindexAt = (bytes: Buffer) => rootsOf(bytes.subarray(-48), "")[0].offset;
const halved = (bytes: Buffer) => bytes.subarray(0, bytes.length >> 1);

for (const [name, harm, share] of [
  ["a zeroed block", (bytes) => zeroPage(bytes, bytes.length >> 1), 0.002],
  ["a damaged filter", (bytes) => flipped(bytes, metaindexAt(bytes) - 20), 0],
  ["a damaged index", (bytes) => flipped(bytes, -60), 0],
  ["an additional byte", (bytes) => Buffer.concat([bytes, Buffer.of(10)]), 0],
  ["half of its bytes", halved, 0.5],
  ["no bytes", () => Buffer.alloc(0), 1],
]) {
  test(`the only copy of a table with ${name} loses only the damaged rows`, async (context) => {
    const { options, victim, path } = await damagedOnlyCopy(context, harm);
    const damaged = await readFile(path);
    const lost = await countLost(options);
    const lostMax = (share * victim.bytes) / rowBytes + 20;
    assert.ok(share === 0 ? lost === 0 : lost > 0 && lost < lostMax, `${lost} rows are lost`);
    assert.equal(await countLost(options, victim), lost);
    assert.equal(await countLost(options), lost);
    assert.ok(lost === 0 || damaged.equals(await readFile(keptPath(path))), "the file is kept");
  });
}

test("the only copy starts although the footers of all its tables are damaged", async (context) => {
  const options = await compactedDirectory(context, [NodeId("n1")]);
  for (const store of ["store", "log"].map((name) => join(options.path, name))) {
    const { tables } = await readManifest(store);
    assert.ok(tables.length > 0);
    await Promise.all(tables.map((table) => flipBit(tablePath(store, table), table.bytes - 1)));
  }
  assert.equal(await countLost(options), 0);
  assert.equal((await recover(options)).filter((it) => !it.isQuarantined).length, 3);
});

test("a start completes a new index whose size did not reach the manifest", async (context) => {
  const { options, store } = await damagedOnlyCopy(context, (bytes) => flipped(bytes, -100));
  const draft = `${(await readManifest(store)).path}.new`;
  await fs.promises.mkdir(draft);
  await assert.rejects(DataDirectory.open(options), /MANIFEST/);
  await fs.promises.rmdir(draft);
  assert.equal(await countLost(options), 0);
});

for (const [name, harm] of [
  ["a block", undefined],
  ["its second half", halved],
]) {
  test(`the keys return with an intact copy of a table that lost ${name}`, async (context) => {
    const { options, path, intact } = await damagedOnlyCopy(context, harm);
    assert.ok((await countLost(options)) > 0);
    await writeFile(path, intact);
    assert.deepEqual([await countLost(options), await countLost(options)], [0, 0]);
  });
}

test("a copy in damaged/ replaces a table only if it is complete", async (context) => {
  const { options, path, intact } = await damagedOnlyCopy(context);
  const lost = await countLost(options);
  const offered = join(options.path, "damaged", basename(path));
  await writeFile(offered, halved(intact));
  assert.equal(await countLost(options), lost);
  await writeFile(offered, intact);
  await fs.promises.rm(path);
  assert.equal(await countLost(options), 0);
});

test("a start changes nothing after another one has overtaken it", async (context) => {
  const options = await compactedDirectory(context);
  const store = join(options.path, "store");
  const victim = await tableOfShard2(store);
  await flipBit(tablePath(store, victim), victim.bytes - 1);
  const alone = { ...options, findRunning: () => Promise.resolve(new Set()) };
  const findRunning = () => countLost(alone, victim).then(alone.findRunning);
  await assert.rejects(DataDirectory.open({ ...options, findRunning }), { code: "locked" });
  assert.equal(await countLost(alone), 0);
});

test("a start does not go on without the lost keys that another one has recorded", async (context) => {
  const { options } = await damagedOnlyCopy(context);
  const opening = context.mock.method(StoreDamage, "open");
  opening.mock.mockImplementationOnce(async (...args) => {
    opening.mock.restore();
    const damage = await StoreDamage.open(...args);
    await countLost(options);
    return damage;
  });
  await assert.rejects(DataDirectory.open(options), { code: "locked" });
});

for (const [kind, outcome] of [
  ["state", "starts without rows that point to payloads"],
  ["backReference", "is not changed if it has lost back references"],
]) {
  test(`the only copy ${outcome}`, async (context) => {
    const options = await writtenDirectory(context, [NodeId("n1")]);
    const directory = await DataDirectory.open(options);
    const prefix = statePrefix(shards[0], readApplied(directory.database, shards[0]).generation);
    const keys = Array.from({ length: 200 }, () =>
      stateKey(prefix, 1, Buffer.concat([Buffer.from("large"), randomBytes(200)])),
    ).sort(Buffer.compare);
    const batch = directory.database.batch();
    keys.forEach((key) => batch.put(key, sealRecord(stateKeyTail(key), randomBytes(32_768))));
    await batch.write(true);
    await directory.levels.state.tables.compact();
    await directory.close();
    const store = join(options.path, "store");
    const { tables } = await readManifest(store);
    const path = tablePath(
      store,
      tables.find(({ smallest }) => smallest[0] < recordKind.state),
    );
    // The key of a row stands first in its back reference, and then in the row itself.
    const bytes = await readFile(path);
    const mark = keys[100].subarray(-100, -80);
    await flipBit(path, kind === "state" ? bytes.lastIndexOf(mark) : bytes.indexOf(mark));
    if (kind === "state") {
      const { damage } = await openAndClose(options);
      assert.throws(() => damage.lost.refuse({ gte: keys[100], lt: keys[101] }), DamagedRead);
    } else {
      const before = await contents(store);
      await assert.rejects(DataDirectory.open(options), /Nothing was changed/);
      assert.deepEqual(await contents(store), before);
    }
  });
}

test("keys that have returned are lost again with a table that lacks them", async (context) => {
  const { options, path, intact } = await damagedOnlyCopy(context);
  await countLost(options);
  const cut = await readFile(path);
  await writeFile(path, intact);
  assert.equal(await countLost(options), 0);
  await writeFile(path, cut);
  const lost = await countLost(options);
  assert.ok(lost > 0 && lost < 20, `${lost} rows are lost`);
});

test("a table that was deleted under an open store returns from its second link", async (context) => {
  const { options, path } = await damagedOnlyCopy(context, (bytes) => bytes);
  const directory = await DataDirectory.open(options);
  await fs.promises.rm(path);
  const crashed = { ...options, path: `${options.path}-crashed` };
  await fs.promises.cp(options.path, crashed.path, { recursive: true });
  await directory.close();
  assert.deepEqual([await countLost(options), await countLost(crashed)], [0, 0]);
});

test("a start can do without the first key of a shard, but not without its border", async (context) => {
  const directory = await DataDirectory.open(await writtenDirectory(context));
  const { database, damage } = directory;
  const generations = await findGenerations(database);
  const [first, second] = generations.map(({ shard, generation }) =>
    stateKey(statePrefix(shard, generation), 1, Buffer.from("row 0")),
  );
  damage.lost.add({ gte: first, lt: keyAfter(first), why: "one key" });
  assert.deepEqual(await findGenerations(database), generations);
  damage.lost.add({ gte: keyAfter(first), lt: second, why: "two shards" });
  await assert.rejects(findGenerations(database), DamagedRead);
  await directory.close();
});

test("keys stay lost if their table returns after its compaction", async (context) => {
  const { options, path, intact, victim } = await damagedOnlyCopy(context);
  const lost = await countLost(options, victim);
  await Promise.all([path, keptPath(path)].map((each) => writeFile(each, intact)));
  assert.ok(lost > 0);
  assert.equal(await countLost(options), lost);
});

test("an unreadable sector is cut out, and returns when the disk recovers", async (context) => {
  const { options, path, victim } = await damagedOnlyCopy(context, (bytes) => bytes);
  await using file = await open(path);
  const { ino } = await file.stat();
  const bad = victim.bytes >> 1;
  const prototype = Object.getPrototypeOf(file);
  const { read } = prototype;
  context.mock.method(prototype, "read", function (buffer, offset, length, position) {
    const from = position ?? offset;
    return fs.fstatSync(this.fd).ino === ino && from <= bad && bad < from + length
      ? Promise.reject(Object.assign(new Error("EIO"), { code: "EIO" }))
      : read.call(this, buffer, offset, length, position);
  });
  const lost = await countLost(options);
  assert.ok(lost > 0 && lost < 20, `${lost} rows are lost`);
  assert.notEqual(fs.statSync(path).ino, ino);
  assert.equal(await countLost(options), lost);
  context.mock.restoreAll();
  assert.equal(await countLost(options), 0);
});

test("the record of lost keys survives damage to one of its two files", async (context) => {
  const { options } = await damagedOnlyCopy(context);
  const lost = await countLost(options);
  const files = ["damaged/keys", "damaged.keys"].map((name) => join(options.path, name));
  for (const file of files) {
    for (const harm of [() => flipBit(file, 12), () => fs.promises.rm(file)]) {
      await harm();
      assert.equal(await countLost(options), lost);
    }
  }
  await fs.promises.rm(join(options.path, "damaged"), { recursive: true });
  assert.equal(await countLost(options), lost);
  await Promise.all(files.map((file) => flipBit(file, 12)));
  await assert.rejects(DataDirectory.open(options), /damaged.keys and its copy are damaged/);
});

test("without hard links, a damaged table is kept as a copy", async (context) => {
  const { options, victim, path } = await damagedOnlyCopy(context);
  const damaged = await readFile(path);
  refuse(context, "EPERM", [fs, "linkSync"], [fs.promises, "link"]);
  assert.ok((await countLost(options, victim)) < 20);
  assert.ok(damaged.equals(await readFile(keptPath(path))));
});

test("a block that was cut out has no records", async (context) => {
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
  const isEmpty = (key: Uint8Array) => map.recordsOf(file.fd, map.find(key)).length === 0;
  const lacked = lost.map(({ gte }) => isEmpty(keyAfter(gte)));
  assert.deepEqual([lacked, isEmpty(table.largest)], [[true], false]);
});

test("damage that cannot be cut out stays known after a compaction", async (context) => {
  const { options, victim, path } = await damagedOnlyCopy(context);
  await fs.promises.mkdir(`${path}.new`);
  refuse(context, "EPERM", [fs, "linkSync"], [fs.promises, "link"]);
  const first = await DataDirectory.open(options);
  await first.levels.state.tables.rewrite(allKeys, [victim.smallest]);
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

/** Returns the directory of a single node, with damage to a table of rows. */
async function damagedOnlyCopy(
  context: TestContext,
  harm = (bytes: Buffer): Uint8Array => flipped(bytes, bytes.length >> 1),
) {
  const options = await compactedDirectory(context, [NodeId("n1")]);
  const store = join(options.path, "store");
  const victim = await tableOfShard2(store);
  const path = tablePath(store, victim);
  const intact = await readFile(path);
  await writeFile(path, harm(Buffer.from(intact)));
  return { options, store, victim, path, intact };
}

function keptPath(table: string): string {
  return join(table, "..", "..", "damaged", `store-${basename(table)}`);
}

/** Opens a directory, and counts the rows whose reads fail. No row may be missing. */
async function countLost(options: DataDirectoryOptions, compacted?: LiveTable): Promise<number> {
  const directory = await DataDirectory.open(options);
  const { database, levels } = directory;
  if (compacted !== undefined) {
    await levels.state.tables.rewrite(allKeys, [compacted.smallest]);
  }
  let lost = 0;
  for (const shard of shards) {
    const prefix = statePrefix(shard, readApplied(database, shard).generation);
    for (let row = 0; row < rowsPerShard; row++) {
      try {
        assert.ok(database.getSync(stateKey(prefix, 1, Buffer.from(`row ${row}`))));
      } catch (error) {
        assert.ok(error instanceof DamagedRead, String(error));
        lost += 1;
      }
    }
  }
  await directory.close();
  return lost;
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
  const { database, databases, turnMarker } = directory;
  const store = new DatabaseLogStore(databases, turnMarker);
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
  await directory.levels.state.tables.compact();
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
  const { databases, turnMarker, damage } = directory;
  try {
    return await new DatabaseLogStore(databases, turnMarker, undefined, damage).recover();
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
