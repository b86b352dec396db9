import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { TestContext } from "node:test";
import { promisify } from "node:util";
import type { Request, Response } from "express";
import session from "express-session";
import { expressSessionStore, fastifySessionStore } from "../../../client/adapters/session.ts";
import type { Flotilla } from "../../../client/index.ts";
import { collect } from "./support.ts";

declare module "express-session" {
  interface SessionData {
    visits?: number;
  }
}

const hourMs = 3_600_000;

function sessionOf(name: string, hours: number | null, generation = "g1") {
  const expires = hours === null ? null : new Date(Date.now() + hours * hourMs);
  return { name, cookie: { expires }, __fastifySessionMetadata: { generation } };
}

/** Returns the functions of a store with promises. */
function open(client: Parameters<typeof fastifySessionStore>[0]) {
  const store = fastifySessionStore(client, { ttl: "5h" });
  const get = promisify(store.get.bind(store)<{ name: string }>);
  return {
    nameOf: async (id: string) => (await get(id))?.name,
    set: promisify(store.set.bind(store)),
    compareAndSet: promisify(store.compareAndSet.bind(store)),
    touch: promisify(store.touch.bind(store)),
    destroy: promisify(store.destroy.bind(store)),
  };
}

/** Returns a store that runs `rival` between its read and its write, in the first `times` tries. */
function racing(client: Flotilla, rival: () => Promise<unknown>, times = 1) {
  let races = 0;
  return open({
    get: client.get.bind(client),
    put: client.put.bind(client),
    delete: client.delete.bind(client),
    cas: (...all) => (races++ < times ? rival() : Promise.resolve()).then(() => client.cas(...all)),
  });
}

/** Checks the functions of the session store. */
export async function runSessionCases(context: TestContext, client: Flotilla): Promise<void> {
  const store = open(client);
  const hoursOf = async (id: string): Promise<number> =>
    Math.round(((await client.get(`sessions/${id}`))?.expiresInMs ?? 0) / hourMs);

  await context.test("a session lasts as long as its cookie, or for the default", async () => {
    await store.set("a", sessionOf("Ada", 2));
    await store.set("b", sessionOf("Ben", null));
    assert.deepEqual([await hoursOf("a"), await hoursOf("b")], [2, 5]);
    await store.set("a", sessionOf("Ada", -1));
    await client.put("sessions/late", sessionOf("Cy", -1));
    assert.deepEqual([await store.nameOf("a"), await store.nameOf("late")], [undefined, undefined]);
  });

  await context.test("touch extends a session, and neither changes nor revives it", async () => {
    const stale = sessionOf("stale", 3);
    await store.set("t", sessionOf("Ada", 1));
    await store.touch("t", stale);
    assert.deepEqual([await store.nameOf("t"), await hoursOf("t")], ["Ada", 3]);
    await racing(client, () => store.set("t", sessionOf("Ben", 1))).touch("t", stale);
    assert.equal(await store.nameOf("t"), "Ben");
    await racing(client, () => store.destroy("t")).touch("t", stale);
    await store.touch("t", stale);
    assert.equal(await client.get("sessions/t"), null);
  });

  await context.test("a request that only reads saves only its cookie", async () => {
    await store.set("s", sessionOf("new", 1));
    await store.compareAndSet("s", "g1", { ...sessionOf("old", 3), isModified: () => false });
    assert.deepEqual([await store.nameOf("s"), await hoursOf("s")], ["new", 3]);
  });

  await context.test("a change that loses only to touches is stored, or fails", async () => {
    const touch = () => store.touch("l", sessionOf("", 2));
    await store.set("l", sessionOf("Ada", 1));
    await racing(client, touch, 12).compareAndSet("l", "g1", sessionOf("Ben", 1));
    assert.equal(await store.nameOf("l"), "Ben");
    const starved = racing(client, touch, Infinity).compareAndSet("l", "g1", sessionOf("Cy", 1));
    await assert.rejects(starved, { code: "conflict" });
  });

  await context.test("a session without a JSON form is one call of the callback", async () => {
    const errors: unknown[] = [];
    const data = { cookie: {}, count: 1n };
    fastifySessionStore(client).set("j", data, (error) => errors.push(error?.name));
    assert.equal(await store.nameOf("j"), undefined);
    assert.deepEqual(errors, ["TypeError"]);
  });
}

