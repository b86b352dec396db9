import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { decodeBlock } from "../../storage/backup/records/records.ts";
import { dataRecords } from "../../storage/backup/shards/shard-records.ts";
import { newJob } from "../../storage/commands/job-state.ts";
import { latin1Of } from "../../storage/disk/key-ranges.ts";
import { recomputeDigest } from "../support/rows.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { listed, MovingShards, nameThat } from "./moving-shards.ts";

const key = bytes("k");
const get = { type: "get", key };
const exists = { key, target: "exists", operator: "equal", operand: 1 };
const transaction = (success, compares = []) => ({
  type: "transaction",
  compares,
  success,
  failure: [],
});
const attempt = (id: string) => ({ id, stamp: 0, home: 9 });
const prepare = (id: string, part) => ({
  type: "txn_prepare",
  attempt: attempt(id),
  part,
  waits: true,
  patienceMs: 1000,
});
const finish = (id: string, revision: number) => ({
  type: "txn_finish",
  id,
  commit: { succeeded: true, revision },
});
const range = { type: "scan", start: key, end: null, limit: 10, bytesMax: 1e6, keysOnly: false };

/** Gives a shard more keys that are due at 900 ms than it can remove in some ticks. */
function addCrowd(shard: ShardHarness, nameAt = (at: number) => `crowd/${at}`): void {
  shard.apply(
    Array.from({ length: 2000 }, (_, at) => plain(make.put(nameAt(at), "", { ttlMs: 900 }))),
  );
}

/** Lets time pass with the ticks of a leader that gets no time for bulk work. */
async function tick(shard: ShardHarness, untilMs: number): Promise<void> {
  while (shard.nowMs < untilMs) {
    shard.nowMs += 50;
    shard.applyDue(await shard.due(256, "prompt"));
  }
}

/** Returns a shard whose key `k` has the value 7, and is due at 1000 ms behind a crowd. */
async function crowded(): Promise<ShardHarness> {
  const shard = await ShardHarness.create();
  addCrowd(shard);
  shard.run(make.put("k", "7", { ttlMs: 1000 }), make.put("last", "v"));
  await tick(shard, 950);
  assert.notEqual(shard.machine.get(key), null);
  return shard;
}

async function overdue(): Promise<ShardHarness> {
  const shard = await crowded();
  await tick(shard, 1000);
  assert.ok(shard.machine.storedBytesOf(key) > 0, "the key still has its row");
  return shard;
}

function kindsOfKey(shard: ShardHarness, name = "k"): readonly string[] {
  const events = shard.changes.flatMap((each) => each.events);
  return events.filter((event) => latin1Of(event.key) === name).map(({ kind }) => kind);
}

async function keysIn(shard: ShardHarness, query = {}) {
  const answer = await shard.machine.query({ ...range, ...query });
  return answer.items.map((item) => latin1Of(item.key));
}

