import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Revision } from "../../cluster/types.ts";
import type { Command, CommandResult } from "../../storage/commands/commands.ts";
import {
  lockValueBytesMax,
  type LockAcquireCommand,
  type LockView,
} from "../../storage/commands/lock-commands.ts";
import {
  lockClaimMs,
  lockQueueBytesMax,
  lockWaitersMax,
} from "../../storage/machine/locks/lock-table.ts";
import { bytes, kindsOf, make, plain, ShardHarness } from "../support/shard-harness.ts";

function view(harness: ShardHarness, lock: string): LockView {
  const result = harness.machine.query({ type: "lock", lock: bytes(lock) });
  assert.ok(!(result instanceof Promise));
  assert.ok(result.type === "lock");
  return result.lock;
}

function tokenOf(result: CommandResult): Revision {
  assert.ok(result.type === "lock_held", `not held: ${result.type}`);
  return result.token;
}

function release(lock: string, owner: string, token: Revision | null): Command {
  return { type: "lock_release", lock: bytes(lock), owner, token };
}

function keepAlive(lock: string, owner: string, token: Revision, ttlMs = 10_000): Command {
  return { type: "lock_keep_alive", lock: bytes(lock), owner, token, ttlMs };
}

function owners(harness: ShardHarness, lock: string): readonly (string | null)[] {
  const { holder, waiters } = view(harness, lock);
  return [holder?.owner ?? null, ...waiters.map((waiter) => waiter.owner)];
}

describe("a lock", () => {
  it("is held by the first client, and then by the others in the order of their requests", async () => {
    const harness = await ShardHarness.create();
    const first = tokenOf(harness.run(make.acquire("l", "a", { value: bytes("host a") })));
    const queued = harness.run(make.acquire("l", "b"));
    assert.ok(queued.type === "lock_queued");
    assert.equal(queued.position, 1);
    assert.equal(queued.holder.owner, "a");
    assert.equal(queued.holder.token, first);
    assert.equal(Buffer.from(queued.holder.value).toString(), "host a");
    const last = harness.run(make.acquire("l", "c"));
    assert.equal(last.type === "lock_queued" && last.position, 2);
    assert.deepEqual(owners(harness, "l"), ["a", "b", "c"]);
    assert.equal(harness.run(release("l", "a", first)).type, "lock_released");
    assert.deepEqual(owners(harness, "l"), ["b", "c"]);
    const second = view(harness, "l").holder?.token ?? Revision(0);
    assert.ok(second > first);
    harness.run(release("l", "b", second), release("l", "c", null));
    assert.deepEqual(owners(harness, "l"), [null]);
  });

  it("gives an owner that acquires it again a new token, unless the request has the current one", async () => {
    const harness = await ShardHarness.create();
    const first = tokenOf(harness.run(make.acquire("l", "a")));
    harness.run(make.acquire("l", "b"));
    assert.equal(tokenOf(harness.run(make.acquire("l", "a", { token: first }))), first);
    const second = tokenOf(harness.run(make.acquire("l", "a")));
    assert.ok(second > first);
    const third = tokenOf(harness.run(make.acquire("l", "a", { token: first })));
    assert.ok(third > second);
    assert.equal(harness.run(keepAlive("l", "a", second)).type, "lock_lost");
    assert.equal(harness.run(release("l", "a", second)).type, "lock_lost");
    assert.deepEqual(owners(harness, "l"), ["a", "b"]);
  });

  it("keeps the place of an owner that joins the queue again", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"), make.acquire("l", "b"), make.acquire("l", "c"));
    const again = harness.run(make.acquire("l", "b"));
    assert.equal(again.type === "lock_queued" && again.position, 1);
    assert.equal(harness.run(make.acquire("l", "b", { wait: false })).type, "lock_busy");
    assert.deepEqual(owners(harness, "l"), ["a", "b", "c"]);
  });

  it("has the value of its holder's latest request", async () => {
    const harness = await ShardHarness.create();
    const token = tokenOf(harness.run(make.acquire("l", "a", { value: bytes("old") })));
    harness.run(make.acquire("l", "a", { value: bytes("new"), token }), keepAlive("l", "a", token));
    assert.equal(String(view(harness, "l").holder?.value), "new");
    harness.run(make.acquire("l", "b", { value: bytes("next") }), release("l", "a", token));
    assert.equal(String(view(harness, "l").holder?.value), "next");
  });

  it("does not queue a client that only tries", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"), make.acquire("l", "b"));
    const busy = harness.run(make.acquire("l", "c", { wait: false }));
    assert.ok(busy.type === "lock_busy");
    assert.equal(busy.holder.owner, "a");
    assert.equal(busy.waiters, 1);
    assert.deepEqual(owners(harness, "l"), ["a", "b"]);
  });

  it("has tokens that always increase, even if its record was deleted in between", async () => {
    const harness = await ShardHarness.create();
    let last = Revision(0);
    for (let round = 0; round < 10; round++) {
      const token = tokenOf(harness.run(make.acquire("l", `owner${round}`)));
      assert.ok(token > last);
      harness.run(release("l", `owner${round}`, token));
      assert.equal(view(harness, "l").holder, null);
      last = token;
    }
  });

  it("is only renewed and released under the holder's own token", async () => {
    const harness = await ShardHarness.create();
    const token = tokenOf(harness.run(make.acquire("l", "a")));
    const wrong = Revision(token + 1);
    for (const command of [
      keepAlive("l", "a", wrong),
      keepAlive("l", "b", token),
      release("l", "a", wrong),
      release("l", "b", token),
    ]) {
      const result = harness.run(command);
      assert.ok(result.type === "lock_lost");
      assert.equal(result.holder?.owner, "a");
    }
    assert.deepEqual(harness.run(release("free", "a", token)), { type: "lock_lost", holder: null });
    assert.equal(tokenOf(harness.run(keepAlive("l", "a", token))), token);
  });

  it("can be released without a token, by the holder or a waiting client, and this never fails", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"), make.acquire("l", "b"), make.acquire("l", "c"));
    harness.run(release("l", "b", null));
    assert.deepEqual(owners(harness, "l"), ["a", "c"]);
    harness.run(release("l", "a", null));
    assert.deepEqual(owners(harness, "l"), ["c"]);
    assert.equal(harness.run(release("l", "nobody", null)).type, "lock_released");
    assert.equal(harness.run(release("free", "nobody", null)).type, "lock_released");
    assert.deepEqual(owners(harness, "l"), ["c"]);
  });

  it(`has at most ${lockWaitersMax} places in its queue`, async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "holder"));
    for (let number = 1; number < lockWaitersMax; number++) {
      harness.run(make.acquire("l", `w${number}`));
    }
    assert.equal(harness.run(make.acquire("l", "last")).type, "lock_queued");
    assert.equal(harness.run(make.acquire("l", "w1")).type, "lock_queued");
    assert.equal(harness.run(make.acquire("l", "one more")).type, "lock_busy");
    assert.equal(harness.run(make.acquire("l", "last")).type, "lock_queued");
  });
});

