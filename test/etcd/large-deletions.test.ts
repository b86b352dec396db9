import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { startFlotilla } from "../ecosystem/support/servers.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const count = 100_000;
const base64 = (text: string): string => Buffer.from(text).toString("base64");
const range = { key: base64("old/"), range_end: base64("old0") };

test("three nodes delete 100,000 keys at one revision, and serve another shard meanwhile", async (t) => {
  const { cluster, endpoints } = await startFlotilla(t, 3, 3, ["--request-timeout-ms=60000"]);
  const url = cluster.nodes[0]?.url ?? assert.fail();
  await eventually("the newest feature level", limits.settleMs, async () => {
    const text = await (await fetch(`${url}/v1/cluster`)).text();
    return text.includes(`"feature_level":${newestFeatureLevel}`) || null;
  });
  const post = async (method: string, message: object) => {
    const sent = { method: "POST", body: JSON.stringify(message) };
    const answer = await fetch(`http://${endpoints[0]}/v3/kv/${method}`, sent);
    const text = await answer.text();
    assert.equal(answer.status, 200, text);
    return JSON.parse(text) as { header: { revision: string }; deleted?: string; count?: string };
  };
  let filled = 0;
  const fill = async (): Promise<void> => {
    while (filled < count) {
      const puts = Array.from({ length: 125 }, () => ({ key: base64(`old/${filled++}`) }));
      await post("txn", { success: puts.map((put) => ({ request_put: put })) });
    }
  };
  await Promise.all(Array.from({ length: 8 }, fill));
  const before = await post("range", { ...range, count_only: true });
  assert.equal(before.count, String(count));

  const waits: number[] = [];
  const done = new AbortController();
  const probing = (async () => {
    while (!done.signal.aborted) {
      const sentMs = performance.now();
      const answer = await fetch(`${url}/v1/kv/probe`, { method: "PUT", body: "x" });
      assert.ok(answer.ok, await answer.text());
      waits.push(performance.now() - sentMs);
    }
  })();
  const startedMs = performance.now();
  const { deleted, header } = await post("deleterange", range).finally(() => done.abort());
  const tookMs = performance.now() - startedMs;
  await probing;
  assert.deepEqual([deleted, header.revision], [`${count}`, `${+before.header.revision + 1}`]);
  assert.equal((await post("range", { ...range, count_only: true })).count, undefined);
  // A deletion in one log entry would let only a few writes pass.
  assert.ok(waits.length > 20, `${waits.length} writes`);
  const longest = `the longest took ${Math.round(Math.max(...waits))} ms`;
  t.diagnostic(`${Math.round(tookMs)} ms; of ${waits.length} writes of another shard, ${longest}`);
});
