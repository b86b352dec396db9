import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import cookies from "@fastify/cookie";
import fastifySession from "@fastify/session";
import expressSession from "express-session";
import Fastify from "fastify";
import { expressSessionStore, fastifySessionStore } from "../../../client/adapters/session.ts";
import type { Flotilla } from "../../../client/index.ts";
import { compare, memoryClient, stopClock } from "./memory-client.ts";

interface Session {
  count?: number;
  cookie: { maxAge: number; expires: Date };
}
type Action = (session: Session) => unknown;

const libraries = ["express-session", "@fastify/session"] as const;
const dayMs = 86_400_000;
const method = (name: string) => (session: Session) =>
  promisify(Reflect.get(session, name)).call(session);
const [logout, regenerate, save] = [method("destroy"), method("regenerate"), method("save")];
const look: Action = () => {};
const change: Action = (session) => (session.count = (session.count ?? 0) + 1);
const lastFor = (ms: number) => (session: Session) => [
  (session.cookie.maxAge = ms),
  change(session),
];

/** Returns one user of an application. A request answers with the count that it has found. */
async function openApp(library: string, client: Flotilla | null, given: object = {}) {
  const app = Fastify();
  const actions: Action[] = [];
  const options = { secret: "s".repeat(32), cookie: { maxAge: 10_000, secure: false }, ...given };
  const act = async (url: string, session: unknown) => {
    const found = String((session as Session).count);
    await actions[Number(url.slice(1))]?.(session as Session);
    return found;
  };
  if (library === "express-session") {
    const store = client && { store: expressSessionStore(expressSession, client) };
    const middleware = expressSession({
      resave: false,
      saveUninitialized: false,
      ...options,
      ...store,
    });
    app.get("/*", ({ raw, url }, reply) => {
      const answer = async () => reply.raw.end(await act(url, Reflect.get(raw, "session")));
      Object.assign(raw, { res: reply.raw });
      middleware(raw as never, reply.hijack().raw as never, () => void answer());
    });
  } else {
    await app.register(cookies);
    await app.register(fastifySession, {
      ...options,
      ...(client && { store: fastifySessionStore(client) }),
    });
    app.get("/*", (request) => act(request.url, request.session));
  }
  const user = {
    cookie: "",
    expires: undefined as Date | undefined,
    /** The user keeps expired and cleared cookies, so that only the store decides. */
    async request(action: Action): Promise<string> {
      const url = `/${actions.push(action) - 1}`;
      const answer = await app.inject({ url, headers: { cookie: user.cookie } });
      for (const { name, value, expires } of answer.cookies.filter((each) => each.value !== "")) {
        Object.assign(user, { cookie: `${name}=${encodeURIComponent(value)}`, expires });
      }
      return answer.body;
    },
    /** Runs `meanwhile` after the request has loaded its session. */
    slow: (action: Action, meanwhile: () => unknown) =>
      user.request(async (session) => [await meanwhile(), await action(session)]),
  };
  return user;
}

for (const library of libraries) {
  test(`${library} answers as with its store in memory`, (context) =>
    compare(context, 8, async (prng, client, tick) => {
      const user = await openApp(library, client, {
        rolling: prng.chance(0.5),
        resave: prng.chance(0.5),
        saveUninitialized: prng.chance(0.5),
        unset: prng.pick(["keep", "destroy"]),
        cookie: { secure: false, ...prng.pick([{}, { maxAge: 10_000 }, { maxAge: 10_000 }]) },
      });
      const shorten: Action = (session) => (session.cookie.maxAge = 5000);
      const actions = [
        look,
        look,
        change,
        change,
        lastFor(20_000),
        shorten,
        logout,
        regenerate,
        save,
      ];
      const steps = [
        () => user.request(prng.pick(actions)),
        () => user.request(prng.pick(actions)),
        () => user.slow(change, () => user.request(prng.pick([look, change]))),
        () => user.slow(change, () => tick(prng.pick([1, 2, 4000]))),
        () => tick(prng.pick([1, 4999, 5000, 9999, 10_000, 10_001])),
      ];
      const seen: unknown[] = [];
      for (let step = 0; step < 25; step++) {
        seen.push([await prng.pick(steps)(), user.expires]);
        // In memory, the successor of an expired session inherits its lifetime.
        if (library === "@fastify/session" && Number(user.expires) <= Date.now()) {
          seen.push(await user.request(look));
          Object.assign(user, { cookie: "", expires: undefined });
        }
      }
      return seen;
    }));

  for (const [name, action] of Object.entries({ nothing: look, data: change })) {
    test(`${library}: a slow request that changes ${name} keeps a later expiry`, async (context) => {
      const tick = stopClock(context);
      const user = await openApp(library, memoryClient());
      await user.request(change);
      await user.slow(action, () => user.request(lastFor(30 * dayMs)));
      if (library === "@fastify/session") {
        assert.equal(Number(user.expires), Date.now() + 30 * dayMs, "the browser's cookie");
      }
      tick(29 * dayMs);
      assert.equal(await user.request(look), "2");
    });
  }

  test(`${library}: a slow request can shorten a session that another renews`, async (context) => {
    const tick = stopClock(context);
    const user = await openApp(library, memoryClient());
    await user.request(change);
    await user.slow(lastFor(1000), () => [tick(1), user.request(look)][1]);
    tick(1000);
    assert.equal(await user.request(look), "undefined");
  });

  test(`${library}: a logout stands against a slow request`, async () => {
    for (const end of [logout, regenerate]) {
      const user = await openApp(library, memoryClient());
      await user.request(change);
      const { cookie } = user;
      await user.slow(change, () => user.request(end));
      user.cookie = cookie;
      assert.equal(await user.request(look), "undefined");
    }
  });
}

