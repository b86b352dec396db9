import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { EventSource } from "eventsource";
import { checkWatchStreams } from "../checkers/watch-streams.ts";
import { startCluster, type TestCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits, notInGate } from "../support/limits.ts";
import { random } from "../support/seed.ts";
import { ChangeWriters, ResumingWatcher } from "../support/watchers.ts";

/** Duration of the kills and restarts. Use `WATCH_SECONDS=60` for a long run. */
const chaosMs = Number(process.env["WATCH_SECONDS"] ?? 20) * 1000;
/**
 * Time between a restart and the next kill. It is longer than the interval of `progress` events, so
 * that each watcher gets a new position in between.
 */
const betweenKillsMs = 6000;

const letters = [..."abcd"];
const keys = letters.flatMap((a) => letters.flatMap((b) => letters.map((c) => `${a}${b}${c}`)));

test("watches of three nodes", async (context) => {
  const started = await startCluster(context);
  await context.test(
    "an EventSource reconnects and resumes after its node was killed and restarted",
    (own) => eventSourceResumes(own, started),
  );
  await context.test(
    "50 watchers receive every change once, in order, while nodes are killed and restarted",
    (own) => watchersResume(own, started),
  );
});

async function watchersResume(context: TestContext, { cluster, lines }: TestCluster) {
  let down = "";
  const urls = (): readonly string[] =>
    cluster.nodes.filter(({ id }) => id !== down).map(({ url }) => url);
  const watchers = Array.from({ length: 50 }, (_, at) => {
    const key = keys[Math.floor(random() * keys.length)] ?? "";
    return new ResumingWatcher(at === 0 ? "" : key.slice(0, 1 + (at % 3)), urls);
  });
  await Promise.all(watchers.map((watcher) => watcher.begun));
  const writers = new ChangeWriters(4, keys, urls);
  const cutting = setInterval(() => {
    watchers[Math.floor(random() * watchers.length)]?.disconnect();
  }, 200);
  const endMs = performance.now() + chaosMs;
  for (let at = 0; performance.now() < endMs; at += 1) {
    const { id } = cluster.nodes[at % cluster.nodes.length] ?? { id: "" };
    await delay(500);
    down = id;
    await cluster.kill(id);
    await delay(1000);
    await cluster.restart(id);
    await cluster.ready(limits.settleMs, [id]);
    down = "";
    await delay(Math.max(0, Math.min(betweenKillsMs, endMs - performance.now())));
  }
  clearInterval(cutting);
  await writers.stop();

  const writtenMs = performance.now();
  await settled(watchers, writers);
  const settledMs = Math.round(performance.now() - writtenMs);
  await Promise.all(watchers.map((watcher) => watcher.stop()));
  assert.deepEqual(checkWatchStreams(watchers, writers.acknowledged), []);
  assert.deepEqual(
    watchers.flatMap(({ errors }) => errors),
    [],
  );
  const connections = watchers.reduce((sum, watcher) => sum + watcher.connections, 0);
  const resets = watchers.reduce((sum, watcher) => sum + watcher.resets, 0);
  context.diagnostic(
    `${watchers[0]?.seen.length} changes, ${writers.acknowledged.length} acknowledged, ${writers.unknown} unknown, ${connections} connections, ${resets} resets, the last change told after ${settledMs} ms`,
  );
  assert.equal(
    resets,
    0,
    `a watch was reset because a node lacked old changes\n${lines.slice(-40).join("\n")}`,
  );
  assert.ok(connections > watchers.length, "no watcher was ever disconnected");
}

async function eventSourceResumes(context: TestContext, { cluster, urls }: TestCluster) {
  const source = new EventSource(`${urls[0]}/v1/watch?prefix=es-&initial=true`);
  context.after(() => source.close());
  const told: string[] = [];
  let synced = (): void => {};
  const isSynced = new Promise<void>((resolve) => (synced = resolve));
  for (const name of ["put", "delete"]) {
    source.addEventListener(name, (event) => told.push(`${name} ${String(event.data)}`));
  }
  source.addEventListener("synced", () => synced());
  await put(`${urls[1]}/v1/kv/es-0`, "0");
  await isSynced;
  const written = ["0"];
  for (let at = 1; at <= 60; at += 1) {
    if (at === 20) {
      await cluster.kill("n1");
    }
    if (at === 40) {
      await cluster.restart("n1");
      await cluster.ready(limits.settleMs, ["n1"]);
    }
    await put(`${urls[1 + (at % 2)]}/v1/kv/es-${at % 5}`, String(at));
    written.push(String(at));
  }
  const deadline = performance.now() + limits.settleMs;
  while (told.length < written.length && performance.now() < deadline) {
    await delay(20);
  }
  const values = told.map((line) => /"value":"(\d+)"/.exec(line)?.[1] ?? line);
  const byNumber = (a: string, b: string): number => Number(a) - Number(b);
  // Compare without the order, because the keys are on several shards. Only the changes of the same
  // key arrive in order.
  assert.deepEqual([...values].sort(byNumber), written);
  for (let key = 0; key < 5; key += 1) {
    const ofKey = values.filter((value) => Number(value) % 5 === key);
    assert.deepEqual(ofKey, [...ofKey].sort(byNumber));
  }
}

test(
  "a node reports changes of shards without a local replica, whichever of their members dies",
  notInGate,
  async (context) => {
    const { cluster } = await startCluster(context, { nodes: 5, replicationFactor: 3 });
    let down = "";
    const alive = (): readonly string[] =>
      cluster.nodes.filter(({ id }) => id !== down).map(({ url }) => url);
    const watchers = cluster.nodes
      .filter(({ id }) => id !== "n5")
      .map(({ url }) => new ResumingWatcher("", () => [url]));
    await Promise.all(watchers.map((watcher) => watcher.begun));
    const writers = new ChangeWriters(2, keys, alive);
    await acknowledged(writers, 40);
    down = "n5";
    await cluster.kill("n5");
    await acknowledged(writers, writers.acknowledged.length + 40);
    await writers.stop();
    await settled(watchers, writers);
    await Promise.all(watchers.map((watcher) => watcher.stop()));
    context.diagnostic(`${writers.acknowledged.length} changes acknowledged`);
    assert.deepEqual(checkWatchStreams(watchers, writers.acknowledged), []);
    for (const watcher of watchers) {
      assert.deepEqual([watcher.connections, watcher.resets], [1, 0]);
    }
  },
);

/** Resolves when the writers have `count` acknowledged writes in total. */
async function acknowledged(writers: ChangeWriters, count: number): Promise<void> {
  await eventually(
    `${count} writes`,
    limits.settleMs,
    async () => writers.acknowledged.length >= count || null,
  );
}

/**
 * Resolves when all watchers have received all acknowledged changes, or when the time is up. The
 * caller then checks what is missing.
 */
async function settled(
  watchers: readonly ResumingWatcher[],
  writers: ChangeWriters,
): Promise<void> {
  const deadline = performance.now() + limits.settleMs;
  while (
    performance.now() < deadline &&
    checkWatchStreams(watchers, writers.acknowledged).length > 0
  ) {
    await delay(200);
  }
}

async function put(url: string, body: string): Promise<void> {
  const headers = { "content-type": "text/plain" };
  const response = await fetch(url, { method: "PUT", body, headers });
  const text = await response.text();
  assert.ok(response.ok, text);
}
