import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { ShardId, Term } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { newJob } from "../../storage/commands/job-state.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import type { StateStore } from "../../storage/state/state-store.ts";
import { LoneGroups, n1, n2, votersOf } from "../server/lone-groups.ts";
import { bytes, kindsOf, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { NamespaceHarness } from "./namespace/harness.ts";

const withDeadline: Record<string, (name: string, ttlMs: number) => Command> = {
  key: (name, ttlMs) => make.put(name, "v", { ttlMs }),
  lock_holder: (name, ttlMs) => make.acquire(name, "owner", { ttlMs }),
  group: (name, ttlMs) => ({ type: "group_keep", group: bytes(name), ttlMs }),
  delay: (name, delayMs) => make.put(name, "v", { job: { ...newJob, delayMs } }),
};

for (const [crowd, commandOf] of Object.entries(withDeadline)) {
  test(`other deadlines do not wait behind a backlog of the kind ${crowd}`, async () => {
    const harness = await ShardHarness.create();
    harness.clusterLevel = newestFeatureLevel;
    await harness.lead(1000);
    const others = Object.keys(withDeadline).filter((kind) => kind !== crowd);
    harness.apply(Array.from({ length: 1000 }, (_, at) => plain(commandOf(`many/${at}`, 100))));
    harness.run(...others.map((kind) => withDeadline[kind]?.(kind, 200) ?? assert.fail()));
    const proposed: Uint8Array[] = [];
    const tick = async () => {
      harness.nowMs += 100;
      const due = await harness.due(256, "prompt");
      proposed.push(...due);
      return kindsOf(due);
    };
    const first = (await tick()).length;
    assert.ok(first > 0 && first <= 64, `${first} in one tick`);
    assert.deepEqual([...(await tick())].sort(), others.sort());
    // The backlog must not grow under steady writes.
    harness.apply(Array.from({ length: 200 }, (_, at) => plain(commandOf(`new/${at}`, 60_000))));
    assert.deepEqual([(await tick()).length, (await tick()).length], [200, 0]);
    let count = first + 200;
    harness.applyDue(proposed);
    for (let round = 0; round < 10; round++) {
      count += (await harness.runDue(256)).filter(({ type }) => type === "expire").length;
    }
    assert.equal(count, 1000);
  });

  test(`each kind gets its share while a backlog of the kind ${crowd} grows`, async () => {
    const harness = await ShardHarness.create();
    harness.clusterLevel = newestFeatureLevel;
    await harness.lead(1000);
    const add = (kind: string, name: string, count: number, ttlMs: number) => {
      const commandOfKind = withDeadline[kind] ?? assert.fail();
      const names = Array.from({ length: count }, (_, at) => `${kind}/${name}/${at}`);
      harness.apply(names.map((each) => plain(commandOfKind(each, ttlMs))));
    };
    const due = async (limit: number, scope: "prompt" | "all") => {
      harness.nowMs += 100;
      const commands = await harness.due(limit, scope);
      assert.ok(commands.length <= limit);
      const kinds = kindsOf(commands);
      return Object.keys(withDeadline).map((kind) => kinds.filter((it) => it === kind).length);
    };
    add(crowd, "first", 1000, 200);
    for (const kind of Object.keys(withDeadline).filter((each) => each !== crowd)) {
      add(kind, "lone", 1, 300);
      add(kind, "many", 200, 400);
    }
    await due(256, "prompt");
    await due(256, "prompt");
    add(crowd, "second", 1000, 100);
    assert.deepEqual(
      (await due(256, "prompt")).toSorted((a, b) => a - b),
      [1, 1, 1, 252],
    );
    assert.deepEqual(await due(128, "all"), [32, 32, 32, 32]);
  });
}

test("the keys of a TTL group count toward the size of a piece", async () => {
  const harness = await ShardHarness.create();
  await harness.lead(1000);
  for (let at = 0; at < 10; at++) {
    const group = bytes(`group-${at}`);
    harness.run({ type: "group_keep", group, ttlMs: 100 });
    const puts = Array.from({ length: 100 }, (_, key) => `${at}/${key}`);
    harness.apply(puts.map((key) => plain(make.put(key, "v", { ttlMs: { group } }))));
  }
  harness.nowMs += 100;
  assert.equal(harness.machine.dueCommands(256, Term(1), "prompt").length, 1);
  assert.equal(harness.machine.dueCommands(256).length, 3);
});

test("many leases that end together are a backlog", async () => {
  const harness = await NamespaceHarness.create();
  await harness.lead(100);
  for (let id = 1n; id <= 172n; id++) {
    harness.send({ type: "grant", id, ttlSeconds: 2, quotaBytes: 2 ** 30 });
  }
  await harness.lead(1900);
  harness.nowMs += 200;
  const counts = (["prompt", "prompt", "all", "all"] as const).map(
    (scope) => harness.machine.dueCommands(256, Term(harness.term), scope).length,
  );
  assert.deepEqual([counts, harness.machine.hasBacklog], [[16, 0, 128, 28], false]);
});

test("a backlog of leases does not grow with new ones", async () => {
  const harness = await NamespaceHarness.create();
  await harness.lead(100);
  const grant = (from: bigint, to: bigint) => {
    for (let id = from; id <= to; id++) {
      harness.send({ type: "grant", id, ttlSeconds: 2, quotaBytes: 2 ** 30 });
    }
  };
  const tick = () => harness.machine.dueCommands(256, Term(harness.term), "prompt").length;
  grant(1n, 100n);
  await harness.lead(1900);
  harness.nowMs += 200;
  assert.deepEqual([tick(), tick()], [16, 0]);
  grant(101n, 140n);
  assert.equal(tick(), 40);
});

test("a leader has one piece of a backlog under way, and the next follows it", async () => {
  const shard = ShardId(1);
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const { multiRaft } = lone.groups;
  for (let at = 0; at < 2000; at++) {
    const put = make.put(`many/${at}`, "v", { ttlMs: 900 });
    multiRaft.propose(shard, encodeCommandEnvelope(plain(put)), () => {});
  }
  await lone.answer([n2], 2);
  const machine = lone.groups.machine(shard) ?? assert.fail();
  const dueCommands = machine.dueCommands.bind(machine);
  let proposed = 0;
  machine.dueCommands = (...args) => {
    const due = dueCommands(...args);
    proposed += kindsOf(due).length;
    return due;
  };
  lone.nowMs += 1000;
  // The follower does not answer, so nothing is committed.
  await lone.tick(8);
  assert.equal(proposed, 16 + 128);
  await lone.answer([n2], 1);
  assert.equal(proposed, 2000);
  assert.equal(machine.get(bytes("many/1999")), null);
});

/** Returns a leader whose keys `bad` and `good` are due. Looking at the first throws `error`. */
async function withBadDeadline(context: TestContext, error: Error) {
  const shard = ShardId(1);
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const put = (key: string, ttlMs: number) => {
    const command = encodeCommandEnvelope(plain(make.put(key, "v", { ttlMs })));
    lone.groups.multiRaft.propose(shard, command, () => {});
    return lone.answer([n2], 2);
  };
  await put("bad", 800);
  await put("good", 900);
  const machine = lone.groups.machine(shard) ?? assert.fail();
  const state = Reflect.get(machine, "state") as StateStore;
  const lengthOf = state.lengthOf.bind(state);
  const bug = context.mock.method(state, "lengthOf", (...given: Parameters<typeof lengthOf>) => {
    if (Buffer.from(given[1]).toString() === "bad") {
      throw error;
    }
    return lengthOf(...given);
  });
  const pass = async (seconds: number) => {
    for (let left = seconds; left > 0; left--) {
      lone.nowMs += 1000;
      await lone.answer([n2], 1);
    }
  };
  const { due } = lone.groups.multiRaft.replica(shard) ?? assert.fail();
  const has = (key: string) => machine.get(bytes(key)) !== null;
  return { lone, machine, due, bug, put, pass, has };
}

test("an exception about one deadline is reported, and holds up no other", async (context) => {
  const error = new TypeError("cannot read a secret");
  const { lone, due, bug, pass, has } = await withBadDeadline(context, error);
  await pass(20);
  assert.deepEqual([has("bad"), has("good"), lone.fatal], [true, false, []]);
  assert.equal(due.failure?.error, "TypeError");
  assert.deepEqual(lone.dueFailures, [due.failure]);
  assert.doesNotMatch(due.failure.stack, /secret/);
  bug.mock.restore();
  await pass(20);
  assert.deepEqual([has("bad"), due.failure], [false, null]);
});

test("a shard whose periodic work throws still takes writes", async (context) => {
  const { lone, machine, due, put, pass, has } = await withBadDeadline(context, new Error());
  machine.dueCommands = () => assert.fail();
  await pass(1);
  await put("later", 900);
  assert.deepEqual([has("later"), due.failure?.error, lone.fatal], [true, "AssertionError", []]);
});

test("a failure of the store in periodic work is not caught", async (context) => {
  const error = new StoreFailure("io_error", "the disk has failed");
  const { pass } = await withBadDeadline(context, error);
  await assert.rejects(pass(1), error);
});
