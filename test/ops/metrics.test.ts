import assert from "node:assert/strict";
import { test } from "node:test";
import { Raft } from "../../cluster/raft/raft.ts";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import { ResolutionReporter } from "../../server/data/transactions/resolutions.ts";
import { GroupMetrics } from "../../server/telemetry/group-metrics.ts";
import { HotKeys } from "../../server/telemetry/hot-keys.ts";
import { Metrics } from "../../server/telemetry/metrics.ts";
import { WorkMetrics } from "../../server/telemetry/work-metrics.ts";
import { StoreFailure } from "../../storage/disk/failure.ts";
import { KvStateMachine } from "../../storage/machine/kv-state-machine.ts";
import { nodeSnapshot, peerSnapshot, replicaSnapshot } from "./support/snapshots.ts";
import { smallOptions } from "../raft/options.ts";

/** Returns the lines with the values of a metric. */
function samples(text: string, name: string): string[] {
  return text
    .split("\n")
    .filter((line) => line.startsWith(`${name}{`) || line.startsWith(`${name} `));
}

test("names and labels follow the rules in docs/metrics.md", () => {
  const names = new Set<string>();
  for (const { name, type, labels, help } of new Metrics().definitions) {
    assert.match(name, /^flotilla_[a-z_]+$/);
    assert.ok(!names.has(name), `${name} is declared twice`);
    names.add(name);
    assert.equal(name.endsWith("_total"), type === "counter", `${name} is a ${type}`);
    assert.ok(type !== "histogram" || !labels.includes("shard"), `${name} has a shard label`);
    assert.ok(!labels.some((label) => ["key", "url", "value"].includes(label)), name);
    assert.match(help, /^[A-Z0-9].*\.$/, `${name}: the help text must be a sentence`);
  }
});

test("only the leader of a shard shows its open transactions", async (t) => {
  const metrics = new Metrics();
  const replicas = [replicaSnapshot(0, "leader"), replicaSnapshot(1)];
  const records = (...times: number[]) => new Map(times.map((sinceMs) => [sinceMs, { sinceMs }]));
  for (const { replica } of replicas) {
    assert.ok(replica.machine instanceof KvStateMachine);
    t.mock.getter(replica.machine.ledger, "parts", () => records(500, 900));
    t.mock.getter(replica.machine.ledger, "decisions", () => records(1, 2, 3));
  }
  const text = await metrics.scrape({ ...nodeSnapshot(), replicas, nowMs: 2000 });
  const names = ["key_lock_age_seconds", "transaction_open_parts", "transaction_open_decisions"];
  const valuesIn = (scraped: string) =>
    names.flatMap((name) => samples(scraped, `flotilla_${name}`).map((line) => line.split("{")[1]));
  assert.deepEqual(valuesIn(text), ['shard="0"} 1.5', 'shard="0"} 2', 'shard="0"} 3']);
  const following = { ...nodeSnapshot(), replicas: [replicaSnapshot(0)] };
  assert.deepEqual(valuesIn(await metrics.scrape(following)), []);
});

test("resolutions count once for each transaction, and many of them make few events", async () => {
  const metrics = new Metrics();
  const events: string[] = [];
  let nowMs = 0;
  const resolutions = new ResolutionReporter({
    nodeId: NodeId("n1"),
    onEvent: ({ kind, detail }) => events.push(`${kind}${detail.slice(detail.indexOf(":"))}`),
    work: new WorkMetrics(metrics, new HotKeys({ clock: () => nowMs, random: () => 0 })),
    log: { info: () => {} },
    clock: () => nowMs,
  });
  for (; nowMs < 60_000; nowMs += 50) {
    const number = Math.floor(nowMs / 100);
    if (number < 100) {
      resolutions.add(`t${number}`, number % 4 === 0 ? "aborted" : "committed");
    }
    resolutions.tick();
  }
  assert.deepEqual(events, [
    "transactions_resolved: 8 committed, 3 aborted",
    "transactions_resolved: 67 committed, 22 aborted",
  ]);
  assert.deepEqual(samples(await metrics.render(), "flotilla_transaction_resolutions_total"), [
    'flotilla_transaction_resolutions_total{outcome="committed"} 75',
    'flotilla_transaction_resolutions_total{outcome="aborted"} 25',
  ]);
});

