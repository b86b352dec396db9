import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import type { Arcs } from "../../../cluster/sharding/arcs.ts";
import { Ring } from "../../../cluster/sharding/ring.ts";
import { circle } from "../../../cluster/sharding/tokens.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { ArcProbe } from "../arc-probe.ts";
import { ChangeCheck } from "../change-check.ts";
import { preload } from "../preload.ts";
import { SteadyClients } from "../steady-clients.ts";
import { type Store, withFlotilla } from "../store.ts";
import { ms, quantile } from "../table.ts";

/**
 * Changes the number of shards and the replication factor while 64 clients read and write.
 *
 * - `shards`: three nodes go from 8 to 16 shards and back, at half of the rate that they reach at
 *   most. A watcher follows all keys. Then one shard is added under full load.
 * - `factor`: five nodes go from 1 to 3 to 5 to 3 replicas, with a fifth of the keys.
 *
 * A probe writes one key of the moving arcs all the time. The pause of an arc move is the duration
 * of its first write that the new shard answers. The same probe then runs without a move.
 */

const { values } = parseArgs({
  options: {
    keys: { type: "string", default: "500000" },
    shards: { type: "string", default: "8" },
    calm: { type: "string", default: "10" },
    only: { type: "string", default: "shards,factor" },
  },
});
const [keys, shards, calmMs] = [
  Number(values.keys),
  Number(values.shards),
  1000 * Number(values.calm),
];
const [prefix, valueBytes] = ["k/", 256];

interface Job {
  readonly job_id: number;
  readonly state: string;
  readonly shards?: readonly number[];
  readonly moving?: { readonly arcs: Arcs } | null;
  readonly moved_key_count?: number;
}

const directory = await mkdtemp(join(tmpdir(), "flotilla-reshard-"));
try {
  if (values.only.includes("shards")) {
    await withFlotilla({ directory, shards }, changeShards);
  }
  if (values.only.includes("factor")) {
    await withFlotilla({ directory, shards, nodes: 5, replicationFactor: 1 }, changeFactor);
  }
} finally {
  await rm(directory, { recursive: true, force: true });
}

async function changeShards(store: Store): Promise<void> {
  await preload(store, { prefix, from: 1, to: keys, valueBytes });
  const rate = (await capacityOf(store, keys)) / 2;
  const check = new ChangeCheck(store.urls, prefix);
  await delay(1000);
  const clients = clientsOf(store, keys, rate, check.onWritten);
  await step("load alone", clients, () => delay(calmMs));
  const [probe, control] = [new ArcProbe(store.urls), new ArcProbe(store.urls)];
  const first = await ringOf(store);
  const added = await step(`${shards} to ${2 * shards} shards`, clients, async () =>
    follow(store, await ask(store, "POST", "/v1/shards", { add: shards }), probe),
  );
  const second = await ringOf(store);
  reportKeys(first, second, [added]);
  const removed = await step(`back to ${shards} shards`, clients, async () => {
    const jobs: Job[] = [];
    for (const id of added.shards ?? []) {
      jobs.push(await ask(store, "DELETE", `/v1/shards/${id}`));
    }
    for (const [at, job] of jobs.entries()) {
      jobs[at] = await follow(store, job, probe);
    }
    return jobs;
  });
  reportKeys(second, await ringOf(store), removed);
  await step("probe without a move", clients, async () => {
    await control.begin([{ first: 0, last: circle - 1 }]);
    await delay(3 * calmMs);
    await control.end();
  });
  await finish(clients);
  console.log(await check.report());
  reportTimes("that met a pause", probe.pausedMs);
  reportTimes("during moves", probe.allMs);
  reportTimes("without a move", control.allMs);
  console.log(`failed writes of the probe: ${probe.failures.length + control.failures.length}`);
  const full = clientsOf(store, keys, 0);
  await step("one more shard under full load", full, async () =>
    follow(store, await ask(store, "POST", "/v1/shards", { add: 1 }), null),
  );
  await finish(full);
}

async function changeFactor(store: Store): Promise<void> {
  const count = Math.ceil(keys / 5);
  await preload(store, { prefix, from: 1, to: count, valueBytes });
  // Five replicas cost much more than one, so this is about half of their capacity.
  const clients = clientsOf(store, count, (await capacityOf(store, count)) / 4);
  for (const factor of [3, 5, 3]) {
    const body = { replication_factor: factor };
    await step(`factor ${factor}`, clients, async () =>
      follow(store, await ask(store, "PUT", "/v1/replication-factor", body), null),
    );
  }
  await finish(clients);
}

