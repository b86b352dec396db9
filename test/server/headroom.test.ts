import assert from "node:assert/strict";
import { request, type ServerResponse } from "node:http";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { Backoff } from "../../client/connection/backoff.ts";
import { Endpoints } from "../../client/connection/nodes/endpoints.ts";
import { now } from "../../client/base/time.ts";
import { clientOf } from "../../server/base/api/client-name.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { planFiles } from "../../server/base/budget/open-files.ts";
import type { Config } from "../../server/base/config/config.ts";
import { schedulerOf } from "../../server/protocols/shared/fair-scheduler.ts";
import { startScriptedNode } from "../client/scripted-node.ts";
import { until } from "../support/eventually.ts";
import { startServer } from "./support.ts";

const MiB = 1024 * 1024;
const ample = { heldBytesMax: 64 * MiB, ownerBytesMax: 64 * MiB };
const files = { ...planFiles(Infinity), headroom: 8 };
/** Each limit has room for exactly this many watches and waits. */
const fitting = 32;
const limitsOf = {
  "the memory of a client": () => new Budget({ ...ample, ownerBytesMax: MiB }),
  "the memory of the node": () => new Budget({ ...ample, heldBytesMax: MiB }),
  "the files of a client": () => new Budget(ample, { ...files, clientConnectionsMax: fitting }),
  "the files of the node": () => new Budget(ample, { ...files, connectionsMax: fitting }),
};

type Sent = readonly [method: string, path: string, body?: string];

const lockOf = (owner: string): string => JSON.stringify({ owner, ttl: "1m" });
const lasting: readonly ((at: number) => Sent)[] = [
  () => ["GET", "/v1/watch?key=quiet"],
  () => ["GET", "/v1/events"],
  () => ["GET", "/v1/kv/missing?wait=60s"],
  (at) => ["POST", "/v1/locks/busy?wait=60s", lockOf(`waiter-${at}`)],
  () => ["POST", "/v1/queues/empty/?wait=60s"],
];

async function started(context: TestContext, budget: Budget, changes: Partial<Config> = {}) {
  const server = await startServer(changes, { budget });
  context.after(() => server.close());
  const { url } = await server.listen();
  /** Sends a request on a new connection, and resolves to the head of the answer. */
  const send = (...[method, path, body]: Sent) =>
    new Promise<{ status: number; closes: boolean }>((resolve, reject) => {
      const headers = /watch|events|wait=60s/.test(path) ? { connection: "keep-alive" } : {};
      request(`${url}${path}`, { method, headers, agent: false }, (answer) => {
        answer.resume();
        resolve({ status: answer.statusCode ?? 0, closes: answer.headers.connection === "close" });
      })
        .on("error", reject)
        .end(body);
    });
  return { server, url, send, load: () => server.keyspace.callLimits.load };
}

for (const [name, budgetOf] of Object.entries(limitsOf)) {
  test(`short requests have room when watches and waits fill ${name}`, async (context) => {
    const budget = budgetOf();
    const { server, send, load } = await started(context, budget);
    for (const lock of ["busy", "mine"]) {
      await server.request({ method: "POST", url: `/v1/locks/${lock}`, payload: lockOf("me") });
    }
    for (let at = 0; at < fitting; at++) {
      void send(...(lasting[at % lasting.length]?.(at) ?? assert.fail()));
      while (load().watchers <= at) {
        await new Promise(setImmediate);
      }
    }
    const settled = () => until("the others have left", () => budget.heldBytes === MiB);
    for (const sent of lasting) {
      const { status, closes } = await send(...sent(fitting));
      assert.deepEqual([status, closes], [name.endsWith("client") ? 429 : 503, true]);
    }
    const short: readonly Sent[] = [
      ["PUT", "/v1/locks/mine", lockOf("me")],
      ["DELETE", "/v1/locks/mine?owner=me"],
      ["POST", "/v1/locks/mine?wait=1s", lockOf("me")],
      ["PUT", "/v1/kv/jobs/1", "x".repeat(10_000)],
      ["GET", "/v1/kv/jobs/1"],
      ["POST", "/v1/queues/jobs/?wait=1s&owner=me"],
    ];
    for (const sent of short) {
      assert.ok((await send(...sent)).status < 300, sent.join(" "));
    }
    const { holder } = (await server.request({ url: "/v1/locks/jobs/1" })).json();
    assert.equal((await send("DELETE", `/v1/queues/jobs/1?token=${holder.token}`)).status, 200);
    await settled();
    assert.equal(load().watchers, fitting);
    await server.close();
    await until("all memory is free", () => budget.heldBytes === 0);
    assert.equal(budget.open("later").lastingRefusal(MiB), null);
  });
}

