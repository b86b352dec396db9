// Runs alone, because it judges how soon nodes react.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import type { LocalCluster, LocalNode } from "../../scripts/lib/local-cluster.ts";
import { Client, documentOf, pathOf } from "../support/client.ts";
import { clusterSeenBy, isReady, keyOfEachShard } from "../support/cluster-view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { isFullRun, limits } from "../support/limits.ts";

// The full run demands answers within 2 s, and within 1 s from shards that have lost their
// majority. Other runs allow for a busy machine. FREEZES=5 SECONDS=10 freezes every node for 10 s.
const freezes = Number(process.env["FREEZES"] ?? 1);
const frozenMs = 1000 * Number(process.env["SECONDS"] ?? 3);
/** Limit for requests while a node is frozen. */
const slowestMaxMs = isFullRun ? 2000 : 5000;
/** Limit for requests after nodes have died, including requests to shards without a majority. */
const answerMaxMs = isFullRun ? 1000 : 5000;
const pauseMs = 50;

/** The duration of the slowest request, the number of requests, and the failed requests. */
interface Load {
  slowestMs: number;
  slowest: string;
  count: number;
  readonly failures: string[];
}

/** Alternately writes and reads the keys through one node until `isOver` returns true. */
async function use(
  node: LocalNode,
  keys: readonly string[],
  load: Load,
  isOver: () => boolean,
): Promise<void> {
  const client = new Client([node.url]);
  const running = new Set<Promise<void>>();
  const send = async (key: string, method: "GET" | "PUT"): Promise<void> => {
    const startedMs = performance.now();
    const body = method === "PUT" ? { body: "v" } : {};
    const { status, text } = await client.send(0, pathOf(key), { method, ...body });
    const tookMs = performance.now() - startedMs;
    const what = `${method} ${key} through ${node.id}`;
    load.count += 1;
    if (status >= 300) {
      load.failures.push(`${what}: ${status} ${text}`);
    }
    if (tookMs > load.slowestMs) {
      load.slowestMs = tookMs;
      load.slowest = what;
    }
  };
  for (let count = 0; !isOver(); count += 1) {
    const key = keys[count % keys.length] ?? "";
    const isWrite = Math.floor(count / keys.length) % 2 === 0;
    const request = send(key, isWrite ? "PUT" : "GET");
    running.add(request);
    void request.finally(() => running.delete(request));
    await delay(pauseMs);
  }
  await Promise.all(running);
}

async function freezeEach(context: TestContext, cluster: LocalCluster, keys: readonly string[]) {
  for (const frozen of cluster.nodes.slice(0, freezes)) {
    const load: Load = { slowestMs: 0, slowest: "", count: 0, failures: [] };
    let isOver = false;
    const others = cluster.nodes.filter((node) => node !== frozen);
    cluster.pause(frozen.id);
    const users = others.map((node) => use(node, keys, load, () => isOver));
    await delay(frozenMs);
    isOver = true;
    await Promise.all(users);
    cluster.resume(frozen.id);
    const slowestMs = Math.round(load.slowestMs);
    context.diagnostic(
      `${frozen.id} frozen: ${load.count} requests, ${load.slowest} took ${slowestMs} ms`,
    );
    assert.deepEqual(load.failures, []);
    assert.ok(slowestMs < slowestMaxMs, `${load.slowest} took ${slowestMs} ms`);
    await everyNodeKnowsLeaders(cluster.nodes);
  }
}

/** Waits until all nodes report the same leader for each shard. */
async function everyNodeKnowsLeaders(nodes: readonly LocalNode[]): Promise<void> {
  await eventually("every node knows all leaders", limits.settleMs, async () => {
    const views = await Promise.all(nodes.map(({ url }) => clusterSeenBy(url)));
    const leaders = views.map(({ shards }) => shards.map(({ leader }) => leader).join());
    const areKnown = views.every(({ shards }) => shards.every(({ leader }) => leader !== null));
    return areKnown && new Set(leaders).size === 1 ? leaders : null;
  });
}

test("five nodes stay correct and available while some are paused or dead", async (context) => {
  const { cluster } = await startCluster(context, { nodes: 5, shards: 16 });
  const [first, , , , last] = cluster.nodes;
  assert.ok(first !== undefined && last !== undefined);
  await everyNodeKnowsLeaders(cluster.nodes);
  const keys = await keyOfEachShard(first.url);
  for (const key of keys.values()) {
    await new Client([first.url]).put(0, key, "v");
  }
  await freezeEach(context, cluster, [...keys.values()]);

  const dead = ["n1", "n2", "n3"];
  await Promise.all(dead.map((id) => cluster.kill(id)));
  const { shards } = await clusterSeenBy(last.url);
  const missingOf = ({ voters }: { readonly voters: readonly string[] }): readonly string[] =>
    voters.filter((voter) => dead.includes(voter));
  const lost = shards.filter((shard) => missingOf(shard).length >= 2).map(({ shard }) => shard);
  assert.ok(lost.length > 0 && lost.length < shards.length, JSON.stringify(shards));
  await eventually("the node reports the lost shards", limits.settleMs, async () => {
    const view = await clusterSeenBy(last.url);
    const led = view.shards.filter(({ leader }) => leader !== null && !dead.includes(leader));
    const unknown = view.shards.filter(({ leader }) => leader === null);
    const isTrue = unknown.map(({ shard }) => shard).join() === lost.join();
    return (isTrue && led.length + unknown.length === shards.length) || null;
  });
  // A shard is reported as long as it is in the cluster map, even if all of its replicas are dead.
  await eventually("the metrics list the lost shards", limits.settleMs, async () => {
    const { text } = await new Client([last.url]).send(0, "/metrics");
    const named = text.matchAll(/^flotilla_shard_leaderless\{shard="(\d+)"\} 1$/gm);
    return [...named].map(([, shard]) => shard).join() === lost.join() || null;
  });
  const client = new Client([last.url]);
  for (const { shard, voters } of shards.filter((each) => each.shard !== 0)) {
    const startedMs = performance.now();
    const answer = await client.put(0, keys.get(shard) ?? "", "v");
    const tookMs = performance.now() - startedMs;
    assert.ok(tookMs < answerMaxMs, `a write to shard ${shard} took ${tookMs} ms`);
    if (!lost.includes(shard)) {
      assert.ok(answer.status < 300, answer.text);
      continue;
    }
    assert.equal(answer.status, 503, answer.text);
    assert.deepEqual(documentOf(answer)["missing_voters"], [...missingOf({ voters })].sort());
  }
  assert.equal(await isReady(last.url), true, "a node that serves some shards is ready");
});
