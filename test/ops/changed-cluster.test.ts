import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { MetricsCollector } from "../../server/telemetry/metrics-collector.ts";
import { Metrics } from "../../server/telemetry/metrics.ts";
import { ShardObserver } from "../../server/telemetry/shard-observer.ts";
import { nodeSnapshot, peerSnapshot, replicaSnapshot } from "./support/snapshots.ts";

const linesOf = (text: string, pattern: RegExp) => text.split("\n").filter((l) => pattern.test(l));

test("a deleted shard leaves no series, except a mismatch of its replicas", async () => {
  const metrics = new Metrics();
  let shards = [1, 2, 3].map((id) => replicaSnapshot({ shard: ShardId(id) }));
  const source = { snapshot: () => ({ ...nodeSnapshot(0), shards }) };
  const collector = new MetricsCollector(metrics, source, new ShardObserver(() => {}));
  metrics.instruments.unplannedElections.inc({ shard: "1" }, 2);
  metrics.instruments.digestMismatches.inc({ shard: "3" }, 1);
  await collector.scrape(0);
  shards = shards.slice(0, 1);
  const text = await collector.scrape(0);
  assert.deepEqual(linesOf(text, /shard="[23]"/), [
    'flotilla_digest_mismatches_total{shard="3"} 1',
  ]);
  assert.match(text, /^flotilla_raft_unplanned_elections_total\{shard="1"\} 2$/m);
});

test("readers are members, but not voters", async () => {
  const peers = [
    peerSnapshot({ id: NodeId("n1") }),
    peerSnapshot({ id: NodeId("n2"), isConnected: false }),
    peerSnapshot({ id: NodeId("r2"), isReader: true }),
  ];
  const source = { snapshot: () => ({ ...nodeSnapshot(0), role: "reader" as const, peers }) };
  const collector = new MetricsCollector(new Metrics(), source, new ShardObserver(() => {}));
  assert.deepEqual(linesOf(await collector.scrape(0), /^flotilla_cluster_(members|voters)/), [
    'flotilla_cluster_members{state="connected"} 3',
    'flotilla_cluster_members{state="disconnected"} 1',
    'flotilla_cluster_voters{state="connected"} 1',
    'flotilla_cluster_voters{state="disconnected"} 1',
  ]);
});
