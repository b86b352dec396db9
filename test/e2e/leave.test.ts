import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { Writers } from "../support/writers.ts";

interface JobView {
  readonly job_id: number;
  readonly kind: string;
  readonly node_id: string | null;
  readonly state: string;
  readonly waiting: string | null;
  readonly moves: readonly { readonly state: string }[];
}

async function ask<T>(method: string, url: string): Promise<T> {
  const response = await fetch(url, { method, signal: AbortSignal.timeout(limits.stepMs) });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${url}: ${response.status} ${text}`);
  return JSON.parse(text) as T;
}

/** Waits until a node reports a finished job that `isIt` accepts. */
async function ended(url: string, isIt: (job: JobView) => boolean): Promise<JobView> {
  const deadlineMs = performance.now() + limits.jobMs;
  for (;;) {
    const { jobs } = await ask<{ jobs: readonly JobView[] }>("GET", `${url}/v1/jobs`);
    const job = jobs.find(isIt);
    if (job !== undefined && job.state !== "running") {
      return job;
    }
    assert.ok(performance.now() < deadlineMs, `no matching job has ended: ${JSON.stringify(jobs)}`);
    await delay(100);
  }
}

test("under load, a node of five is removed without a failed request, and a killed one is replaced", async (context) => {
  const { cluster } = await startCluster(context, {
    nodes: 5,
    flags: ["--replace-after-ms", "3000"],
  });
  const [first] = cluster.nodes;
  const url = first?.url ?? assert.fail();
  const gone = new Set<string>();
  await using writers = new Writers({
    writers: 8,
    keyOf: (writer, count) => `writer-${writer}-${count}`,
    urls: () => cluster.nodes.filter((node) => !gone.has(node.id)).map((node) => node.url),
    pauseMs: 0,
  });

  const drain = await ask<JobView>("POST", `${url}/v1/nodes/n5/drain`);
  const drained = await ended(url, ({ job_id: id }) => id === drain.job_id);
  assert.equal(drained.state, "done");
  assert.ok(drained.moves.length > 0 && drained.moves.every(({ state }) => state === "done"));
  // Clients continue to send requests to n5 during its removal. None of them may fail, because the
  // process of n5 finishes all requests before it ends.
  const removal = await ask<JobView>("DELETE", `${url}/v1/nodes/n5`);
  assert.equal((await ended(url, ({ job_id: id }) => id === removal.job_id)).state, "done");
  gone.add("n5");
  assert.deepEqual(writers.failures, []);

  gone.add("n4");
  await cluster.kill("n4");
  // A node that was slow to connect at the start may have left a cancelled job of the same kind.
  const replaced = await ended(
    url,
    (job) => job.kind === "replace" && job.node_id === "n4" && job.job_id > removal.job_id,
  );
  assert.equal(replaced.state, "done");
  await writers.stop();
  context.diagnostic(
    `${writers.count} writes, longest pause of a client ${Math.round(writers.longestGapMs(0))} ms; ` +
      `${drained.moves.length} replicas left n5, ${replaced.moves.length} were replaced`,
  );
  assert.deepEqual(await writers.lostAt(url), []);
});
