// The source of a switchover, while it is closed for writes.
import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, ShardId } from "../../../cluster/types.ts";
import type { ClosureRequest } from "../../../server/base/api/restores.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Namespace } from "../../../server/data/keyspace/namespace-service.ts";
import { withCall } from "../node/calls.ts";
import { continuous, takeBase } from "./continuous.ts";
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

const one = ShardId(1);
const two = ShardId(2);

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

const create = (cluster: ScriptedCluster) =>
  on(cluster, "n1", ({ reconfigurations }) => reconfigurations.namespaces.put("shop", {}));
const inShop = <T>(cluster: ScriptedCluster, work: (it: Namespace, call: Call) => Promise<T>) =>
  on(cluster, "n1", (node, context) =>
    withCall(node, context, new AbortController().signal, async (call) =>
      work(await node.namespaces.open("shop", call), call),
    ),
  );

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
  await create(cluster);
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

test("a closed cluster renews no lease, because its successor may give the lock away", async () => {
  const cluster = await startReady(3, { shards: 1 });
  await create(cluster);
  await inShop(cluster, (it, call) => it.grant(1n, 2, call));
  const renew = () => inShop(cluster, (it, call) => it.renew(1n, call));
  await step(cluster, "close");
  await assert.rejects(renew(), { reason: "writes_closed" });
  await cluster.pass(4000);
  await step(cluster, "undo").then(() => step(cluster, "open"));
  await cluster.pass(1000);
  assert.equal((await renew()).ttlSeconds, 2);
});

test("a node that lags closes a namespace which has opened just before", async () => {
  const cluster = await startReady(3, { shards: 1 });
  const isFollower = (name: string) =>
    cluster.node(name).multiRaft.replica(metaShard)?.raft.isLeader === false;
  const name = ["n2", "n3"].find(isFollower) ?? "";
  const { meta, multiRaft } = cluster.node(name);
  const { propose } = meta;
  const onFrame = multiRaft.inbox.onFrame.bind(multiRaft.inbox);
  const slowly: typeof propose = async (command) => {
    Object.assign(meta, { propose });
    multiRaft.inbox.onFrame = (from, frame) => {
      const lags = cluster.nodes.some((node) =>
        node.meta.map?.shards.some((it) => it.namespace?.isOpen && it.namespace.name === "shop"),
      );
      const messages = frame.messages.filter((it) => !lags || it.shard !== metaShard);
      onFrame(from, { ...frame, messages });
    };
    const { deadlineMs } = cluster.context("n1");
    const made = cluster.node("n1").reconfigurations.namespaces.put("shop", {}, deadlineMs + 5000);
    return made.then(() => propose(command)).finally(() => (multiRaft.inbox.onFrame = onFrame));
  };
  Object.assign(meta, { propose: slowly });
  const close = { action: "close", standbyId: "b", number: 0 } as const;
  await on(cluster, name, ({ restorer }, context) => restorer.changeClosure(close, context));
  const granted = inShop(cluster, (it, call) => it.grant(1n, 2, call));
  await assert.rejects(granted, { reason: "writes_closed" });
});

test("a shard that a recovery takes back to before an undo takes writes", async () => {
  const cluster = await startReady(5, { shards: 2, replaceAfterMs: 3_600_000 });
  await arrange(cluster, [one]);
  await step(cluster, "close");
  await cluster.pass(300);
  freeze(cluster, [one]);
  await on(cluster, "n4", async ({ restorer }, context) => {
    await restorer.changeClosure({ action: "undo", standbyId: "b", number: 1 }, context);
    await restorer.changeClosure({ action: "open", standbyId: "b", number: 1 }, context);
  });
  await recover(cluster, await lose(cluster));
  await cluster.pass(3000);
  assert.equal(await put(cluster, namesOn(cluster, one, 1)), "transaction");
});

test("a record that a recovery takes back to before an undo names no old segment", async () => {
  const cluster = await startReady(5, { shards: 2, replaceAfterMs: 3_600_000, ...continuous });
  await takeBase(cluster);
  await arrange(cluster, [metaShard]);
  await step(cluster, "close");
  await cluster.until(() => Boolean(cluster.node("n1").meta.closure?.final), 3000);
  const old = cluster.node("n1").meta.closure?.final;
  freeze(cluster, [metaShard]);
  const keys = namesOn(cluster, one, 1);
  await on(cluster, "n4", async ({ restorer }, context) => {
    await restorer.changeClosure({ action: "undo", standbyId: "b", number: 1 }, context);
    await restorer.changeClosure({ action: "open", standbyId: "b", number: 1 }, context);
    await transact(cluster, "n4", [write("put", keys[0] ?? "", "1")]);
  });
  await recover(cluster, await lose(cluster));
  assert.ok(has(cluster, keys[0] ?? ""));
  assert.notDeepEqual((await step(cluster, "close")).final, old);
});

