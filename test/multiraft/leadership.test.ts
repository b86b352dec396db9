import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { type LedGroup, planLeaderships } from "../../cluster/multiraft/leadership/plan.ts";
import type { LeaderLoad } from "../../cluster/multiraft/interfaces/load.ts";
import { NodeId, ShardId } from "../../cluster/types.ts";

const [n1, n2, n3] = [NodeId("n1"), NodeId("n2"), NodeId("n3")];

function load(eventLoop: number, leaderships: number, idleProcessors = 1): LeaderLoad {
  return { eventLoop, leaderships, idleProcessors };
}

function groups(requests: readonly number[], successors = [n2, n3]): readonly LedGroup[] {
  return requests.map((count, at) => ({
    shard: ShardId(at + 1),
    voters: [n1, n2, n3],
    successors,
    requests: count,
  }));
}

/**
 * Returns the plan of the node `self`. A node counts as a leader if it has leaderships according to
 * `loads`, or if its load is null, which means unknown.
 */
function plan(
  self: NodeId,
  loads: Readonly<Record<NodeId, LeaderLoad | null>>,
  led: readonly LedGroup[],
) {
  const leaders = Object.entries(loads).filter(([, each]) => each === null || each.leaderships > 0);
  return planLeaderships({
    nodeId: self,
    leaders: new Set(leaders.map(([id]) => NodeId(id))),
    loadOf: (id) => loads[id] ?? null,
    zoneRankOf: () => 0,
    led: () => led,
  });
}

describe("leaderships gather", () => {
  const led = groups([1, 1], [n1, n3]);

  test("at the node that leads most groups, while it can do the work of all leaders", () => {
    const moved = plan(n2, { [n1]: load(0.2, 5), [n2]: load(0.2, 2), [n3]: load(0.1, 0) }, led);
    assert.equal(moved?.reason, "gather");
    assert.deepEqual(
      moved.transfers.map(({ to }) => to),
      [n1, n1],
    );
    assert.equal(plan(n2, { [n1]: load(0.3, 5), [n2]: load(0.3, 2) }, led), null);
  });

  test("in one direction only", () => {
    const loads = { [n1]: load(0.1, 4), [n2]: load(0.1, 4) };
    assert.equal(plan(n1, loads, groups([1])), null);
    assert.equal(plan(n2, loads, led)?.reason, "gather");
  });

  test("at no node whose load is not known, and at none that cannot take over", () => {
    assert.equal(plan(n2, { [n1]: null, [n2]: load(0.1, 1) }, led), null);
    const loads = { [n1]: load(0.1, 5), [n2]: load(0.1, 1) };
    assert.equal(plan(n2, loads, groups([1], [n3])), null);
  });
});

describe("leaderships move near their majority", () => {
  /** Returns the loads of three nodes. n2 and n3 are `nearMs` apart, and `farMs` from n1. */
  function apart(farMs: number, nearMs: number) {
    return {
      [n1]: { ...load(0.1, 5), roundTripsMs: { [n2]: farMs, [n3]: farMs } },
      [n2]: { ...load(0.1, 0), roundTripsMs: { [n1]: farMs, [n3]: nearMs } },
      [n3]: { ...load(0.1, 1), roundTripsMs: { [n1]: farMs, [n2]: nearMs } },
    };
  }

  test("if that saves 5 ms and a quarter, and to a node that leads already", () => {
    const to = (farMs: number, nearMs: number) =>
      plan(n1, apart(farMs, nearMs), groups([1]))?.transfers[0]?.to;
    assert.deepEqual([to(7, 1), to(6, 1), to(51, 40), to(50, 40)], [n3, undefined, n3, undefined]);
  });

  test("and do not gather at the far node again", () => {
    assert.equal(plan(n3, apart(70, 1), groups([1], [n1, n2])), null);
    assert.equal(plan(n3, apart(2, 1), groups([1], [n1, n2]))?.reason, "gather");
  });

  test("but not to a node of an earlier release, or to one that has measured nothing yet", () => {
    const moved = plan(n1, { ...apart(70, 1), [n3]: load(0.1, 1) }, groups([1]));
    assert.deepEqual(moved?.transfers, [{ shard: 1, to: n2 }]);
    const fresh = { ...load(0.1, 0), roundTripsMs: {} };
    assert.equal(plan(n1, { ...apart(70, 1), [n2]: fresh, [n3]: fresh }, groups([1])), null);
  });

  test("without the loads of other nodes, while the leader is near", () => {
    const loadOf = (id: NodeId) => (id === n2 ? (apart(70, 1)[n2] ?? null) : assert.fail(id));
    const led = () => groups([1], [n1, n3]);
    const view = { nodeId: n2, leaders: new Set([n2]), loadOf, zoneRankOf: () => 0, led };
    assert.equal(planLeaderships(view), null);
  });
});

