// `flotilla events` shows what each node has served, once, and names the nodes that it lacks.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { contextsIn, launchFlotilla } from "../support/command.ts";

test("events come from all nodes, also from one that returns", async (context) => {
  const { cluster, urls, directory } = await startCluster(context, { nodes: 3, shards: 1 });
  const deleteThrough = async (node: number, prefix: string) => {
    await fetch(`${urls[node]}/v1/kv/${prefix}key`, { method: "PUT", body: "1" });
    assert.ok((await fetch(`${urls[node]}/v1/kv?prefix=${prefix}`, { method: "DELETE" })).ok);
  };
  // A node tells the others of only twenty deletions in a minute.
  const prefixes = Array.from({ length: 25 }, (_, at) => `second${at}/`);
  await deleteThrough(2, "third/");
  for (const prefix of prefixes) {
    await deleteThrough(1, prefix);
  }
  await cluster.kill("n3");
  const words = ["events", `--endpoints=${urls[0]}`];
  const events = launchFlotilla(context, words, { env: contextsIn(directory) });
  await events.says("The events of n3 are missing");
  await cluster.restart("n3");
  await events.says("n3 answers");
  await deleteThrough(2, "last/");
  await events.says("last/");
  for (const prefix of [...prefixes, "third/", "last/"]) {
    assert.equal(events.said.split(prefix).length - 1, 1, `${prefix} in\n${events.said}`);
  }
});
