import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { test, type TestContext } from "node:test";
import { sharedLimits, type SharedLimit } from "../../cluster/health/limit-findings.ts";
import { ShardId } from "../../cluster/types.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { planFiles } from "../../server/base/budget/open-files.ts";
import type { Config } from "../../server/base/config/config.ts";
import { Call } from "../../server/data/keyspace/call.ts";
import { overloadOf, tooMuchQueued } from "../../server/routing/failures.ts";
import { startServer } from "./support.ts";

const MiB = 1024 * 1024;
/** The client of `server.request`. */
const own = "no connection";

async function start(context: TestContext, changes: Partial<Config> = {}, files = planFiles()) {
  const budget = new Budget({ heldBytesMax: 2 * MiB, ownerBytesMax: MiB }, files);
  const server = await startServer(changes, { budget });
  context.after(() => server.close());
  const counted = () =>
    Object.fromEntries(
      Object.keys(sharedLimits)
        .map((limit) => [limit, budget.refusals.totalOf(limit as SharedLimit)])
        .filter(([, total]) => total !== 0),
    );
  const callOf = (client: string) =>
    new Call(
      { id: client, client, account: budget.open(client), trace: "" },
      server.keyspace.listener(1000, new AbortController().signal),
    );
  const put = async () =>
    (await server.request({ method: "PUT", url: "/v1/kv/a", payload: "1" })).statusCode;
  return { server, budget, counted, callOf, put };
}

const batch = {
  method: "POST",
  url: "/v1/batch",
  payload: { operations: ["{t}a", "{t}b"].map((key) => ({ op: "put", key, value: "1" })) },
} as const;

test("a refusal counts once: alone, in a batch and in a combined request", async (context) => {
  const { server, counted, put } = await start(context);
  server.service.intercept = () => Promise.reject(overloadOf(ShardId(1), "deadlines 5"));
  assert.equal(await put(), 503);
  assert.deepEqual(counted(), { deadlines: 1 });
  assert.equal((await server.request(batch)).statusCode, 200);
  assert.deepEqual(counted(), { deadlines: 3 });
  const head = { method: "PUT", path: "/v1/kv/a", headers: {}, body_bytes: 0 };
  const payload = `${JSON.stringify(head)}\n`.repeat(2);
  await server.request({ method: "POST", url: "/v1/combined", payload });
  assert.deepEqual(counted(), { deadlines: 5 });
});

test("a refusal that the node overcomes by itself does not count", async (context) => {
  const { server, counted } = await start(context);
  const seen: string[] = [];
  server.service.intercept = (_, { type }) => {
    seen.push(type);
    return type === "batch" ? Promise.reject(tooMuchQueued(ShardId(1))) : undefined;
  };
  assert.doesNotMatch((await server.request(batch)).body, /overloaded/);
  assert.deepEqual(seen, ["batch", "put", "put"]);
  assert.deepEqual(counted(), {});
});

test("requests in progress count at the node's limit, and not at a client's share", async (context) => {
  const { counted, callOf, put } = await start(context, { inflightRequestsMax: 2 });
  const waitInVain = (client: string) =>
    assert.rejects(async () => callOf(client).enter(1), { code: "overloaded" });
  assert.equal(callOf(own).admit(0), null);
  assert.equal(await put(), 429);
  await waitInVain(own);
  assert.deepEqual(counted(), {});
  assert.equal(callOf("second").admit(0), null);
  assert.equal(await put(), 503);
  await waitInVain("third");
  assert.deepEqual(counted(), { requests: 2 });
});

test("memory counts at the node's limit, and not at a client's share", async (context) => {
  const { budget, counted, callOf, put } = await start(context);
  const fill = (client: string) => {
    while (budget.open(client).hold(1024) === null) {}
  };
  const waitInVain = (client: string) =>
    assert.rejects(async () => callOf(client).enter(1), { code: "overloaded" });
  fill(own);
  assert.equal(await put(), 429);
  await waitInVain(own);
  assert.deepEqual(counted(), {});
  budget.open(own).release(MiB / 2);
  fill("second");
  fill("third");
  assert.equal(await put(), 503);
  await waitInVain(own);
  assert.deepEqual(counted(), { memory: 2 });
});

test("a refused connection counts", async (context) => {
  const files = { ...planFiles(), connectionsMax: 0, headroom: 0 };
  const { server, counted } = await start(context, {}, files);
  const { port } = await server.listen();
  await once(connect(port, "127.0.0.1").resume(), "close");
  assert.deepEqual(counted(), { connections: 1 });
});
