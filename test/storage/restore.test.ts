import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { Revision } from "../../cluster/types.ts";
import type { Command } from "../../storage/commands/commands.ts";
import {
  type RestoredKey,
  type RestoreLoadCommand,
  restoreReadBytesMax,
  type RestoreStage,
} from "../../storage/commands/restore-commands.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { recomputeDigest } from "../support/rows.ts";

function stage(attempt: number, to: RestoreStage): Command {
  return { type: "restore_stage", attempt, stage: to, revision: Revision(2 ** 32) };
}

function key(name: string, more: Partial<RestoredKey> = {}): RestoredKey {
  const content = { value: bytes("old"), contentType: "text/plain", version: 7 };
  return { key: bytes(name), ...content, time: null, group: null, ...more };
}

function load(attempt: number | null, keys: RestoredKey[], overwrites = false): RestoreLoadCommand {
  return { type: "restore_load", attempt, overwrites, groups: [], answers: [], keys };
}

const none = { type: "restored", written: 0, unchanged: 0, conflicts: 0, ungrouped: 0 };

test("a closed shard refuses a write, and does not keep the refusal as its answer", async () => {
  const shard = await ShardHarness.create();
  const idempotency = { key: "once", fingerprint: "f", client: "c" };
  const write = {
    level: newestFeatureLevel,
    request: null,
    idempotency,
    command: make.put("a", "1"),
  };
  shard.run(stage(1, "closed"));
  assert.equal(shard.apply([write])[0]?.result.type, "restoring");
  assert.equal(shard.run(load(null, [key("a")])).type, "restoring");
  shard.run(stage(1, "open"));
  assert.equal(shard.apply([write])[0]?.result.type, "put");
  assert.equal(shard.machine.revision, 1, "a withdrawn restore raises no revision");
});

test("a recovery ends the locks of a closed shard, but not below level 4, like 0.2.0", async () => {
  for (const [level, isFree] of [
    [3, false],
    [4, true],
  ] as const) {
    const shard = await ShardHarness.create();
    const commands = [
      make.acquire("l", "a"),
      stage(1, "closed"),
      { type: "revive" } as const,
      stage(1, "open"),
      make.acquire("l", "b"),
    ];
    const outcomes = shard.apply(commands.map((command) => ({ ...plain(command), level })));
    assert.equal(outcomes.at(-1)?.result.type === "lock_held", isFree, `level ${level}`);
  }
});

test("late and repeated commands of a restore change nothing", async () => {
  const shard = await ShardHarness.create();
  shard.run(stage(1, "loading"), load(1, [key("a")]), stage(2, "loading"));
  assert.equal(shard.run(load(1, [key("b")])).type, "restore_superseded");
  assert.equal(shard.run(stage(1, "open")).type, "restore_superseded");
  assert.deepEqual(shard.run(load(2, [key("a"), key("b")])), { ...none, written: 1, unchanged: 1 });
  assert.deepEqual(shard.run(stage(2, "open")), { type: "restore_staged", keys: 2 });
  shard.run(make.delete("a"), stage(2, "closed"), stage(2, "loading"));
  assert.equal(shard.run(load(2, [key("a")])).type, "restore_superseded");
  assert.equal(shard.machine.get(bytes("a")), null);
  assert.equal(shard.run(make.put("c", "1")).type, "put");
});

test("a replica that saw the shard empty loads the same state as one that began later", async () => {
  const early = await ShardHarness.create();
  const late = await ShardHarness.create();
  const keys = Array.from({ length: 900 }, (_, at) => key(`k${at}`));
  // The cache learns that a key is missing.
  assert.equal(early.machine.get(bytes("k0")), null);
  early.run(stage(1, "closed"), stage(1, "loading"), load(1, keys.slice(0, 600)));
  await early.persist();
  await early.sendSnapshot(late);
  for (const shard of [early, late]) {
    const result = shard.run(load(1, [...keys, key("k899")]));
    assert.deepEqual(result, { ...none, written: 300, unchanged: 601 });
    shard.run(stage(1, "open"));
    assert.equal(shard.machine.get(bytes("k0"))?.version, 7);
    assert.equal(await recomputeDigest(shard.machine), shard.machine.digest);
  }
});

test("watchers get no change of a loading shard, and cannot resume from before its opening", async () => {
  const shard = await ShardHarness.create();
  shard.run(stage(1, "loading"), load(1, [key("a")]));
  const position = shard.machine.appliedIndex;
  shard.run(stage(1, "open"));
  assert.deepEqual([shard.changes, shard.machine.history.since(position)], [[], null]);
});

