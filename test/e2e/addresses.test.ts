import assert from "node:assert/strict";
import { test } from "node:test";
import { getJson } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

test("a cluster whose addresses have all changed comes back and records the new ones", async (context) => {
  const before = await startCluster(context, { shards: 2 });
  const [old] = before.urls;
  assert.equal((await fetch(`${old}/v1/kv/k`, { method: "PUT", body: "kept" })).status, 201);
  await before.cluster.stopAll();

  const after = await startCluster(context, { shards: 2, dataDirectory: before.directory });
  const [url] = after.urls;
  assert.equal(await (await fetch(`${url}/v1/kv/k`)).text(), "kept");
  const wanted = after.cluster.nodes.map(({ peer }) => peer);
  assert.notDeepEqual(
    wanted,
    before.cluster.nodes.map(({ peer }) => peer),
  );
  await eventually("the new addresses in the cluster map", limits.stepMs, async () => {
    const { nodes } = await getJson<{ nodes: { peer_address: string }[] }>(`${url}/v1/cluster`);
    return nodes.map((node) => node.peer_address).join() === wanted.join() || null;
  });
  // Stop the second cluster now, because the cleanup of the first cluster removes the directory
  // that both clusters use.
  await after.cluster.stopAll();
});