function clientsOf(
  store: Store,
  keysOfEach: number,
  rate: number,
  onWritten: ChangeCheck["onWritten"] = () => {},
): SteadyClients {
  const urls = (): readonly string[] => store.urls;
  return new SteadyClients({
    clients: 64,
    rate,
    prefixes: [prefix],
    keysOfEach,
    valueBytes,
    urls,
    onWritten,
  });
}

/** Returns the requests per second of clients that never rest, after a warm-up. */
async function capacityOf(store: Store, count: number): Promise<number> {
  const clients = clientsOf(store, count, 0);
  await delay(calmMs);
  const startMs = performance.now();
  await step("full load", clients, () => delay(calmMs));
  await clients.stop();
  return (1000 * clients.between(startMs, startMs + calmMs).requests) / calmMs;
}

async function step<T>(name: string, clients: SteadyClients, run: () => Promise<T>): Promise<T> {
  const [startMs, failedBefore] = [performance.now(), clients.failures.length];
  const result = await run();
  const tookMs = performance.now() - startMs;
  const { requests, p99Ms } = clients.between(startMs, startMs + tookMs);
  const failed = clients.failures.length - failedBefore;
  console.log(
    `${name}: ${ms(tookMs)}, ${Math.round((1000 * requests) / tookMs)} requests/s, p99 ${ms(p99Ms)}, ${failed} failed`,
  );
  return result;
}

async function finish(clients: SteadyClients): Promise<void> {
  await clients.stop();
  console.log(
    `failed requests: ${clients.failures.length}, lost writes: ${(await clients.lost()).length}`,
  );
  clients.failures.slice(0, 20).forEach((failure) => console.log(failure));
}

async function ask<T = Job>(
  { urls }: Store,
  method: string,
  path: string,
  body?: object,
): Promise<T> {
  const json = body && {
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  };
  const response = await fetch(`${urls[0]}${path}`, { method, ...json });
  if (!response.ok) {
    throw new Error(`${method} ${path}: ${await response.text()}`);
  }
  return (await response.json()) as T;
}

/** Waits until a job is done, and lets the probe follow its arc moves. */
async function follow(store: Store, started: Job, probe: ArcProbe | null): Promise<Job> {
  let [job, shown] = [started, ""];
  while (job.state === "running") {
    const arcs = job.moving?.arcs;
    if (arcs !== undefined && JSON.stringify(arcs) !== shown) {
      shown = JSON.stringify(arcs);
      await probe?.begin(arcs);
    }
    await delay(50);
    job = await ask(store, "GET", `/v1/jobs/${job.job_id}`);
  }
  await probe?.end();
  if (job.state !== "done") {
    throw new Error(`job ${job.job_id} is ${job.state}`);
  }
  return job;
}

async function ringOf(store: Store): Promise<Ring> {
  type Tokens = { shards: readonly { shard: ShardId; tokens: readonly number[] }[] };
  const answer = await ask<Tokens>(store, "GET", "/v1/cluster/tokens");
  return new Ring({
    shards: answer.shards.map(({ shard, tokens }) => ({ id: shard, weight: 1, tokens })),
  });
}

/** Compares the shard of every key in two rings with the keys that the jobs have copied. */
function reportKeys(before: Ring, after: Ring, jobs: readonly Job[]): void {
  const [earlier, later] = [before.shares(), after.shares()];
  let [changed, between] = [0, 0];
  for (let number = 1; number <= keys; number++) {
    const key = Buffer.from(`${prefix}${number}`);
    const [from, to] = [before.shardOf(key), after.shardOf(key)];
    changed += Number(from !== to);
    between += Number(from !== to && later.has(from) && earlier.has(to));
  }
  const copied = jobs.reduce((sum, job) => sum + (job.moved_key_count ?? 0), 0);
  const ideal =
    keys * (1 - Math.min(earlier.size, later.size) / Math.max(earlier.size, later.size));
  const largest = Math.max(...later.values()) * later.size;
  console.log(
    `  ${changed} keys changed their shard and ${copied} were copied (ideal: ${ideal}), ${between} between shards that stay; the largest shard has ${largest.toFixed(3)} times the average share`,
  );
}

function reportTimes(name: string, timesMs: readonly number[]): void {
  const sorted = timesMs.toSorted((a, b) => a - b);
  const [p50, p99] = [0.5, 0.99].map((share) => ms(quantile(sorted, share)));
  console.log(`${sorted.length} writes of the probe ${name}: p50 ${p50}, p99 ${p99}`);
}