const startFive = () => startReady(5, { shards: 2, replaceAfterMs: 3_600_000 });
/** Makes steps on a node that sees them although the survivors are frozen. */
const unseen = (
  cluster: ScriptedCluster,
  standbyId: string,
  ...actions: ClosureRequest["action"][]
) =>
  on(cluster, "n4", async ({ restorer }, context) => {
    for (const action of actions) {
      const number = (await restorer.readClosure())?.number ?? 0;
      await restorer.changeClosure({ action, standbyId, number }, context);
    }
  });

/** Asserts that a key is refused until the closing for the standby `b` is undone. */
async function assertClosedUntilUndo(cluster: ScriptedCluster, number: number): Promise<void> {
  const keys = namesOn(cluster, one, 1);
  assert.equal(await put(cluster, keys), "writes_closed");
  await cluster.pass(3000);
  assert.equal(await put(cluster, keys), "writes_closed");
  await step(cluster, "undo", number).then(() => step(cluster, "open", number));
  assert.equal(await put(cluster, pairOf(cluster)), "transaction");
}

test("shard 0 starts again with a closing that only another shard knows", async () => {
  const cluster = await startFive();
  await arrange(cluster, [metaShard, one]);
  freeze(cluster, [metaShard, one]);
  await unseen(cluster, "b", "close");
  const plan = await lose(cluster);
  // No later step may be needed, because a client could come before it.
  cluster.nodes.forEach(({ restorer }) =>
    Object.assign(restorer.closures, { settle: async () => {} }),
  );
  await recover(cluster, plan);
  await assertClosedUntilUndo(cluster, 1);
});

test("shard 0 does not take a later closing for the one that it has undone", async () => {
  const cluster = await startFive();
  await arrange(cluster, [metaShard, one]);
  await unseen(cluster, "a", "close");
  await cluster.pass(300);
  freeze(cluster, [one]);
  await unseen(cluster, "a", "undo", "open");
  await cluster.pass(300);
  freeze(cluster, [metaShard]);
  await unseen(cluster, "b", "close");
  await recover(cluster, await lose(cluster));
  await assertClosedUntilUndo(cluster, 2);
});

test("shard 0 adopts a closing that only a namespace knows", async () => {
  const cluster = await startFive();
  await create(cluster);
  await arrange(cluster, [metaShard, one, two]);
  freeze(cluster, [metaShard, one, two]);
  await unseen(cluster, "b", "close");
  await recover(cluster, await lose(cluster));
  await assertClosedUntilUndo(cluster, 1);
});

test("shard 0 adopts a closing that a survivor has stored, but not applied", async () => {
  const cluster = await startFive();
  await arrange(cluster, [metaShard, one, two]);
  freeze(cluster, [metaShard, one]);
  const { multiRaft } = cluster.node("n1");
  const onFrame = multiRaft.inbox.onFrame.bind(multiRaft.inbox);
  const commitIndex = multiRaft.replica(two)?.raft.commitIndex;
  multiRaft.inbox.onFrame = (from, frame) => {
    const messages = frame.messages.map((it) =>
      it.shard === two && "commit" in it.message
        ? { ...it, message: { ...it.message, commit: commitIndex } }
        : it,
    );
    onFrame(from, { ...frame, messages });
  };
  await unseen(cluster, "b", "close");
  const plan = await lose(cluster);
  multiRaft.inbox.onFrame = onFrame;
  assert.equal(multiRaft.replica(two)?.raft.commitIndex, commitIndex);
  await recover(cluster, plan);
  await assertClosedUntilUndo(cluster, 1);
});

test("a closing that shard 0 has missed together with its undo closes nothing", async () => {
  const cluster = await startFive();
  await arrange(cluster, [metaShard, one]);
  freeze(cluster, [metaShard]);
  await unseen(cluster, "b", "close");
  await cluster.pass(300);
  freeze(cluster, [one]);
  await unseen(cluster, "b", "undo", "open");
  await recover(cluster, await lose(cluster));
  await cluster.pass(3000);
  assert.equal(await put(cluster, pairOf(cluster)), "transaction");
});
