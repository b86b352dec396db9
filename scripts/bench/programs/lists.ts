import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { parseArgs } from "node:util";
import { Flotilla } from "../../../client/index.ts";
import { runProgram } from "../../lib/program.ts";
import { settle } from "../measure.ts";
import { preload } from "../preload.ts";
import { withFlotilla } from "../store.ts";
import { median, ms, quantile, timeOf } from "../table.ts";

/** Compares reverse lists and counts with plain lists, on three nodes, in alternating rounds. */

const { values } = parseArgs({
  options: {
    keys: { type: "string", default: "100000" },
    rounds: { type: "string", default: "3" },
  },
});
const [keys, rounds] = [Number(values.keys), Number(values.rounds)];
const prefix = "key/";
const pagesPerRound = 100;
const periodMs = 2000;

/** Runs the tasks in turn, and prints their median times. */
async function compare(times: number, tasks: Record<string, () => Promise<void>>): Promise<void> {
  const rows = Object.entries(tasks).map(([name, run]) => ({
    name,
    run,
    took: new Array<number>(),
  }));
  for (let round = 0; round < times; round++) {
    for (const { run, took } of round % 2 === 0 ? rows : rows.toReversed()) {
      took.push(await timeOf(run));
    }
  }
  for (const { name, took } of rows) {
    const ratio = median(took) / median(rows[0]?.took ?? []);
    console.log(`| ${name} | ${ms(median(took))} | ${ratio.toFixed(2)} |`);
  }
}

async function readTen(url: string, reverse: boolean): Promise<void> {
  const answer = await fetch(`${url}/v1/kv?prefix=${prefix}&limit=10&reverse=${reverse}`);
  assert.equal(((await answer.json()) as { items: unknown[] }).items.length, 10);
}

async function listAll(client: Flotilla): Promise<void> {
  let count = 0;
  for await (const _ of client.list({ prefix, keysOnly: true })) {
    count += 1;
  }
  assert.equal(count, keys);
}

/** Prints the latency of a client that reads and writes, without and during repeated counts. */
async function compareLatency(other: Flotilla, count: () => Promise<void>): Promise<void> {
  const periods = Object.entries({ "no count": () => delay(100), "a count": count }).map(
    ([name, run]) => ({ name, run, get: new Array<number>(), put: new Array<number>() }),
  );
  // The first round only warms the nodes up.
  for (let round = 0; round <= rounds; round++) {
    for (const { run, get, put } of periods) {
      const endMs = performance.now() + periodMs;
      const isOpen = () => performance.now() < endMs;
      const repeat = async (step: () => Promise<unknown>): Promise<void> => {
        while (isOpen()) {
          await step();
        }
      };
      const request = async (): Promise<void> => {
        put.push(await timeOf(() => other.put(`other/${put.length % 100}`, "value")));
        get.push(await timeOf(() => other.get(`${prefix}${1 + ((get.length * 7919) % keys)}`)));
      };
      await Promise.all([repeat(run), repeat(request)]);
      if (round === 0) {
        [get.length, put.length] = [0, 0];
      }
    }
  }
  console.log(
    "\n| beside | get p50 | get p99 | put p50 | put p99 |\n| --- | ---: | ---: | ---: | ---: |",
  );
  for (const { name, get, put } of periods) {
    const sorted = [get, put].map((took) => took.toSorted((a, b) => a - b));
    const cells = sorted.flatMap((took) => [0.5, 0.99].map((share) => ms(quantile(took, share))));
    console.log(`| ${name} | ${cells.join(" | ")} |`);
  }
}

await runProgram(async () => {
  const directory = await mkdtemp(join(tmpdir(), "flotilla-lists-"));
  await withFlotilla({ directory, shards: 8 }, async (store) => {
    const [url = ""] = store.urls;
    await preload(store, { prefix, from: 1, to: keys, valueBytes: 100 });
    await settle([store], 15);
    await using client = new Flotilla({ endpoints: [...store.urls], timeout: "60s" });
    await using other = new Flotilla({ endpoints: [...store.urls], timeout: "60s" });
    const count = async (): Promise<void> => assert.equal(await client.count({ prefix }), keys);
    console.log(
      `| among ${keys.toLocaleString("en")} keys | median | ratio |\n| --- | ---: | ---: |`,
    );
    await compare(rounds * pagesPerRound, {
      "the first ten": () => readTen(url, false),
      "the last ten": () => readTen(url, true),
    });
    await compare(rounds, {
      "count them": count,
      "list them, without values": () => listAll(client),
    });
    await compareLatency(other, count);
  }).finally(() => rm(directory, { recursive: true, force: true }));
});
