import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Reads } from "../../cluster/multiraft/replica/reads.ts";
import { LogIndex } from "../../cluster/types.ts";

describe("Reads", () => {
  test("reads that arrive during a read-index request wait for the next request", () => {
    const reads = new Reads(10);
    const outcomes: string[] = [];
    reads.enqueue(() => outcomes.push("first"));
    const question = reads.nextQuestion(0);
    assert.equal(question, 1);
    reads.enqueue(() => outcomes.push("second"));
    assert.equal(reads.nextQuestion(0), null);
    reads.answered([{ context: 1, index: LogIndex(5) }], 0);
    reads.applied(LogIndex(5));
    assert.deepEqual(outcomes, ["first"]);
    assert.equal(reads.nextQuestion(0), 2);
  });

  test("a confirmed read waits until the state has reached its index", () => {
    const reads = new Reads(10);
    const outcomes: string[] = [];
    reads.enqueue((outcome) => outcomes.push(outcome));
    reads.nextQuestion(0);
    reads.answered([{ context: 1, index: LogIndex(5) }], 0);
    reads.applied(LogIndex(4));
    assert.deepEqual(outcomes, []);
    reads.applied(LogIndex(5));
    assert.deepEqual(outcomes, ["ready"]);
  });

  test("a read waits only briefly for a lagging state, and later reads do not wait", () => {
    const reads = new Reads(10);
    const outcomes: string[] = [];
    const ask = (context: number, index: number, nowMs: number) => {
      reads.enqueue((outcome) => outcomes.push(outcome));
      assert.equal(reads.nextQuestion(nowMs), context);
      reads.answered([{ context, index: LogIndex(index) }], nowMs);
      reads.applied(LogIndex(4));
    };
    ask(1, 50, 0);
    reads.giveUpMissed(99, 100);
    assert.deepEqual(outcomes, []);
    reads.giveUpMissed(100, 100);
    assert.deepEqual(outcomes, ["behind"]);
    ask(2, 60, 101);
    assert.deepEqual(outcomes, ["behind", "behind"]);
    ask(3, 4, 102);
    assert.deepEqual(outcomes, ["behind", "behind", "ready"]);
    reads.applied(LogIndex(50));
    ask(4, 60, 103);
    assert.equal(outcomes.length, 3);
    reads.applied(LogIndex(60));
    assert.equal(outcomes.at(-1), "ready");
  });

  test("the answer to an abandoned request confirms no read", () => {
    const reads = new Reads(10);
    const outcomes: string[] = [];
    reads.enqueue((outcome) => outcomes.push(outcome));
    assert.equal(reads.nextQuestion(0), 1);
    reads.retryLost(100, 50);
    assert.equal(reads.nextQuestion(100), 2);
    reads.answered([{ context: 1, index: LogIndex(1) }], 0);
    reads.applied(LogIndex(1));
    assert.deepEqual(outcomes, []);
    reads.answered([{ context: 2, index: LogIndex(1) }], 0);
    reads.applied(LogIndex(1));
    assert.deepEqual(outcomes, ["ready"]);
  });

  test("after a refusal, no request is sent until the leader may have changed", () => {
    const reads = new Reads(10);
    reads.enqueue(() => {});
    reads.nextQuestion(0);
    reads.answered([{ context: 1, index: null }], 0);
    assert.equal(reads.nextQuestion(0), null);
    reads.release();
    assert.equal(reads.nextQuestion(0), 2);
  });

  test("a full queue refuses new reads, and stopping refuses all reads", () => {
    const reads = new Reads(1);
    const outcomes: string[] = [];
    assert.equal(
      reads.enqueue((outcome) => outcomes.push(outcome)),
      true,
    );
    assert.equal(
      reads.enqueue(() => {}),
      false,
    );
    reads.stop();
    assert.deepEqual(outcomes, ["refused"]);
    assert.equal(reads.pendingCount, 0);
  });
});
