import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as fc from "fast-check";
import { decodeBlock } from "../../storage/backup/records/records.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { dataRecords } from "../../storage/backup/shards/shard-records.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { fuzzParameters } from "../support/seed.ts";

const intervalMs = 10_000;
const ttlMs = 600_000;

function create(): Promise<ShardHarness> {
  return ShardHarness.create({ deadlines: { idleMs: intervalMs } });
}

function remaining(harness: ShardHarness, key: string): number {
  return harness.machine.get(bytes(key))?.expiresInMs ?? -1;
}

function assertBetween(value: number, min: number, max: number): void {
  assert.ok(value >= min && value <= max, `${value} is not between ${min} and ${max}`);
}

/** Returns a shard with a key, a TTL group with a member, and a lock with a waiting client. */
async function withEachKind(): Promise<ShardHarness> {
  const harness = await create();
  harness.run(
    make.put("key", "1", { ttlMs }),
    { type: "group_keep", group: bytes("g"), ttlMs },
    make.put("member", "1", { ttlMs: { group: bytes("g") } }),
    make.acquire("lock", "a", { ttlMs }),
    make.acquire("lock", "b", { ttlMs }),
  );
  return harness;
}

describe("records with a time to live", () => {
  it("cost one row per interval while they are idle, however many they are", async () => {
    const harness = await withEachKind();
    for (let number = 0; number < 2500; number++) {
      harness.run(make.put(`k${number}`, "1", { ttlMs }));
    }
    await harness.lead(40_000);
    await harness.persist();
    const before = new Set(await harness.rows());
    const commands = await harness.lead(140_000);
    await harness.persist();
    assert.deepEqual(
      commands.map((each) => each.type === "ttl_checkpoint" && each.remaining.length),
      Array(10).fill(0),
    );
    assert.equal((await harness.rows()).filter((row) => !before.has(row)).length, 1);
  });

  it("expire on time, and then leave the shard silent", async () => {
    const harness = await withEachKind();
    await harness.lead(ttlMs - 1);
    assert.equal(harness.machine.deadlineCount, 4);
    assert.equal(remaining(harness, "key"), 1);
    assert.equal((await harness.lead(ttlMs)).filter(({ type }) => type === "expire").length, 4);
    await harness.lead(2 * ttlMs + intervalMs);
    assert.equal(harness.machine.deadlineCount, 0);
    assert.deepEqual(await harness.lead(3 * ttlMs), []);
  });

  it("are late by at most one interval after a restart and after a snapshot", async () => {
    const harness = await withEachKind();
    await harness.lead(309_000);
    await harness.persist();
    const other = await create();
    await harness.sendSnapshot(other);
    await harness.restart();
    for (const each of [harness, other]) {
      assertBetween(remaining(each, "key"), 291_000, 291_000 + intervalMs);
      const startMs = each.nowMs;
      await each.lead(startMs + 290_999);
      assert.equal(each.machine.deadlineCount, 4);
      const commands = await each.lead(startMs + 291_000 + intervalMs);
      assert.equal(commands.filter(({ type }) => type === "expire").length, 4);
    }
  });

  it("have their remaining time in a backup", async () => {
    const harness = await withEachKind();
    await harness.lead(309_000);
    harness.run(make.delete("other"));
    const { digest } = harness.machine;
    const records = dataRecords(harness.machine.freeze(), digest);
    const block = await records.next();
    await records.close();
    assert.ok(block !== null);
    assert.deepEqual(
      decodeBlock(Buffer.from(block.bytes)).map(
        (each) => "remainingMs" in each && each.remainingMs,
      ),
      [291_000, 291_000, null],
    );
  });

  it("start again when they are renewed", async () => {
    const harness = await withEachKind();
    await harness.lead(300_000);
    harness.run(make.touch("key", ttlMs), { type: "group_keep", group: bytes("g"), ttlMs });
    await harness.persist();
    await harness.restart();
    assert.deepEqual([remaining(harness, "key"), remaining(harness, "member")], [ttlMs, ttlMs]);
  });

  it("lose no time to slow commits, and correct a replica that was away", async () => {
    const [leader, away] = [await withEachKind(), await withEachKind()];
    const log = [];
    while (leader.nowMs < 400_000) {
      const due = await leader.due();
      const payloads = due.length === 0 ? [] : [leader.payloadOf(due)];
      leader.nowMs += 500;
      payloads.forEach((payload) => leader.applyEntry(payload));
      log.push(...payloads);
    }
    assert.equal(remaining(leader, "key"), 200_000);
    log.forEach((payload) => away.follow(payload));
    assertBetween(remaining(away, "key"), 200_000, 200_001 + intervalMs);
    assert.equal(away.machine.digest, leader.machine.digest);
  });

  it("keep running while their last entry waits for a leader", async () => {
    const [leader, follower] = [await withEachKind(), await withEachKind()];
    const payload = leader.payloadOf([]);
    follower.log(payload);
    follower.nowMs += 200_000;
    follower.applyEntry(payload);
    assertBetween(remaining(follower, "key"), 400_000, 400_001);
  });
});

it("No replica lets a key expire early, whatever leaders, delays and restarts there are", async () => {
  const step = fc.record({
    action: fc.constantFrom("put", "put", "lead", "apply", "apply", "restart"),
    replica: fc.nat(2),
    key: fc.constantFrom("a", "b", "c"),
    passedMs: fc.constantFrom(0, 0.4, 700, 5000, 10_000),
  });
  await fc.assert(
    fc.property(fc.array(step, { minLength: 30, maxLength: 80 }), async (steps) => {
      const replicas = [];
      for (const nowMs of [0, 1234.5, 900_000]) {
        const harness = await create();
        harness.run(make.delete("none"));
        harness.nowMs = nowMs;
        replicas.push({ harness, logged: 0, applied: 0, ends: new Map<string, number>() });
      }
      const log: { payload: Uint8Array; end: [string, number] | null }[] = [];
      let realMs = 0;
      for (const { action, replica, key, passedMs } of steps) {
        realMs += passedMs;
        replicas.forEach(({ harness }) => (harness.nowMs += passedMs));
        const own = replicas[replica] ?? assert.fail();
        const { harness, ends } = own;
        if (action === "restart") {
          await harness.persist();
          await harness.restart();
          continue;
        }
        log.slice(own.logged).forEach(({ payload }) => harness.log(payload));
        if (action === "apply") {
          for (const { payload, end } of log.slice(own.applied)) {
            harness.applyEntry(payload);
            own.applied += 1;
            ends.set(...(end ?? ["", 0]));
          }
        } else {
          // A leader has the whole log, but may propose before it has applied it.
          const put = encodeCommandEnvelope(plain(make.put(key, "1", { ttlMs: 90_000 })));
          const commands = action === "put" ? [put] : await harness.due(10, "prompt");
          const end = action === "put" ? ([key, realMs + 90_000] as [string, number]) : null;
          log.push({ payload: harness.payloadOf(commands), end });
        }
        own.logged = log.length;
        if (own.applied === log.length) {
          for (const [name, endMs] of ends) {
            assert.ok(realMs + Math.max(0, remaining(harness, name)) >= endMs - 1e-6);
          }
        }
      }
    }),
    fuzzParameters(150),
  );
});
