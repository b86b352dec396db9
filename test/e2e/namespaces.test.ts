import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

test("a namespace is created while a node is down, heals, and is deleted", async (context) => {
  const { cluster, urls } = await startCluster(context, { nodes: 3, shards: 1 });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const shows = (node: number, path: string, holds: (text: string) => boolean) =>
    eventually(`${path} of node ${node + 1}: ${String(holds)}`, limits.settleMs, async () => {
      return holds(await (await fetch(`${urls[node]}${path}`)).text()) || null;
    });

  await cluster.kill("n1");
  const { shard, quotaBytes } = await client.namespaces.create("a", { history: "5m" });
  assert.equal(quotaBytes, 2 ** 31);
  const changed = await client.namespaces.create("a", { quotaBytes: 1000 });
  assert.deepEqual([changed.shard, changed.quotaBytes, changed.historyMs], [shard, 1000, 300_000]);
  await assert.rejects(client.namespaces.create("a b"), { code: "bad_request" });
  await assert.rejects(client.cluster.removeShard(shard), /namespace delete a/);
  const tokens = await (await fetch(`${urls[1]}/v1/cluster/tokens`)).text();
  assert.match(tokens, /"shard":1,/);
  assert.ok(!tokens.includes(`"shard":${shard}`));

  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  await shows(0, "/metrics", (text) => text.includes('namespace_quota_bytes{name="a"} 1000'));
  await shows(0, "/v1/cluster", (text) => /"namespace":"a"[^[]*\["n1","n2","n3"\]/.test(text));

  await client.namespaces.create("b");
  assert.equal(await client.namespaces.delete("a"), true);
  for (const node of [0, 1, 2]) {
    await shows(node, "/metrics", (text) => !text.includes(`raft_term{shard="${shard}"}`));
  }
  assert.deepEqual(
    (await client.namespaces.list()).map(({ name }) => name),
    ["b"],
  );

  await Promise.all([cluster.kill("n2"), cluster.kill("n3")]);
  await shows(0, "/readyz?verbose", (text) => text.includes("namespace b: no majority"));
});
