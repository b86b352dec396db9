import assert from "node:assert/strict";
import { describe, test, type TestContext } from "node:test";
import { Flotilla } from "../../../client/index.ts";
import { pauseLimitMs } from "../../../client/recipes/transactions/transaction-call.ts";
import { CallLatch, LatchQueues } from "../../../client/recipes/transactions/latches.ts";
import { startServer } from "../../server/support.ts";
import { answers, refuses, startScriptedNode } from "../scripted-node.ts";

async function start(context: TestContext) {
  const server = await startServer();
  const client = new Flotilla({ endpoints: (await server.listen()).url, timeout: "1m" });
  context.after(() => client.close().then(() => server.close()));
  const counts = { runs: 0 };
  /** Adds 1 to keys. `before` gets the number of the run. */
  const add = (keys: readonly string[], before = (_run: number): unknown => null, options = {}) => {
    let run = 0;
    return client.transaction(async (tx) => {
      counts.runs++;
      await before(++run);
      const entries = await tx.get(keys);
      keys.forEach((key, at) => tx.put(key, (entries[at]?.json() ?? 0) + 1));
    }, options);
  };
  return { client, counts, add, valueOf: (key: string) => client.getJson(key) };
}

const times = (length: number, run: (at: number) => Promise<unknown>) =>
  Promise.all(Array.from({ length }, (_, at) => run(at)));

test("rivals of one client run one at a time, also if only their last key is the same", async (context) => {
  const { counts, add, valueOf } = await start(context);
  await times(100, (at) => add([`{t}own${at}`, "{t}stock"]));
  assert.equal(await valueOf("{t}stock"), 100);
  assert.ok(counts.runs <= 230, `${counts.runs} runs`);
});

test("transactions on different keys run once", async (context) => {
  const { client, counts, add } = await start(context);
  await times(20, (at) => add([`{t}own${at}`]));
  await times(20, (at) =>
    client.transaction(async (tx) => {
      counts.runs++;
      await tx.get("{t}settings");
      tx.put(`{t}own${at}`, 0);
      tx.increment("{t}visits");
    }),
  );
  assert.equal(counts.runs, 40);
});

test("updates of one key run one at a time", async (context) => {
  const { client, valueOf } = await start(context);
  let runs = 0;
  const change = (entry) => (runs++, (entry?.json() ?? 0) + 1);
  await times(100, () => client.update("n", change));
  assert.equal(await valueOf("n"), 100);
  assert.ok(runs <= 130, `${runs} runs`);
});

test("a function that hangs with its latch does not block the others", async (context) => {
  const { client, add, valueOf } = await start(context);
  const { promise, resolve } = Promise.withResolvers();
  const hanging = client.update("{t}n", (entry) => promise.then(() => (entry?.json() ?? 0) + 1));
  await times(10, () => add(["{t}n"]));
  resolve(null);
  await hanging;
  assert.equal(await valueOf("{t}n"), 11);
});

test("a function may run a transaction on the key whose latch it has", async (context) => {
  const { counts, add, valueOf } = await start(context);
  let inner = 0;
  await times(5, () => add(["{t}n"], (run) => run === 2 && (inner++, add(["{t}n"]))));
  assert.ok(inner > 0 && counts.runs > 5);
  assert.equal(await valueOf("{t}n"), 5 + inner);
});

test("a wait for a latch ends with the call, and leaves no place behind", async (context) => {
  const { promise, resolve } = Promise.withResolvers();
  const committed = answers(200, { succeeded: true, revision: "7", results: [] });
  const isCommitting = Promise.withResolvers();
  const node = await startScriptedNode(context, (request, response) => {
    if (request.method === "GET") {
      return refuses(404, "not_found")(request, response);
    }
    isCommitting.resolve(null);
    void promise.then(() => committed(request, response));
  });
  const client = new Flotilla({ endpoints: node.url, timeout: "1m", combine: false });
  context.after(() => client.close());
  const add = (options = {}) =>
    client.transaction(async (tx) => tx.put("n", String(await tx.get("n"))), options);
  const first = add();
  await isCommitting.promise;
  const late = client.update("n", () => 1, { timeout: 500 });
  const aborted = client.update("n", () => 1, { signal: AbortSignal.timeout(200) });
  await Promise.all([
    assert.rejects(late, { code: "conflict", applied: "no" }),
    assert.rejects(aborted, { name: "TimeoutError" }),
  ]);
  resolve(null);
  await first;
  await add();
});

test("an update that waits for its latch notices that its reads fail", async (context) => {
  let reads = 0;
  const isChanging = Promise.withResolvers();
  const node = await startScriptedNode(context, (request, response) => {
    if (request.method === "GET") {
      return (++reads <= 2 ? refuses(404, "not_found") : refuses(403, "forbidden"))(
        request,
        response,
      );
    }
    isChanging.resolve(null);
  });
  const client = new Flotilla({ endpoints: node.url, timeout: 200, combine: false });
  const stop = new AbortController();
  const first = client.update("n", () => 1, { timeout: "1m", signal: stop.signal }).catch(() => {});
  context.after(() => client.close().then(() => first));
  await isChanging.promise;
  await assert.rejects(
    client.update("n", () => 2),
    { code: "forbidden" },
  );
  stop.abort();
});

test("a call that always loses does not keep its latch from the others", async (context) => {
  const { client, add, valueOf } = await start(context);
  const stop = new AbortController();
  const hasLost = Promise.withResolvers();
  let runs = 0;
  const lose = async (tx) => {
    await tx.get(["n", "busy"]);
    await client.increment("busy");
    tx.put("n", -1);
    if (++runs === 2) {
      hasLost.resolve(null);
    }
  };
  const loser = client.transaction(lose, { signal: stop.signal }).catch(() => {});
  await hasLost.promise;
  await times(5, () => add(["n"], undefined, { timeout: "20s" }));
  stop.abort();
  await loser;
  assert.equal(await valueOf("n"), 5);
});

