import assert from "node:assert/strict";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { clusterSeenBy, getJson, keyOfEachShard } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

/**
 * Warnings that can be true, with the time that a step must have taken before a node may log them.
 * So a slow machine does not fail the test.
 */
const allowed = [
  ["this process was paused", 0],
  ["have no leader yet", 10_000],
  ["shards have no majority because nodes are away", 10_000],
  ["while shard 0 has no majority", 10_000],
  ["still no connection to a node", 30_000],
  ["snapshot transfer failed", 60_000],
  ["refused", 60_000],
  ["could not be admitted yet", 60_000],
] as const;

test("routine operations log no warning and no stack trace", async (context) => {
  const lines: string[] = [];
  const wrong: string[] = [];
  const times = { step: performance.now(), previous: performance.now() };
  const { cluster, directory, urls } = await startCluster(context, {
    // Short logs make leaders send snapshots, as they do in a cluster with real data.
    flags: [
      "--memory-budget=512MiB",
      "--log-disk-bytes=0",
      `--request-timeout-ms=${limits.settleMs}`,
    ],
    onExit: (id, how) => lines.push(`${id} ended: ${how}`),
    onLine: (id, line) => {
      lines.push(`${id} | ${line}`);
      // A delay can begin in one step and cause a warning in the next.
      const tookMs = performance.now() - times.previous;
      const isTrue = allowed.some(([text, ms]) => line.includes(text) && tookMs >= ms);
      if (!/^\S+ INFO /.test(line) && !(isTrue && /^\S+ WARN /.test(line))) {
        wrong.push(`${id} | ${line}`);
      }
    },
  });
  const [url = ""] = urls;
  const step = (name: string): void => {
    Object.assign(times, { previous: times.step, step: performance.now() });
    lines.push(`--- ${name}`);
  };
  const send = async (method: string, path: string, body?: Uint8Array) => {
    const answer = await fetch(url + path, { method, ...(body && { body }) });
    assert.ok(answer.ok, `${method} ${path}: ${await answer.text()}`);
  };
  const settled = (what: string, nodes: number, kind: string | null = null) =>
    eventually(`the end of ${what}`, limits.jobMs, async () => {
      const { jobs } = await getJson<{ jobs: { kind: string; state: string }[] }>(`${url}/v1/jobs`);
      const hasBegun = kind === null || jobs.some((job) => job.kind === kind);
      if (!hasBegun || jobs.some(({ state }) => state === "running")) {
        throw new Error(JSON.stringify(jobs));
      }
      for (const node of cluster.nodes.slice(0, nodes)) {
        if (unsettled.test(await (await fetch(`${node.url}/metrics`)).text())) {
          return null;
        }
      }
      return (await clusterSeenBy(url)).nodes.length === nodes || null;
    });
  for (const key of (await keyOfEachShard(url)).values()) {
    for (let round = 0; round < 3; round++) {
      await send("PUT", `/v1/kv/${key}`, new Uint8Array(500_000));
    }
  }

  for (const { id } of cluster.nodes) {
    step(`restart ${id}`);
    await cluster.restart(id);
    await cluster.ready(limits.settleMs);
  }
  await settled("the restart", 3);

  step("replace a disk");
  await cluster.stop("n3");
  // Two leaders offer more snapshots at a time than one node accepts.
  for (let shard = 1; shard <= 8; shard++) {
    await send("POST", `/v1/shards/${shard}/transfer?to=n${1 + (shard % 2)}`);
  }
  await rm(join(directory, "n3"), { recursive: true });
  await cluster.restart("n3");
  await cluster.ready(limits.settleMs);
  await settled("the replacement", 3);
  const metrics = await (await fetch(`${urls[2]}/metrics`)).text();
  assert.match(metrics, /^flotilla_snapshots_total\{op="receive"\} [1-9]/m);

  step("join");
  const added = await cluster.add();
  await cluster.ready(limits.settleMs);
  await settled("the join", 4, "balance");

  step("drain");
  await send("POST", "/v1/nodes/n4/drain");
  await settled("the drain", 4, "drain");

  step("remove");
  await send("DELETE", "/v1/nodes/n4");
  await settled("the removal", 3, "remove");
  await eventually("n4 ends", limits.settleMs, () => Promise.resolve(added.pid === null || null));

  step("stop");
  await cluster.stopAll();
  assert.deepEqual(wrong, [], lines.join("\n"));
});

/** Matches metrics that show a shard without a leader, or a replica without its data. */
const unsettled = /^flotilla_(shard_leaderless|raft_is_quarantined)\{.*\} 1$/m;
