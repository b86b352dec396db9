import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { nextEra } from "../../cluster/raft/force.ts";
import { decodeConfiguration, encodeConfiguration } from "../../cluster/raft/membership.ts";
import type { AppendEntries, Heartbeat, Message } from "../../cluster/raft/message.ts";
import { Raft } from "../../cluster/raft/raft.ts";
import { LogIndex, NodeId, Term } from "../../cluster/types.ts";
import type { Configuration, Entry } from "../../cluster/types.ts";
import { a, b, c, entry, members, nothing, open, options, write } from "./by-hand.ts";

/**
 * Returns a replica that leads term 1 and has written everything. No other replicas exist: the test
 * creates their answers.
 */
function leading(configuration = members([a, b, c])): Raft {
  const raft = open(configuration);
  raft.campaign();
  raft.step({
    type: "RequestPreVoteResponse",
    from: b,
    to: a,
    term: Term(1),
    granted: true,
    commit: LogIndex(0),
    commitTerm: Term(0),
  });
  write(raft);
  raft.step({ type: "RequestVoteResponse", from: b, to: a, term: Term(1), granted: true });
  write(raft);
  assert(raft.isLeader);
  return raft;
}

function append(entries: readonly Entry[], prev = { index: 0, term: 0 }, term = 1): AppendEntries {
  return {
    type: "AppendEntries",
    from: b,
    to: a,
    term: Term(term),
    prevIndex: LogIndex(prev.index),
    prevTerm: Term(prev.term),
    entries,
    commit: LogIndex(0),
  };
}

describe("messages from peers are validated", () => {
  test("a message for another replica, or from itself, changes nothing", () => {
    const raft = open(members([a, b, c]));
    raft.step({ ...append([entry(1, 1)]), to: c });
    raft.step({ ...append([entry(1, 1)]), from: a });
    assert.equal(raft.hasReady, false);
  });

  const garbage: readonly (readonly [string, readonly Entry[]])[] = [
    ["a hole", [entry(1, 1), entry(3, 1)]],
    ["a wrong start", [entry(2, 1)]],
    ["falling terms", [entry(1, 2), entry(2, 1)]],
    ["a term above the sender's", [entry(1, 9)]],
    ["an unreadable configuration", [{ ...entry(1, 1), type: "config" }]],
  ];
  for (const [what, entries] of garbage) {
    test(`entries with ${what} are ignored`, () => {
      const raft = open(members([a, b, c]));
      raft.step(append(entries, { index: 0, term: 0 }, 2));
      assert.equal(raft.lastIndex, 0);
      assert.equal(raft.hasReady, false);
    });
  }

  test("an acknowledgement of missing entries, by a non-member, or of a future round is ignored", () => {
    const raft = leading();
    const accepted = { type: "accepted", matchIndex: LogIndex(9) } as const;
    const response = { type: "AppendEntriesResponse", to: a, term: Term(1) } as const;
    raft.step({ ...response, from: b, result: accepted });
    raft.step({ ...response, from: NodeId("x"), result: { ...accepted, matchIndex: LogIndex(1) } });
    raft.step({ type: "HeartbeatResponse", from: b, to: a, term: Term(1), round: 99 });
    raft.step({ type: "HeartbeatResponse", from: NodeId("x"), to: a, term: Term(1), round: 0 });
    assert.equal(raft.commitIndex, 0);
    assert.equal(raft.status().progress.get(b)?.matchIndex, 0);
  });

  test("answers that concern another role are ignored by every role", () => {
    const late: readonly Message[] = [
      {
        type: "RequestPreVoteResponse",
        from: b,
        to: a,
        term: Term(1),
        granted: false,
        commit: LogIndex(0),
        commitTerm: Term(0),
      },
      { type: "RequestVoteResponse", from: b, to: a, term: Term(1), granted: true },
      { type: "HeartbeatResponse", from: b, to: a, term: Term(1), round: 0 },
      { type: "ReadIndexResponse", from: b, to: a, term: Term(1), context: 1, index: LogIndex(1) },
      {
        type: "AppendEntriesResponse",
        from: b,
        to: a,
        term: Term(1),
        result: { type: "accepted", matchIndex: LogIndex(0) },
      },
    ];
    const learner = open(members([b], [a]), [entry(1, 1)], 1);
    const candidate = open(members([a, b, c]));
    candidate.campaign();
    candidate.step({
      type: "RequestPreVoteResponse",
      from: b,
      to: a,
      term: Term(1),
      granted: true,
      commit: LogIndex(0),
      commitTerm: Term(0),
    });
    write(candidate);
    const leader = leading();
    for (const message of late.filter(({ type }) => type !== "RequestVoteResponse")) {
      candidate.step(message);
    }
    for (const message of late) {
      learner.step(message);
      leader.step(message);
    }
    candidate.step({ type: "TimeoutNow", from: b, to: a, term: Term(1) });
    leader.step({ type: "TimeoutNow", from: b, to: a, term: Term(1) });
    learner.step({ type: "TimeoutNow", from: b, to: a, term: Term(1) });
    assert.deepEqual(
      [learner.role, candidate.role, leader.role],
      ["follower", "candidate", "leader"],
    );
    assert.deepEqual([learner.term, candidate.term, leader.term], [1, 1, 1]);
  });

  test("a message of a type that does not exist ends the process, in every role", () => {
    const alien: Message = JSON.parse('{"type":"Alien","from":"b","to":"a","term":1}');
    const candidate = open(members([a, b, c]));
    candidate.campaign();
    candidate.step({
      type: "RequestPreVoteResponse",
      from: b,
      to: a,
      term: Term(1),
      granted: true,
      commit: LogIndex(0),
      commitTerm: Term(0),
    });
    for (const raft of [open(members([a, b, c])), candidate, leading()]) {
      assert.throws(() => raft.step(alien), /unreachable/);
    }
  });
});

