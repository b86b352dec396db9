import assert from "node:assert/strict";
import { test } from "node:test";
import { CatchUp, hasApplyBacklog } from "../../cluster/multiraft/long-log/catch-up.ts";
import { emptyShard, type MultiRaftOptions } from "../../cluster/multiraft/interfaces/options.ts";
import type { Replica } from "../../cluster/multiraft/replica/replica.ts";
import type { AppendEntries } from "../../cluster/raft/message.ts";
import { Raft } from "../../cluster/raft/raft.ts";
import { LogIndex, NodeId, ShardId, Term } from "../../cluster/types.ts";
import { emptyConfiguration } from "../../storage/log/shard-head.ts";
import { smallOptions } from "../raft/options.ts";

const [a, b] = [NodeId("a"), NodeId("b")];
const payload = new Uint8Array(1024 * 1024);

function append(index: number, commit: number): AppendEntries {
  const term = Term(1);
  return {
    type: "AppendEntries",
    from: a,
    to: b,
    term,
    prevIndex: LogIndex(index - 1),
    prevTerm: Term(index === 1 ? 0 : 1),
    entries: [{ index: LogIndex(index), term, type: "command", payload }],
    commit: LogIndex(commit),
  };
}

test("a follower takes no more old entries while many wait to be applied", () => {
  const configuration = { ...emptyConfiguration, voters: [a, b] };
  const empty = emptyShard({ shard: ShardId(1), configuration, isQuarantined: false });
  const raft = new Raft({ ...smallOptions, id: b, random: () => 0 }, empty);
  let next = 1;
  for (; next < 100 && !hasApplyBacklog(raft, append(next, 100)); next++) {
    raft.step(append(next, 100));
  }
  assert.equal(next, 10);
  assert.equal(
    hasApplyBacklog(raft, append(next, next - 1)),
    false,
    "a commit may wait for new entries",
  );
  raft.ready();
  assert.equal(hasApplyBacklog(raft, append(next, 100)), false);
});

/** Returns the MiB per second that a saturated leader sends. Each of its reads takes 200 ms. */
async function rateDuring(writtenPerSecond: number): Promise<number> {
  const state = { nowMs: 0, sent: 0, rounds: 0 };
  const ended = Promise.withResolvers<void>();
  const options = {
    clock: () => state.nowMs,
    after: (delayMs: number, run: () => void) => {
      state.nowMs += delayMs;
      setImmediate(state.rounds < 50 ? run : ended.resolve);
    },
    longLog: {
      read: (_ranges: unknown, bytes: number) => {
        [state.nowMs, state.sent, state.rounds] = [
          state.nowMs + 200,
          state.sent + bytes,
          state.rounds + 1,
        ];
        return Promise.resolve(new Map());
      },
    },
    transport: { queuedBytes: () => 0 },
    loadOf: () => ({ eventLoop: 1, idleProcessors: 0, leaderships: 1 }),
  };
  const written = (): number => (writtenPerSecond * 2 ** 20 * state.nowMs) / 1000;
  const raft = { wantedEntries: () => [{ to: b, first: state.rounds, last: 1000 }] };
  const catchUp = new CatchUp(options as unknown as MultiRaftOptions, () => {}, written);
  catchUp.observe({ shard: ShardId(1), raft } as unknown as Replica);
  await ended.promise;
  return state.sent / 2 ** 20 / (state.nowMs / 1000);
}

test("a busy leader sends old entries slowly, but faster than its clients write", async () => {
  assert.ok((await rateDuring(1)) < 6);
  assert.ok((await rateDuring(12)) > 30);
});
