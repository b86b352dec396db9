import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setImmediate } from "node:timers/promises";
import { gzipSync } from "node:zlib";
import { Flotilla } from "../../client/index.ts";
import { NodeId } from "../../cluster/types.ts";
import { Usage } from "../../server/base/budget/usage.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { idleLoad } from "../support/loads.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

/** A server with the users `shop` and `other`. The clock of its limits moves only by `pass`. */
async function scene(context: TestContext, operations: number | null, bytes: number | null = null) {
  const access = new MemoryAccess();
  access.administrator("root");
  for (const user of ["shop", "other"]) {
    access.grant(user, [["", "read", "write", "lock", "watch"]]);
  }
  const limit = (operations: number | null, bytes: number | null = null) =>
    access.change({ type: "set_limit", user: "shop", operations, bytes });
  limit(operations, bytes);
  let nowMs = 0;
  const usage = new Usage({ access: access.control, clock: () => nowMs, timers: systemTimers });
  const server = await startServer({}, { access: access.control, usage });
  context.after(() => server.close());
  const as =
    (user: string) =>
    (method: string, url: string, payload?: object | string, headers: object = {}) =>
      server.request({
        method: method as "GET",
        url: `/v1/${url}`,
        headers: { authorization: `Bearer ${access.tokenOf(user)}`, ...headers },
        ...(payload === undefined ? {} : { payload }),
      });
  const pass = (ms: number) => (nowMs += ms);
  const meter = usage.meterOf("shop");
  return { server, access, usage, meter, limit, pass, shop: as("shop"), other: as("other"), as };
}

const puts = (count: number) =>
  Array.from({ length: count }, (_, at) => ({ op: "put", key: `{t}${at}`, value: "v" }));
const parts = (count: number) => '{"method":"GET","path":"/v1/kv/none"}\n'.repeat(count);
const asText = { "content-type": "text/plain" };

test("single requests, batches, transactions and combined parts meet one limit", async (context) => {
  const { shop, other, meter } = await scene(context, 10);
  assert.equal((await shop("PUT", "kv/a", "1")).statusCode, 201);
  assert.equal((await shop("POST", "batch", { operations: puts(4) })).statusCode, 200);
  assert.equal((await shop("POST", "txn", { success: puts(3) })).statusCode, 200);
  const { body } = await shop("POST", "combined", parts(5), asText);
  const statuses = [...body.matchAll(/"part":\d,"status":(\d+)/g)].map(([, status]) => status);
  assert.deepEqual(statuses.sort(), ["404", "404", "429", "429", "429"]);
  assert.match(body, /"code":"rate_limited".*"retry_after_ms":100/);
  assert.deepEqual([meter.counts.operations, meter.counts.limited], [10, 3]);
  assert.equal((await shop("GET", "kv/a")).statusCode, 429);
  assert.equal((await other("GET", "kv/a")).statusCode, 200);
});

test("a limited write has changed nothing, and its idempotency key is unused", async (context) => {
  const { shop, other, pass } = await scene(context, 1);
  await shop("GET", "kv/a");
  const headers = { "idempotency-key": "once" };
  const refused = await shop("PUT", "kv/a", "first", headers);
  assert.equal(refused.headers["retry-after"], "1");
  assert.partialDeepStrictEqual(refused.json(), {
    status: 429,
    code: "rate_limited",
    applied: "no",
    retry_after_ms: 1000,
  });
  assert.equal((await other("GET", "kv/a")).statusCode, 404);
  pass(1000);
  assert.equal((await shop("PUT", "kv/a", "second", headers)).statusCode, 201);
});

test("debt lasts as long as its work, and a pause saves up only one second", async (context) => {
  const { shop, pass, limit } = await scene(context, 2);
  pass(60_000);
  await shop("POST", "batch", { operations: puts(10) });
  assert.equal((await shop("GET", "kv/a")).json().retry_after_ms, 4500);
  pass(4499);
  assert.equal((await shop("GET", "kv/a")).statusCode, 429);
  pass(2);
  assert.equal((await shop("POST", "batch", { operations: puts(10) })).statusCode, 200);
  limit(null);
  assert.equal((await shop("GET", "kv/a")).statusCode, 404);
});