test("a call does not keep its latch during a long pause", async () => {
  const queues = new LatchQueues();
  const stop = new AbortController();
  const [early, late] = [0, 1].map(() => new CallLatch(queues, 60_000, [stop.signal]));
  const pausing = early.wait(["n"], 30_000);
  assert.equal(late.mayWrite(["n"]), true);
  stop.abort();
  await pausing;
});

test("in a crowd, each pause but the first may outlast the call", () => {
  const contention = { conflicts: 2, attemptMs: 3000, leftMs: 7000 };
  assert.ok(pauseLimitMs(contention) < 7000);
  for (const crowd of [{ overloadMs: 3000 }, { rivals: 300 }]) {
    assert.ok(pauseLimitMs({ ...contention, ...crowd }) > 7000);
    assert.ok(pauseLimitMs({ ...contention, ...crowd, conflicts: 1 }) < 7000);
  }
});

test("a transaction pauses longer for each rival that the node reports", async (context) => {
  context.mock.method(Math, "random", () => 0.5);
  const failed = { succeeded: false, revision: "1", results: [], rivals: 1000 };
  const node = await startScriptedNode(context, answers(200, failed));
  const client = new Flotilla({ endpoints: node.url });
  context.after(() => client.close());
  let runs = 0;
  const write = (tx) => {
    runs++;
    tx.put("a", 1);
  };
  await assert.rejects(client.transaction(write, { timeout: "1s" }), { code: "conflict" });
  assert.ok(runs <= 2, `${runs} runs`);
});

test("a client pauses while the queue of a lock is full", async (context) => {
  context.mock.method(Math, "random", () => 0.5);
  const node = await startScriptedNode(context, refuses(423, "locked"));
  const client = new Flotilla({ endpoints: node.url });
  context.after(() => client.close());
  await assert.rejects(client.lock("l", { wait: 300 }), { code: "locked" });
  assert.ok(node.keys.length <= 5, `${node.keys.length} requests`);
});

/** Returns the client of a node without keys. `write` decides when a write is answered. */
async function startWrites(context: TestContext, write: (id: unknown, commit) => void) {
  const committed = answers(200, { succeeded: true, revision: "7", results: [] });
  const node = await startScriptedNode(context, (request, response) =>
    request.method === "GET"
      ? refuses(404, "not_found")(request, response)
      : write(request.headers["idempotency-key"], () => committed(request, response)),
  );
  const client = new Flotilla({ endpoints: node.url, timeout: "1m", combine: false });
  context.after(() => client.close());
  return client;
}

const changes = {
  transaction: (client, options = {}) =>
    client.transaction(async (tx) => tx.put("n", String(await tx.get("n"))), options),
  update: (client, options = {}) => client.update("n", () => 1, options),
  updateJson: (client, options = {}) => client.updateJson("n", () => 1, options),
};

describe("commits that are stuck do not hold back", { concurrency: true }, () => {
  for (const [name, change] of Object.entries(changes)) {
    test(`a later ${name}`, async (context) => {
      const ids = new Set();
      const isCommitting = Promise.withResolvers();
      const client = await startWrites(context, (id, commit) => {
        isCommitting.resolve(null);
        const [stuck] = ids.add(id);
        if (id !== stuck) {
          commit();
        }
      });
      // `close` would wait for the stuck commit.
      const stop = new AbortController();
      change(client, { signal: stop.signal }).catch(() => {});
      await isCommitting.promise;
      await change(client, { timeout: "10s" });
      stop.abort();
    });
  }
});

test("the places of calls that have vanished lapse together", async () => {
  const queues = new LatchQueues();
  // These calls never run again, like those of a request that a Cloudflare Worker has ended.
  for (let count = 0; count < 100; count++) {
    await new CallLatch(queues, 60_000, []).wait(["n"], 0, 0);
  }
  assert.equal(await new CallLatch(queues, 20_000, []).wait(["n"], 0), true);
  assert.equal(queues.firsts(["n"]).length, 0);
});

test("a call keeps its latch for a commit that is as slow as the last one", async (context) => {
  let nowMs = performance.now();
  context.mock.method(performance, "now", () => nowMs);
  const queues = new LatchQueues();
  const latch = () => new CallLatch(queues, 60_000, []);
  await latch().commit(Promise.resolve().then(() => (nowMs += 3000)));
  assert.equal(latch().mayWrite(["n"]), true);
  nowMs += 4000;
  assert.equal(latch().mayWrite(["n"]), false);
  nowMs += 4000;
  assert.equal(latch().mayWrite(["n"]), true);
});

test("a long queue that moves keeps its order", async (context) => {
  const client = await startWrites(context, (_, commit) => setTimeout(commit, 300));
  const steps: string[] = [];
  await times(9, async (at) => {
    await client.updateJson("n", () => steps.push(`run ${at}`));
    steps.push(`end ${at}`);
  });
  const expected = Array.from({ length: 9 }, (_, at) => [`run ${at}`, `end ${at}`]);
  assert.deepEqual(steps, expected.flat());
});

test("an updateJson waits for the slow function of an earlier one", async (context) => {
  const client = await startWrites(context, (_id, commit) => commit());
  const runs: string[] = [];
  const slow = client.updateJson("n", async () => {
    await new Promise((resolve) => setTimeout(resolve, 2500));
    return runs.push("slow");
  });
  await Promise.all([slow, client.updateJson("n", () => runs.push("later"))]);
  assert.deepEqual(runs, ["slow", "later"]);
});
