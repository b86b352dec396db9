import assert from "node:assert/strict";
import { once } from "node:events";
import { request } from "node:http";
import { type ClientHttp2Session, connect } from "node:http2";
import { buffer, json } from "node:stream/consumers";
import { test } from "node:test";
import { grpcPieces } from "../../server/protocols/etcd/grpc-wire.ts";
import { kvMessage } from "../../server/protocols/etcd/key-answers.ts";
import { schema } from "../../server/protocols/etcd/messages.ts";
import { grpcLists } from "../../server/protocols/etcd/pieces/grpc-pieces.ts";
import { startFlotilla } from "../ecosystem/support/servers.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const count = 800;
const numbers = Array.from({ length: count }, (_, at) => at);
const keyOf = (at: number) => Buffer.from(`secret/${String(at).padStart(3, "0")}`);
/** The values are in another order than the keys. */
const rankOf = (at: number) => (at * 7) % count;
const valueOf = (at: number) => Buffer.alloc(100_000, String(rankOf(at)).padStart(4, "0"));
const secrets = { key: Buffer.from("secret/"), range_end: Buffer.from("secret0") };
const rangeResponse = schema.lookupType("RangeResponse");

interface Version {
  readonly key: Buffer;
  readonly value: Buffer;
}

function assertSecrets(kvs: readonly Version[], expected = numbers) {
  assert.deepEqual(
    kvs.map(({ key }) => String(key)),
    expected.map((at) => String(keyOf(at))),
  );
  assert.ok(expected.every((at, place) => kvs[place]?.value.equals(valueOf(at))));
}

/** Resolves when the answer begins. The client reads nothing until the result is called. */
async function begin(session: ClientHttp2Session, name: string, message: object) {
  const method = schema.lookupService("KV").methods[name];
  assert.ok(method?.resolvedRequestType && method.resolvedResponseType);
  const { resolvedRequestType: requestType, resolvedResponseType: responseType } = method;
  const body = requestType.encode(message).finish();
  const frame = Buffer.concat([Buffer.alloc(5), body]);
  frame.writeUInt32BE(body.length, 1);
  const path = { ":method": "POST", ":path": `/etcdserverpb.KV/${name}` };
  const headers = { ...path, "content-type": "application/grpc", "grpc-timeout": "5M" };
  const stream = session.request(headers).end(frame);
  let [end] = await once(stream, "response");
  stream.on("trailers", (trailers) => (end = trailers));
  return async () => {
    const bytes = await buffer(stream);
    assert.equal(bytes.length, bytes.length && 5 + bytes.readUInt32BE(1));
    const answer = Object(responseType.decode(bytes.subarray(5)));
    return { status: `${end["grpc-status"]} ${end["grpc-message"] ?? "OK"}`, answer };
  };
}

async function call(session: ClientHttp2Session, name: string, message: object) {
  const { status, answer } = await (await begin(session, name, message))();
  assert.equal(status, "0 OK");
  return answer;
}

async function post(endpoint: string, method: string, message: object) {
  const body = JSON.stringify(message, (_, value) =>
    value?.type === "Buffer" ? Buffer.from(value.data).toString("base64") : value,
  );
  const sent = request(`http://${endpoint}/v3/kv/${method}`, { method: "POST", agent: false });
  return (await once(sent.end(body), "response"))[0];
}

