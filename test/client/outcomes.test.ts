import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { Caller } from "../../client/connection/caller.ts";
import { Flotilla, NotDoneError, OutcomeUnknownError } from "../../client/index.ts";
import { NodeTransport } from "../../client/connection/transport/node-transport.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import {
  answers,
  breaksOff,
  isSilent,
  refuses,
  startScriptedNode,
  type Step,
} from "./scripted-node.ts";

const stored = answers(200, { revision: "7", created: false, version: "2" });
const noLeader = refuses(503, "no_leader", { retryable: true });

async function putWith(context: TestContext, ...script: readonly Step[]) {
  const node = await startScriptedNode(context, ...script);
  const client = new Flotilla({ endpoints: node.url });
  context.after(() => client.close());
  // Only a call that must run into its time limit gets a short one.
  const timeout = [noLeader, isSilent].some((step) => step === script.at(-1)) ? "2s" : "1m";
  const result = await client.put("a", "1", { timeout }).catch((error: unknown) => error);
  return { result, keys: node.keys, client, node };
}

describe("A write", () => {
  test("is repeated with the same idempotency key when the connection breaks", async (context) => {
    const { result, keys } = await putWith(context, breaksOff, noLeader, breaksOff, stored);
    assert.deepEqual(result, { revision: "7", created: false });
    assert.equal(keys.length, 4);
    assert.equal(new Set(keys).size, 1);
    assert.match(String(keys[0]), /^[\w-]{22}$/);
  });

  test("is not done when every node has refused it", async (context) => {
    const { result } = await putWith(context, noLeader);
    assert.ok(result instanceof NotDoneError);
    assert.equal(result.code, "no_leader");
  });

  test("is not repeated if the program has stalled until the end of the call", async (context) => {
    const node = await startScriptedNode(context, noLeader, isSilent);
    const caller = new Caller(new NodeTransport(), { endpoints: node.url, timeout: "1m" });
    context.after(() => caller.close());
    caller.onRetry = () => {
      const laterMs = performance.now() + 60_000;
      context.mock.method(performance, "now", () => laterMs);
    };
    const write = caller.call({ method: "PUT", path: "/v1/kv/a", kind: "write" });
    await assert.rejects(write, { code: "no_leader", applied: "no" });
    assert.equal(node.keys.length, 1);
  });

  test("has an unknown outcome when one attempt may have arrived, even if later attempts are refused", async (context) => {
    const { result, keys } = await putWith(context, breaksOff, noLeader);
    assert.ok(result instanceof OutcomeUnknownError);
    assert.equal(result.idempotencyKey, keys[0]);
  });

  test("has an unknown outcome when nobody answers", async (context) => {
    const { result } = await putWith(context, isSilent);
    assert.ok(result instanceof OutcomeUnknownError);
    assert.equal(result.code, "timeout");
  });

  test("is not done when a retry is refused permanently, because that also decides the first attempt", async (context) => {
    const { result } = await putWith(context, breaksOff, refuses(412, "lock_lost"));
    assert.ok(result instanceof NotDoneError);
    assert.equal(result.code, "lock_lost");
  });

  test("has an unknown outcome when only one node refuses the retry", async (context) => {
    const { result } = await putWith(context, breaksOff, refuses(403, "unknown_host"));
    assert.ok(result instanceof OutcomeUnknownError);
  });

  test("is sent without an idempotency key, and not retried, when the server keeps no more keys", async (context) => {
    const full = refuses(429, "too_many_idempotency_keys", { retryable: true });
    const { result, keys, client } = await putWith(context, full, stored, breaksOff);
    assert.deepEqual(result, { revision: "7", created: false });
    await assert.rejects(client.put("a", "2"), OutcomeUnknownError);
    assert.deepEqual(keys.slice(1), [null, null]);
  });

  test("rejects with the reason of a signal that is aborted", async (context) => {
    const node = await startScriptedNode(context, isSilent);
    await using client = new Flotilla({ endpoints: node.url });
    const reason = new Error("the user has left");
    const signal = AbortSignal.any([AbortSignal.abort(reason)]);
    await assert.rejects(client.put("a", "1", { signal }), reason);
  });
});

