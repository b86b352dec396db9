import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { startCluster } from "../support/cluster.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { Writers } from "../support/writers.ts";
import { previousRelease, unpackRelease } from "./previous-release.ts";

const count = Number(process.env["FLOTILLA_TEST_KEYS"] ?? 3000);
/** The deadlines are spread over this time, so some end before the upgrade, and some after it. */
const spreadMs = 40_000 + count;
const batchKeys = 100;

test("no key and no delay ends early while a cluster of the previous release is upgraded", async (context) => {
  const oldFile = await unpackRelease(previousRelease, await temporaryDirectory(context));
  const flags = oldFile === null ? [`--feature-level=${previousRelease.featureLevel}`] : [];
  let mainFile = oldFile;
  const { cluster, urls } = await startCluster(context, { flags, mainFileOf: () => mainFile });
  await using client = new Flotilla({ endpoints: urls, timeout: `${limits.settleMs}ms` });
  const controller = new AbortController();
  const { signal } = controller;
  context.after(() => controller.abort());

  /** For each name, the time of its request plus its time to live or delay. */
  const dueMs = new Map<string, number>();
  const lateMs = new Map<string, number>();
  const ended = (key: string): void => {
    lateMs.set(key, lateMs.get(key) ?? performance.now() - dueMs.get(key));
  };
  const synced = Promise.withResolvers<void>();
  const watching = (async () => {
    for await (const event of client.watch({ prefix: "logins/", signal })) {
      assert.notEqual(event.type, "reset");
      if (event.type === "synced") {
        synced.resolve();
      } else if (event.type === "expire") {
        ended(event.key);
      }
    }
  })();
  const working = client.work("jobs/", { concurrency: 32, signal }, async (job) => ended(job.name));
  await synced.promise;

  let next = 0;
  const load = async (): Promise<void> => {
    for (let first; (first = batchKeys * next++) < count;) {
      const operations = Array.from({ length: batchKeys }, (_, at) => {
        const ms = 1000 + (((first + at) * 7919) % spreadMs);
        const key = `${at % 10 === 0 ? "jobs" : "logins"}/${first + at}`;
        dueMs.set(key, performance.now() + ms);
        return { op: "put", key, value: "v", [at % 10 === 0 ? "delay" : "ttl"]: `${ms}ms` };
      });
      assert.ifError((await client.batch(operations)).find((each) => each instanceof Error));
    }
  };
  await Promise.all([load(), load(), load(), load()]);

  const keyOf = (writer: number, at: number): string => `load-${writer}-${at % 20}`;
  const writers = new Writers({ writers: 4, keyOf, urls: () => urls, pauseMs: 5 });
  context.after(() => writers.stop());
  mainFile = null;
  flags.splice(0);
  for (const { id } of cluster.nodes) {
    await cluster.stop(id);
    await writers.restarts.start(cluster, id);
  }
  await eventually("the level has risen", limits.settleMs, async () => {
    return (await clusterSeenBy(urls[0])).feature_level === newestFeatureLevel || null;
  });
  context.diagnostic(
    `${count - lateMs.size} of ${count} deadlines have lasted through the upgrade`,
  );
  await eventually("every key and every delay has ended", spreadMs + limits.jobMs, async () => {
    await Promise.race([watching, working, sleep(500)]);
    const open = [
      ...dueMs
        .keys()
        .filter((key) => !lateMs.has(key))
        .take(5),
    ];
    if (open.length > 0) {
      throw new Error(`${count - lateMs.size} have not ended, such as ${open.join(" ")}`);
    }
    return true;
  });
  controller.abort();
  await Promise.all([watching, working, writers.stop()]);

  assert.deepEqual(writers.failures, []);
  const sorted = [...lateMs].sort(([, a], [, b]) => a - b);
  assert.ok(sorted[0][1] >= 0, `${sorted[0][0]} has ended ${-sorted[0][1]} ms early`);
  const [median, most] = [sorted[count / 2], sorted.at(-1)].map(([, ms]) => Math.round(ms));
  context.diagnostic(`the ends were late by ${median} ms in the median, and by ${most} ms at most`);
});

test("the time before a clean stop counts for a time to live", async (context) => {
  const { cluster, urls } = await startCluster(context, { nodes: 1, replicationFactor: 1 });
  await using client = new Flotilla({ endpoints: urls, timeout: `${limits.settleMs}ms` });
  await client.put("key", "v", { ttl: "1h" });
  // Shorter than the time after which an idle leader writes its clock to the log.
  await sleep(600);
  const before = (await client.get("key")).expiresInMs;
  await cluster.stop("n1");
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  const after = (await client.get("key")).expiresInMs;
  assert.ok(after <= before, `${before} ms have become ${after} ms`);
});
