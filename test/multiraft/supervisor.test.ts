import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { bestSuccessor, isReadyToLead } from "../../cluster/multiraft/leadership/successors.ts";
import { nextConfiguration } from "../../cluster/multiraft/members/next-configuration.ts";
import {
  electionDelay,
  electionOrder,
  roundTripTicks,
} from "../../cluster/multiraft/leadership/elections.ts";
import type { ProgressStatus, Status } from "../../cluster/raft/status.ts";
import { LogIndex, NodeId, Term } from "../../cluster/types.ts";

const n1 = NodeId("n1");
const n2 = NodeId("n2");
const n3 = NodeId("n3");
const n4 = NodeId("n4");
const n5 = NodeId("n5");
const n6 = NodeId("n6");
const n7 = NodeId("n7");

function progress(change: Partial<ProgressStatus> = {}): ProgressStatus {
  return {
    state: "replicate",
    matchIndex: LogIndex(1000),
    nextIndex: LogIndex(1001),
    isLearner: false,
    isRecentlyActive: true,
    hasAnsweredSinceLoss: true,
    isQuarantined: false,
    ...change,
  };
}

function status(
  voters: readonly NodeId[],
  learners: readonly NodeId[],
  others: readonly (readonly [NodeId, ProgressStatus])[],
): Status {
  return {
    id: n1,
    role: "leader",
    term: Term(3),
    vote: n1,
    leader: n1,
    commitIndex: LogIndex(1000),
    appliedIndex: LogIndex(1000),
    lastIndex: LogIndex(1000),
    persistedIndex: LogIndex(1000),
    compactedIndex: LogIndex(0),
    configuration: { voters, votersOutgoing: [], learners, learnersNext: [], autoLeave: false },
    isQuiesced: false,
    isQuarantined: false,
    wasAskedToCampaign: false,
    transferTarget: null,
    uncommittedBytes: 0,
    progress: new Map(others),
  };
}

describe("nextConfiguration", () => {
  const wanted = { voters: [n1, n2, n3], learners: [] };
  const healthy = [
    [n2, progress()],
    [n3, progress()],
  ] as const;

  test("returns null when the members are as desired", () => {
    assert.equal(nextConfiguration(status([n1, n2, n3], [], healthy), wanted), null);
  });

  test("keeps a voter that reports a lost log until the other voter has answered again", () => {
    const others = [
      [n2, progress({ hasAnsweredSinceLoss: false })],
      [n3, progress({ isQuarantined: true })],
    ] as const;
    assert.equal(nextConfiguration(status([n1, n2, n3], [], others), wanted), null);
  });

  test("makes a voter that lost its log a learner", () => {
    const others = [
      [n2, progress()],
      [n3, progress({ isQuarantined: true })],
    ] as const;
    assert.deepEqual(nextConfiguration(status([n1, n2, n3], [], others), wanted), {
      voters: [n1, n2],
      learners: [n3],
    });
  });

  test("promotes a wanted learner only when it has caught up", () => {
    const behind = progress({ matchIndex: LogIndex(10), isLearner: true });
    const before = status(
      [n1, n2],
      [n3],
      [
        [n2, progress()],
        [n3, behind],
      ],
    );
    assert.equal(nextConfiguration(before, wanted), null);
    const after = status(
      [n1, n2],
      [n3],
      [
        [n2, progress()],
        [n3, progress({ isLearner: true })],
      ],
    );
    assert.deepEqual(nextConfiguration(after, wanted), { voters: [n1, n2, n3], learners: [] });
  });

  test("replaces a node by adding a learner first and removing the old voter last", () => {
    const replaced = { voters: [n1, n2, n4], learners: [] };
    const first = nextConfiguration(status([n1, n2, n3], [], healthy), replaced);
    assert.deepEqual(first, { voters: [n1, n2, n3], learners: [n4] });
    const caughtUp = status([n1, n2, n3], [n4], [...healthy, [n4, progress({ isLearner: true })]]);
    assert.deepEqual(nextConfiguration(caughtUp, replaced), { voters: [n1, n2, n4], learners: [] });
  });

  test("replaces some voters while other new members still receive their snapshots", () => {
    const copying = progress({ matchIndex: LogIndex(10), isLearner: true });
    const others = [...healthy, [n4, progress({ isLearner: true })], [n5, copying]] as const;
    const partly = status([n1, n2, n3], [n4, n5], others);
    assert.deepEqual(nextConfiguration(partly, { voters: [n1, n4, n5], learners: [] }), {
      voters: [n1, n2, n4],
      learners: [n5],
    });
  });

  test("lets a single voter grow to three at once, and never to two", () => {
    const copying = progress({ matchIndex: LogIndex(10), isLearner: true });
    const ready = progress({ isLearner: true });
    const one = (third: ProgressStatus) =>
      nextConfiguration(
        status(
          [n1],
          [n2, n3],
          [
            [n2, ready],
            [n3, third],
          ],
        ),
        wanted,
      );
    assert.equal(one(copying), null);
    assert.deepEqual(one(ready), { voters: [n1, n2, n3], learners: [] });
  });

  test("removes dead voters before live ones", () => {
    const dead = progress({ isRecentlyActive: false });
    const copying = progress({ matchIndex: LogIndex(10), isLearner: true });
    const five = status(
      [n1, n2, n3, n4, n5],
      [n6, n7],
      [
        [n2, progress()],
        [n3, dead],
        [n4, progress()],
        [n5, dead],
        [n6, progress({ isLearner: true })],
        [n7, copying],
      ],
    );
    // The map replaces n2, which is alive, and n3, which is dead.
    const next = nextConfiguration(five, { voters: [n1, n4, n5, n6, n7], learners: [] });
    assert.deepEqual(next?.voters, [n1, n2, n4, n5, n6]);
  });

  test("begins no change that a majority of the new voters could not complete", () => {
    const dead = progress({ isRecentlyActive: false });
    const others = [
      [n2, dead],
      [n3, progress()],
    ] as const;
    const shrinking = status([n1, n2, n3], [], others);
    assert.equal(nextConfiguration(shrinking, { voters: [n1, n2], learners: [n3] }), null);
  });

  test("leaves a joint configuration alone", () => {
    const joint = status([n1, n2], [], healthy);
    const configuration = { ...joint.configuration, votersOutgoing: [n3] };
    assert.equal(nextConfiguration({ ...joint, configuration }, wanted), null);
  });
});

