// The routes of a stream that watches share, and the client's use of them.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { describe, test, type TestContext } from "node:test";
import { Flotilla as FetchClient } from "../../client/browser.ts";
import { parseEvents } from "../../client/connection/http/server-sent-events.ts";
import { Flotilla, type FlotillaOptions, type WatchOptions } from "../../client/index.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import type { Config } from "../../server/base/config/config.ts";
import { until } from "../support/eventually.ts";
import { forward, passOn, startProxy } from "../support/proxy.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const MiB = 1024 * 1024;
const all = ["read", "write", "watch"] as const;
const times = <T>(length: number, make: (at: number) => T) =>
  Array.from({ length }, (_, at) => make(at));

async function start(context: TestContext, changes: Partial<Config> = {}, more = {}) {
  const access = new MemoryAccess();
  const server = await startServer(changes, { access: access.control, ...more });
  context.after(() => server.close());
  access.administrator("root");
  access.grant("ann", [
    ["a/", ...all],
    ["b/", ...all],
  ]);
  access.grant("bob", [["c/", ...all]]);
  const { url } = await server.listen();
  const methods: string[] = [];
  server.app.fastify.server.on("request", (request) => {
    methods.push(...(request.url?.startsWith("/v1/watch") ? [request.method ?? ""] : []));
  });
  const connect = (options: Partial<FlotillaOptions> = {}) => {
    const client = new Flotilla({ endpoints: url, token: access.tokenOf("ann"), ...options });
    context.after(() => client.close());
    return client;
  };
  const send = (method: string, body: object, user = "ann") => {
    const headers = { authorization: `Bearer ${access.tokenOf(user)}` };
    return fetch(`${url}/v1/watch`, { method, headers, body: JSON.stringify(body) });
  };
  const hasWatches = (count: number) =>
    until(`${count} watches`, () => server.keyspace.callLimits.load.watchers === count);
  return { access, server, url, methods, connect, send, hasWatches };
}

/** Opens a stream. `seen` gets the id of the watch and the name or the code of each event. */
async function open({ send }: Awaited<ReturnType<typeof start>>, ...queries: readonly string[]) {
  const answer = await send("POST", { watches: queries.map((query, id) => ({ id, query })) });
  const stream = { name: "", seen: [] as string[] };
  const read = async () => {
    for await (const events of parseEvents(answer.body)) {
      for (const { name, watch, data } of events.filter((each) => each.name !== "")) {
        stream.name ||= JSON.parse(data).stream;
        stream.seen.push(`${watch} ${JSON.parse(data).code ?? name}`);
      }
    }
  };
  read().catch(() => {});
  await until("the stream has a name", () => stream.name !== "");
  return stream;
}

/** Resolves to a watch that has begun. */
async function begun(client: Pick<Flotilla, "watch">, options: WatchOptions) {
  const events = client.watch(options);
  assert.equal((await events.next()).value.type, "synced");
  return events;
}

describe("A shared stream", () => {
  test("refuses each bad watch alone", async (context) => {
    const scene = await start(context, { watchersMax: 2 });
    const many = times(101, (at) => `key=a/${at}`).join("&");
    const queries = [
      "key=",
      "timeout=1s",
      "key=a/1&after=x",
      many,
      "key=a/1",
      "key=a/2",
      "key=a/3",
    ];
    const { seen } = await open(scene, ...queries);
    await until("two have begun", () => seen.filter((it) => it.endsWith("progress")).length === 2);
    assert.deepEqual(
      queries.map((_, id) => seen.find((each) => each.startsWith(`${id} `))?.slice(2)),
      "bad_key unknown_parameter bad_cursor bad_request open open too_many_watchers".split(" "),
    );
  });

  test("takes a change once, and only from its user", async (context) => {
    const scene = await start(context);
    const stream = await open(scene, "key=a/0");
    const change = async (sequence: number, watches: object[], user?: string) =>
      (await scene.send("PATCH", { stream: stream.name, sequence, watches }, user)).status;
    const begin = [{ id: 1, query: "key=a/1" }];
    assert.equal(await change(1, begin, "bob"), 404);
    assert.equal(await change(1, [{ id: 1, querry: "" }]), 400);
    assert.equal(await change(1, begin), 200);
    await scene.hasWatches(2);
    assert.equal(await change(2, [{ id: 1, end: true }]), 200);
    await scene.hasWatches(1);
    assert.equal(await change(1, begin), 200);
    assert.equal(scene.server.keyspace.callLimits.load.watchers, 1);
  });

  test("counts the memory of each watch, and frees it", async (context) => {
    const budget = new Budget({ heldBytesMax: 2 * MiB, ownerBytesMax: MiB });
    const scene = await start(context, {}, { budget });
    const { seen } = await open(scene, ...times(200, (at) => `key=a/${at}`));
    const count = (end: string) => seen.filter((each) => each.endsWith(end)).length;
    await until("all have an answer", () => count("open") + count("client_limit") === 200);
    // With the default of 96 MiB, that makes at least 10,000.
    assert.ok(count("open") > 105 && count("open") < 200, `${count("open")} are open`);
    scene.server.app.fastify.server.closeAllConnections();
    await until("all memory is free", () => budget.heldBytes === 0);
  });
});

