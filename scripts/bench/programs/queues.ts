import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { parseArgs } from "node:util";
import { Flotilla } from "../../../client/index.ts";
import { runProgram } from "../../lib/program.ts";
import { type JobQueue, withBullMq } from "../bullmq.ts";
import { printRatios, settle } from "../measure.ts";
import { withFlotilla } from "../store.ts";
import { median, ms, rate, timeOf } from "../table.ts";

/**
 * Measures jobs per second beside BullMQ and another checkout, and takes behind delayed jobs. Needs
 * `redis-server`.
 */

const { values } = parseArgs({
  options: {
    delayed: { type: "string", default: "100000" },
    jobs: { type: "string", default: "3000" },
    concurrency: { type: "string", default: "64" },
    nodes: { type: "string", default: "3" },
    release: { type: "string" },
    rounds: { type: "string", default: "3" },
  },
});
const delayed = Number(values.delayed);
const jobs = Number(values.jobs);
const concurrency = Number(values.concurrency);
const rounds = Number(values.rounds);
const cluster = { nodes: Number(values.nodes), shards: 8 };
const checkout = values.release === undefined ? undefined : resolve(values.release);
const text = "x".repeat(100);
const policy = { attempts: 5, backoff: "1s", failed: "failed/" } as const;
const takesPerRound = 50;
const delayMs = 500;

/** Calls `run` with the numbers below `count`, `width` calls at a time. */
async function inParallel(
  count: number,
  width: number,
  run: (at: number) => Promise<unknown>,
): Promise<void> {
  let next = 0;
  const lane = async (): Promise<void> => {
    while (next < count) {
      await run(next++);
    }
  };
  await Promise.all(Array.from({ length: width }, lane));
}

function queueOf(client: Flotilla): JobQueue {
  return {
    add: (value) => client.enqueue("jobs/", value),
    work: async (count, width) => {
      const stop = new AbortController();
      let left = count;
      const options = { ...policy, concurrency: width, signal: stop.signal };
      await client.work("jobs/", options, async () => void (--left === 0 && stop.abort()));
    },
  };
}

async function compareRates(queues: Readonly<Record<string, JobQueue>>): Promise<void> {
  const rows = Object.entries(queues).map(([name, queue]) => ({
    name,
    queue,
    took: new Array<number[]>(),
  }));
  // The first round only warms up.
  for (let round = 0; round <= rounds; round++) {
    for (const { queue, took } of round % 2 === 0 ? rows : rows.toReversed()) {
      const addMs = await timeOf(() => inParallel(jobs, concurrency, () => queue.add(text)));
      const workMs = await timeOf(() => queue.work(jobs, concurrency));
      took.push([addMs, workMs, addMs + workMs]);
    }
  }
  console.log(
    `| ${concurrency} jobs at a time | added | worked | both |\n| --- | ---: | ---: | ---: |`,
  );
  for (const { name, took } of rows) {
    const medians = [0, 1, 2].map((at) => median(took.slice(1).map((each) => each[at] ?? NaN)));
    console.log(`| ${name} | ${medians.map((each) => rate((1000 * jobs) / each)).join(" | ")} |`);
  }
  if (checkout !== undefined) {
    const [own = [], other = []] = rows.map(({ took }) => took.slice(1).map((each) => each[2]));
    const ratios = own.map((tookMs = NaN, round) => (other[round] ?? NaN) / tookMs);
    console.log();
    printRatios("add and work", ratios, checkout);
  }
}

/** Calls `use` with the queue of `--release`, if any: its own client on its own nodes. */
async function withRelease(
  directory: string,
  use: (queues: Readonly<Record<string, JobQueue>>) => Promise<void>,
): Promise<void> {
  if (checkout === undefined) {
    return use({});
  }
  const url = pathToFileURL(join(checkout, "client", "index.ts"));
  const released = (await import(url.href)) as { Flotilla: typeof Flotilla };
  await withFlotilla({ ...cluster, directory, checkout }, async ({ urls }) => {
    await using client = new released.Flotilla({ endpoints: [...urls], timeout: "60s" });
    await use({ [checkout]: queueOf(client) });
    assert.equal(await client.count({ prefix: "jobs/" }), 0);
  });
}

/** Their names sort before those of enqueued jobs. */
async function addDelayed(client: Flotilla): Promise<void> {
  await inParallel(Math.ceil(delayed / 100), 6, async (batch) => {
    const keys = Array.from(
      { length: Math.min(100, delayed - 100 * batch) },
      (_, at) => `behind/-${batch}-${at}`,
    );
    await client.batch(keys.map((key) => ({ op: "put", key, value: text, delay: "24h" }) as const));
  });
  assert.equal((await client.queue("behind/")).delayed, delayed);
}

/** Resolves to the time of a take of a new job. A delayed job is already awaited when it is due. */
async function timeOfTake(client: Flotilla, prefix: string, isDelayed: boolean): Promise<number> {
  const dueMs = performance.now() + delayMs;
  const key = await client.enqueue(prefix, text, isDelayed ? { delay: delayMs } : {});
  const fromMs = isDelayed ? dueMs : performance.now();
  await using job = await client.take(prefix, policy);
  const tookMs = performance.now() - fromMs;
  assert.equal(job.entry.key, key);
  await job.finish();
  return tookMs;
}

async function compareTakes(
  client: Flotilla,
  name: string,
  times: number,
  isDelayed: boolean,
): Promise<void> {
  const alone: number[] = [];
  const behind: number[] = [];
  for (let round = 0; round < times; round++) {
    alone.push(await timeOfTake(client, "alone/", isDelayed));
    behind.push(await timeOfTake(client, "behind/", isDelayed));
  }
  const cells = [alone, behind].map((took) => `${ms(median(took))} (${ms(Math.max(...took))})`);
  console.log(
    `| ${name} | ${cells.join(" | ")} | ${(median(behind) / median(alone)).toFixed(2)} |`,
  );
}

await runProgram(async () => {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-queues-"));
  await withFlotilla({ ...cluster, directory }, async (store) => {
    await using client = new Flotilla({ endpoints: [...store.urls], timeout: "60s" });
    await withBullMq(join(directory, "bullmq"), (bullMq) =>
      withRelease(join(directory, "release"), (released) =>
        compareRates({
          [`Flotilla, nodes: ${values.nodes}`]: queueOf(client),
          ...released,
          "BullMQ, one Redis": bullMq,
        }),
      ),
    );
    assert.equal(await client.count({ prefix: "jobs/" }), 0);
    await addDelayed(client);
    await settle([store], 15);
    const head = `| median (longest) | alone | behind ${delayed.toLocaleString("en")} delayed jobs | ratio |`;
    console.log(`\n${head}\n| --- | ---: | ---: | ---: |`);
    await compareTakes(client, "a take", rounds * takesPerRound, false);
    await compareTakes(client, "from due to taken", rounds * 3, true);
  }).finally(() => rm(directory, { recursive: true, force: true }));
});
