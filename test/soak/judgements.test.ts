import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { Observations, RecordedOperation } from "../chaos/record.ts";
import { judgeObservations } from "../chaos/verdict.ts";
import type { JobEvent } from "../checkers/queues.ts";
import { checkGrowth, describeTrends, type Sample } from "./growth.ts";
import { afterLoss, type Loss } from "./loss.ts";

describe("growth", () => {
  const steady = {
    heapMiB: 90,
    buffersMiB: 9,
    ownMiB: 220,
    openFiles: 50,
    timers: 5,
    diskMiB: 30,
    archiveKiB: 200,
  };
  const series = (change: (minute: number) => Partial<Sample>, minutes = 60): Sample[] =>
    Array.from({ length: minutes / 2 }, (_, at) => {
      return { node: "n1", pid: 1, minute: 2 * at, ...steady, ...change(2 * at) };
    });

  test("a steady rise of any measure is a leak, even below large peaks", () => {
    const rates = {
      heapMiB: 0.25,
      buffersMiB: 1,
      ownMiB: 2,
      openFiles: 0.5,
      timers: 0.25,
      diskMiB: 2,
      archiveKiB: 10,
    };
    for (const [measure, first] of Object.entries(steady)) {
      const rate = rates[measure as keyof typeof rates];
      const peak = (minute: number): number => (minute % 6 === 0 ? 500 : 0);
      const samples = series((minute) => ({ [measure]: first + rate * minute + peak(minute) }));
      assert.equal(checkGrowth(samples).length, 1, measure);
    }
    assert.deepEqual(checkGrowth(series((minute) => ({ timers: minute }))), [
      "n1 from minute 10 to 58 grows: 10, 26, 44 timers",
    ]);
  });

  const harmless: Readonly<Record<string, (minute: number) => Partial<Sample>>> = {
    "a constant": () => ({}),
    "a cache that fills": (minute) => ({ heapMiB: 90 + Math.min(minute, 25) }),
    "a single step": (minute) => ({ ownMiB: minute < 40 ? 220 : 400 }),
    "a log that is cut regularly": (minute) => ({ diskMiB: 30 + 20 * (minute % 14) }),
    "a peak at the end": (minute) => ({ openFiles: minute > 52 ? 500 : 50 }),
    "a slight drift": (minute) => ({ heapMiB: 90 + minute / 10 }),
  };
  for (const [what, change] of Object.entries(harmless)) {
    test(`${what} is no leak`, () => {
      assert.equal(describeTrends(series(change)).length, 1);
      assert.deepEqual(checkGrowth(series(change)), []);
    });
  }

  test("a short life is not judged, and the processes of a node are judged apart", () => {
    assert.deepEqual(describeTrends(series((minute) => ({ timers: minute }), 20)), []);
    const restarted = series((minute) => ({ pid: minute < 30 ? 1 : 2, timers: minute % 30 }));
    assert.equal(checkGrowth(restarted).length, 2);
  });
});

describe("loss", () => {
  const loss: Loss = { tick: 100, atMs: 100, keptUpTo: () => 20, gap: 1000 };
  const nothing: Observations = {
    ...{ operations: [], grants: [], fencedWrites: [], lostWaits: [], mortals: [], jobs: [] },
    ...{ streams: [], sightings: [] },
  };
  const violationsOf = (seen: Partial<Observations>): readonly string[] =>
    judgeObservations(afterLoss({ ...nothing, ...seen }, loss)).violations;
  const put = (call: number, revision: number, version: number): RecordedOperation => ({
    ...{ key: "k", call, return: call + 1 },
    input: { type: "put", value: `at ${revision}`, condition: null },
    output: { type: "written", created: version === 1, revision, version, value: null },
  });
  const get = (call: number, revision: number, version: number): RecordedOperation => ({
    ...{ key: "k", call, return: call + 1, input: { type: "get" } },
    output: { type: "got", record: { value: `at ${revision}`, revision, version } },
  });
  const told = (key: string, revision: number) => ({ key, revision, data: '{"kind":"put"}' });
  const watched = (...changes: ReturnType<typeof told>[]) => ({
    prefix: "",
    stretches: [{ state: [], changes }],
  });
  const before = [put(1, 10, 1), put(3, 20, 2), put(5, 21, 3), get(7, 21, 3)];

  test("a write after the announced revision may be lost or kept, although it was read", () => {
    assert.deepEqual(violationsOf({ operations: [...before, get(101, 20, 2)] }), []);
    assert.deepEqual(violationsOf({ operations: [...before, get(101, 21, 3)] }), []);
  });

  test("a write at the announced revision must be kept", () => {
    assert.equal(violationsOf({ operations: [...before, get(101, 10, 1)] }).length, 1);
  });

  test("a write after the recovery must be kept", () => {
    const operations = [...before, put(101, 2000, 3), get(103, 20, 2)];
    assert.equal(violationsOf({ operations }).length, 1);
  });

  test("a job or a key with a time to live may vanish only after the announced revision", () => {
    const jobs: JobEvent[] = [
      { type: "added", job: "job", call: 1, return: 2 },
      { type: "seen", job: "job", isThere: false },
    ];
    const looks = [{ callMs: 110, returnMs: 120, isThere: false }];
    const mortals = [{ key: "mortal", ttlMs: 500, writtenAfterMs: 1, answeredAtMs: 2, looks }];
    const at = (revision: number) => [watched(told("job", revision), told("mortal", revision))];
    assert.deepEqual(violationsOf({ jobs, mortals, streams: at(21) }), []);
    assert.equal(violationsOf({ jobs, mortals, streams: at(20) }).length, 2);
  });

  test("a watcher may miss only a change that may be lost", () => {
    const missing = (revision: number) => ({ streams: [watched(told("k", revision)), watched()] });
    assert.deepEqual(violationsOf(missing(21)), []);
    assert.equal(violationsOf(missing(20)).length, 1);
    assert.equal(violationsOf(missing(2000)).length, 1);
  });
});
