import assert from "node:assert/strict";
import { once } from "node:events";
import { type IncomingMessage, request as send } from "node:http";
import { after, before, describe, test, type TestContext } from "node:test";
import type { InjectOptions } from "fastify";
import { describeFailure } from "../../client/cli/base/failure.ts";
import { NotDoneError } from "../../client/base/errors.ts";
import { noLongerValid, notConfirmed } from "../../server/base/access/authorize.ts";
import { RefusalWait } from "../../server/base/access/refusal-wait.ts";
import { etcdErrorOf } from "../../server/protocols/etcd/errors.ts";
import { AuditLog } from "../../server/base/access/audit-log.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { defaultRequest, type Document, operationsOf } from "./examples.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer, type TestServer } from "./support.ts";

/** Routes that every user may use. Their answers contain no data about keys. */
const forUsers = new Set([
  "patch /v1/watch",
  "get /v1/access",
  "get /v1/cluster",
  "get /v1/cluster/tokens",
  "get /v1/cluster/ring",
  "get /v1/cluster/ring/{key}",
]);
const forMetrics = new Set([
  "get /metrics",
  "get /v1/backups",
  "get /v1/backups/stored",
  "get /v1/compaction",
  "get /v1/debug/slow",
  "get /v1/events",
  "get /v1/cluster/sizes",
  "get /v1/health",
  "get /v1/jobs",
  "get /v1/jobs/{id}",
  "get /v1/nodes",
  "get /v1/nodes/can-stop",
  "get /v1/nodes/history",
  "get /v1/usage",
  "get /v1/nodes/targets",
]);
const forAdministrators =
  /^\w+ \/v1\/(backups|namespaces(?!.*keys)|restores|users|roles|nodes|machines|shards|replication-factor|leader-zones|recovery|compaction|jobs|debug\/hot-keys)\b/;
const forEverybody = new Set(["get /livez", "get /readyz"]);

/** Returns the user with the fewest rights that may use a route. */
function leastUser(route: string): string {
  return forUsers.has(route)
    ? "nobody"
    : forMetrics.has(route)
      ? "operator"
      : forAdministrators.test(route)
        ? "root"
        : "program";
}

/**
 * Returns the users that may not use a route. `least` is the user with the fewest rights that may
 * use the route.
 */
function othersThan(least: string): readonly string[] {
  return (
    { nobody: [], operator: ["nobody", "program"], program: ["nobody", "operator"] }[least] ?? [
      "nobody",
      "operator",
      "program",
    ]
  );
}

