import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import cookies from "@fastify/cookie";
import rateLimit from "@fastify/rate-limit";
import fastifySession from "@fastify/session";
import expressSession from "express-session";
import Fastify, { type FastifyInstance } from "fastify";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import { expressSessionStore, fastifySessionStore } from "../../../client/adapters/session.ts";
import { Flotilla } from "../../../client/index.ts";
import { startServer } from "../../server/support.ts";
import { limits } from "../../support/limits.ts";
import { stopClock } from "./memory-client.ts";

const hourMs = 3_600_000;
const secret = "s".repeat(32);

/** Starts a node. `visit` returns the requests that one web request has caused there. */
async function start(context: TestContext, featureLevel: number) {
  const server = await startServer();
  const { service } = server;
  const client = new Flotilla({ endpoints: (await server.listen()).url, timeout: limits.stepMs });
  context.after(() => client.close().then(server.close));
  service.featureLevel = featureLevel;
  if (featureLevel > 8) {
    // The first tick raises the feature level of the shards.
    await service.advance(0);
  }
  const seen: string[] = [];
  service.intercept = (_, { type }) => void seen.push(type);
  const tick = stopClock(context);
  const visitorOf = (app: FastifyInstance) => {
    let cookie = "";
    return async (url = "/"): Promise<string> => {
      tick(1);
      const { headers } = await app.inject({ url, headers: { cookie } });
      cookie = String(headers["set-cookie"] ?? cookie).replace(/;.*/, "");
      return seen.splice(0).join(" ");
    };
  };
  return { client, service, visitorOf };
}

/** Returns an application that changes its session only at `/change`. */
async function sessionApp(library: string, client: Flotilla, lifetime: { maxAge?: number }) {
  const app = Fastify();
  const options = { secret, cookie: { secure: false, ...lifetime }, saveUninitialized: false };
  const act = (url: string, session: object): string => {
    Object.assign(session, url === "/change" ? { at: Date.now() } : {});
    return "done";
  };
  if (library === "@fastify/session") {
    await app.register(cookies);
    await app.register(fastifySession, { ...options, store: fastifySessionStore(client) });
    return app.get("/*", ({ url, session }) => act(url, session));
  }
  const store = expressSessionStore(expressSession, client);
  const middleware = expressSession({ ...options, resave: false, store });
  return app.get("/*", ({ raw, url }, reply) => {
    const answer = () => void reply.raw.end(act(url, Reflect.get(raw, "session")));
    middleware(raw as never, reply.hijack().raw as never, answer);
  });
}

for (const level of [8, 9]) {
  for (const library of ["express-session", "@fastify/session"]) {
    test(`at level ${level}, ${library} needs one read and one write`, async (context) => {
      const { client, visitorOf } = await start(context, level);
      for (const [lifetime, renewal] of [
        [{}, "get touch"],
        [{ maxAge: hourMs }, "get put"],
      ] as const) {
        const visit = visitorOf(await sessionApp(library, client, lifetime));
        const requests = [await visit("/change"), await visit(), await visit("/change")];
        assert.deepEqual(requests, ["put", renewal, "get put"]);
      }
    });
  }

  const counting = level === 8 ? "increment get" : "increment";
  test(`at level ${level}, a rate limit needs: ${counting}`, async (context) => {
    const { client, visitorOf } = await start(context, level);
    for (const [option, refusal] of [
      ["plain", counting],
      ["continueExceeding", `${counting} transaction`],
      ["exponentialBackoff", `${counting} transaction`],
    ] as const) {
      const app = Fastify();
      const store = rateLimitStore(client, { prefix: `${option}/` });
      await app.register(rateLimit, { max: 2, timeWindow: hourMs, store, [option]: true });
      const visit = visitorOf(app.get("/", () => "done"));
      const requests = [await visit(), await visit(), await visit(), await visit()];
      assert.deepEqual(requests, [counting, counting, refusal, refusal]);
    }
  });
}

test("at level 8, an increment does not report the time of the next window", async (context) => {
  const { client, service } = await start(context, 8);
  const options = { ttl: "new:1h", withExpiry: true } as const;
  assert.deepEqual(await client.increment("n", options), { value: 1n, expiresInMs: hourMs });
  for (const next of [() => client.increment("n", { ttl: "1h" }), () => {}]) {
    service.intercept = async (_, { type }) => {
      if (type === "get") {
        await client.delete("n");
        await next();
      }
    };
    assert.deepEqual(await client.increment("n", options), { value: 2n, expiresInMs: 0 });
  }
});
