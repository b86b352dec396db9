import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision } from "../../cluster/types.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

const KiB = 1024;

/** Returns the estimate for a command in whole KiB. */
function estimatedKiB({ machine }: ShardHarness, command: Command): number {
  const { storedBytes, sharedBytes, end } = machine.storedBytes.estimate(command);
  end();
  return Math.floor((storedBytes + sharedBytes) / KiB);
}

/** Returns a shard with locks `0`, `1`, ... Each has a row of more than 200 KiB. */
async function withLargeLocks(count: number): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  const more = { value: bytes("v".repeat(4 * KiB)), ttlMs: 40_000 };
  for (let at = 0; at < 50 * count; at += 1) {
    harness.run(make.acquire(String(at % count), `owner ${at}`, more));
  }
  await harness.persist();
  return harness;
}

test("an estimate includes the earlier writes of a key until they have ended", async () => {
  const harness = await ShardHarness.create();
  const earlier = [
    make.put("a", "x".repeat(100 * KiB)),
    make.put("a", "x".repeat(50 * KiB)),
    make.append("a", "x".repeat(3 * KiB)),
  ].map((command) => harness.machine.storedBytes.estimate(command));
  const sizes = [estimatedKiB(harness, make.append("a", ""))];
  assert.equal(estimatedKiB(harness, make.append("b", "")), 0);
  for (const { end } of earlier) {
    end();
    sizes.push(estimatedKiB(harness, make.append("a", "")));
  }
  assert.deepEqual(sizes, [103, 53, 3, 0]);
});

test("an estimate includes the earlier writes of the same transaction", async () => {
  const harness = await ShardHarness.create();
  const success = [make.put("a", "x".repeat(10 * KiB)), make.append("a", ""), make.append("a", "")];
  assert.equal(
    estimatedKiB(harness, { type: "transaction", compares: [], success, failure: [] }),
    20,
  );
});

test("an estimate includes the TTL group that a key joins or leaves", async () => {
  const harness = await ShardHarness.create();
  const ttlMs = { group: bytes("g") };
  harness.run({ type: "group_keep", ...ttlMs, ttlMs: 5000 }, make.put("member", "", { ttlMs }));
  for (let at = 0; at < 30; at += 1) {
    harness.run(make.put(String(at).padEnd(KiB), "", { ttlMs }));
  }
  const commands = [
    make.put("new", "", { ttlMs }),
    make.delete("member"),
    make.append("member", ""),
  ];
  assert.deepEqual(
    commands.map((command) => estimatedKiB(harness, command)),
    [30, 30, 0],
  );
});

test("an estimate includes the lock of a fence, but not as memory", async () => {
  const fence = { lock: bytes("0"), token: Revision(1) };
  const { machine } = await withLargeLocks(1);
  const { storedBytes, sharedBytes } = machine.storedBytes.estimate(make.put("a", "", { fence }));
  assert.deepEqual([storedBytes, Math.floor(sharedBytes / KiB)], [0, 50]);
});

test("of the waiting commands of one lock, only one needs memory for its queue", async () => {
  const { machine } = await withLargeLocks(2);
  const release = { type: "lock_release", lock: bytes("0"), owner: "o", token: null };
  const commands = [
    make.acquire("0", "a"),
    make.acquire("0", "b"),
    release,
    make.acquire("1", "a"),
  ];
  for (let round = 0; round < 2; round++) {
    const estimates = commands.map((command) => machine.storedBytes.estimate(command));
    const sizes = estimates.map(({ storedBytes }) => Math.floor(storedBytes / KiB));
    assert.deepEqual(sizes, [50, 0, 0, 50]);
    estimates.forEach(({ end }) => end());
  }
});

test("a large put pays for an old value of its own size, unless it returns that value", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.put("a", "x".repeat(100 * KiB)));
  const put = make.put("a", "y".repeat(64 * KiB));
  const puts = [put, { ...put, wantPrevious: true }, make.put("a", "y")];
  assert.deepEqual(
    puts.map((command) => estimatedKiB(harness, command)),
    [36, 100, 100],
  );
});
