import assert from "node:assert/strict";
import { test } from "node:test";
import { LogRetention } from "../../cluster/multiraft/replica/retention.ts";
import { LogIndex, Term } from "../../cluster/types.ts";

function apply(retention: LogRetention, index: number, bytes: number): void {
  const payload = new Uint8Array(bytes);
  retention.applied({ index: LogIndex(index), term: Term(1), type: "command", payload });
}

test("between one and two segments of applied log are kept, counted in entries", () => {
  const retention = new LogRetention({ retainedBytes: () => 1e9, retainedEntries: 10 });
  for (let index = 1; index <= 100; index += 1) {
    apply(retention, index, 1);
    const kept = index - retention.compactableIndex;
    assert.ok(kept <= 20, `keeps ${kept} at ${index}`);
    assert.ok(index < 20 || kept >= 10, `keeps ${kept} at ${index}`);
  }
});

test("large entries are counted in bytes", () => {
  const retention = new LogRetention({ retainedBytes: () => 100, retainedEntries: 1e9 });
  for (let index = 1; index <= 9; index += 1) {
    apply(retention, index, 50);
  }
  assert.equal(retention.compactableIndex, 6);
  retention.reset();
  assert.equal(retention.compactableIndex, 0);
});

test("a huge entry is not kept until small entries have filled a segment", () => {
  const retention = new LogRetention({ retainedBytes: () => 1000, retainedEntries: 1e9 });
  apply(retention, 1, 100_000);
  for (let index = 2; index <= 300; index += 1) {
    apply(retention, index, 1);
    assert.equal(retention.compactableIndex, index > 256 ? 1 : 0);
  }
});

test("a huge entry is kept while a follower lacks it", () => {
  let index = 1;
  const isNeeded = (): boolean => index < 300;
  const retention = new LogRetention({ retainedBytes: () => 1000, retainedEntries: 1e9, isNeeded });
  for (; index <= 600; index += 1) {
    apply(retention, index, index === 1 ? 100_000 : 1);
    assert.equal(retention.compactableIndex, index > 512 ? 1 : 0);
  }
});

test("the size of the entries after an index is known long after their compaction", () => {
  const retention = new LogRetention({ retainedBytes: () => 1000, retainedEntries: 10 });
  const sizeOf = (index: number): number => (index > 20_000 && index <= 24_000 ? 65_536 : 100);
  for (let index = 11; index <= 25_000; index += 1) {
    apply(retention, index, sizeOf(index));
  }
  for (const [index, megabytes] of [
    [10, 268],
    [20_000, 263],
    [23_000, 66],
  ] as const) {
    const ratio = (retention.bytesAfter(LogIndex(index)) ?? 0) / (megabytes * 1e6);
    assert.ok(ratio > 0.8 && ratio < 1.2, `${ratio} after ${index}`);
  }
  assert.equal(retention.bytesAfter(LogIndex(25_000)), 0);
  assert.equal(retention.bytesAfter(LogIndex(9)), null);
  retention.reset();
  apply(retention, 30_001, 1);
  assert.equal(retention.bytesAfter(LogIndex(25_000)), null);
});
