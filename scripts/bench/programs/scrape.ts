/**
 * Measures the processor time of one metrics scrape with 64 shards, and of recording one request.
 */
import { NodeId, ShardId } from "../../../cluster/types.ts";
import { MetricsCollector } from "../../../server/telemetry/metrics-collector.ts";
import type { NodeSnapshot, ShardSnapshot } from "../../../server/telemetry/metrics-source.ts";
import { Metrics } from "../../../server/telemetry/metrics.ts";
import { ShardObserver } from "../../../server/telemetry/shard-observer.ts";
import { median } from "../table.ts";

const shards = Array.from({ length: 64 }, (_, id) => ShardId(id));
const rounds = 200;
const recordings = 200_000;

function snapshotOf(shard: ShardId): ShardSnapshot {
  const isLeader = shard % 3 === 0;
  return {
    shard,
    role: isLeader ? "leader" : "follower",
    leader: NodeId(isLeader ? "n1" : "n2"),
    isQuarantined: false,
    term: 3,
    commitIndex: 1000,
    appliedIndex: 1000,
    lastIndex: 1000,
    logEntries: 100,
    pendingProposals: 0,
    deadlineBytes: 0,
    keptAnswerBytes: 0,
    leaderSilenceMs: isLeader ? null : 20,
    matchIndexes: new Map(isLeader ? [[NodeId("n2"), 1000]] : []),
    spareVoters: isLeader ? 1 : null,
    ledger: isLeader ? { parts: 0, decisions: 0, keyLockAgeMs: 0 } : null,
  };
}

const snapshot: NodeSnapshot = {
  epoch: 4,
  featureLevel: 2,
  role: "voter",
  stalenessMs: 0,
  ownership: new Map([[NodeId("n1"), 1]]),
  watchers: 2,
  watchCounts: { events: 0, resets: 0 },
  held: { bytes: 0, largestBytes: 0 },
  logDiskBytes: 0,
  snapshotsSending: 0,
  snapshotsReceiving: 0,
  jobs: { active: 0, waiting: 0 },
  isRestoring: false,
  shards: shards.map(snapshotOf),
  leaderless: [],
  peers: [],
  disk: null,
};
const metrics = new Metrics();
metrics.observeProcess();
const observer = new ShardObserver(() => {});
shards.forEach((shard) => observer.opened(shard, 0));
const collector = new MetricsCollector(metrics, { snapshot: () => snapshot }, observer);

const startedMs = performance.now();
for (let count = 0; count < recordings; count += 1) {
  metrics.httpRequest("PUT", "/v1/kv/*", 200, 0.002);
}
const recordingUs = ((performance.now() - startedMs) * 1000) / recordings;

const scrapesMs: number[] = [];
let bytes = 0;
for (let round = 0; round < rounds; round += 1) {
  const before = process.cpuUsage();
  bytes = (await collector.scrape(round * 1000)).length;
  const { user, system } = process.cpuUsage(before);
  scrapesMs.push((user + system) / 1000);
}
console.log(
  `scrape of ${shards.length} shards: median ${median(scrapesMs).toFixed(2)} ms, ${bytes} bytes; ` +
    `recording a request: ${recordingUs.toFixed(2)} us`,
);
process.exit();
