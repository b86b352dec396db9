import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Revision, ShardId } from "../../cluster/types.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import { anyone } from "../../server/base/api/principal.ts";
import type { RequestContext, TakeRequest } from "../../server/base/api/service.ts";
import { TakeRequests, type TakeRequestsOptions } from "../../server/data/queues/take-requests.ts";
import { mayGrow } from "../../storage/commands/command-table.ts";
import type { Command, CommandResult } from "../../storage/commands/commands.ts";

type Router = TakeRequestsOptions["node"]["router"];
type Watch = TakeRequestsOptions["node"]["watches"]["watch"];

const key = Buffer.from("q/1");
const token = Revision(7);
const record = { value: Buffer.from("job") };
const taken = { type: "taken", token, ttlMs: 1000, record } as unknown as CommandResult;

/** Returns the answer of a router, with only the value that a take reads. */
function served(value: object): Promise<never> {
  return Promise.resolve({ value } as never);
}

/** Returns a function that takes a key. `changes` replace parts of a router that always has one. */
function taker(
  changes: Partial<Router>,
  options: Partial<TakeRequestsOptions> = {},
  watch: Watch = async function* () {},
) {
  let nowMs = 0;
  const router: Router = {
    lastMove: 0,
    shardsOf: () => [ShardId(1)],
    query: () => assert.fail("nothing is read"),
    queryShard: () => assert.fail("no job is a suspect"),
    chooseKeys: () => Promise.resolve([key]),
    execute: () => served({ result: taken }),
    ...changes,
  };
  const takes = new TakeRequests({
    node: { router, watches: { watch } },
    clock: () => (nowMs += 1),
    timers: {
      after: (_ms, run) => {
        const timer = setTimeout(run, 1);
        return { cancel: () => clearTimeout(timer) };
      },
    },
    ...options,
  });
  const never = new AbortController().signal;
  const request = {
    prefix: Buffer.from("q/"),
    count: 1,
    owner: "worker",
    ttlMs: 1000,
    waitMs: 0,
    gone: never,
    closing: never,
    beforeWait: () => {},
  };
  const context = { deadlineMs: 5000, principal: anyone } as RequestContext;
  return (more: Partial<TakeRequest> = {}) => takes.take({ ...request, ...more }, context);
}

test("a waiting take reports a claim with an unknown outcome, instead of an empty queue", async () => {
  const choices = [[], [key]];
  const take = taker({
    chooseKeys: () => Promise.resolve(choices.shift() ?? []),
    execute: () => Promise.reject(new ServiceError("outcome_unknown", "no answer")),
  });
  await assert.rejects(take({ waitMs: 20 }), { code: "outcome_unknown" });
});

test("a wait ends with an error only if its last search has failed", async () => {
  const failingUntil = (last: number) => {
    let searches = 0;
    const chooseKeys = () =>
      ++searches > 1 && searches <= last
        ? Promise.reject(new ServiceError("no_leader", "for a test"))
        : Promise.resolve([]);
    return taker({ chooseKeys })({ waitMs: 20 });
  };
  await assert.rejects(failingUntil(Infinity), { code: "no_leader" });
  assert.deepEqual(await failingUntil(2), []);
});

test("a take tries again if it has missed a key, and reads a record that its claim lacks", async () => {
  const results = [{ type: "take_missed" }, { ...taken, record: null }];
  const take = taker({
    execute: () => served({ result: results.shift() }),
    query: () => served({ type: "get", record }),
  });
  assert.deepEqual((await take())[0], {
    key,
    record,
    token,
    ttlMs: 1000,
    owner: "worker",
    replayed: false,
  });
});

test("the node gives a key back if its client has left during the claim", async () => {
  const client = new AbortController();
  const sent: unknown[] = [];
  const take = taker({
    execute: (_key, command, { principal }) => {
      sent.push([principal.kind, command]);
      client.abort();
      return served({ result: taken });
    },
  });
  assert.deepEqual(await take({ gone: client.signal }), []);
  assert.deepEqual(sent[1], ["node", { type: "lock_release", lock: key, owner: "worker", token }]);
});

test("a take of several keys passes a refused one, but gives all back if one is in doubt", async () => {
  const other = Buffer.from("q/2");
  for (const code of ["overloaded", "outcome_unknown"] as const) {
    const sent: string[] = [];
    const taking = taker({
      chooseKeys: () => Promise.resolve([key, other]),
      execute: (name, { type }) => {
        sent.push(type);
        return name === other
          ? Promise.reject(new ServiceError(code, "for a test"))
          : served({ result: taken });
      },
    })({ count: 2 });
    if (code === "overloaded") {
      assert.equal((await taking).length, 1);
    } else {
      await assert.rejects(taking, { code });
    }
    assert.equal(sent.includes("lock_release"), code === "outcome_unknown");
  }
});

