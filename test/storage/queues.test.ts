import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { Revision } from "../../cluster/types.ts";
import type { CommandResult } from "../../storage/commands/commands.ts";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

const take = (key: string, ttlMs = 10_000) =>
  ({ type: "take", key: bytes(key), owner: "worker", ttlMs }) as const;

async function free(harness: ShardHarness, limit = 100): Promise<readonly string[]> {
  const found = await harness.machine.freeKeys(bytes("q/"), limit, () => true);
  return found.map(({ key }) => Buffer.from(key).toString());
}

function tokenOf(result: CommandResult): Revision {
  assert.ok(result.type === "taken");
  return result.token;
}

async function withKeys(...keys: readonly string[]): Promise<ShardHarness> {
  const harness = await ShardHarness.create();
  harness.run(...keys.map((key) => make.put(key, "job")));
  return harness;
}

describe("A queue", () => {
  it("offers the keys with its prefix in byte order, without those that are locked", async () => {
    const harness = await withKeys("q/3", "q/1", "r/0", "q/2", "p");
    assert.deepEqual(await free(harness), ["q/1", "q/2", "q/3"]);
    harness.run(take("q/1"), make.acquire("q/2", "somebody"));
    assert.deepEqual(await free(harness), ["q/3"]);
    await harness.persist();
    assert.deepEqual(await free(harness), ["q/3"]);
  });

  it("offers a new smallest key, even if it is written during a search", async () => {
    const harness = await withKeys("q/5", "q/6");
    assert.deepEqual(await free(harness), ["q/5", "q/6"]);
    harness.run(make.put("q/3", "job"));
    assert.deepEqual(await free(harness), ["q/3", "q/5", "q/6"]);
    await harness.persist();
    const searching = free(harness);
    harness.run(make.put("q/1", "job"));
    await searching;
    assert.deepEqual(await free(harness), ["q/1", "q/3", "q/5", "q/6"]);
    ["q/1", "q/3", "q/5", "q/6"].forEach((key) => harness.run(make.delete(key)));
    assert.deepEqual(await free(harness), []);
    harness.run(make.put("q/2", "job"), make.put("r", "other"));
    assert.deepEqual(await free(harness), ["q/2"]);
  });

  it("offers a key that is written during a search of an empty queue", async () => {
    const harness = await withKeys("q/1");
    await free(harness);
    harness.run(make.delete("q/1"));
    const searching = free(harness);
    harness.run(make.put("q/2", "job"));
    await searching;
    assert.deepEqual(await free(harness), ["q/2"]);
  });

  it("finds free keys after many claimed ones, and no more than requested", async () => {
    const keys = Array.from({ length: 100 }, (_, at) => `q/${100 + at}`);
    const harness = await withKeys(...keys);
    keys.slice(0, 90).forEach((key) => harness.run(take(key)));
    assert.deepEqual(await free(harness, 3), ["q/190", "q/191", "q/192"]);
    assert.equal((await free(harness)).length, 10);
  });

  it("offers a smaller key that has arrived in a snapshot", async () => {
    const harness = await withKeys("q/5");
    await free(harness);
    const leader = await withKeys("q/1", "q/5", "q/6");
    await leader.persist();
    await leader.sendSnapshot(harness);
    assert.deepEqual(await free(harness), ["q/1", "q/5", "q/6"]);
  });

  it("does not offer a key that is deleted during the search", async () => {
    const harness = await withKeys("q/1", "q/2");
    await harness.persist();
    const searching = free(harness);
    harness.run(make.delete("q/1"));
    assert.deepEqual(await searching, ["q/2"]);
  });

  it("gives a key to one taker only", async () => {
    const harness = await withKeys("q/1");
    const result = harness.run(take("q/1"));
    assert.ok(result.type === "taken");
    assert.equal(Buffer.from(result.record?.value ?? []).toString(), "job");
    assert.equal(harness.run(take("q/1")).type, "take_missed");
    assert.equal(harness.run(take("q/none")).type, "take_missed");
  });

  it("does not offer a key that was deleted with the token of its claim, and the claim ends", async () => {
    const harness = await withKeys("q/1");
    const token = tokenOf(harness.run(take("q/1")));
    const fence = { lock: bytes("q/1"), token };
    assert.equal(harness.run(make.delete("q/1", { fence })).type, "delete");
    assert.equal(harness.machine.lockHolder(bytes("q/1")), null);
    assert.equal(harness.run(make.delete("q/1", { fence })).type, "lock_lost");
  });

  it("ends the claim when a transaction deletes the key", async () => {
    const harness = await withKeys("q/1");
    const fence = { lock: bytes("q/1"), token: tokenOf(harness.run(take("q/1"))) };
    const success = [make.put("result", "42", { fence }), make.delete("q/1")];
    harness.run({ type: "transaction", compares: [], success, failure: [] });
    assert.equal(harness.machine.lockHolder(bytes("q/1")), null);
    assert.deepEqual(await free(harness), []);
  });

  it("keeps a claim if its key is deleted under the fence of another lock", async () => {
    const harness = await withKeys("q/1", "q/2");
    const fence = { lock: bytes("q/2"), token: tokenOf(harness.run(take("q/2"))) };
    const token = tokenOf(harness.run(take("q/1")));
    assert.equal(harness.run(make.delete("q/1", { fence })).type, "delete");
    assert.equal(harness.machine.lockHolder(bytes("q/1"))?.token, token);
  });

  it("does not treat an ordinary lock with the name of a key as a claim", async () => {
    const harness = await withKeys("q/1");
    const lock = bytes("q/1");
    harness.run(make.acquire("q/1", "a"), { type: "lock_release", lock, owner: "a", token: null });
    assert.equal(harness.machine.get(lock)?.version, 1);
    const held = harness.run(make.acquire("q/1", "a"));
    assert.ok(held.type === "lock_held");
    harness.run(make.delete("q/1", { fence: { lock, token: held.token } }));
    assert.equal(harness.machine.lockHolder(lock)?.token, held.token);
  });

  it("gets a key back after a claim that was renewed in either way", async () => {
    const harness = await withKeys("q/1");
    const claim = { lock: bytes("q/1"), owner: "worker", token: tokenOf(harness.run(take("q/1"))) };
    harness.run(
      { type: "lock_keep_alive", ...claim, ttlMs: 1000 },
      make.acquire("q/1", "worker", claim),
      { type: "lock_release", ...claim },
    );
    assert.equal(harness.machine.get(claim.lock)?.version, 2);
  });

  it("gets a key back with a new revision when its claim expires", async () => {
    const harness = await withKeys("q/1");
    const token = tokenOf(harness.run(take("q/1", 5000)));
    const eventsBefore = harness.changes.length;
    harness.nowMs += 4999;
    await harness.runDue();
    assert.deepEqual(await free(harness), []);
    harness.nowMs += 1000;
    await harness.runDue();
    assert.deepEqual(await free(harness), ["q/1"]);
    const event = harness.changes.at(-1)?.events[0];
    assert.equal(harness.changes.length, eventsBefore + 1);
    assert.deepEqual([event?.kind, event?.record?.version], ["put", 2]);
    const late = make.delete("q/1", { fence: { lock: bytes("q/1"), token } });
    assert.equal(harness.run(late).type, "lock_lost");
    assert.ok(tokenOf(harness.run({ ...take("q/1"), lane: "a" })) > token);
  });

  it("gets a key back when its lock is released, even by a client that waited for it", async () => {
    const harness = await withKeys("q/1");
    const token = tokenOf(harness.run(take("q/1")));
    const lock = bytes("q/1");
    harness.run(make.acquire("q/1", "waiter"));
    harness.run({ type: "lock_release", lock, owner: "worker", token });
    assert.deepEqual(await free(harness), []);
    const eventsBefore = harness.changes.length;
    harness.run({ type: "lock_release", lock, owner: "waiter", token: null });
    assert.equal(harness.changes.length, eventsBefore + 1);
    assert.deepEqual(await free(harness), ["q/1"]);
  });

  it("gets a key back with its value, its type and its time to live or TTL group", async () => {
    const group = bytes("g");
    for (const ttlMs of [5000, { group }]) {
      const harness = await ShardHarness.create();
      harness.run({ type: "group_keep", group, ttlMs: 5000 }, make.put("q/1", "job", { ttlMs }));
      const token = tokenOf(harness.run(take("q/1")));
      harness.run({ type: "lock_release", lock: bytes("q/1"), owner: "worker", token });
      await harness.lead(4900);
      const record = harness.machine.get(bytes("q/1"));
      assert.deepEqual([String(record?.value), record?.contentType], ["job", "text/plain"]);
      await harness.lead(6000);
      assert.deepEqual(await free(harness), []);
    }
  });

  it("keeps claims over restarts, and includes them in snapshots", async () => {
    const harness = await withKeys("q/1");
    harness.run(take("q/1", 5000));
    await harness.persist();
    await harness.restart();
    await harness.machine.deadlinesRead();
    const other = await ShardHarness.create();
    await harness.sendSnapshot(other);
    await other.machine.deadlinesRead();
    for (const each of [harness, other]) {
      assert.deepEqual(await free(each), []);
      await each.lead(each.nowMs + 4900);
      assert.deepEqual(await free(each), []);
      await each.lead(each.nowMs + 1000);
      assert.deepEqual(await free(each), ["q/1"]);
    }
  });
});
