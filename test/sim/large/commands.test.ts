import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision } from "../../../cluster/types.ts";
import { authorize } from "../../../server/base/access/authorize.ts";
import { anyone } from "../../../server/base/api/principal.ts";
import type { CommandRequest, Operation } from "../../../server/data/keyspace/operations.ts";
import { checkDiskSpace } from "../../../server/data/large/disk-space.ts";
import type { Compare } from "../../../storage/commands/commands.ts";
import { make, ShardHarness } from "../../support/shard-harness.ts";
import { bytes } from "../node/simulated-door.ts";
import { codeOf, done } from "../transactions/scene.ts";
import { limits, Scene } from "./scene.ts";
import { uploadOf, valueOf } from "./values.ts";

const value = valueOf("value", 150);
const key = bytes("k");
const plain = { key, condition: null, fence: null, ttlMs: null, wantPrevious: false } as const;
const unread = (): never => assert.fail("the body was read");

async function start(): Promise<{ scene: Scene; far: Uint8Array }> {
  const scene = await Scene.start(1, 2);
  const { router } = scene.cluster.node("n1");
  const names = Array.from({ length: 50 }, (_, at) => bytes(`far${at}`));
  const far = names.find((name) => router.shardOf(name) !== router.shardOf(key));
  done(await scene.end(scene.upload("n1", uploadOf("k", value))));
  return { scene, far: far ?? assert.fail() };
}

function transaction(compares: Compare[], ...success: Operation[]): CommandRequest {
  return { type: "transaction", compares, success, failure: [], fence: null };
}

test("every range of a value has the right bytes", async () => {
  const { scene } = await start();
  const borders = [0, 1, 31, 32, 33, 64, 128, 149, 150];
  for (const from of borders) {
    for (const to of borders.filter((each) => each >= from)) {
      const read = done(await scene.end(scene.read("n1", "k", { range: () => [from, to] })));
      assert.deepEqual(read?.got, value.subarray(from, to));
    }
  }
});

test("operations that need the bytes of a large value say so, on one shard and on two", async () => {
  const { scene, far } = await start();
  const append = { ...plain, type: "append", value: bytes("x"), contentType: "" } as const;
  const increment = { ...plain, type: "increment", by: 1n } as const;
  const compares: Compare[] = [
    { key, target: "value", operator: "equal", operand: bytes("") },
    { key, target: "number", operator: "equal", operand: 0n },
  ];
  const other: Operation = { ...plain, type: "put", key: far, value: bytes("v"), contentType: "" };
  const requests = [[], [other]].flatMap((before) => [
    ...[append, increment].map((each) => transaction([], ...before, each)),
    ...compares.map((compare) => transaction([compare], ...before)),
  ]);
  for (const request of [append, increment, ...requests]) {
    assert.equal(codeOf(await scene.execute(request)), "large_value");
  }
  assert.deepEqual(await scene.valueOf("k"), value);
  // After a put of the same transaction, the value is small.
  done(await scene.execute(transaction([], { ...other, key }, append)));
  assert.deepEqual(await scene.valueOf("k"), Buffer.from("vx"));
  await scene.collected([]);
});

test("a touch and a returned job keep the chunks, and every end of the key frees them", async () => {
  const { scene } = await start();
  done(await scene.execute({ ...plain, type: "touch", ttlMs: 60_000 }));
  const taken = done(await scene.execute({ type: "take", key, owner: "w", ttlMs: 100 }));
  assert.equal(taken.type === "taken" && taken.record?.large?.sizeBytes, value.length);
  await scene.cluster.pass(3 * limits.retiredMs);
  assert.deepEqual(await scene.valueOf("k"), value);

  const deleted = done(await scene.execute({ ...plain, type: "delete", wantPrevious: true }));
  assert.equal(deleted.previous?.large?.sizeBytes, value.length);
  done(await scene.end(scene.upload("n1", uploadOf("mortal", value, { ttlMs: 500 }))));
  const group = bytes("{g}");
  done(await scene.execute({ type: "group_keep", group, ttlMs: 500 }));
  done(await scene.end(scene.upload("n1", uploadOf("{g}member", value, { ttlMs: { group } }))));
  assert.deepEqual(await scene.valueOf("{g}member"), value);
  await scene.collected([]);
});

