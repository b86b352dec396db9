import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { newReconfiguration } from "../../cluster/sharding/reconfiguration.ts";
import { NodeId } from "../../cluster/types.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { wakes } from "../support/settled.ts";
import type { Document } from "./examples.ts";
import { startServer, type TestServer } from "./support.ts";

const lockOf = (owner: string) => ({ method: "POST", body: JSON.stringify({ owner, ttl: "1m" }) });
const asEvents = { headers: { accept: "text/event-stream" } };

/** The requests that last, by the method and the path of their route. */
const waits: Record<string, readonly (readonly [url: string, init?: RequestInit])[]> = {
  "get /v1/kv/{key}": [
    ["/v1/kv/missing?wait=60s"],
    ["/v1/kv?key64=bm8&wait=60s"],
    ["/v1/kv/missing?wait=60s&max_staleness=1s"],
    ["/v1/kv/present?wait=60s", { headers: { "if-none-match": "*" } }],
  ],
  "head /v1/kv/{key}": [["/v1/kv/missing?wait=60s", { method: "HEAD" }]],
  "head /v1/kv": [["/v1/kv?key64=bm8&wait=60s", { method: "HEAD" }]],
  "post /v1/locks/{key}": [
    ["/v1/locks/held?wait=60s", lockOf("b")],
    ["/v1/locks/held?wait=60s&stay=true", lockOf("c")],
  ],
  "post /v1/locks": [["/v1/locks?key64=aGVsZA&wait=60s", lockOf("d")]],
  "post /v1/queues/{key}": [
    ["/v1/queues/jobs/?wait=60s", { method: "POST" }],
    ["/v1/queues/jobs/?wait=60s&count=2", { method: "POST" }],
    ["/v1/queues/jobs/?wait=60s", { method: "POST", headers: { "idempotency-key": "once" } }],
  ],
  "post /v1/queues": [["/v1/queues?key64=am9icy8&wait=60s", { method: "POST" }]],
  "get /v1/watch": [["/v1/watch"], ["/v1/watch?key=a&timeout=60s"]],
  "post /v1/watch": [["/v1/watch", { method: "POST", body: '{"watches":[{"id":1,"query":""}]}' }]],
  "get /v1/events": [["/v1/events?timeout=60s"]],
  "get /v1/jobs/{id}": [["/v1/jobs/1", asEvents]],
};

async function started(context: TestContext, service?: TestServer["service"]) {
  const server = await startServer({}, service === undefined ? {} : { service });
  context.after(() => server.close());
  return { server, ...(await server.listen()) };
}

function untilWaiting({ keyspace }: TestServer, count: number): Promise<unknown> {
  const isThere = () => Promise.resolve(keyspace.callLimits.load.watchers === count || null);
  return eventually(`${count} requests wait`, limits.stepMs, isThere);
}

test("the table has every route that waits or sends events", async (context) => {
  const { server } = await started(context);
  const { paths } = (await server.request({ url: "/openapi.json" })).json<Document>();
  const lasting = Object.entries(paths).flatMap(([path, operations]) =>
    Object.entries(operations)
      .filter(
        ([, operation]) =>
          operation.parameters.some(({ name }) => name === "wait") ||
          JSON.stringify(operation).includes("text/event-stream"),
      )
      .map(([method]) => `${method} ${path}`),
  );
  assert.deepEqual(lasting.sort(), Object.keys(waits).sort());
});

test("a stop ends every wait and every stream with shutting_down", wakes, async (context) => {
  const { server, url } = await started(context);
  server.service.operations.reconfigurations = () => [
    newReconfiguration(1, "drain", NodeId("n1"), []),
  ];
  server.service.operations.reconfiguration = () =>
    Promise.resolve(newReconfiguration(1, "drain", NodeId("n1"), []));
  await fetch(`${url}/v1/kv/present`, { method: "PUT", body: "1" });
  await fetch(`${url}/v1/locks/held`, lockOf("a"));
  const requests = Object.values(waits).flat();
  const ends = requests.map(async ([path, init]) => {
    const answer = await fetch(`${url}${path}`, init);
    const text = await answer.text();
    const problem = answer.ok ? /event: error\ndata: (.*)\n\n$/.exec(text)?.[1] : text;
    const { code, retryable, applied } = JSON.parse(problem || "{}") as Record<string, unknown>;
    return [path, init?.method === "HEAD" ? answer.status : [code, retryable, applied]];
  });
  await untilWaiting(server, requests.length);
  await server.close();
  assert.deepEqual(
    await Promise.all(ends),
    requests.map(([path, init]) => [
      path,
      init?.method === "HEAD" ? 503 : ["shutting_down", true, "no"],
    ]),
  );
});

test("the waits of a client go on at another node after a stop", wakes, async (context) => {
  const first = await started(context);
  const second = await started(context, first.server.service);
  const other = new Flotilla({ endpoints: second.url });
  const client = new Flotilla({ endpoints: [first.url, second.url] });
  context.after(() => Promise.all([client.close(), other.close()]));
  const held = await other.lock("held");
  await client.get("contact");
  const key = client.get("ready", { wait: "60s" });
  const lock = client.lock("held", { wait: "9s" });
  const job = client.take("jobs/", { wait: "9s" });
  const watchers = () =>
    [first, second].map(({ server }) => server.keyspace.callLimits.load.watchers);
  await eventually("the calls wait", limits.stepMs, () =>
    Promise.resolve(watchers().reduce((sum, count) => sum + count) === 3 || null),
  );
  const [stopped, left] = (watchers()[0] ?? 0) > 1 ? [first, second] : [second, first];
  await stopped.server.close();
  await untilWaiting(left.server, 3);
  await fetch(`${left.url}/v1/kv/ready`, { method: "PUT", body: "yes" });
  await fetch(`${left.url}/v1/kv/jobs/1`, { method: "PUT", body: "work" });
  await fetch(`${left.url}/v1/locks/held?owner=${held.owner}`, { method: "DELETE" });
  assert.equal((await key)?.text(), "yes");
  assert.equal((await lock).name, "held");
  assert.equal((await job).name, "jobs/1");
});
