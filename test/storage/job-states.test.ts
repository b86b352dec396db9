import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { Command, TransactionOperation } from "../../storage/commands/commands.ts";
import { afterFailure, newJob, type RetryPolicy } from "../../storage/commands/job-state.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";

const key = bytes("q/1");
const policy: RetryPolicy = { backoffMs: 1000, limit: { attempts: 3, deadLetter: bytes("f/1") } };
const delayed = (name: string, delayMs: number) =>
  make.put(name, "job", { job: { ...newJob, delayMs } });
const transaction = (...success: TransactionOperation[]): Command => ({
  ...{ type: "transaction", compares: [], success, failure: [] },
});
const valueOf = (harness: ShardHarness) => harness.machine.get(key)?.value.toString();
const jobOf = (harness: ShardHarness) => harness.machine.get(key)?.job;

async function free(harness: ShardHarness, limit = 100): Promise<readonly string[]> {
  const found = await harness.machine.freeKeys(bytes("q/"), limit, () => true);
  return found.map(({ key }) => Buffer.from(key).toString());
}

function take(harness: ShardHarness, more: { policy?: RetryPolicy; lane?: string } = { policy }) {
  const result = harness.run({ type: "take", key, owner: "w", ttlMs: 5000, ...more });
  assert.ok(result.type === "taken");
  const { token } = result;
  const fail = (error = "no") => harness.run({ type: "fail", key, token, error });
  return { token, fence: { lock: key, token }, fail };
}

async function started(first: Command = make.put("q/1", "old")): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  harness.run(first);
  return harness;
}

describe("A delayed job", () => {
  it("is passed and refused until its time, and then reported to watches", async () => {
    const harness = await started(delayed("q/1", 2000));
    harness.run(make.put("q/2", "job"), make.append("q/1", "!"));
    await harness.lead(1900);
    assert.deepEqual(await free(harness), ["q/2"]);
    assert.equal(harness.run({ type: "take", key, owner: "w", ttlMs: 1 }).type, "take_missed");
    const changes = harness.changes.length;
    await harness.lead(2000);
    assert.deepEqual(await free(harness), ["q/1", "q/2"]);
    assert.equal(harness.changes.length, changes + 1);
    assert.equal(jobOf(harness), undefined);
    assert.equal(harness.machine.deadlineCount, 0);
  });

  it("loses its delay with its key, and gets a new one from a put", async () => {
    const harness = await started(delayed("q/1", 1000));
    harness.nowMs = 1000;
    const late = harness.machine.dueCommands(10);
    harness.run(delayed("q/1", 5000));
    harness.applyDue(late);
    assert.equal(jobOf(harness)?.delayMs, 5000);
    harness.run(make.delete("q/1"));
    assert.equal(harness.machine.deadlineCount, 0);
  });

  it("stays if others have written it, and its delay has ended during the claim", async () => {
    const harness = await started();
    const { fence } = take(harness);
    harness.run(delayed("q/1", 1000));
    await harness.lead(1000);
    harness.run(make.delete("q/1", { fence }));
    assert.equal(valueOf(harness), "job");
  });

  it("stays as it is while the shard is closed for writes", async () => {
    const harness = await started();
    const { fail } = take(harness);
    harness.run(delayed("q/2", 1000), {
      type: "write_gate",
      number: 1,
      standbyId: "b",
      isClosed: true,
    });
    assert.deepEqual([await harness.lead(2000), fail().type], [[], "writes_closed"]);
    harness.run({ type: "write_gate", number: 1, standbyId: "b", isClosed: false });
    await harness.lead(2100);
    assert.deepEqual([await free(harness), fail().type], [["q/2"], "failed"]);
  });

  it("is counted when a claim expires that was made just before an undone closing", async () => {
    const harness = await started();
    take(harness);
    const gate = { type: "write_gate", number: 1, standbyId: "b" } as const;
    harness.run({ ...gate, isClosed: true });
    harness.run({ ...gate, isClosed: false });
    await harness.machine.deadlinesRead();
    await harness.lead(6000);
    assert.equal(jobOf(harness)?.attempts, 1);
  });

  for (const delayMs of [20_000, 600_000]) {
    it(`of ${delayMs} ms is never early, and little late, after a restart and a snapshot`, async () => {
      const leader = await started(delayed("q/1", delayMs));
      await leader.lead(0.4 * delayMs);
      await leader.persist();
      await leader.restart();
      await leader.lead(0.8 * delayMs);
      await leader.persist();
      const next = await ShardHarness.create();
      next.nowMs = leader.nowMs;
      await leader.sendSnapshot(next);
      await next.lead(delayMs - 1);
      assert.deepEqual(await free(next), []);
      await next.lead(1.5 * delayMs);
      assert.deepEqual(await free(next), ["q/1"]);
    });
  }
});

