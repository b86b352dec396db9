import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import { DeadlineHeap } from "../../storage/state/deadline-heap.ts";
import { bytes, kindsOf, make, ShardHarness } from "../support/shard-harness.ts";
import { fuzzParameters } from "../support/seed.ts";
import { recomputeDigest } from "../support/rows.ts";

function exists(harness: ShardHarness, key: string): boolean {
  return harness.machine.get(bytes(key)) !== null;
}

function remaining(harness: ShardHarness, key: string): number | null | undefined {
  return harness.machine.get(bytes(key))?.expiresInMs;
}

describe("a key with a time to live", () => {
  it("exists until the time is over, and is then deleted with an event", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("k", "1", { ttlMs: 5000 }), make.put("stays", "2"));
    await harness.lead(4900);
    assert.ok(exists(harness, "k"));
    assert.equal(remaining(harness, "k"), 100);
    assert.equal(remaining(harness, "stays"), null);
    assert.equal(harness.expiredCount, 0);
    await harness.lead(5000);
    assert.equal(harness.expiredCount, 1);
    assert.ok(!exists(harness, "k"));
    assert.ok(exists(harness, "stays"));
    const event = harness.changes.at(-1)?.events[0];
    assert.equal(event?.kind, "expire");
    assert.equal(event.previous?.ttlMs, 5000);
    assert.equal(harness.machine.deadlineCount, 0);
  });

  it("lives as long as its last put, touch or keep says", async () => {
    const harness = await ShardHarness.create();
    const put = (key: string) => make.put(key, "1", { ttlMs: 2000 });
    harness.run(put("touched"), put("kept"), put("renewed"), put("freed"), put("forever"));
    await harness.lead(1000);
    harness.run(
      make.touch("touched", 5000),
      make.put("kept", "2", { ttlMs: "keep" }),
      make.increment("kept", 1n),
      make.put("renewed", "2", { ttlMs: 3000 }),
      make.touch("freed", null),
      make.put("forever", "2"),
    );
    assert.equal(harness.machine.get(bytes("kept"))?.ttlMs, 2000);
    await harness.lead(1900);
    assert.ok(exists(harness, "kept"));
    await harness.lead(2000);
    assert.ok(!exists(harness, "kept"));
    await harness.lead(3900);
    assert.ok(exists(harness, "renewed"));
    await harness.lead(4000);
    assert.ok(!exists(harness, "renewed"));
    await harness.lead(5900);
    assert.ok(exists(harness, "touched"));
    await harness.lead(6000);
    assert.ok(!exists(harness, "touched"));
    await harness.lead(60_000);
    assert.ok(exists(harness, "freed"));
    assert.ok(exists(harness, "forever"));
  });

  it("that is touched keeps its revision, version and value", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("k", "1", { ttlMs: 2000 }));
    const result = harness.run(make.touch("k", 9000));
    assert.deepEqual(result, { type: "touch", revision: 1, ttlMs: 9000 });
    const record = harness.machine.get(bytes("k"));
    assert.equal(record?.modRevision, 1);
    assert.equal(record?.version, 1);
    assert.equal(record?.ttlMs, 9000);
    assert.deepEqual(harness.run(make.touch("missing", 1)), { type: "not_found" });
  });

  it("does not expire if it was renewed after its expiration was proposed", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("k", "1", { ttlMs: 1000 }));
    await harness.lead(900);
    for (const renew of [make.touch("k", 1000), make.put("k", "2", { ttlMs: 1000 })]) {
      harness.nowMs += 1000;
      const due = await harness.due();
      assert.deepEqual(kindsOf(due), ["key"]);
      harness.run(renew);
      harness.applyDue(due);
      assert.ok(exists(harness, "k"));
    }
  });

  it("is proposed for expiration again if the first command was lost", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("k", "1", { ttlMs: 1000 }));
    await harness.lead(900);
    harness.nowMs = 1000;
    assert.deepEqual(kindsOf(await harness.due()), ["key"]);
    for (const now of [2000, 3000, 3900]) {
      harness.nowMs = now;
      assert.deepEqual(kindsOf(await harness.due()), []);
    }
    harness.nowMs = 4000;
    await harness.runDue();
    assert.ok(!exists(harness, "k"));
  });

  it("is over only by a command", async () => {
    const harness = await ShardHarness.create();
    await harness.lead(1000);
    harness.run(make.put("k", "1", { ttlMs: 1 }));
    harness.nowMs += 100;
    assert.ok(exists(harness, "k"));
    await harness.runDue();
    assert.ok(!exists(harness, "k"));
  });
});

describe("a change of leader", () => {
  it("gives clients that could not reach a leader time to renew", async () => {
    const harness = await ShardHarness.create({ deadlines: { graceMs: 500 } });
    harness.run(make.put("k", "1", { ttlMs: 1000 }));
    harness.nowMs = 5000;
    await harness.lead(5400);
    assert.ok(exists(harness, "k"));
    await harness.lead(5500);
    assert.ok(!exists(harness, "k"));
  });

  it("does not restart the time, because every replica counts it", async () => {
    const leader = await ShardHarness.create();
    const follower = await ShardHarness.create();
    for (const harness of [leader, follower]) {
      harness.run(make.put("k", "1", { ttlMs: 10_000 }));
    }
    await leader.lead(6000);
    follower.nowMs = 6000;
    await follower.lead(9900);
    assert.ok(exists(follower, "k"));
    await follower.lead(10_000);
    assert.ok(!exists(follower, "k"));
  });
});