it("A lock's value has its own limit, for holders and waiting clients, new and renewed", async () => {
  const harness = await ShardHarness.create();
  const value = Buffer.alloc(lockValueBytesMax);
  harness.run(make.acquire("l", "a", { value }), make.acquire("l", "b", { value }));
  const digest = harness.machine.digest;
  const larger = Buffer.alloc(lockValueBytesMax + 1);
  for (const [lock, owner] of [
    ["l", "a"],
    ["l", "b"],
    ["l", "c"],
    ["free", "a"],
  ] as const) {
    const result = harness.run(make.acquire(lock, owner, { value: larger }));
    assert.deepEqual(result, { type: "value_too_large", bytesMax: lockValueBytesMax });
  }
  assert.equal(harness.machine.digest, digest);
  assert.deepEqual(owners(harness, "l"), ["a", "b"]);
});

describe("time to live of locks", () => {
  it("passes the lock to the next client when the holder stops renewing it, and not before", async () => {
    const harness = await ShardHarness.create();
    const first = tokenOf(harness.run(make.acquire("l", "a", { ttlMs: 5000 })));
    harness.run(make.acquire("l", "b", { ttlMs: 60_000 }));
    await harness.lead(4900);
    assert.deepEqual(owners(harness, "l"), ["a", "b"]);
    await harness.lead(5000);
    assert.deepEqual(owners(harness, "l"), ["b"]);
    assert.ok((view(harness, "l").holder?.token ?? 0) > first);
  });

  it("starts again with each keep-alive and each repeated request", async () => {
    const harness = await ShardHarness.create();
    const token = tokenOf(harness.run(make.acquire("l", "a", { ttlMs: 5000 })));
    await harness.lead(4000);
    harness.run(keepAlive("l", "a", token, 5000));
    await harness.lead(8000);
    harness.run(make.acquire("l", "a", { ttlMs: 5000, token }));
    await harness.lead(12_900);
    assert.deepEqual(owners(harness, "l"), ["a"]);
    await harness.lead(13_000);
    assert.deepEqual(owners(harness, "l"), [null]);
  });

  it("is that of the latest renewal, whether that is longer or shorter", async () => {
    const renewals = [
      (token: Revision, ttlMs: number) => keepAlive("l", "a", token, ttlMs),
      (token: Revision, ttlMs: number) => make.acquire("l", "a", { ttlMs, token }),
    ];
    for (const renew of renewals) {
      for (const ttlMs of [2000, 20_000]) {
        const harness = await ShardHarness.create();
        harness.run(renew(tokenOf(harness.run(make.acquire("l", "a", { ttlMs: 5000 }))), ttlMs));
        await harness.lead(ttlMs - 100);
        assert.deepEqual(owners(harness, "l"), ["a"]);
        await harness.lead(ttlMs);
        assert.deepEqual(owners(harness, "l"), [null]);
      }
    }
  });

  it("removes a waiting client that does not repeat its request, and starts for a new holder when it gets the lock", async () => {
    const harness = await ShardHarness.create();
    const token = tokenOf(harness.run(make.acquire("l", "a", { ttlMs: 60_000 })));
    harness.run(make.acquire("l", "b", { ttlMs: 2000 }), make.acquire("l", "c", { ttlMs: 5000 }));
    await harness.lead(3000);
    assert.deepEqual(owners(harness, "l"), ["a", "c"]);
    harness.run(release("l", "a", token));
    await harness.lead(7900);
    assert.deepEqual(owners(harness, "l"), ["c"]);
    await harness.lead(8000);
    assert.deepEqual(owners(harness, "l"), [null]);
  });

  it("of a place can be ended by the revision of its request, unless the client has repeated the request or holds the lock", async () => {
    const harness = await ShardHarness.create();
    const ask = (owner: string): Revision =>
      harness.apply([plain(make.acquire("l", owner))])[0]?.revision ?? Revision(0);
    const giveUp = (owner: string, deadlineRevision: Revision): Command => ({
      type: "expire",
      kind: "lock_waiter",
      key: bytes("l"),
      owner,
      deadlineRevision,
    });
    ask("a");
    const first = ask("b");
    const third = ask("c");
    const again = ask("b");
    harness.run(giveUp("b", first));
    assert.deepEqual(owners(harness, "l"), ["a", "b", "c"]);
    harness.run(giveUp("c", third));
    assert.deepEqual(owners(harness, "l"), ["a", "b"]);
    harness.run(release("l", "a", null), giveUp("b", again));
    assert.deepEqual(owners(harness, "l"), ["b"]);
    await harness.lead(9900);
    assert.deepEqual(owners(harness, "l"), ["b"]);
    await harness.lead(10_000);
    assert.deepEqual(owners(harness, "l"), [null]);
  });

  it("does not take the lock from a holder that renewed it after the expiration was proposed", async () => {
    const harness = await ShardHarness.create();
    const token = tokenOf(harness.run(make.acquire("l", "a", { ttlMs: 1000 })));
    await harness.lead(900);
    harness.nowMs = 1000;
    const due = await harness.due();
    assert.deepEqual(kindsOf(due), ["lock_holder"]);
    harness.run(keepAlive("l", "a", token, 1000));
    harness.applyDue(due);
    assert.deepEqual(owners(harness, "l"), ["a"]);
  });
});

