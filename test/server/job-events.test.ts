import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type Reconfiguration,
  newReconfiguration,
} from "../../cluster/sharding/reconfiguration.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";
import type { ClusterEvent } from "../../server/base/api/events.ts";
import { ReconfigurationEvents } from "../../server/control/reconfiguration/events.ts";

const move = { shard: ShardId(4), from: [NodeId("n2")], to: [NodeId("n5")] };

function withMove(job: Reconfiguration, state: "moving" | "done"): Reconfiguration {
  return { ...job, moves: [{ ...move, state, waiting: null }] };
}

test("events report how a job begins, progresses, waits and ends", () => {
  const events: ClusterEvent[] = [];
  let nowMs = 0;
  const reporter = new ReconfigurationEvents(
    () => nowMs,
    (event) => events.push(event),
  );
  const old = newReconfiguration(1, "drain", NodeId("n1"), []);
  const job = newReconfiguration(2, "replace", NodeId("n2"), [move]);
  reporter.update([old]);
  assert.equal(events.length, 0, "a restart must not report old events again");
  reporter.update([old, withMove(job, "moving")]);
  reporter.update([old, { ...withMove(job, "done"), waiting: "add a node" }]);
  nowMs = 700;
  reporter.update([old, { ...withMove(job, "done"), state: "done" }]);
  assert.deepEqual(
    events.map(({ kind }) => kind),
    ["job_started", "replica_moved", "job_waiting", "job_ended"],
  );
  const [started, moved, waiting, ended] = events;
  assert.match(started?.detail ?? "", /replace n2.*no node reaches n2/);
  assert.match(moved?.detail ?? "", /shard 4 have moved: n2 to n5/);
  assert.match(waiting?.detail ?? "", /add a node/);
  assert.equal(ended?.durationMs, 700);
});