test("the bytes of requests and answers count, also compressed ones", async (context) => {
  const { shop, pass, meter } = await scene(context, null, 1000);
  await shop("PUT", "kv/a", gzipSync("x".repeat(3000)), { "content-encoding": "gzip" });
  assert.equal(meter.counts.inBytes, 3000);
  assert.match((await shop("GET", "kv/a")).json().detail, /1000 bytes per second/);
  pass(4000);
  const before = meter.counts.outBytes;
  assert.equal((await shop("GET", "kv/a")).statusCode, 200);
  assert.equal((await shop("GET", "kv/a")).json().retry_after_ms, 2000);
  assert.equal(meter.counts.outBytes - before, 3000);
});

test("a user over its limit keeps and ends what it holds, and gets no more", async (context) => {
  const { shop, other, pass } = await scene(context, 4);
  const holder = { owner: "me", ttl: "1m" };
  await Promise.all([other("PUT", "kv/jobs/1", "a"), other("PUT", "kv/jobs/2", "b")]);
  await shop("POST", "locks/l", holder);
  await shop("PUT", "ttl-groups/g?ttl=1m");
  const first = (await shop("POST", "queues/jobs/")).json();
  const second = (await shop("POST", "queues/jobs/")).json();
  const expected = [
    [429, "POST", "locks/m", holder],
    [412, "PUT", "locks/m", holder],
    [429, "PUT", "ttl-groups/h?ttl=1m"],
    [429, "POST", "queues/jobs/"],
    [429, "GET", "watch"],
    [200, "PUT", "locks/l", holder],
    [200, "DELETE", "locks/l?owner=me"],
    [200, "PUT", "ttl-groups/g?ttl=1m"],
    [200, "DELETE", "ttl-groups/g"],
    [200, "DELETE", `queues/${first.key}?token=${first.token}`],
    [200, "PATCH", `queues/${second.key}?token=${second.token}`, {}],
    [200, "POST", "kv/a?op=acknowledge", undefined, { "idempotency-key": "k" }],
    [200, "GET", "cluster"],
    [200, "GET", "access"],
  ] as const;
  for (const [status, method, url, body, headers] of expected) {
    assert.equal((await shop(method, url, body, headers)).statusCode, status, `${method} ${url}`);
  }
  assert.equal((await other("DELETE", "ttl-groups/h")).json().deleted, false);
  pass(250);
  assert.equal((await shop("GET", "kv/a")).statusCode, 404, "free requests leave no debt");
});

test("idle workers use nothing of a limit, but jobs and short waits do", async (context) => {
  const { server, shop, other, pass, meter } = await scene(context, 10);
  const operationsLeft = async () => {
    const answers = await Promise.all(Array.from({ length: 11 }, () => shop("GET", "kv/a")));
    return answers.filter(({ statusCode }) => statusCode !== 429).length;
  };
  // Each take lasts until `end`.
  let end = Promise.withResolvers<null>();
  const { mock } = context.mock.method(server.queues, "take", () => end.promise);
  const wait = async (workers: number, ms: number) => {
    end = Promise.withResolvers();
    const calls = mock.callCount() + meter.counts.limited + workers;
    const takes = Array.from({ length: workers }, () => shop("POST", "queues/jobs/?wait=10s"));
    await eventually("the takes wait", limits.settleMs, async () =>
      mock.callCount() + meter.counts.limited === calls ? true : null,
    );
    pass(ms);
    end.resolve(null);
    return [...new Set((await Promise.all(takes)).map(({ statusCode }) => statusCode))];
  };
  assert.deepEqual(await wait(200, 10_000), [404]);
  assert.equal(await operationsLeft(), 10);
  assert.deepEqual(await wait(1, 1000), [429]);
  assert.deepEqual(await wait(4, 4999), [404]);
  assert.equal(await operationsLeft(), 6);
  mock.restore();
  pass(1000);
  await other("PUT", "kv/jobs/1", "job");
  assert.equal((await shop("POST", "queues/jobs/?wait=10s")).statusCode, 200);
  assert.equal(await operationsLeft(), 9);
});