test("answers beyond a client's memory limit arrive with the default budget", async (t) => {
  // Some answers stay unread for as long as two deletions and a sweep take.
  const flags = ["--body-timeout-ms=300000", "--request-timeout-ms=60000"];
  // One of the two nodes has no replica.
  const { cluster, endpoints } = await startFlotilla(t, 2, 1, flags);
  const options = { settings: { initialWindowSize: 1 << 20 } };
  const sessions = endpoints.map((endpoint) => connect(`http://${endpoint}`, options));
  t.after(() => sessions.forEach((session) => session.on("error", () => {}).destroy()));
  const [one = assert.fail(), other = assert.fail()] = sessions;
  const [endpoint = ""] = endpoints;
  const puts = (ats: readonly number[], fields = {}) =>
    ats.map((at) => ({ request_put: { key: keyOf(at), value: valueOf(at), ...fields } }));
  for (let at = 0; at < count; at += 10) {
    await call(one, "Txn", { success: puts(numbers.slice(at, at + 10)) });
  }

  await t.test("800 values of 100 kB, twice at once through each node", async () => {
    const list = async (session: ClientHttp2Session) => {
      const { kvs, more, count: counted } = await call(session, "Range", secrets);
      assertSecrets(kvs);
      assert.deepEqual([more, Number(counted)], [false, count]);
    };
    await Promise.all([...sessions, ...sessions].map(list));
  });

  await t.test("sorted, and with a limit", async () => {
    // The result exceeds both the memory of a sort and the size of a list that is kept.
    const [some, limit] = [numbers.slice(0, 200), 175];
    const sorted = async (sort_order: number, sort_target: number, expected: number[]) => {
      const range = { ...secrets, range_end: keyOf(some.length), limit };
      const answer = await call(other, "Range", { ...range, sort_order, sort_target });
      assert.deepEqual([answer.more, Number(answer.count)], [true, some.length]);
      assertSecrets(answer.kvs, expected.slice(0, limit));
    };
    const byAge = some.toSorted((a, b) => Math.floor(b / 10) - Math.floor(a / 10));
    const byValue = some.toSorted((a, b) => rankOf(a) - rankOf(b));
    await sorted(2, 0, some.toReversed());
    await sorted(2, 3, byAge);
    await sorted(1, 4, byValue);
  });

  await t.test("within transactions, the same over gRPC and as JSON", async () => {
    const range = { request_range: { ...secrets, limit: 200 } };
    const inner = { request_txn: { success: [range, ...puts([3], { prev_kv: true })] } };
    const txn = { success: [{ request_range: { key: keyOf(5) } }, inner] };
    const check = (answer: Record<string, never>) => {
      const [first, second] = Object(answer).responses;
      const [listed, put] = second.response_txn.responses;
      assertSecrets(first.response_range.kvs, [5]);
      assertSecrets(listed.response_range.kvs, numbers.slice(0, 200));
      assertSecrets([put.response_put.prev_kv], [3]);
      assert.deepEqual([answer["succeeded"], listed.response_range.more], [true, true]);
    };
    check(await call(one, "Txn", txn));
    const text = await json(await post(endpoint, "txn", txn));
    check(Object(schema.lookupType("TxnResponse").fromObject(Object(text))));
  });

  await t.test("a sweep ends the answers that it overtakes with an error", async () => {
    const { revision } = (await call(one, "Range", { key: keyOf(0) })).header;
    const present = await begin(other, "Range", { ...secrets, limit: 300 });
    const past = await begin(one, "Range", { ...secrets, revision, limit: 300 });
    const asJson = await post(endpoint, "range", { ...secrets, limit: 400 });
    const deletion = (key: Buffer, range_end: Buffer) => ({ key, range_end, prev_kv: true });
    const deleted = await call(one, "DeleteRange", deletion(keyOf(600), secrets.range_end));
    assertSecrets(deleted.prev_kvs, numbers.slice(600));
    const write = await begin(one, "DeleteRange", deletion(secrets.key, keyOf(400)));
    const { header } = await call(one, "Put", { key: Buffer.from("later") });
    await call(one, "Compact", { revision: header.revision, physical: true });
    assert.match((await present()).status, /^14 .*overtaken/);
    assert.match((await past()).status, /^11 .*has been compacted/);
    assert.equal((await write()).status, "14 etcdserver: request timed out");
    await assert.rejects(buffer(asJson), /aborted/);
  });

  await t.test("the memory is free afterwards", async () => {
    for (const { url } of cluster.nodes) {
      await eventually("the release of the memory", limits.stepMs, async () => {
        const metrics = await (await fetch(`${url}/metrics`)).text();
        return Number(/^flotilla_held_bytes\S* (\S+)/m.exec(metrics)?.[1]) < 1 << 20 || null;
      });
    }
  });
});

test("a list has the bytes that protobufjs gives it", () => {
  const kvs = [0n, 1n, -5n, 2n ** 63n - 1n].flatMap((lease) =>
    [1, 127, 128, 16_384, 2 ** 32, Number.MAX_SAFE_INTEGER].map((number) => {
      const [key, value] = [Buffer.alloc(1 + (number % 999), "k"), Buffer.alloc(number % 2 ** 15)];
      return { key, value, createRevision: number, modRevision: number, version: number, lease };
    }),
  );
  const expected = rangeResponse.encode({ kvs: kvs.map(kvMessage) }).finish();
  assert.deepEqual(grpcLists.encode(kvs, "range"), expected);
  assert.equal(grpcLists.sizeOf(kvs), expected.length);
});

test("an answer beyond the limit of gRPC fails before its first byte", async () => {
  const message = { kvs: { bytes: 2 ** 31, pieces: () => assert.fail() } };
  const first = (hasWritten: boolean) => grpcPieces(rangeResponse, message, hasWritten).next();
  await assert.rejects(first(false), { code: "ResourceExhausted", message: /larger than max/ });
  await assert.rejects(first(true), { code: "Unavailable", message: /has run/ });
});