describe("a vote request of a higher term", () => {
  const request = {
    type: "RequestVote",
    from: c,
    to: a,
    term: Term(7),
    lastIndex: LogIndex(9),
    lastTerm: Term(6),
    isTransfer: false,
  } as const;

  test("is ignored, including its term, by a leader and by followers of a live leader", () => {
    const leader = leading();
    leader.step(request);
    const follower = open(members([a, b, c]));
    follower.step(append([entry(1, 1)]));
    follower.step(request);
    assert.deepEqual([leader.term, follower.term], [1, 1]);
    assert(write(follower).every(({ type }) => type !== "RequestVoteResponse"));
  });

  test("is answered by followers of a live leader if that leader has asked for the election", () => {
    const follower = open(members([a, b, c]));
    follower.step(append([entry(1, 1)]));
    follower.step({ ...request, isTransfer: true });
    assert.equal(follower.term, 7);
    assert(
      write(follower).some((answer) => answer.type === "RequestVoteResponse" && answer.granted),
    );
  });

  test("is ignored by a quarantined replica, which has no vote to give", () => {
    const raft = new Raft(options, {
      hardState: { term: Term(3), vote: null, commit: LogIndex(5) },
      compactedIndex: LogIndex(2),
      compactedTerm: Term(1),
      entries: [],
      appliedIndex: LogIndex(2),
      configuration: members([a, b, c]),
      isQuarantined: true,
    });
    for (let ticks = 0; ticks < 30; ticks++) {
      raft.tick(1);
    }
    raft.step({ ...request, isTransfer: true });
    assert.equal(raft.term, 3);
    assert.equal(raft.hasReady, false);
    assert.equal(raft.isQuarantined, true);
  });
});

test("two leaders in one term end the process", () => {
  assert.throws(() => leading().step(append([])), /R2/);
});

