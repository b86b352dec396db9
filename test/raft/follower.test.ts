import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { encodeConfiguration } from "../../cluster/raft/membership.ts";
import type { AppendEntries } from "../../cluster/raft/message.ts";
import type { Raft } from "../../cluster/raft/raft.ts";
import { type Configuration, type Entry, LogIndex, Term } from "../../cluster/types.ts";
import { a, b, c, entry, members, open, options, write } from "./by-hand.ts";

describe("a follower", () => {
  const fromLeader = { from: b, to: a, term: Term(2) };

  function append(entries: readonly Entry[], prevIndex = 0, prevTerm = 0): AppendEntries {
    const previous = { prevIndex: LogIndex(prevIndex), prevTerm: Term(prevTerm) };
    return { type: "AppendEntries", ...fromLeader, ...previous, entries, commit: LogIndex(1) };
  }

  function following(configuration: Configuration, entries = [entry(1, 2)]): Raft {
    const raft = open(configuration);
    raft.step(append(entries));
    write(raft);
    return raft;
  }

  test("notices a leader whose log differs from a committed entry", () => {
    const raft = following(members([a, b, c]));
    assert.equal(raft.isContradictedBy(append([entry(1, 1)])), true);
    assert.equal(raft.isContradictedBy(append([entry(1, 2)])), false);
    assert.equal(raft.isContradictedBy(append([], 2, 1)), false);
  });

  test("that is an idle learner wakes when it loses its leader's connection", () => {
    const raft = following(members([b, c], [a]));
    const idle = { commit: LogIndex(1), ahead: 0, round: 1, quiesce: true };
    raft.step({ type: "Heartbeat", ...fromLeader, ...idle });
    assert.equal(raft.isQuiesced, true);
    raft.reportUnreachable(b, "lost");
    assert.equal(raft.isQuiesced, false);
  });

  test("outlives only a sole partner that has no lease and has begun no change", () => {
    const outlives = (raft: Raft, ticks = 2 * options.electionTicks): boolean => {
      for (let tick = 0; tick < ticks; tick++) {
        raft.tick(1);
      }
      return raft.outlive(b);
    };
    const pair = members([a, b]);
    const payload = encodeConfiguration(members([a, b], [c]));
    const change: Entry = { ...entry(2, 2), type: "config", payload };
    assert.equal(outlives(following(members([a, b, c]))), false);
    assert.equal(outlives(following(pair), 0), false);
    assert.equal(outlives(following(pair, [entry(1, 2), change])), false);
    const raft = following(pair);
    assert.equal(outlives(raft), true);
    write(raft);
    assert.deepEqual(raft.configuration, members([a], [b]));
  });
});