describe("A failed job", () => {
  it("waits twice as long each time, and keeps its claim after the last attempt", async () => {
    const harness = await started();
    for (const [attempts, delayMs] of [
      [1, 1000],
      [2, 2000],
    ] as const) {
      take(harness).fail();
      assert.deepEqual(jobOf(harness), { attempts, error: "no", delayMs, deadLetter: null });
      assert.equal(harness.machine.lockHolder(key), null);
      await harness.lead(harness.nowMs + delayMs);
    }
    take(harness).fail("last");
    assert.notEqual(harness.machine.lockHolder(key), null);
    await harness.lead(harness.nowMs + 6000);
    const last = { attempts: 3, error: "last", delayMs: 0, deadLetter: bytes("f/1") };
    assert.deepEqual(jobOf(harness), last);
  });

  it("waits at most an hour, or its first delay", () => {
    const after = (backoffMs: number) =>
      afterFailure({ ...newJob, attempts: 5000 }, "", { backoffMs, limit: null }).delayMs;
    assert.deepEqual([0, 1, 86_400_000].map(after), [0, 3_600_000, 86_400_000]);
  });

  it("pays for an expired claim, also after a restart, but not for one that is given back", async () => {
    const harness = await started();
    harness.run({ type: "lock_release", lock: key, owner: "w", token: take(harness).token });
    take(harness, {});
    await harness.lead(5000);
    assert.equal(jobOf(harness), undefined);
    const { fail } = take(harness, { policy, lane: "a" });
    await harness.persist();
    await harness.restart();
    await harness.lead(10_000);
    assert.deepEqual([jobOf(harness)?.attempts, jobOf(harness)?.error], [1, "the claim expired"]);
    assert.equal(fail().type, "lock_lost");
  });

  it("keeps its attempts when its holder writes it, and loses them when others do", async () => {
    const harness = await started();
    take(harness).fail();
    await harness.lead(1000);
    const { fence, fail } = take(harness);
    harness.run(make.put("q/1", "half", { fence }));
    fail();
    assert.equal(jobOf(harness)?.attempts, 2);
    harness.run(make.put("q/1", "new"));
    assert.deepEqual([jobOf(harness), await free(harness)], [undefined, ["q/1"]]);
  });
});

describe("A job that is written again while a worker has it", () => {
  type Claim = ReturnType<typeof take>;
  const endings: Record<string, (harness: ShardHarness, claim: Claim) => unknown> = {
    finishes: (harness, { fence }) => harness.run(make.delete("q/1", { fence })),
    "finishes in a transaction": (harness, { fence }) =>
      harness.run(transaction(make.put("done", "", { fence }), make.delete("q/1"))),
    fails: (_, { fail }) => fail(),
    dies: (harness) => harness.lead(5000),
  };
  for (const [name, end] of Object.entries(endings)) {
    it(`reaches the next worker if the first one ${name}`, async () => {
      const harness = await started();
      const claim = take(harness);
      harness.run(make.put("q/1", "new"));
      const { fence } = claim;
      for (const blind of [
        make.put("q/1", "own", { fence }),
        transaction(make.put("x", "", { fence }), make.put("q/1", "own")),
      ]) {
        assert.equal(harness.run(blind).type, "condition_failed");
      }
      harness.run(make.append("q/1", "!", { fence }));
      const changes = harness.changes.length;
      await end(harness, claim);
      assert.deepEqual([valueOf(harness), jobOf(harness)], ["new!", undefined]);
      assert.deepEqual(await free(harness), ["q/1"]);
      assert.ok(harness.changes.length > changes);
    });
  }

  it("is finished if only its holder has written it", async () => {
    const harness = await started();
    const { fence } = take(harness);
    harness.run(make.put("q/1", "1", { fence }), make.increment("q/1", 1n, { fence }));
    harness.run(
      transaction(make.put("x", "", { fence }), make.put("q/1", "3"), make.put("q/1", "4")),
    );
    harness.run(transaction(make.put("q/1", "5", { fence }), make.delete("q/1")));
    assert.deepEqual([valueOf(harness), harness.machine.lockHolder(key)], [undefined, null]);
  });

  it("is deleted below feature level 6, as the previous release does", async () => {
    const harness = await ShardHarness.create();
    const run = (command: Command) => harness.apply([{ ...plain(command), level: 5 }])[0]?.result;
    run(make.put("q/1", "old"));
    const taken = run({ type: "take", key, owner: "w", ttlMs: 5000 });
    assert.ok(taken?.type === "taken");
    run(make.put("q/1", "new"));
    run(make.delete("q/1", { fence: { lock: key, token: taken.token } }));
    assert.equal(valueOf(harness), undefined);
  });
});

