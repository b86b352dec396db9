import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import * as fc from "fast-check";
import { newJob } from "../../storage/commands/job-state.ts";
import { latin1Of } from "../../storage/disk/key-ranges.ts";
import { recomputeDigest } from "../support/rows.ts";
import { fuzzParameters } from "../support/seed.ts";
import { bytes, make, plain, ShardHarness } from "../support/shard-harness.ts";
import { tablesOf } from "./moving-shards.ts";

const [index, oldDeadlines, oldDelays] = [63, 8, 62];
const delayed = (delayMs: number) => ({ job: { ...newJob, delayMs } });
const many = (count: number, commandOf) =>
  Array.from({ length: count }, (_, at) => plain(commandOf(at)));

async function restart(shard: ShardHarness): Promise<void> {
  await shard.persist();
  await shard.restart();
}

test("keys, delayed jobs and failed jobs take no memory for their deadlines", async () => {
  const shard = await ShardHarness.create();
  const policy = { backoffMs: 3_600_000, limit: null };
  shard.apply(many(1000, (at) => make.put(`key/${at}`, "", { ttlMs: 3_600_000 })));
  shard.apply(many(1000, (at) => make.put(`job/${at}`, "", delayed(3_600_000))));
  for (let at = 0; at < 100; at++) {
    const key = bytes(`failing/${at}`);
    const take = { type: "take", key, owner: "w", ttlMs: 1000, policy };
    const { token } = shard.run(make.put(`failing/${at}`, ""), take);
    shard.run({ type: "fail", key, token, error: "" });
  }
  await shard.lead(1000);
  assert.deepEqual([shard.machine.deadlineCount, shard.machine.deadlineBytes], [2100, 0]);
  assert.equal(shard.machine.deadlineAddedBy(plain(make.put("new", "", { ttlMs: 1 }))), null);
});

test("a load of expiring keys causes no further writes, and a start reads none of them", async (context) => {
  const shard = await ShardHarness.create({ deadlines: { idleMs: 10_000 } });
  shard.apply(many(3000, (at) => make.put(`key/${at}`, "", { ttlMs: 3_600_000 })));
  const commands = await shard.lead(30_000);
  assert.deepEqual(new Set(commands.map(({ remaining }) => remaining.length)), new Set([0]));
  await shard.persist();
  let rows = 0;
  const iterate = shard.database.iterate.bind(shard.database);
  context.mock.method(shard.database, "iterate", (range, options) => {
    const iterator = iterate(range, options);
    const next = iterator.next.bind(iterator);
    iterator.next = (count) => next(count).then((pairs) => ((rows += pairs.length), pairs));
    return iterator;
  });
  await shard.restart();
  await shard.lead(31_000);
  assert.ok(rows < 100, `${rows} rows were read`);
  assert.ok(shard.machine.get(bytes("key/2999")).expiresInMs <= 3_580_000);
});

test("results and events have the remaining time", async () => {
  const shard = await ShardHarness.create();
  const [key, group] = [bytes("k"), bytes("g")];
  shard.run(
    { type: "group_keep", group, ttlMs: 9000 },
    make.put("member", "", { ttlMs: { group } }),
  );
  shard.run(make.put("k", "1", { ttlMs: 60_000 }));
  shard.nowMs += 3000;
  const success = [
    { type: "get", key },
    { type: "get", key: bytes("member") },
  ];
  const part = { type: "transaction", compares: [], success, failure: [] };
  const restsOf = ({ results }) => results.map(({ record }) => record.expiresInMs);
  const judged = shard.machine.query({ type: "txn_judge", part });
  assert.deepEqual(restsOf(judged.verdict.success), [57_000, 6000]);
  assert.deepEqual(restsOf(shard.run(part)), [57_000, 6000]);
  assert.equal(shard.run(make.increment("k", 1n)).expiresInMs, 57_000);
  const [{ record, previous }] = shard.changes.at(-1).events;
  assert.deepEqual([record.expiresInMs, previous.expiresInMs], [57_000, 57_000]);
  assert.equal(shard.run({ type: "take", key, owner: "w", ttlMs: 1 }).record.expiresInMs, 57_000);
  assert.equal(shard.run(make.touch("k", 500, { wantRecord: true })).record.expiresInMs, 500);
  assert.equal(shard.run(make.delete("k", { wantPrevious: true })).previous.expiresInMs, 500);
});