test("a take gets no more jobs than the limit allows, and their finishes are free", async (context) => {
  const { shop, other, access, as } = await scene(context, 3);
  await other("POST", "batch", { operations: puts(5) });
  const { items } = (await shop("POST", "queues/{t}?count=5&wait=1s")).json();
  assert.equal(items.length, 3);
  assert.equal((await shop("POST", "queues/{t}?count=5")).statusCode, 429);
  const finishes = items
    .map(({ key, token }) => `{"method":"DELETE","path":"/v1/queues/${key}?token=${token}"}\n`)
    .join("");
  const statusesFor = async (user: string) => {
    const { body } = await as(user)("POST", "combined", finishes, asText);
    return [...body.matchAll(/"part":\d,"status":(\d+)/g)].map(([, status]) => Number(status));
  };
  access.grant("reader", [["", "read"]]);
  assert.equal((await as("reader")("POST", "queues/{t}?count=5")).statusCode, 403);
  assert.deepEqual(await statusesFor("reader"), [403, 403, 403]);
  assert.deepEqual(await statusesFor("shop"), [200, 200, 200]);
});

test("a user over its limit renews its announced keys, but not without bound", async (context) => {
  const { shop, pass } = await scene(context, 1);
  await shop("PUT", "kv/a?ttl=1m", "here");
  assert.equal((await shop("POST", "kv/a?op=touch&ttl=1m")).statusCode, 200);
  const touches = '{"method":"POST","path":"/v1/kv/a?op=touch&ttl=1m"}\n'.repeat(102);
  const { body } = await shop("POST", "combined", touches, asText);
  assert.equal(body.match(/"part":\d+,"status":429/g)?.length, 3);
  pass(10);
  assert.equal((await shop("POST", "kv/a?op=touch&ttl=1m")).statusCode, 200);
});

test("a touch that returns its record, or is in a batch, counts as work", async (context) => {
  const { shop, other } = await scene(context, 3);
  await other("PUT", "kv/a?ttl=1m", "here");
  const touch = async (record: boolean) =>
    (await shop("POST", `kv/a?op=touch&ttl=1m&record=${record}`)).statusCode;
  const operation = { op: "touch", key: "a", ttl: "1m" };
  await shop("POST", "batch", { operations: [operation, operation] });
  assert.deepEqual([await touch(true), await touch(true), await touch(false)], [200, 429, 200]);
});

test("a job that is finished with writes waits for the limit as long as it is held", async (context) => {
  const { server, other, access, meter, limit } = await scene(context, 1);
  await other("PUT", "kv/{q}/1", "job");
  const { url } = await server.listen();
  const options = { endpoints: url, token: access.tokenOf("shop"), timeout: limits.stepMs };
  await using client = new Flotilla(options);
  const job = await client.take("{q}/");
  meter.add(1000, 0, 0, false);
  const finished = job.finish([{ op: "put", key: "{q}done", value: "1" }]).catch(String);
  await eventually("a refusal", limits.stepMs, async () => meter.counts.limited > 0 || null);
  limit(null);
  assert.equal(await finished, undefined);
  assert.equal((await other("GET", "kv/{q}done")).statusCode, 200);
});

test("free requests that fail use the limit, and a flood of them is answered late", async (context) => {
  const { shop, meter, server } = await scene(context, 2);
  const holder = { owner: "me", ttl: "1m" };
  await shop("POST", "locks/held", holder);
  assert.equal((await shop("PUT", "locks/lost", holder)).statusCode, 412);
  assert.equal((await shop("GET", "kv/a")).statusCode, 429);
  await shop("POST", "combined", parts(99), asText);
  Array.from({ length: 1900 }, () => meter.countLimited());
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const statuses: number[] = [];
  const renewals = ["lost", "held"].map(async (name) =>
    statuses.push((await shop("PUT", `locks/${name}`, holder)).statusCode),
  );
  await renewals[1];
  await setImmediate();
  assert.deepEqual([statuses, meter.counts.limited], [[200], 2001]);
  assert.equal(server.keyspace.callLimits.load.requests, 0);
  context.mock.timers.tick(250);
  context.mock.timers.reset();
  await renewals[0];
  assert.deepEqual(statuses, [200, 412]);
});

test("a limited administrator can still administer", async (context) => {
  const { as, access } = await scene(context, null);
  access.change({ type: "set_limit", user: "root", operations: 1, bytes: null });
  const statuses = [];
  for (const url of ["kv/a", "kv/a", "users", "usage"]) {
    statuses.push((await as("root")("GET", url)).statusCode);
  }
  assert.deepEqual(statuses, [404, 429, 200, 200]);
});

