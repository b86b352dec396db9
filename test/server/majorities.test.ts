import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { Majorities } from "../../server/routing/majorities.ts";
import { n1, n2, n3 } from "./lone-groups.ts";

const shard = ShardId(1);

/** Returns the majorities as n1 sees them, and functions that change what n1 sees. */
function setUp() {
  let nowMs = 0;
  let reachable = [n2, n3];
  const planned: { readonly atMs: number; readonly run: () => void }[] = [];
  const majorities = new Majorities({
    nodeId: n1,
    groupOf: () => null,
    haltOf: () => null,
    isReachable: (peer) => reachable.includes(peer),
    isDiskLow: () => false,
    isDiskHanging: () => false,
    clock: () => nowMs,
    timers: {
      after: (delayMs, run) => {
        planned.push({ atMs: nowMs + delayMs, run });
        return { cancel: () => {} };
      },
    },
  });
  majorities.follow(new Map([[shard, [n1, n2, n3]]]));
  const tickAfter = (ms: number): void => {
    nowMs += ms;
    majorities.tick();
    const due = planned.filter(({ atMs }) => atMs <= nowMs);
    planned.splice(0, Infinity, ...planned.filter((each) => !due.includes(each)));
    due.forEach(({ run }) => run());
  };
  const pass = (ms: number): void => {
    for (let passed = 0; passed < ms; passed += 50) {
      tickAfter(50);
    }
  };
  const reach = (...peers: typeof reachable): void => void (reachable = peers);
  return { majorities, pass, tickAfter, reach };
}

test("a shard has lost its majority when most of its nodes have been away for half a second", () => {
  const { majorities, pass, reach } = setUp();
  pass(1000);
  reach();
  pass(450);
  assert.deepEqual(majorities.missing(shard), []);
  pass(100);
  assert.deepEqual(majorities.missing(shard), [n2, n3]);
  reach(n3);
  assert.deepEqual(majorities.missing(shard), []);
});

test("a node that was paused connects again before it reports others as missing", () => {
  const { majorities, pass, tickAfter, reach } = setUp();
  pass(1000);
  tickAfter(10_000);
  // The other nodes have closed their connections during the pause.
  reach();
  pass(3000);
  assert.deepEqual(majorities.missing(shard), []);
  pass(3000);
  assert.deepEqual(majorities.missing(shard), [n2, n3]);
  tickAfter(10_000);
  assert.deepEqual(majorities.missing(shard), [n2, n3]);
});

test("a request waits until its deadline, or 250 ms if its shard has no majority", () => {
  const { majorities, pass, reach } = setUp();
  const ended: string[] = [];
  const wait = (name: string, timeoutMs: number) =>
    majorities.limit(shard, timeoutMs, () => ended.push(name));
  pass(1000);
  wait("short", 100);
  wait("answered", 100).cancel();
  wait("long", 2000);
  pass(50);
  assert.deepEqual(ended, []);
  pass(100);
  assert.deepEqual(ended, ["short"]);
  reach();
  pass(600);
  assert.deepEqual(ended, ["short", "long"]);
  // Another node can still say that nothing was done.
  wait("hopeless", 2000);
  pass(200);
  assert.deepEqual(ended, ["short", "long"]);
  pass(100);
  assert.deepEqual(ended, ["short", "long", "hopeless"]);
});
