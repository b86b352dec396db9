import assert from "node:assert/strict";
import { once } from "node:events";
import { type IncomingMessage, request as send } from "node:http";
import { after, before, describe, test } from "node:test";
import type { InjectOptions } from "fastify";
import { defaultRequest, type Document, operationsOf } from "./examples.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer, type TestServer } from "./support.ts";

/** Routes that every user may use. Their answers contain no data about keys. */
const forUsers = new Set([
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
  "get /v1/nodes/targets",
]);
const forAdministrators =
  /^\w+ \/v1\/(backups|namespaces(?!.*keys)|restores|users|roles|nodes|shards|replication-factor|leader-zones|recovery|compaction|jobs|debug\/hot-keys)\b/;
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
    server = await startServer({}, { access: access.control });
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
      assert.ok(path.startsWith("/v1/restores") ? isPastGate : isDone, where);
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
