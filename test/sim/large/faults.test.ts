import assert from "node:assert/strict";
import { test } from "node:test";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { bytes, text } from "../node/simulated-door.ts";
import { codeOf, done } from "../transactions/scene.ts";
import { limits, Scene } from "./scene.ts";
import { stepOf, uploadOf, valueOf } from "./values.ts";

const [old, next] = [valueOf("old", 100), valueOf("next", 150)];

test("an uploader that is killed at any step leaves the old or the new value, and no chunk", async () => {
  const scene = await Scene.start(3, 2);
  const seen = new Set<string>();
  // The steps are the beginning, five chunks, a reservation and the commit.
  for (let steps = 1; steps <= 8; steps++) {
    done(await scene.end(scene.upload("n2", uploadOf("k", old))));
    await scene.collected(["k"]);
    const before = scene.applied.length;
    void scene.upload("n1", uploadOf("k", next));
    await scene.cluster.until(() => scene.applied.length >= before + steps, 5000);
    scene.cluster.machine("n1").end("killed");
    const value = (await scene.valueOf("k", "n2")) ?? assert.fail();
    assert.ok(value.equals(old) || value.equals(next));
    seen.add(value.equals(old) ? "old" : "new");
    await scene.restart("n1");
    // The sweep is too slow for this time, so home knows all chunks.
    await scene.collected(["k"], 3 * limits.openMs);
    assert.deepEqual(await scene.valueOf("k"), value);
  }
  assert.deepEqual([...seen], ["old", "new"]);
});

test("the death of another node during an upload or a download causes no error", async () => {
  const scene = await Scene.start(4, 3);
  const value = valueOf("long", 400);
  const slowly = () => scene.cluster.time.pause(5);
  for (const [victim, step] of [
    ["n2", "upload_begin"],
    ["n3", "chunk_put"],
    ["n4", "commit"],
  ] as const) {
    const machine = scene.cluster.machine(victim);
    scene.delayMs = ({ command }) => {
      if (stepOf(command) === step) {
        scene.cluster.time.after(0.2, () => machine.end("killed"));
      }
      return 0;
    };
    const { result } = done(await scene.end(scene.upload("n1", uploadOf(victim, value)))).value;
    assert.deepEqual([result.created, result.version, machine.isUp], [true, 1, false]);
    scene.delayMs = () => 0;
    await scene.restart(victim);
    await scene.cluster.pass(2000);
    const reading = scene.read("n1", victim, { between: slowly });
    await scene.cluster.pass(12);
    machine.end("killed");
    assert.deepEqual(done(await scene.end(reading))?.got, value);
    await scene.restart(victim);
    await scene.cluster.pass(2000);
  }
});

test("chunks that a shard does not confirm hold up no other upload", async () => {
  const scene = await Scene.start(1, 2);
  const isStuck = (key: Uint8Array) => text(key) === "stuck";
  scene.delayMs = ({ command }) =>
    command.type === "chunk_put" && isStuck(command.key) ? 60_000 : 0;
  let hasEnded = false;
  void scene
    .call("n1", (keyspace, call) => {
      call.timeoutMs = 50_000;
      return keyspace.large.upload(uploadOf("stuck", next), call);
    })
    .then(() => (hasEnded = true));
  await scene.cluster.pass(100);
  done(await scene.end(scene.upload("n1", uploadOf("k", old)), 5000));
  assert.deepEqual([await scene.valueOf("k"), hasEnded], [old, false]);
});

test("a commit whose answer is lost has one revision, and keeps its chunks", async () => {
  const scene = await Scene.start(1, 2);
  const { router } = scene.cluster.node("n1");
  const execute = router.execute.bind(router);
  let losses = 0;
  router.execute = async (key, command, ...rest) => {
    const served = await execute(key, command, ...rest);
    if (stepOf(command) === "commit" && losses-- > 0) {
      throw new ServiceError("outcome_unknown", "the answer is lost");
    }
    return served;
  };
  const create = (key: string, value = next) =>
    uploadOf(key, value, { condition: { type: "absent" } });

  // The node itself sends the commit again.
  losses = 2;
  const { value } = done(await scene.end(scene.upload("n1", create("a"))));
  assert.deepEqual([value.result.created, value.replayed], [true, false]);

  // The node gives up and aborts the upload, and the client repeats it.
  losses = Infinity;
  assert.equal(codeOf(await scene.end(scene.upload("n1", create("b"), "i"))), "outcome_unknown");
  losses = 0;
  const again = done(await scene.end(scene.upload("n1", create("b"), "i"))).value;
  const other = await scene.end(scene.upload("n1", create("b", old), "i"));
  assert.deepEqual([again.replayed, codeOf(other)], [true, "idempotency_mismatch"]);
  await scene.collected(["a", "b"], 1000);
  const read = done(await scene.end(scene.read("n1", "b")));
  assert.deepEqual([read?.record.modRevision, read?.got], [again.result.revision, next]);
  assert.deepEqual(await scene.valueOf("a"), next);
});

test("an upload is `outcome_unknown` exactly if its commit may have been applied", async () => {
  const scene = await Scene.start(1, 2);
  const { router } = scene.cluster.node("n1");
  const execute = router.execute.bind(router);
  for (const [step, codes, told] of [
    ["chunk_put", ["outcome_unknown"], "no_leader"],
    ["commit", ["outcome_unknown", "disk_full"], "outcome_unknown"],
  ] as const) {
    let tries = 0;
    router.execute = (key, command, ...rest) =>
      stepOf(command) === step
        ? Promise.reject(new ServiceError(codes[tries++] ?? "outcome_unknown", "planted"))
        : execute(key, command, ...rest);
    assert.equal(codeOf(await scene.end(scene.upload("n1", uploadOf("k", old)), 200_000)), told);
  }
});