describe("leadership", () => {
  const anybody = () => true;

  test("goes only to a voter that is healthy, complete and allowed to lead", () => {
    const group = (change: Partial<ProgressStatus>) =>
      status([n1, n2, n3], [], [[n2, progress(change)]]);
    assert.ok(isReadyToLead(group({}), n2, anybody));
    assert.ok(!isReadyToLead(group({}), n2, (id) => id !== n2));
    assert.ok(!isReadyToLead(group({ matchIndex: LogIndex(5) }), n2, anybody));
    assert.ok(!isReadyToLead(group({ isRecentlyActive: false }), n2, anybody));
    assert.ok(!isReadyToLead(group({}), n3, anybody));
  });

  test("stays together: groups with the same voters elect in the same order", () => {
    assert.deepEqual(electionOrder({ voters: [n3, n1, n2], learners: [] }), [n1, n2, n3]);
    assert.deepEqual(electionOrder({ voters: [n2, n3, n1], learners: [] }), [n1, n2, n3]);
    const draining = { voters: [n2, n3, n1], learners: [], leaving: [n1] };
    assert.deepEqual(electionOrder(draining), [n2, n3, n1]);
  });

  test("is contested later if the nodes are far apart, and never before the timeout", () => {
    assert.equal(electionDelay(-1, 0), electionDelay(0, 0));
    for (const roundTripTicks of [0, 1, 7]) {
      const first = electionDelay(0, roundTripTicks);
      assert.ok(first >= 0);
      assert.ok(
        electionDelay(1, roundTripTicks) - first >= 2 * roundTripTicks,
        "the first candidate must have enough time to receive its votes",
      );
    }
  });

  test("has timeouts that follow round trips, but not their small variations", () => {
    let ticks = 0;
    const follow = (measured: number): number => (ticks = roundTripTicks(ticks, measured, 10));
    assert.deepEqual([0.4, 0.6, 0.4, 0.9, 0.6, 0.4, 0.2].map(follow), [0, 0, 0, 1, 1, 1, 0]);
    assert.equal(follow(1000), 10);
    assert.equal(follow(1000), 10);
  });

  test("is handed to the most advanced healthy voter", () => {
    const others = [
      [n2, progress({ matchIndex: LogIndex(900) })],
      [n3, progress({ matchIndex: LogIndex(990) })],
      [n4, progress({ isLearner: true })],
    ] as const;
    assert.equal(bestSuccessor(status([n1, n2, n3], [n4], others), anybody), n3);
    assert.equal(
      bestSuccessor(status([n1, n2, n3], [n4], others), (id) => id !== n3),
      n2,
    );
    const close = [
      [n3, progress()],
      [n2, progress({ matchIndex: LogIndex(998) })],
    ] as const;
    assert.equal(bestSuccessor(status([n1, n2, n3], [], close), anybody), n2);
    const silent = [[n2, progress({ isRecentlyActive: false })]] as const;
    assert.equal(bestSuccessor(status([n1, n2], [], silent), anybody), null);
  });
});