test("a scrape shows each shard's role, indexes and the lag of its followers", async () => {
  const [member] = replicaSnapshot(5, "leader").status.progress.values();
  assert.ok(member);
  const progress = new Map([[NodeId("n3"), { ...member, matchIndex: LogIndex(100) }]]);
  const replicas = [
    replicaSnapshot(5, "leader", { lastIndex: LogIndex(120), progress }),
    replicaSnapshot(6, "follower", { leader: null }),
  ];
  const text = await new Metrics().scrape({ ...nodeSnapshot(), replicas });
  assert.deepEqual(samples(text, "flotilla_raft_is_leader"), [
    'flotilla_raft_is_leader{shard="5"} 1',
    'flotilla_raft_is_leader{shard="6"} 0',
  ]);
  assert.deepEqual(samples(text, "flotilla_raft_has_leader"), [
    'flotilla_raft_has_leader{shard="5"} 1',
    'flotilla_raft_has_leader{shard="6"} 0',
  ]);
  assert.deepEqual(samples(text, "flotilla_raft_follower_lag_entries"), [
    'flotilla_raft_follower_lag_entries{shard="5",peer="n3"} 20',
  ]);
  assert.deepEqual(samples(text, "flotilla_shards"), [
    'flotilla_shards{role="leader"} 1',
    'flotilla_shards{role="follower"} 1',
  ]);
});

test("the next scrape has no metrics of removed replicas", async () => {
  const metrics = new Metrics();
  assert.equal(samples(await metrics.scrape(nodeSnapshot()), "flotilla_raft_term").length, 2);
  const text = await metrics.scrape({
    ...nodeSnapshot(),
    replicas: [replicaSnapshot(0)],
    peers: [],
  });
  assert.equal(samples(text, "flotilla_raft_term").length, 1);
  assert.equal(samples(text, "flotilla_peer_up").length, 0);
  assert.deepEqual(samples(text, "flotilla_cluster_members"), [
    'flotilla_cluster_members{state="connected"} 1',
    'flotilla_cluster_members{state="disconnected"} 0',
  ]);
});

test("scrapes do not add the counts of the transport again", async () => {
  const metrics = new Metrics();
  const scrape = (sentBytes: number) =>
    metrics.scrape({ ...nodeSnapshot(), peers: [peerSnapshot({ sentBytes })] });
  await scrape(1000);
  assert.deepEqual(samples(await scrape(2500), "flotilla_peer_bytes_total").slice(0, 1), [
    'flotilla_peer_bytes_total{peer="n2",direction="sent"} 2500',
  ]);
});

test("availability and leader changes come from the observer", async () => {
  const node = { ...nodeSnapshot(), replicas: [replicaSnapshot(0)], nowMs: 10_000 };
  const { observer } = node;
  observer.facts(ShardId(0), 0);
  observer.leaderChanged(ShardId(0), NodeId("n1"), 1000, () => 0);
  const text = await new Metrics().scrape(node);
  assert.deepEqual(samples(text, "flotilla_shard_availability_ratio"), [
    'flotilla_shard_availability_ratio{shard="0"} 0.9',
  ]);
  assert.deepEqual(samples(text, "flotilla_shard_unavailable_seconds_total"), [
    'flotilla_shard_unavailable_seconds_total{shard="0"} 1',
  ]);
  assert.deepEqual(samples(text, "flotilla_raft_leader_changes_total"), [
    'flotilla_raft_leader_changes_total{shard="0"} 1',
  ]);
});

test("a value that is not known yet is 0 without labels, and has no series with labels", async () => {
  const text = await new Metrics().scrape({ ...nodeSnapshot(), map: null, disk: null });
  const names = ["ring_epoch", "storage_size_bytes", "cluster_shards", "storage_payload_bytes"];
  assert.deepEqual(
    names.flatMap((name) => samples(text, `flotilla_${name}`)),
    ["flotilla_ring_epoch 0", "flotilla_storage_size_bytes 0"],
  );
});

test("one answered request counts once and is timed once", async () => {
  const metrics = new Metrics();
  metrics.httpRequest("PUT", "/v1/kv/*", 200, 0.003);
  const text = await metrics.render();
  assert.deepEqual(samples(text, "flotilla_http_requests_total"), [
    'flotilla_http_requests_total{method="PUT",route="/v1/kv/*",code="200"} 1',
  ]);
  assert.deepEqual(samples(text, "flotilla_http_request_duration_seconds_count"), [
    'flotilla_http_request_duration_seconds_count{method="PUT",route="/v1/kv/*"} 1',
  ]);
});

test("two nodes in one process have separate counters", async () => {
  const [one, other] = [new Metrics(), new Metrics()];
  one.httpRequest("GET", "/", 200, 0.1);
  assert.equal(samples(await other.render(), "flotilla_http_requests_total").length, 0);
});