test("an upload stays open while its body pauses", async () => {
  const scene = await Scene.start(1, 1);
  const pause = (sent: number) =>
    sent === 46 ? scene.cluster.time.pause(2 * limits.openMs) : null;
  done(await scene.end(scene.upload("n1", uploadOf("k", old, {}, pause))));
  assert.deepEqual(await scene.valueOf("k"), old);
});

test("of a commit and the expiry of its upload, exactly one wins", async () => {
  const scene = await Scene.start(1, 2, { reservedChunks: 8 });
  for (const [commitMs, expiryMs, code, value] of [
    [4000, 2000, "ok", next],
    [4000, 0, "upload_expired", null],
  ] as const) {
    const key = `k${code}`;
    const delays: Record<string, number> = { commit: commitMs, upload_expire: expiryMs };
    scene.delayMs = ({ command }) =>
      command.type === "upload_keep" ? null : (delays[stepOf(command) ?? ""] ?? 0);
    const expiries = scene.named("upload_expire").length;
    assert.equal(codeOf(await scene.end(scene.upload("n1", uploadOf(key, next), "i"))), code);
    await scene.cluster.until(() => scene.named("upload_expire").length > expiries, 5000);
    await scene.collected(["kok"]);
    assert.deepEqual(await scene.valueOf(key), value);
  }
  // The refusal is not kept as the answer to the Idempotency-Key.
  scene.delayMs = () => 0;
  done(await scene.end(scene.upload("n1", uploadOf("kupload_expired", next), "i")));
});

test("a read that outlasts an overwrite by ten minutes gets the old bytes", async () => {
  const scene = await Scene.start(1, 1, { retiredMs: 30_000, collectMs: 1000 });
  const long = valueOf("long", 12 * limits.chunkBytes);
  done(await scene.end(scene.upload("n1", uploadOf("k", long))));
  const startedMs = scene.cluster.time.now;
  const reading = scene.read("n1", "k", { between: () => scene.cluster.time.pause(51_000) });
  await scene.cluster.pass(10);
  done(await scene.end(scene.upload("n1", uploadOf("k", next))));
  const { record, got } = done(await scene.end(reading, 700_000)) ?? assert.fail();
  assert.deepEqual(got, long);
  assert.ok(scene.cluster.time.now - startedMs > 600_000);

  await scene.collected(["k"], 35_000);
  const request = { key: bytes("k"), large: record.large ?? assert.fail(), start: 0, end: 1 };
  const late = scene.call("n1", (keyspace, call) => keyspace.large.download(request, call).next());
  assert.equal(codeOf(await scene.end(late)), "value_replaced");
});

test("the sweep removes a chunk that arrives after its collection, and no other", async () => {
  const scene = await Scene.start(1, 2, { sweepMs: 5000 });
  done(await scene.end(scene.upload("n1", uploadOf("k", old))));
  const late = scene.named("chunk_put")[1] ?? assert.fail();
  done(await scene.end(scene.upload("n1", uploadOf("k", next))));
  await scene.collected(["k"]);
  assert.ok(scene.steps.repeat(late));
  await assert.rejects(scene.collected(["k"], 0), /has the chunk/);
  await scene.collected(["k"], 11_000);
  assert.deepEqual(await scene.valueOf("k"), next);
});

test("a broken body, a wrong digest and a full disk leave the old value, and no chunk", async () => {
  const scene = await Scene.start(1, 2);
  const machine = scene.cluster.machine("n1");
  done(await scene.end(scene.upload("n1", uploadOf("k", old))));
  const broken = uploadOf("k", next, {}, (sent) =>
    sent > 100 ? Promise.reject(new ServiceError("request_timeout", "")) : null,
  );
  const filling = uploadOf("k", next, {}, (sent) => {
    machine.space = sent > 60 ? "low" : "ok";
    return scene.cluster.time.pause(200);
  });
  for (const [request, code] of [
    [broken, "request_timeout"],
    [{ ...uploadOf("k", next), expectedSha256: () => new Uint8Array(32) }, "digest_mismatch"],
    [{ ...uploadOf("k", next), announcedBytes: 151 }, "bad_request"],
    [filling, "disk_full"],
  ] as const) {
    const chunks = scene.named("chunk_put").length;
    assert.equal(codeOf(await scene.end(scene.upload("n1", request))), code);
    assert.ok(scene.named("chunk_put").length > chunks);
    await scene.collected(["k"], limits.openMs / 4);
    assert.deepEqual(await scene.valueOf("k"), old);
  }
  // A full disk lets a deletion free space.
  await scene.execute({
    type: "delete",
    key: bytes("k"),
    condition: null,
    fence: null,
    wantPrevious: false,
  });
  await scene.collected([]);
});

test("a value that has lost a chunk fails reads and backups, and can be replaced", async () => {
  const scene = await Scene.start(1, 2);
  done(await scene.end(scene.upload("n1", uploadOf("k", old))));
  const { command } = scene.named("chunk_put")[2] ?? assert.fail();
  assert.ok(command.type === "chunk_put");
  const { collector } = scene.cluster.node("n1");
  await scene.end(collector.cleanup.send({ ...command, type: "chunk_delete" }));
  assert.equal(codeOf(await scene.end(scene.read("n1", "k"))), "value_incomplete");
  const backUp = () => scene.end(scene.backUp());
  assert.match(String(await backUp()), /have lost a part: "k"/);
  done(await scene.end(scene.upload("n1", uploadOf("k", old))));
  done(await backUp());
  await scene.collected(["k"]);
});
