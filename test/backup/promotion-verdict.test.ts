import assert from "node:assert/strict";
import { test } from "node:test";
import {
  judgePromotion,
  promotionCases,
} from "../../server/control/backup/continuous/promotion-verdict.ts";

const sign = (number: number, seconds: number, branch = 1) => ({
  branch,
  chain: branch,
  number,
  at_ms: seconds * 1000,
});
const away = (number: number, from: number, until: number) => ({
  chain: 1,
  number,
  fromMs: from * 1000,
  untilMs: until * 1000,
});

/** The standby has opened with segment 5, which was the source's last one, at second 100. */
const record = {
  ...{ id: "run", successor_id: "standby", late_ms: 0, closing: 0, revision: 9, isProven: true },
  ...{ state: sign(5, 100), seen: sign(5, 100), others: [] },
};
/** The source has stored segments until second 1000. */
const running = {
  ...{ absence: null, earlierAbsences: [], branch: 1, closure: null },
  ...{ signs: [sign(90, 1000)], ownSign: sign(90, 1000), nowMs: 1_000_000, intervalMs: 10_000 },
};
/** The source has been down from second 100 until now. Unless another case precedes, it closes. */
const returned = { absence: away(5, 100, 1000), signs: [sign(5, 100)], ownSign: null };
/** The promoted cluster has stored the record at second 900, for a promotion at second 200. */
const late = { late_ms: 700_000, seen: sign(80, 900) };

const examples: [name: string, verdict: string, record: object, history: object][] = [
  [
    "already closed for this standby",
    "settled",
    {},
    { ...returned, closure: { standbyId: "standby", phase: "closed", number: 1 } },
  ],
  [
    "a switchover that it knows",
    "settled",
    { closing: 1 },
    { ...returned, closure: { standbyId: "", phase: "open", number: 2 } },
  ],
  ["the record lacks the key", "present", { isProven: false, closing: 1 }, returned],
  ["a switchover that it lacks", "away", { closing: 1 }, {}],
  [
    "the standby's branch ran on",
    "present",
    { others: [sign(3, 50, 2)] },
    { ...returned, branch: 2, signs: [sign(90, 1000), sign(3, 50, 2)] },
  ],
  ["away at the time of a late record", "away", late, { earlierAbsences: [away(5, 100, 400)] }],
  ["any other late record", "present", late, { earlierAbsences: [away(40, 500, 600)] }],
  ["away until now", "away", {}, returned],
  // The round that was in flight during the promotion is no proof of life.
  ["away until now", "away", {}, { ...returned, signs: [sign(6, 110)] }],
  [
    "writing to another folder",
    "away",
    {},
    { signs: [sign(5, 100)], ownSign: { chain: 2, number: 1, at_ms: 990_000 } },
  ],
  ["back before the record was readable", "away", {}, { earlierAbsences: [away(5, 100, 400)] }],
  ["running all the time", "present", {}, {}],
  // An old drill does not close a source that restarts later.
  ["running all the time", "present", {}, { absence: away(90, 990, 1000), ownSign: null }],
];

for (const [name, verdict, ofRecord, ofHistory] of examples) {
  test(`a source that finds a promotion: ${name} is judged as ${verdict}`, () => {
    const found = judgePromotion({ ...record, ...ofRecord }, { ...running, ...ofHistory });
    assert.deepEqual([found.name, found.verdict], [name, verdict]);
  });
}

test("every case of the verdict on a promotion has an example", () => {
  const tested = new Set(examples.map(([name]) => name));
  assert.deepEqual(
    promotionCases.filter(({ name }) => !tested.has(name)),
    [],
  );
});