test("in a closed shard, delays run and times to live stand still", async () => {
  const shard = await ShardHarness.create();
  const gate = (number: number, isClosed: boolean) => ({
    type: "write_gate",
    number,
    isClosed,
    standbyId: "s",
  });
  shard.run(make.put("k", "", { ttlMs: 9000, ...delayed(8000) }), gate(1, true));
  await shard.lead(5000);
  shard.run(gate(2, false));
  const { expiresInMs, job } = shard.machine.get(bytes("k"));
  assert.deepEqual([expiresInMs, job.delayMs], [9000, 3000]);
});

test("each deadline ends once and on time, whatever its form and the order of the writes", async () => {
  const write = fc.record({
    name: fc.constantFrom("a", "b", "c", "d"),
    ttlMs: fc.constantFrom(null, "keep", 100, 700, 1500, 4000),
    delayMs: fc.constantFrom(0, 0, 100, 1200, 3000),
  });
  const step = fc.oneof(write, fc.constantFrom(100, 400, 3000), fc.constant("restart"));
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 30 }), fc.nat(30), async (steps, upgradeAt) => {
      const shard = await ShardHarness.create({ deadlines: { idleMs: 1000, graceMs: 0 } });
      const ends = new Map<string, { life: number; delay: number }>();
      let lostMs = 0;
      for (const [at, each] of [...steps, 5000].entries()) {
        shard.clusterLevel = at < upgradeAt && at < steps.length ? 8 : 9;
        if (each === "restart") {
          await restart(shard);
          lostMs += 1100;
        } else if (typeof each === "object") {
          const { name, ttlMs, delayMs } = each;
          const kept = shard.machine.get(bytes(name)) && ends.get(name).life;
          const life = ttlMs === "keep" ? (kept ?? Infinity) : shard.nowMs + (ttlMs ?? Infinity);
          ends.set(name, { life, delay: shard.nowMs + delayMs });
          const put = make.put(name, "", { ttlMs, ...(delayMs > 0 && delayed(delayMs)) });
          shard.apply([{ ...plain(put), level: shard.clusterLevel }]);
        } else {
          await shard.lead(shard.nowMs + each);
          for (const [name, { life, delay }] of ends) {
            const record = shard.machine.get(bytes(name));
            const isInTime = (isRunning: boolean, endMs: number) =>
              isRunning ? shard.nowMs <= endMs + lostMs + 100 : shard.nowMs >= endMs;
            assert.ok(isInTime(record !== null, life), `the time to live of ${name}`);
            assert.ok(!record || isInTime(record.job !== undefined, delay), `the delay of ${name}`);
          }
        }
      }
      await shard.lead(shard.nowMs + lostMs);
      assert.equal(shard.machine.deadlineCount, 0);
      assert.ok(
        !(await tablesOf(shard)).some((table) => [index, oldDeadlines, oldDelays].includes(table)),
      );
      assert.equal(await recomputeDigest(shard.machine), shard.machine.digest);
    }),
    fuzzParameters(60),
  );
});

test("more keys than the leader reads at once all expire, in their order", async () => {
  const shard = await ShardHarness.create();
  shard.apply(many(3000, (at) => make.put(`${at}`, "", { ttlMs: 4000 - at })));
  shard.nowMs = 5000;
  await shard.lead(7000);
  const expired = shard.changes
    .flatMap(({ events }) => events)
    .filter(({ kind }) => kind === "expire");
  assert.equal(expired.length, 3000);
  assert.equal(latin1Of(expired.at(-1).key), "0");
});

/** Returns a shard at level 8 whose deadlines of each kind have 100 s left at 20 s. */
async function atLevel8(isStandby = false): Promise<ShardHarness> {
  const shard = await ShardHarness.create({ deadlines: { idleMs: 10_000 }, isStandby });
  shard.clusterLevel = 8;
  const ttlMs = 120_000;
  const envelopes = [
    ...many(600, (at) => make.put(`key/${at}`, "v", { ttlMs, ...delayed(ttlMs - 1000) })),
    plain(make.acquire("lock", "a", { ttlMs })),
    plain({ type: "group_keep", group: bytes("g"), ttlMs }),
  ];
  shard.apply(envelopes.map((each) => ({ ...each, level: 8 })));
  await shard.lead(20_000);
  return shard;
}

test("at level 8, each deadline gets one checkpoint, and then survives a restart", async () => {
  const shard = await atLevel8();
  const commands = await shard.lead(60_000);
  assert.deepEqual(
    commands.map(({ type, remaining }) => [type, remaining.length]),
    Array(4).fill(["expiry_clock", 0]),
  );
  await restart(shard);
  const { expiresInMs } = shard.machine.get(bytes("key/599"));
  assert.ok(expiresInMs >= 60_000 && expiresInMs <= 70_000, String(expiresInMs));
  assert.ok(!(await tablesOf(shard)).includes(index));
});