describe("A search for free jobs", () => {
  it("reads the delayed ones only once", async (context) => {
    const harness = await ShardHarness.create();
    harness.apply(Array.from({ length: 2000 }, (_, at) => plain(delayed(`q/${1000 + at}`, 9000))));
    await harness.persist();
    assert.deepEqual(await free(harness, 1), []);
    const iterate = context.mock.method(harness.database, "iterate");
    for (const name of ["q/9", "q/1500", "q/0"]) {
      harness.run(make.put(name, "job"));
      assert.deepEqual(await free(harness, 1), [name]);
      harness.run(make.delete(name));
    }
    assert.equal(iterate.mock.callCount(), 0);
  });

  it(`agrees with a sorted list, also if keys change meanwhile (seed ${seed})`, async () => {
    const harness = await ShardHarness.create();
    const random = new Prng(seed);
    // Long names let the remembered keys reach their limit.
    const names = Array.from({ length: 200 }, (_, at) => `q/${100 + at}`.padEnd(2000, "x"));
    const ready = new Set<string>();
    const change = (count: number) => {
      for (let left = count; left > 0; left--) {
        const name = random.pick(names);
        const kind = random.pick([0, 1, 2]);
        harness.run(
          kind === 0 ? make.put(name, "") : kind === 1 ? delayed(name, 9) : make.delete(name),
        );
        ready[kind === 0 ? "add" : "delete"](name);
      }
    };
    for (let round = 0; round < 60; round++) {
      const searching = free(harness, random.pick([1, 5, 200]));
      change(random.pick([1, 5, 60]));
      await searching;
      const limit = random.pick([1, 5, 200]);
      const ids = (all: readonly string[]) => all.map((name) => name.slice(0, 5));
      assert.deepEqual(ids(await free(harness, limit)), ids([...ready].sort().slice(0, limit)));
    }
  });
});

describe("A job that its holder's transaction deletes in vain", () => {
  const updates = {
    not_a_number: make.increment("q/1", 1n),
    value_too_large: make.append("q/1", "more", { valueBytesMax: 5 }),
  };
  for (const [refusal, update] of Object.entries(updates)) {
    it(`keeps its value, so a later ${update.type} can be refused`, async () => {
      const harness = await started();
      const { fence } = take(harness);
      harness.run(make.put("q/1", "new"));
      const result = harness.run(transaction(make.delete("q/1", { fence }), update));
      assert.deepEqual([result.type, valueOf(harness)], [refusal, "new"]);
    });
  }

  it("counts in the size of the answer, from level 7 on", async () => {
    for (const [level, type] of [
      [6, "transaction"],
      [7, "value_too_large"],
    ] as const) {
      const harness = await ShardHarness.create({ limits: { transactionAnswerBytesMax: 5 } });
      const run = (command: Command) => harness.apply([{ ...plain(command), level }])[0]?.result;
      run(make.put("q/1", "old"));
      const taken = run({ type: "take", key, owner: "w", ttlMs: 5000 });
      assert.ok(taken?.type === "taken");
      run(make.put("q/1", "new"));
      const deletion = make.delete("q/1", { fence: { lock: key, token: taken.token } });
      const get = { type: "get", key } as const;
      assert.equal(run(transaction(deletion, get, get))?.type, type);
      assert.equal(valueOf(harness), "new");
    }
  });
});
