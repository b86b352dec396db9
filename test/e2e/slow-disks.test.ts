// SLOW_SECONDS=120 runs each case for longer. The diagnostics have its latencies.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { Finding } from "../../cluster/health/verdict.ts";
import { buildDiskShim } from "../storage/disk-shim.ts";
import { type Answer, Client } from "../support/client.ts";
import { clusterSeenBy, getJson } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const seconds = Number(process.env["SLOW_SECONDS"] ?? 25);

/** Sends one request after another to a node. Returns their durations, and the failures. */
async function keepAsking(send: () => Promise<Answer>) {
  const timesMs: number[] = [];
  const failures: string[] = [];
  for (const endMs = performance.now() + 1000 * seconds; performance.now() < endMs;) {
    const startMs = performance.now();
    const { status, text } = await send();
    timesMs.push(performance.now() - startMs);
    failures.push(...(status < 300 ? [] : [text]));
    await delay(100);
  }
  return { timesMs, failures };
}

function describe(results: readonly { timesMs: number[] }[]): string {
  const sorted = results.flatMap(({ timesMs }) => timesMs).sort((a, b) => a - b);
  const median = sorted[sorted.length >> 1] ?? 0;
  const longest = sorted.at(-1) ?? 0;
  return `${sorted.length}, median ${Math.round(median)} ms, longest ${Math.round(longest)} ms`;
}

async function check(context: TestContext, syncMs: number, isEverywhere: boolean): Promise<void> {
  const directory = await temporaryDirectory(context);
  const library = buildDiskShim(context, directory);
  if (library === null) {
    // Only a preloaded library can delay syncs. `.ci/run` installs gcc, and fails on a skip.
    return context.skip("needs a C compiler");
  }
  const { urls, lines } = await startCluster(context, {
    shards: 1,
    launcherOf: (id) => ["env", `LD_PRELOAD=${library}`, `SHIM_SLOW=${join(directory, id)}`],
  });
  const client = new Client(urls);
  const dataShard = async () => (await clusterSeenBy(urls[0] ?? "")).shards[1] ?? assert.fail();
  assert.ok((await client.put(0, "k", "v")).status < 300);
  const before = await dataShard();
  const slow = isEverywhere ? ["n1", "n2", "n3"] : [String(before.leader)];
  await Promise.all(slow.map((id) => writeFile(join(directory, id), String(syncMs))));
  const [writes, reads] = await Promise.all([
    Promise.all(urls.map((_, at) => keepAsking(() => client.put(at, "k", "v")))),
    Promise.all(urls.map((_, at) => keepAsking(() => client.get(at, "k")))),
  ]);
  const elections = Number((await dataShard()).local?.term) - Number(before.local?.term);
  context.diagnostic(
    `writes ${describe(writes)}; reads ${describe(reads)}; ${elections} elections`,
  );
  assert.deepEqual(
    [...writes, ...reads].flatMap(({ failures }) => failures),
    [],
  );
  assert.equal(elections, !isEverywhere && syncMs > 1000 ? 1 : 0);
  const { findings } = await getJson<{ findings: Finding[] }>(`${urls[0]}/v1/health`);
  const problems = findings.filter(({ severity }) => severity === "problem");
  assert.deepEqual(
    problems.map(({ detail }) => detail.replace(/:.*/, "")),
    slow.map((id) => `The disk of ${id} is slow`),
  );
  const warned = lines.filter((line) => /the syncs of this node's disk are slow/.test(line));
  assert.deepEqual(warned.map((line) => line.split(" ")[0]).sort(), slow);
}

for (const syncMs of [300, 1300, 3000]) {
  for (const where of ["the leader", "all nodes"]) {
    test(`with syncs of ${syncMs} ms on ${where}, requests succeed and the cause is named`, (context) =>
      check(context, syncMs, where === "all nodes"));
  }
}