test("scrapes do not add the counts of the watches again", async (t) => {
  const [metrics, node] = [new Metrics(), nodeSnapshot()];
  let counts = { events: 5, resets: 0 };
  t.mock.getter(node.parts.watches, "counts", () => counts);
  await metrics.scrape(node);
  counts = { events: 7, resets: 2 };
  const text = await metrics.scrape(node);
  assert.deepEqual(samples(text, "flotilla_watch_events_total"), ["flotilla_watch_events_total 7"]);
  assert.deepEqual(samples(text, "flotilla_watch_resets_total"), ["flotilla_watch_resets_total 2"]);
});

test("elections that this node has won count, and no others", async () => {
  const metrics = new Metrics();
  const groups = new GroupMetrics(metrics, NodeId("n1"));
  for (const leader of [NodeId("n1"), null, NodeId("n2"), NodeId("n1")]) {
    groups.onLeaderChange(leader, null);
  }
  groups.onHandOver("gather");
  const text = await metrics.render();
  assert.deepEqual(samples(text, "flotilla_raft_elections_won_total"), [
    "flotilla_raft_elections_won_total 2",
  ]);
  assert.deepEqual(samples(text, "flotilla_raft_leadership_transfers_total"), [
    'flotilla_raft_leadership_transfers_total{reason="gather"} 1',
  ]);
});

test("an election counts as unplanned unless the leader has asked for it", async () => {
  const [n1, n2] = [NodeId("n1"), NodeId("n2")];
  const metrics = new Metrics();
  const groups = new GroupMetrics(metrics, n1);
  const raft = new Raft(
    { ...smallOptions, id: n1, random: () => 0 },
    {
      hardState: { term: Term(1), vote: null, commit: LogIndex(0) },
      compactedIndex: LogIndex(0),
      compactedTerm: Term(0),
      entries: [],
      appliedIndex: LogIndex(0),
      configuration: {
        voters: [n1, n2],
        votersOutgoing: [],
        learners: [],
        learnersNext: [],
        autoLeave: false,
      },
      isQuarantined: false,
    },
  );
  groups.onLeaderChange(n1, { shard: ShardId(1), raft });
  raft.step({ type: "TimeoutNow", from: n2, to: n1, term: Term(1) });
  groups.onLeaderChange(n1, { shard: ShardId(2), raft });
  raft.step({ type: "RequestVoteResponse", from: n2, to: n1, term: Term(3), granted: false });
  groups.onLeaderChange(n1, { shard: ShardId(3), raft });
  assert.deepEqual(samples(await metrics.render(), "flotilla_raft_unplanned_elections_total"), [
    'flotilla_raft_unplanned_elections_total{shard="1"} 1',
    'flotilla_raft_unplanned_elections_total{shard="3"} 1',
  ]);
});

test("a snapshot's bytes count even when it fails, its duration only when it does not", async () => {
  const metrics = new Metrics();
  const groups = new GroupMetrics(metrics, NodeId("n1"));
  groups.onSnapshot("send", null, { durationMs: 1500, bytes: 1000, pausedMs: 500 });
  groups.onSnapshot("send", new Error("gone"), { durationMs: 10, bytes: 24, pausedMs: 0 });
  groups.onSnapshot("install", null, null);
  const text = await metrics.render();
  assert.deepEqual(samples(text, "flotilla_snapshots_total"), [
    'flotilla_snapshots_total{op="send"} 1',
    'flotilla_snapshots_total{op="install"} 1',
  ]);
  assert.deepEqual(samples(text, "flotilla_snapshot_failures_total"), [
    'flotilla_snapshot_failures_total{op="send"} 1',
  ]);
  assert.deepEqual(samples(text, "flotilla_snapshot_bytes_total"), [
    'flotilla_snapshot_bytes_total{op="send"} 1024',
  ]);
  assert.deepEqual(samples(text, "flotilla_snapshot_duration_seconds_sum"), [
    'flotilla_snapshot_duration_seconds_sum{op="send"} 1.5',
  ]);
});

test("failures of the store are counted by their cause, and other errors that stop a node are not", async () => {
  const metrics = new Metrics();
  const groups = new GroupMetrics(metrics, NodeId("n1"));
  groups.onFatal(new StoreFailure("disk_full", "no space"));
  groups.onFatal(new Error("a broken promise"));
  groups.onExpired();
  const text = await metrics.render();
  assert.deepEqual(samples(text, "flotilla_storage_errors_total"), [
    'flotilla_storage_errors_total{code="disk_full"} 1',
  ]);
  assert.deepEqual(samples(text, "flotilla_expired_keys_total"), ["flotilla_expired_keys_total 1"]);
});
