import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, ShardId } from "../../../cluster/types.ts";
import { ask, checkGroups, ended, fill, groupOf, jobOf, moveMs, start } from "./moving.ts";
import { checkFilled, newestMap, reshape } from "./reshaping.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

const patient = { shards: 3, replaceAfterMs: 600_000 };

async function resize(cluster: ScriptedCluster, factor: number): Promise<void> {
  const { id } = await reshape(cluster, { type: "resize", factor }, "n3");
  assert.equal((await ended(cluster, id)).state, "done");
  checkGroups(cluster, factor);
}

test("the factor goes up and down, also to even numbers, and every key stays", async () => {
  const cluster = await start(5, { ...patient, replicationFactor: 1 });
  await fill(cluster, 60);
  for (const factor of [3, 5, 3, 4, 2, 1]) {
    await resize(cluster, factor);
    await checkFilled(cluster, 60);
  }
  const replicas = () => cluster.nodes.reduce((sum, node) => sum + node.multiRaft.replicaCount, 0);
  await cluster.until(() => replicas() === 5 + 3, moveMs);
});

test("five voters shrink to three while two nodes are dead: the live three remain", async () => {
  const cluster = await start(5, { ...patient, replicationFactor: 5 });
  await fill(cluster, 30);
  ["n2", "n4"].forEach((name) => cluster.machine(name).end("killed"));
  await cluster.pass(5000);
  await resize(cluster, 3);
  for (const { id } of newestMap(cluster).shards) {
    assert.deepEqual(groupOf(cluster, id)?.configuration.voters, ["n1", "n3", "n5"]);
  }
  cluster.machine("n5").end("killed");
  await checkFilled(cluster, 30);
});

test("a shrinking group chooses again if the voter that should stay dies", async () => {
  const cluster = await start(3, { ...patient, replicationFactor: 3 });
  await fill(cluster, 30);
  const { id } = await reshape(cluster, { type: "resize", factor: 1 });
  await cluster.until(() => jobOf(cluster, id).moves.length > 0, moveMs);
  assert.ok(jobOf(cluster, id).moves.some(({ from }) => !from.some((node) => node === "n3")));
  cluster.machine("n3").end("killed");
  assert.equal((await ended(cluster, id)).state, "done");
  await checkFilled(cluster, 30);
});

test("a resize names the node that it waits for, and cancelling restores the factor", async () => {
  const cluster = await start(5, { ...patient, replicationFactor: 3 });
  cluster.machine("n5").end("killed");
  await cluster.pass(3000);
  const waiting = await reshape(cluster, { type: "resize", factor: 5 });
  await cluster.until(() => /n5 is down/.test(jobOf(cluster, waiting.id).waiting ?? ""), moveMs);
  await cluster.machine("n5").start();
  await cluster.until(
    () => jobOf(cluster, waiting.id).moves.some((move) => move.state === "done"),
    moveMs,
  );
  await ask(cluster, "n1", (requests, deadlineMs) => requests.cancel(waiting.id, deadlineMs));
  assert.equal((await ended(cluster, waiting.id)).state, "cancelled");
  assert.equal(newestMap(cluster).replicationFactor, 3);
  checkGroups(cluster, 3);
  assert.equal(groupOf(cluster, metaShard)?.configuration.voters.length, 5);
  assert.equal(groupOf(cluster, ShardId(1))?.configuration.voters.length, 3);
});
