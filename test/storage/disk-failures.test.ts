import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, open, rm, stat, truncate, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { TestContext } from "node:test";
import { test } from "node:test";
import { ClassicLevel } from "classic-level";
import type { Entry } from "../../cluster/types.ts";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { DiskSpace } from "../../storage/directory/disk-space.ts";
import { StoreFailure, storeFailure } from "../../storage/disk/failure.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";
import { buildDiskShim } from "./disk-shim.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { configuration } from "./workload.ts";

const shard = ShardId(1);
const payload = Buffer.alloc(4_000, 7);

test("after a full disk, no acknowledged entry is lost, and nothing is acknowledged until the store is opened again", async (context) => {
  const mount = await mountTmpfs(context, "size=16m");
  if (mount === null) {
    return;
  }
  let acknowledged = 0;
  let store = await openStore(join(mount, "data"));
  await createShard(store.store);
  await writeFile(join(mount, "ballast"), Buffer.alloc(6 * 1024 * 1024));
  const failure = await appendUntilFailure(store.store, () => acknowledged++, acknowledged);
  assert.equal(failure.code, "disk_full");
  assert.match(failure.message, /the disk is full; free space, then start the node again/);
  assert.ok(acknowledged > 300, `${acknowledged} entries were acknowledged`);
  await rm(join(mount, "ballast"));
  for (let attempt = 0; attempt < 20; attempt++) {
    await assert.rejects(append(store.store, acknowledged + 1), { code: "disk_full" });
  }
  await assert.rejects(store.directory.log.clear({ gte: Buffer.of(1), lt: Buffer.of(2) }), {
    code: "disk_full",
  });
  await store.directory.close();

  store = await openStore(join(mount, "data"));
  const [replica] = store.recovered;
  assert.equal(replica?.verdict.type, "ok");
  const lost = acknowledged - replica.entries.filter(({ index }) => index <= acknowledged).length;
  assert.equal(lost, 0);
  const held = replica.entries.length;
  for (let more = 1; more <= 300; more++) {
    await append(store.store, held + more);
  }
  await store.directory.close();
  store = await openStore(join(mount, "data"));
  assert.equal(store.recovered[0]?.entries.length, held + 300);
  await store.directory.close();
  context.diagnostic(`${acknowledged} entries before the disk was full, 300 after: 0 lost`);
});

test("plain LevelDB loses acknowledged writes if it is used after a full disk", async (context) => {
  const mount = await mountTmpfs(context, "size=12m");
  if (mount === null) {
    return;
  }
  const open = (): ClassicLevel<string, string> =>
    new ClassicLevel<string, string>(join(mount, "naive"), { writeBufferSize: 64 * 1024 * 1024 });
  let level = open();
  await level.open();
  const value = payload.toString("latin1");
  await writeFile(join(mount, "ballast"), Buffer.alloc(4 * 1024 * 1024));
  let failures = 0;
  for (let i = 0; failures < 5; i++) {
    await level.put(`before ${i}`, value, { sync: true }).catch(() => failures++);
  }
  await rm(join(mount, "ballast"));
  const acknowledged: string[] = [];
  for (let i = 0; i < 300; i++) {
    await level.put(`after ${i}`, value, { sync: true });
    acknowledged.push(`after ${i}`);
  }
  await level.close();
  level = open();
  await level.open();
  const found = (await level.getMany(acknowledged)).filter((each) => each !== undefined).length;
  await level.close();
  context.diagnostic(`LevelDB acknowledged 300 synced writes after a full disk and kept ${found}`);
  assert.ok(
    found < 300,
    "LevelDB now keeps all writes, so a store may no longer need to refuse writes after a failure",
  );
});

test("a store on a read-only file system is refused with read_only", async (context) => {
  const mount = await mountTmpfs(context, "size=12m");
  if (mount === null) {
    return;
  }
  const path = join(mount, "data");
  await (await openStore(path)).directory.close();
  execFileSync("mount", ["-o", "remount,ro", mount]);
  await assert.rejects(openStore(path), (error) => {
    assert.ok(error instanceof StoreFailure);
    assert.equal(error.code, "read_only", error.message);
    assert.match(error.message, /mounted read-only/);
    return true;
  });
  await assert.rejects(openStore(join(mount, "other")), { code: "read_only" });
});