test("express-session saves a session that expires during its request", async (context) => {
  const tick = stopClock(context);
  const user = await openApp("express-session", memoryClient());
  await user.request(change);
  tick(9999);
  await user.slow(change, () => tick(5000));
  assert.equal(await user.request(look), "2");
});

test("express-session saves a request that ends long after the expiry", async (context) => {
  const tick = stopClock(context);
  for (const [meanwhile, expected] of [
    [look, "2"],
    [logout, "undefined"],
  ] as const) {
    const client = memoryClient();
    const user = await openApp("express-session", client, { cookie: { maxAge: 100 } });
    const held = Promise.withResolvers<void>();
    await user.request(change);
    tick(99);
    const touch = client.touch.bind(client);
    client.touch = ((...all: Parameters<typeof touch>) =>
      touch(...all).finally(held.resolve)) as typeof touch;
    await user.slow(change, async () => {
      await Promise.race([held.promise, setTimeout(5000, null, { signal: context.signal })]);
      await (meanwhile === logout && user.request(logout));
      tick(50_000);
    });
    assert.equal(await user.request(look), expected);
  }
});

test("Calls that are not awaited act as in the store of express-session", (context) =>
  compare(context, 15, async (prng, client, tick) => {
    const store = client
      ? expressSessionStore(expressSession, client)
      : new expressSession.MemoryStore();
    const call = async (name: string, ...all: unknown[]) => [
      name,
      (await promisify(Reflect.get(store, name)).call(store, ...all)) ?? null,
    ];
    const id = () => prng.pick(["a", "__proto__", "b/|", "é".repeat(300)]);
    const data = () => ({ n: prng.next(), cookie: { expires: new Date(Date.now() + 10) } });
    const calls = [
      () => call("set", id(), data()),
      () => call("set", id(), data()),
      () => call("touch", id(), data()),
      () => call("get", id()),
      () => (prng.chance(0.2) ? call("clear") : call("destroy", id())),
    ];
    const seen: unknown[] = [];
    for (let group = 0; group < 10; group++) {
      const pending = Array.from({ length: prng.between(1, 8) }, () => prng.pick(calls)());
      seen.push(...(await Promise.all([...pending, call("all"), call("length")])));
      tick(prng.pick([0, 1, 9, 10, 11]));
    }
    return seen;
  }));

test("all, length and clear leave a store with a longer prefix alone", async () => {
  const client = memoryClient();
  const store = fastifySessionStore(client);
  await client.put("sessions/old", { cookie: {} });
  await client.put("sessions/admin/a", { cookie: {} });
  assert.deepEqual({ ...(await promisify(store.all.bind(store))()) }, { old: { cookie: {} } });
  await promisify(store.clear.bind(store))();
  assert.equal(await promisify(store.length.bind(store))(), 0);
  assert.ok(await client.get("sessions/admin/a"));
});

test("A touch keeps the digits that another language has written", async () => {
  const client = memoryClient();
  const store = fastifySessionStore(client);
  const textWith = (cookie: object) =>
    `{"user":1234567890123456789,"cookie":${JSON.stringify(cookie)}}`;
  const cookie = { expires: new Date(Date.now() + 2 * dayMs) };
  await client.put("sessions/a", textWith({}));
  await promisify(store.touch.bind(store))("a", { cookie });
  assert.equal((await client.get("sessions/a"))?.text(), textWith(cookie));
});

test("A store refuses a ttl of 0, which does not mean forever", () => {
  assert.throws(() => fastifySessionStore(memoryClient(), { ttl: 0 }), /ends at once/);
});

test("An id may be a number, and a value that is no session is not counted", async () => {
  const client = memoryClient();
  const store = fastifySessionStore(client);
  await client.put("sessions/note", "{no JSON");
  await client.put("sessions/empty", "null");
  await promisify(store.set.bind(store))(17 as never, { cookie: {} });
  assert.deepEqual({ ...(await promisify(store.all.bind(store))()) }, { 17: { cookie: {} } });
});