test("after many refusals, requests wait for their turn and take no room", async (context) => {
  const { shop, server, meter, pass } = await scene(context, 1);
  await shop("POST", "combined", parts(101), asText);
  Array.from({ length: 1900 }, () => meter.countLimited());
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const waiting = [shop("PUT", "kv/a", "1"), shop("PUT", "kv/b", "2")];
  while (meter.counts.limited < 2002) {
    await setImmediate();
  }
  assert.equal(server.keyspace.callLimits.load.requests, 0);
  pass(1000);
  meter.line.advance();
  context.mock.timers.tick(250);
  context.mock.timers.reset();
  const statuses = (await Promise.all(waiting)).map(({ statusCode }) => statusCode);
  assert.deepEqual(statuses, [201, 429]);
  const isIdle = async () => server.keyspace.callLimits.load.heldBytes === 0 || null;
  await eventually("the release of all memory", limits.stepMs, isIdle);
});

test("a watch pauses at the limit of bytes, and loses nothing", async (context) => {
  const { server, other, access, meter, limit } = await scene(context, null, 1000);
  const { url } = await server.listen();
  const headers = { authorization: `Bearer ${access.tokenOf("shop")}` };
  const watch = await fetch(`${url}/v1/watch`, { headers });
  for (const key of ["a", "b", "c"]) {
    await other("PUT", `kv/${key}`, "x".repeat(2000));
  }
  await eventually("a pause", limits.stepMs, async () => meter.counts.limited > 0 || null);
  assert.ok(meter.counts.outBytes < 4000);
  limit(null);
  let text = "";
  for await (const part of watch.body?.pipeThrough(new TextDecoderStream()) ?? []) {
    if ((text += part).includes('"key":"c"')) {
      break;
    }
  }
  assert.deepEqual(text.match(/(?<="key":")\w/g), ["a", "b", "c"]);
});

test("each watch of a stream costs one operation, and its events count", async (context) => {
  const { shop, other, meter } = await scene(context, 2);
  await other("PUT", "kv/a", "x".repeat(2000));
  const watches = [1, 2, 3].map((id) => ({ id, query: "key=a&initial=true" }));
  const { body } = await shop("POST", "watch?timeout=500ms", { watches });
  assert.match(body, /watch: 3\ndata: .*"code":"rate_limited"/);
  assert.deepEqual([meter.counts.operations, meter.counts.limited], [2, 1]);
  assert.ok(meter.counts.outBytes > 4000);
  const change = { stream: "none", sequence: 1, watches };
  assert.equal((await shop("PATCH", "watch", change)).json().code, "no_such_stream");
});

test("rates cover the last seconds, and deleted users disappear", async (context) => {
  const { shop, usage, pass, access } = await scene(context, 10);
  const rates = [];
  await shop("POST", "batch", { operations: puts(20) });
  await shop("GET", "kv/a");
  for (let sample = 0; sample < 2; sample++) {
    pass(5000);
    usage.tick();
    rates.push(usage.list()[0]?.perSecond.operations);
  }
  assert.deepEqual(rates, [4, 0]);
  assert.deepEqual(usage.limitedUsers(), ["shop"]);
  pass(50_000);
  assert.deepEqual(usage.limitedUsers(), []);
  access.change({ type: "delete_user", name: "shop" });
  assert.deepEqual(usage.list(), []);
});

test("GET /v1/usage adds up the nodes, and names those without figures", async (context) => {
  const { server, as, shop } = await scene(context, null);
  const counts = { operations: 1, inBytes: 2, outBytes: 3, limited: 4 };
  const load = { ...idleLoad, usage: [{ user: "shop", total: counts, perSecond: counts }] };
  const loads = Object.entries({ n1: load, n2: load, earlier: idleLoad, silent: null });
  server.service.loads = () => Promise.resolve(new Map(loads.map(([id, it]) => [NodeId(id), it])));
  const sum = { operations: 2, in_bytes: 4, out_bytes: 6, limited: 8 };
  assert.deepEqual((await as("root")("GET", "usage")).json(), {
    users: [{ name: "shop", per_second: sum, total: sum }],
    unreported: ["earlier", "silent"],
  });
  assert.equal((await shop("GET", "usage")).statusCode, 403);
});