describe("a restart", () => {
  it("extends a time to live by at most the time without an entry, and never shortens it", async () => {
    const harness = await ShardHarness.create({ deadlines: { idleMs: 4000 } });
    harness.run(make.put("k", "1", { ttlMs: 100_000 }));
    await harness.lead(27_000);
    await harness.persist();
    await harness.restart();
    assert.ok((remaining(harness, "k") ?? 0) >= 73_000);
    assert.ok((remaining(harness, "k") ?? 0) <= 73_000 + 4000);
  });

  it("after a clean stop loses no time", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("k", "1", { ttlMs: 100_000 }));
    await harness.lead(27_300);
    harness.applyDue([harness.machine.lastCommand() ?? assert.fail()]);
    await harness.persist();
    await harness.restart();
    assert.equal(remaining(harness, "k"), 72_700);
  });

  it("every six seconds loses less than half of them", async () => {
    const harness = await ShardHarness.create({ deadlines: { idleMs: 10_000 } });
    harness.run(make.put("k", "1", { ttlMs: 100_000 }));
    for (let run = 1; run <= 10; run++) {
      await harness.lead(run * 6000);
      await harness.persist();
      await harness.restart();
    }
    assert.ok((remaining(harness, "k") ?? Infinity) < 70_000);
  });

  it("does not shorten the time to live of keys that are replayed from the log", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.put("k", "1", { ttlMs: 5000 }));
    await harness.persist({ logOnly: true });
    harness.nowMs = 3000;
    await harness.restart();
    assert.equal(remaining(harness, "k"), 5000);
  });

  it("keeps the time of locks and their queues", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a", { ttlMs: 8000 }), make.acquire("l", "b", { ttlMs: 60_000 }));
    await harness.lead(7000);
    await harness.persist();
    await harness.restart();
    assert.equal(harness.machine.deadlineCount, 2);
    await harness.lead(7900);
    assert.equal(await lockHolder(harness), "a");
    await harness.lead(7000 + 1000 + 3500);
    assert.equal(await lockHolder(harness), "b");
  });
});

async function lockHolder(harness: ShardHarness): Promise<string | null> {
  const result = await harness.machine.query({ type: "lock", lock: bytes("l") });
  return result.type === "lock" ? (result.lock.holder?.owner ?? null) : null;
}

it("An expiration does not shorten a lock or a TTL group that was renewed meanwhile", async () => {
  const group = { type: "group_keep", group: bytes("g"), ttlMs: 8000 } as const;
  for (const renew of [group, make.acquire("l", "a", { ttlMs: 8000 })]) {
    const harness = await ShardHarness.create();
    harness.run(renew);
    await harness.lead(7900);
    harness.nowMs = 8000;
    const due = await harness.due();
    assert.equal(kindsOf(due).length, 1);
    harness.run(renew);
    harness.applyDue(due);
    await harness.lead(15_900);
    assert.equal(harness.machine.deadlineCount, 1, renew.type);
  }
});

it("The due commands are at most as many as requested, and none if nothing is due", async () => {
  const harness = await ShardHarness.create();
  await harness.runDue();
  for (let number = 0; number < 50; number++) {
    harness.run(make.put(`k${number}`, "1", { ttlMs: 1000 }));
  }
  harness.nowMs = 1000;
  for (let round = 0; round < 3; round++) {
    assert.ok((await harness.runDue(20)).length <= 20);
  }
  assert.deepEqual([await harness.runDue(20), harness.machine.deadlineCount], [[], 0]);
});

it("When the state is replaced, its deadlines are replaced, too", async () => {
  const source = await ShardHarness.create();
  source.run(make.put("new", "1", { ttlMs: 5000 }), make.acquire("l", "a", { ttlMs: 9000 }));
  await source.persist();
  const target = await ShardHarness.create();
  target.run(make.put("old", "1", { ttlMs: 5000 }));
  await target.persist();
  await source.sendSnapshot(target);
  assert.equal(target.machine.deadlineCount, 2);
  assert.equal(remaining(target, "new"), 5000);
  await target.lead(5000);
  assert.ok(!exists(target, "new"));
});

it("A second expiration of the same key has no effect", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.put("k", "1", { ttlMs: 1000 }));
  await harness.lead(900);
  harness.nowMs = 1000;
  const due = await harness.due();
  harness.applyDue(due);
  harness.applyDue(due);
  assert.equal(harness.machine.deadlineCount, 0);
  assert.equal(await recomputeDigest(harness.machine), harness.machine.digest);
});

it("The heap returns the earliest deadline first, after any additions, moves and removals", async () => {
  const step = fc.record({
    action: fc.constantFrom("add", "move", "remove"),
    target: fc.nat(),
    wakeMs: fc.integer({ min: 0, max: 50 }),
  });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 200 }), (steps) => {
      const heap = new DeadlineHeap<{ wakeMs: number; place: number }>();
      const items: { wakeMs: number; place: number }[] = [];
      for (const { action, target, wakeMs } of steps) {
        const item = items[target % Math.max(1, items.length)];
        if (action === "add" || item === undefined) {
          const added = { wakeMs, place: -1 };
          items.push(added);
          heap.add(added);
        } else if (action === "move") {
          heap.move(item, wakeMs);
        } else {
          heap.remove(item);
          items.splice(items.indexOf(item), 1);
          assert.equal(item.place, -1);
        }
        assert.equal(heap.size, items.length);
        assert.equal(
          heap.first?.wakeMs,
          items.length === 0 ? undefined : Math.min(...items.map((each) => each.wakeMs)),
        );
      }
    }),
    fuzzParameters(300),
  );
});
