import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Proposals, type ProposalOutcome } from "../../cluster/multiraft/replica/proposals.ts";
import { TurnBudget } from "../../cluster/multiraft/replica/turn-limits.ts";
import { type Entry, LogIndex, Term } from "../../cluster/types.ts";

const limits = {
  queuedCommandsMax: 4,
  queuedBytesMax: 100,
  entryCommandsMax: 3,
  entryBytesMax: 50,
};

function bytes(length: number): Uint8Array {
  return new Uint8Array(length);
}

const first = { encode: () => bytes(1) };
const second = { encode: () => bytes(2) };

function entry(term: number, index: number): Entry {
  return { term: Term(term), index: LogIndex(index), type: "command", payload: bytes(0) };
}

describe("Proposals", () => {
  test("a full queue refuses commands, but an empty one accepts a command of any size", () => {
    const proposals = new Proposals(limits);
    assert.equal(
      proposals.enqueue(bytes(500), () => {}),
      true,
    );
    assert.equal(
      proposals.enqueue(bytes(1), () => {}),
      false,
      "bytes",
    );
    proposals.takeGroups(new TurnBudget(1000));
    for (let count = 0; count < 4; count += 1) {
      assert.equal(
        proposals.enqueue(bytes(1), () => {}),
        true,
      );
    }
    assert.equal(
      proposals.enqueue(bytes(1), () => {}),
      false,
      "count",
    );
  });

  test("heavy commands are refused after a long wait, except the oldest one", () => {
    const proposals = new Proposals(limits);
    const outcomes: [string, ProposalOutcome][] = [];
    const enqueue = (name: string, length: number, weight: number): boolean =>
      proposals.enqueue(bytes(length), (outcome) => outcomes.push([name, outcome]), null, weight);
    enqueue("oldest", 3, 100_000);
    enqueue("old", 80, 100_000);
    enqueue("light", 1, 1);
    proposals.refuseOverdue(1000, 4000);
    enqueue("young", 2, 100_000);
    proposals.refuseOverdue(4999, 4000);
    assert.equal(outcomes.length, 0);
    proposals.refuseOverdue(5000, 4000);
    assert.deepEqual(outcomes, [["old", { type: "refused", reason: "overloaded" }]]);
    assert.ok(enqueue("new", 80, 80));
    const commands = proposals
      .takeGroups(new TurnBudget(Infinity))
      .flatMap((group) => group.commands);
    assert.deepEqual(
      commands.map(({ length }) => length),
      [3, 1, 2, 80],
    );
  });

  test("groups keep the order and respect both bounds of an entry", () => {
    const proposals = new Proposals({ ...limits, queuedCommandsMax: 100, queuedBytesMax: 1000 });
    for (const length of [10, 20, 20, 1, 1, 1, 1, 60, 5]) {
      proposals.enqueue(bytes(length), () => {});
    }
    const groups = proposals
      .takeGroups(new TurnBudget(1000))
      .map((group) => group.commands.map((c) => c.length));
    assert.deepEqual(groups, [[10, 20, 20], [1, 1, 1], [1], [60], [5]]);
    assert.equal(proposals.queuedCount, 0);
  });

  test("heavy commands beyond a turn's share wait, and light ones pass them", () => {
    const proposals = new Proposals({ ...limits, queuedCommandsMax: 100 });
    const weights = [500, 40_000, 40_000, 20_000, 500];
    weights.forEach((weight, at) => proposals.enqueue(bytes(at + 1), () => {}, null, weight));
    const turns = Array.from({ length: 4 }, () =>
      proposals.takeGroups(new TurnBudget(50_000)).flatMap(({ commands }) => commands),
    );
    assert.deepEqual(
      turns.map((commands) => commands.map(({ length }) => length)),
      [[1, 2, 3, 5], [4], [], []],
    );
    assert.equal(proposals.queuedCount, 0);
  });

  test("a caller gets only the result of its own entry", () => {
    const proposals = new Proposals(limits);
    const outcomes: ProposalOutcome[] = [];
    const done = (outcome: ProposalOutcome): void => void outcomes.push(outcome);
    proposals.wait(Term(2), LogIndex(7), [done, done]);
    proposals.applied(entry(2, 6), []);
    assert.equal(outcomes.length, 0);
    proposals.applied(entry(2, 7), [first, second]);
    assert.deepEqual(outcomes, [
      { type: "applied", result: first },
      { type: "applied", result: second },
    ]);
    assert.equal(proposals.waitingCount, 0);
  });

  test("a caller's entry is dropped when another leader's entry is applied at its index", () => {
    const proposals = new Proposals(limits);
    const outcomes: ProposalOutcome[] = [];
    proposals.wait(Term(2), LogIndex(7), [(outcome) => outcomes.push(outcome)]);
    proposals.applied(entry(3, 7), [first]);
    assert.deepEqual(outcomes, [{ type: "dropped" }]);
  });

  // In a group of five, callers on one node can wait for two entries with the same index. This
  // happens if a leader loses an entry from its own log, and later leads again and appends another
  // entry at that index. The next leader may still have the older entry in its log.
  test("callers of entries with one index are answered when an entry is applied there", () => {
    for (const [term, expected] of [
      [2, ["older applied", "newer dropped"]],
      [4, ["newer applied", "older dropped"]],
      [5, ["newer dropped", "older dropped"]],
    ] as const) {
      const proposals = new Proposals(limits);
      const outcomes: string[] = [];
      proposals.wait(Term(2), LogIndex(7), [(outcome) => outcomes.push(`older ${outcome.type}`)]);
      proposals.wait(Term(4), LogIndex(7), [(outcome) => outcomes.push(`newer ${outcome.type}`)]);
      assert.deepEqual(outcomes, []);
      proposals.applied(entry(term, 7), [first]);
      assert.deepEqual(outcomes.sort(), expected.toSorted());
      assert.equal(proposals.waitingCount, 0);
    }
  });

  test("a snapshot past an index makes all outcomes there unknown", () => {
    const proposals = new Proposals(limits);
    const outcomes: string[] = [];
    proposals.wait(Term(2), LogIndex(7), [(outcome) => outcomes.push(outcome.type)]);
    proposals.wait(Term(4), LogIndex(7), [(outcome) => outcomes.push(outcome.type)]);
    proposals.skippedTo(LogIndex(7));
    assert.deepEqual(outcomes, ["unknown", "unknown"]);
  });

  test("a snapshot makes the outcomes of the entries that it covers unknown, and no others", () => {
    const proposals = new Proposals(limits);
    const outcomes: string[] = [];
    proposals.wait(Term(2), LogIndex(7), [(outcome) => outcomes.push(`7 ${outcome.type}`)]);
    proposals.wait(Term(2), LogIndex(9), [(outcome) => outcomes.push(`9 ${outcome.type}`)]);
    proposals.skippedTo(LogIndex(8));
    assert.deepEqual(outcomes, ["7 unknown"]);
  });

  test("stopping refuses queued commands, and leaves the outcomes of log entries unknown", () => {
    const proposals = new Proposals(limits);
    const outcomes: ProposalOutcome[] = [];
    const done = (outcome: ProposalOutcome): void => void outcomes.push(outcome);
    proposals.wait(Term(1), LogIndex(1), [done]);
    proposals.enqueue(bytes(1), done);
    proposals.stop();
    assert.deepEqual(outcomes, [{ type: "refused", reason: "stopped" }, { type: "unknown" }]);
  });
});