describe("leaderships spread", () => {
  const idle = { [n2]: load(0.3, 0), [n3]: load(0.3, 0) };

  test("by a quarter of the work, when the leader is saturated and a follower is not busy", () => {
    const moved = plan(n1, { [n1]: load(0.9, 8), ...idle }, groups(Array(8).fill(10)));
    assert.equal(moved?.reason, "spread");
    assert.equal(moved.transfers.length, 2);
    assert.equal(plan(n1, { [n1]: load(0.8, 8), ...idle }, groups(Array(8).fill(10))), null);
  });

  test("not over nodes that are busy themselves or share a busy machine", () => {
    const led = groups(Array(8).fill(10));
    const busy = { [n1]: load(0.95, 8), [n2]: load(0.3, 0, 0.1), [n3]: load(0.85, 0, 2) };
    assert.equal(plan(n1, busy, led), null);
    const moved = plan(n1, { ...busy, [n3]: load(0.5, 0, 2) }, led);
    assert.deepEqual(
      moved?.transfers.map(({ to }) => to),
      [n3, n3],
    );
  });

  test("under a quota, although followers use most of theirs", () => {
    const underQuota = (used: number, count: number) => load(used, count, 1 - used);
    const movesAt = (used: number) => {
      const loads = {
        [n1]: underQuota(1, 6),
        [n2]: underQuota(used, 0),
        [n3]: underQuota(used, 0),
      };
      return plan(n1, loads, groups(Array(6).fill(10)))?.transfers.map(({ to }) => to);
    };
    assert.deepEqual([0.55, 0.62, 0.8].map(movesAt), [
      [n2, n3],
      [n2, n3],
      [n2, n3],
    ]);
    assert.equal(movesAt(0.85), undefined);
  });

  test("from a machine that several busy nodes crowd, although none is saturated", () => {
    const led = groups(Array(8).fill(10));
    assert.equal(plan(n1, { [n1]: load(0.7, 8, 0), ...idle }, led)?.reason, "spread");
    const shared = { [n1]: load(0.7, 8, 0), [n2]: load(0.3, 0, 0), [n3]: load(0.3, 0, 0) };
    assert.equal(plan(n1, shared, led), null);
  });

  test("to the least busy nodes first", () => {
    const led = groups(Array(8).fill(10));
    const loads = { [n1]: load(0.95, 8), [n2]: load(0.5, 0), [n3]: load(0.2, 0) };
    assert.deepEqual(
      plan(n1, loads, led)?.transfers.map(({ to }) => to),
      [n3, n3],
    );
    assert.deepEqual(
      plan(n1, { ...loads, [n2]: load(0.2, 0) }, led)?.transfers.map(({ to }) => to),
      [n2, n3],
    );
  });

  test("without the busiest group, which would only saturate the next node", () => {
    const moved = plan(n1, { [n1]: load(0.9, 4), ...idle }, groups([5, 1000, 5, 0]));
    assert.deepEqual(
      moved?.transfers.map(({ shard }) => shard),
      [1, 3],
    );
    assert.equal(plan(n1, { [n1]: load(0.9, 1), ...idle }, groups([1000])), null);
  });

  test("with a hot shard, if it shares a crowded machine and another one has idle processors", () => {
    const led = groups([1000, 0]);
    const loads = { [n1]: load(0.9, 2, 0), [n2]: load(0.1, 0, 1), [n3]: load(0.3, 0, 3) };
    assert.deepEqual(plan(n1, loads, led)?.transfers, [{ shard: 1, to: n3 }]);
    assert.equal(plan(n1, { ...loads, [n1]: load(0.9, 2, 1) }, led), null);
    assert.equal(plan(n1, { ...loads, [n3]: load(0.3, 0, 1) }, led), null);
  });
});

test("leaderships that have spread do not gather under the same load", () => {
  // All leaderships together need 1.2 event loops. In addition, each node uses 0.1 of its event
  // loop to serve clients.
  let shares = [8, 0, 0];
  for (let step = 0; step < 20; step += 1) {
    const loads = Object.fromEntries(
      shares.map((share, at) => [`n${at + 1}`, load(Math.min(1, 0.1 + 0.15 * share), share)]),
    );
    const next = [...shares];
    for (const [at, self] of [n1, n2, n3].entries()) {
      const others = [n1, n2, n3].filter((id) => id !== self);
      const moves = plan(self, loads, groups(Array(shares[at]).fill(10), others))?.transfers ?? [];
      for (const { to } of moves) {
        next[at] = (next[at] ?? 0) - 1;
        const target = Number(to.slice(1)) - 1;
        next[target] = (next[target] ?? 0) + 1;
      }
    }
    if (step > 10) {
      assert.deepEqual(next, shares, `step ${step}`);
    }
    shares = next;
  }
  assert.ok(Math.max(...shares) < 6, shares.join());
});
