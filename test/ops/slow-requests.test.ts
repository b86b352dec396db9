import assert from "node:assert/strict";
import { test } from "node:test";
import { SlowRequests, type SlowRequest } from "../../server/telemetry/slow-requests.ts";
import { StageTimes } from "../../server/base/api/stage-times.ts";

function described(requestId: string): () => Omit<SlowRequest, "durationMs"> {
  return () => ({
    at: "2026-01-01T00:00:00.000Z",
    requestId,
    traceId: null,
    method: "PUT",
    route: "/v1/kv/*",
    code: 200,
    stages: { route: 1, raft: 80, sync: 60, apply: 2 },
  });
}

test("a request is kept if it takes at least as long as the threshold", () => {
  const slow = new SlowRequests(100, 10);
  slow.note(99.9, () => assert.fail("a fast request is not described"));
  slow.note(100, described("at"));
  slow.note(250, described("above"));
  assert.deepEqual(
    slow.list().map(({ requestId, durationMs }) => [requestId, durationMs]),
    [
      ["above", 250],
      ["at", 100],
    ],
  );
});

test("only the last ones are kept, newest first", () => {
  const slow = new SlowRequests(0, 3);
  for (const id of ["a", "b", "c", "d", "e"]) {
    slow.note(1, described(id));
  }
  assert.deepEqual(
    slow.list().map(({ requestId }) => requestId),
    ["e", "d", "c"],
  );
});

test("an invalid threshold or capacity is refused", () => {
  assert.throws(() => new SlowRequests(-1, 3));
  assert.throws(() => new SlowRequests(0, 0));
});

test("time in which several operations are in one stage counts once", () => {
  const times = new StageTimes();
  times.add("raft", 1, 2);
  times.add("raft", 4, 6);
  times.add("raft", 5, 7);
  times.add("read", 5, 8);
  assert.deepEqual(Object.fromEntries(times), { raft: 4, read: 3 });
  times.add("raft", 0, 9);
  assert.equal(times.get("raft"), 9);
});

test("a stage with very many periods is still no longer than its request", () => {
  const times = new StageTimes();
  for (let startMs = 0; startMs < 2000; startMs += 2) {
    times.add("read", startMs, startMs + 1);
  }
  assert.equal(times.get("read"), 1000);
  times.add("read", 0, 2000);
  const totalMs = times.get("read") ?? 0;
  assert.ok(totalMs > 1000 && totalMs <= 2000, `${totalMs} ms`);
});
