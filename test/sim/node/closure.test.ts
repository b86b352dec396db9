// The source of a switchover, while it is closed for writes.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import type { ClosureRequest } from "../../../server/base/api/restores.ts";
import { arrange, freeze, lose, on, recover } from "./going-back.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import {
  bytes,
  holdBack,
  namesOn,
  openParts,
  startReady,
  transact,
  write,
} from "./transaction-operations.ts";

const [one, two] = [ShardId(1), ShardId(2)];

const step = (cluster: ScriptedCluster, action: ClosureRequest["action"], number = 1) =>
  on(cluster, "n2", ({ restorer }, context) =>
    restorer.changeClosure({ action, standbyId: "b", number }, context),
  );
const put = (cluster: ScriptedCluster, keys: readonly string[], more = {}) =>
  on(cluster, "n2", () =>
    transact(
      cluster,
      "n2",
      keys.map((key) => write("put", key, "1", more)),
    ),
  );
const pairOf = (cluster: ScriptedCluster) =>
  [one, two].flatMap((shard) => namesOn(cluster, shard, 1));

function has(cluster: ScriptedCluster, key: string): boolean {
  return cluster.nodes.some(({ router, replicas }) =>
    replicas.machine(router.shardOf(bytes(key)))?.get(bytes(key)),
  );
}

test("a closed cluster finishes decided transactions, and lets nothing expire", async () => {
  const cluster = await startReady(3, { shards: 2 });
  const keys = pairOf(cluster);
  await put(cluster, ["mortal"], { ttlMs: 1000 });
  const release = holdBack(cluster, "txn_finish");
  assert.equal(await put(cluster, keys), "transaction");
  await step(cluster, "close");
  release();
  cluster.machine("n1").end("power");
  await cluster.pass(5000);
  assert.ok([...keys, "mortal"].every((key) => has(cluster, key)));
  assert.equal(await put(cluster, keys), "writes_closed");
  await assert.rejects(step(cluster, "open"), { code: "cluster_refuses" });
  await step(cluster, "undo").then(() => step(cluster, "open"));
  assert.equal(await put(cluster, keys), "transaction");
  await cluster.until(() => !has(cluster, "mortal"), 5000);
});

test("a transaction that is prepared when its cluster closes is refused whole", async () => {
  const cluster = await startReady(3, { shards: 2 });
  const keys = pairOf(cluster);
  const release = holdBack(cluster, "txn_decide");
  const answer = await on(cluster, "n2", async ({ restorer }, context) => {
    const sent = transact(
      cluster,
      "n2",
      keys.map((key) => write("put", key, "1")),
    );
    await restorer.changeClosure({ action: "close", standbyId: "b", number: 0 }, context);
    assert.ok(openParts(cluster) > 0);
    release();
    return sent;
  });
  assert.equal(answer, "writes_closed");
  await cluster.until(() => openParts(cluster) === 0, 5000);
  assert.ok(!keys.some((key) => has(cluster, key)));
});

test("a shard that a recovery takes back to before its closing takes no write", async () => {
  const cluster = await startReady(5, { shards: 2, replaceAfterMs: 3_600_000 });
  await arrange(cluster, [one]);
  freeze(cluster, [one]);
  const close = { action: "close", standbyId: "b", number: 0 } as const;
  await on(cluster, "n4", ({ restorer }, context) => restorer.changeClosure(close, context));
  await recover(cluster, await lose(cluster));
  const keys = namesOn(cluster, one, 1);
  assert.equal(await put(cluster, keys), "writes_closed");
  await step(cluster, "undo").then(() => step(cluster, "open"));
  assert.equal(await put(cluster, keys), "transaction");
});
