import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";
import type { Call } from "../../../server/keyspace/call.ts";
import type { WatchMessage } from "../../../server/keyspace/namespace-service.ts";
import { Feed, type Follower } from "../../../server/keyspace/namespaces/feed.ts";
import type { NamespaceShard } from "../../../server/keyspace/namespaces/namespace-shard.ts";
import { NamespaceRights } from "../../../server/keyspace/namespaces/rights.ts";
import { Watches, type WatchesOptions } from "../../../server/keyspace/namespaces/watches.ts";
import { encodeCommandEnvelope } from "../../../storage/commands/command-codec.ts";
import type { NamespaceQuery } from "../../../storage/namespace/messages.ts";
import { NamespaceHarness, put } from "../../storage/namespace/harness.ts";
import { everything } from "./requests.ts";

const wants = { wantPrevious: true, wantsPuts: true, wantsDeletions: true, wantsProgress: false };
const none = { compacted: -1, oldest: 0, events: [], keys: [], sortedKeys: [] };
const nothing = () => null;

/** Opens a stream of watches that has only these parts of a node. */
function streamOn(parts: object, receive: (message: WatchMessage) => void): Watches {
  const options = {
    rights: new NamespaceRights("n"),
    passes: { begin: () => ({ lost: new AbortController().signal, end: nothing }) },
    clock: () => 0,
    timers: { after: () => ({ cancel: nothing }) },
    ...parts,
  } as unknown as WatchesOptions;
  const part = () => ({ hold: nothing, release: nothing });
  const call = {
    becomeWatcher: nothing,
    nextSlice: nothing,
    hold: nothing,
    part,
  } as unknown as Call;
  const send = (message: WatchMessage) => (receive(message), null);
  return new Watches(options, { send, fail: (error) => assert.ifError(error) }, call);
}

/** Opens a stream on a shard without events, whose revision and feed the test controls. */
function open(state: { revision: number }, onJoin: (follower: Follower) => void) {
  const ask = () => {
    const next = { revision: state.revision + 1, sub: 0 };
    return Promise.resolve({ ...none, revision: state.revision, next });
  };
  const parts = {
    shard: { ask, pause: () => Promise.resolve() },
    feed: { join: (follower: Follower) => (onJoin(follower), true), leave: nothing },
    begin: () => Promise.resolve({ revision: state.revision, compacted: -1 }),
  };
  const progress: number[] = [];
  const watches = streamOn(parts, ({ type, revision }) => {
    progress.push(...(type === "progress" ? [revision] : []));
  });
  const add = async (id: bigint) => {
    await watches.add(id, { ...everything, ...wants, startRevision: 0 });
    await setImmediate();
  };
  return { watches, add, progress };
}

/** Opens a stream on a real state machine. `told` resolves to the messages since its last call. */
async function openOnMachine(context: TestContext) {
  const harness = await NamespaceHarness.create();
  const ask = (query: NamespaceQuery) => Promise.resolve(harness.machine.query(query));
  const shard = { ask, pause: () => setImmediate() } as unknown as NamespaceShard;
  const begin = () => Promise.resolve(harness.machine.status);
  const lines: string[] = [];
  const watches = streamOn({ shard, feed: new Feed(shard, () => 0), begin }, (message) => {
    const events = message.type === "events" ? message.events : [];
    const changes = events.map((it) => `${it.previous?.modRevision}>${it.current.modRevision}`);
    const number = message.type === "compacted" ? message.compacted : message.revision;
    lines.push(`${message.id} ${message.type} ${changes.join() || number}`);
  });
  context.after(() => watches.close());
  const add = (id: bigint, startRevision: number) =>
    watches.add(id, { ...everything, ...wants, startRevision });
  const told = async () => {
    for (let turn = 0; turn < 20; turn++) {
      await setImmediate();
    }
    return lines.splice(0);
  };
  return { harness, watches, add, told };
}

test("the end of a watch of the future has the present revision", async (context) => {
  const { harness, watches, add, told } = await openOnMachine(context);
  await add(1n, 100);
  harness.run(put("a"));
  assert.deepEqual(await told(), ["1 created 1"]);
  watches.cancel(1n);
  await add(2n, 1);
  watches.cancel(2n);
  assert.deepEqual(await told(), ["1 cancelled 2", "2 created 2", "2 cancelled 2"]);
});

test("a compaction right behind its writes passes only the watches that come later", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  await add(1n, 0);
  assert.deepEqual(await told(), ["1 created 1"]);
  await add(2n, 0);
  ["x", "y", "z"].forEach((value) => harness.run(put("a", value)));
  harness.send({ type: "compact", revision: 4 });
  await add(3n, 3);
  await add(4n, 4);
  assert.deepEqual((await told()).sort(), [
    "1 events undefined>2,2>3,3>4",
    "2 created 1",
    "2 events undefined>2,2>3,3>4",
    "3 compacted 4",
    "3 created 4",
    "4 created 4",
    "4 events undefined>4",
  ]);
});

test("a sweep or a recovery ends the watches that it has passed", async (context) => {
  const { harness, add, told } = await openOnMachine(context);
  await add(1n, 0);
  ["x", "y"].forEach((value) => harness.run(put("a", value)));
  harness.send({ type: "compact", revision: 3 });
  harness.lead(1500);
  await add(2n, 0);
  await add(3n, 50);
  assert.deepEqual(await told(), ["1 created 1", "2 created 3", "3 created 3", "1 compacted 3"]);
  const command = { type: "revive" } as const;
  harness.apply([encodeCommandEnvelope({ level: 3, request: null, idempotency: null, command })]);
  assert.deepEqual(await told(), ["2 compacted 1000000003", "3 compacted 1000000003"]);
});

test("a watch that the feed drops just after it has joined goes on", async () => {
  let joins = 0;
  const { add } = open({ revision: 5 }, (follower) => {
    if (++joins === 1) {
      queueMicrotask(() => follower.drop());
    }
  });
  await add(1n);
  assert.equal(joins, 2);
});

test("an old request for progress gets no revision below the creation of a later watch", async () => {
  const state = { revision: 5 };
  const followers: Follower[] = [];
  const { watches, add, progress } = open(state, (follower) => followers.push(follower));
  await add(1n);
  state.revision = 6;
  watches.requestProgress();
  await setImmediate();
  state.revision = 7;
  await add(2n);
  for (const revision of [6, 7]) {
    followers[0]?.take({ revision, ...none, next: revision + 1 });
    await setImmediate();
  }
  assert.deepEqual(progress, [7]);
});
