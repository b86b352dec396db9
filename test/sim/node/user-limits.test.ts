import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { nodeItself } from "../../../server/base/api/principal.ts";
import { type AccessChange, adminRole } from "../../../storage/access/access.ts";
import { make } from "../../support/shard-harness.ts";
import { withCall } from "./calls.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

test("a flood gets its limit, and only the writes that succeed are stored", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  const isReady = () => cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
  await cluster.until(isReady, 30_000);
  const changes: AccessChange[] = [
    { type: "put_user", name: "shop", roles: [adminRole] },
    { type: "create_token", user: "shop", hash: new Uint8Array(32), expiresAtMs: null },
    { type: "set_limit", user: "shop", operations: 10, bytes: null },
  ];
  for (const change of changes) {
    await cluster.run("n1", ({ access }) => access.change(nodeItself, change), 5000);
  }
  await cluster.pass(1000);
  const never = new AbortController().signal;
  const keys = Array.from({ length: 200 }, (_, at) => Buffer.from(`${at}`));
  const outcomes = await cluster.run(
    "n2",
    (node) => {
      const principal = node.access.certified("shop") ?? assert.fail();
      const { deadlineMs, requestId } = cluster.context("n2");
      const context = { requestId, principal, deadlineMs };
      const writes = keys.map((key) =>
        withCall(node, context, never, (call) =>
          node.keyspace.execute(make.put(String(key), "v"), call),
        ),
      );
      return Promise.allSettled(writes);
    },
    60_000,
  );
  const written = keys.filter((_, at) => outcomes[at]?.status === "fulfilled").map(String);
  const page = await cluster.run(
    "n3",
    (node) =>
      withCall(node, { ...cluster.context("n3"), principal: nodeItself }, never, (call) =>
        Promise.all(
          keys.map((key) =>
            node.keyspace.query({ type: "get", key }, { type: "linearizable" }, call),
          ),
        ),
      ),
    5000,
  );
  assert.deepEqual(
    page.flatMap(({ value }, at) => (value.record ? [`${at}`] : [])),
    written,
  );
  // The bucket has one second of tokens, and refills while the calls wait for a second.
  assert.ok(written.length >= 19 && written.length <= 20, `${written.length}`);
  const loads = await cluster.run("n1", (node) => node.loads.all("usage"), 5000);
  const totals = [...loads.values()].flatMap((load) => load?.usage?.map((it) => it.total) ?? []);
  assert.partialDeepStrictEqual(totals, [{ operations: written.length, limited: 190 }]);
});
