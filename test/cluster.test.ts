import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../client/index.ts";
import manifest from "../package.json" with { type: "json" };
import { busiestLeader, clusterSeenBy } from "./support/cluster-view.ts";
import { startCluster } from "./support/cluster.ts";
import { limits } from "./support/limits.ts";

// This is the real cluster of `npm test`. test/e2e has the thorough tests.
test("three real nodes keep every write when their leader is killed", async (context) => {
  const { cluster, urls } = await startCluster(context, { shards: 1 });
  await using client = new Flotilla({ endpoints: urls });
  await client.put("before", "before", { timeout: limits.settleMs });
  const { id: leader } = busiestLeader(await clusterSeenBy(urls[0] ?? ""));
  await cluster.kill(leader);
  await client.put("after", "after", { timeout: limits.settleMs });
  await cluster.restart(leader);
  await cluster.ready(limits.settleMs, [leader]);
  for (const url of urls) {
    for (const key of ["before", "after"]) {
      const answer = await fetch(`${url}/v1/kv/${key}?timeout=30s`);
      assert.equal(await answer.text(), key, url);
    }
  }

  await context.test("and show the version of the package", async () => {
    const read = async (path: string) => (await fetch(`${urls[0]}${path}`)).text();
    assert.equal(JSON.parse(await read("/v1/cluster")).flotilla_version, manifest.version);
    const metric = `flotilla_build_info{version="${manifest.version}"`;
    assert.ok((await read("/metrics")).includes(metric), metric);
  });
});
