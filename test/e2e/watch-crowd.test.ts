// Many watches of one client, on real nodes.
import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import type { Socket } from "node:net";
import { pipeline } from "node:stream";
import { test, type TestContext } from "node:test";
import { Flotilla, type WatchOptions } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { until } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { forward, passOn, startProxy } from "../support/proxy.ts";

const times = <T>(length: number, make: (at: number) => T) =>
  Array.from({ length }, (_, at) => make(at));

function connect(context: TestContext, endpoints: string | readonly string[]): Flotilla {
  const client = new Flotilla({ endpoints, timeout: limits.settleMs });
  context.after(() => client.close());
  return client;
}

/** Counts the connections that this process opens from now on. */
function countConnections(context: TestContext) {
  const counts = { open: 0, peak: 0 };
  const onSocket = ({ socket }: { socket: Socket }) => {
    counts.peak = Math.max(counts.peak, ++counts.open);
    socket.once("close", () => (counts.open -= 1));
  };
  subscribe("net.client.socket", onSocket);
  context.after(() => unsubscribe("net.client.socket", onSocket));
  return counts;
}

/** Resolves when a watch has begun. `seen` gets its values, and anything unexpected. */
async function follow(client: Flotilla, options: WatchOptions) {
  const events = client.watch(options);
  const seen: string[] = [];
  assert.equal((await events.next()).value.type, "synced");
  const read = async () => {
    for await (const event of events) {
      seen.push(event.type === "put" ? event.entry.text() : event.type);
    }
  };
  read().catch((error) => seen.push(String(error)));
  return { seen, end: () => events.return(undefined) };
}

async function metricOf(url: string, name: string): Promise<number> {
  const text = await (await fetch(`${url}/metrics`)).text();
  return Number(new RegExp(`^flotilla_${name}\\S* (\\d+)`, "m").exec(text)?.[1]);
}

/** Changes each key four times. Before each round, a tenth of the watches is replaced. */
async function churn(client: Flotilla, count: number, strike: () => Promise<unknown>) {
  const open = async (at: number, since: number) => ({
    since,
    ...(await follow(client, { key: `user/${at}` })),
  });
  const watches = await Promise.all(times(count, (at) => open(at, 0)));
  const rounds = ["0", "1", "2", "3"];
  for (const [round, value] of rounds.entries()) {
    const replaced = times(count / 10, async (at) => {
      await watches[10 * at + round].end();
      watches[10 * at + round] = await open(10 * at + round, round);
    });
    await Promise.all([...replaced, round === 1 && strike()]);
    for (let from = 0; from < count; from += 125) {
      await client.batch(times(125, (at) => ({ op: "put", key: `user/${from + at}`, value })));
    }
  }
  await until("all have the last change", () => watches.every(({ seen }) => seen.at(-1) === "3"));
  watches.forEach(({ seen, since }) => assert.deepEqual(seen, rounds.slice(since)));
}

test("The watches of one client", async (context) => {
  const { cluster, urls } = await startCluster(context, { flags: ["--memory-budget=1GiB"] });

  await context.test("are 10,000 on 16 connections, while a node is killed", async (each) => {
    const connections = countConnections(each);
    await churn(connect(each, urls), 10_000, () => cluster.kill("n1"));
    assert.ok(connections.peak <= 16, `${connections.peak} connections`);
  });
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);

  let requests = 0;
  const streams: number[] = [];
  const balancer = await startProxy(context, async (request, response) => {
    const node = requests++ % urls.length;
    const answer = await forward(urls[node], request, response);
    streams.push(...(answer.headers["content-type"] === "text/event-stream" ? [node] : []));
    pipeline(answer, response.writeHead(answer.statusCode ?? 500, answer.headers), () => {});
  });

  await context.test("are not delayed by one that nobody reads, which pauses", async (each) => {
    const client = connect(each, balancer);
    const value = "x".repeat(10_000);
    const count = 1500;
    for (let from = 0; from < count; from += 100) {
      await client.batch(times(100, (at) => ({ op: "put", key: `big/${from + at}`, value })));
    }
    const [other] = await Promise.all(times(2, () => follow(client, { key: "other" })));
    const sent = () => metricOf(urls[streams[0]], "watch_events_total");
    const before = await sent();
    const unread = client.watch({ prefix: "big/", initial: true });
    const keys = [(await unread.next()).value.key];
    for (let at = 1; at <= 30; at++) {
      await client.put("other", value);
      await until("the other watch has the change", () => other.seen.length === at);
    }
    assert.ok((await sent()) - before < count / 5);
    for await (const event of unread) {
      if (event.type !== "put") {
        assert.equal(event.type, "synced");
        break;
      }
      keys.push(event.key);
    }
    assert.deepEqual(keys.sort(), times(count, (at) => `big/${at}`).sort());
    assert.equal(streams.length, 1);
  });

  await context.test("get one large change while nobody reads them", async (each) => {
    const client = connect(each, balancer);
    const unread = times(100, () => client.watch({ prefix: "wide/" }));
    await Promise.all(unread.map((events) => events.next()));
    const other = await follow(client, { key: "last" });
    const sent = () => metricOf(urls[streams.at(-1)], "watch_events_total");
    const before = await sent();
    const value = "x".repeat(100_000);
    await client.batch(times(16, (at) => ({ op: "put", key: `wide/${at}`, value })));
    await client.put("last", "1");
    await until("each has a change", async () => (await sent()) - before > unread.length);
    await until("the other watch has its change", () => other.seen.length === 1);
    assert.ok((await sent()) - before <= 2 * unread.length);
  });

  await context.test("report that they are paused if a proxy holds changes", async (each) => {
    const held = Promise.withResolvers<void>();
    const proxy = await startProxy(each, async (request, response) => {
      await (request.method === "PATCH" && held.promise);
      await forward(urls[0], request, response).then(passOn(response));
    });
    const client = connect(each, proxy);
    const states: boolean[] = [];
    const onConnection = ({ isConnected }) => (states.push(isConnected), held.resolve());
    const mirrors = times(2, () => client.mirror({ prefix: "wide/", onConnection }));
    assert.equal((await Promise.all(mirrors))[0].size, 16);
    assert.deepEqual([states[0], states.at(-1)], [false, true]);
  });

  await context.test("share a stream through a load balancer", async (each) => {
    streams.length = 0;
    await churn(connect(each, balancer), 1000, () => cluster.kill(`n${streams[0] + 1}`));
    assert.ok(streams.length <= 6, `${streams.length} streams`);
  });
});
