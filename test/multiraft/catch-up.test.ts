import assert from "node:assert/strict";
import { test } from "node:test";
import { isOverfed } from "../../cluster/multiraft/long-log/catch-up.ts";
import { emptyShard } from "../../cluster/multiraft/options.ts";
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
  for (; next < 100 && !isOverfed(raft, append(next, 100)); next++) {
    raft.step(append(next, 100));
  }
  assert.equal(next, 10);
  assert.equal(isOverfed(raft, append(next, next - 1)), false, "a commit may wait for new entries");
  raft.ready();
  assert.equal(isOverfed(raft, append(next, 100)), false);
});