test("watchers get a write that shares its entry with the opening", async () => {
  const shard = await ShardHarness.create();
  shard.run(stage(1, "loading"));
  shard.apply([stage(1, "open"), make.put("a", "1")].map(plain));
  assert.equal(shard.changes.length, 1);
});

test("a snapshot carries the stage of a shard", async () => {
  const shard = await ShardHarness.create();
  const other = await ShardHarness.create();
  shard.run(stage(1, "loading"), load(1, [key("a")]));
  await shard.persist();
  await shard.sendSnapshot(other);
  assert.equal(other.machine.isLoading, true);
  assert.deepEqual(other.run(stage(1, "open")), { type: "restore_staged", keys: 1 });
});

test("remaining times stand still until the shard opens", async () => {
  const shard = await ShardHarness.create();
  const time = { ttlMs: 60_000, remainingMs: 5000 };
  const keys = [key("own", { time }), key("member", { time, group: bytes("g") })];
  const present = () => keys.map((each) => shard.machine.get(each.key) !== null);
  shard.run(stage(1, "loading"), load(1, keys));
  await shard.lead(100_000);
  shard.run(stage(1, "open"));
  await shard.machine.deadlinesRead();
  assert.equal(shard.machine.get(bytes("own"))?.ttlMs, 60_000);
  await shard.lead(104_900);
  assert.deepEqual(present(), [true, true]);
  await shard.lead(106_000);
  assert.deepEqual(present(), [false, false]);
});

test("a live shard keeps or replaces keys that differ, and tells watchers", async () => {
  const shard = await ShardHarness.create();
  shard.run(make.put("changed", "new"), make.put("same", "old", { contentType: "text/plain" }));
  const keys = [key("changed"), key("gone"), key("same")];
  const before = shard.changes.length;
  assert.deepEqual(shard.run(load(null, keys)), {
    ...none,
    written: 1,
    unchanged: 1,
    conflicts: 1,
  });
  assert.deepEqual(shard.run(load(null, keys, true)), { ...none, written: 1, unchanged: 2 });
  const events = shard.changes.slice(before).flatMap((change) => change.events);
  assert.deepEqual(
    events.map((event) => `${Buffer.from(event.key)} ${event.record?.version}`),
    ["gone 7", "changed 2"],
  );
});

test("a key whose TTL group is full expires by itself", async () => {
  const shard = await ShardHarness.create();
  const member = { time: { ttlMs: 9000, remainingMs: 2000 }, group: bytes("g") };
  const keys = Array.from({ length: 1001 }, (_, at) => key(`k${at}`, member));
  assert.deepEqual(shard.run(load(null, keys)), { ...none, written: 1001, ungrouped: 1 });
  assert.equal(shard.machine.get(bytes("k1000"))?.expiresInMs, 2000);
});

test("one command replaces a limited amount of existing values", async () => {
  const shard = await ShardHarness.create();
  const names = ["a", "b", "c"];
  shard.run(...names.map((name) => make.put(name, "x".repeat(restoreReadBytesMax / 2))));
  const keys = names.map((name) => key(name));
  assert.deepEqual(shard.run(load(null, keys, true)), { ...none, written: 2 });
});

test("an abandoned restore leaves no key, no kept answer and no time of a TTL group", async () => {
  const shard = await ShardHarness.create();
  const discard = (attempt: number): Command => ({
    type: "restore_discard",
    attempt,
    keys: [bytes("a")],
  });
  const inGroup = (attempt: number, ttlMs: number): RestoreLoadCommand => {
    const time = { ttlMs, remainingMs: ttlMs };
    const command = load(attempt, [key("a", { time, group: bytes("g") })]);
    return { ...command, groups: [{ name: bytes("g"), ...time }] };
  };
  const answer = { name: new Uint8Array(16), resource: bytes("a"), client: "c", fingerprint: "f" };
  const answers = [{ ...answer, outcome: bytes("o") }];
  shard.run(stage(1, "closed"), stage(1, "loading"), { ...inGroup(1, 1000), answers });
  assert.equal(shard.run(discard(1)).type, "restore_superseded");
  shard.run(stage(2, "closed"));
  assert.deepEqual(shard.run(discard(2)), { type: "restore_staged", keys: 2 });
  assert.deepEqual([shard.machine.get(bytes("a")), shard.machine.keptAnswerBytes], [null, 0]);
  shard.run(stage(3, "closed"), stage(3, "loading"), inGroup(3, 60_000), stage(3, "open"));
  assert.equal(shard.run(discard(2)).type, "restore_superseded");
  await shard.machine.deadlinesRead();
  await shard.lead(10_000);
  assert.notEqual(shard.machine.get(bytes("a")), null);
});
