import assert from "node:assert/strict";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { Flotilla } from "../../client/index.ts";
import { clusterSeenBy, getJson } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { Writers } from "../support/writers.ts";

/** Starts a job with a plain request, and follows its events until it is done. */
async function runJob(url: string, method: string, path: string, body?: object): Promise<void> {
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
  for await (const { data } of readEvents(job, accept, AbortSignal.timeout(limits.jobMs))) {
    last = data;
  }
  assert.equal((JSON.parse(last) as { state: string }).state, "done", last);
}

/** Waits until every node knows that the jobs have ended, and shows these data shards. */
async function settled(urls: readonly string[], ids: readonly number[], factor: number) {
  for (const url of urls) {
    await eventually(`the new map on ${url}`, limits.settleMs, async () => {
      const { jobs } = await getJson<{ jobs: { kind: string; state: string }[] }>(`${url}/v1/jobs`);
      const { shards } = await clusterSeenBy(url);
      const areDone = jobs.every(({ kind, state }) => kind === "balance" || state === "done");
      const shape = shards.map(({ shard, voters }) => [shard, voters.length]);
      const wanted = [[0, 3], ...ids.map((id) => [id, factor])];
      return (areDone && isDeepStrictEqual(shape, wanted)) || null;
    });
  }
}

test("shards and the replication factor change under load, without a failed request", async (context) => {
  const { cluster, urls } = await startCluster(context, { nodes: 3, shards: 2 });
  const url = urls[0] ?? assert.fail();
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  // No key is written twice, so a later write cannot hide a lost one.
  const keyOf = (writer: number, count: number) => `writer-${writer}-${count}`;
  const writers = new Writers({ writers: 3, keyOf, urls: () => urls, pauseMs: 10 });
  context.after(() => writers.stop());
  await eventually("keys for every move", limits.settleMs, async () => writers.count >= 50 || null);

  for (const start of [() => client.cluster.addShards(2), () => client.cluster.removeShard(1)]) {
    const job = await client.cluster.waitForJob((await start()).id);
    assert.deepEqual([job.state, job.progress], ["done", 1]);
    assert.ok(job.movedKeyCount > 0);
  }
  await settled(urls, [2, 3, 4], 3);

  await runJob(url, "PUT", "/v1/replication-factor", { replication_factor: 1 });
  await settled(urls, [2, 3, 4], 1);
  await runJob(url, "DELETE", "/v1/shards/2");
  await runJob(url, "PUT", "/v1/replication-factor", { replication_factor: 3 });
  await settled(urls, [3, 4], 3);
  await writers.stop();
  assert.deepEqual([writers.failures, await writers.lostAt(url)], [[], []]);
  await cluster.ready(limits.settleMs);
});
