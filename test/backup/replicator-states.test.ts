import assert from "node:assert/strict";
import { test } from "node:test";
import {
  nextAction,
  type ReplicatorPhase,
  reasonToStepAside,
  stateOf,
} from "../../client/cli/standby/replicator-states.ts";

const place = { target: "t", chain: "c", applied: 3, applying: 3, point_at: "", lag_ms: 0 };
const own = { run: "follow-a.2", follower_silent_ms: 0, needs_records: true, has_users: true };
const decode = (fields: object) => stateOf({ ...place, ...own, ...fields }, "follow-a", own.run);

test("the record of a standby says what it has", () => {
  const records = [{}, { applying: 4 }, { applied: 0 }, { needs_records: false }];
  assert.deepEqual(
    records.map((fields) => decode(fields).content),
    ["whole", "partial", "unknown", "opening"],
  );
});

test("a follower takes, leaves or waits for a standby according to its holder", () => {
  const cases: [object, ReplicatorPhase, string][] = [
    [{}, "following", "confirm"],
    [{ run: "follow-a.3" }, "failing", "takeOver"],
    [{ run: "follow-ab.1" }, "starting", "takeOver"],
    [{ run: "follow-ab.1" }, "following", "yield"],
    [{ run: "follow-ab.1", follower_silent_ms: 20_000 }, "following", "takeOver"],
    [{ run: "follow-ab.1", follower_silent_ms: 20_000, has_diverged: true }, "following", "yield"],
    [{ run: "promote-b.1" }, "following", "yield"],
    [{ run: "promote-b.1", follower_silent_ms: 20_000 }, "following", "takeOver"],
    [{ run: "free-b.1" }, "following", "takeOver"],
    [{ run: "none" }, "following", "takeOver"],
    [{ run: "none", needs_records: false }, "starting", "end"],
  ];
  for (const [fields, phase, expected] of cases) {
    const state = decode(fields);
    const action =
      reasonToStepAside(state, phase) ?? nextAction(state, phase, { type: "current", atMs: null });
    assert.equal(action.type, expected, JSON.stringify([fields, phase]));
  }
});
