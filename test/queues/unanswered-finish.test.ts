import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Flotilla, type FlotillaError, type Job } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { forward, passOn, startProxy } from "../support/proxy.ts";

const finishes: Readonly<
  Record<string, ((job: Job, client: Flotilla) => Promise<unknown>) | null>
> = {
  "the worker": null,
  "`finish`": (job) => job.finish(),
  "`finish` with writes": (job) => job.finish([{ op: "put", key: "result", value: "1" }]),
  "a transaction": (job, client) => client.transaction((transaction) => transaction.finish(job)),
};

test("A job whose deletion has no answer", { concurrency: true }, async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1, shards: 1 });
  await using direct = new Flotilla({ endpoints: urls });
  const runs = Object.entries(finishes).map(([name, finish], at) =>
    context.test(`is reported with an unknown outcome, if ${name} has sent it`, async (each) => {
      const prefix = `q${at}/`;
      await direct.enqueue(prefix, "job");
      let isCutOff = false;
      const url = await startProxy(each, async (incoming, response) => {
        const answer = await forward(urls[0] ?? "", incoming, response);
        return isCutOff ? response.destroy() : passOn(response)(answer);
      });
      await using client = new Flotilla({ endpoints: url, timeout: "3s" });
      const stop = new AbortController();
      const reported: string[] = [];
      const onError = (error: unknown, job?: Job) => {
        if (job !== undefined) {
          const { code, applied } = error as FlotillaError;
          reported.push(`${code} ${applied}`);
          stop.abort();
        }
      };
      await client.work(prefix, { ttl: "3s", signal: stop.signal, onError }, async (job) => {
        isCutOff = true;
        if (finish !== null) {
          const lost = once(job.signal, "abort");
          await assert.rejects(finish(job, client), { applied: "unknown" });
          await lost;
        }
      });
      assert.deepEqual(await Array.fromAsync(direct.jobs(prefix)), []);
      assert.deepEqual(reported, ["lock_lost unknown"]);
    }),
  );
  await Promise.all(runs);
});

test("A worker that ends after such a deletion does not call it undone", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, replicationFactor: 1, shards: 1 });
  await using direct = new Flotilla({ endpoints: urls });

  await context.test("if the job's time runs out during its commit", async (each) => {
    await direct.enqueue("late/", "job");
    const timedOut = Promise.withResolvers<unknown>();
    const url = await startProxy(each, async (incoming, response) => {
      const answer = await forward(urls[0] ?? "", incoming, response);
      await (incoming.url?.startsWith("/v1/txn") && timedOut.promise);
      passOn(response)(answer);
    });
    await using client = new Flotilla({ endpoints: url });
    const working = client.work("late/", { jobTimeout: "1s", onError: () => {} }, (job) => {
      job.signal.addEventListener("abort", timedOut.resolve);
      return client.transaction((transaction) => transaction.finish(job));
    });
    await assert.rejects(working, { code: "job_timeout", applied: "unknown" });
  });

  await context.test("if it is stopped, and its last attempt is refused", async (each) => {
    await direct.enqueue("stopped/", "job");
    const stop = new AbortController();
    let deletions = 0;
    const url = await startProxy(each, async (incoming, response) => {
      const isDeletion = incoming.method === "DELETE" && incoming.url?.startsWith("/v1/queues");
      if (!isDeletion) {
        return passOn(response)(await forward(urls[0] ?? "", incoming, response));
      }
      const code = deletions++ === 0 ? "outcome_unknown" : "no_leader";
      const applied = code === "no_leader" ? "no" : "unknown";
      response.writeHead(503, { "content-type": "application/problem+json" });
      response.end(JSON.stringify({ code, applied, retryable: true, detail: code }));
    });
    await using client = new Flotilla({ endpoints: url, timeout: "1s" });
    const options = { ttl: "1m", signal: stop.signal, onError: () => {} };
    const working = client.work("stopped/", options, async (job) => {
      await assert.rejects(job.finish(), { applied: "unknown" });
      stop.abort();
    });
    await assert.rejects(working, { code: "no_leader", applied: "unknown" });
  });
});
