import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes, make, ShardHarness } from "../support/shard-harness.ts";

const [key, group] = [bytes("k"), bytes("g")];
const get = { type: "get", key };
const put = make.put("k", "v");
const part = (success, more = {}) => ({
  type: "transaction",
  compares: [],
  success,
  failure: [],
  ...more,
});
const attempt = (id: string, stamp = 0) => ({ id, stamp, home: 9 });
const prepare = (id: string, part) => ({
  type: "txn_prepare",
  attempt: attempt(id),
  part,
  waits: true,
  patienceMs: 1000,
});
const abort = (id: string) => ({ type: "txn_finish", id, commit: null });
const decide = (id: string, stamp = 0) => {
  const layout = { compares: [], success: [], failure: [], isSingle: false };
  const rest = { resource: key, layout, others: [], isAbridged: false };
  return { ...prepare(id, part([])), type: "txn_decide", attempt: attempt(id, stamp), ...rest };
};

async function restart(shard: ShardHarness): Promise<void> {
  await shard.persist();
  await shard.restart();
}

test("a prepared part locks all that its verdict depends on, also after a restart", async () => {
  const compares = [{ key, target: "exists", operator: "equal", operand: 1 }];
  const join = (name: string) => make.put(name, "v", { ttlMs: { group } });
  for (const [what, prepared, rival, result] of [
    ["a compared key", part([], { compares }), put, "key_locked"],
    ["a key of the other branch", part([], { failure: [put] }), part([get]), "key_locked"],
    ["a key that is written, then read", part([put, get]), part([get]), "key_locked"],
    ["a key that is only read", part([get], { compares }), part([get]), "transaction"],
    ["the TTL group of a key", part([get]), { type: "group_end", group }, "key_locked"],
    ["the room in a TTL group", part([join("a")]), join("b"), "key_locked"],
  ]) {
    const shard = await ShardHarness.create();
    shard.run({ type: "group_keep", group, ttlMs: 1000 }, join("k"), prepare("t", prepared));
    await restart(shard);
    assert.equal(shard.run(rival).type, result, what);
    assert.notEqual(shard.run(abort("t"), rival).type, "key_locked", what);
  }
});

test("each kind of read waits for exactly the parts that may change its keys", async () => {
  const shard = await ShardHarness.create();
  shard.run(prepare("t", part([put])));
  const [before, after] = [bytes("j"), bytes("l")];
  for (const [at, [query, writers]] of [
    [{ type: "get_many", keys: [before, key] }, 1],
    [{ type: "scan", start: key, end: after }, 1],
    [{ type: "scan", start: before, end: null }, 1],
    [{ type: "scan", start: before, end: key }, 0],
    [{ type: "scan", start: after, end: null }, 0],
    [{ type: "lock", lock: key }, 1],
    [{ type: "locks", prefix: key }, 1],
    [{ type: "txn_recheck", part: part([get]) }, 1],
  ].entries()) {
    assert.equal(shard.machine.writersOf(query).length, writers, `case ${at}`);
  }
});

test("an expiration waits for the last part that reads its key, also over a restart", async () => {
  const shard = await ShardHarness.create();
  shard.run({ ...put, ttlMs: 1000 }, prepare("a", part([get])), prepare("b", part([get])));
  await shard.lead(2000);
  await restart(shard);
  assert.equal(shard.run(abort("a"), prepare("c", part([get]))).type, "key_locked");
  assert.notEqual(shard.machine.get(key), null);
  shard.run(abort("b"));
  assert.equal(shard.machine.get(key), null);
});

test("a home never decides an attempt that it has called aborted", async () => {
  const shard = await ShardHarness.create();
  for (const stamp of [50, 20]) {
    shard.run({ type: "txn_inquire", attempt: attempt(`t${stamp}`, stamp) });
  }
  await restart(shard);
  assert.deepEqual(shard.run(decide("t50", 50)), { type: "too_late", horizon: 51 });
  assert.equal(shard.run(decide("next", 51)).type, "decided");
});

