import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { endChild } from "../../scripts/lib/end-child.ts";
import { Client } from "../support/client.ts";
import { clusterSeenBy, getJson } from "../support/cluster-view.ts";
import { freePorts, startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { Writers } from "../support/writers.ts";

const mainFile = fileURLToPath(new URL("../../server/main.ts", import.meta.url));
const keys = 100;

interface Joining {
  readonly url: string;
  readonly end: () => Promise<void>;
}

/**
 * Starts a node without `--node-id` that joins a cluster, and waits until it is ready. Ends it at
 * the end of the test.
 */
async function startUnnamed(context: TestContext, flags: readonly string[]): Promise<Joining> {
  const port = await freePorts(1);
  const args = [mainFile, `--http-port=${port}`, ...flags];
  const child = spawn(process.execPath, args, { stdio: ["ignore", "inherit", "inherit"] });
  const end = () => endChild(child, "SIGTERM");
  context.after(end);
  const url = `http://127.0.0.1:${port}`;
  await eventually("the new node is ready", limits.settleMs, async () => {
    assert.equal(child.exitCode, null, "the node has ended");
    return (await fetch(`${url}/readyz`)).ok || null;
  });
  return { url, end };
}

async function idOf(url: string): Promise<string> {
  return (await clusterSeenBy(url)).node_id;
}

/** Returns whether the cluster has moved replicas, and does not move any now. */
async function areJobsDone(url: string): Promise<boolean> {
  const { jobs } = await getJson<{ jobs: readonly { state: string }[] }>(`${url}/v1/jobs`);
  return jobs.length > 0 && jobs.every(({ state }) => state === "done");
}

test("a single node grows into a cluster, and each new node keeps the id that it receives", async (context) => {
  const { cluster, urls, directory } = await startCluster(context, { nodes: 1, shards: 4 });
  const alone = new Client(urls);
  for (let at = 0; at < keys; at++) {
    assert.equal((await alone.put(0, `key${at}`, `${at}`)).status, 201);
  }
  const [first] = cluster.nodes;
  const peerPort = await freePorts(2);
  const flagsOf = (at: number): string[] => [
    `--join=${first?.peer}`,
    `--peer-port=${peerPort + at}`,
    `--data=${join(directory, `new${at}`)}`,
  ];
  const joined = await Promise.all([0, 1].map((at) => startUnnamed(context, flagsOf(at))));
  const ids = await Promise.all(joined.map(({ url }) => idOf(url)));
  assert.deepEqual(ids.toSorted(), ["n2", "n3"]);
  const everywhere = new Client([...urls, ...joined.map(({ url }) => url)]);
  for (let at = 0; at < keys; at++) {
    assert.equal((await everywhere.get(at, `key${at}`)).text, `${at}`);
  }
  await joined[0]?.end();
  const again = await startUnnamed(context, flagsOf(0));
  assert.equal(await idOf(again.url), ids[0]);
  await eventually("three voters in each group", limits.jobMs, async () => {
    const { shards } = await clusterSeenBy(again.url);
    const isPlanned = shards.every(({ voters }) => voters.length === 3);
    return isPlanned && (await areJobsDone(again.url)) ? true : null;
  });
  await cluster.kill("n1");
  const others = new Client([again.url, joined[1]?.url ?? ""]);
  for (let at = 0; at < keys; at++) {
    assert.equal((await others.get(at, `key${at}`)).text, `${at}`, "the first node is not needed");
  }
  await Promise.all([again.end(), joined[1]?.end()]);
});

/** Returns the number of voters of data shards on each node. */
async function votersAt(url: string): Promise<ReadonlyMap<string, number>> {
  const { nodes, shards } = await clusterSeenBy(url);
  const voters = shards.filter(({ shard }) => shard !== 0).flatMap((shard) => shard.voters);
  return new Map(
    nodes.map(({ node_id: id }) => [id, voters.filter((voter) => voter === id).length]),
  );
}

test("three nodes grow to five under load without a failed request", notInGate, async (context) => {
  const { cluster, urls } = await startCluster(context, {
    basePort: await freePorts(5),
    peerBasePort: await freePorts(5),
  });
  const [url = ""] = urls;
  await using writers = new Writers({
    writers: Number(process.env["CLIENTS"] ?? 8),
    keyOf: (writer, count) => `writer-${writer}-${count % 3000}`,
    urls: () => urls,
    pauseMs: Number(process.env["PAUSE_MS"] ?? 10),
  });
  await delay(3_000);
  const calmGapMs = writers.longestGapMs(0);
  const joinedMs = performance.now();
  await Promise.all([cluster.add(), cluster.add()]);
  await cluster.ready(limits.settleMs);
  const counts = await eventually("replicas spread evenly", limits.jobMs, async () => {
    const found = [...(await votersAt(url)).values()];
    return (await areJobsDone(url)) && Math.max(...found) - Math.min(...found) <= 1 ? found : null;
  });
  const tookMs = performance.now() - joinedMs;
  await writers.stop();
  context.diagnostic(
    `${writers.count} writes; balanced after ${Math.round(tookMs)} ms: ${counts.join()} voters; longest pause of a ` +
      `client ${Math.round(writers.longestGapMs(joinedMs))} ms, before ${Math.round(calmGapMs)} ms`,
  );
  assert.deepEqual(writers.failures, []);
  assert.equal(counts.length, 5);
  assert.deepEqual(await writers.lostAt(cluster.nodes[4]?.url ?? ""), []);
});
