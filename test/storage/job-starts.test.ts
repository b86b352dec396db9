// When a job runs again: at a time of day, as its worker says, and after its worker has died.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { Command, TransactionOperation } from "../../storage/commands/commands.ts";
import { newJob, type RetryPolicy } from "../../storage/commands/job-state.ts";
import type { TakeCommand } from "../../storage/commands/lock-commands.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

const key = bytes("q/1");
const limited = (attempts: number): RetryPolicy => ({
  backoffMs: 0,
  limit: { attempts, deadLetter: bytes("f/1") },
});
const jobOf = (harness: ShardHarness) => harness.machine.get(key)?.job;
const transaction = (...success: TransactionOperation[]): Command => ({
  type: "transaction",
  compares: [],
  success,
  failure: [],
});

async function free(harness: ShardHarness): Promise<readonly string[]> {
  const found = await harness.machine.freeKeys(bytes("q/"), 100, () => true);
  return found.map((each) => Buffer.from(each.key).toString());
}

function take(harness: ShardHarness, more: Partial<TakeCommand> = {}) {
  const result = harness.run({ type: "take", key, owner: "w", ttlMs: 5000, ...more });
  assert.ok(result.type === "taken", result.type);
  return { lock: more.key ?? key, token: result.token };
}

async function restart(harness: ShardHarness): Promise<void> {
  await harness.persist();
  await harness.restart();
}

describe("A delay", () => {
  it("that ends at a time of day follows only that clock, also while the node is down", async () => {
    let wallMs = 1_800_000_000_000;
    const harness = await ShardHarness.create({ deadlines: { wallClock: () => wallMs } });
    const atMs = wallMs + 10_000;
    harness.run(make.put("q/1", "job", { job: { ...newJob, delayMs: 10_000, atMs } }));
    wallMs -= 5000;
    await harness.lead(60_000);
    assert.equal(jobOf(harness)?.delayMs, 15_000);
    wallMs = atMs - 1;
    await restart(harness);
    await harness.lead(61_000);
    assert.deepEqual(await free(harness), []);
    wallMs = atMs;
    await harness.runDue();
    assert.deepEqual([await free(harness), jobOf(harness)], [["q/1"], undefined]);
  });

  it("neither ends nor begins again with a put that keeps it, or with a touch", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("q/1", "job", { job: { ...newJob, delayMs: 2000 } }));
    await harness.lead(1000);
    const put = make.put("q/1", "new", { keepsDelay: true });
    harness.run(put, transaction(put), {
      type: "touch",
      key,
      ttlMs: 9000,
      condition: null,
      fence: null,
    });
    await harness.lead(1900);
    assert.deepEqual(await free(harness), []);
    await harness.lead(2000);
    assert.deepEqual(await free(harness), ["q/1"]);
  });

  it("ends although its node restarts again and again", async () => {
    const harness = await ShardHarness.create({ deadlines: { idleMs: 1000 } });
    harness.run(make.put("q/1", "job", { job: { ...newJob, delayMs: 10_000 } }));
    while ((await free(harness)).length === 0) {
      assert.ok(harness.nowMs < 20_000, "the delay does not advance");
      await harness.lead(harness.nowMs + 1500);
      await restart(harness);
    }
    assert.ok(harness.nowMs >= 10_000);
  });
});

describe("A job that its holder puts again", () => {
  type Fence = ReturnType<typeof take>;
  const later = (fence: Fence, delayMs: number) =>
    make.put("q/1", "next", { fence, job: { ...newJob, delayMs } });
  const finish = (fence: Fence) => make.delete("q/1", { fence });
  const ways: Record<string, (harness: ShardHarness, fence: Fence) => unknown> = {
    "and finishes": (harness, fence) => harness.run(later(fence, 1000), finish(fence)),
    "without a wait": (harness, fence) => harness.run(later(fence, 0), finish(fence)),
    "in the transaction that finishes it": (harness, fence) =>
      harness.run(transaction(later(fence, 1000), make.delete("q/1"))),
    "and updates": (harness, fence) =>
      harness.run(
        later(fence, 1000),
        make.put("q/1", "next", { fence, keepsDelay: true }),
        finish(fence),
      ),
    "and finishes after the delay and a restart": async (harness, fence) => {
      harness.run(later(fence, 500));
      await harness.lead(900);
      await restart(harness);
      harness.run(transaction(finish(fence)));
    },
  };
  for (const [name, run] of Object.entries(ways)) {
    it(`${name} runs again, with all its attempts`, async () => {
      const harness = await ShardHarness.create();
      harness.run(make.put("q/1", "job", { job: { ...newJob, attempts: 2, error: "no" } }));
      await run(harness, take(harness));
      await harness.lead(1000);
      assert.deepEqual([await free(harness), jobOf(harness)], [["q/1"], undefined]);
    });
  }
});

describe("A job whose claim has expired", () => {
  it("is offered alone and in turn, so that one without a policy cannot starve the others", async () => {
    const harness = await ShardHarness.create();
    for (const name of ["q/1", "q/2"]) {
      harness.run(make.put(name, "job"));
      take(harness, { key: bytes(name) });
      await harness.lead(harness.nowMs + 100);
    }
    harness.run(make.put("q/3", "job"));
    await harness.lead(6000);
    assert.deepEqual(await free(harness), ["q/1", "q/3"]);
    const reserved = await harness.machine.freeKeys(bytes("q/"), 1, () => false);
    assert.equal(reserved.length, 1, "a suspect is offered again if no other key is free");
    assert.equal(jobOf(harness), undefined);
    assert.deepEqual(harness.run({ type: "take", key, owner: "w", ttlMs: 1 }), {
      type: "take_apart",
      isLast: false,
    });
    take(harness, { lane: "a" });
    assert.deepEqual(await free(harness), ["q/3"]);
    await harness.lead(12_000);
    assert.deepEqual(await free(harness), ["q/2", "q/3"]);
  });

  it("loses its last attempt only if it has run apart, and is cleared by a reported failure", async () => {
    const harness = await ShardHarness.create();
    const policy = limited(3);
    harness.run(make.put("q/1", "job"));
    take(harness, { policy });
    await harness.lead(6000);
    const { token } = take(harness, { policy, lane: "a" });
    harness.run({ type: "fail", key, token, error: "no" });
    take(harness, { policy });
    await harness.lead(12_000);
    assert.deepEqual(jobOf(harness), { ...newJob, attempts: 2, error: "no" });
    const asked = harness.run({ type: "take", key, owner: "w", ttlMs: 1, policy });
    assert.deepEqual(asked, { type: "take_apart", isLast: true });
    take(harness, { policy, lane: "*" });
    await restart(harness);
    await harness.lead(18_000);
    assert.deepEqual([jobOf(harness)?.attempts, jobOf(harness)?.deadLetter], [3, bytes("f/1")]);
  });

  it("becomes a dead letter if it would expire during its backoff", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("q/1", "job", { ttlMs: 60_000 }));
    take(harness, { policy: { ...limited(3), backoffMs: 60_000 } });
    await harness.lead(6000);
    assert.deepEqual(jobOf(harness)?.deadLetter, bytes("f/1"));
  });
});
