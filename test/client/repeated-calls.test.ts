import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { startShell } from "./input/shell.ts";

test("calls on a prefix are applied once for a key of the program", async (context) => {
  const flags = ["--page-items-max=4", "--page-items-default=4"];
  const options = { nodes: 3, shards: 3, replicationFactor: 3, flags };
  const { urls } = await startCluster(context, options);
  await using one = new Flotilla({ endpoints: urls[0] ?? "" });
  await using other = new Flotilla({ endpoints: urls[1] ?? "" });
  const keys = async (prefix: string) =>
    (await Array.fromAsync(one.list({ prefix, keysOnly: true }))).map(({ key }) => key);

  await context.test("enqueue", async () => {
    for (const [at, value] of ["small", new Uint8Array(1_200_000)].entries()) {
      const once = { idempotencyKey: `order-${at}` };
      const added = await Promise.all([one, other].map((it) => it.enqueue("a/", value, once)));
      assert.deepEqual(added, [...(await keys("a/")), ...(await keys("a/"))]);
      await one.deletePrefix("a/");
      assert.equal(await other.enqueue("a/", value, once), added[0]);
      await assert.rejects(one.enqueue("a/", "other", once), { code: "idempotency_mismatch" });
      assert.deepEqual(await keys("a/"), []);
    }
  });

  await context.test("the command enqueue", async () => {
    const { run } = await startShell(context, urls[2] ?? "");
    const command = "flotilla enqueue b/ job --idempotency-key order-17";
    const { code, stdout, stderr } = await run(`${command} && ${command}`);
    assert.equal(code, 0, stderr);
    assert.equal(stdout, `${(await keys("b/")).join()}\n`.repeat(2));
  });

  await context.test("take", async () => {
    await Promise.all([1, 2, 3].map((job) => one.put(`c/${job}`, "job")));
    const once = { idempotencyKey: "take-1", wait: 0 };
    await using first = await one.take("c/", once);
    await using again = await other.take("c/", once);
    assert.deepEqual([again.name, again.token], [first.name, first.token]);
    await again.finish();
    await assert.rejects(other.take("c/", once), { code: "lock_lost" });
  });

  await context.test("deletePrefix", async () => {
    await Promise.all(Array.from({ length: 10 }, (_, at) => one.put(`d/${at}`, "old")));
    assert.equal(await one.deletePrefix("d/", { idempotencyKey: "clear" }), 10);
    await one.put("d/5", "new");
    assert.equal(await other.deletePrefix("d/", { idempotencyKey: "clear" }), 10);
    assert.deepEqual(await keys("d/"), ["d/5"]);
  });
});
