import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { chmod, mkdir, readdir, readFile, rename, rm, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { TestContext } from "node:test";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { crc32c, sealRecord } from "../../storage/disk/checksum.ts";
import type { DataDirectoryOptions } from "../../storage/directory/directory-options.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import type { StoreFailureCode } from "../../storage/disk/failure.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import {
  Generation,
  stateKey,
  statePrefix,
  statePrefixBytes,
  userKeysTable,
} from "../../storage/disk/keys.ts";
import { payloadLimits } from "../../storage/payloads/payload-limits.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { Actor, dump } from "./actor.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { generateTurns } from "./workload.ts";

test("a directory keeps its node, its instance and its cluster, and each opening has a larger incarnation", async (context) => {
  const options = await optionsFor(context);
  const first = await DataDirectory.open(options);
  assert.equal(first.identity.clusterId, null);
  const founders = new Map([[NodeId("n1"), first.identity.instanceId]]);
  const accepted = { attempt: 2, map: Buffer.from('{"a":"ü"}') };
  await Promise.all([
    first.remember({ accepted, admittedEpoch: 7 }),
    first.remember({ clusterId: "blue", founders }),
  ]);
  await first.close();
  const second = await DataDirectory.open({ ...options, clusterId: "blue" });
  const { incarnation } = second.identity;
  assert.ok(first.identity.incarnation > 0 && incarnation > first.identity.incarnation);
  assert.deepEqual(second.identity, { ...first.identity, incarnation });
  assert.deepEqual(second.identity.founders, founders);
  assert.deepEqual(second.identity.accepted, accepted);
  assert.equal(second.identity.admittedEpoch, 7);
  await assert.rejects(second.remember({ clusterId: "red" }), /belongs to cluster blue/);
  await second.remember({ accepted: null });
  assert.equal(second.identity.accepted, null);
  await second.close();
});

test("the guard of the files takes no deletion by LevelDB or by the collector for a loss", async (context) => {
  const limits = { ...payloadLimits, fileBytesMax: 64 * 1024 };
  const options = { ...(await optionsFor(context)), writeBufferBytes: 128 * 1024 };
  const directory = await DataDirectory.open({ ...options, payloadLimits: limits });
  const lost: string[] = [];
  directory.guard.start((path) => lost.push(path));
  const prefix = statePrefix(ShardId(1), Generation(1));
  for (let round = 0; round < 300; round++) {
    const batch = directory.database.batch();
    for (let at = 0; at < 20; at++) {
      const key = stateKey(prefix, userKeysTable, Buffer.from(`${(round * at) % 200}`));
      batch.put(key, sealRecord(key, randomBytes(at === 0 ? 10_000 : 1500), statePrefixBytes));
    }
    await batch.write(false);
    directory.reader.tick();
    directory.guard.check();
    if (round % 50 === 49) {
      await directory.payloads.collect();
    }
  }
  const names = await readdir(join(options.path, "payloads"));
  await directory.close();
  assert.ok(names.length > 0 && !names.includes("00000001.payloads"), "files were collected");
  assert.deepEqual(lost, []);
});

test("a directory records its format and its feature level", async (context) => {
  const options = await optionsFor(context);
  const path = join(options.path, "flotilla.json");
  const read = async (): Promise<object> => JSON.parse(await readFile(path, "utf8")) as object;
  const directory = await DataDirectory.open(options);
  const first = await read();
  assert.ok("format" in first && first.format === 4);
  await directory.remember({ featureLevel: newestFeatureLevel });
  await directory.close();
  const again = await DataDirectory.open(options);
  assert.equal(again.identity.featureLevel, newestFeatureLevel);
  await again.remember({ featureLevel: newestFeatureLevel + 1 });
  await again.close();
  await refuses(options, "other_format", /has feature level 10, this release reads levels up to 9/);
});

test("two new directories have different instances", async (context) => {
  const a = await DataDirectory.open(await optionsFor(context));
  const b = await DataDirectory.open(await optionsFor(context));
  assert.notEqual(a.identity.instanceId, b.identity.instanceId);
  await Promise.all([a.close(), b.close()]);
});

test("the directory of another node is refused with wrong_node and not changed", async (context) => {
  const options = await existing(context);
  const before = await readFile(join(options.path, "flotilla.json"));
  await refuses(
    { ...options, nodeId: NodeId("n2") },
    "wrong_node",
    /belongs to node n1, this is node n2/,
  );
  assert.deepEqual(await readFile(join(options.path, "flotilla.json")), before);
});

test("the directory of another cluster is refused with wrong_cluster", async (context) => {
  const options = await existing(context);
  await refuses(
    { ...options, clusterId: "red" },
    "wrong_cluster",
    /belongs to cluster blue, not to red/,
  );
});

test("a directory that another process uses is refused with locked until that process ends", async (context) => {
  const options = await existing(context);
  const holder = spawn(
    process.execPath,
    [join(import.meta.dirname, "lock-holder.ts"), options.path],
    {
      stdio: ["ignore", "pipe", "inherit"],
    },
  );
  context.after(() => holder.kill("SIGKILL"));
  await once(holder.stdout, "data");
  await refuses(options, "locked", /another process uses this directory/);
  holder.kill("SIGKILL");
  await once(holder, "exit");
  await (await DataDirectory.open(options)).close();
});

test("a directory that is open in this process is refused with locked", async (context) => {
  const options = await existing(context);
  const open = await DataDirectory.open(options);
  await refuses(options, "locked", /another process uses this directory/);
  await open.close();
});

test("a directory of a newer or an older format is refused with other_format", async (context) => {
  const options = await existing(context);
  const path = join(options.path, "flotilla.json");
  const content: unknown = JSON.parse(await readFile(path, "utf8"));
  assert.ok(typeof content === "object");
  await writeFile(path, JSON.stringify({ ...content, format: 5, newField: true }));
  await refuses(options, "other_format", /format 5, this release reads formats 2 to 4/);
  await writeFile(path, JSON.stringify({ ...content, format: 1 }));
  await refuses(options, "other_format", /format 1, this release reads formats 2 to 4/);
});

for (const [what, damage, sentence] of [
  ["cut off", (path: string) => truncate(path, 40), /it is not JSON/],
  ["empty", (path: string) => truncate(path, 0), /it is not JSON/],
  ["changed", (path: string) => edit(path, '"n1"', '"n2"'), /its checksum is wrong/],
  ["gone", (path: string) => rm(path), /flotilla.json is missing/],
] as const) {
  test(`an identity that is ${what} is refused with corrupt`, async (context) => {
    const options = await existing(context);
    await damage(join(options.path, "flotilla.json"));
    await refuses(options, "corrupt", sentence);
  });
}

for (const name of ["store", "log"]) {
  test(`a folder ${name}/ that was replaced or deleted is refused with corrupt`, async (context) => {
    const options = await existing(context);
    const store = join(options.path, name);
    await rename(store, `${store}.kept`);
    await refuses(
      options,
      "corrupt",
      /CURRENT is damaged \(it is missing\).*restore a backup into a new cluster/,
    );

    const other = await existing(context);
    await rm(store, { recursive: true, force: true });
    await rename(join(other.path, name), store);
    await refuses(options, "corrupt", /belongs to another data directory/);
  });
}

test("a directory whose creation was interrupted at any point is created again", async (context) => {
  const options = await existing(context);
  const path = join(options.path, "flotilla.json");
  const complete = await readFile(path, "utf8");
  for (const keepsStore of [true, false]) {
    const { checksum: _, ...fields }: Record<string, unknown> = JSON.parse(
      complete.replace('"isComplete": true', '"isComplete": false'),
    );
    const checksum = crc32c(Buffer.from(JSON.stringify(fields)))
      .toString(16)
      .padStart(8, "0");
    await writeFile(path, JSON.stringify({ ...fields, checksum }));
    if (!keepsStore) {
      await rm(join(options.path, "store"), { recursive: true });
      await rm(join(options.path, "log"), { recursive: true });
      await rm(join(options.path, "witness"));
    }
    const directory = await DataDirectory.open(options);
    const recovered = await new DatabaseLogStore(
      directory.databases,
      directory.turnMarker,
    ).recover();
    assert.deepEqual(recovered, []);
    await directory.close();
  }
});

test("a path that is a file, or that may not be written, is refused", async (context) => {
  const parent = await temporaryDirectory(context);
  await writeFile(join(parent, "file"), "");
  const nodeId = NodeId("n1");
  const common = { nodeId, clusterId: null };
  await refuses({ ...common, path: join(parent, "file") }, "foreign", /is a file/);
  await refuses({ ...common, path: join(parent, "file", "data") }, "io_error", /ENOTDIR/);
  if (process.getuid?.() === 0) {
    context.diagnostic(
      "modes do not bind root: the read-only case is covered by a read-only mount",
    );
    return;
  }
  await mkdir(join(parent, "closed"));
  await chmod(join(parent, "closed"), 0o500);
  await refuses(
    { ...common, path: join(parent, "closed", "data") },
    "no_permission",
    /owner or mode/,
  );
});

test("a path where no directory can be created is refused at once", async () => {
  // Node's recursive mkdir never returns for this path.
  const path = "/proc/flotilla/data";
  const options = { path, nodeId: NodeId("n1"), clusterId: null, verifiesTables: true };
  await refuses(options, "io_error", /ENOENT/);
});

test("a directory with foreign files is refused and not changed", async (context) => {
  const options = await optionsFor(context);
  await mkdir(options.path);
  for (const name of ["a.txt", "b.txt", "c.txt", "d.txt"]) {
    await writeFile(join(options.path, name), "");
  }
  await refuses(options, "foreign", /other files \(a.txt, b.txt, c.txt and 1 more\)/);
  assert.deepEqual(await readdir(options.path), ["a.txt", "b.txt", "c.txt", "d.txt"]);
});

test("the directory lost+found of a new file system is ignored", async (context) => {
  const options = await optionsFor(context);
  await mkdir(join(options.path, "lost+found"), { recursive: true });
  await (await DataDirectory.open(options)).close();
});

test("the marker is correct after a close, and has no effect when it is damaged or missing", async (context) => {
  const options = await optionsFor(context);
  const turns = generateTurns(3, 30);
  const directory = await DataDirectory.open(options);
  const store = new DatabaseLogStore(directory.databases, directory.turnMarker);
  await store.recover();
  const actor = new Actor(directory.database, store);
  for (const turn of turns) {
    await actor.run(turn);
  }
  await directory.close();
  for (const damage of [
    () => undefined,
    () => truncate(join(options.path, "witness"), 5),
    () => rm(join(options.path, "witness")),
  ]) {
    await damage();
    const again = await DataDirectory.open(options);
    const recovered = await new DatabaseLogStore(again.databases, again.turnMarker).recover();
    assert.equal(await dump(again.database, recovered), turns.at(-1)?.expected);
    assert.ok(again.turnMarker.sequence > turns.length);
    await again.close();
  }
});

async function optionsFor(context: TestContext): Promise<DataDirectoryOptions> {
  const parent = await temporaryDirectory(context);
  return {
    path: join(parent, "data"),
    nodeId: NodeId("n1"),
    clusterId: null,
  };
}

/** Returns the closed directory of node n1 in cluster blue. */
async function existing(context: TestContext): Promise<DataDirectoryOptions> {
  const options = await optionsFor(context);
  const directory = await DataDirectory.open(options);
  await directory.remember({ clusterId: "blue" });
  await directory.close();
  return options;
}

async function refuses(
  options: DataDirectoryOptions,
  code: StoreFailureCode,
  sentence: RegExp,
): Promise<void> {
  await assert.rejects(DataDirectory.open(options), (error) => {
    assert.ok(error instanceof StoreFailure, String(error));
    assert.equal(error.code, code, error.message);
    assert.match(error.message, sentence);
    assert.match(error.message, new RegExp(options.path), "the message must contain the path");
    return true;
  });
}

async function edit(path: string, from: string, to: string): Promise<void> {
  await writeFile(path, (await readFile(path, "utf8")).replace(from, to));
}
