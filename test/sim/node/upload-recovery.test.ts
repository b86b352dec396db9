import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { Revision, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { storeIn } from "../../../server/control/backup/schedule/target-store.ts";
import { acceptingLoss } from "../../../storage/backup/partial.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { Operator } from "../recovery/operator.ts";
import { withCall } from "./calls.ts";
import { arrange, freeze, lose, on, recover } from "./going-back.ts";
import { recordsIn } from "./memory-archive.ts";
import { ask, ended } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, namesOn, startReady } from "./transaction-operations.ts";

const [home, lost] = [ShardId(1), ShardId(2)];
const chunkBytes = 256 * 1024;
const chunks = Array.from({ length: 8 }, (_, at) => Buffer.alloc(chunkBytes, at));

/** Starts a cluster in which the shard `lost` will lose all further chunks. */
async function start() {
  const cluster = await startReady(5, { shards: 2, replaceAfterMs: 3_600_000 });
  await arrange(cluster, [lost]);
  freeze(cluster, [lost]);
  const [name = ""] = namesOn(cluster, home, 1);
  return { cluster, name };
}

/** Returns a promise for the work of n2, and the function that resolves it. */
function gate(cluster: ScriptedCluster) {
  const { promise, resolve } = Promise.withResolvers<void>();
  return { opened: promise, open: () => cluster.process("n2").loop.enter("io", resolve) };
}

/** Uploads through n2 while a recovery happens. Resolves to `stored`, or to the error's code. */
async function upload(
  cluster: ScriptedCluster,
  name: string,
  body: AsyncIterable<Uint8Array>,
  resume: () => void,
): Promise<string | undefined> {
  const { loop, node } = cluster.process("n2");
  const plain = { ttlMs: null, condition: null, fence: null, wantPrevious: false };
  const put = { type: "put", key: bytes(name), contentType: "", ...plain } as const;
  const request = { put, body, announcedBytes: null, expectedSha256: () => null };
  const context = { ...cluster.context("n2"), deadlineMs: loop.clock() + 30_000 };
  const endings: string[] = [];
  loop.enter("io", () => {
    withCall(node, context, new AbortController().signal, (call) =>
      node.keyspace.large.upload(request, call),
    ).then(
      () => endings.push("stored"),
      (error: unknown) => endings.push(error instanceof ServiceError ? error.code : String(error)),
    );
  });
  await cluster.pass(500);
  await recover(cluster, await lose(cluster));
  resume();
  await cluster.until(() => endings.length > 0, 30_000);
  return endings[0];
}

test("an upload that has lost chunks in a recovery does not replace the old value", async () => {
  const { cluster, name } = await start();
  const operator = new Operator(cluster);
  await operator.put("n2", name, "old");
  const { opened, open } = gate(cluster);
  async function* body() {
    yield* chunks;
    await opened;
  }
  assert.equal(await upload(cluster, name, body(), open), "upload_expired");
  assert.deepEqual(await operator.backup("n2"), [`${name}=old`]);
});

test("an upload whose put waits through a recovery is not acknowledged without its chunks", async () => {
  const { cluster, name } = await start();
  const { opened, open } = gate(cluster);
  const { router } = cluster.node("n2");
  const send = router.execute.bind(router);
  router.execute = async (key, command, ...rest) => {
    await (command.type === "put" ? opened : null);
    return send(key, command, ...rest);
  };
  async function* body() {
    yield* chunks;
  }
  assert.equal(await upload(cluster, name, body(), open), "value_incomplete");
});

test("a restore by prefix stores no large value that has lost chunks in a recovery", async () => {
  const { cluster, name } = await start();
  const key = bytes(name);
  const load = (...records: BackupRecord[]) =>
    on(cluster, "n2", ({ restorer }, context) => {
      const terms = { backupId: "b1", prefix: key, overwrites: false, isDryRun: false };
      return restorer.loadPrefix({ ...terms, records }, context);
    });
  const sendChunks = async (id: string): Promise<BackupRecord> => {
    const [begin = [], parts = [], last = []] = recordsOf(name, id);
    await load(...begin);
    await load(...parts);
    return last[0] as BackupRecord;
  };
  const first = await sendChunks("a".repeat(32));
  await recover(cluster, await lose(cluster));
  await assert.rejects(load(first), /a recovery/);
  assert.equal((await load(await sendChunks("b".repeat(32)))).written, 1);
  assert.deepEqual(await new Operator(cluster).backup("n2"), [`${name}=`]);
});

