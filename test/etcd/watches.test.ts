import assert from "node:assert/strict";
import { on, once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import { connect } from "node:http2";
import { createConnection } from "node:net";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { Etcd3 } from "etcd3";
import { freePorts, startCluster } from "../support/cluster.ts";
import { endOf, frameOf, openCall } from "./raw-calls.ts";

const b64 = (plain: string) => Buffer.from(plain).toString("base64");
const numbers = (count: number) => Array.from({ length: count }, (_, at) => at);
const keyOf = (number: number) => `k${10_000 + number}`;

async function post(url: string, ...bodies: object[]): Promise<IncomingMessage> {
  const sent = request(url, { method: "POST", agent: false });
  return (await once(sent.end(bodies.map((it) => JSON.stringify(it)).join("")), "response"))[0];
}

function linesOf(input: IncomingMessage) {
  const lines = createInterface({ input })[Symbol.asyncIterator]();
  return async () => JSON.parse((await lines.next()).value ?? "");
}

test("the default limit of memory ends no watch", async (context) => {
  const etcdBasePorts = { default: await freePorts(1) };
  const flags = ["--request-timeout-ms=60000"];
  const { cluster } = await startCluster(context, { nodes: 1, shards: 1, etcdBasePorts, flags });
  const url = cluster.nodes[0]?.etcd["default"] ?? "";
  const client = new Etcd3({ hosts: url, grpcOptions: { "grpc.max_receive_message_length": -1 } });
  context.after(() => client.close());
  const value = Buffer.alloc(10_500, "v");
  for (const batch of numbers(100)) {
    const keys = numbers(100).map((at) => Buffer.from(keyOf(100 * batch + at)));
    await client.kv.txn({ success: keys.map((key) => ({ request_put: { key, value } })) });
  }
  const all = { key: Buffer.from("k"), range_end: Buffer.from("l"), prev_kv: true };
  const open = async (...creations: object[]) => {
    const stream = await client.watchClient.watch();
    const messages = on(stream, "data");
    creations.forEach((create_request) => stream.write({ create_request }));
    return async () => (await messages.next()).value[0];
  };

  await context.test("a watch catches up while the same address reads 58 MB", async (inner) => {
    const unread = await post(`${url}/v3/kv/range`, { key: b64("k"), range_end: b64(keyOf(5500)) });
    inner.after(() => unread.destroy());
    assert.equal(unread.statusCode, 200);
    const next = await open({ ...all, start_revision: 2 });
    let count = 0;
    while (count < 10_000) {
      const { canceled, events } = await next();
      assert.deepEqual([canceled, events.length % 100], [false, 0]);
      count += events.length;
    }
  });

  await context.test("a revision above the limit arrives whole, or in fragments", async () => {
    const revision = (await client.kv.deleteRange({ ...all, prev_kv: false })).header.revision;
    const from = { ...all, start_revision: revision };
    const expected = numbers(10_000).map((at) => `${keyOf(at)} ${value.length}`);
    for (const fragment of [false, true]) {
      // The second request is refused while the revision is being sent, or before.
      const next = await open({ ...from, fragment }, { key: all.range_end, range_end: all.key });
      const seen: string[] = [];
      for (let isDone = false; !isDone;) {
        const message = await next();
        for (const { kv, prev_kv } of message.events) {
          seen.push(`${kv.key} ${prev_kv.value.length}`);
        }
        assert.ok(!message.created || seen.length === 0);
        assert.ok(!fragment || message.events.length < 150);
        isDone = !message.created && !message.fragment;
      }
      assert.deepEqual(seen, expected);
    }
    const create_request = { ...from, key: b64("k"), range_end: b64(keyOf(1000)) };
    const next = linesOf(await post(`${url}/v3/watch`, { create_request }));
    assert.equal((await next()).result.created, true);
    const { header, events } = (await next()).result;
    assert.deepEqual(
      [header.revision, events.length, events[999].type, events[999].prev_kv.value],
      [revision, 1000, "DELETE", value.toString("base64")],
    );
  });

  await context.test("requests that share a confirmation are answered in order", async () => {
    const creations = numbers(2000).map((at) => ({ key: b64("a"), watch_id: (at >> 1) + 1 }));
    const requests = creations.map((create_request) => ({ create_request }));
    const next = linesOf(await post(`${url}/v3/watch`, ...requests));
    for (const [at, { watch_id }] of creations.entries()) {
      assert.equal((await next()).result.watch_id, at % 2 === 0 ? `${watch_id}` : "-1");
    }
  });
});

test("a stream above the limit of the node ends with a code after which clients resume", async (context) => {
  const etcdBasePorts = { default: await freePorts(1) };
  const flags = ["--memory-budget=512MiB"];
  const { cluster } = await startCluster(context, { nodes: 1, shards: 1, etcdBasePorts, flags });
  const url = new URL(cluster.nodes[0]?.etcd["default"] ?? "");
  // One client would reach its own limit first.
  const sessions = numbers(4).map((at) => {
    const from = { host: url.hostname, port: Number(url.port), localAddress: `127.0.0.${1 + at}` };
    return connect(url, { createConnection: () => createConnection(from) });
  });
  context.after(() => sessions.forEach((session) => session.destroy()));
  const frame = frameOf("WatchRequest", { create_request: { key: Buffer.from("a") } });
  const watch = (at: number): Promise<string> => {
    const call = openCall(sessions[at % sessions.length] ?? assert.fail(), "Watch/Watch");
    call.write(frame);
    return Promise.race([once(call, "data").then(() => "created"), endOf(call)]);
  };
  const ends: string[] = [];
  while (ends.every((end) => end === "created")) {
    ends.push(...(await Promise.all(numbers(100).map(watch))));
  }
  assert.ok(ends.length > 5000, `${ends.length} streams`);
  // A stream that has arrived just below the limit waits for room, and gives up with the same code.
  ends.forEach((end) => assert.match(end, /^created$|^14 .*(watches and waits fill|had no room)/));
});
