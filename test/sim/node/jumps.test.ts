import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { restoredRevision } from "../../../storage/backup/records/namespace-records.ts";
import { bareShards, Operator } from "../recovery/operator.ts";
import { arrange, doomed, lose, on, recover } from "./going-back.ts";
import { todayMs } from "./machine.ts";
import { place } from "./moving.ts";
import { names, recordOf, requestOf, restoreAll } from "./restore-requests.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { startReady } from "./transaction-operations.ts";

const one = ShardId(1);
const hourMs = 3_600_000;
const all = ["n1", "n2", "n3", "n4", "n5"];

function setClocks(cluster: ScriptedCluster, ms: number, nodes: readonly string[] = all): void {
  nodes.forEach((name) => (cluster.machine(name).startOfTimeMs = ms));
}

async function start(): Promise<ScriptedCluster> {
  const cluster = await startReady(5, { shards: 1, replaceAfterMs: 3_600_000 });
  setClocks(cluster, todayMs);
  return cluster;
}

async function tokenOf(cluster: ScriptedCluster, via: string, name: string): Promise<number> {
  return (await new Operator(cluster).lock(via, name, name)) ?? assert.fail("no token");
}

function revisionOf(cluster: ScriptedCluster, name: string): Promise<number> {
  return on(cluster, "n2", async ({ namespaces }, context) => {
    const call = { step: () => context, timeoutMs: 10_000, isOpen: true };
    return (await (await namespaces.open(name, call)).status(true, call)).revision;
  });
}

/** From now on, the survivors hear nothing from the doomed nodes, not even a revision. */
function deafen(cluster: ScriptedCluster): void {
  for (const name of ["n1", "n2", "n3"]) {
    const { multiRaft } = cluster.node(name);
    const onFrame = multiRaft.inbox.onFrame.bind(multiRaft.inbox);
    multiRaft.inbox.onFrame = (from, frame) =>
      doomed.includes(from) ? undefined : onFrame(from, frame);
  }
}

for (const [clock, ms] of Object.entries({ right: todayMs, unset: 0, absurd: 1e14 })) {
  test(`tokens pass a restore that no survivor knows, if one clock is ${clock}`, async () => {
    const cluster = await start();
    await arrange(cluster, [metaShard, one]);
    deafen(cluster);
    // The backup is of a cluster that was itself restored a minute ago.
    await restoreAll(cluster, "n4", requestOf("r", [], 1000 * (todayMs - 60_000)));
    const before = await tokenOf(cluster, "n4", "before");
    setClocks(cluster, ms, ["n2"]);
    await recover(cluster, await lose(cluster));
    const after = await tokenOf(cluster, "n2", "after");
    assert.ok(after > before && after < 1000 * (todayMs + hourMs), `${after} follows ${before}`);
  });
}

test("a restored namespace that starts empty continues below the next restore", async () => {
  const cluster = await start();
  const revision = restoredRevision(90, todayMs);
  const settings = { name: "shop", quotaBytes: 50_000_000, historyMs: 0 };
  const records = [{ type: "namespace", ...settings, revision, keys: 0 }] as const;
  const shard = await on(cluster, "n4", async ({ restorer }, context) => {
    const load = { run: null, shard: 0, records };
    const id = (await restorer.loadNamespace({ ...load, step: "begin" }, context)) ?? 0;
    await restorer.loadNamespace({ ...load, step: "end", shard: id }, context);
    return ShardId(id);
  });
  await arrange(cluster, []);
  await place(cluster, shard, doomed);
  await cluster.until(() => cluster.node("n1").multiRaft.replica(shard) === null, 5000);
  const plan = await lose(cluster);
  assert.deepEqual(bareShards(plan), [shard]);
  await recover(cluster, plan);
  const after = await revisionOf(cluster, "shop");
  assert.ok(after > revision, `${after} follows ${revision}`);
  assert.ok(restoredRevision(revision, cluster.node("n2").env.wallClock() + 1000) > after);
});

test("a recovery and a restore continue above the operator's minimum", async () => {
  const cluster = await start();
  const head = {
    type: "namespace",
    name: "shop",
    quotaBytes: 50_000_000,
    historyMs: 0,
    revision: 5,
    keys: 0,
  } as const;
  const request = { ...requestOf("r", [head]), minRevision: 3e15 };
  const shard = await on(cluster, "n4", async ({ restorer }, context) => {
    await restorer.begin(request, context);
    return restorer.loadNamespace({ step: "begin", run: "r", shard: 0, records: [head] }, context);
  });
  await restoreAll(cluster, "n4", request);
  assert.ok((await tokenOf(cluster, "n4", "restored")) > 3e15);
  assert.ok((await revisionOf(cluster, "shop")) >= 3e15);
  await arrange(cluster, [one, ShardId(shard ?? 0)]);
  const { id } = await lose(cluster);
  const operator = new Operator(cluster);
  assert.ok(!((await operator.apply("n2", id, [], { minRevision: 4e15 })) instanceof ServiceError));
  assert.ok((await tokenOf(cluster, "n2", "recovered")) > 4e15);
  assert.ok((await revisionOf(cluster, "shop")) >= 4e15);
  assert.match(String(await operator.apply("n2", id, [], { minRevision: 4.1e15 })), /too late/);
});

test("a restore opens at the time of its end, like a standby that has waited", async () => {
  const cluster = await start();
  await on(cluster, "n4", async ({ restorer }, context) => {
    await restorer.begin(requestOf("r"), context);
    await restorer.load("r", names.map(recordOf), context);
  });
  setClocks(cluster, todayMs + hourMs);
  await on(cluster, "n4", ({ restorer }, context) => restorer.finish(requestOf("r"), context));
  assert.ok((await tokenOf(cluster, "n4", "a")) > 1000 * (todayMs + hourMs));
});
