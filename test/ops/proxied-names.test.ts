import assert from "node:assert/strict";
import type { IncomingMessage } from "node:http";
import { describe, test, type TestContext } from "node:test";
import * as fc from "fast-check";
import { Flotilla, NotDoneError } from "../../client/index.ts";
import * as wire from "../../client/connection/http/wire.ts";
import { startServer } from "../server/support.ts";
import { limits } from "../support/limits.ts";
import { fuzzParameters } from "../support/seed.ts";
import { proxyAddress, shippedConfig, startProxy, whyNoProxy } from "./support/proxies.ts";

const skip = (await whyNoProxy("nginx")) ?? (await whyNoProxy("haproxy")) ?? false;
const patient = { timeout: limits.settleMs } as const;

const pieces = [
  ...["/", "/", "//", ".", "..", "/../", "/./", "%2F", "%2e", "%25", "a", "a", "B", "flotilla"],
  ..."%\\;?#&=+:@~ \t\r\n\0\x7f\"'<>[]{}|^`$*,!()äß\u2028\ufeff😀",
];
const names = fc
  .oneof(
    fc.array(fc.constantFrom(...pieces), { minLength: 1, maxLength: 6 }),
    fc.array(fc.constantFrom(..."/.a:@~-_"), { minLength: 1, maxLength: 6 }),
  )
  .map((parts) => parts.join(""));
const examples = ["/app/config", "app//config", "app/config", "app/", "a/../b", "ä".repeat(400)];
/** HAProxy's health check and the clients' discovery can arrive at any time. */
const backgroundRequests = ["/readyz", "/v1/cluster", "/v1/cluster/tokens"];

function nginxWith(location: string, target: string) {
  return (context: TestContext, port: number) => {
    const pass = `proxy_pass http://127.0.0.1:${port}${target};`;
    const config = `server { listen ${proxyAddress}; location ${location} { ${pass} } }`;
    return startProxy(context, "nginx", config);
  };
}

function shipped(name: "nginx" | "haproxy") {
  return async (context: TestContext, port: number) =>
    startProxy(context, name, await shippedConfig(name, [port, port, port]));
}

const proxies = [
  ["nginx with proxy_pass http://host", "", nginxWith("/", "")],
  ["nginx with proxy_pass http://host/", "", nginxWith("/", "/")],
  ["nginx with proxy_pass http://host/ below a prefix", "/a/b/", nginxWith("/a/b/", "/")],
  ["the shipped nginx below a prefix", "/flotilla", shipped("nginx")],
  ["the shipped HAProxy below a prefix", "/flotilla", shipped("haproxy")],
] as const;

for (const [title, prefix, start] of proxies) {
  test(`names arrive unchanged through ${title}`, { skip }, async (context) => {
    const server = await startServer();
    const { port, url } = await server.listen();
    // The client must not find a way around the proxy.
    const view = server.service.cluster.bind(server.service);
    server.service.cluster = () => ({ ...view(), nodes: [] });
    const endpoints = `${await start(context, port)}${prefix}`;
    const client = new Flotilla({ endpoints, ...patient });
    const bypassing = new Flotilla({ endpoints: url, ...patient });
    context.after(() =>
      Promise.all([client.close(), bypassing.close()]).then(() => server.close()),
    );
    /** Asks the server without the proxy and without the client. */
    const direct = (route: string, name: string, method: "GET" | "PUT" | "DELETE" = "GET") =>
      server.request({ method, url: `${route}?key64=${Buffer.from(name).toString("base64url")}` });
    const forNames = (what: string, runs: number, check: (name: string) => Promise<void>) =>
      context.test(what, () =>
        fc.assert(fc.property(names, check), {
          ...fuzzParameters(runs),
          examples: examples.map((name): [string] => [name]),
        }),
      );

    await forNames("keys and prefixes", 80, async (key) => {
      const { revision } = await client.put(key, "value");
      assert.equal((await direct("/v1/kv", key)).headers["flotilla-revision"], revision);
      assert.equal((await client.get(key))?.revision, revision);
      const listed: string[] = [];
      for await (const entry of client.list({ prefix: key })) {
        listed.push(entry.key);
      }
      assert.deepEqual(listed, [key]);
      assert.equal((await client.delete(key)).deleted, true);
    });

    await forNames("a retry that takes another way", 20, async (key) => {
      const options = { idempotencyKey: crypto.randomUUID() };
      assert.equal(await client.increment(key, options), 1n);
      assert.equal(await bypassing.increment(key, options), 1n);
      await direct("/v1/kv", key, "DELETE");
    });

    await forNames("locks and fences", 20, async (name) => {
      const lock = await client.lock(name, { ttl: "10m" });
      const { holder } = (await direct("/v1/locks", name)).json<{ holder?: { token: string } }>();
      assert.equal(holder?.token, lock.token);
      await client.put(name, "fenced", { fence: lock });
      await lock.release();
      assert.equal(await client.holder(name), null);
      await direct("/v1/kv", name, "DELETE");
    });

    await forNames("queues", 20, async (name) => {
      const key = await client.enqueue(`${name}/`, "job");
      assert.equal((await direct("/v1/kv", key)).body, "job");
      const job = await client.take(`${name}/`, { ttl: "10m", wait: 0 });
      assert.equal(job.entry.key, key);
      await job.finish();
      assert.equal((await direct("/v1/kv", key)).statusCode, 404);
    });

    await forNames("TTL groups", 20, async (name) => {
      const group = await client.announceAll(name, "10m", () => Promise.resolve());
      const ended = await direct("/v1/ttl-groups", name, "DELETE");
      assert.equal(ended.json<{ deleted: boolean }>().deleted, true, ended.body);
      await group.end();
    });

    await forNames("users and roles", 30, async (name) => {
      for (const [route, pathOf] of [
        ["/v1/users/", wire.userPath],
        ["/v1/roles/", wire.rolePath],
      ] as const) {
        const path = await Promise.resolve(name)
          .then(pathOf)
          .catch(() => null);
        // A proxy may refuse a request, but must not pass on another name.
        const arrived: string[] = [];
        const note = (request: IncomingMessage) => arrived.push(request.url ?? "");
        server.app.fastify.server.on("request", note);
        if (path !== null) {
          await (await fetch(`${endpoints.replace(/\/$/, "")}${path}`)).text();
        }
        server.app.fastify.server.off("request", note);
        for (const target of arrived.filter((each) => !backgroundRequests.includes(each))) {
          assert.equal(decodeURIComponent(target), route + name);
        }
      }
    });
  });
}

describe("the client refuses", () => {
  test("names that would lead to another path", () => {
    for (const name of ["", ".", "..", "ann/../bob", "/ann", "ann/", "a\\b", "ann;x", "%61nn"]) {
      for (const pathOf of [wire.userPath, wire.rolePath, wire.nodePath, wire.jobPath]) {
        assert.throws(() => pathOf(name), NotDoneError, name);
      }
    }
    assert.equal(wire.userPath("ann.b@example.com"), "/v1/users/ann.b%40example.com");
  });

  test("an endpoint with a query or a fragment", () => {
    for (const endpoints of ["http://example.invalid/#/keys", "example.invalid/?a"]) {
      assert.throws(() => new Flotilla({ endpoints }), /cannot contain \? or #/);
    }
  });
});
