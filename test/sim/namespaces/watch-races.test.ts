import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import type { Call } from "../../../server/keyspace/call.ts";
import type { WatchMessage } from "../../../server/keyspace/namespace-service.ts";
import type { Follower } from "../../../server/keyspace/namespaces/feed.ts";
import { NamespaceRights } from "../../../server/keyspace/namespaces/rights.ts";
import { Watches, type WatchesOptions } from "../../../server/keyspace/namespaces/watches.ts";
import { everything } from "./requests.ts";

const wants = { wantPrevious: false, wantsPuts: true, wantsDeletions: true, wantsProgress: false };
const none = { events: [], keys: [], sortedKeys: [] };
const nothing = () => null;

/** Opens a stream on a shard without events, whose revision and feed the test controls. */
function open(state: { revision: number }, onJoin: (follower: Follower) => void) {
  const ask = () => {
    const next = { revision: state.revision + 1, sub: 0 };
    return Promise.resolve({ revision: state.revision, compacted: -1, events: [], next });
  };
  const options = {
    shard: { ask, pause: () => Promise.resolve() },
    feed: { join: (follower: Follower) => (onJoin(follower), true), leave: nothing },
    rights: new NamespaceRights("n"),
    passes: { begin: () => ({ lost: new AbortController().signal, end: nothing }) },
    begin: () => Promise.resolve(state.revision),
    clock: () => 0,
    timers: { after: () => ({ cancel: nothing }) },
  } as unknown as WatchesOptions;
  const part = () => ({ hold: nothing, release: nothing });
  const call = {
    becomeWatcher: nothing,
    nextSlice: nothing,
    hold: nothing,
    part,
  } as unknown as Call;
  const progress: number[] = [];
  const send = ({ type, revision }: WatchMessage) => {
    progress.push(...(type === "progress" ? [revision] : []));
    return null;
  };
  const watches = new Watches(options, { send, fail: (error) => assert.ifError(error) }, call);
  const add = async (id: bigint) => {
    await watches.add(id, { ...everything, ...wants, startRevision: 0 });
    await setImmediate();
  };
  return { watches, add, progress };
}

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
    followers[0]?.take({ revision, compacted: -1, ...none, next: revision + 1 });
    await setImmediate();
  }
  assert.deepEqual(progress, [7]);
});