test("an append that contradicts a committed entry changes nothing", () => {
  const raft = open(members([a, b, c]));
  raft.step({ ...append([entry(1, 1), entry(2, 1)]), commit: LogIndex(1) });
  raft.step(append([entry(1, 2)], { index: 0, term: 0 }, 2));
  // The replica acknowledges its commit index and ignores the entries. Only an incorrect leader
  // could send such a message.
  assert.equal(raft.commitIndex, 1);
  assert.equal(raft.termAt(LogIndex(1)), 1);
});

test("a restarted log with a hole, or without what was committed, is refused", () => {
  assert.throws(() => open(members([a]), [entry(1, 1), entry(3, 1)]), /R3/);
  assert.throws(
    () =>
      new Raft(options, {
        hardState: { term: Term(1), vote: null, commit: LogIndex(5) },
        compactedIndex: LogIndex(0),
        compactedTerm: Term(0),
        entries: [entry(1, 1)],
        appliedIndex: LogIndex(0),
        configuration: members([a]),
        isQuarantined: false,
      }),
    /R7/,
  );
});

test("a long log is applied in portions, and a config entry ends a portion", () => {
  const configuration = members([a, b]);
  const change: Entry = {
    ...entry(1500, 1),
    type: "config",
    payload: encodeConfiguration(configuration),
  };
  const entries = Array.from({ length: 1600 }, (_, position) => entry(position + 1, 1));
  entries[1499] = change;
  const raft = new Raft(options, {
    hardState: { term: Term(1), vote: null, commit: LogIndex(1600) },
    compactedIndex: LogIndex(0),
    compactedTerm: Term(0),
    entries,
    appliedIndex: LogIndex(0),
    configuration: members([a]),
    isQuarantined: false,
  });
  const portions: number[] = [];
  while (raft.hasReady) {
    const before = raft.configuration.voters.length;
    portions.push(raft.ready().committed.length);
    assert.equal(raft.configuration.voters.length, raft.appliedIndex >= 1500 ? 2 : before);
  }
  assert.deepEqual(portions, [1024, 476, 100]);
});

test("applied entries are committed, even if the hard state has a lower commit index", () => {
  const raft = new Raft(options, {
    hardState: { term: Term(1), vote: null, commit: LogIndex(1) },
    compactedIndex: LogIndex(0),
    compactedTerm: Term(0),
    entries: [entry(1, 1), entry(2, 1)],
    appliedIndex: LogIndex(2),
    configuration: members([a]),
    isQuarantined: false,
  });
  assert.equal(raft.commitIndex, 2);
  assert.equal(raft.hasReady, false);
});

test("a host whose disk is busy gets everything but the write, and the write complete later", () => {
  const raft = leading();
  raft.propose([nothing]);
  assert.equal(raft.ready(false).write, null);
  assert.equal(raft.ready(true).write?.entries.length, 1);
});

test("the getters agree with the status", () => {
  const raft = leading();
  const status = raft.status();
  assert.deepEqual(
    [raft.id, raft.term, raft.role, raft.leader, raft.commitIndex, raft.appliedIndex],
    [status.id, status.term, status.role, status.leader, status.commitIndex, status.appliedIndex],
  );
  assert.deepEqual(
    [raft.lastIndex, raft.persistedIndex, raft.compactedIndex, raft.isQuiesced, raft.isQuarantined],
    [1, 1, 0, false, false],
  );
  assert.equal(raft.configuration, status.configuration);
  assert.equal(raft.entriesBetween(LogIndex(1), LogIndex(5)).length, 1);
});

test("compacting twice does nothing, and compacting entries that are not applied throws", () => {
  const raft = leading();
  raft.compact(LogIndex(0));
  assert.throws(() => raft.compact(LogIndex(1)), /R8/);
});

test("advance() without a write, tick(0) and an empty proposal throw", () => {
  const raft = leading();
  assert.throws(() => raft.advance(), /advance/);
  assert.throws(() => raft.tick(0), /elapsedTicks/);
  assert.throws(() => raft.propose([]), /payload/);
});