/** Checks saves that race with other writes. */
export async function runRaceCases(context: TestContext, client: Flotilla): Promise<void> {
  const store = open(client);

  await context.test("a save loses against a regeneration and against a logout", async () => {
    const regenerate = () => store.compareAndSet("c", "g1", sessionOf("new", 1, "g2"));
    await store.set("c", sessionOf("Ada", 1));
    const late = racing(client, regenerate).compareAndSet("c", "g1", sessionOf("old", 1));
    await assert.rejects(late, { code: "ENOENT" });
    assert.equal(await store.nameOf("c"), "new");
    const loser = racing(client, () => store.destroy("c"));
    await assert.rejects(loser.compareAndSet("c", "g2", sessionOf("", 1, "g2")), {
      code: "ENOENT",
    });
    assert.equal(await client.get("sessions/c"), null);
  });

  await context.test("a touch after a load respects what another process has done", async () => {
    const other = open(client);
    const renew = async (meanwhile: () => Promise<unknown>) => {
      await store.set("o", sessionOf("Ada", null));
      await store.nameOf("o");
      await meanwhile();
      await store.touch("o", sessionOf("Ada", null));
      const entry = await client.get("sessions/o");
      return (
        entry && [
          entry.json<{ name: string }>().name,
          Math.round(Number(entry.expiresInMs) / hourMs),
        ]
      );
    };
    assert.deepEqual(await renew(() => client.touch("sessions/o", "1h")), ["Ada", 5]);
    assert.deepEqual(await renew(() => other.set("o", sessionOf("Ben", 90))), ["Ben", 90]);
    assert.equal(await renew(() => other.destroy("o")), null);
  });

  await context.test("an earlier load decides neither a later one nor a save", async () => {
    const other = open(client);
    await store.set("e", sessionOf("Ada", 1));
    await store.nameOf("e");
    await other.set("e", sessionOf("Ben", 1));
    assert.equal(await store.nameOf("e"), "Ben");
    await other.set("e", sessionOf("Cy", 1, "g2"));
    await store.compareAndSet("e", "g2", sessionOf("Dee", 1, "g2"));
    assert.equal(await store.nameOf("e"), "Dee");
    await other.destroy("e");
    await assert.rejects(store.compareAndSet("e", "g2", sessionOf("", 1, "g2")), {
      code: "ENOENT",
    });
  });

  await context.test("after a race, only a changed or regenerated session is saved", async () => {
    const save = async (isModified: boolean, generation: string) => {
      const mine = { ...sessionOf("mine", 1, generation), isModified: () => isModified };
      await store.set("r", sessionOf("Ada", 1));
      await racing(client, () => store.set("r", sessionOf("rival", 1))).compareAndSet(
        "r",
        "g1",
        mine,
      );
      return store.nameOf("r");
    };
    const names = [await save(false, "g1"), await save(true, "g1"), await save(false, "g2")];
    assert.deepEqual(names, ["rival", "mine", "mine"]);
  });
}

/** Checks the store with the real middleware. */
export async function runExpress(context: TestContext, client: Flotilla): Promise<void> {
  const store = expressSessionStore(session, client, { prefix: "express/" });
  const options = { resave: false, saveUninitialized: false, cookie: { maxAge: hourMs } };
  const middleware = session({ secret: "secret", store, ...options });
  const server = createServer((incoming, response) => {
    const request = incoming as Request;
    middleware(request, response as Response, () => {
      const end = (): unknown => response.end(String(request.session?.visits));
      if (request.url === "/login" || request.url === "/logout") {
        request.session[request.url === "/login" ? "regenerate" : "destroy"](end);
        return;
      }
      if (request.url === "/visit") {
        request.session.visits = (request.session.visits ?? 0) + 1;
      }
      end();
    });
  }).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  let cookie = "";
  const get = async (path: string): Promise<string> => {
    const { port } = server.address() as AddressInfo;
    const answer = await fetch(`http://127.0.0.1:${port}${path}`, { headers: { cookie } });
    cookie = answer.headers.get("set-cookie")?.split(";")[0] ?? cookie;
    return answer.text();
  };
  const stored = () => collect(client.list({ prefix: "express/" }));

  assert.deepEqual([await get("/visit"), await get("/visit"), await get("/")], ["1", "2", "2"]);
  const [entry] = await stored();
  assert.equal(entry?.version, "3", "two saves and a touch");
  const id = entry.key.slice("express/".length);
  assert.equal((await promisify(store.load.bind(store))(id))?.visits, 2);
  await get("/login");
  assert.equal(await client.get(entry.key), null);
  assert.equal(await get("/visit"), "1");
  await get("/logout");
  assert.deepEqual(await stored(), []);
  await get("/visit");
  assert.equal(await promisify(store.length.bind(store))(), 1);
  await promisify(store.clear.bind(store))();
  assert.deepEqual(await stored(), []);
}
