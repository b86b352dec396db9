// Each change that has begun before `close` ends as it does without it.
import assert from "node:assert/strict";
import { PassThrough } from "node:stream";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { Keyv } from "keyv";
import { KeyvFlotilla } from "../../client/adapters/keyv.ts";
import { rateLimitStore } from "../../client/adapters/rate-limit.ts";
import { fastifySessionStore } from "../../client/adapters/session.ts";
import { Flotilla } from "../../client/index.ts";
import { startServer, type TestServer } from "../server/support.ts";
import { limits } from "../support/limits.ts";
import { changes, methodOf, methodsOf, ofView } from "./methods.ts";

let server: TestServer;
let endpoints: string;
let observer: Flotilla;
let runs = 0;

before(async () => {
  server = await startServer();
  endpoints = (await server.listen()).url;
  observer = new Flotilla({ endpoints });
});
after(async () => {
  await observer.close();
  await server.close();
});

/** Prepares a change of names that begin with `p`. Resolves to the function that begins it. */
type Change = (client: Flotilla, p: string) => Promise<() => unknown>;

/** Returns how a change has ended, and the keys and locks that it has left. */
async function outcomeOf(change: Change, closes: boolean) {
  const p = `{run-${++runs}}`;
  await Promise.all([`${p}k`, `${p}q/1`].map((key) => observer.put(key, "1")));
  await using client = new Flotilla({ endpoints });
  const begin = await change(client, p);
  const stateOf = async () => {
    const { items: locks } = (await server.request({ url: `/v1/locks?prefix=${p}` })).json();
    const { items } = (await server.request({ url: `/v1/kv?prefix=${p}` })).json();
    const keys = items.map((it) => [it.key.slice(p.length), it.version, it.large, it.ttl_ms]);
    return JSON.stringify([locks.length, keys]).replace(/\d{15}-[\w-]+/, "name");
  };
  const earlier = await stateOf();
  let end = "has not ended";
  const ending = Promise.resolve(begin()).then(
    () => (end = "resolved"),
    (error: { code?: string }) => (end = error.code ?? String(error)),
  );
  await (closes ? client.close() : ending);
  return { end, earlier, state: await stateOf() };
}

async function assertUnaffected(name: string, change: Change, changesKeys = true): Promise<void> {
  const usual = await outcomeOf(change, false);
  assert.ok(!changesKeys || (usual.end === "resolved" && usual.state !== usual.earlier), name);
  assert.deepEqual({ name, ...(await outcomeOf(change, true)) }, { name, ...usual });
}

test("close lets each change of a client end", async () => {
  const ofKeys = new Map(ofView(observer, changes));
  for (const [name, call] of Object.entries(changes)) {
    await assertUnaffected(name, async (client, p) => () => call(client, p), ofKeys.has(name));
  }
});

test("close lets each change of a view end", async () => {
  for (const [name, call] of ofView(observer, changes)) {
    await assertUnaffected(name, async (client, p) => () => call(client.within(p) as never, ""));
  }
});

const session = { cookie: {} };
const limit = { windowMs: 3_600_000, max: 5 };

/** For each kind of object: how to get one, its changes, and its other methods. */
const objects: Record<string, [(client: Flotilla, p: string) => unknown, object, string]> = {
  "a lock": [
    (client, p) => client.lock(`${p}l`),
    { release: (it) => it.release() },
    // `end` is protected.
    "stopWith end",
  ],
  "a job": [
    (client, p) => client.take(`${p}q/`),
    {
      release: (it) => it.release(),
      finish: (it) => it.finish(),
      "finish with writes": (it) => it.finish([{ op: "delete", key: `${it.name}0` }]),
      fail: (it) => it.fail("no"),
    },
    "stopWith end",
  ],
  "an announcement": [(client, p) => client.announce(`${p}a`, "1"), { end: (it) => it.end() }, ""],
  "an announcement of several keys": [
    (client, p) => client.announceAll(`${p}g`, "1m", (ttl) => client.put(`${p}a`, "1", { ttl })),
    { end: (it) => it.end() },
    "",
  ],
  "a store for Keyv": [
    async (client, p) => {
      const store = new KeyvFlotilla(client.within(p));
      await store.set("old", "1");
      return store;
    },
    {
      set: (it) => Promise.all([it.get("a"), it.set("a", "1")]),
      "set through Keyv": (it) => new Keyv(it, { throwOnErrors: true }).set("a", "1"),
      setMany: (it) => it.setMany([{ key: "a", value: "1" }]),
      delete: (it) => it.delete("old"),
      deleteMany: (it) => it.deleteMany(["old"]),
      clear: (it) => it.clear(),
    },
    "on get has getMany hasMany iterator disconnect",
  ],
  "a store for sessions": [
    async (client, p) => {
      await client.put(`${p}/old`, session, { ttl: "1m" });
      return fastifySessionStore(client, { prefix: `${p}/` });
    },
    {
      set: (it) => promisify(it.set)("a", session),
      compareAndSet: (it) => promisify(it.compareAndSet)("old", "old", { ...session, visits: 1 }),
      touch: (it) => promisify(it.touch)("old", session),
      destroy: (it) => promisify(it.destroy)("old"),
      clear: (it) => promisify(it.clear)(),
    },
    "get all length",
  ],
  "a store for rate limits": [
    async (client, p) => {
      const store = new (rateLimitStore(client, { prefix: `${p}/` }))({});
      await promisify((done) => store.incr("a", done, limit.windowMs, limit.max))();
      return store;
    },
    {
      incr: (it) => promisify((done) => it.incr("a", done, limit.windowMs, limit.max))(),
      decr: (it) => promisify((done) => it.decr("a", done))(),
    },
    "read child",
  ],
};