test("an old deadline whose checkpoint was skipped is dated by later ones, and never early", async () => {
  const shard = await ShardHarness.create({ deadlines: { idleMs: 10_000 } });
  shard.clusterLevel = 8;
  const ttlMs = 600_000;
  const runAt = (nowMs: number, command) => {
    shard.nowMs = nowMs;
    shard.apply([{ ...plain(command), level: 8 }]);
  };
  const checkpoint = (fromMs: number, toMs: number, name?: string, remainingMs?: number) => {
    const remaining = (name === undefined ? [] : [bytes(name)]).map((key) => {
      const deadlineRevision = shard.machine.get(key).modRevision;
      return { kind: "key", key, owner: "", deadlineRevision, remainingMs };
    });
    runAt(toMs, { type: "expiry_clock", fromMs, toMs, remaining });
  };
  runAt(0, make.put("first", "", { ttlMs }));
  runAt(1000, make.put("recorded", "", { ttlMs }));
  checkpoint(0, 11_000, "recorded", 590_000);
  runAt(50_000, make.put("second", "", { ttlMs }));
  runAt(52_000, make.put("restored", "", { ttlMs }));
  checkpoint(11_000, 62_000, "restored", 200_000);
  runAt(95_000, make.put("last", "", { ttlMs }));
  checkpoint(62_000, 100_000);
  await restart(shard);
  const rests = () =>
    ["first", "second", "last"].map((key) => shard.machine.get(bytes(key)).expiresInMs);
  assert.deepEqual(rests(), [501_000, 552_000, 600_000]);

  shard.clusterLevel = 9;
  await shard.lead(110_000);
  assert.ok(!(await tablesOf(shard)).includes(oldDeadlines));
  assert.deepEqual(rests(), [491_000, 542_000, 590_000]);
});

test("level 9 moves old deadlines to the index with their time, also across a restart", async () => {
  const shard = await atLevel8();
  const events = shard.changes.length;
  shard.clusterLevel = 9;
  await shard.lead(20_100);
  const halfway = await tablesOf(shard);
  assert.ok(halfway.includes(index) && halfway.includes(oldDeadlines));
  await restart(shard);
  await shard.lead(30_000);
  assert.ok(
    !(await tablesOf(shard)).some((table) => table === oldDeadlines || table === oldDelays),
  );
  assert.equal(shard.changes.length, events);
  assert.ok(shard.machine.deadlineBytes < 1000);
  await shard.lead(118_900);
  assert.ok(shard.machine.get(bytes("key/0")).job.delayMs > 0);
  await shard.lead(119_900);
  assert.equal(shard.machine.deadlineCount, 602);
  await shard.lead(120_500);
  assert.equal(shard.machine.deadlineCount, 0);
});

test("a standby converts its deadlines without counting the time in which they stood still", async () => {
  const shard = await atLevel8(true);
  const stage = (to: string) => ({
    type: "restore_stage",
    attempt: 1,
    stage: to,
    revision: 2 ** 32,
  });
  shard.apply([{ ...plain(stage("loading")), level: 8 }]);
  const time = { ttlMs: 50_000, remainingMs: 40_000 };
  const keys = [
    { key: bytes("k"), value: bytes(""), contentType: "", version: 1, time, group: null },
  ];
  const load = {
    type: "restore_load",
    attempt: 1,
    overwrites: false,
    groups: [],
    answers: [],
    keys,
  };
  shard.apply([{ ...plain(load), level: 8 }]);
  await shard.lead(50_000);
  shard.clusterLevel = 9;
  await shard.lead(70_000);
  assert.ok(!(await tablesOf(shard)).includes(oldDeadlines));
  shard.run(stage("open"));
  assert.equal(shard.machine.get(bytes("k")).expiresInMs, 40_000);
  assert.ok(shard.machine.get(bytes("key/0")).expiresInMs >= 100_000);
});

test("an increment names no remaining time for a key that waits for its conversion", async () => {
  const shard = await atLevel8();
  shard.apply([{ ...plain(make.put("counter", "1", { ttlMs: 60_000 })), level: 8 }]);
  shard.clusterLevel = 9;
  shard.run(make.put("raises the level", ""));
  const old = shard.run(make.increment("counter", 1n));
  const fresh = shard.run(make.increment("new", 1n, { ttlMs: 60_000 }));
  assert.deepEqual([old.expiresInMs, fresh.expiresInMs], [undefined, 60_000]);
});

