import assert from "node:assert/strict";
import { readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Client, documentOf } from "../support/client.ts";
import { startCluster, type TestCluster } from "../support/cluster.ts";
import { clusterSeenBy, getJson, keyOfEachShard } from "../support/cluster-view.ts";
import { eventually, until } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { bodyOf, reading, transact, valuesOf } from "../support/transactions.ts";
import { Writers } from "../support/writers.ts";
import { previousRelease, unpackRelease } from "./previous-release.ts";

test("a cluster of the previous release is upgraded node by node while clients write, and a node can go back with its directory until the level rises", async (context) => {
  const { commit, featureLevel } = previousRelease;
  const oldFile = await unpackRelease(previousRelease, await temporaryDirectory(context));
  const flags = oldFile === null ? [`--feature-level=${featureLevel}`] : [];
  context.diagnostic(`the old nodes run ${flags[0] ?? commit}`);
  let mainFile = oldFile;
  const options = { flags, shards: 4, mainFileOf: () => mainFile };
  const started = await startCluster(context, options);
  const { cluster, urls, lines } = started;
  const keys = [...(await keyOfEachShard(urls[0] ?? "")).values()];
  const writers = startWriters(context, urls);
  let count = await countThroughEach(urls, keys, 0);
  const steps = [
    ["n1", "new"],
    ["n2", "new"],
    ["n1", "old"],
    ["n3", "new"],
    ["n1", "held"],
    ["n2", "old"],
    ["n1", "new"],
    ["n2", "new"],
  ] as const;
  for (const [id, release] of steps) {
    assert.equal((await clusterSeenBy(urls[0] ?? "")).feature_level, featureLevel);
    mainFile = release === "old" ? oldFile : null;
    const isHeld = release !== "new" && mainFile === null;
    flags.splice(0, 1, ...(isHeld ? [`--feature-level=${featureLevel}`] : []));
    await cluster.stop(id);
    await writers.restarts.start(cluster, id);
    await transactThroughEach(urls, keys, count);
    count += urls.length;
  }
  await untilNewestLevel(started);
  await checkWriters(writers, urls);

  // While this version has no level of its own, the way back stays open.
  const hasRisen = newestFeatureLevel > featureLevel;
  mainFile = oldFile;
  flags.push(...(oldFile === null ? [`--feature-level=${featureLevel}`] : []));
  await cluster.stop("n3");
  lines.splice(0);
  await cluster.restart("n3");
  if (hasRisen) {
    const refusal = new RegExp(`^n3 .*level ${newestFeatureLevel}\\b.*\\b${featureLevel}\\b`);
    await eventually("n3 has refused its directory, and has ended", limits.settleMs, async () => {
      const hasEnded = lines.some((line) => line.startsWith("n3 ended"));
      return (hasEnded && lines.some((line) => refusal.test(line))) || null;
    });
    mainFile = null;
    flags.splice(0);
    await cluster.restart("n3");
  }
  await cluster.ready(limits.settleMs);
  await transactThroughEach(urls, keys, count);
});

async function recordedLevel(directory: string, id: string): Promise<unknown> {
  const text = await readFile(join(directory, id, "flotilla.json"), "utf8");
  return (JSON.parse(text) as { readonly featureLevel: unknown }).featureLevel;
}

async function untilNewestLevel({ cluster, urls, directory }: TestCluster): Promise<void> {
  await eventually("every node has the newest feature level", limits.settleMs, async () => {
    const seen = (await Promise.all(urls.map(clusterSeenBy))).map((view) => view.feature_level);
    const recorded = await Promise.all(cluster.nodes.map(({ id }) => recordedLevel(directory, id)));
    return [...seen, ...recorded].every((level) => level === newestFeatureLevel) || null;
  });
}

function startWriters(context: TestContext, urls: readonly string[]): Writers {
  const writers = new Writers({
    writers: 6,
    keyOf: (writer, count) => `upgrade-${writer}-${count % 20}`,
    urls: () => urls,
    pauseMs: 5,
  });
  context.after(() => writers.stop());
  return writers;
}