describe("a request that waits for a lock", () => {
  const served = { by: "n1", forMs: 30_000 };
  /** Puts a request into the queue. Returns the revision that identifies its place. */
  const queue = (
    harness: ShardHarness,
    owner: string,
    more: Partial<LockAcquireCommand> = {},
  ): Revision => {
    const command = make.acquire("l", owner, { ttlMs: 60_000, served, ...more });
    const [outcome] = harness.apply([plain(command)]);
    assert.equal(outcome?.result.type, "lock_queued");
    return outcome.revision;
  };

  it("claims the lock when it has passed to the request, and then has the full time to live", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    const place = queue(harness, "b");
    assert.equal(harness.run(keepAlive("l", "b", place)).type, "lock_queued");
    harness.run(release("l", "a", null));
    await harness.lead(lockClaimMs - 100);
    const token = tokenOf(harness.run(keepAlive("l", "b", place, 60_000)));
    assert.ok(token > place);
    assert.equal(view(harness, "l").holder?.token, token);
    // The request claims the lock a second time, as if the first answer was lost.
    assert.equal(tokenOf(harness.run(keepAlive("l", "b", place, 60_000))), token);
    await harness.lead(lockClaimMs + 59_000);
    assert.deepEqual(owners(harness, "l"), ["b"]);
  });

  it("gives up its place or the lock", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    const [b, c] = [queue(harness, "b"), queue(harness, "c")];
    assert.equal(harness.run(release("l", "b", b)).type, "lock_released");
    assert.deepEqual(owners(harness, "l"), ["a", "c"]);
    harness.run(release("l", "a", null));
    assert.equal(harness.run(release("l", "c", c)).type, "lock_released");
    assert.deepEqual(owners(harness, "l"), [null]);
    assert.equal(harness.run(release("l", "c", c)).type, "lock_lost");
  });

  it("does not affect a later request of the same owner", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    const first = queue(harness, "b");
    const second = queue(harness, "b");
    assert.equal(harness.run(release("l", "b", first)).type, "lock_lost");
    assert.equal(harness.run(keepAlive("l", "b", first)).type, "lock_lost");
    assert.deepEqual(owners(harness, "l"), ["a", "b"]);
    harness.run(release("l", "a", null));
    assert.equal(harness.run(keepAlive("l", "b", first)).type, "lock_lost");
    assert.equal(harness.run(keepAlive("l", "b", second)).type, "lock_held");
  });

  it("loses the lock soon if its node is silent, and so do all other requests on that node", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    queue(harness, "b");
    queue(harness, "c");
    queue(harness, "d", { served: { ...served, by: "n2" } });
    queue(harness, "e");
    harness.run(release("l", "a", null));
    assert.deepEqual(owners(harness, "l"), ["b", "c", "d", "e"]);
    await harness.lead(lockClaimMs - 100);
    assert.deepEqual(owners(harness, "l"), ["b", "c", "d", "e"]);
    await harness.lead(lockClaimMs + 100);
    assert.deepEqual(owners(harness, "l"), ["d"]);
  });

  it("loses the lock after a short time to live, and the other requests of its node are told", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    queue(harness, "b", { ttlMs: 1000 });
    queue(harness, "c");
    harness.run(release("l", "a", null));
    assert.equal(harness.machine.deadlineCount, 2);
    await harness.lead(1100);
    assert.deepEqual(owners(harness, "l"), [null]);
    assert.deepEqual(harness.wakeups, ["l b", "l c"]);
    assert.equal(harness.machine.deadlineCount, 0);
  });

  it("cannot be renewed or ended by another owner that knows its revision", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    const place = queue(harness, "b");
    assert.equal(harness.run(keepAlive("l", "c", place)).type, "lock_lost");
    assert.equal(harness.run(release("l", "c", place)).type, "lock_lost");
    assert.equal(harness.run(keepAlive("free", "b", place)).type, "lock_lost");
  });

  it("costs other requests of its node nothing if it claims the lock and lets it expire", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    const place = queue(harness, "b");
    queue(harness, "c");
    harness.run(release("l", "a", null), keepAlive("l", "b", place, 1000));
    await harness.lead(1000);
    assert.deepEqual(owners(harness, "l"), ["c"]);
  });

  it("renews its place by a claim that comes too early, unless its node serves it", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a", { ttlMs: 600_000 }));
    const [b, c] = [queue(harness, "b", { ttlMs: 2000, served: null }), queue(harness, "c")];
    await harness.lead(1500);
    harness.run(keepAlive("l", "b", b, 2000), keepAlive("l", "c", c, 2000));
    await harness.lead(3400);
    assert.deepEqual(owners(harness, "l"), ["a", "b", "c"]);
    await harness.lead(3500);
    assert.deepEqual(owners(harness, "l"), ["a", "c"]);
  });

  it("has a place for as long as it waits, whatever the lock's time to live", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a", { ttlMs: 600_000 }));
    queue(harness, "b", { ttlMs: 1000 });
    queue(harness, "c", { ttlMs: 600_000 });
    await harness.persist();
    await harness.restart();
    await harness.lead(29_900);
    assert.deepEqual(owners(harness, "l"), ["a", "b", "c"]);
    await harness.lead(30_100);
    assert.deepEqual(owners(harness, "l"), ["a"]);
  });

  it("is notified when it gets the lock, and when it loses its place", async () => {
    const harness = await ShardHarness.create();
    harness.run(make.acquire("l", "a"));
    ["b", "c", "d"].forEach((owner) => queue(harness, owner));
    assert.deepEqual(harness.wakeups, []);
    harness.run(release("l", "c", null));
    harness.run(release("l", "a", null));
    queue(harness, "d");
    assert.deepEqual(harness.wakeups, ["l c", "l b", "l d"]);
  });
});

