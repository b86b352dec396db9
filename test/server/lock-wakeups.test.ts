import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { Revision, ShardId } from "../../cluster/types.ts";
import type { Command } from "../../storage/commands/commands.ts";
import { settlesAtOnce } from "../support/settled.ts";
import { bytes, make } from "../support/shard-harness.ts";
import { type WatchNode, WatchNodes } from "./watch-nodes.ts";

const shard = ShardId(1);

/** Returns three nodes. The first two have a replica of the shard, the third has none. */
async function nodes(context: TestContext): Promise<WatchNodes> {
  const all = await WatchNodes.create({
    nodes: 3,
    shards: 1,
    holders: () => [0, 1],
    waitMsMax: 60_000,
  });
  context.after(() => all.stop());
  return all;
}

function run(all: WatchNodes, ...commands: readonly Command[]): void {
  all.commit(shard, commands);
  all.applyAll();
}

const release = (owner: string): Command => ({
  type: "lock_release",
  lock: bytes("l"),
  owner,
  token: null,
});

/**
 * Starts to wait until the lock passes to `owner`. `asked` is the revision of the owner's
 * `lock_acquire`.
 */
function wait(
  context: TestContext,
  node: WatchNode,
  owner: string,
  asked: number,
): { readonly over: Promise<void>; readonly abort: () => void } {
  const connection = new AbortController();
  context.after(() => connection.abort());
  const place = { lock: bytes("l"), owner, asked: Revision(asked) };
  const over = node.service.wakeups.wait(place, 50_000, connection.signal);
  return { over, abort: () => connection.abort() };
}

describe("A request that waits for a lock", () => {
  for (const [at, where] of [
    [0, "on this node"],
    [2, "on another node"],
  ] as const) {
    test(`is woken by a replica ${where} only when it has got the lock`, async (t) => {
      const all = await nodes(t);
      run(all, make.acquire("l", "a"), make.acquire("l", "b"), make.acquire("l", "c"));
      const b = wait(t, all.node(at), "b", 2);
      const c = wait(t, all.node(at), "c", 3);
      run(all, make.acquire("other", "a"), make.put("k", "v"), make.acquire("l", "d"));
      assert.equal(await settlesAtOnce(b.over), false);
      run(all, release("a"));
      assert.ok(await settlesAtOnce(b.over));
      assert.equal(await settlesAtOnce(c.over), false);
      run(all, release("b"));
      assert.ok(await settlesAtOnce(c.over));
    });

    test(`is woken at once by a replica ${where} if it got the lock before it began to wait`, async (t) => {
      const all = await nodes(t);
      run(all, make.acquire("l", "a"), make.acquire("l", "b"), release("a"));
      assert.ok(await settlesAtOnce(wait(t, all.node(at), "b", 2).over));
    });

    test(`is woken by a replica ${where} when it has lost its place`, async (t) => {
      const all = await nodes(t);
      run(all, make.acquire("l", "a"), make.acquire("l", "b"));
      const b = wait(t, all.node(at), "b", 2);
      assert.equal(await settlesAtOnce(b.over), false);
      run(all, release("b"));
      assert.ok(await settlesAtOnce(b.over));
    });
  }

  test("is not woken because its owner held the lock earlier", async (t) => {
    const all = await nodes(t);
    run(all, make.acquire("l", "a"));
    // This entry is committed, but the replica has not applied it yet. In the state of the replica,
    // the owner `a` still holds the lock. In the log, `a` has already released the lock and now
    // waits behind `b`.
    all.commit(shard, [release("a"), make.acquire("l", "b"), make.acquire("l", "a")]);
    const a = wait(t, all.node(0), "a", 4);
    assert.equal(await settlesAtOnce(a.over), false);
    all.applyAll();
    run(all, release("b"));
    assert.ok(await settlesAtOnce(a.over));
  });

  test("is woken if it has got the lock in a snapshot that replaced the state", async (t) => {
    const all = await nodes(t);
    run(all, make.acquire("l", "a"), make.acquire("l", "b"));
    const b = wait(t, all.node(0), "b", 2);
    all.commit(shard, [release("a")]);
    all.node(1).apply();
    assert.equal(await settlesAtOnce(b.over), false);
    await all.node(0).installSnapshotOf(all.node(1), shard);
    assert.ok(await settlesAtOnce(b.over));
  });

  test("ends at once when its client disconnects or the node stops", async (t) => {
    const all = await nodes(t);
    run(all, make.acquire("l", "a"), make.acquire("l", "b"), make.acquire("l", "c"));
    const [here, there] = [wait(t, all.node(0), "b", 2), wait(t, all.node(2), "c", 3)];
    await turn();
    here.abort();
    there.abort();
    assert.ok(await settlesAtOnce(Promise.all([here.over, there.over])));
    assert.equal(all.node(1).service.pollCount + all.node(0).service.pollCount, 1);
    all.stop();
    await turn();
    assert.equal(all.node(1).service.pollCount + all.node(0).service.pollCount, 0);
  });
});