test("a store on a full disk opens with its reserve, is refused without it, and opens once there is free space", async (context) => {
  const mount = await mountTmpfs(context, "size=12m");
  if (mount === null) {
    return;
  }
  const path = join(mount, "data");
  const { store, directory } = await openStore(path);
  await createShard(store);
  await writeFile(join(mount, "ballast"), Buffer.alloc(4 * 1024 * 1024));
  await appendUntilFailure(store, () => undefined, 0);
  await directory.close();
  const withReserve = await openStore(path);
  assert.equal(withReserve.recovered[0]?.verdict.type, "ok");
  await withReserve.directory.close();
  await rm(join(path, "reserve"), { force: true });
  await fillDisk(mount);
  await assert.rejects(openStore(path), { code: "disk_full" });
  await assert.rejects(openStore(path), { code: "disk_full" });
  await rm(join(mount, "rest"));
  const again = await openStore(path);
  assert.equal(again.recovered[0]?.verdict.type, "ok");
  await again.directory.close();
});

test("a full disk stays full when the reserve is deleted, until there is room for a new one", async (context) => {
  const mount = await mountTmpfs(context, "size=64m");
  if (mount === null) {
    return;
  }
  const MiB = 1024 * 1024;
  // An earlier release may have created a smaller reserve.
  await writeFile(join(mount, "reserve"), Buffer.alloc(4 * MiB));
  const space = await DiskSpace.open(mount);
  const { reserveBytes, fullBytes } = space.limits;
  assert.equal((await stat(join(mount, "reserve"))).size, reserveBytes);

  const { freeBytes } = await space.measure();
  const filler = join(mount, "filler");
  await writeFile(filler, Buffer.alloc(freeBytes - fullBytes + MiB));
  await space.measure();
  assert.equal(space.state, "full");
  const size = await space.measure();
  assert.ok(size.freeBytes >= reserveBytes, "the reserve is deleted");
  assert.equal(space.state, "full", "the node would fill the space of the reserve");

  await truncate(filler, freeBytes - 3 * fullBytes);
  await space.measure();
  assert.equal(space.state, "low");
  await rm(filler);
  await space.measure();
  assert.equal(space.state, "ok");
  assert.equal((await stat(join(mount, "reserve"))).size, reserveBytes);
});

test("a reserve that a compaction has used returns while the disk is still nearly full", async (context) => {
  const mount = await mountTmpfs(context, "size=64m");
  if (mount === null) {
    return;
  }
  const MiB = 1024 * 1024;
  const space = await DiskSpace.open(mount);
  const tables = join(mount, "tables");
  await writeFile(tables, Buffer.alloc((await space.measure()).freeBytes - MiB));
  await space.measure();
  await assert.rejects(stat(join(mount, "reserve")), { code: "ENOENT" });

  await truncate(tables, 24 * MiB);
  await space.measure();
  assert.equal(space.state, "low");
  assert.equal((await stat(join(mount, "reserve"))).size, space.limits.reserveBytes);
});

test("a nearly full disk with the smaller reserve of an earlier release can be compacted", async (context) => {
  const mount = await mountTmpfs(context, "size=1g");
  if (mount === null) {
    return;
  }
  const MiB = 1024 * 1024;
  await writeFile(join(mount, "reserve"), Buffer.alloc(32 * MiB));
  const space = await DiskSpace.open(mount);
  const canCompact = (freeMiB: number): boolean =>
    space.canCompact({ sizeBytes: 1024 * MiB, freeBytes: freeMiB * MiB });
  // Writes stop at 204 MiB. Deleted keys must still free their space.
  assert.equal(canCompact(200), true);
  assert.equal(canCompact(140), false);
});

/** Fills a file system up to the last byte. */
async function fillDisk(mount: string): Promise<void> {
  const file = await open(join(mount, "rest"), "w");
  try {
    let written = 1;
    while (written > 0) {
      ({ bytesWritten: written } = await file.write(Buffer.alloc(4096)));
    }
  } catch (error) {
    assert.equal((error as NodeJS.ErrnoException).code, "ENOSPC");
  } finally {
    await file.close();
  }
}