/** Waits for one more write of each writer, and checks that no write has failed or is lost. */
async function checkWriters(writers: Writers, urls: readonly string[]) {
  const upgradedMs = performance.now();
  await eventually("every writer has written after the upgrade", limits.settleMs, () =>
    Promise.resolve(writers.allWrittenSince(upgradedMs)),
  );
  await writers.stop();
  assert.deepEqual(writers.failures, []);
  for (const url of urls) {
    assert.deepEqual(await writers.lostAt(url), []);
  }
}

function increments(keys: readonly string[]): readonly object[] {
  return keys.map((key) => ({ op: "increment", key }));
}

/**
 * Increments keys that have the value `count` through each node: with concurrent calls, which the
 * client combines if the node can, and with a batch. Mirrors follow them. Resolves to their new
 * value.
 */
async function countThroughEach(urls: readonly string[], keys: readonly string[], count: number) {
  const calls = 4;
  for (const url of urls) {
    await using client = new Flotilla({ endpoints: url, timeout: `${limits.settleMs}ms` });
    const many = keys.flatMap((key) => Array.from({ length: calls }, () => key));
    const mirrors = await Promise.all(keys.map((key) => client.mirror({ key })));
    await Promise.all(many.map((key) => client.increment(key)));
    const request = { method: "POST", json: { operations: increments(keys) } };
    const batch = await new Client([url]).send(
      0,
      `/v1/batch?timeout=${limits.settleMs}ms`,
      request,
    );
    const results = keys.map((key) => ({ key, status: 200 }));
    assert.partialDeepStrictEqual(documentOf(batch), { results });
    count += calls + 1;
    const entries = await Promise.all(keys.map((key) => client.get(key)));
    assert.deepEqual(
      entries.map((entry) => entry?.text()),
      keys.map(() => String(count)),
      url,
    );
    const isCurrent = (key: string, at: number) => mirrors[at]?.get(key)?.json() === count;
    await until("the mirrors have the changes", () => keys.every(isCurrent));
  }
  return count;
}

/** Increments keys that have the value `count` in one transaction through each node. */
async function transactThroughEach(
  urls: readonly string[],
  keys: readonly string[],
  count: number,
) {
  const client = new Client(urls);
  for (const node of urls.keys()) {
    const compare = keys.map((key) => ({ key, target: "number", op: ">=", value: `${count}` }));
    const body = bodyOf(await transact(client, node, { compare, success: increments(keys) }));
    assert.deepEqual([body.succeeded, body.shards.length], [true, keys.length]);
    count += 1;
    assert.deepEqual(
      valuesOf(bodyOf(await transact(client, node + 1, reading(keys)))),
      keys.map(() => String(count)),
    );
  }
}

test(
  "a node that goes back to the previous level with an empty directory gets all its replicas",
  notInGate,
  async (context) => {
    const previous = `--feature-level=${previousRelease.featureLevel}`;
    const flags = [previous];
    const { cluster, urls, directory } = await startCluster(context, { flags, shards: 4 });
    const url = `${urls[2]}/v1/kv/kept`;
    assert.equal((await fetch(url, { method: "PUT", body: "value" })).status, 201);
    flags.splice(0);
    await cluster.stop("n3");
    await cluster.restart("n3");
    await cluster.ready(limits.settleMs);

    await cluster.stop("n3");
    await rm(join(directory, "n3"), { recursive: true });
    flags.push(previous);
    await cluster.restart("n3");
    await eventually("n3 can replace n1 in every majority", limits.jobMs, async () => {
      const answer = await getJson<{ can_stop: boolean }>(`${urls[2]}/v1/nodes/can-stop?id=n1`);
      return answer.can_stop ? true : null;
    });
    await cluster.stop("n1");
    const answer = await eventually("the key's shard has a leader", limits.settleMs, async () => {
      const each = await fetch(url);
      return each.status === 503 ? null : each;
    });
    assert.deepEqual([answer.status, await answer.text()], [200, "value"]);
  },
);
