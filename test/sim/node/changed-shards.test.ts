import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { RecordReader } from "../../../storage/backup/records/records.ts";
import { bareShards, Operator } from "../recovery/operator.ts";
import { ask, ended, fill, groupOf, jobOf, moveMs, place, start } from "./moving.ts";
import { r1, withReader } from "./readers.ts";
import { newestMap, reshape } from "./reshaping.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { singleItems } from "../../support/watch-items.ts";

const patient = { shards: 2, replaceAfterMs: 3_600_000 };
const first = ShardId(1);
const second = ShardId(2);

async function retire(cluster: ScriptedCluster, shard: ShardId, name = "n1"): Promise<void> {
  const { id } = await reshape(cluster, { type: "remove", shard }, name);
  assert.equal((await ended(cluster, id)).state, "done");
}

for (const call of ["reconfiguration", "cancel"] as const) {
  test(`${call} at a far reader finds the job that another node has just started`, async () => {
    const { cluster } = await withReader(3, {}, 100);
    const { id } = await reshape(cluster, { type: "add", count: 2, request: "a" });
    assert.ok(!cluster.node(r1).meta.reconfigurations.some((job) => job.id === id));
    const job = await ask(cluster, r1, (requests, deadlineMs) => requests[call](id, deadlineMs));
    assert.equal(job.id, id);
    const refusal = await ask(cluster, r1, (requests, deadlineMs) =>
      requests[call](id + 9, deadlineMs).catch((error: ServiceError) => error.code),
    );
    assert.equal(refusal, "no_such_job");
  });
}

test("nobody can choose the leader of a shard that is being born", async () => {
  const cluster = await start(3, patient);
  const { id } = await reshape(cluster, { type: "add", count: 3, request: "a" });
  cluster.machine("n3").end("killed");
  const unborn = () => cluster.node("n1").meta.map?.shards.find(({ bornOn }) => bornOn);
  await cluster.until(() => unborn() !== undefined, moveMs);
  const { id: shard, voters: [node = assert.fail()] = [] } = unborn() ?? assert.fail();
  const refusal = await ask(cluster, "n1", (requests, deadlineMs) =>
    requests.prefer(shard, node, deadlineMs).catch((error: ServiceError) => error.code),
  );
  assert.equal(refusal, "no_such_shard");
  await cluster.machine("n3").start();
  assert.equal((await ended(cluster, id)).state, "done");
});

test("the birth of a shard is not reported as a loss of data", async () => {
  const cluster = await start(3, patient);
  const alarms: string[] = [];
  cluster.onNote = (what) => alarms.push(...(/recover plan/.test(what) ? [what] : []));
  // The nodes look for lost shards once a second, so the births must cover all parts of a second.
  for (let atMs = 0; atMs < 1000; atMs += 50) {
    await cluster.pass(1000 - (cluster.time.now % 1000) + atMs);
    const { id } = await reshape(cluster, { type: "add", count: 3, request: `${atMs}` });
    await cluster.until(() => jobOf(cluster, id).moves.length > 0, moveMs);
    await ask(cluster, "n1", (requests, deadlineMs) => requests.cancel(id, deadlineMs));
    await ended(cluster, id);
  }
  assert.deepEqual(alarms, []);
});

test("a retired shard follows a higher factor, so backups survive the loss of its node", async () => {
  const cluster = await start(3, { ...patient, replicationFactor: 1 });
  await fill(cluster, 10);
  await retire(cluster, second);
  const [lost = assert.fail()] = newestMap(cluster).shards[second]?.voters ?? [];
  await ended(cluster, (await reshape(cluster, { type: "resize", factor: 3 })).id);
  assert.equal(groupOf(cluster, second)?.configuration.voters.length, 3);
  cluster.machine(lost).end("killed");
  await cluster.pass(3000);
  const saved = await new Operator(cluster).backup(lost === "n1" ? "n2" : "n1");
  assert.ok(!(saved instanceof ServiceError), String(saved));
  assert.equal(saved.length, 10);
});

test("a backup does not list a retired shard", async () => {
  const cluster = await start(1, patient);
  await retire(cluster, first);
  const listed = await cluster.run(
    "n1",
    async ({ backups }) => {
      const reader = new RecordReader();
      const records = [];
      for await (const block of backups.take(new AbortController().signal)) {
        records.push(...reader.push(block));
      }
      const [begin] = records;
      return begin?.type === "begin" ? begin.shards.map(({ shard }) => shard) : [];
    },
    moveMs,
  );
  assert.deepEqual(listed, [metaShard, second]);
});

test("a watch has the surviving keys after a recovery has aligned the arcs of its shard", async () => {
  const cluster = await start(5, patient);
  const operator = new Operator(cluster);
  const ids = (text: string) => text.split(" ").map(NodeId);
  await place(cluster, metaShard, ids("n2 n3 n4"));
  await place(cluster, first, ids("n2 n3 n4"));
  await place(cluster, second, ids("n1 n4 n5"));
  await fill(cluster, 20);
  await cluster.pass(2000);
  const own = Array.from({ length: 20 }, (_, at) => `k${at}`).filter(
    (key) => cluster.node("n1").router.shardOf(Buffer.from(key)) === second,
  );
  // The only survivor of the taker sleeps through the move, so the moved keys are lost.
  cluster.machine("n1").end("power");
  await retire(cluster, first, "n2");
  ["n4", "n5"].forEach((name) => cluster.machine(name).end("power"));
  await cluster.machine("n1").start();
  await cluster.pass(5000);

  const items: string[] = [];
  const { loop, node } = cluster.process("n1");
  const filter = { type: "prefix", prefix: new Uint8Array(0) } as const;
  const { signal } = new AbortController();
  const read = async (): Promise<void> => {
    const request = { filter, after: null, initial: true, wantPrevious: false, signal };
    for await (const item of singleItems(node.watches.watch(request))) {
      if (item.type === "reset") {
        items.length = 0;
      } else if (item.type === "change") {
        items.push(Buffer.from(item.event.key).toString());
      }
    }
  };
  loop.enter("io", () => void read());
  const plan = await operator.plan("n2");
  assert.ok(!(plan instanceof ServiceError), String(plan));
  const result = await operator.apply("n2", plan.id, bareShards(plan));
  assert.ok(!(result instanceof ServiceError), String(result));
  await cluster.pass(2000);
  const lost = ["k0", "k1", "k2", "k3", "k4", "k5"].find((key) => !own.includes(key));
  assert.ok(await operator.put("n2", lost ?? assert.fail(), "new"));
  await cluster.pass(2000);
  assert.deepEqual(items.toSorted(), [...own, lost].toSorted());
});
