import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { groupBytesMax, groupKeysMax } from "../../storage/machine/keys/ttl-groups.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { recomputeDigest } from "../support/rows.ts";

const group = bytes("g");
const ttlMs = { group };
const keep = (ms: number) => ({ type: "group_keep", group, ttlMs: ms }) as const;

function keysOf(harness: ShardHarness, ...keys: readonly string[]): string {
  return keys.filter((key) => harness.machine.get(bytes(key)) !== null).join(" ");
}

async function withGroup(): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  harness.run(keep(5000), make.put("a", "1", { ttlMs }), make.put("b", "2", { ttlMs }));
  return harness;
}

describe("A TTL group", () => {
  it("expires with all its keys, after the last renewal", async () => {
    const harness = await withGroup();
    harness.run(make.put("other", "3"));
    await harness.lead(4000);
    assert.deepEqual(harness.run(keep(5000)), { type: "group_kept", created: false, ttlMs: 5000 });
    await harness.lead(8900);
    const record = harness.machine.get(bytes("a"));
    assert.deepEqual([record?.ttlMs, record?.expiresInMs], [5000, 100]);
    assert.equal(keysOf(harness, "a", "b"), "a b");
    await harness.lead(9100);
    assert.equal(keysOf(harness, "a", "b", "other"), "other");
    assert.deepEqual(
      harness.changes.at(-1)?.events.map(({ kind }) => kind),
      ["expire", "expire"],
    );
    assert.deepEqual(harness.run(make.put("a", "1", { ttlMs })), { type: "no_group" });
    assert.deepEqual(harness.run(keep(5000)), { type: "group_kept", created: true, ttlMs: 5000 });
  });

  it("ends at one revision, so that no moment has a part of its keys", async () => {
    const harness = await withGroup();
    harness.clusterLevel = newestFeatureLevel;
    await harness.lead(100);
    harness.run({ type: "group_end", group });
    const [first, second] = harness.changes.at(-1)?.events ?? [];
    assert.equal(first?.revision, second?.revision ?? assert.fail());
  });

  it("loses a key that gets another time to live, and keeps a key that is written with ttl=keep", async () => {
    const harness = await withGroup();
    harness.run(make.put("a", "new"), make.append("b", "+"), make.increment("c", 1n, { ttlMs }));
    harness.run(make.touch("c", 60_000));
    harness.run({ type: "group_end", group });
    assert.equal(keysOf(harness, "a", "b", "c"), "a c");
    assert.deepEqual(harness.run({ type: "group_end", group }).type, "delete");
  });

  it("loses a key that is written into another group", async () => {
    const harness = await withGroup();
    const other = bytes("h");
    harness.run({ ...keep(60_000), group: other }, make.put("a", "1", { ttlMs: { group: other } }));
    harness.run({ type: "group_end", group });
    assert.equal(keysOf(harness, "a", "b"), "a");
    harness.run({ type: "group_end", group: other });
    assert.equal(keysOf(harness, "a", "b"), "");
  });

  it("leaves each key to the time to live that it got last, whichever it had before", async () => {
    const other = bytes("h");
    const lives = [
      [null, Infinity],
      [3000, 3000],
      [7000, 7000],
      [ttlMs, 5000],
      [{ group: other }, 9000],
    ] as const;
    const harness = await ShardHarness.create();
    harness.run(keep(5000), { ...keep(9000), group: other });
    const ends = new Map<string, number>();
    for (const [before, beforeMs] of lives) {
      for (const [after, afterMs] of [...lives, ["keep", beforeMs] as const]) {
        const key = `k${ends.size}`;
        harness.run(make.put(key, "1", { ttlMs: before }), make.put(key, "2", { ttlMs: after }));
        ends.set(key, afterMs);
        if (after === null || typeof after === "number") {
          harness.run(make.put(`${key}t`, "1", { ttlMs: before }), make.touch(`${key}t`, after));
          ends.set(`${key}t`, afterMs);
        }
      }
    }
    for (const nowMs of [2000, 4000, 6000, 8000, 10_000]) {
      await harness.lead(nowMs);
      const alive = [...ends].filter(([, endMs]) => endMs > nowMs).map(([key]) => key);
      assert.equal(keysOf(harness, ...ends.keys()), alive.join(" "), `at ${nowMs} ms`);
    }
    assert.equal(harness.machine.deadlineCount, 0);
  });

  it("is not ended by an expiration that was proposed before its renewal", async () => {
    const harness = await withGroup();
    await harness.lead(4900);
    harness.nowMs = 5000;
    const due = harness.machine.dueCommands(10);
    assert.notEqual(due.length, 0);
    harness.run(keep(5000));
    harness.applyDue(due);
    assert.equal(keysOf(harness, "a", "b"), "a b");
  });

  it("does not take the keys of an earlier group with the same name", async () => {
    const harness = await withGroup();
    harness.run({ type: "group_end", group });
    harness.run(make.put("a", "own"), keep(5000), make.put("b", "2", { ttlMs }));
    harness.run({ type: "group_end", group });
    assert.equal(keysOf(harness, "a", "b"), "a");
  });

  it("deletes large values in several steps, and accepts no keys meanwhile", async () => {
    const harness = await ShardHarness.create();
    harness.run(keep(5000));
    const large = "x".repeat(600 * 1024);
    const keys = ["a", "b", "c", "d", "e"];
    keys.forEach((key) => harness.run(make.put(key, large, { ttlMs })));
    harness.run({ type: "group_end", group });
    assert.equal(keysOf(harness, ...keys), "c d e");
    assert.deepEqual(harness.run(make.put("f", "", { ttlMs })), { type: "no_group" });
    assert.deepEqual(harness.run(keep(5000)), { type: "no_group" });
    await harness.lead(2000);
    assert.equal(keysOf(harness, ...keys), "");
    assert.equal(harness.machine.deadlineCount, 0);
  });

  it("ends even across a restart, and spares a key that leaves it between two steps", async () => {
    const harness = await ShardHarness.create();
    const keys = ["a", "b", "c", "d"];
    const large = "x".repeat(600 * 1024);
    harness.run(keep(60_000), ...keys.map((key) => make.put(key, large, { ttlMs })));
    harness.run({ type: "group_end", group }, make.put("c", "own"));
    await harness.persist();
    await harness.restart();
    await harness.lead(1000);
    assert.equal(keysOf(harness, ...keys), "c");
  });

  it("has a limit for the total length of its keys", async () => {
    const harness = await ShardHarness.create();
    harness.run(keep(5000));
    const join = (at: number) => harness.run(make.put(`${at}`.padEnd(512), "", { ttlMs })).type;
    const results = Array.from({ length: groupBytesMax / 512 + 1 }, (_, at) => join(at));
    assert.equal(results.indexOf("group_full"), groupBytesMax / 512);
  });

  it("has a limited number of keys, and does not count those that have left", async () => {
    const harness = await ShardHarness.create();
    harness.run(keep(5000));
    for (let at = 0; at < groupKeysMax; at++) {
      harness.run(make.put(`k${at}`, "", { ttlMs }));
    }
    assert.deepEqual(harness.run(make.put("one more", "", { ttlMs })), { type: "group_full" });
    assert.equal(harness.run(make.put("k1", "again", { ttlMs })).type, "put");
    harness.run(make.delete("k7"));
    assert.equal(harness.run(make.put("one more", "", { ttlMs })).type, "put");
    harness.run({ type: "group_end", group });
    assert.equal(keysOf(harness, "k0", "k999", "one more"), "");
  });

  it("continues after restarts and snapshots", async () => {
    const harness = await withGroup();
    await harness.persist();
    await harness.restart();
    await harness.machine.deadlinesRead();
    const other = await ShardHarness.create();
    await harness.sendSnapshot(other);
    await other.machine.deadlinesRead();
    for (const each of [harness, other]) {
      await each.lead(each.nowMs + 4900);
      assert.equal(keysOf(each, "a", "b"), "a b");
      await each.lead(each.nowMs + 1000);
      assert.equal(keysOf(each, "a", "b"), "");
    }
  });
});

it("changes of a TTL group give the same state in one log entry as in several", async () => {
  const end = { type: "group_end", group } as const;
  const commands = [
    make.delete("a"),
    end,
    keep(5000),
    make.put("c", "3", { ttlMs }),
    make.put("a", "4", { ttlMs }),
    make.put("c", "own"),
    keep(6000),
  ];
  const together = await withGroup();
  const apart = await withGroup();
  together.apply(commands.map((command) => plain(command)));
  apart.run(...commands);
  assert.equal(together.machine.digest, apart.machine.digest);
  assert.equal(await recomputeDigest(together.machine), apart.machine.digest);
});