describe("the payload of a config entry", () => {
  const joint: Configuration = {
    voters: [a, b],
    votersOutgoing: [a, c],
    learners: [NodeId("d")],
    learnersNext: [c],
    autoLeave: true,
  };
  const encode = (value: unknown): Uint8Array => new TextEncoder().encode(JSON.stringify(value));

  test("contains the whole configuration", () => {
    assert.deepEqual(decodeConfiguration(encodeConfiguration(joint)), joint);
  });

  const broken: readonly (readonly [string, Uint8Array])[] = [
    ["no JSON", nothing],
    ["no UTF-8", new Uint8Array([0xff, 0xfe])],
    ["no object", encode(7)],
    ["null", encode(null)],
    ["without voters", encode({ ...joint, voters: [] })],
    ["with a field missing", encode({ ...joint, learners: undefined })],
    ["with ids that are no strings", encode({ ...joint, learners: [7] })],
    ["with malformed ids", encode({ ...joint, learners: ["a b"] })],
    ["not sorted", encode({ ...joint, voters: ["b", "a"] })],
    ["with repeats", encode({ ...joint, voters: ["a", "a"] })],
    ["with a flag that is none", encode({ ...joint, autoLeave: 1 })],
  ];
  for (const [what, payload] of broken) {
    test(`is refused when it is ${what}`, () => {
      assert.equal(decodeConfiguration(payload), null);
    });
  }
});

test("a snapshot is incoming from its acceptance until the write that installs it begins", () => {
  const raft = open(members([a, b, c]), [], 2);
  assert.equal(raft.incomingSnapshotIndex, null);
  const offer = (index: number, term: number): void => {
    const snapshot = { index: LogIndex(index), term: Term(1), configuration: members([a, b, c]) };
    raft.step({ type: "InstallSnapshot", from: b, to: a, term: Term(term), snapshot });
  };
  offer(450, 2);
  assert.equal(raft.incomingSnapshotIndex, 450);
  offer(440, 2);
  assert.equal(raft.incomingSnapshotIndex, 450);
  offer(472, 1);
  assert.equal(raft.incomingSnapshotIndex, 450);
  offer(460, 2);
  assert.equal(raft.incomingSnapshotIndex, 460);
  write(raft);
  assert.equal(raft.incomingSnapshotIndex, null);
  assert.equal(raft.commitIndex, 460);
});

test("after a voter reports a lost log, only answers to later heartbeats count as new", () => {
  const raft = leading();
  const toLeader = { to: a, term: Term(1) };
  const reportLoss = (): void =>
    raft.step({
      type: "AppendEntriesResponse",
      from: c,
      ...toLeader,
      result: { type: "quarantined" },
    });
  const answer = (round: number): boolean | undefined => {
    raft.step({ type: "HeartbeatResponse", from: b, ...toLeader, round });
    return raft.status().progress.get(b)?.hasAnsweredSinceLoss;
  };
  raft.tick(1);
  assert.equal(answer(1), true);
  reportLoss();
  assert.equal(answer(1), false);
  raft.tick(1);
  reportLoss();
  assert.equal(answer(2), true, "a repeated report is no new loss");
});

test("a forced restart commits the whole log, and a replica of the old era asks for a snapshot", () => {
  const forced = open(members([a, b, c]), [entry(1, 1)], 1);
  const term = nextEra(forced.term);
  forced.force(term, nothing);
  forced.ready();
  assert.equal(forced.groupCommitIndex, 3);
  assert.deepEqual(forced.configuration.voters, [a]);

  const old = open(members([a, b, c]), [entry(1, 1)], 1);
  old.askForSnapshot({ type: "TimeoutNow", from: b, to: a, term });
  const result = { type: "quarantined" };
  const answer = { type: "AppendEntriesResponse", from: a, to: b, term, result };
  assert.deepEqual(old.ready().messages, [answer]);
  assert.deepEqual([old.term, old.lastIndex, old.isInstalling], [1, 1, false]);
  old.forgetLog();
  assert.deepEqual([old.isQuarantined, old.lastIndex], [true, 0]);
});