test("a shard limits its open transactions, and has room again when one ends", async () => {
  const open = (id: string) => prepare(id, part([get]));
  for (const [limits, begin, end] of [
    [{ openTransactionsMax: 1 }, open, abort("a")],
    [{ preparedBytesMax: 1 }, open, abort("a")],
    [{ openTransactionsMax: 1 }, decide, { type: "txn_forget", ids: ["a"] }],
  ]) {
    const shard = await ShardHarness.create({ limits });
    const { type } = shard.run(begin("a"));
    assert.equal(type, begin === open ? "prepared" : "decided");
    assert.equal(shard.run(begin("b")).type, "too_many_transactions");
    assert.equal(shard.run(end, begin("b")).type, type);
  }
});

test("the second round of a read notices a key that came and went, and a lost fence", async () => {
  for (const [changes, isUnchanged] of [
    [[make.put("other", "v")], true],
    [[put, make.delete("k")], false],
    [[{ type: "lock_release", lock: bytes("l"), owner: "o", token: null }], false],
  ]) {
    const shard = await ShardHarness.create();
    const fence = { lock: bytes("l"), token: shard.run(make.acquire("l", "o")).token };
    const read = part([get, make.delete("", { fence })]);
    const { marks, appliedIndex: since } = await shard.machine.query({
      type: "txn_judge",
      part: read,
    });
    shard.run(...changes);
    const second = await shard.machine.query({ type: "txn_recheck", part: read, marks, since });
    assert.equal(second.isUnchanged, isUnchanged, changes[0].type);
  }
});

const finish = (id: string, revision: number) => ({
  ...abort(id),
  commit: { succeeded: true, revision },
});

test("a part that ends frees its own keys and no others, also over a restart", async () => {
  for (const end of [abort("a"), finish("a", 1000), { ...decide("a"), part: part([put]) }]) {
    const shard = await ShardHarness.create();
    const other = make.put("other", "v");
    shard.run(prepare("a", part([put])), prepare("b", part([other])));
    await restart(shard);
    shard.run(end);
    for (const when of ["before", "after"]) {
      assert.equal(shard.run(put).type, "put", `${end.type}, ${when} the restart`);
      assert.deepEqual(shard.run(other), { type: "key_locked", home: 9 });
      await restart(shard);
    }
  }
});

test("a repeated prepare gets the first verdict, and a repeated commit writes once", async () => {
  const shard = await ShardHarness.create();
  const step = prepare("t", part([put]));
  assert.deepEqual(shard.run(step), shard.run(step));
  shard.run(finish("t", 1000), finish("t", 1000));
  shard.run(step, finish("t", 1000));
  const record = shard.machine.get(key);
  assert.deepEqual([record?.version, record?.modRevision], [1, 1000]);
  assert.ok(shard.run(put).revision > 1000);
});

test("a home tells its decision until it forgets it, also over a restart", async () => {
  const shard = await ShardHarness.create();
  const inquire = { type: "txn_inquire", attempt: attempt("t") };
  const { succeeded, revision } = shard.run(decide("t"));
  await restart(shard);
  assert.deepEqual(shard.run(inquire).commit, { succeeded, revision });
  shard.run({ type: "txn_forget", ids: ["t", "unknown"] });
  await restart(shard);
  assert.equal(shard.run(inquire).commit, null);
});

test("a commit has a revision above those of all its shards", async () => {
  for (const revisions of [
    [1000, 5],
    [5, 1000],
  ]) {
    const shard = await ShardHarness.create();
    const { verdict } = shard.run(prepare("t", part([])));
    const others = revisions.map((revision, at) => ({
      shard: at + 2,
      verdict: { ...verdict, revision },
    }));
    assert.ok(shard.run({ ...decide("t"), others }).revision > 1000);
  }
});

test("an expiration that waits keeps no plain read from its key", async () => {
  const shard = await ShardHarness.create();
  shard.run({ ...put, ttlMs: 1000 }, prepare("a", part([get])));
  await shard.lead(2000);
  assert.equal(shard.run(part([get])).type, "transaction");
});

test("a part that has ended leaves no row, and no lock in a replica that gets a snapshot", async () => {
  const [leader, replica] = [await ShardHarness.create(), await ShardHarness.create()];
  for (const shard of [leader, replica]) {
    shard.run(prepare("t", part([put])));
    await restart(shard);
  }
  leader.run(abort("t"));
  await leader.persist();
  const untouched = await ShardHarness.create();
  untouched.run(abort("t"));
  await untouched.persist();
  assert.deepEqual(await leader.rows(), await untouched.rows());
  await leader.sendSnapshot(replica);
  assert.equal(replica.run(put).type, "put");
});