test("a job starts at its time of day after the wall clock was far ahead for one tick", async () => {
  let wallMs = Date.UTC(2030, 0);
  const shard = await ShardHarness.create({ deadlines: { wallClock: () => wallMs } });
  const at = (ms: number) => ({ job: { ...newJob, delayMs: ms, atMs: wallMs + ms } });
  shard.apply(many(2000, (number) => make.put(`far/${number}`, "", at(3_600_000))));
  await shard.lead(1000);
  wallMs += 86_400_000;
  shard.machine.dueCommands(256, shard.term, "prompt");
  wallMs -= 86_400_000;
  await shard.persist();
  await shard.lead(2000);
  shard.run(make.put("near", "", at(5000)));
  wallMs += 6000;
  await shard.lead(8000);
  assert.ok(!shard.machine.get(bytes("near")).job?.delayMs);
});

test("a slow read of an old row does not hide the new delay of its job", async (context) => {
  const wallMs = Date.UTC(2030, 0);
  const shard = await ShardHarness.create({ deadlines: { wallClock: () => wallMs } });
  shard.run(make.put("job", "", { job: { ...newJob, delayMs: 900, atMs: wallMs + 900 } }));
  await shard.persist();
  await shard.machine.deadlinesRead();
  const disk = Promise.withResolvers<void>();
  const iterate = shard.database.iterate.bind(shard.database);
  const slowly = (...range) => {
    const rows = iterate(...range);
    return {
      next: (count) => disk.promise.then(() => rows.next(count)),
      close: () => rows.close(),
    };
  };
  context.mock.method(shard.database, "iterate", slowly, { times: 1 });
  shard.machine.dueCommands(256, shard.term, "prompt");
  shard.run(make.put("job", "", delayed(500)));
  shard.machine.dueCommands(256, shard.term, "prompt");
  // The read of the delays needs no disk, and ends within some turns.
  for (let turn = 0; turn < 10; turn++) {
    await setImmediate();
  }
  disk.resolve();
  await shard.lead(5000);
  assert.ok(!shard.machine.get(bytes("job")).job?.delayMs);
});

test("a key that is restored without any time left is absent at once", async () => {
  const shard = await ShardHarness.create();
  const restored = (key: string, remainingMs: number) => ({
    ...{ key: bytes(key), value: bytes("v"), contentType: "", version: 1, group: null },
    time: { ttlMs: 9000, remainingMs },
  });
  const keys = [restored("ended", 0), restored("last", 1)];
  shard.run({
    type: "restore_load",
    attempt: null,
    groups: [],
    answers: [],
    keys,
    overwrites: true,
  });
  assert.deepEqual(
    keys.map(({ key }) => shard.machine.get(key) !== null),
    [false, true],
  );
  await shard.lead(1000);
  assert.equal(shard.machine.deadlineCount, 0);
});

test("a standby counts such a key once and can delete it, and hides it when it opens", async () => {
  const shard = await ShardHarness.create();
  const stage = (stage: string) =>
    shard.run({ type: "restore_stage", attempt: 1, stage, revision: 100 });
  const keys = ["deleted", "ended"].map((key) => ({
    ...{ key: bytes(key), value: bytes("v"), contentType: "", version: 1, group: null },
    time: { ttlMs: 9000, remainingMs: 0 },
  }));
  const load = { type: "restore_load", attempt: 1, groups: [], answers: [], overwrites: true };
  stage("loading");
  shard.run({ ...load, keys });
  shard.run({ ...load, keys });
  shard.run({ type: "restore_drop", attempt: 1, keys: [keys[0].key], groups: [] });
  assert.equal(stage("open").keys, 1);
  assert.equal(shard.machine.get(keys[1].key), null);
});

test("a caller that has waited for the remaining time counts in a new window", async () => {
  const shard = await ShardHarness.create();
  const count = () => shard.run(make.increment("calls", 1n, { ttlMs: { initialMs: 1000 } }));
  count();
  shard.nowMs += 400;
  shard.nowMs += count().expiresInMs;
  assert.partialDeepStrictEqual(count(), { created: true, expiresInMs: 1000 });
  const kinds = shard.changes.flatMap(({ events }) => events.map(({ kind }) => kind));
  assert.deepEqual(kinds, ["put", "put", "expire", "put"]);
});