test("takes begin at each shard in turn, so that no shard's keys starve", async () => {
  const asked = new Set<ShardId>();
  const take = taker({
    shardsOf: () => [ShardId(1), ShardId(2)],
    chooseKeys: (shard) => {
      asked.add(shard);
      return Promise.resolve([key]);
    },
  });
  await take();
  await take();
  assert.equal(asked.size, 2);
});

test("a take that cannot read its key gives it back, or says that it may be claimed", async () => {
  const refused = () => Promise.reject(new ServiceError("no_leader", "for a test"));
  for (const [canRelease, code] of [
    [true, "no_leader"],
    [false, "outcome_unknown"],
  ] as const) {
    const sent: string[] = [];
    const take = taker({
      query: refused,
      execute: (_key, { type }) => {
        sent.push(type);
        return type === "take" || canRelease
          ? served({ result: { ...taken, record: null } })
          : refused();
      },
    });
    await assert.rejects(take(), { code });
    assert.deepEqual(sent, ["take", "lock_release"]);
  }
});

const eightShards = () => Array.from({ length: 8 }, (_, at) => ShardId(at + 1));

test("each of several concurrent takes asks every shard once before it finds no key", async () => {
  const asked = new Map<Uint8Array, ShardId[]>();
  const take = taker({
    shardsOf: eightShards,
    chooseKeys: (shard, { prefix }) => {
      asked.get(prefix)?.push(shard);
      return Promise.resolve([]);
    },
  });
  const prefixes = ["a/", "b/", "c/"].map((name) => Buffer.from(name));
  prefixes.forEach((prefix) => asked.set(prefix, []));
  await Promise.all(prefixes.map((prefix) => take({ prefix })));
  for (const shards of asked.values()) {
    assert.deepEqual(
      shards.toSorted((a, b) => a - b),
      eightShards(),
    );
  }
});

test("a program that takes from several queues in turn gets keys of all shards", async () => {
  for (const queues of [1, 2, 4, 8]) {
    const first = Buffer.from("first/");
    const asked = new Set<ShardId>();
    const take = taker({
      shardsOf: eightShards,
      chooseKeys: (shard, { prefix }) => {
        if (prefix === first) {
          asked.add(shard);
        }
        return Promise.resolve([key]);
      },
    });
    for (let turn = 0; turn < 32 * queues; turn++) {
      await take(turn % queues === 0 ? { prefix: first } : {});
    }
    assert.equal(asked.size, 8, `${queues} queues`);
  }
});

/** Answers like a shard in which `key` is a suspect. */
function withSuspect(name: Uint8Array, command: Command): Promise<never> {
  if (command.type !== "take") {
    return served({ result: { type: "lock_held", token } });
  }
  const isApart = name === key && command.lane === undefined;
  return served({ result: isApart ? { type: "take_apart", isLast: false } : taken });
}

test("a suspect is taken although its nodes are far apart, and their disks are full", async () => {
  let nowMs = 0;
  const travel = ({ deadlineMs }: RequestContext): void => {
    nowMs += 600;
    assert.ok(nowMs < deadlineMs, "a step has too little time");
  };
  const router: Partial<Router> = {
    queryShard: (_shard, _query, _consistency, context) => {
      travel(context);
      return served({ type: "locks", locks: [] });
    },
    execute: (name, command, context) => {
      travel(context);
      assert.ok(!mayGrow(command), command.type);
      return withSuspect(name, command);
    },
  };
  assert.equal((await taker(router, { clock: () => nowMs })()).length, 1);
});

test("a suspect whose lane is busy keeps no take from the jobs behind it", async () => {
  const other = Buffer.from("q/2");
  const take = taker({
    chooseKeys: (_shard, { count }) => Promise.resolve([key, other].slice(0, count)),
    queryShard: () => served({ type: "locks", locks: [{}] }),
    execute: withSuspect,
  });
  assert.equal((await take())[0]?.key, other);
});

test("the finish of a suspect wakes a waiting take", { timeout: 5000 }, async () => {
  let keys = [key];
  const router: Partial<Router> = {
    chooseKeys: () => Promise.resolve(keys.splice(0)),
    queryShard: () => served({ type: "locks", locks: [] }),
    execute: withSuspect,
  };
  const timers = { after: () => ({ cancel: () => {} }) };
  const take = taker(router, { timers }, async function* () {
    await setImmediate();
    keys = [key];
    yield { type: "change", event: { key, record: null } } as never;
  });
  await take();
  assert.equal((await take({ waitMs: 1000 })).length, 1);
});
