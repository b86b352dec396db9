// Concurrent takes and finishes, and takes whose answers are lost, on a server in memory.
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Caller } from "../../../client/connection/caller.ts";
import { FetchTransport } from "../../../client/connection/transport/fetch-transport.ts";
import { FlotillaClient } from "../../../client/api/flotilla.ts";
import type { HttpAnswer, HttpRequest } from "../../../client/connection/transport/transport.ts";
import { startServer } from "../../server/support.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";

type Pass = (signal?: AbortSignal) => Promise<HttpAnswer>;
/** Stands between the client and the server for each take. `pass` sends the request on. */
type Front = (request: HttpRequest, pass: Pass) => Promise<HttpAnswer>;

const queue = "{q}/";
const policy = { attempts: 1, failed: "dead/" };

async function scene(context: TestContext, jobs: number, front: Front = (_, pass) => pass()) {
  const server = await startServer();
  const { url } = await server.listen();
  const transport = new FetchTransport();
  const send = transport.send.bind(transport);
  /** The `count` of each take, and the methods and paths of the other requests. */
  const counts: number[] = [];
  const others: string[] = [];
  transport.send = (request, signal) => {
    const { pathname, searchParams } = new URL(request.url);
    if (request.method === "POST" && pathname.startsWith("/v1/queues")) {
      counts.push(Number(searchParams.get("count") ?? 1));
      return front(request, (own = signal) => send(request, own));
    }
    others.push(`${request.method} ${pathname.split("/")[2]}`);
    return send(request, signal);
  };
  const client = new FlotillaClient(new Caller(transport, { endpoints: url }));
  context.after(async () => {
    await client.close();
    server.app.fastify.server.closeAllConnections();
    await server.close();
  });
  const add = (name: number) =>
    server.request({ method: "PUT", url: `/v1/kv/${queue}${name}`, payload: "job" });
  for (let name = 0; name < jobs; name++) {
    await add(name);
  }
  // The first request of a client does not wait.
  await client.get("none");
  const states = async () => (await server.request({ url: `/v1/queues/${queue}` })).json();
  const waiting = () => until(() => server.keyspace.callLimits.load.watchers === 1);
  return { server, client, transport, counts, others, add, states, waiting };
}

function until(holds: () => boolean | Promise<boolean>) {
  return eventually(String(holds), limits.stepMs, async () => (await holds()) || null);
}

function answer(status: number, document: object): HttpAnswer {
  const bytes = async () => Buffer.from(JSON.stringify(document));
  return { status, header: () => null, bytes } as HttpAnswer;
}

const times = <T>(length: number, run: () => T) => Array.from({ length }, run);

test("concurrent takes share a request, and so do their finishes", async (context) => {
  const { client, counts, others, states } = await scene(context, 9);
  const jobs = await Promise.all(times(6, () => client.take(queue)));
  assert.deepEqual(
    jobs.map(({ name }) => name),
    [0, 1, 2, 3, 4, 5].map((name) => `${queue}${name}`),
  );
  assert.deepEqual(counts, [6]);
  await Promise.all(jobs.map((job) => job.finish()));
  assert.ok(others.includes("POST combined"));
  assert.partialDeepStrictEqual(await states(), { waiting: 3, taken: 0 });
});

test("a worker holds no job that it cannot start", async (context) => {
  const { client, states } = await scene(context, 9);
  const stop = new AbortController();
  const ends: (() => void)[] = [];
  const working = client.work(
    queue,
    { concurrency: 3, signal: stop.signal },
    () => new Promise((end) => ends.push(end)),
  );
  await until(() => ends.length === 3);
  ends[0]?.();
  await until(() => ends.length === 4);
  assert.partialDeepStrictEqual(await states(), { waiting: 5, taken: 3 });
  stop.abort();
  ends.forEach((end) => end());
  await working;
});

test("idle takers have one request, write nothing, and keep their own waits", async (context) => {
  const { server, client, counts, add, waiting } = await scene(context, 0);
  const commands: string[] = [];
  server.service.intercept = (_context, { type }) => void commands.push(type);
  const takes = times(4, () => client.take(queue));
  await waiting();
  takes.push(client.take(queue));
  await assert.rejects(client.take(queue, { wait: 0 }), { code: "queue_empty" });
  await assert.rejects(client.take(queue, { wait: 20 }), { code: "queue_empty" });
  assert.deepEqual(counts, [4, 1, 1]);
  assert.deepEqual(commands, []);
  await Promise.all([0, 1, 2, 3, 4].map(add));
  assert.equal(new Set((await Promise.all(takes)).map(({ name }) => name)).size, 5);
});

test("the job of a taker that has left goes back, and the other takers keep theirs", async (context) => {
  const leaving = new AbortController();
  const { client, states } = await scene(context, 3, (_request, pass) =>
    pass().finally(() => leaving.abort(new Error("left"))),
  );
  const left = assert.rejects(client.take(queue, { signal: leaving.signal }), /left/);
  const jobs = await Promise.all(times(2, () => client.take(queue)));
  await left;
  await until(async () => (await states()).waiting === 1);
  await Promise.all(jobs.map((job) => job.finish()));
});

for (const [how, lose] of Object.entries({
  "a broken connection": () => Promise.reject(new Error("reset")),
  "a proxy's 502": async () => answer(502, {}),
  "an unknown outcome": async () =>
    answer(504, { code: "outcome_unknown", applied: "unknown", retryable: true }),
})) {
  test(`a take whose answer is lost in ${how} costs no attempt`, async (context) => {
    let losses = 1;
    const { server, client } = await scene(context, 2, async (_request, pass) => {
      const passed = await pass();
      return losses-- > 0 ? passed.bytes().then(lose) : passed;
    });
    const jobs = await Promise.all(times(2, () => client.take(queue, { ...policy, wait: 0 })));
    assert.deepEqual(
      jobs.map(({ attempt }) => attempt),
      [1, 1],
    );
    await Promise.all(jobs.map((job) => job.finish()));
    await server.service.advance(60_000);
    assert.equal(await client.count({ prefix: "" }), 0);
  });
}

test("a job goes back that a node grants after its client has lost the request", async (context) => {
  let passLost: Pass | undefined;
  const { client, states } = await scene(context, 2, async (_request, pass) => {
    const isFirst = passLost === undefined;
    passLost ??= pass;
    return isFirst ? answer(502, {}) : pass();
  });
  await using job = await client.take(queue, { ...policy, ttl: 900 });
  assert.equal((await passLost?.(context.signal))?.status, 200);
  await until(async () => (await states()).waiting === 1);
  await job.finish();
});

test("a worker that loses the answer to a finish reports no lost job", async (context) => {
  const { client, transport, others } = await scene(context, 1);
  const { send } = transport;
  transport.send = async (request, signal) => {
    const passed = await send(request, signal);
    const isFirst = request.method === "DELETE" && passed.status === 200;
    return isFirst ? passed.bytes().then(() => answer(502, {})) : passed;
  };
  const errors: unknown[] = [];
  const options = { untilEmpty: true, onError: (error: unknown) => errors.push(error) };
  await client.work(queue, options, async () => {});
  assert.equal(others.filter((each) => each === "DELETE queues").length, 2);
  assert.deepEqual(errors, []);
});