test("requests in progress leave room for each other kind", async (context) => {
  const { server, send, load } = await started(context, new Budget(ample), {
    inflightRequestsMax: 4,
  });
  await send("POST", "/v1/locks/mine", lockOf("me"));
  const gate = Promise.withResolvers<void>();
  server.service.intercept = (_, { type }) => (type === "get" ? gate.promise : undefined);
  const waits = [1, 2].map(() => send("GET", "/v1/kv/a?wait=1ms"));
  await until("two waits have begun", () => load().requests === 2);
  assert.equal((await send("GET", "/v1/kv/a?wait=1ms")).status, 429);
  assert.equal((await send("PUT", "/v1/kv/b", "1")).status, 201);
  const reads = [1, 2].map(() => send("GET", "/v1/kv/a"));
  await until("two reads have begun", () => load().requests === 4);
  assert.equal((await send("PUT", "/v1/kv/b", "1")).status, 429);
  assert.equal((await send("PUT", "/v1/locks/mine", lockOf("me"))).status, 200);
  assert.equal((await send("DELETE", "/v1/locks/mine?owner=me")).status, 200);
  gate.resolve();
  await Promise.all([...waits, ...reads]);
});

test("a refused watch tells its program, and opens when there is room", async (context) => {
  const { url, load } = await started(context, new Budget(ample), { watchersMax: 1 });
  const warn = context.mock.method(console, "warn", () => {});
  const client = new Flotilla({ endpoints: url });
  context.after(() => client.close());
  const first = client.watch({ key: "a" });
  await first.next();
  const reasons: string[] = [];
  const listening = client.watch({
    key: "a",
    onConnection: (state) => state.isConnected || reasons.push(state.reason),
  });
  void listening.next();
  await until("the listener has the reason", () => reasons.length > 0);
  assert.match(reasons.join(), /up to 1 watches and waits/);
  await listening.return(undefined);
  assert.equal(warn.mock.callCount(), 0);
  const others = [client.watch({ key: "a" }), client.watch({ key: "a" })];
  const opened = Promise.race(others.map((each) => each.next()));
  await until("the client warns", () => warn.mock.callCount() > 0);
  await first.return(undefined);
  assert.equal((await opened).value.type, "synced");
  assert.equal(load().watchers, 1);
  assert.equal(warn.mock.callCount(), 1);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /keeps trying after too_many_watchers/);
});

test("the pauses of a refused wait grow, and those of a short request do not", () => {
  const endpoints = new Endpoints(["node"], () => Promise.reject(new Error("unused")));
  const failure = { code: "client_limit", message: "" };
  const miss = { failure, applied: "no", isRetryable: true, retryAfterMs: 1000 } as const;
  const pausesOf = (rounds: Backoff) =>
    [0, 1, 2, 3, 4].map((at) => rounds.pauseAfter(endpoints.choose(null, new Set()), at, miss));
  assert.ok(Math.max(...pausesOf(new Backoff(endpoints))) <= 500);
  assert.ok(Math.max(...pausesOf(new Backoff(endpoints, now() + 60_000))) >= 4000);
  assert.ok(Math.max(...pausesOf(new Backoff(endpoints, now() + 1000))) <= 1000);
});

test("if a node takes no stream, a client opens a few watches at a time", async (context) => {
  const held: ServerResponse[] = [];
  const node = await startScriptedNode(context, ({ method }, response) =>
    method === "GET" ? void held.push(response) : void response.writeHead(405).end(),
  );
  const client = new Flotilla({ endpoints: node.url });
  context.after(() => client.close());
  const firsts = Array.from({ length: 100 }, () => client.watch({ key: "a" }).next());
  for (const count of [32, 32, 32, 4]) {
    await until("the watches have arrived", () => held.length >= count);
    assert.equal(held.length, count);
    for (const response of held.splice(0)) {
      response.writeHead(200, { "content-type": "text/event-stream" });
      response.write("event: progress\nid: 1\ndata: {}\n\n");
    }
  }
  await Promise.all(firsts);
});

test("a renewal passes the crowd of its own client", async (context) => {
  const budget = new Budget(ample);
  const { server, send } = await started(context, budget);
  await send("POST", "/v1/locks/mine", lockOf("me"));
  const account = budget.open(clientOf({ remoteAddress: "127.0.0.1" }));
  // Each piece uses up a round, and takes a place at the end again.
  let passed = 0;
  let isCrowded = true;
  const piece = (): void => {
    passed += 1;
    if (isCrowded) {
      schedulerOf(budget).inSlice(account, 1000, piece);
    }
  };
  Array.from({ length: 500 }, piece);
  server.app.fastify.server.once("request", () => (passed = 0));
  const { status } = await send("PUT", "/v1/locks/mine", lockOf("me"));
  isCrowded = false;
  assert.equal(status, 200);
  assert.ok(passed < 250, `${passed} pieces came first`);
});
