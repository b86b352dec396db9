import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { Operator } from "../recovery/operator.ts";
import { arrange, freeze, lose, on, recover } from "./going-back.ts";
import { change, ended, fill, leaderOf, moveMs, start } from "./moving.ts";
import { checkFilled, reshape } from "./reshaping.ts";

const old = ShardId(1);
const added = ShardId(2);
const config = { shards: 1, replaceAfterMs: 3_600_000 };

test("a recovery ends although a shard of its plan is deleted meanwhile", async () => {
  const cluster = await start(5, config);
  await arrange(cluster, [old]);
  await change(cluster, { type: "addShards", nodes: [NodeId("n4")] });
  const plan = await lose(cluster);
  const interrupted = on(cluster, "n2", ({ recovery }) =>
    recovery.apply(plan.id ?? "", [added], 0),
  );
  await assert.rejects(interrupted, { code: "outcome_unknown" });
  assert.equal((await change(cluster, { type: "removeShard", id: added })).type, "changed");
  await cluster.pass(200);
  await recover(cluster, plan);
});

test("a node forgets the leader of a deleted shard", async () => {
  const cluster = await start(3, config);
  const { leaders } = cluster.node("n1");
  await change(cluster, { type: "addShards", nodes: [NodeId("n2")] });
  await cluster.until(() => leaders.term(added) > 0, moveMs);
  await change(cluster, { type: "removeShard", id: added });
  // The leader may report itself once more. The next map removes that report, too.
  await cluster.pass(500);
  await change(cluster, { type: "addShards", nodes: [NodeId("n2")] });
  await cluster.pass(500);
  assert.equal(leaders.term(added), 0);
  assert.ok(leaders.term(old) > 0);
});

test("a replica of a shard that the recovered map never had is deleted, because its id is free", async () => {
  const cluster = await start(5, config);
  await arrange(cluster, [metaShard]);
  freeze(cluster, [metaShard]);
  // A node has such a replica if it has lost its newer replica of the meta shard.
  const { multiRaft } = cluster.node("n3");
  const none = { votersOutgoing: [], learners: [], learnersNext: [], autoLeave: false };
  const configuration = { voters: [NodeId("n3")], ...none };
  const plan = await lose(cluster);
  await on(cluster, "n3", async () =>
    multiRaft.hosted.create({ shard: added, configuration, isQuarantined: false, isFirst: true }),
  );
  await recover(cluster, plan);
  await cluster.until(() => multiRaft.replica(added) === null, moveMs);
});

/** Lets the survivors of the meta shard stop just before a new shard gets its keys. */
async function forgetFilling() {
  const cluster = await start(3, config);
  await fill(cluster, 40);
  await cluster.pass(1000);
  const via = leaderOf(cluster, metaShard);
  const [survivor = "", other = ""] = ["n1", "n2", "n3"].filter((name) => name !== via);
  const { multiRaft, meta } = cluster.node(survivor);
  const { raft } = multiRaft.replica(metaShard) ?? assert.fail();
  const step = raft.step.bind(raft);
  const isGrown = () => meta.map?.shards.find(({ id }) => id === added)?.voters.length === 3;
  raft.step = (message) =>
    message.type === "AppendEntries" && isGrown() ? undefined : step(message);
  await ended(cluster, (await reshape(cluster, { type: "add", count: 1, request: "a" }, via)).id);
  await cluster.pass(500);
  [via, other].forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(2000);
  return { cluster, survivor };
}

test("a job keeps a new shard with keys while its recovery is interrupted", async () => {
  const { cluster, survivor } = await forgetFilling();
  const operator = new Operator(cluster);
  const plan = await operator.plan(survivor);
  assert.ok(!(plan instanceof ServiceError), String(plan));
  await on(cluster, survivor, ({ recovery }) =>
    recovery.apply(plan.id ?? "", [], 0).catch(() => {}),
  );
  await cluster.pass(65_000);
  assert.ok(!((await operator.apply(survivor, plan.id)) instanceof ServiceError));
  await checkFilled(cluster, 40, survivor);
});
