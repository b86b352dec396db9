import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { promisify } from "node:util";
import rateLimit, { type RateLimitPluginOptions } from "@fastify/rate-limit";
import Fastify from "fastify";
import { rateLimitStore } from "../../../client/adapters/rate-limit.ts";
import type { Flotilla } from "../../../client/index.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";
import { collect, fresh } from "./support.ts";

const hourMs = 3_600_000;

async function open(client: Flotilla, options: RateLimitPluginOptions) {
  const prefix = fresh();
  const store = rateLimitStore(client.within(prefix));
  const app = Fastify();
  await app.register(rateLimit, { max: 1, timeWindow: hourMs, store, ...options });
  app.get("/", () => "passed");
  const counters = () => collect(client.list({ prefix }));
  return {
    app,
    counters,
    /** Returns the status, and the hours of the window in the answer and in the node. */
    get: async (url = "/"): Promise<string> => {
      const { statusCode, headers } = await app.inject(url);
      const times = [
        Number(headers["x-ratelimit-reset"]) * 1000,
        (await counters())[0]?.expiresInMs,
      ];
      return [statusCode, ...times.map((ms) => Math.round((ms ?? 0) / hourMs))].join(" ");
    },
    /** Gives the only window another time. */
    setWindow: async (ms: number) => client.touch((await counters())[0]?.key ?? "", ms),
  };
}

/** Checks how windows begin, go on and end. */
export async function runWindowCases(context: TestContext, client: Flotilla): Promise<void> {
  await context.test("later requests do not extend a window, and ban follows", async () => {
    const { get, setWindow, counters } = await open(client, { timeWindow: 5 * hourMs, ban: 1 });
    assert.equal(await get(), "200 5 5");
    await setWindow(2 * hourMs);
    assert.deepEqual([await get(), await get()], ["429 2 2", "403 2 2"]);
    await setWindow(1);
    await eventually("the window has ended", limits.stepMs, async () =>
      (await counters()).length === 0 ? true : null,
    );
    assert.equal(await get(), "200 5 5");
  });

  await context.test("the window goes on after a refund to zero", async () => {
    const { app, get, setWindow } = await open(client, { timeWindow: 5 * hourMs });
    const limit = app.createRateLimit();
    app.get("/refund", { config: { rateLimit: false } }, (request) =>
      limit(request, { refund: true }),
    );
    await get();
    await setWindow(2 * hourMs);
    await app.inject("/refund");
    assert.equal(await get(), "200 2 2");
  });

  await context.test("the arguments of version 9 of the plugin are refused", async () => {
    const store = new (rateLimitStore(client.within(fresh())))({ max: 5, timeWindow: hourMs });
    const count = promisify((done: (error: Error | null) => void) => store.incr("k", done, 5, -1));
    await assert.rejects(count, /10 or later/);
  });

  await context.test("continueExceeding restarts the window only above the limit", async () => {
    const { get, setWindow } = await open(client, { max: 2, continueExceeding: true });
    await get();
    await setWindow(3 * hourMs);
    assert.deepEqual([await get(), await get()], ["200 3 3", "429 1 1"]);
  });

  await context.test("exponentialBackoff doubles the pause, up to the longest one", async () => {
    const { app, get } = await open(client, { exponentialBackoff: true });
    const answers = [await get(), await get(), await get(), await get()];
    assert.deepEqual(answers, ["200 1 1", "429 1 1", "429 2 2", "429 4 4"]);
    await Promise.all(Array.from({ length: 30 }, () => app.inject("/")));
    assert.equal(await get(), "429 87600 87600");
  });

  await context.test("functions choose the key, the limit and the window", async () => {
    const { get } = await open(client, {
      keyGenerator: (request) => (request.url === "/" ? 7 : "{/".repeat(2000)),
      max: (_, key) => (typeof key === "number" ? 0 : 1.5),
      timeWindow: () => 2 * hourMs + 0.5,
      continueExceeding: true,
    });
    const answers = [await get(), await get("/?long"), await get("/?long")];
    assert.deepEqual(answers, ["429 2 2", "200 2 2", "429 2 2"]);
  });
}

