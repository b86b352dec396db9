import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { Observations, RecordedOperation } from "../chaos/record.ts";
import { judgeObservations } from "../chaos/verdict.ts";
import type { JobEvent } from "../checkers/queues.ts";
import { Prng } from "../support/prng.ts";
import { checkGrowth, describeTrends, type Sample } from "./growth.ts";
import { checkHeap, describeSlope, heapSlopes } from "./heap.ts";
import { afterLoss, type Loss } from "./loss.ts";

describe("growth", () => {
  const steady = {
    objectsMiB: 90,
    buffersMiB: 9,
    ownMiB: 220,
    heapPagesMiB: 100,
    openFiles: 50,
    timers: 5,
    diskMiB: 30,
    archiveKiB: 200,
  };
  const series = (change: (minute: number) => Partial<Sample>, minutes = 60): Sample[] =>
    Array.from({ length: minutes / 2 }, (_, at) => {
      return { node: "n1", pid: 1, minute: 2 * at, codeMiB: 20, ...steady, ...change(2 * at) };
    });

  test("a steady rise of any measure is a leak, even below large peaks", () => {
    const rates = {
      objectsMiB: 0.25,
      buffersMiB: 1,
      ownMiB: 2,
      heapPagesMiB: 2,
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
    "a cache that fills": (minute) => ({ objectsMiB: 90 + Math.min(minute, 25) }),
    "a single step": (minute) => ({ ownMiB: minute < 40 ? 220 : 400 }),
    "a log that is cut regularly": (minute) => ({ diskMiB: 30 + 20 * (minute % 14) }),
    "a peak at the end": (minute) => ({ openFiles: minute > 52 ? 500 : 50 }),
    "a slight drift": (minute) => ({ objectsMiB: 90 + minute / 10 }),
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

describe("heap", () => {
  type Heap = (minute: number) => { objectsMiB?: number; codeMiB?: number };
  /** Returns a sample for every two minutes, with V8's own growth and half a MiB of noise. */
  const life = (minutes: number, heap: Heap = () => ({}), seed = 1): Sample[] => {
    const random = new Prng(seed);
    return Array.from({ length: minutes / 2 + 1 }, (_, at) => {
      const minute = 2 * at;
      const { objectsMiB = 0, codeMiB = 0 } = heap(minute);
      const warmth = Math.log(1 + minute);
      const noise = random.between(0, 500) / 1000;
      const sizes = {
        objectsMiB: 25 + 1.2 * warmth + noise + objectsMiB,
        codeMiB: 16 + 4 * warmth + codeMiB,
      };
      return { node: "n1", pid: 1, minute, ...sizes } as Sample;
    });
  };

  test("a process that only warms up is level, however long it lives", () => {
    for (let minutes = 2; minutes <= 240; minutes += 2) {
      assert.deepEqual(checkHeap(life(minutes, undefined, minutes)), [], `${minutes} minutes`);
    }
  });

  test("a leak fails, and a longer life shows a smaller one", () => {
    const leak = (minutes: number, rate: number): readonly string[] =>
      checkHeap(life(minutes, (minute) => ({ objectsMiB: rate * minute })));
    assert.match(leak(40, 0.15).join(), /not level: n1 .* from minute 20 to 40 gains 0\.[12]/);
    assert.equal(leak(80, 0.08).length, 1);
    assert.equal(leak(80, 0.02).length, 0);
    assert.equal(leak(480, 0.02).length, 1);
  });

  test("a cache that fills in the first half, and a few peaks, are no leak", () => {
    const harmless: readonly Heap[] = [
      (minute) => ({ objectsMiB: Math.min(minute, 40) }),
      (minute) => ({ objectsMiB: minute > 74 ? 30 : 0 }),
      (minute) => ({ objectsMiB: minute % 14 === 0 ? 30 : 0 }),
    ];
    harmless.forEach((heap) => assert.deepEqual(checkHeap(life(80, heap)), []));
  });

  test("a short life, or one with few samples, has a slope that is not judged", () => {
    const steep: Heap = (minute) => ({ objectsMiB: minute });
    for (const samples of [life(38, steep), life(80, steep).filter((_, at) => at % 4 === 0)]) {
      assert.deepEqual(checkHeap(samples), []);
      assert.match(heapSlopes(samples).map(describeSlope).join(), /gains 1\.0.*too short to judge/);
    }
    assert.deepEqual(heapSlopes(life(0)), []);
  });

  test("compiled code fails only above its limit", () => {
    assert.deepEqual(checkHeap(life(80, (minute) => ({ codeMiB: minute / 4 }))), []);
    assert.deepEqual(checkHeap(life(80, (minute) => ({ codeMiB: minute }))), [
      "n1 (process 1) has more than 64 MiB of code",
    ]);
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