for (const [kind, [open, changing, others]] of Object.entries(objects)) {
  test(`close lets each change of ${kind} end`, async () => {
    const known = `${Object.keys(changing).map(methodOf).join(" ")} ${others}`.trim().split(" ");
    for (const [name, call] of Object.entries(changing)) {
      await assertUnaffected(name, async (client, p) => {
        const object = (await open(client, p)) as object;
        assert.deepEqual(new Set(methodsOf(object)), new Set(known));
        return () => call(object);
      });
    }
  });
}

test("close lets all of many increments end, and holds their lock until then", async () => {
  const client = new Flotilla({ endpoints });
  const fence = await client.lock("{many}lock");
  const options = { fence, signal: fence.signal };
  const sums = Array.from({ length: 20 }, () => client.increment("{many}count", options));
  await client.close();
  assert.equal((await observer.get("{many}count"))?.text(), "20");
  assert.equal(new Set(await Promise.all(sums)).size, 20);
  assert.ok(fence.signal.aborted);
});

test("close ends waits and watches, and later calls", async () => {
  const client = new Flotilla({ endpoints });
  await observer.lock("held");
  const events = client.watch({ key: "quiet" });
  await events.next();
  const next = events.next();
  const waits = [client.get("quiet", { wait: "1m" }), client.lock("held"), client.take("none/")];
  const ended = waits.map((wait) => assert.rejects(wait, { code: "closed" }));
  await client.close();
  await Promise.all(ended);
  assert.equal((await next).done, true);
  await assert.rejects(client.put("late", ""), { code: "closed", applied: "no" });
});

test("An announcement can be ended after close", async () => {
  const client = new Flotilla({ endpoints });
  const one = await client.announce("{after}one", "");
  const store = async (ttl) => void (await client.put("{after}all", "", { ttl }));
  const several = await client.announceAll("{after}group", "1m", store);
  await client.close();
  await assert.rejects(client.announceAll("{after}group", "1m", store), { code: "closed" });
  assert.equal(await observer.count({ prefix: "{after}" }), 2);
  await Promise.all([one.end(), several.end()]);
  assert.equal(await observer.count({ prefix: "{after}" }), 0);
});

test("close waits for the program's own code only for the timeout", async () => {
  const client = new Flotilla({ endpoints, timeout: "1s" });
  const never = () => new Promise<never>(() => {});
  const begun = new PassThrough();
  begun.write(Buffer.alloc(2_000_000));
  const ended = [
    client.update("stuck/update", never),
    client.put("stuck/stream", new PassThrough()),
    client.put("stuck/upload", begun),
    client.announceAll("stuck/group", "1m", never),
  ].map((call) => assert.rejects(call, { code: "closed" }));
  // A source that makes progress may take longer.
  const slow = client.put("slow", async function* () {
    for (let piece = 0; piece < 12; piece++) {
      yield await setTimeout(100, "x");
    }
  });
  await client.close();
  await Promise.all([...ended, slow]);
  assert.equal(await observer.count({ prefix: "stuck/" }), 0);
});

test("close gives an update of a key that others keep changing only the timeout", async () => {
  const client = new Flotilla({ endpoints, timeout: "1s" });
  const signal = AbortSignal.timeout(limits.settleMs);
  const lose = () => observer.increment("busy").then(() => "lost");
  const ended = assert.rejects(client.update("busy", lose, { signal }), { code: "closed" });
  await client.close();
  await ended;
});