/** Checks a refusal that two requests of other processes overtake before it sets its pause. */
export async function runOvertakenRefusal(client: Flotilla): Promise<void> {
  const key = "rate-limits/group g|k";
  for (const [option, hours] of Object.entries({ continueExceeding: 1, exponentialBackoff: 4 })) {
    const view = client.within(fresh());
    const Store = rateLimitStore({
      get: view.get.bind(view),
      increment: view.increment.bind(view),
      txn: async (...all) => {
        if ((await view.get(key))?.text() === "1") {
          await view.increment(key, { by: 2, ttl: 9 * hourMs });
        }
        return view.txn(...all);
      },
    });
    const store = new Store({ groupId: "g", [option]: true });
    await promisify((done: (error: Error | null) => void) => store.incr("k", done, hourMs, 0))();
    assert.equal(Math.round(Number((await view.get(key))?.expiresInMs) / hourMs), hours, option);
  }
}

/** Checks which requests share a count. */
export async function runCountCases(context: TestContext, client: Flotilla): Promise<void> {
  await context.test("routes have their own counts, unless they form a group", async () => {
    const { app } = await open(client, {});
    app.get("/plain", () => "");
    for (const url of ["/a", "/b", "/group1", "/group2"]) {
      const group = url.startsWith("/group") ? { groupId: "g" } : {};
      app.get(url, { config: { rateLimit: { max: 1, ...group } } }, () => "");
    }
    const statuses: number[] = [];
    for (const url of ["/", "/plain", "/a", "/b", "/a", "/group1", "/group2"]) {
      statuses.push((await app.inject(url)).statusCode);
    }
    assert.deepEqual(statuses, [200, 429, 200, 200, 429, 200, 429]);
  });

  await context.test("scopes, constraints and functions keep limits apart", async () => {
    const store = rateLimitStore(client.within(fresh()));
    const app = Fastify();
    const config = { rateLimit: false as const };
    for (const hours of [1, 2]) {
      await app.register(async (scope) => {
        await scope.register(rateLimit, { max: 1, timeWindow: hours * hourMs, store });
        scope.get(`/scope${hours}`, () => "");
        const constraints = { host: new RegExp(`^h${hours}$`) };
        scope.get("/host", { constraints, config: { rateLimit: {} } }, () => "");
        if (hours === 1) {
          scope.get("/host", { config: { rateLimit: {} } }, () => "");
          scope.get("/f", { config, preHandler: scope.rateLimit({ max: () => 1 }) }, () => "");
          scope.get("/g", { config, preHandler: scope.rateLimit({ max: () => 1.5 }) }, () => "");
        }
      });
    }
    const requests = ["/scope1", "/scope2", "/f", "/g", "/host"].map((url) => ({ url }));
    const hosts = ["h1", "h2"].map((host) => ({ url: "/host", headers: { host } }));
    for (const expected of [200, 429]) {
      for (const request of [...requests, ...hosts]) {
        assert.equal((await app.inject(request)).statusCode, expected, JSON.stringify(request));
      }
    }
  });

  await context.test("limits that cannot be told apart are refused", async () => {
    const { app } = await open(client, {});
    const limitTo = (max: number) => app.rateLimit({ max: () => max });
    limitTo(1);
    assert.throws(() => limitTo(2), /groupId/);
    app.rateLimit({ max: 3 });
    assert.throws(() => app.rateLimit({ max: 3 }), /groupId/);
    app.rateLimit({ max: 3, groupId: "g" });
    app.rateLimit({ max: 3, groupId: "g" });
    const Store = rateLimitStore(client);
    assert.ok(new Store({ max: 1 }));
    assert.throws(() => new Store({ max: 1 }), /its own prefix/);
  });

  await context.test("a look counts nothing, and a refund stops at zero", async () => {
    const { app, counters } = await open(client, { global: false });
    const [limit, other] = [app.createRateLimit({ max: 5 }), app.createRateLimit({ max: 6 })];
    const [look, refund] = [{ increment: false }, { refund: true }];
    app.get("/steps", async (request) => {
      const results = [await other(request)];
      for (const step of [refund, look, {}, {}, look, refund, refund, refund]) {
        results.push(await limit(request, step));
      }
      return results.map((result) => (result.isAllowed ? null : result.remaining));
    });
    assert.deepEqual((await app.inject("/steps")).json(), [5, 5, 5, 4, 3, 3, 4, 5, 5]);
    assert.ok((await counters()).every(({ expiresInMs }) => expiresInMs !== null));
  });
}
