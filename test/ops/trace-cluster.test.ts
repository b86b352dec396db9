import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test, type TestContext } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { newestFeatureLevel } from "../../cluster/feature-level.ts";
import { startCluster } from "../support/cluster.ts";
import { clusterSeenBy, keyOfEachShard } from "../support/cluster-view.ts";
import { OtlpReceiver, type ReceivedSpan } from "./support/otlp-receiver.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const callerSpanId = "b7ad6b7169203331";

/** Returns the node and the name of a span, such as `n1 raft.apply`. */
function named(span: ReceivedSpan): string {
  return `${span.instance} ${span.name}`;
}

async function startTraced(context: TestContext, options = {}) {
  const receiver = new OtlpReceiver();
  const endpoint = await receiver.start();
  context.after(() => receiver.stop());
  const { cluster } = await startCluster(context, {
    ...options,
    env: { OTEL_EXPORTER_OTLP_ENDPOINT: endpoint, OTEL_BSP_SCHEDULE_DELAY: "100" },
  });
  return { cluster, receiver };
}

test("one trace of one PUT through a follower shows every node that took part", async (context) => {
  const { cluster, receiver } = await startTraced(context, { shards: 1 });
  const shardAt = async (url = "") =>
    (await clusterSeenBy(url)).shards.find(({ shard }) => shard !== 0);
  /** Returns the leader and the term of the data shard, or null unless all nodes agree. */
  const leadership = async () => {
    const views = await Promise.all(cluster.nodes.map(({ url }) => shardAt(url)));
    const all = views.map((view) => ({ leader: view?.leader, term: view?.local?.term }));
    return all.every((each) => isDeepStrictEqual(each, all[0])) ? all[0] : null;
  };
  // Leaderships move after a start. A request that meets a move has other spans.
  const put = await eventually("a write within one term", limits.settleMs, async () => {
    const before = await leadership();
    const leader = before?.leader ?? null;
    if (leader === null) {
      return null;
    }
    const [entry, other] = cluster.nodes.filter(({ id }) => id !== leader);
    assert.ok(entry !== undefined && other !== undefined);
    const traceId = randomBytes(16).toString("hex");
    const response = await fetch(`${entry.url}/v1/kv/${traceId}`, {
      method: "PUT",
      body: "followed",
      headers: { traceparent: `00-${traceId}-${callerSpanId}-01` },
    });
    const isSame = isDeepStrictEqual(await leadership(), before);
    return isSame ? { leader, entry, other, traceId, response } : null;
  });
  const { leader, entry, other, traceId, response } = put;
  assert.equal(response.status, 201);

  const expected = [
    `${entry.id} HTTP PUT`,
    `${entry.id} forward`,
    `${leader} raft.propose`,
    `${leader} raft.commit`,
    ...[leader, entry.id, other.id].flatMap((id) => [`${id} raft.append`, `${id} raft.apply`]),
  ];
  const spans = await eventually("all spans of the trace", limits.settleMs, () => {
    const found = receiver.spans.filter((span) => span.traceId === traceId);
    const names = new Set(found.map(named));
    return Promise.resolve(expected.every((name) => names.has(name)) ? found : null);
  });
  assert.deepEqual(spans.map(named).toSorted(), expected.toSorted());

  const byId = new Map(spans.map((span) => [span.spanId, span]));
  const parentOf = (name: string): string => {
    const span = spans.find((each) => named(each) === name);
    const parent = byId.get(span?.parentSpanId ?? "");
    return parent === undefined ? String(span?.parentSpanId) : named(parent);
  };
  assert.equal(parentOf(`${entry.id} HTTP PUT`), callerSpanId);
  assert.equal(parentOf(`${entry.id} forward`), `${entry.id} HTTP PUT`);
  assert.equal(parentOf(`${leader} raft.propose`), `${entry.id} forward`);
  assert.equal(parentOf(`${leader} raft.commit`), `${leader} raft.propose`);
  assert.equal(parentOf(`${leader} raft.apply`), `${leader} raft.propose`);
  assert.equal(parentOf(`${other.id} raft.append`), `${leader} raft.commit`);
  assert.equal(parentOf(`${other.id} raft.apply`), `${leader} raft.commit`);
  for (const span of spans) {
    assert.ok(span.endTimeUnixNano >= span.startTimeUnixNano, named(span));
    assert.equal(span.statusCode, 0, named(span));
  }

  const untraced = await fetch(`${entry.url}/v1/kv/${traceId}`, {
    method: "PUT",
    body: "not followed",
    headers: { traceparent: `00-${"1".repeat(32)}-${callerSpanId}-00` },
  });
  assert.equal(untraced.status, 200);
  assert.ok(receiver.spans.every((span) => span.traceId !== "1".repeat(32)));
});

test("a transaction over three shards is one trace and one operation", async (context) => {
  const { cluster, receiver } = await startTraced(context, {
    nodes: 1,
    shards: 3,
    replicationFactor: 1,
  });
  const url = cluster.nodes[0]?.url ?? assert.fail();
  const scrape = async () => (await (await fetch(`${url}/metrics`)).text()).split("\n");
  await eventually("the newest feature level", limits.settleMs, async () =>
    (await scrape()).includes(`flotilla_feature_level ${newestFeatureLevel}`) ? true : null,
  );
  const keys = await keyOfEachShard(url);
  const traceId = "0af7651916cd43dd8448eb211c80319c";
  const response = await fetch(`${url}/v1/txn?timeout=30s`, {
    method: "POST",
    body: JSON.stringify({ success: [...keys.values()].map((key) => ({ op: "increment", key })) }),
    headers: { traceparent: `00-${traceId}-${callerSpanId}-01` },
  });
  assert.equal(response.status, 200, await response.text());

  // The home shard decides. Each other shard prepares and finishes.
  const [home, ...others] = keys.keys();
  const steps = await eventually("an applied entry for each step", limits.settleMs, () => {
    const applied = receiver.spans.filter(
      (it) => it.traceId === traceId && it.name === "raft.apply",
    );
    const count = (shard?: number) =>
      applied.filter(({ attributes }) => attributes.get("shard") === String(shard)).length;
    return Promise.resolve(
      count(home) >= 1 && others.every((it) => count(it) >= 2) ? applied : null,
    );
  });
  assert.ok(steps.every(({ statusCode }) => statusCode === 0));

  const lines = await scrape();
  const samples = (name: string) => lines.filter((line) => line.startsWith(`flotilla_${name}{`));
  assert.deepEqual(samples("operations_total"), [
    'flotilla_operations_total{op="transaction",result="transaction"} 1',
  ]);
  assert.match(samples("transaction_steps_total").join(), /step="txn_decide",result="decided"\} 1/);
  assert.deepEqual(
    samples("key_lock_age_seconds").map((line) => line.split(" ")[1]),
    ["0", "0", "0"],
  );
});
