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
