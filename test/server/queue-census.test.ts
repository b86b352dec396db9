import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Revision } from "../../cluster/types.ts";
import { queueMetricsSetting } from "../../server/base/config/queue-metrics.ts";
import type { ListedJob } from "../../server/data/queues/job-list.ts";
import { QueueCensus } from "../../server/data/queues/queue-census.ts";
import { newJob } from "../../storage/commands/job-state.ts";

function jobOf(number: number, state: ListedJob["state"] = "waiting", revision = 1): ListedJob {
  return { ...newJob, key: Buffer.from(`q/${number}`), revision: Revision(revision), state };
}

/** A census of one queue. `after` lets time pass, and returns the figures as text. */
function scene(...jobs: ListedJob[]) {
  const world = { jobs, nowMs: 0, pageMs: 0, reads: 0, isInCharge: true, isDown: false };
  const census = new QueueCensus({
    prefixes: ["q/"],
    isInCharge: () => world.isInCharge,
    clock: () => world.nowMs,
    log: { warn() {} },
    list: async ({ start, limit }) => {
      assert.ok(!world.isDown);
      const first = Number(Buffer.from(start).subarray(2).toString());
      const page = world.jobs.slice(first, first + limit);
      world.nowMs += world.pageMs;
      world.reads += page.length;
      return { jobs: page, next: world.jobs[first + limit]?.key ?? null };
    },
  });
  const after = async (ms: number) => {
    world.nowMs += ms;
    census.tick();
    await setImmediate();
    return census.figures
      .flatMap((each) => [...Object.values(each.jobs), each.oldestMs])
      .map(({ value, accuracy }) => `${value}${accuracy === "exact" ? "" : "+"}`)
      .join(" ");
  };
  return { world, census, after };
}

test("the age of a job counts from the time when it became free", async () => {
  const { world, after } = scene(jobOf(0), jobOf(1, "delayed"), jobOf(2, "taken"));
  // Nobody knows how long the job has waited before the first count.
  assert.equal(await after(0), "1 1 1 0+");
  assert.equal(await after(20_000), "1 1 1 20000+");
  world.jobs = [jobOf(0, "waiting", 2), jobOf(1, "waiting", 2)];
  assert.equal(await after(5000), "2 0 0 0");
  assert.equal(await after(5000), "2 0 0 5000");
  world.jobs = [];
  assert.equal(await after(5000), "0 0 0 0");
});

test("a long or slow queue costs bounded work, and its figures say so", async () => {
  const { world, after } = scene(...Array.from({ length: 10_001 }, (_, at) => jobOf(at)));
  assert.equal(await after(0), "10000+ 0+ 0+ 0+");
  await after(4999);
  assert.equal(world.reads, 10_000);
  world.pageMs = 600;
  assert.equal(await after(1), "1000+ 0+ 0+ 6200+");
});

test("only the node in charge has figures, and none that are old", async () => {
  const { world, census, after } = scene(jobOf(0));
  await after(0);
  world.isInCharge = false;
  assert.deepEqual([await after(5000), world.reads], ["", 1]);
  world.isInCharge = true;
  world.isDown = true;
  assert.equal(await after(0), "");
  world.isDown = false;
  assert.equal(await after(5000), "1 0 0 10000+");
  world.nowMs += 30_001;
  assert.deepEqual(census.figures, []);
});

test("--queue-metrics takes a few prefixes that end with a separator", () => {
  const { parse } = queueMetricsSetting("");
  assert.deepEqual(parse("mail/, {a}sms:,mail/"), { value: ["mail/", "{a}sms:"] });
  const many = Array.from({ length: 11 }, (_, at) => `${at}/`).join();
  assert.deepEqual(["mail", "mail/,", many].map(parse), [null, null, null]);
});