it("The size of a queue in bytes is limited", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.acquire("l", "a"));
  const value = Buffer.alloc(lockValueBytesMax);
  let places = 0;
  while (harness.run(make.acquire("l", `w${places}`, { value })).type === "lock_queued") {
    places += 1;
  }
  assert.equal(places, Math.floor(lockQueueBytesMax / (lockValueBytesMax + 3)));
  assert.equal(harness.run(make.acquire("l", "w0", { value })).type, "lock_queued");
});

describe("a fence", () => {
  const fence = (token: Revision) => ({ lock: bytes("l"), token });

  it("allows writes while its token holds the lock, and refuses them afterwards", async () => {
    const harness = await ShardHarness.create();
    const token = tokenOf(harness.run(make.acquire("l", "a", { ttlMs: 1000 })));
    const guarded = (under: Revision): readonly Command[] => [
      make.put("k", "1", { fence: fence(under) }),
      make.increment("k", 1n, { fence: fence(under) }),
      make.append("k", "0", { fence: fence(under) }),
      make.touch("k", 1000, { fence: fence(under) }),
      {
        type: "transaction",
        compares: [],
        success: [make.put("k", "2"), make.put("j", "2", { fence: fence(under) })],
        failure: [],
      },
      make.delete("k", { fence: fence(under) }),
    ];
    for (const command of guarded(token)) {
      assert.notEqual(harness.run(command).type, "lock_lost", command.type);
    }
    harness.run(make.acquire("l", "b"));
    await harness.lead(1000);
    assert.deepEqual(owners(harness, "l"), ["b"]);
    const digest = harness.machine.digest;
    for (const command of guarded(token)) {
      const result = harness.run(command);
      assert.ok(result.type === "lock_lost", command.type);
      assert.equal(result.holder?.owner, "b");
    }
    assert.equal(harness.machine.digest, digest);
    const next = view(harness, "l").holder?.token ?? Revision(0);
    assert.equal(harness.run(make.put("k", "3", { fence: fence(next) })).type, "put");
  });

  it("on a free lock refuses writes", async () => {
    const harness = await ShardHarness.create();
    const result = harness.run(make.put("k", "1", { fence: fence(Revision(1)) }));
    assert.deepEqual(result, { type: "lock_lost", holder: null });
  });
});

it("Locks are listed by prefix, in order, up to a limit", async () => {
  const harness = await ShardHarness.create();
  harness.run(make.acquire("app/2", "a"), make.acquire("app/1", "b"), make.acquire("b", "c"));
  await harness.persist();
  harness.run(make.acquire("app/3", "d"), release("app/2", "a", null));
  const list = async (
    prefix: string,
    limit: number,
    start: string | null = null,
  ): Promise<readonly string[]> => {
    const result = await harness.machine.query({
      type: "locks",
      prefix: bytes(prefix),
      start: start === null ? null : bytes(start),
      limit,
    });
    assert.ok(result.type === "locks");
    return result.locks.map(({ name, lock }) => `${Buffer.from(name)}=${lock.holder?.owner}`);
  };
  assert.deepEqual(await list("app/", 10), ["app/1=b", "app/3=d"]);
  assert.deepEqual(await list("app/", 1), ["app/1=b"]);
  assert.deepEqual(await list("", 10), ["app/1=b", "app/3=d", "b=c"]);
  assert.deepEqual(await list("app/", 10, "app/2"), ["app/3=d"]);
});