/** Returns the records of a backup for a large value. */
function recordsOf(name: string, id: string): BackupRecord[][] {
  const [key, whole] = [bytes(name), Buffer.concat(chunks)];
  const large = {
    id,
    sizeBytes: whole.length,
    chunkBytes,
    sha256: hash("sha256", whole, "buffer"),
  };
  const revisions = { version: 1, createRevision: Revision(1), modRevision: Revision(1) };
  const time = { ttlMs: null, remainingMs: null, group: null };
  return [
    [{ type: "upload", key, large, contentType: "" }],
    chunks.map((bytes, index) => ({ type: "chunk", key, id, index, bytes })),
    [{ type: "key", key, value: bytes(""), contentType: "", large, ...time, ...revisions }],
  ];
}

for (const overwrites of [false, true]) {
  const how = overwrites ? "with" : "without";
  test(`a backup names a value without a chunk, and a restore ${how} overwrites mends it`, async () => {
    const { cluster, name } = await start();
    const load = (records: BackupRecord[] = [], isDryRun = false) =>
      on(cluster, "n2", ({ restorer }, context) =>
        restorer.loadPrefix(
          { backupId: "b1", prefix: bytes(name), overwrites, isDryRun, records },
          context,
        ),
      );
    const restore = async (id: string) => {
      const [begin, parts, key] = recordsOf(name, id.repeat(32));
      const { written: expected } = await load(key, true);
      await ((await load(begin)).written === 1 && load(parts));
      return [expected, (await load(key)).written];
    };
    const work = { signal: new AbortController().signal, onProgress: () => {} };
    await restore("a");
    const [, other = ""] = namesOn(cluster, home, 2);
    await new Operator(cluster).put("n2", other, "intact");
    await recover(cluster, await lose(cluster));

    const losses: string[] = [];
    const records = await on(cluster, "n2", ({ backups }) =>
      recordsIn(acceptingLoss(backups.take(work.signal), (loss) => losses.push(loss))),
    );
    const keys = records.flatMap((it) => (it.type === "key" ? String(Buffer.from(it.key)) : []));
    assert.deepEqual(keys, [other]);
    assert.match(losses.join(), new RegExp(`lost a part: "${name}"`));
    await assert.rejects(
      on(cluster, "n2", ({ backups }) => recordsIn(backups.take(work.signal))),
      new RegExp(name),
    );
    await assert.rejects(
      on(cluster, "n2", ({ backups }) =>
        storeIn(cluster.target, null).write("scheduled", backups.take(work.signal), work),
      ),
      new RegExp(`scheduled has only the other keys.*${name}`),
    );
    assert.deepEqual(
      cluster.target.paths().filter((path) => path.includes("manifest")),
      ["scheduled/manifest.partial.json"],
    );

    assert.deepEqual(await restore("b"), [1, 1]);
    assert.deepEqual(await new Operator(cluster).backup("n2"), [`${name}=`, `${other}=intact`]);
    assert.deepEqual(await restore("c"), [0, 0]);
  });
}

test("a home that lacks a move of the map cannot declare an upload unknown", async () => {
  const cluster = await startReady(3, { shards: 1 });
  const change = { type: "add", count: 1, request: "r" } as const;
  await ended(cluster, (await ask(cluster, "n1", (it, endMs) => it.reshape(change, endMs))).id);
  const { router, collector } = cluster.node("n1");
  const name = { key: bytes("k"), id: "a".repeat(32) };
  const stage = () => on(cluster, "n1", () => collector.cleanup.stageOf(name));
  assert.equal(await stage(), "unknown");
  const lastMoves = new Map([...router.table.lastMoves].map(([shard, id]) => [shard, id + 1]));
  router.setTable({ ...router.table, lastMoves });
  assert.equal(await stage(), null);
});

test("an upload whose put is sent twice through a recovery is not acknowledged without its chunks", async () => {
  const { cluster, name } = await start();
  const { opened, open } = gate(cluster);
  const { router } = cluster.node("n2");
  const send = router.execute.bind(router);
  router.execute = async (key, command, ...rest) => {
    if (command.type === "put") {
      await opened;
      await send(key, command, ...rest);
      return { ...(await send(key, command, ...rest)), isResent: true };
    }
    return send(key, command, ...rest);
  };
  async function* body() {
    yield* chunks;
  }
  assert.equal(await upload(cluster, name, body(), open), "value_incomplete");
});
