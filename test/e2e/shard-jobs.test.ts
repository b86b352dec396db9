import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { readEvents } from "../support/sse.ts";
import { Writers } from "../support/writers.ts";

test("shards and the replication factor change under load, without a failed request", async (context) => {
  const { cluster } = await startCluster(context, { nodes: 3, shards: 2 });
  const urls = cluster.nodes.map(({ url }) => url);
  const url = urls[0] ?? assert.fail();
  const keyOf = (writer: number, count: number) => `writer-${writer}-${count % 100}`;
  const writers = new Writers({ writers: 4, keyOf, urls: () => urls, pauseMs: 2 });
  context.after(() => writers.stop());
  const run = async (method: string, path: string, body?: object): Promise<void> => {
    const json = body && {
      body: JSON.stringify(body),
      headers: { "content-type": "application/json" },
    };
    const answer = await fetch(url + path, { method, ...json });
    const text = await answer.text();
    assert.equal(answer.status, 202, text);
    const job = `${url}/v1/jobs/${(JSON.parse(text) as { job_id: number }).job_id}`;
    const accept = { accept: "text/event-stream" };
    let last = "";
    for await (const { data } of readEvents(job, accept, AbortSignal.timeout(120_000))) {
      last = data;
    }
    assert.equal((JSON.parse(last) as { state: string }).state, "done", last);
  };
  await run("POST", "/v1/shards", { add: 2 });
  await run("PUT", "/v1/replication-factor", { replication_factor: 1 });
  await run("DELETE", "/v1/shards/1");
  await run("PUT", "/v1/replication-factor", { replication_factor: 3 });
  await writers.stop();
  assert.deepEqual([writers.failures, await writers.lostAt(url)], [[], []]);
  const view = (await (await fetch(`${url}/v1/cluster`)).json()) as { shards: { shard: number }[] };
  assert.deepEqual(
    view.shards.map(({ shard }) => shard),
    [0, 2, 3, 4],
  );
  assert.equal((await fetch(`${url}/readyz`)).status, 200);
});
