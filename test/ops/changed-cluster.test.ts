import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId } from "../../cluster/types.ts";
import { Metrics } from "../../server/telemetry/metrics.ts";
import { nodeSnapshot, peerSnapshot, replicaSnapshot } from "./support/snapshots.ts";

const linesOf = (text: string, pattern: RegExp) => text.split("\n").filter((l) => pattern.test(l));

test("a deleted shard leaves no series, except a mismatch of its replicas", async () => {
  const metrics = new Metrics();
  const scrape = (shards: number[]) =>
    metrics.scrape({ ...nodeSnapshot(), replicas: shards.map((id) => replicaSnapshot(id)) });
  metrics.instruments.unplannedElections.inc({ shard: "1" }, 2);
  metrics.instruments.digestMismatches.inc({ shard: "3" }, 1);
  await scrape([1, 2, 3]);
  const text = await scrape([1]);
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
  const text = await new Metrics().scrape({ ...nodeSnapshot(), role: "reader", peers });
  assert.deepEqual(linesOf(text, /^flotilla_cluster_(members|voters)/), [
    'flotilla_cluster_members{state="connected"} 3',
    'flotilla_cluster_members{state="disconnected"} 1',
    'flotilla_cluster_voters{state="connected"} 1',
    'flotilla_cluster_voters{state="disconnected"} 1',
  ]);
});