describe("In one client,", () => {
  test("a watch that is refused or loses its right ends alone", async (context) => {
    const { access, connect, methods, hasWatches } = await start(context);
    const client = connect();
    const [kept, lost] = await Promise.all(["a/", "b/"].map((prefix) => begun(client, { prefix })));
    await assert.rejects(begun(client, { prefix: "c/" }), { code: "forbidden", status: 403 });
    const grants = [{ prefix: Buffer.from("a/"), permissions: all }];
    access.change({ type: "put_role", name: "ann", grants });
    await assert.rejects(lost.next(), { code: "forbidden" });
    await client.put("a/1", "1");
    assert.equal((await kept.next()).value.key, "a/1");
    assert.deepEqual(methods, ["POST", "PATCH"]);
    await kept.return(undefined);
    await hasWatches(0);
  });

  test("watches with different tokens keep their own rights", async (context) => {
    const { access, connect } = await start(context);
    const user = new AsyncLocalStorage<string>({ defaultValue: "ann" });
    const client = connect({ token: () => access.tokenOf(user.getStore()) });
    const as = (name: string, prefix: string) => user.run(name, () => begun(client, { prefix }));
    await Promise.all([as("ann", "a/"), as("ann", "b/"), as("bob", "c/")]);
    await assert.rejects(as("bob", "a/"), { code: "forbidden" });
    await assert.rejects(as("eve", "a/"), { code: "unauthenticated", status: 401 });
  });

  test("watches go on with the next token when theirs is revoked", async (context) => {
    const { access, connect, methods } = await start(context);
    let user = "ann";
    const client = connect({ token: () => access.tokenOf(user) });
    const watches = await Promise.all(times(3, () => begun(client, { key: "a/1" })));
    user = "root";
    access.change({ type: "delete_user", name: "ann" });
    const first = Promise.all(watches.map((each) => each.next()));
    await until("there is a second stream", () => methods.lastIndexOf("POST") > 0);
    await client.put("a/1", "1");
    assert.deepEqual(new Set((await first).map(({ value }) => value.key)), new Set(["a/1"]));
  });

  test("a watch takes 100 long keys, and names its limit beyond them", async (context) => {
    const client = (await start(context)).connect();
    const key = times(100, (at) => `a/${at}/`.padEnd(1024, "x"));
    const events = await begun(client, { key });
    await client.put(key[99], "1");
    assert.equal((await events.next()).value.key, key[99]);
    const prefix = times(2000, (at) => `a/${at}/`);
    await assert.rejects(begun(client, { prefix }), /a watch takes up to 100 keys/);
  });

  for (const [what, answer] of Object.entries({
    "takes no stream": (response) => response.writeHead(403).end(),
    "turns the POST into a GET": (response) =>
      response.writeHead(200).write("event: progress\ndata: {}\n\n"),
  })) {
    test(`each watch has a connection of its own if a proxy ${what}`, async (context) => {
      const { url, connect, methods } = await start(context);
      const endpoints = await startProxy(context, (request, response) =>
        request.method === "GET"
          ? forward(url, request, response).then(passOn(response))
          : answer(response),
      );
      const client = connect({ endpoints });
      await Promise.all(times(3, () => begun(client, { prefix: "a/" })));
      assert.deepEqual(methods, ["GET", "GET", "GET"]);
    });
  }

  test("watches go alone if a proxy drops the changes of their stream", async (context) => {
    const { url, connect } = await start(context);
    const endpoints = await startProxy(context, (request, response) =>
      request.method === "PATCH"
        ? response.destroy()
        : forward(url, request, response).then(passOn(response)),
    );
    const writer = connect();
    await Promise.all(times(40, (at) => writer.put(`a/${at}`, "x".repeat(50_000))));
    const client = connect({ endpoints });
    const mirrors = await Promise.all(times(2, () => client.mirror({ prefix: "a/" })));
    assert.deepEqual([mirrors[0].size, mirrors[1].size], [40, 40]);
  });

  test("watches end when their Worker has no subrequests left", async (context) => {
    const { url, access } = await start(context);
    const client = new FetchClient({ endpoints: url, token: access.tokenOf("ann") });
    context.after(() => client.close());
    await client.put("a/1", "1");
    context.mock.method(globalThis, "fetch", () => Promise.reject(Error("Too many subrequests.")));
    const refused = () => assert.rejects(begun(client, { prefix: "a/" }), /Too many subrequests/);
    await Promise.all(times(2, refused));
  });

  test("watches leave a full node behind a load balancer", async (context) => {
    const nodes = [await start(context, { watchersMax: 2 }), await start(context)];
    let streams = 0;
    const endpoints = await startProxy(context, (request, response) => {
      streams += Number(request.method === "POST");
      return forward(nodes[Number(streams > 1)].url, request, response).then(passOn(response));
    });
    const onConnection = () => {};
    const client = nodes[0].connect({ endpoints });
    await Promise.all(times(5, () => begun(client, { prefix: "a/", onConnection })));
    await Promise.all([nodes[0].hasWatches(2), nodes[1].hasWatches(3)]);
  });

  test("previous gives the entry before each change, also in a view", async (context) => {
    const view = (await start(context)).connect().within("a/");
    const events = await begun(view, { previous: true });
    await view.put("k", "1");
    await view.put("k", "2");
    await view.delete("k");
    const seen = await Promise.all(times(3, async () => (await events.next()).value.previous));
    const expected = [null, "k=1", "k=2"];
    assert.deepEqual(
      seen.map((entry) => entry && `${entry.key}=${entry.text()}`),
      expected,
    );
  });

  test("announcements that end together share requests", async (context) => {
    const { server, connect } = await start(context);
    const client = connect();
    const announced = await Promise.all(times(300, (at) => client.announce(`a/${at}`, "")));
    let connections = 0;
    server.app.fastify.server.on("connection", () => (connections += 1));
    await Promise.all(announced.map((each) => each.end()));
    assert.ok(connections <= 16, `${connections} connections`);
    assert.equal(await client.count({ prefix: "a/" }), 0);
  });
});
