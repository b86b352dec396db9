import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ApplyPace, HeavyCommands } from "../../cluster/multiraft/replica/turn-limits.ts";
import { LogIndex, metaShard, ShardId, Term } from "../../cluster/types.ts";

const MiB = 1024 * 1024;

describe("The pace at which a replica applies entries", () => {
  test("grows twofold at most while entries are cheap, up to a limit", () => {
    const pace = new ApplyPace();
    const seen = Array.from({ length: 9 }, () => {
      const entries = pace.entriesMax(0, 1);
      pace.applied(entries, 100 * entries);
      return entries;
    });
    assert.deepEqual(seen, [16, 48, 112, 240, 496, 1008, 1024, 1024, 1024]);
  });

  test("falls to what a turn can afford when entries are expensive, and is never zero", () => {
    const pace = new ApplyPace();
    pace.applied(8, 2 * MiB);
    assert.equal(pace.entriesMax(0, 1), 4);
    pace.applied(4, 40 * MiB);
    assert.equal(pace.entriesMax(0, 1), 1);
  });

  test("pauses while too much state waits for the disk", () => {
    const pace = new ApplyPace();
    assert.equal(pace.entriesMax(4 * MiB, 4 * MiB), 0);
    assert.equal(pace.entriesMax(4 * MiB - 1, 4 * MiB), 16);
  });
});

/** A leader with heavy commands of 1 MiB. The test sets the time. */
class FakeLeader {
  nowMs = 1000;
  shard = ShardId(1);
  readonly proposals = { hasLight: false };
  readonly raft = {
    isLeader: true,
    term: Term(1),
    lastIndex: LogIndex(0),
    commitIndex: LogIndex(0),
  };
  readonly isStopped = false;
  readonly heavy = new HeavyCommands(MiB, () => this.nowMs);

  /** Runs a turn. Returns whether it proposes a heavy command. */
  turn(hasHeavy = true): boolean {
    const share = this.heavy.nextTurn([this]);
    const isHeavy = hasHeavy && share.takes(MiB);
    if (isHeavy || this.proposals.hasLight) {
      this.raft.lastIndex = LogIndex(this.raft.lastIndex + 1);
      this.heavy.proposed(this, isHeavy ? MiB : 0);
    }
    return isHeavy;
  }

  /** Runs a turn whose commands are committed after `tookMs`. Returns the same as `turn`. */
  commit(tookMs: number, hasHeavy = true): boolean {
    const isHeavy = this.turn(hasHeavy);
    this.nowMs += tookMs;
    this.raft.commitIndex = this.raft.lastIndex;
    return isHeavy;
  }
}

describe("Heavy commands", () => {
  test("wait while those of two turns are not committed", () => {
    const leader = new FakeLeader();
    assert.deepEqual([leader.turn(), leader.turn(), leader.turn()], [true, true, false]);
    assert.equal(leader.heavy.waitMs(), null);
    leader.commit(300);
    assert.ok(leader.turn());
  });

  test("wait for those of one turn if light commands have arrived recently", () => {
    const leader = new FakeLeader();
    leader.proposals.hasLight = true;
    leader.commit(10, false);
    leader.proposals.hasLight = false;
    assert.deepEqual([leader.turn(), leader.turn()], [true, false]);
    leader.nowMs += 1000;
    assert.ok(leader.turn());
  });

  test("wait for a multiple of the time for which they have delayed light commands", () => {
    const leader = new FakeLeader();
    leader.proposals.hasLight = true;
    leader.commit(10, false);
    for (const [delayMs, factor] of [
      [30, 6],
      [80, 16],
    ] as const) {
      assert.ok(leader.commit(10 + delayMs));
      assert.deepEqual([leader.commit(10), leader.commit(10)], [false, false]);
      assert.equal(leader.heavy.waitMs(), factor * delayMs - 20);
      leader.nowMs += factor * delayMs - 20;
    }
    assert.ok(leader.commit(110));
  });

  test("do not pause if they have delayed no light command", () => {
    const leader = new FakeLeader();
    leader.proposals.hasLight = true;
    leader.commit(10, false);
    leader.proposals.hasLight = false;
    assert.deepEqual([leader.commit(110), leader.commit(110)], [true, true]);
  });

  test("do not pause for commands of the meta shard", () => {
    const leader = new FakeLeader();
    leader.shard = metaShard;
    leader.proposals.hasLight = true;
    leader.commit(10, false);
    assert.deepEqual([leader.commit(110), leader.commit(110)], [true, true]);
  });

  test("only leave out one turn if light commands take as long, as with distant nodes", () => {
    const leader = new FakeLeader();
    leader.proposals.hasLight = true;
    leader.commit(90, false);
    const turns = Array.from({ length: 4 }, () => leader.commit(90));
    assert.deepEqual(turns, [true, false, true, false]);
  });
});
