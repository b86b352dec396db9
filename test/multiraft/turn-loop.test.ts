import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as turnOfLoop } from "node:timers/promises";
import type { LeaderLoad } from "../../cluster/multiraft/interfaces/load.ts";
import type { ProposalOutcome } from "../../cluster/multiraft/replica/proposals.ts";
import { ShardId } from "../../cluster/types.ts";
import { encodeCommandEnvelope } from "../../storage/commands/command-codec.ts";
import { MemoryDatabase } from "../storage/memory-database.ts";
import { recordKind } from "../../storage/disk/keys.ts";
import { make, plain } from "../support/shard-harness.ts";
import { LoneGroups, n1, n2, votersOf } from "../server/lone-groups.ts";

const shard = ShardId(1);

function forwardRead(lone: LoneGroups, id: number): void {
  const call = { shard, kind: "read", epoch: 1, timeoutMs: 1000, trace: "", client: "" } as const;
  lone.groups.multiRaft.forwarding.request(n2, { id, ...call, payload: new Uint8Array(0) });
}

/**
 * Sends one request to n2 in each iteration of the event loop, until a turn sends a frame. Returns
 * the number of requests in that frame.
 */
async function requestsOfFrame(requestsMax: number, lookMs = 0): Promise<number> {
  const lone = await LoneGroups.open(shard, votersOf(n1));
  let requests = 0;
  for (let looks = 0; looks < 100 && lone.sent.length === 0; looks++) {
    if (requests < requestsMax) {
      requests += 1;
      forwardRead(lone, requests);
    }
    lone.nowMs += lookMs;
    lone.step();
  }
  return lone.sent[0]?.frame.requests.length ?? 0;
}

test("a turn starts when an iteration of the event loop brings no new input", async () => {
  assert.equal(await requestsOfFrame(1), 1);
  assert.equal(await requestsOfFrame(5), 5);
});

test("a turn starts after ten iterations at the latest, even if there is always new input", async () => {
  assert.equal(await requestsOfFrame(Infinity), 11);
});

test("a turn starts after 10 ms at the latest, even if iterations are slow", async () => {
  assert.equal(await requestsOfFrame(Infinity, 4), 3);
  assert.equal(await requestsOfFrame(Infinity, 17), 1);
});

const command = encodeCommandEnvelope(plain(make.put("k", "v")));
/** Weight of a command that uses all the room of a turn. */
const heavy = 2 * 1024 * 1024;

/** Returns the groups of a node that is the only member of these shards and leads them. */
async function leaderOf(...shards: readonly ShardId[]): Promise<LoneGroups> {
  const configuration = votersOf(n1);
  const lone = await LoneGroups.open(shard, configuration);
  const { multiRaft } = lone.groups;
  shards.forEach((each) =>
    multiRaft.hosted.create({ shard: each, configuration, isQuarantined: false }),
  );
  while (!shards.every((each) => multiRaft.replica(each)?.raft.isLeader)) {
    await lone.tick(1);
  }
  return lone;
}

const saturated: LeaderLoad = { eventLoop: 0.9, idleProcessors: 0, leaderships: 1 };

/**
 * Makes a leader begin a write and then receive a request for n2. Calls `check` while the write is
 * in flight.
 */
async function duringWrite(load: LeaderLoad, check: (lone: LoneGroups) => void) {
  const lone = await leaderOf(shard);
  lone.load = load;
  let isLogged = false;
  const onLogged = (): void => {
    isLogged = true;
    // Input that arrives during a turn schedules the next turn before the write begins.
    forwardRead(lone, 1);
  };
  lone.groups.multiRaft.propose(shard, command, () => {}, onLogged, 1);
  while (!isLogged) {
    lone.step();
  }
  lone.sent.length = 0;
  forwardRead(lone, 2);
  lone.runTurns();
  check(lone);
  return lone;
}

function sentRequests({ sent }: LoneGroups): number {
  return sent.flatMap(({ frame }) => frame.requests).length;
}

test("a request is sent during a write if a processor is idle, or if only the disk is busy", async () => {
  for (const difference of [{ idleProcessors: 1 }, { eventLoop: 0.1 }]) {
    await duringWrite({ ...saturated, ...difference }, (lone) =>
      assert.equal(sentRequests(lone), 1),
    );
  }
});

test("on a saturated machine, a request waits for the end of the write", async () => {
  const lone = await duringWrite(saturated, (writing) => assert.equal(sentRequests(writing), 0));
  await turnOfLoop();
  await lone.settle();
  assert.equal(sentRequests(lone), 1);
});

test("a node that stops sends what has waited for a write", async () => {
  const lone = await duringWrite(saturated, ({ groups }) => void groups.multiRaft.stop());
  assert.equal(sentRequests(lone), 1);
});

test("a request waits for a slow write only until a timer ends", async () => {
  await duringWrite(saturated, (lone) => {
    lone.runDelayed();
    lone.runTurns();
    assert.equal(sentRequests(lone), 1);
  });
});