describe("an overdue key behind a backlog", () => {
  test("is absent for every read, also on another replica", async () => {
    const shard = await overdue();
    await shard.persist();
    const other = await ShardHarness.create();
    await shard.sendSnapshot(other);
    await shard.restart();
    for (const each of [shard, other]) {
      const { machine } = each;
      assert.equal(machine.get(key), null);
      assert.deepEqual(machine.query({ type: "get_many", keys: [key], bytesMax: 99 }).records, [
        null,
      ]);
      assert.deepEqual(await keysIn(each), ["last"]);
      assert.deepEqual(await keysIn(each, { start: bytes(""), mode: "reverse" }), ["last"]);
      const sizes = { delimiter: bytes(""), skip: 0, folderBytesMax: 0 };
      const sizing = {
        start: key,
        end: null,
        limit: 999,
        bytesMax: 2 ** 20,
        keysOnly: true,
        sizes,
      };
      const { counted } = await machine.query({ type: "scan", mode: "count", ...sizing });
      assert.equal(counted.count, 1);
      assert.deepEqual(await machine.freeKeys(key, 1, () => true), []);
      const { verdict } = machine.query({ type: "txn_judge", part: transaction([], [exists]) });
      assert.deepEqual(verdict.holds, [false]);
      const { items } = await machine.query({
        type: "restore_contents",
        ofGroups: false,
        start: key,
      });
      assert.deepEqual(
        items.map(({ name }) => latin1Of(name)),
        ["last"],
      );
    }
    const backup = dataRecords(shard.machine.freeze(), shard.machine.digest);
    const records = decodeBlock(Buffer.from((await backup.next()).bytes));
    await backup.close();
    assert.deepEqual(
      records.map((each) => latin1Of(each.key)),
      ["last"],
    );
  });

  const loaded = { key, value: bytes("7"), contentType: "", version: 1, time: null, group: null };
  const layout = {
    compares: [],
    success: [{ part: 0, answers: true }],
    failure: [],
    isSingle: false,
  };
  const commands = {
    put: make.put("k", "1", { condition: { type: "absent" }, wantPrevious: true }),
    "conditional put": make.put("k", "1", { condition: { type: "present" } }),
    delete: make.delete("k", { wantPrevious: true }),
    increment: make.increment("k", 1n, { ttlMs: { initialMs: 60_000 } }),
    append: make.append("k", "1"),
    touch: make.touch("k", 60_000),
    take: { type: "take", key, owner: "w", ttlMs: 1000 },
    comparison: transaction([get], [exists]),
    transaction: transaction([get, make.touch("k", 60_000), make.increment("k", 1n)]),
    "prepared part": prepare("t", transaction([get, make.increment("k", 1n)])),
    decision: {
      ...prepare("t", transaction([make.increment("k", 1n)])),
      ...{ type: "txn_decide", resource: key, layout, others: [], isAbridged: false },
    },
    restore: {
      type: "restore_load",
      attempt: null,
      overwrites: false,
      groups: [],
      answers: [],
      keys: [loaded],
    },
  };
  for (const [name, command] of Object.entries(commands)) {
    test(`is like a removed key for the command: ${name}`, async () => {
      const [hidden, removed] = [await overdue(), await crowded()];
      await removed.lead(2000);
      const resultOf = (shard: ShardHarness) =>
        JSON.stringify(shard.run(command), (member, value) =>
          /revision/i.test(member) ? 0 : value,
        );
      assert.equal(resultOf(hidden), resultOf(removed));
      hidden.run(finish("t", 10 ** 6));
      removed.run(finish("t", 10 ** 6));
      await hidden.lead(2000);
      assert.deepEqual(kindsOfKey(hidden), kindsOfKey(removed));
      const revisions = hidden.changes.flatMap(({ events }) =>
        events.map(({ revision }) => revision),
      );
      assert.equal(new Set(revisions).size, revisions.length);
      assert.equal(await recomputeDigest(hidden.machine), hidden.machine.digest);
    });
  }

  test("is in a list of an earlier moment, and in none of a later one", async () => {
    const shard = await crowded();
    const { revision: before, position } = shard.machine;
    await tick(shard, 1000);
    const { revision: after } = shard.machine;
    const isUnchanged = async (since: number) =>
      (await shard.machine.query({ ...range, since })).isUnchanged;
    assert.equal(await isUnchanged(position), undefined);
    assert.equal(await isUnchanged(shard.machine.position), true);
    for (const isRemoved of [false, true]) {
      await (isRemoved && shard.lead(2000));
      assert.deepEqual(await keysIn(shard, { at: before }), ["k", "last"]);
      assert.deepEqual(await keysIn(shard, { at: after }), ["last"]);
    }
  });

  test("does not make a page be read again by its removal", async () => {
    const shard = await overdue();
    const since = shard.machine.position;
    await shard.lead(2000);
    assert.deepEqual(kindsOfKey(shard), ["put", "expire"]);
    assert.equal((await shard.machine.query({ ...range, since })).isUnchanged, true);
  });

  test("stays while a transaction has locked it, but no further one can lock it", async () => {
    const shard = await crowded();
    shard.run(prepare("a", transaction([get], [exists])));
    await tick(shard, 1000);
    assert.deepEqual(await keysIn(shard), ["k", "last"]);
    shard.run(prepare("b", transaction([get])));
    assert.equal(shard.run(prepare("c", transaction([get]))).type, "key_locked");
    shard.run(finish("a", 10 ** 6), finish("b", 10 ** 6));
    assert.deepEqual(kindsOfKey(shard), ["put", "expire"]);
  });

  test("is removed although transactions hold a crowd that was due before it", async () => {
    const shard = await ShardHarness.create();
    addCrowd(shard);
    shard.run(make.put("k", "7", { ttlMs: 1000 }));
    for (let part = 0; part < 10; part++) {
      const gets = Array.from({ length: 100 }, (_, at) => bytes(`crowd/${100 * part + at}`));
      shard.run(prepare(`t${part}`, transaction(gets.map((key) => ({ type: "get", key })))));
    }
    await shard.lead(3000);
    assert.deepEqual(kindsOfKey(shard), ["put", "expire"]);
  });

  test("does not come back when a transaction names its lock as a fence", async () => {
    const shard = await overdue();
    const { token } = shard.run(make.acquire("k", "owner"));
    shard.run(prepare("t", transaction([make.put("other", "", { fence: { lock: key, token } })])));
    assert.equal(shard.machine.get(key), null);
  });

  test("is not hidden in the grace of a new leader", async () => {
    const shard = await crowded();
    shard.nowMs += 2000;
    await tick(shard, shard.nowMs + 450);
    assert.notEqual(shard.machine.get(key), null);
    await tick(shard, shard.nowMs + 100);
    assert.equal(shard.machine.get(key), null);
  });
});

describe("a move to another shard", () => {
  const moving = nameThat(true, (at) => `m${at}`);
  const stays = (at: number) => nameThat(false, (other) => `crowd/${at}/${other}`);

  for (const [when, step] of [
    ["before the move", "arcs_open"],
    ["during the copy", "arcs_release"],
  ]) {
    test(`does not bring back a key that became due ${when}`, async () => {
      const shards = await MovingShards.create();
      const { donor, taker } = shards;
      addCrowd(donor, stays);
      donor.run(make.put(moving, "v", { ttlMs: 1000 }));
      let wasThere = true;
      shards.once(step, async () => {
        await tick(donor, 1100);
        wasThere = donor.machine.get(bytes(moving)) !== null;
      });
      await shards.run();
      assert.equal(wasThere, step === "arcs_release");
      assert.equal((await listed(taker)).length, Number(wasThere));
      await taker.lead(2000);
      assert.deepEqual(kindsOfKey(taker, moving), ["expire"]);
      assert.equal(taker.machine.deadlineCount, 0);
    });
  }

  test("takes delays along, whatever the clocks of the two shards read", async () => {
    const shards = await MovingShards.create();
    const { donor, taker } = shards;
    taker.nowMs = 500_000;
    donor.run(make.put(moving, "v", { ttlMs: 9000, job: { ...newJob, delayMs: 5000 } }));
    await donor.lead(2000);
    await shards.run();
    const { expiresInMs, job } = taker.machine.get(bytes(moving));
    assert.deepEqual([expiresInMs, job.delayMs, donor.machine.deadlineCount], [7000, 3000, 0]);
    await taker.lead(503_000);
    assert.equal(taker.machine.get(bytes(moving)).job, undefined);
  });
});
