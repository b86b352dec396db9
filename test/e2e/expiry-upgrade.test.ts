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

/** These deadlines outlast the test, which reads their remaining times. */
const keptCount = Number(process.env["FLOTILLA_TEST_KEYS"] ?? 3000);
const keptMs = 3_600_000;
/** These are spread over a time, so some end during the upgrade, and some after it. */
const count = 3000;
const spreadMs = 40_000 + keptCount / 10;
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
  const keptDueMs = new Map<string, number>();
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

  /** Writes keys below a prefix. Every tenth one is a delayed job. */
  const load = async (prefix: string, length: number, msOf: (at: number) => number) => {
    let next = 0;
    const send = async (): Promise<void> => {
      for (let first; (first = batchKeys * next++) < length;) {
        const operations = Array.from({ length: batchKeys }, (_, at) => {
          const ms = msOf(first + at);
          const key = `${prefix}${at % 10 === 0 ? "jobs" : "logins"}/${first + at}`;
          (prefix === "" ? dueMs : keptDueMs).set(key, performance.now() + ms);
          return { op: "put", key, value: "v", [at % 10 === 0 ? "delay" : "ttl"]: `${ms}ms` };
        });
        assert.ifError((await client.batch(operations)).find((each) => each instanceof Error));
      }
    };
    await Promise.all([send(), send(), send(), send()]);
  };
  await load("kept/", keptCount, () => keptMs);
  await load("", count, (at) => 1000 + ((at * 7919) % spreadMs));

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
  const lasting = keptCount + count - lateMs.size;
  context.diagnostic(`${lasting} deadlines have lasted through the upgrade`);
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
  for (let cursor = ""; cursor !== undefined;) {
    const path = `/v1/kv?prefix=kept/&keys_only=true&limit=1000${cursor && `&cursor=${cursor}`}`;
    const page = await (await fetch(`${urls[0]}${path}`)).json();
    for (const { key, expires_in_ms: ttlMs, job_state: job } of page.items) {
      lateMs.set(key, performance.now() + (ttlMs ?? job.delay_ms) - keptDueMs.get(key));
    }
    cursor = page.next_cursor;
  }
  assert.equal(lateMs.size, count + keptCount);
  const sorted = [...lateMs].sort(([, a], [, b]) => a - b);
  assert.ok(sorted[0][1] >= 0, `${sorted[0][0]} has ended ${-sorted[0][1]} ms early`);
  const [median, most] = [sorted[lateMs.size / 2], sorted.at(-1)].map(([, ms]) => Math.round(ms));
  context.diagnostic(`the ends were late by ${median} ms in the median, and by ${most} ms at most`);
  context.diagnostic(`the latest was that of ${sorted.at(-1)[0]}`);
  context.diagnostic(`${sorted.filter(([, ms]) => ms > 15_000).length} were more than 15 s late`);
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
