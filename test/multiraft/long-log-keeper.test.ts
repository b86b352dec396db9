import assert from "node:assert/strict";
import { test } from "node:test";
import { LongLogKeeper } from "../../cluster/multiraft/long-log/keeper.ts";

/** Returns the most seconds of writes that the log has had in two minutes at this rate. */
function secondsKept(bytesPerSecond: number, isInContact = true): number {
  let [nowMs, releasedMs, mostMs] = [0, 0, 0];
  const longLog = {
    get position() {
      return nowMs;
    },
    get bytes() {
      return ((nowMs - releasedMs) / 1000) * bytesPerSecond;
    },
    release: (position: number) => (releasedMs = position),
  };
  const keeper = new LongLogKeeper({
    options: { longLog, clock: () => nowMs, space: () => "ok" },
    replicas: () => [{ raft: { isLeader: false }, otherMembers: () => ["n2"] }],
    isInContact: () => isInContact,
  } as never);
  for (; nowMs <= 120_000; nowMs += 250) {
    mostMs = Math.max(mostMs, nowMs - releasedMs);
    keeper.check();
  }
  return mostMs / 1000;
}

test("a log that nobody needs has 40 seconds of small writes, but only 4 of heavy ones", () => {
  assert.equal(secondsKept(100_000), 40);
  assert.equal(secondsKept(20_000_000), 4);
  assert.equal(secondsKept(20_000_000, false), 120);
});
