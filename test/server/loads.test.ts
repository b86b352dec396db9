import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, Revision } from "../../cluster/types.ts";
import { decodeLoad, encodeLoad } from "../../server/base/api/node-load.ts";
import type { ForwardCall, ForwardOutcome } from "../../server/routing/forwarder.ts";
import { NodeLoads } from "../../server/routing/node-loads.ts";
import { HotKeys } from "../../server/telemetry/hot-keys.ts";
import { measureLoad } from "../../server/telemetry/load-meter.ts";
import { Metrics } from "../../server/telemetry/metrics.ts";
import { WorkMetrics } from "../../server/telemetry/work-metrics.ts";
import { idleLoad } from "../support/loads.ts";
import { PeerCalls } from "../../server/routing/peer-calls.ts";
import { startServer } from "./support.ts";

test("a load survives its encoding, and malformed bytes are refused", () => {
  assert.deepEqual(decodeLoad(encodeLoad(idleLoad)), idleLoad);
  for (const text of ["", "[]", "null", "{}", JSON.stringify({ ...idleLoad, uptimeMs: "1" })]) {
    assert.equal(decodeLoad(Buffer.from(text)), null, text);
  }
});

test("all nodes are asked at once, and silent or away ones have no load", async () => {
  const [own, other, silent, away] = [NodeId("n1"), NodeId("n2"), NodeId("n3"), NodeId("n4")];
  const asked: NodeId[] = [];
  let nowMs = 0;
  const call = (to: NodeId, { kind }: ForwardCall): Promise<ForwardOutcome> => {
    assert.equal(kind, "load");
    asked.push(to);
    const payload = encodeLoad({ ...idleLoad, memoryBytes: 7 });
    return Promise.resolve(
      to === silent
        ? { type: "lost", reason: "timeout" }
        : {
            type: "answered",
            response: { id: 1, status: "ok", payload, leader: null, revision: Revision(0) },
          },
    );
  };
  const loads = new NodeLoads({
    nodeId: own,
    peers: new PeerCalls({ call }),
    own: () => idleLoad,
    members: () => [own, other, silent, away],
    isConnected: (node) => node !== away,
    clock: () => nowMs,
  });
  const answer = await loads.all();
  assert.deepEqual(asked, [other, silent]);
  assert.deepEqual(answer.get(own), idleLoad);
  assert.equal(answer.get(other)?.memoryBytes, 7);
  assert.deepEqual([answer.get(silent), answer.get(away)], [null, null]);
  await loads.all();
  assert.equal(asked.length, 2, "callers at the same time share one answer");
  nowMs = 1000;
  await loads.all();
  assert.equal(asked.length, 4);
});

test("the load counts reads and writes by their duration", () => {
  const { instruments } = new Metrics();
  const observe = (op: string, seconds: number): void =>
    instruments.operationSeconds.observe({ op, consistency: "linearizable" }, seconds);
  observe("get", 0.002);
  observe("scan", 60);
  observe("put", 0.0001);
  const { reads, writes } = measureLoad(instruments, null);
  assert.deepEqual(reads.buckets, [0, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 2]);
  assert.deepEqual(writes.buckets, new Array(14).fill(1));
});

test("operations that end with 5xx count as failed, and not as reads or writes", () => {
  const metrics = new Metrics();
  const work = new WorkMetrics(metrics, new HotKeys({ clock: () => 0, random: () => 0 }));
  work.onOperation("get", "linearizable", "ok", 2);
  work.onOperation("get", "linearizable", "no_leader", 0.1);
  work.onOperation("put", "linearizable", "precondition_failed", 2);
  work.onOperation("put", "linearizable", "no_leader", 0.1);
  work.onOperation("put", "linearizable", "outcome_unknown", 0.1);
  const { reads, writes, failed } = measureLoad(metrics.instruments, null);
  const one = [0, 0, ...new Array(12).fill(1)];
  assert.deepEqual([reads.buckets, writes.buckets], [one, one]);
  assert.deepEqual(failed?.buckets, new Array(14).fill(3));
});

test("GET /v1/nodes returns the load of each node", async () => {
  const server = await startServer();
  const answer = await server.request({ url: "/v1/nodes" });
  assert.equal(answer.statusCode, 200);
  const { nodes } = answer.json<{ nodes: { node_id: string; load: { memory_bytes: number } }[] }>();
  assert.deepEqual(
    nodes.map(({ node_id: id, load }) => [id, load.memory_bytes]),
    [["n1", idleLoad.memoryBytes]],
  );
  await server.close();
});

test("GET /v1/cluster/sizes has null for the shards that are not counted", async () => {
  const server = await startServer();
  const { shards } = (await server.request({ url: "/v1/cluster/sizes" })).json<{ shards: [] }>();
  assert.deepEqual(shards.slice(0, 2), [
    { shard: 1, key_count: 2, size_bytes: 70, is_estimate: false },
    { shard: 2, key_count: null, size_bytes: null, is_estimate: false },
  ]);
  await server.close();
});
