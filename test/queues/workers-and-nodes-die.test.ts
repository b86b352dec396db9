// Runs alone, because its workers use all processors.
import assert from "node:assert/strict";
import { test } from "node:test";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { runTrial } from "./trial.ts";

test("each job is finished exactly once although nodes and workers are killed", async (context) => {
  const { cluster, lines } = await startCluster(context, { shards: 2 });
  const options = {
    workers: 3,
    jobs: 300,
    nodeKills: 2,
    workerKills: 3,
    patienceMs: limits.settleMs,
  };
  const { wrong, ...counts } = await runTrial(cluster, options).catch((error: unknown) => {
    context.diagnostic(lines.slice(-60).join("\n"));
    throw error;
  });
  context.diagnostic(JSON.stringify(counts));
  assert.deepEqual(wrong, []);
  assert.ok(counts.killedNodes > 0 && counts.killedWorkers > 0);
});