describe("the access rule of every route", () => {
  let server: TestServer;
  let access: MemoryAccess;
  before(async () => {
    access = new MemoryAccess();
    server = await startServer(
      { loginIssuer: new Map([["corp", "https://corp.invalid"]]) },
      { access: access.control },
    );
    access.grant("nobody", []);
    access.grant("operator", [["", "metrics"]]);
    access.grant("program", [["", "read", "write", "lock", "watch"]]);
    access.administrator("root");
  });
  after(() => server.close());

  const as = (request: InjectOptions, user: string | null): InjectOptions => ({
    ...request,
    headers: {
      ...request.headers,
      ...(user === null ? {} : { authorization: `Bearer ${access.tokenOf(user)}` }),
    },
  });

  test("every route needs a token and the right role", async () => {
    const document = (await server.request({ url: "/openapi.json" })).json<Document>();
    for (const { path, method, operation } of operationsOf(document)) {
      const route = `${method} ${path}`;
      const request = defaultRequest(path, method, operation);
      if (forEverybody.has(route)) {
        assert.equal((await server.request(request)).statusCode, 200, route);
        continue;
      }
      for (const token of [null, "flt_wrong"]) {
        const headers = token === null ? {} : { authorization: `Bearer ${token}` };
        const refused = await server.request({
          ...request,
          headers: { ...request.headers, ...headers },
        });
        assert.equal(refused.statusCode, 401, `${route} without a valid token`);
        assert.equal(refused.headers["www-authenticate"], "Bearer", route);
      }
      const least = leastUser(route);
      for (const user of othersThan(least)) {
        const refused = await server.request(as(request, user));
        if (route === "post /v1/batch") {
          const { results } = refused.json<{ results: readonly { code: string }[] }>();
          assert.ok(
            results.every(({ code }) => code === "forbidden"),
            `${route} as ${user}`,
          );
        } else if (route === "post /v1/watch") {
          assert.match(refused.payload, /error\nwatch: 1\n.*"status":403/, `${route} as ${user}`);
        } else if (route === "post /v1/combined") {
          assert.match(refused.payload, /^\{"part":0,"status":403,/, `${route} as ${user}`);
        } else {
          assert.equal(refused.statusCode, 403, `${route} as ${user}: ${refused.payload}`);
        }
      }
      const answer = await server.request(as(request, least));
      const where = `${route} as ${least}: ${answer.statusCode} ${answer.payload}`;
      // A restore needs a binary body and a meta shard. Here it can only get past the gate.
      const isDone = answer.statusCode >= 200 && answer.statusCode < 300;
      const isPastGate = answer.statusCode === 400 || answer.statusCode === 409;
      // The example of a failed or finished job has the token of no claim. No stream is open.
      const isLost =
        (/^(patch|delete) \/v1\/queues/.test(route) && answer.statusCode === 412) ||
        (route === "patch /v1/watch" && answer.statusCode === 404);
      assert.ok(path.startsWith("/v1/restores") ? isPastGate : isDone || isLost, where);
    }
  });
});

test("a body that arrives while the node asks for new tokens is complete", async (context) => {
  const asked = Promise.withResolvers<boolean>();
  const access = new MemoryAccess({ confirm: () => asked.promise });
  access.administrator("root");
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  const { url } = await server.listen();
  const headers = { authorization: `Bearer ${access.tokenOf("new")}` };
  const body = "x".repeat(64 * 1024);
  const answer = fetch(`${url}/v1/kv/a`, { method: "PUT", headers, body });
  while (server.keyspace.callLimits.load.requests === 0) {
    await new Promise(setImmediate);
  }
  // Give the body time to arrive.
  for (let turn = 0; turn < 100; turn += 1) {
    await new Promise(setImmediate);
  }
  access.administrator("new");
  asked.resolve(true);
  assert.equal((await answer).status, 201);
  assert.equal(await (await fetch(`${url}/v1/kv/a`, { headers })).text(), body);
});

test("a client without a token that calls a starting node is refused later", async (context) => {
  const access = new MemoryAccess({ isStarting: true });
  access.administrator("root");
  const known = Promise.withResolvers<void>();
  const server = await startServer({}, { access: access.control, known: known.promise });
  context.after(() => server.close());
  const paths = ["kv/a", "kv?prefix=a", "locks/a", "watch?prefix=a&initial=true&timeout=5s"];
  const answers = paths.map((path) => server.request({ url: `/v1/${path}` }));
  // Give the requests time to pass the gate.
  for (let turn = 0; turn < 100; turn += 1) {
    await new Promise(setImmediate);
  }
  access.start();
  known.resolve();
  for (const { payload } of await Promise.all(answers)) {
    assert.match(payload, /"code":"unauthenticated"/);
  }
});

test("a starting node does not call a token invalid before it knows the users", async (context) => {
  const access = new MemoryAccess({ isStarting: true, bootstrapToken: "first" });
  access.administrator("root");
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  const statusFor = async (token: string) => {
    const headers = { authorization: `Bearer ${token}` };
    return (await server.request({ url: "/v1/access", headers })).statusCode;
  };
  assert.equal(await statusFor(access.tokenOf("root")), 503);
  access.start();
  assert.equal(await statusFor(access.tokenOf("root")), 200);
  assert.equal(await statusFor("wrong"), 401);
});

/** Begins a request to drain a node. The result completes it and resolves to its status. */
async function beginDrain({ keyspace }: TestServer, url: string, token: string) {
  const headers = {
    authorization: `Bearer ${token}`,
    "content-type": "application/json",
    "content-length": 2,
  };
  const request = send(`${url}/v1/nodes/n1/drain`, { method: "POST", headers });
  request.write("{");
  while (keyspace.callLimits.load.requests === 0) {
    await new Promise(setImmediate);
  }
  return async () => {
    request.end("}");
    const [answer] = (await once(request, "response")) as [IncomingMessage];
    answer.resume();
    return answer.statusCode;
  };
}

test("an administrator's request whose body is late is checked again", async (context) => {
  const access = new MemoryAccess();
  access.administrator("root");
  access.administrator("ann");
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  const { url } = await server.listen();
  const end = await beginDrain(server, url, access.tokenOf("ann"));
  access.change({ type: "delete_user", name: "ann" });
  assert.equal(await end(), 401);
  const endOther = await beginDrain(server, url, access.tokenOf("root"));
  assert.equal(await endOther(), 202);
});

test("a node asks the meta shard before it changes the cluster for an administrator", async (context) => {
  let learns = (): boolean => true;
  const access = new MemoryAccess({ confirm: () => Promise.resolve(learns()) });
  access.administrator("root");
  access.administrator("ann");
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  const statusFor = async (user: string) => {
    const headers = { authorization: `Bearer ${access.tokenOf(user)}` };
    return (await server.request({ method: "POST", url: "/v1/nodes/n1/drain", headers }))
      .statusCode;
  };
  assert.equal(await statusFor("ann"), 202);
  learns = () => false;
  assert.equal(await statusFor("ann"), 503);
  learns = () => {
    access.change({ type: "put_user", name: "ann", roles: [] });
    return true;
  };
  assert.equal(await statusFor("ann"), 403);
  assert.equal(await statusFor("root"), 202);
});

test("nobody uses a node that does not know yet whether clients need a token", async (context) => {
  const access = new MemoryAccess({ isStarting: true });
  const server = await startServer({}, { access: access.control });
  context.after(() => server.close());
  const drain = { method: "POST", url: "/v1/nodes/n1/drain" } as const;
  const read = { url: "/v1/kv?prefix=a" };
  assert.equal((await server.request(drain)).statusCode, 503);
  assert.equal((await server.request(read)).statusCode, 503);
  access.start();
  assert.equal((await server.request(drain)).statusCode, 202);
  assert.equal((await server.request(read)).statusCode, 200);
});

/** Starts a node that runs `state.learn` when it asks for users, and keeps its refusals. */
async function startLagging(context: TestContext) {
  const state = { questions: 0, learn: (): boolean | Promise<boolean> => false };
  const confirm = async (): Promise<boolean> => {
    state.questions += 1;
    await new Promise(setImmediate);
    return state.learn();
  };
  const access = new MemoryAccess({ confirm });
  const denied: string[] = [];
  const onDenied = (code: string): void => void denied.push(code);
  const audit = new AuditLog({ output: null, withData: false, onDenied, timers: systemTimers });
  const server = await startServer({}, { access: access.control, audit });
  context.after(() => server.close());
  access.administrator("root");
  access.grant("ann", [["{a}own", "read", "write"]]);
  const send = (user: string, request: InjectOptions) => {
    const headers = { authorization: `Bearer ${access.tokenOf(user)}`, ...request.headers };
    return server.request({ ...request, headers });
  };
  return { state, access, denied, server, send };
}

describe("a node that cannot learn the newest users and roles", () => {
  test("answers 503 to unknown tokens, which share its questions", async (context) => {
    const { state, denied, send } = await startLagging(context);
    const before = state.questions;
    const basic = { authorization: `Basic ${btoa("terraform:new")}` };
    const answers = await Promise.all([
      ...Array.from({ length: 20 }, (_, at) => send(`new${at}`, { url: "/v1/access" })),
      send("new", { url: "/v1/terraform/a", headers: basic }),
    ]);
    for (const answer of answers) {
      const { code, retryable, applied } = answer.json<Record<string, unknown>>();
      assert.deepEqual(
        [answer.statusCode, code, retryable, applied, answer.headers["retry-after"]],
        [503, "no_leader", true, "no", "1"],
      );
    }
    assert.ok(state.questions - before <= 2, `${state.questions} questions`);
    assert.deepEqual(denied, Array(answers.length).fill("no_leader"));
  });

  test("decides alone about allowed requests, and missing or expired tokens", async (context) => {
    const { state, access, server, send } = await startLagging(context);
    const expiresAtMs = Date.now() + 60_000;
    access.grant("old", [], expiresAtMs);
    context.mock.method(Date, "now", () => expiresAtMs);
    const before = state.questions;
    const put = { method: "PUT", url: "/v1/kv/{a}own", payload: "v" } as const;
    assert.equal((await send("ann", put)).statusCode, 201);
    assert.equal((await send("root", { url: "/metrics" })).statusCode, 200);
    assert.equal((await send("old", put)).statusCode, 401);
    assert.equal((await server.request(put)).statusCode, 401);
    assert.equal(state.questions, before);
  });

  test("answers 503 instead of 403 on every route", async (context) => {
    const { access, server, send } = await startLagging(context);
    access.grant("nobody", []);
    const document = (await server.request({ url: "/openapi.json" })).json<Document>();
    for (const { path, method, operation } of operationsOf(document)) {
      const route = `${method} ${path}`;
      const isChecked = !forEverybody.has(route) && !forUsers.has(route);
      // The stand-in for namespaces checks the rights to their keys by itself.
      if (isChecked && path !== "/v1/namespaces/{name}/keys") {
        const { statusCode, payload } = await send(
          "nobody",
          defaultRequest(path, method, operation),
        );
        assert.equal(statusCode, /batch|combined|post \/v1\/watch/.test(route) ? 200 : 503, route);
        assert.match(payload, method === "head" ? /^$/ : /"code":"no_leader"/, route);
      }
    }
  });

  test("names the refusal that it cannot confirm, by the request's deadline", async (context) => {
    const { state, send } = await startLagging(context);
    const unknown = (await send("new", { url: "/v1/access" })).json<Record<string, string>>();
    assert.equal(unknown["unconfirmed"], "unauthenticated");
    const silence = Promise.withResolvers<boolean>();
    state.learn = () => silence.promise;
    const denied = await send("ann", { url: "/v1/kv/other?timeout=50ms" });
    silence.resolve(false);
    const problem = denied.json<Record<string, string>>();
    assert.deepEqual([denied.statusCode, problem["unconfirmed"]], [503, "forbidden"]);
    const failure = { code: "no_leader", message: problem["detail"] ?? "", problem };
    const { text } = describeFailure(new NotDoneError(failure));
    assert.match(text, /as far as this node knows, user ann /);
    assert.doesNotMatch(text, /flotilla status/);
    assert.match(etcdErrorOf(notConfirmed(noLongerValid()))?.message ?? "", /^flotilla: as far as/);
  });

  test("asks again after a question has failed", async () => {
    let questions = 0;
    const catchUp = async () => ++questions > 1 || Promise.reject(new Error("unexpected"));
    const wait = new RefusalWait({ catchUp }, "rights");
    await assert.rejects(wait.next(), /unexpected/);
    assert.equal(await wait.next(), true);
  });

  test("still runs the allowed operations of a batch", async (context) => {
    const { send } = await startLagging(context);
    await send("ann", { method: "PUT", url: "/v1/kv/{a}own", payload: "v" });
    const answer = await send("ann", mixedBatch);
    assert.deepEqual(codesOf(answer), [undefined, "no_leader", undefined, "no_leader"]);
  });
});

const mixedBatch = {
  method: "POST",
  url: "/v1/batch",
  payload: {
    operations: [
      { op: "get", key: "{a}own" },
      { op: "get", key: "{a}other" },
      { op: "put", key: "{a}own2", value: "v" },
      { op: "put", key: "{a}other2", value: "v" },
    ],
  },
} as const;

function codesOf({ payload }: { readonly payload: string }) {
  return (JSON.parse(payload) as { results: { code?: string }[] }).results.map(({ code }) => code);
}

test("a right that the node has not received yet counts at once", async (context) => {
  const { state, access, denied, send } = await startLagging(context);
  for (const key of ["own", "other"]) {
    await send("root", { method: "PUT", url: `/v1/kv/{a}${key}`, payload: "v" });
  }
  const roles = (...names: string[]) =>
    access.change({ type: "put_user", name: "ann", roles: names });
  state.learn = () => (roles("admin"), true);
  const urls = ["/metrics", "/v1/users", "/v1/kv/{a}other", "/v1/kv", "/v1/watch?timeout=1ms"];
  for (const url of urls) {
    roles("ann");
    assert.equal((await send("ann", { url })).statusCode, 200, url);
  }
  roles("ann");
  assert.deepEqual(codesOf(await send("ann", mixedBatch)), Array(4).fill(undefined));
  assert.deepEqual(denied, []);
});
