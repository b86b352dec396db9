import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, Revision } from "../../cluster/types.ts";
import type { ClusterEvent } from "../../server/base/api/events.ts";
import { BurstCounter } from "../../server/base/runtime/bursts.ts";
import { PeerCalls } from "../../server/routing/peer-calls.ts";
import { LoadHistory } from "../../server/telemetry/load-history.ts";
import { SharedEvents } from "../../server/telemetry/shared-events.ts";
import { startServer } from "./support.ts";

const [n1, n2, silent, absent] = [NodeId("n1"), NodeId("n2"), NodeId("n3"), NodeId("n4")];

/** Connects n1 and n2, whose clocks differ by a day. Each reads once in every second. */
function network() {
  const time = { nowMs: 0 };
  const asked: NodeId[] = [];
  const calls = new Map<NodeId, PeerCalls>();
  const partsOf = (nodeId: NodeId) => {
    const peers = new PeerCalls({
      call: async (to, call) => {
        asked.push(to);
        const payload = await calls.get(to)?.reply(nodeId, { ...call, id: 1 });
        if (!payload) {
          await new Promise(setImmediate);
          time.nowMs += call.timeoutMs;
          return { type: "lost", reason: "timeout" };
        }
        const revision = Revision(0);
        const response = { id: 1, status: "ok", payload, leader: null, revision } as const;
        return { type: "answered", response };
      },
    });
    calls.set(nodeId, peers);
    return {
      nodeId,
      peers,
      members: () => [n1, n2, silent, absent],
      isConnected: (node: NodeId) => node !== absent,
      clock: () => time.nowMs + (nodeId === n2 ? 86_400_000 : 0),
      work: () => ({
        reads: { buckets: [time.nowMs / 1000] },
        writes: { buckets: [0] },
        failed: { buckets: [0] },
      }),
    };
  };
  return { time, asked, partsOf };
}

test("nodes keep one hour without any traffic, and tell it by its age", async () => {
  const { time, asked, partsOf } = network();
  const [own, other] = [new LoadHistory(partsOf(n1)), new LoadHistory(partsOf(n2))];
  for (; time.nowMs < 3 * 3_600_000; time.nowMs += 1000) {
    own.tick();
    other.tick();
  }
  assert.equal(asked.length, 0);
  const [history] = await Promise.all([own.all(), own.all()]);
  assert.deepEqual(asked, [n2, silent], "callers share a round, which spares the absent node");
  assert.deepEqual([history.get(silent), history.get(absent)], [null, null]);
  assert.deepEqual(history.get(n2), history.get(n1));
  assert.equal(history.get(n2)?.length, 360);
  const work = { reads: { buckets: [10] }, writes: { buckets: [0] }, failed: { buckets: [0] } };
  const last = { ageMs: 1000, durationMs: 10_000, ...work };
  assert.deepEqual(history.get(n2)?.at(-1), last, "the wait for the silent node adds to the age");
});

test("a node has no interval for the time in which it was paused", async () => {
  const { time, partsOf } = network();
  const own = new LoadHistory({ ...partsOf(n1), members: () => [n1] });
  for (time.nowMs of [0, 10_000, 300_000, 304_000]) {
    own.tick();
  }
  const intervals = (await own.all()).get(n1)?.map(({ ageMs, durationMs }) => [ageMs, durationMs]);
  assert.deepEqual(intervals, [
    [294_000, 10_000],
    [0, 4000],
  ]);
});

test("GET /v1/nodes/history has the intervals of each node, or null", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const work = {
    reads: { latency_buckets: [1] },
    writes: { latency_buckets: [2] },
    failed: { latency_buckets: [0] },
  };
  assert.deepEqual((await server.request({ url: "/v1/nodes/history" })).json().nodes, [
    { node_id: "n1", intervals: [{ age_ms: 0, duration_ms: 10_000, ...work }] },
    { node_id: "n2", intervals: null },
  ]);
  assert.equal((await server.request({ url: "/v1/nodes/history?x=1" })).statusCode, 400);
});

test("a node shares 20 events in a minute, and then says how many it has kept back", () => {
  const { time, asked, partsOf } = network();
  const [here, there]: [ClusterEvent[], ClusterEvent[]] = [[], []];
  const own = new SharedEvents({ ...partsOf(n1), record: (event) => here.push(event) });
  const other = new SharedEvents({ ...partsOf(n2), record: (event) => there.push(event) });
  own.add({ kind: "node_lost", detail: "lost n3" });
  const keys = { user: "ann", prefix: Buffer.from([0xff]), count: 400 };
  const deletion = { kind: "prefix_deleted", detail: "deleted", keys } as const;
  for (let count = 0; count < 25; count += 1) {
    own.add({ ...deletion, isShared: true });
  }
  assert.deepEqual([here.length, there.length], [26, 20]);
  assert.deepEqual(there[0], { ...deletion, nodeId: n1, isCopy: true });
  time.nowMs += 60_000;
  own.tick();
  other.tick();
  assert.match(there.at(-1)?.detail ?? "", /^only n1 lists 5 more/);
  own.add({ ...deletion, isShared: true });
  assert.equal(there.length, 22);
  assert.deepEqual(new Set(asked), new Set([n2, silent]));
});

test("a burst is reported when it pauses, lasts long, or is one too many", () => {
  let nowMs = 0;
  const bursts = new BurstCounter(() => nowMs);
  const reports: string[] = [];
  const add = (name: string) => bursts.add(name, 2, (count) => reports.push(`${name} ${count}`));
  add("short");
  for (; nowMs <= 30_000; nowMs += 1000) {
    add("long");
    bursts.tick();
  }
  assert.deepEqual(reports.splice(0), ["short 2", "long 62"]);
  Array.from({ length: 101 }, (_, at) => add(String(at)));
  assert.deepEqual(reports, ["0 2"]);
});