test("a follower does not commit its own entries behind those that a message has compared", () => {
  const raft = open(members([a, b, c]), [entry(1, 1), entry(2, 1), entry(3, 1)], 1);
  raft.step({
    type: "AppendEntries",
    from: b,
    to: a,
    term: Term(2),
    prevIndex: LogIndex(1),
    prevTerm: Term(1),
    entries: [entry(2, 1)],
    commit: LogIndex(3),
  });
  assert.equal(raft.status().commitIndex, 2);
});

const fromB = { from: b, to: a, term: Term(1) } as const;
const three = members([a, b, c]);

function heartbeat(commit = 0, ahead = 0): Heartbeat {
  return { ...fromB, type: "Heartbeat", commit: LogIndex(commit), ahead, round: 1, quiesce: false };
}

function snapshotAt(index: number, configuration = three): Message {
  const snapshot = { index: LogIndex(index), term: Term(1), configuration };
  return { ...fromB, type: "InstallSnapshot", snapshot };
}

function acceptedBy(from: NodeId, index: number): Message {
  const result = { type: "accepted", matchIndex: LogIndex(index) } as const;
  return { ...fromB, from, type: "AppendEntriesResponse", result };
}

function answered(round: number): Message {
  return { ...fromB, type: "HeartbeatResponse", round };
}

function feed(raft: Raft, ...messages: readonly Message[]): readonly Message[] {
  return messages.flatMap((message) => {
    raft.step(message);
    return write(raft);
  });
}

function pass(raft: Raft, ticks: number): void {
  for (let tick = 0; tick < ticks; tick++) {
    raft.tick(1);
  }
}

describe("a vote in a term that the voter has already stored", () => {
  const request = {
    ...fromB,
    type: "RequestVote",
    from: c,
    lastIndex: LogIndex(0),
    lastTerm: Term(0),
    isTransfer: true,
  } as const;
  const grants = (raft: Raft, message: Message): boolean =>
    feed(raft, message).some((answer) => "granted" in answer && answer.granted);

  test("is synced before it is sent", () => {
    const raft = open(three, [], 1);
    raft.step(request);
    const { messages, write: written } = raft.ready();
    assert.deepEqual(messages, []);
    assert.deepEqual(written?.hardState, { term: 1, vote: c, commit: 0 });
    assert.equal(written.mustSync, true);
    assert.deepEqual(written.messages, [
      { type: "RequestVoteResponse", from: a, to: c, term: 1, granted: true },
    ]);
  });

  test("is refused for an election timeout after a restart, because a lease may rely on it", () => {
    const raft = open(three, [], 1);
    raft.setElectionPriority(1000);
    pass(raft, options.electionTicks - 1);
    raft.campaign();
    assert.equal(raft.role, "follower");
    assert.equal(grants(raft, { ...request, isTransfer: false }), false);
    pass(raft, 1);
    assert.equal(grants(raft, { ...request, isTransfer: false }), true);
  });

  test("is refused by a replica that knows the leader of the term", () => {
    const raft = open(three, [], 1);
    feed(raft, heartbeat());
    assert.equal(grants(raft, request), false);
  });

  test("is refused in quarantine, as is a pre-vote", () => {
    assert.equal(grants(open(three, [], 1, true), request), false);
    const preVote = { ...request, type: "RequestPreVote" } as const;
    assert.equal(grants(open(three), preVote), true);
    assert.equal(grants(open(three, [], 0, true), preVote), false);
  });

  test("counts as given to the leader whose snapshot ends a quarantine", () => {
    const raft = open(three, [], 1, true);
    const asLearner = members([b, c], [a]);
    feed(raft, snapshotAt(0, asLearner));
    assert.equal(raft.isQuarantined, true);
    const other = open(three, [], 1, true);
    other.step(snapshotAt(5, asLearner));
    assert.equal(other.ready().write?.hardState?.vote, b);
  });
});

