import assert from "node:assert/strict";
import { readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { firstFeatureLevel, newestFeatureLevel } from "../../cluster/feature-level.ts";
import { startCluster } from "../support/cluster.ts";
import { clusterSeenBy, getJson } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { Writers } from "../support/writers.ts";

test("a cluster is upgraded node by node while clients write, and its feature level rises at the end", async (context) => {
  // With this flag, a node sends the same messages as the previous release.
  const flags = [`--feature-level=${firstFeatureLevel}`];
  const { cluster, urls, directory } = await startCluster(context, { flags, shards: 4 });
  const recordedLevel = async (id: string): Promise<unknown> => {
    const text = await readFile(join(directory, id, "flotilla.json"), "utf8");
    return (JSON.parse(text) as { readonly featureLevel: unknown }).featureLevel;
  };
  const writers = new Writers({
    writers: 6,
    keyOf: (writer, count) => `upgrade-${writer}-${count % 20}`,
    urls: () => urls,
    pauseMs: 5,
  });
  context.after(() => writers.stop());
  flags.splice(0);
  for (const { id, url } of cluster.nodes) {
    const { feature_level: level } = await clusterSeenBy(url);
    assert.equal(level, firstFeatureLevel, `before the upgrade of ${id}`);
    assert.equal(await recordedLevel(id), firstFeatureLevel);
    await cluster.stop(id);
    await cluster.restart(id);
    await cluster.ready(120_000, [id]);
  }
  await eventually("every node has the new feature level", 30_000, async () => {
    const views = await Promise.all(urls.map(clusterSeenBy));
    const levels = await Promise.all(cluster.nodes.map(({ id }) => recordedLevel(id)));
    const hasRisen = views.every((view) => view.feature_level === newestFeatureLevel);
    return hasRisen && levels.every((each) => each === newestFeatureLevel) ? true : null;
  });
  const risenMs = performance.now();
  await eventually("every writer has written at the new feature level", 30_000, () =>
    Promise.resolve(writers.allWrittenSince(risenMs)),
  );
  await writers.stop();
  assert.deepEqual(writers.failures, []);
  for (const url of urls) {
    assert.deepEqual(await writers.lostAt(url), []);
  }
});

test("a node that goes back to the previous level with an empty directory gets all its replicas", async (context) => {
  const previous = "--feature-level=2";
  const flags = [previous];
  const { cluster, urls, directory } = await startCluster(context, { flags, shards: 4 });
  const url = `${urls[2]}/v1/kv/kept`;
  assert.equal((await fetch(url, { method: "PUT", body: "value" })).status, 201);
  flags.splice(0);
  await cluster.stop("n3");
  await cluster.restart("n3");
  await cluster.ready(120_000);

  await cluster.stop("n3");
  await rm(join(directory, "n3"), { recursive: true });
  flags.push(previous);
  await cluster.restart("n3");
  await eventually("n3 can replace n1 in every majority", 120_000, async () => {
    const answer = await getJson<{ can_stop: boolean }>(`${urls[2]}/v1/nodes/can-stop?id=n1`);
    return answer.can_stop ? true : null;
  });
  await cluster.stop("n1");
  const value = await eventually("n2 and n3 serve the key", 60_000, async () => {
    const answer = await fetch(url);
    return answer.ok ? answer.text() : null;
  });
  assert.equal(value, "value");
});