test("after a sync that fails with EIO, the store acknowledges nothing, and earlier acknowledgements hold", async (context) => {
  const directory = await temporaryDirectory(context);
  const shim = buildDiskShim(context, directory);
  if (shim === null) {
    return;
  }
  const path = join(directory, "data");
  const trigger = join(directory, "fail");
  const child = spawn(process.execPath, [join(import.meta.dirname, "append-worker.ts"), path], {
    env: { ...process.env, LD_PRELOAD: shim, SHIM_FAIL: trigger },
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exited = once(child, "exit");
  context.after(() => child.kill("SIGKILL"));
  let acknowledged = 0;
  const after: string[] = [];
  for await (const line of createInterface({ input: child.stdout })) {
    if (line.startsWith("ack ")) {
      assert.equal(after.length, 0, "nothing is acknowledged after a failure");
      acknowledged = Number(line.slice(4));
      if (acknowledged === 50) {
        await writeFile(trigger, "");
      }
    } else {
      after.push(line);
    }
  }
  await exited;
  assert.deepEqual(new Set(after), new Set(["failed io_error"]));
  assert.ok(after.length >= 5, "every later write fails as well");
  const { recovered, directory: again } = await openStore(path);
  assert.equal(recovered[0]?.verdict.type, "ok");
  assert.ok(recovered[0].entries.length >= acknowledged);
  await again.close();
});

test("failures are classified by the error of the system", () => {
  const of = (message: string): string => storeFailure("writing", new Error(message)).code;
  assert.equal(of("IO error: /d/000003.log: No space left on device"), "disk_full");
  assert.equal(of("IO error: /d/000003.log: Disk quota exceeded"), "disk_full");
  assert.equal(of("IO error: /d/000003.log: Read-only file system"), "read_only");
  assert.equal(of("IO error: /d/000003.log: Permission denied"), "no_permission");
  assert.equal(of("IO error: /d/000003.log: Input/output error"), "io_error");
  assert.equal(of("Corruption: block checksum mismatch"), "corrupt");
  assert.equal(of("something nobody has seen before"), "io_error");
  const lock = Object.assign(
    new Error("IO error: lock /d/LOCK: Resource temporarily unavailable"),
    {
      code: "LEVEL_LOCKED",
    },
  );
  const wrapped = new Error("Database failed to open", { cause: lock });
  const failure = storeFailure("opening the store in /d", wrapped);
  assert.equal(failure.code, "locked");
  assert.equal(failure.cause, wrapped);
  assert.equal(storeFailure("again", failure), failure, "a failure is not wrapped twice");
});

test("after a failed read, the store refuses writes", async (context) => {
  const path = join(await temporaryDirectory(context), "store");
  const database = await LevelDatabase.open(path, { createIfMissing: true });
  await database.close();
  assert.throws(() => database.getSync(Buffer.of(1)), { code: "closed" });
  assert.throws(() => database.batch(), { code: "closed" });
  assert.ok(database.failure instanceof StoreFailure);
});

interface OpenStore {
  readonly directory: DataDirectory;
  readonly store: DatabaseLogStore;
  readonly recovered: Awaited<ReturnType<DatabaseLogStore["recover"]>>;
}

async function openStore(path: string, writeBufferBytes = 64 * 1024 * 1024): Promise<OpenStore> {
  const directory = await DataDirectory.open({
    path,
    nodeId: NodeId("n1"),
    clusterId: null,
    writeBufferBytes,
  });
  const store = new DatabaseLogStore(directory.databases, directory.turnMarker);
  return { directory, store, recovered: await store.recover() };
}

async function createShard(store: DatabaseLogStore): Promise<void> {
  const batch = store.batch();
  batch.createShard(shard, configuration, false);
  batch.setHardState(shard, { term: Term(1), vote: null, commit: LogIndex(0) });
  await batch.write();
}

async function append(store: DatabaseLogStore, index: number): Promise<void> {
  const entry: Entry = { index: LogIndex(index), term: Term(1), type: "command", payload };
  const batch = store.batch();
  batch.append(shard, [entry]);
  await batch.write();
}

async function appendUntilFailure(
  store: DatabaseLogStore,
  onAcknowledged: () => void,
  from: number,
): Promise<StoreFailure> {
  for (let index = from + 1; ; index++) {
    try {
      await append(store, index);
      onAcknowledged();
    } catch (error) {
      assert.ok(error instanceof StoreFailure, String(error));
      return error;
    }
  }
}

/**
 * Mounts a small file system in memory for this test. Returns null and prints the reason if
 * mounting is not permitted.
 */
async function mountTmpfs(context: TestContext, options: string): Promise<string | null> {
  const path = await mkdtemp(join(tmpdir(), "flotilla-mount-"));
  try {
    execFileSync("mount", ["-t", "tmpfs", "-o", options, "tmpfs", path], { stdio: "pipe" });
  } catch (error) {
    await rm(path, { recursive: true });
    context.skip(`mounting a small file system is not permitted here: ${String(error)}`);
    return null;
  }
  context.after(async () => {
    execFileSync("umount", ["-l", path]);
    await rm(path, { recursive: true });
  });
  return path;
}
