import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeId, ShardId } from "../../cluster/types.ts";
import { ShardObserver } from "../../server/telemetry/shard-observer.ts";

const shard = ShardId(7);
const n1 = NodeId("n1");
const n2 = NodeId("n2");

function observed(): { observer: ShardObserver; recoveries: number[] } {
  const recoveries: number[] = [];
  const observer = new ShardObserver((_shard, _leader, leaderlessMs) => {
    if (leaderlessMs !== null) {
      recoveries.push(leaderlessMs);
    }
  });
  observer.facts(shard, 0);
  return { observer, recoveries };
}

test("the time to the first leader is unavailable but no recovery", () => {
  const { observer, recoveries } = observed();
  observer.leaderChanged(shard, n1, 250, () => 0);
  assert.deepEqual(recoveries, []);
  assert.deepEqual(observer.facts(shard, 1000), {
    availability: 0.75,
    unavailableSeconds: 0.25,
    leaderChanges: 1,
  });
});

test("an outage lasts from the old leader's last message to the new leader's first one", () => {
  const { observer, recoveries } = observed();
  observer.leaderChanged(shard, n1, 0, () => 0);
  observer.leaderChanged(shard, null, 5000, () => 200);
  observer.leaderChanged(shard, n2, 5100, () => 0);
  assert.deepEqual(recoveries, [300]);
  assert.equal(observer.facts(shard, 10_000).unavailableSeconds, 0.3);
  assert.equal(observer.facts(shard, 10_000).availability, 0.97);
});

test("an outage is counted before it has ended", () => {
  const { observer, recoveries } = observed();
  observer.leaderChanged(shard, n1, 0, () => 0);
  observer.leaderChanged(shard, null, 5000, () => 0);
  assert.equal(observer.facts(shard, 10_000).availability, 0.5);
  assert.deepEqual(recoveries, []);
});

test("a handover is a leader change, and an outage that lasts as long as the silence before it", () => {
  const { observer, recoveries } = observed();
  observer.leaderChanged(shard, n1, 0, () => 0);
  observer.leaderChanged(shard, n2, 1000, () => 40);
  observer.leaderChanged(shard, n2, 1500, () => 40);
  assert.deepEqual(recoveries, [40]);
  assert.equal(observer.facts(shard, 2000).leaderChanges, 2);
});

test("a failover counts on the node that took over, at any length, for two minutes", () => {
  const { observer } = observed();
  observer.leaderChanged(shard, n1, 500, () => 0, true);
  assert.equal(observer.slowestFailoverMs(500), 0, "the first election");
  observer.leaderChanged(shard, n2, 9000, () => 5000);
  assert.equal(observer.slowestFailoverMs(9000), 0, "a hand-over, or this node was cut off");
  observer.leaderChanged(shard, null, 10_000, () => 0);
  observer.leaderChanged(shard, n1, 80_000, () => 0, true);
  observer.leaderChanged(shard, null, 90_000, () => 0);
  observer.leaderChanged(shard, n1, 90_100, () => 0, true);
  const slowest = [91_000, 201_000, 211_000].map((nowMs) => observer.slowestFailoverMs(nowMs));
  assert.deepEqual(slowest, [70_000, 100, 0]);
});

test("a replica that has left is forgotten, and may come back", () => {
  const { observer } = observed();
  observer.keepOnly(() => true);
  assert.equal(observer.facts(shard, 100).unavailableSeconds, 0.1);
  observer.keepOnly(() => false);
  assert.equal(observer.facts(shard, 100).unavailableSeconds, 0);
  assert.equal(observer.facts(shard, 1100).unavailableSeconds, 1);
});

test("lag in time runs from the moment at which the leader had what the member lacks", () => {
  const { observer } = observed();
  const sample = (lastIndex: number, match: number, nowMs: number): number | undefined =>
    observer
      .sampleLag(shard, { lastIndex, progress: new Map([[n2, { matchIndex: match }]]) }, nowMs)
      .get(n2);
  assert.equal(sample(10, 10, 0), 0);
  assert.equal(sample(20, 15, 1000), 0, "n2 has all entries of the previous sample");
  assert.equal(sample(30, 15, 2000), 1000, "n2 lacks entry 20, which is 1 s old");
  assert.equal(sample(40, 19, 5000), 4000);
  assert.equal(sample(40, 20, 6000), 0);
  assert.equal(sample(40, 40, 7000), 0);
  assert.equal(sample(40, 40, 8000), 0);
});

test("a member that is removed and comes back begins without lag", () => {
  const { observer } = observed();
  const sample = (matches: [NodeId, number][], nowMs: number): ReadonlyMap<NodeId, number> =>
    observer.sampleLag(
      shard,
      { lastIndex: 50, progress: new Map(matches.map(([id, matchIndex]) => [id, { matchIndex }])) },
      nowMs,
    );
  sample([[n2, 1]], 0);
  assert.equal(sample([[n2, 1]], 1000).get(n2), 1000);
  assert.deepEqual([...sample([], 2000)], []);
  assert.equal(sample([[n2, 1]], 3000).get(n2), 0);
});