describe("a write under way", () => {
  const first = append([entry(1, 1), entry(2, 1)]);
  const overwrite = append([entry(2, 2)], { index: 1, term: 1 }, 2);

  test("holds back the answer to a second copy of its entries", () => {
    const raft = open(three);
    raft.step(first);
    raft.ready();
    raft.step(first);
    assert.deepEqual(raft.ready().messages, []);
  });

  test("does not make an entry durable that has replaced one of its own", () => {
    const raft = open(three);
    raft.step(first);
    raft.ready();
    raft.step(overwrite);
    assert.equal(raft.persistedIndex, 0);
    raft.advance();
    assert.equal(raft.persistedIndex, 1);
  });

  test("has the unwritten entries before one that was replaced", () => {
    const raft = open(three);
    raft.step(first);
    raft.step(overwrite);
    assert.deepEqual(raft.ready().write?.entries, [entry(1, 1), entry(2, 2)]);
  });

  test("does not count as the candidate's own vote in a later term", () => {
    const raft = open(three);
    raft.step(first);
    raft.ready();
    raft.step({ ...fromB, type: "TimeoutNow" });
    raft.advance();
    raft.step({ ...fromB, type: "RequestVoteResponse", term: Term(2), granted: true });
    assert.equal(raft.role, "candidate");
    write(raft);
    assert.equal(raft.role, "leader");
  });
});

test("a replica that has accepted a snapshot neither commits, applies nor campaigns", () => {
  const commit = LogIndex(2);
  const messages: readonly Message[] = [
    heartbeat(2),
    { ...fromB, type: "CommitNotice", commit },
    { ...fromB, type: "RequestPreVoteResponse", granted: false, commit, commitTerm: Term(1) },
    { ...append([], { index: 2, term: 1 }), commit },
    { ...fromB, type: "TimeoutNow" },
  ];
  for (const message of messages) {
    const raft = open(three, [entry(1, 1), entry(2, 1)], 1);
    raft.step(heartbeat(1));
    raft.step(snapshotAt(5));
    raft.step(message);
    assert.deepEqual([raft.commitIndex, raft.role], [1, "follower"], message.type);
    assert.deepEqual(raft.ready().committed, []);
  }
});

test("a follower knows the highest commit index that was reported, and commits what it has", () => {
  const raft = open(three, [entry(1, 1)], 1);
  const known = (message: Message): readonly number[] => {
    feed(raft, message);
    return [raft.commitIndex, raft.groupCommitIndex];
  };
  assert.deepEqual(known(heartbeat(0, 4)), [0, 4]);
  assert.deepEqual(known({ ...fromB, type: "CommitNotice", commit: LogIndex(3) }), [1, 4]);
  assert.deepEqual(known(heartbeat(2)), [1, 4]);
  assert.deepEqual(known({ ...append([], { index: 6, term: 1 }), commit: LogIndex(7) }), [1, 7]);
});

test("a forwarded read fails after an election timeout, although the leader is heard", () => {
  const raft = open(three);
  feed(raft, heartbeat());
  raft.readIndex(7);
  pass(raft, options.electionTicks - 1);
  raft.step(heartbeat());
  assert.deepEqual(raft.ready().reads, []);
  pass(raft, 1);
  assert.deepEqual(raft.ready().reads, [{ context: 7, index: null }]);
});

test("two ticks at once count as two, and more as a pause of one tick", () => {
  const raft = open(three, [], 1);
  raft.tick(2);
  raft.tick(3);
  assert.equal(raft.ticksWithoutLeader, 3);
});