test("a light command waits for one turn with heavy commands, and heavy ones for one without", async () => {
  const lone = await leaderOf(shard);
  const { multiRaft } = lone.groups;
  const logged: string[] = [];
  const propose = (name: string, weight: number, then = (): void => {}): void => {
    const onLogged = (): void => {
      logged.push(name);
      then();
    };
    multiRaft.propose(shard, command, () => {}, onLogged, weight);
  };
  ["heavy 1", "heavy 2", "heavy 3"].forEach((name) => propose(name, heavy));
  const proposeLight = (count: number): void =>
    propose(`light ${count}`, 1, () => count < 5 && proposeLight(count + 1));
  proposeLight(1);
  await lone.settle();
  assert.deepEqual(logged, [
    ...["heavy 1", "light 1", "light 2", "heavy 2", "light 3"],
    ...["light 4", "heavy 3", "light 5"],
  ]);
});

test("shards take turns with their heavy commands, although each sends the next one at once", async () => {
  const shards = [1, 2, 3].map(ShardId);
  const lone = await leaderOf(...shards);
  const logged: number[] = [];
  const proposeNext = (to: ShardId): void => {
    if (logged.length < 9) {
      const next = (): void => proposeNext(to);
      lone.groups.multiRaft.propose(to, command, next, () => logged.push(to), heavy);
    }
  };
  shards.forEach(proposeNext);
  await lone.settle();
  assert.deepEqual(logged.slice(0, 9), [1, 2, 3, 1, 2, 3, 1, 2, 3]);
});

test("shards take turns with their heavy commands, although light commands have turns between them", async () => {
  const shards = [1, 2].map(ShardId);
  const lone = await leaderOf(...shards);
  const { multiRaft } = lone.groups;
  const logged: number[] = [];
  for (const to of [...shards, ...shards, ...shards]) {
    multiRaft.propose(
      to,
      command,
      () => {},
      () => logged.push(to),
      heavy,
    );
  }
  const proposeLight = (): void => {
    if (logged.length < 6) {
      multiRaft.propose(shard, command, () => {}, proposeLight, 1);
    }
  };
  proposeLight();
  await lone.settle();
  assert.deepEqual(logged, [1, 2, 1, 2, 1, 2]);
});

test("heavy commands pause after a turn that has delayed light ones, and then continue", async () => {
  const lone = await leaderOf(shard);
  const logged: string[] = [];
  const propose = (name: string, weight: number, then = (): void => {}): void => {
    const onLogged = (): void => {
      logged.push(name);
      then();
    };
    lone.groups.multiRaft.propose(shard, command, () => {}, onLogged, weight);
  };
  propose("heavy 1", heavy, () => {
    lone.nowMs += 100;
    propose("light", 1);
  });
  propose("heavy 2", heavy);
  await lone.settle();
  await lone.wait();
  assert.deepEqual(logged, ["heavy 1", "light"]);
  lone.nowMs += 1500;
  await lone.wait();
  assert.deepEqual(logged, ["heavy 1", "light", "heavy 2"]);
});

test("a heavy command that gets no turn for seconds is refused, and never enters the log", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const events: string[] = [];
  for (const name of ["first", "second", "third"]) {
    const done = ({ type }: ProposalOutcome) => events.push(`${name} ${type}`);
    lone.groups.multiRaft.propose(shard, command, done, () => events.push(`${name} logged`), heavy);
  }
  await lone.tick(1);
  lone.nowMs += 3000;
  await lone.tick(1);
  assert.deepEqual(events, ["first logged"]);
  lone.nowMs += 2000;
  await lone.tick(1);
  assert.deepEqual(events, ["first logged", "third refused"]);
});

test("heavy commands wait while earlier ones are not committed, and light commands do not", async () => {
  const lone = await LoneGroups.open(shard, votersOf(n1, n2));
  await lone.lead(shard);
  const logged: string[] = [];
  const propose = (name: string, weight: number): void => {
    lone.groups.multiRaft.propose(
      shard,
      command,
      () => {},
      () => logged.push(name),
      weight,
    );
  };
  ["heavy 1", "heavy 2"].forEach((name) => propose(name, heavy));
  await lone.settle();
  propose("light", 1);
  await lone.tick(3);
  assert.deepEqual(logged, ["heavy 1", "light"]);
  await lone.answer([n2], 1);
  assert.deepEqual(logged, ["heavy 1", "light", "heavy 2"]);
});

test("no turn creates a replica that a failed start could not open", async (context) => {
  const database = new MemoryDatabase();
  await LoneGroups.open(shard, votersOf(n1), database);
  const lone = new LoneGroups(database, {}, database);
  const { multiRaft } = lone.groups;
  const getSync = database.getSync.bind(database);
  context.mock.method(database, "getSync", (key) => {
    if (key[0] !== recordKind.state) {
      return getSync(key);
    }
    multiRaft.hosted.create({ shard, configuration: votersOf(n1), isQuarantined: true });
    throw new Error("damaged");
  });
  await assert.rejects(multiRaft.start(), /damaged/);
  await lone.settle();
  assert.deepEqual(lone.fatal, []);
});

test("a replica that is discarded during a turn gets no further turn, tick or write", async () => {
  const other = ShardId(2);
  const lone = await leaderOf(shard, other);
  const { multiRaft } = lone.groups;
  const discarded = multiRaft.replica(other) ?? assert.fail();
  multiRaft.read(shard, () => multiRaft.hosted.discard(other));
  multiRaft.propose(other, command, () => {});
  await lone.settle();
  assert.equal(multiRaft.replica(other), null);
  const calls: string[] = [];
  discarded.raft.tick = () => void calls.push("tick");
  discarded.fill = () => void calls.push("write");
  await lone.tick(20);
  assert.deepEqual(calls, []);
});