test("conditions and fences are judged when the value appears", async () => {
  const { scene, far: lock } = await start();
  const attempt = async (...request: Parameters<typeof uploadOf>) =>
    codeOf(await scene.end(scene.upload("n1", uploadOf(...request))));
  const absent = { condition: { type: "absent" } } as const;
  assert.equal(await attempt("k", value, absent, unread), "precondition_failed");
  const first = scene.upload(
    "n1",
    uploadOf("new", value, absent, () => scene.cluster.time.pause(50)),
  );
  assert.equal(await attempt("new", valueOf("quick", 40), absent), "ok");
  assert.equal(codeOf(await scene.end(first)), "precondition_failed");

  const terms = { owner: "o", value: bytes(""), ttlMs: 60_000, token: null, served: null };
  const held = done(await scene.execute({ type: "lock_acquire", lock, wait: false, ...terms }));
  const token = held.type === "lock_held" ? held.token : assert.fail();
  const fenced = valueOf("fenced", 70);
  assert.equal(
    await attempt("k", fenced, { fence: { lock, token: Revision(token + 1) } }),
    "lock_lost",
  );
  const lost = { ...absent, fence: { lock, token: Revision(token + 1) } };
  assert.equal(await attempt("k", fenced, lost), "lock_lost");
  assert.equal(await attempt("k", fenced, { fence: { lock, token } }), "ok");
  assert.deepEqual(await scene.valueOf("k"), fenced);
  await scene.collected(["k", "new"]);
});

test("the rights of a key cover its upload and its chunks", async () => {
  const { scene } = await start();
  const only = (prefix: string) => ({
    ...anyone,
    rights: { ...anyone.rights, admin: [], read: [bytes(prefix)], write: [bytes(prefix)] },
  });
  const { record } = done(await scene.end(scene.read("n1", "k"))) ?? assert.fail();
  const request = { key, large: record.large ?? assert.fail(), start: 0, end: 1 };
  const download = () =>
    scene.end(
      scene.call("n1", async (keyspace, call) => {
        for await (const piece of keyspace.large.download(request, call)) {
          assert.equal(piece[0], value[0]);
        }
      }),
    );
  scene.principal = only("other");
  assert.equal(codeOf(await download()), "forbidden");
  assert.equal(
    codeOf(await scene.end(scene.upload("n1", uploadOf("k", value, {}, unread)))),
    "forbidden",
  );
  scene.principal = only("k");
  done(await download());
  done(await scene.end(scene.upload("n1", uploadOf("k", value))));

  // A leader checks forwarded steps with this function.
  await scene.collected(["k"]);
  for (const { command } of scene.applied) {
    const isOfClient = /^(upload_begin|chunk_put|put)$/.test(command.type);
    assert.equal(authorize(only("k"), command) === null, isOfClient, command.type);
    assert.notEqual(authorize(only("other"), command), null);
  }
});

test("a late command changes no upload that has gone on to another stage", async () => {
  const name = { key, id: "0".repeat(32) };
  const large = { id: name.id, sizeBytes: 3, chunkBytes: 1, sha256: new Uint8Array(32) };
  const step = (type: string, more = {}) => ({
    type: `upload_${type}`,
    ...name,
    chunks: 0,
    ...more,
  });
  const expire = step("expire", { stage: "open", renewals: 0 });
  const [put, remove] = [make.put("k", "", { large }), make.delete("k")];
  for (const [at, [commands, result, stage]] of [
    [[step("keep"), expire], "done", "open"],
    [[step("forget")], "done", "open"],
    [[expire, step("keep")], "upload_lost", "garbage"],
    [[put, remove, expire], "done", "retired"],
    [[put, remove, step("abort")], "done", "retired"],
    [[put, step("begin"), remove, step("begin")], "done", "retired"],
    [[put, remove, step("keep")], "done", "retired"],
    [[put, remove, put], "upload_lost", "retired"],
  ].entries()) {
    const shard = await ShardHarness.create();
    const { type } = shard.run(step("begin", { chunks: 3 }), ...commands);
    const [row] = await shard.machine.large.uploads.list(1);
    assert.deepEqual([type, row?.stage, row?.chunks], [result, stage, 3], `case ${at}`);
  }
});

test("a value is refused if its share would fill the disks of half the voters of a shard", () => {
  const GiB = 2 ** 30;
  let diskId: string | undefined;
  const check = (...free: (number | null)[]) => {
    const diskOf = (size) => size && { freeBytes: size * GiB, sizeBytes: 1000 * GiB };
    const loads = new Map(free.map((size, at) => [`n${at}`, { disk: diskOf(size), diskId }]));
    const voters = new Map([1, 2].map((shard) => [shard, [...loads.keys()]]));
    const ring = { shares: () => new Map([1, 2].map((shard) => [shard, 0.25])) };
    checkDiskSpace(400 * GiB, loads, { shards: [1, 2], voters, members: voters, ring });
  };
  check(1, 300, 300);
  check(1, null, null);
  assert.throws(() => check(200, 200, 300), { code: "disk_full" });
  assert.throws(() => check(1, 300), { code: "disk_full" });
  diskId = "shared";
  check(700, 700, 700);
  assert.throws(() => check(500, 500, 500), { code: "disk_full" });
});