describe("a lease", () => {
  function withLease(): Raft {
    const raft = leading();
    raft.leaseRead(0);
    pass(raft, 1);
    feed(raft, answered(1));
    assert.equal(raft.leaseRead(0), null, "the first entry of the term is not committed");
    feed(raft, acceptedBy(b, 1));
    assert.equal(raft.leaseRead(0), 1);
    return raft;
  }

  test("begins with a commit in the leader's term, and ends when a transfer begins", () => {
    const raft = withLease();
    assert.equal(raft.transferLeader(c), true);
    assert.equal(raft.leaseRead(0), null);
  });

  test("does not outlast a pause of the process", () => {
    const raft = withLease();
    raft.tick(options.electionTicks);
    assert.equal(raft.leaseRead(0), null);
  });

  test("does not outlast a time in which the group was quiesced", () => {
    const raft = withLease();
    feed(raft, acceptedBy(c, 1));
    assert.equal(raft.quiesce(), true);
    raft.wake();
    assert.equal(raft.leaseRead(0), null);
  });

  test("does not begin with the answer to a round that has not started", () => {
    const raft = leading();
    raft.leaseRead(0);
    feed(raft, acceptedBy(b, 1), answered(1));
    pass(raft, 1);
    assert.equal(raft.leaseRead(0), null);
  });

  test("does not begin with a round that has not announced it", () => {
    const raft = leading();
    pass(raft, 1);
    feed(raft, acceptedBy(b, 1), answered(1));
    assert.equal(raft.leaseRead(0), null);
    pass(raft, 1);
    feed(raft, answered(2));
    assert.equal(raft.leaseRead(0), 1);
  });
});

describe("a group stays awake", () => {
  test("for an absent voter, and for a learner that lags unless it is absent", () => {
    const d = NodeId("d");
    const raft = leading(members([a, b, c], [d]));
    feed(raft, acceptedBy(b, 1));
    assert.equal(
      raft.quiesce(() => true),
      false,
    );
    feed(raft, acceptedBy(c, 1));
    assert.equal(raft.quiesce(), false);
    assert.equal(
      raft.quiesce((id) => id === d),
      true,
    );
  });

  test("until its entries are applied and its reads are answered", () => {
    const raft = leading();
    raft.step(acceptedBy(b, 1));
    raft.step(acceptedBy(c, 1));
    assert.equal(raft.quiesce(), false);
    raft.readIndex(7);
    write(raft);
    assert.equal(raft.quiesce(), false);
    feed(raft, answered(1));
    assert.equal(raft.quiesce(), true);
  });

  test("on a follower that lacks committed entries, which its leader does not hear", () => {
    const raft = open(three, [entry(1, 1)], 1);
    feed(raft, { ...heartbeat(1, 1), quiesce: true });
    assert.equal(raft.isQuiesced, false);
    feed(raft, { ...heartbeat(1), quiesce: true });
    assert.equal(raft.isQuiesced, true);
  });

  test("on a follower whose last entry is of an earlier term", () => {
    const raft = open(three, [entry(1, 1)], 2);
    feed(raft, { ...heartbeat(1), term: Term(2), quiesce: true });
    assert.equal(raft.isQuiesced, false);
  });
});

test("a quiesced leader wakes for a transfer and for a change of members", () => {
  for (const act of [
    (raft: Raft) => raft.transferLeader(b),
    (raft: Raft) => raft.proposeConfChange({ voters: [a, b], learners: [c] }),
  ]) {
    const raft = leading();
    feed(raft, acceptedBy(b, 1), acceptedBy(c, 1));
    assert.equal(raft.quiesce(), true);
    act(raft);
    assert.equal(raft.isQuiesced, false);
  }
});

test("a learner becomes a voter only if it lacks at most 1024 entries", () => {
  for (const [lag, type] of [
    [1024, "accepted"],
    [1025, "refused"],
  ] as const) {
    const raft = leading(members([a, b], [c]));
    feed(raft, acceptedBy(b, 1), acceptedBy(c, 1));
    raft.propose(Array.from({ length: lag }, () => nothing));
    assert.equal(raft.proposeConfChange({ voters: [a, b, c], learners: [] }).type, type);
  }
});