test("A read that nobody answers is not done", async (context) => {
  const node = await startScriptedNode(context, breaksOff);
  await using client = new Flotilla({ endpoints: node.url, timeout: "200ms" });
  await assert.rejects(client.get("a"), NotDoneError);
});

test("Closing the client leaves a silent write to its timeout, and a later one not done", async (context) => {
  const node = await startScriptedNode(context, isSilent);
  const client = new Flotilla({ endpoints: node.url });
  const sent = client.put("a", "1", { timeout: "1s" }).catch((error: unknown) => error);
  await eventually("the write arrives", limits.stepMs, async () => node.keys[0] ?? null);
  await client.close();
  const error = await sent;
  assert.ok(error instanceof OutcomeUnknownError, String(error));
  assert.deepEqual([error.code, error.idempotencyKey], ["timeout", node.keys[0]]);
  await assert.rejects(client.put("a", "2"), NotDoneError);
});

test("A write is not done when no connection opens in time", async (context) => {
  // The kernel accepts connections for a server that is busy, but a TLS handshake needs the server
  // itself, so the handshake times out.
  const silent = createServer().listen(0, "127.0.0.1");
  context.after(() => silent.close());
  await once(silent, "listening");
  const { port } = silent.address() as AddressInfo;
  await using client = new Flotilla({ endpoints: `https://127.0.0.1:${port}`, timeout: "200ms" });
  await assert.rejects(client.put("a", "1"), NotDoneError);
});

/** Returns the address of a port on which nothing listens. */
async function deadUrl(): Promise<string> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await server[Symbol.asyncDispose]();
  return `http://127.0.0.1:${port}`;
}

test("A node that refuses connections is skipped", async (context) => {
  const node = await startScriptedNode(context, stored);
  await using client = new Flotilla({ endpoints: [await deadUrl(), node.url] });
  assert.equal((await client.put("a", "1")).revision, "7");
});

test("a read reports why its shard has no leader, although later attempts learn nothing", async (context) => {
  for (const later of [isSilent, refuses(503, "starting", { retryable: true })]) {
    const node = await startScriptedNode(context, noLeader, later);
    await using client = new Flotilla({ endpoints: node.url });
    await assert.rejects(client.get("a", { timeout: "2s" }), { code: "no_leader" });
  }
});

describe("The error of a call", () => {
  const starting = refuses(503, "starting", { retryable: true });

  test("is the survivor's answer, wherever the dead nodes stand", async (context) => {
    const { url } = await startScriptedNode(context, noLeader);
    const other = await startScriptedNode(context, starting);
    const others = [other.url, await deadUrl(), await deadUrl()];
    const calls = [0, 1, 2, 3].map((at) => {
      const client = new Flotilla({ endpoints: others.toSpliced(at, 0, url), timeout: "3s" });
      context.after(() => client.close());
      return assert.rejects(client.get("a"), { code: "no_leader", applied: "no" });
    });
    await Promise.all(calls);
  });

  test("is an earlier answer, not the last timeout, and the outcome stays unknown", async (context) => {
    const { result } = await putWith(context, noLeader, isSilent);
    assert.ok(result instanceof OutcomeUnknownError);
    assert.equal(result.code, "no_leader");
    assert.match(result.message, /^one attempt has an unknown outcome.*no_leader by script$/);
  });

  test("is the answer of a node that refuses a backup, not a dead node's", async (context) => {
    const { url } = await startScriptedNode(context, starting);
    const client = new Flotilla({ endpoints: [url, await deadUrl()] });
    context.after(() => client.close());
    await assert.rejects(client.backup()[Symbol.asyncIterator]().next(), { code: "starting" });
  });
});

