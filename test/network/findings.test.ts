// Runs alone, because nodes that stall do not blame their links for delays.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { Finding } from "../../cluster/health/verdict.ts";
import { buildDiskShim } from "../storage/disk-shim.ts";
import { untilFindings } from "../support/calm.ts";
import { Client } from "../support/client.ts";
import { clusterSeenBy, getJson } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { commandSource } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { needsFirewalls, startBehindFirewalls } from "../support/firewalls.ts";
import { limits } from "../support/limits.ts";
import { run } from "../support/run.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { flap, rules } from "./faults.ts";

/** Returns the problems that `flotilla status` shows with the address of one node. */
async function problemsAt(url: string): Promise<readonly Finding[]> {
  const { stdout } = await run(process.execPath, [
    commandSource,
    "-e",
    url,
    "status",
    "-o",
    "json",
  ]);
  const { findings } = JSON.parse(stdout) as { findings: Finding[] };
  return findings.filter(({ severity }) => severity === "problem");
}

/** Writes through a node until the test ends. */
function keepWriting(context: TestContext, url = "", bytes = 4000, pauseMs = 100): void {
  const [client, value] = [new Client([url]), randomBytes(bytes / 2).toString("hex")];
  void (async () => {
    for (let count = 0; !context.signal.aborted; count += 1) {
      await client.put(0, `k${count % 50}`, value, "?timeout=1s").catch(() => null);
      await delay(pauseMs);
    }
  })();
}

/** Starts a cluster in which n3 leads nothing, and writes through n1. */
async function start(context: TestContext) {
  const started = await startBehindFirewalls(context, { shards: 2 });
  await eventually("n3 leads nothing", limits.settleMs, async () => {
    const { shards } = await clusterSeenBy(started.urls[0] ?? "");
    return shards.every(({ leader }) => leader === "n1" || leader === "n2") || null;
  });
  keepWriting(context, started.urls[0]);
  return started;
}

function untilFinding(url = "", code: string): Promise<Finding> {
  return eventually(code, limits.jobMs, async () => {
    await delay(1000);
    const { findings } = await getJson<{ findings: Finding[] }>(`${url}/v1/health`);
    return findings.find((finding) => finding.code === code) ?? null;
  });
}

/** The links of n3 count as unstable one by one, and a single one does not show the bad end. */
async function untilBlamed(url = ""): Promise<void> {
  const endMs = performance.now() + limits.jobMs;
  for (let detail = ""; !detail.startsWith("n3 has");) {
    assert.ok(performance.now() < endMs, detail);
    ({ detail } = await untilFinding(url, "link_unstable"));
    assert.match(detail, /^n3 has|^n[12] has an unstable link to n3:/);
  }
}

test(
  "status names the node that loses large packets, whichever node is asked",
  needsFirewalls,
  async (context) => {
    const { urls, firewalls } = await start(context);
    firewalls.separate("n3", rules.large);
    await delay(2000);
    const early = await problemsAt(urls[2] ?? "");
    assert.deepEqual(
      early.filter(({ detail }) => !detail.includes("n3")),
      [],
    );
    await untilBlamed(urls[0]);
    for (const url of urls) {
      const problems = await problemsAt(url);
      assert.match(problems.find(({ code }) => code === "link_unstable")?.detail ?? "", /^n3 has/);
      assert.deepEqual(
        problems.filter(({ detail }) => !detail.includes("n3")),
        [],
      );
    }
    firewalls.heal();
    await untilFindings(urls[0] ?? "", /^(?!.*link_unstable)/);
  },
);

test("a finding names the node that loses 20 % of its packets", needsFirewalls, async (context) => {
  const { urls, firewalls } = await start(context);
  firewalls.separate("n3", rules.loss);
  await untilBlamed(urls[0]);
});

test("a finding names the node whose link flaps", needsFirewalls, async (context) => {
  const { urls, firewalls } = await start(context);
  const end = new AbortController();
  const flapping = flap(firewalls, "n3", end.signal);
  await untilBlamed(urls[0]).finally(() => end.abort());
  await flapping;
});

test("a finding names the node whose syncs take a second", async (context) => {
  const directory = await temporaryDirectory(context);
  const library = buildDiskShim(context, directory);
  if (library === null) {
    return context.skip("needs a C compiler");
  }
  const [preload, slow] = [`LD_PRELOAD=${library}`, join(directory, "slow")];
  const launcherOf = (id: string) => (id === "n3" ? ["env", preload, `SHIM_SLOW=${slow}`] : []);
  const { urls } = await startCluster(context, { shards: 2, launcherOf });
  keepWriting(context, urls[0]);
  await writeFile(slow, "");
  assert.match((await untilFinding(urls[0], "disk_slow")).detail, /^The disk of n3/);
  assert.doesNotMatch(JSON.stringify(await problemsAt(urls[0] ?? "")), /link_unstable/);
});

test("nodes that are busy and often paused keep their links, and no link is blamed", async (context) => {
  const { cluster, urls } = await startCluster(context, { shards: 4 });
  Array.from({ length: 16 }, (_, at) => keepWriting(context, urls[at % 2], 65_536, 0));
  for (const pauseMs of Array.from({ length: 30 }, (_, at) => (at % 10 === 0 ? 2500 : 400))) {
    cluster.pause("n3");
    await delay(pauseMs);
    cluster.resume("n3");
    await delay(400);
  }
  for (const url of urls) {
    const { text } = await new Client([url]).send(0, "/metrics");
    const samples = text.match(/^flotilla_peer_(link_unstable|stream_restarts_total).*/gm) ?? [];
    assert.deepEqual(
      samples.map((sample) => sample.split(" ").at(-1)),
      ["0", "0", "0", "0"],
    );
  }
});

test("a leader tells the size of the entries that a follower lacks", async (context) => {
  const { cluster, urls } = await startCluster(context, { shards: 1 });
  await cluster.kill("n3");
  const [client, body] = [new Client(urls), "v".repeat(100_000)];
  for (let count = 0; count < 50; count += 1) {
    await client.sendUntilAnswered(0, "/v1/kv/k", { method: "PUT", body });
  }
  const views = await Promise.all(urls.slice(0, 2).map(clusterSeenBy));
  const lags = views.map(({ shards }) => shards[1]?.local?.lag_bytes?.["n3"] ?? 0);
  assert.equal(Math.round(Math.max(...lags) / 1e6), 5);
});
