import assert from "node:assert/strict";
import { test } from "node:test";
import { ServiceError } from "../../server/base/api/errors.ts";
import { decodeChoice, FreeKeys } from "../../server/routing/free-keys.ts";
import { DamagedRead } from "../../storage/disk/lost-ranges.ts";
import { bytes, make, shard, ShardHarness } from "../support/shard-harness.ts";

/**
 * Returns a leader with three keys in the queue `q/`. `choose` returns the key that the leader
 * chooses next.
 */
async function leader(): Promise<{
  readonly harness: ShardHarness;
  /** Tests change whether the node leads, and whether its followers confirm this. */
  readonly state: { leads: boolean; isAlone: boolean; confirm: () => Promise<boolean> };
  readonly choose: () => Promise<string | null>;
}> {
  const harness = await ShardHarness.create();
  harness.run(make.put("q/1", "a"), make.put("q/2", "b"), make.put("q/3", "c"));
  const state = { leads: true, isAlone: false, confirm: () => Promise.resolve(true) };
  const freeKeys = new FreeKeys({
    leads: () => state.leads,
    localReads: {
      confirm: () => state.confirm(),
      awaitTransactions,
      hasOtherVoters: () => !state.isAlone,
    },
    machine: () => harness.machine,
    clock: () => harness.nowMs,
  });
  const choose = async (): Promise<string | null> => {
    const choice = await freeKeys.choose(shard, bytes("q/"), Infinity);
    return choice === null ? "not the leader" : textOf(decodeChoice(choice).keys[0] ?? null);
  };
  return { harness, state, choose };
}

function awaitTransactions(): never {
  assert.fail("no key is locked");
}

function textOf(key: Uint8Array | null): string | null {
  return key === null ? null : Buffer.from(key).toString();
}

test("concurrent takers get different keys in order", async () => {
  const { choose } = await leader();
  const choices = await Promise.all([choose(), choose(), choose(), choose()]);
  assert.deepEqual(choices, ["q/1", "q/2", "q/3", null]);
});

test("one search serves takers of several keys, each up to the size of an answer", async () => {
  const harness = await ShardHarness.create();
  const sizes = [1, 1, 1, 200_000, 200_000, 1];
  harness.run(...sizes.map((size, at) => make.put(`q/${at}`, "x".repeat(size))));
  let searches = 0;
  const freeKeys = new FreeKeys({
    leads: () => true,
    localReads: { confirm: async () => ++searches > 0, awaitTransactions },
    machine: () => harness.machine,
    clock: () => 0,
  });
  const choices = await Promise.all(
    [2, 100, 50, 1].map((count) => freeKeys.choose(shard, bytes("q/"), Infinity, count)),
  );
  assert.deepEqual(
    choices.map((choice) => decodeChoice(choice).keys.map(textOf)),
    [["q/0", "q/1"], ["q/2", "q/3"], ["q/4", "q/5"], []],
  );
  assert.equal(searches, 2);
});

test("a leader needs a quorum for the order of a tag, and to say that no key is free", async () => {
  for (const [prefix, expected] of [
    ["q/", [2, null]],
    ["{q}/", [null, null]],
  ] as const) {
    const harness = await ShardHarness.create();
    harness.run(...[1, 2, 3, 4].map((at) => make.put(`${prefix}${at}`, "job")));
    let hasQuorum = true;
    const freeKeys = new FreeKeys({
      leads: () => true,
      localReads: { confirm: async () => hasQuorum, awaitTransactions },
      machine: () => harness.machine,
      clock: () => 0,
    });
    const found = async () => {
      const choice = await freeKeys.choose(shard, bytes(prefix), Infinity, 2);
      return choice && decodeChoice(choice).keys.length;
    };
    assert.equal(await found(), 2);
    hasQuorum = false;
    assert.deepEqual([await found(), await found()], expected);
  }
});

test("a key that is not claimed in time is chosen again, and a rewritten key at once", async () => {
  const { harness, choose } = await leader();
  await Promise.all([choose(), choose(), choose()]);
  harness.run(make.put("q/2", "new"));
  assert.equal(await choose(), "q/2");
  assert.equal(await choose(), null);
  harness.nowMs += 1001;
  assert.equal(await choose(), "q/1");
});

test("a taker that arrives at any moment of a search gets an answer", async () => {
  const { harness, choose } = await leader();
  for (let pause = 0; pause < 30; pause++) {
    const first = choose();
    for (let i = 0; i < pause; i++) {
      await Promise.resolve();
    }
    const answers = await Promise.all([first, first.then(choose), choose()]);
    assert.equal(new Set(answers).size, 3);
    harness.nowMs += 1001;
  }
});

test("a node that no longer leads sends takers elsewhere, and errors reach them", async () => {
  const { state, choose } = await leader();
  state.confirm = () => Promise.resolve(false);
  assert.equal(await choose(), "not the leader");
  state.confirm = () => Promise.reject(new ServiceError("no_leader", "no quorum"));
  assert.equal(await choose(), "not the leader");
  state.confirm = () => Promise.reject(new Error("broken"));
  await assert.rejects(choose(), /broken/);
  state.leads = false;
  assert.equal(await choose(), "not the leader");
});

test("a node that loses its leadership during a choice reserves no key", async () => {
  const { state, choose } = await leader();
  const choosing = choose();
  state.leads = false;
  assert.equal(await choosing, "not the leader");
  state.leads = true;
  assert.equal(await choose(), "q/1");
});

test("a search that an arc move or an election overtakes reserves no key", async () => {
  for (const isMove of [true, false]) {
    const { harness, state, choose } = await leader();
    const { machine } = harness;
    const search = machine.freeKeys.bind(machine);
    machine.freeKeys = (...terms) => {
      Object.defineProperty(machine.ownership, "lastMove", { value: Number(isMove) });
      state.leads = isMove;
      return search(...terms);
    };
    assert.equal(await choose(), "not the leader");
    machine.freeKeys = search;
    state.leads = true;
    assert.equal(await choose(), "q/1");
  }
});

test("a later search has the latest deadline of its own takers", async () => {
  const { machine } = await ShardHarness.create();
  const deadlines: number[] = [];
  const freeKeys = new FreeKeys({
    leads: () => true,
    localReads: {
      confirm: async (_shard, deadlineMs) => deadlines.push(deadlineMs) > 0,
      awaitTransactions,
    },
    machine: () => machine,
    clock: () => 0,
  });
  await Promise.all(
    [100, 200, 1].map((deadlineMs) => freeKeys.choose(shard, bytes("q/"), deadlineMs)),
  );
  assert.deepEqual(deadlines, [100, 200]);
});

test("a taker that meets damage tries another replica, or learns that there is none", async () => {
  const { harness, state, choose } = await leader();
  const range = { gte: bytes("a"), lt: bytes("b"), why: "a block is damaged" };
  harness.machine.freeKeys = () => Promise.reject(new DamagedRead(range));
  assert.equal(await choose(), "not the leader");
  state.isAlone = true;
  await assert.rejects(choose(), { code: "damaged" });
});