describe("A call of several requests", () => {
  const connect = async (context: TestContext, ...script: readonly Step[]) => {
    const client = new Flotilla({ endpoints: (await startScriptedNode(context, ...script)).url });
    context.after(() => client.close());
    return client;
  };
  const forbidden = refuses(403, "forbidden");
  const later = { code: "no_leader", retryable: true, applied: "no" };
  const done = { revision: "7", created: true, version: "1" };
  const results = (...all: readonly object[]) => answers(200, { results: all });
  const puts = ["a", "b"].map((key) => ({ op: "put", key, value: "1" }) as const);

  test("keeps a write of a batch that a later round cannot confirm again", async (context) => {
    const client = await connect(context, results(done, later), results(later, done));
    const all = await client.batch(puts);
    assert.ok(all.every((each) => !(each instanceof Error)));
  });

  test("does not call a write of a batch refused after a lost answer", async (context) => {
    const denied = { code: "forbidden", retryable: false, applied: "no" };
    const all = await (await connect(context, breaksOff, results(later, denied))).batch(puts);
    assert.ok(all.every((each) => each instanceof OutcomeUnknownError));
  });

  test("believes a node that says that a missing key has followed a change", async (context) => {
    const { result } = await putWith(context, refuses(404, "not_found", { applied: "unknown" }));
    assert.ok(result instanceof OutcomeUnknownError);
  });

  test("is not done only if the claim that it cannot renew is given back", async (context) => {
    const granted: Step = (...both) => void setTimeout(answers(200, { token: "1" }), 20, ...both);
    for (const [last, applied] of [
      [answers(200, {}), "no"],
      [forbidden, "unknown"],
    ] as const) {
      const client = await connect(context, granted, forbidden, last);
      await assert.rejects(client.lock("a", { ttl: 3 }), { code: "forbidden", applied });
    }
  });

  test("looks for the job of a lost answer, although a later take was refused", async (context) => {
    const empty = refuses(404, "queue_empty", { retryable: true });
    const client = await connect(context, breaksOff, empty, forbidden);
    await assert.rejects(client.take("q/"), { code: "forbidden", applied: "unknown" });
  });

  test("has changed something if it has made a TTL group without its keys", async (context) => {
    const client = await connect(context, answers(200, {}), answers(201, {}), forbidden);
    await assert.rejects(
      client.announceAll("g", "1m", async (ttl) => void (await client.put("{g}a", "1", { ttl }))),
      { applied: "unknown" },
    );
  });
});

test("a slow recovery stays with the node that has begun it", async (context) => {
  const ask = async (document: object, call: (client: Flotilla) => Promise<unknown>) => {
    // Longer than the first attempt of a usual call.
    const slow: Step = (...exchange) => void setTimeout(answers(200, document), 2100, ...exchange);
    const node = await startScriptedNode(context, slow);
    const client = new Flotilla({ endpoints: node.url });
    context.after(() => client.close());
    await call(client);
    return node.keys.length;
  };
  const plan = { bans: [], promotes: [], shards: [], lost_keys: [], open_transactions: 0 };
  const requests = await Promise.all([
    ask({ plan_id: null, ...plan }, (client) => client.planRecovery()),
    ask({ plan_id: "ab", banned: [], shards: [] }, (client) => client.applyRecovery("ab")),
  ]);
  assert.deepEqual(requests, [1, 1]);
});

test("a requeue whose second page is refused says how many jobs have moved", async (context) => {
  const page = answers(200, { moved: 2, more: true, next_cursor: "c" });
  const node = await startScriptedNode(context, page, refuses(409, "ttl_group_full"));
  const client = new Flotilla({ endpoints: node.url });
  context.after(() => client.close());
  await assert.rejects(client.requeue("failed/", "mail/"), {
    code: "ttl_group_full",
    message: "2 jobs were moved, and others remain: ttl_group_full by script",
  });
});
