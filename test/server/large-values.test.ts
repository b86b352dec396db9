import assert from "node:assert/strict";
import { hash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { type IncomingMessage, type OutgoingHttpHeaders, request } from "node:http";
import { buffer } from "node:stream/consumers";
import { after, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { gzipSync } from "node:zlib";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { Config } from "../../server/base/config/config.ts";
import { largeLimits } from "../../server/data/large/large-limits.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const { chunkBytes } = largeLimits;
const sizes = { valueBytesMax: 1000, largeValueBytesMax: 8 * chunkBytes };
const value = randomBytes(3 * chunkBytes + 17);
const large = { size_bytes: value.length, sha256: hash("sha256", value) };
const digestOf = (body: string | Buffer) => `sha-256=:${hash("sha256", body, "base64")}:`;
const sized = { "content-length": value.length };
const chunked = { "transfer-encoding": "chunked" };
const gzip = { "content-encoding": "gzip" };

/** Starts a server. Its requests have no headers but the given ones. */
async function start(
  context: { after(run: () => unknown): void },
  changes: Partial<Config> = {},
  options: Parameters<typeof startServer>[1] = {},
) {
  const server = await startServer({ ...sizes, ...changes }, options);
  const { url } = await server.listen();
  context.after(() => {
    server.app.fastify.server.closeAllConnections();
    return server.close();
  });
  const begin = (method: string, path: string, headers: OutgoingHttpHeaders = {}) => {
    const sent = request(`${url}/v1/${path}`, { method, headers, agent: false });
    const answer = once(sent, "response").then(async ([first]) => {
      const message = first as IncomingMessage;
      const body = await buffer(message);
      sent.destroy();
      const json = () => JSON.parse(String(body));
      return { status: message.statusCode, headers: message.headers, body, json };
    });
    answer.catch(() => {});
    sent.on("error", () => {});
    return { sent, answer };
  };
  const send = (method: string, path: string, headers = {}, body: string | Buffer = "") => {
    const { sent, answer } = begin(method, path, headers);
    sent.end(body);
    return answer;
  };
  const isIdle = () => {
    const { requests, heldBytes } = server.keyspace.callLimits.load;
    return (requests === 0 && heldBytes === 0) || null;
  };
  const idle = () =>
    eventually("the node holds nothing", limits.stepMs, () => Promise.resolve(isIdle()));
  return { server, url, begin, send, idle };
}

describe("an upload", async () => {
  const { server, begin, send, idle } = await start({ after });
  const packed = gzipSync(value);

  for (const [what, headers, body] of [
    ["with Content-Length", { "content-digest": digestOf(value) }, value],
    ["in chunks", { ...chunked, "repr-digest": digestOf(value) }, value],
    ["in gzip", { ...gzip, "content-digest": digestOf(packed) }, packed],
  ] as const) {
    test(`${what} is stored and read back`, async () => {
      const path = `kv/${encodeURIComponent(what)}`;
      const typed = { ...headers, "content-type": "video/mp4" };
      const stored = await send("PUT", `${path}?ttl=1h`, typed, body);
      assert.partialDeepStrictEqual(stored.json(), { created: true, large });
      assert.equal(stored.headers["repr-digest"], digestOf(value));
      for (const method of ["GET", "HEAD"]) {
        const read = await send(method, path);
        assert.ok(read.body.equals(method === "GET" ? value : Buffer.alloc(0)));
        assert.partialDeepStrictEqual(read.headers, {
          etag: stored.headers.etag,
          "content-type": "video/mp4",
          "content-length": String(value.length),
          "content-digest": digestOf(value),
          "flotilla-ttl-ms": "3600000",
        });
      }
      await idle();
    });
  }

  test("without a length becomes large only above the limit of ordinary values", async () => {
    for (const bytes of [0, 1000, 1001]) {
      const { sent, answer } = begin("PUT", "kv/edge", { ...chunked, expect: "100-continue" });
      await once(sent, "continue");
      sent.end(value.subarray(0, bytes));
      assert.equal((await answer).json().large?.size_bytes, bytes > 1000 ? bytes : undefined);
      assert.deepEqual((await send("GET", "kv/edge")).body, value.subarray(0, bytes));
    }
  });

  const beyond = Buffer.alloc(sizes.largeValueBytesMax + 1);
  const md5 = (body: string | Buffer) => ({ "content-md5": hash("md5", body, "base64") });
  const wrong = { "content-digest": digestOf("other") };
  for (const [what, headers, body, code] of [
    ["another digest", wrong, value, "digest_mismatch"],
    ["another digest, in chunks", { ...chunked, ...wrong }, value, "digest_mismatch"],
    ["another Content-MD5", md5("other"), value, "digest_mismatch"],
    ["another Content-MD5, in chunks", { ...chunked, ...md5("other") }, value, "digest_mismatch"],
    ["a malformed Content-MD5", { "content-md5": "abc" }, value, "bad_request"],
    ["too many chunks", chunked, beyond, "value_too_large"],
    ["gzip that expands too far", gzip, gzipSync(beyond), "value_too_large"],
    ["gzip that is cut off", gzip, packed.subarray(0, -4), "bad_request"],
    ["bytes after the gzip", gzip, Buffer.concat([packed, Buffer.from("\0x")]), "bad_request"],
  ] as const) {
    test(`with ${what} leaves the old value`, async () => {
      await send("PUT", "kv/kept", {}, "old");
      assert.equal((await send("PUT", "kv/kept", headers, body)).json().code, code);
      assert.equal(String((await send("GET", "kv/kept")).body), "old");
      await idle();
    });
  }

  test("is checked against a digest in its trailer", async () => {
    for (const [digest, status] of [
      [digestOf("other"), 400],
      [digestOf(value), 201],
    ] as const) {
      const { sent, answer } = begin("PUT", "kv/late", { ...chunked, trailer: "Content-Digest" });
      sent.addTrailers({ "Content-Digest": digest });
      sent.end(value);
      assert.equal((await answer).status, status);
    }
  });

  test("is checked against Content-MD5 in its head or its trailer", async () => {
    assert.equal((await send("PUT", "kv/md5", md5(value), value)).status, 201);
    for (const [claimed, status] of [
      ["other", 400],
      [value, 200],
    ] as const) {
      const { sent, answer } = begin("PUT", "kv/md5", { ...chunked, trailer: "Content-MD5" });
      sent.addTrailers(md5(claimed));
      sent.end(value);
      assert.equal((await answer).status, status);
    }
  });

  test("by an append or a batch is refused with the advice to use PUT", async () => {
    const operations = [{ op: "put", key: "a", value: "x".repeat(1001) }];
    for (const [path, body] of [
      ["kv/a?op=append", value.subarray(0, 1001)],
      ["batch", JSON.stringify({ operations })],
    ] as const) {
      assert.match((await send("POST", path, {}, body)).json().detail, /up to 1000 .* PUT/);
    }
  });

  test("whose client disconnects stores nothing", async () => {
    const { sent } = begin("PUT", "kv/gone", { ...chunked, expect: "100-continue" });
    await once(sent, "continue");
    await new Promise((resolve) => sent.write(value, resolve));
    sent.destroy();
    await idle();
    assert.equal((await send("GET", "kv/gone")).status, 404);
  });

  test("is applied once for each Idempotency-Key", async () => {
    const headers = { "idempotency-key": "once", "if-none-match": "*" };
    const first = await send("PUT", "kv/once", headers, value);
    const second = await send("PUT", "kv/once", { ...headers, ...chunked }, value);
    assert.deepEqual([second.json(), second.headers["flotilla-replayed"]], [first.json(), "true"]);
    const other = await send("PUT", "kv/once", headers, value.subarray(1));
    assert.equal(other.json().code, "idempotency_mismatch");
    assert.ok((await send("GET", "kv/once")).body.equals(value));
  });

  test("is redirected before its body is read", async (context) => {
    server.service.leader = "leader.invalid:8080";
    context.after(() => void (server.service.leader = null));
    const { answer } = begin("PUT", "kv/a?redirect=1", { ...sized, expect: "100-continue" });
    assert.equal((await answer).status, 307);
  });
});

test("size, rights and conditions are checked before 100 Continue", async (context) => {
  const access = new MemoryAccess();
  access.administrator("root");
  access.grant("ann", [["own/", "read", "write"]]);
  const { begin, send } = await start(context, {}, { access: access.control });
  const ann = { authorization: `Bearer ${access.tokenOf("ann")}` };
  const { etag } = (await send("PUT", "kv/own/a", ann, "old")).headers;
  for (const [key, headers, status] of [
    ["own/a", { "content-length": 2 ** 40 }, 413],
    ["other", sized, 403],
    ["other", chunked, 403],
    ["own/a", { ...sized, "if-none-match": "*" }, 412],
    ["own/a", { ...chunked, "if-none-match": "*" }, 412],
    ["own/a", { ...sized, "content-digest": "sha-256=abc" }, 400],
  ] as const) {
    const { sent, answer } = begin("PUT", `kv/${key}`, {
      ...ann,
      ...headers,
      expect: "100-continue",
    });
    const refusal = await Promise.race([answer, once(sent, "continue").then(() => null)]);
    assert.equal(refusal?.status, status, JSON.stringify(headers));
    assert.equal(refusal.headers.etag, status === 412 ? etag : undefined);
  }
});

describe("a stored large value", async () => {
  const { server, url, send, idle } = await start({ after });
  const { etag } = (await send("PUT", "kv/q/a", {}, value)).headers;
  const size = value.length;

  test("is read in ranges across chunk borders, from the end, and not beyond", async () => {
    const borders = [0, 1, chunkBytes - 1, chunkBytes, chunkBytes + 1, 3 * chunkBytes, size - 1];
    const ranges = borders.flatMap((first, at) =>
      borders.slice(at).map((last) => [`${first}-${last}`, first, last] as const),
    );
    for (const [range, first, last] of [
      ...ranges,
      [`${chunkBytes}-`, chunkBytes, size - 1],
      [`5-${2 * size}`, 5, size - 1],
      ["-18", size - 18, size - 1],
    ] as const) {
      const read = await send("GET", "kv/q/a", { range: `bytes=${range}`, "if-range": etag });
      assert.equal(read.status, 206);
      assert.equal(read.headers["content-range"], `bytes ${first}-${last}/${size}`);
      assert.equal(read.headers["repr-digest"], digestOf(value));
      assert.ok(read.body.equals(value.subarray(first, last + 1)), range);
    }
    const beyond = await send("GET", "kv/q/a", { range: `bytes=${size}-` });
    assert.deepEqual([beyond.status, beyond.headers["content-range"]], [416, `bytes */${size}`]);
    const changed = await send("GET", "kv/q/a", { range: "bytes=5-", "if-range": '"0"' });
    assert.ok(changed.status === 200 && changed.body.equals(value));
    await idle();
  });

  test("gets an error if its first chunk fails, and a cut connection later", async (context) => {
    context.after(() => void (server.service.intercept = () => {}));
    server.service.intercept = (_context, operation) => {
      if (operation.type === "chunk" && operation.index === 2) {
        throw new ServiceError("internal", "planted");
      }
    };
    await assert.rejects(send("GET", "kv/q/a"), { code: "ECONNRESET" });
    const failed = await send("GET", "kv/q/a", { range: `bytes=${2 * chunkBytes}-` });
    assert.equal(failed.json().code, "internal");
    await idle();
  });

  test("ends a long poll with its bytes", async () => {
    const polled = send("GET", "kv/awaited?wait=60s");
    await send("PUT", "kv/awaited", {}, value);
    assert.ok((await polled).body.equals(value));
  });

  test("must be fetched alone, not in a combined request", async () => {
    const { body } = await send("POST", "combined", {}, '{"method":"GET","path":"/v1/kv/q/a"}\n');
    const problem = JSON.parse(String(body).split("\n")[1] ?? "");
    assert.partialDeepStrictEqual(problem, { code: "value_too_large", large });
  });

  /** Returns the JSON of the value from each kind of answer. */
  async function records(headers: OutgoingHttpHeaders): Promise<Record<string, unknown>[]> {
    const ask = async (method: string, path: string, body?: object) =>
      (await send(method, path, headers, body && JSON.stringify(body))).json();
    const get = { op: "get", key: "q/b" };
    const remove = { op: "delete", key: "q/b", previous: true };
    const reads = [
      async () => (await ask("GET", "kv?prefix=q/b&limit=1")).items[0],
      async () => (await ask("POST", "batch", { operations: [get] })).results[0].record,
      async () => (await ask("POST", "batch", { operations: [remove] })).results[0].previous,
      async () => (await ask("POST", "txn", { success: [get] })).results[0].record,
      async () => (await ask("POST", "txn", { success: [remove] })).results[0].previous,
      async () => (await ask("PUT", "kv/q/b?previous=true")).previous,
      async () => (await ask("DELETE", "kv/q/b?previous=true")).previous,
    ];
    const found = [];
    for (const read of reads) {
      await send("PUT", "kv/q/b", {}, value);
      found.push(await read());
    }
    const queue = randomBytes(4).toString("hex");
    await send("PUT", `kv/${queue}/job`, {}, value);
    return [...found, (await ask("POST", `queues/${queue}/`)).record];
  }

  test("has size and digest in place of its bytes in JSON", async () => {
    const lines = await send("GET", "kv?prefix=q/a", { accept: "application/x-ndjson" });
    const keys = await send("GET", "kv?prefix=q/a&keys_only=true");
    const watching = new AbortController();
    const events = readEvents(`${url}/v1/watch?key=q/a&initial=true`, {}, watching.signal);
    const event = JSON.parse((await events.next()).value.data);
    watching.abort();
    const all = [...(await records({ accept: "*/*" })), lines.json(), keys.json().items[0], event];
    for (const [at, record] of all.entries()) {
      assert.deepEqual([record.large, record.value], [large, undefined], `answer ${at}`);
    }
  });
});

describe("a slow upload", () => {
  test("may outlast the body timeout, but must not be silent for it", async (context) => {
    const { begin, send, idle } = await start(context, {
      headersTimeoutMs: 1500,
      bodyTimeoutMs: 1500,
    });
    const [slow, silent] = [begin("PUT", "kv/slow", chunked), begin("PUT", "kv/silent", sized)];
    silent.sent.write(value.subarray(0, -1));
    // Node looks for overdue requests once a second.
    for (let at = 0; at < 150; at++) {
      slow.sent.write(value.subarray(at, at + 1));
      await sleep(20);
    }
    slow.sent.end(value.subarray(150));
    assert.deepEqual((await slow.answer).json().large, large);
    assert.equal((await silent.answer).json().code, "request_timeout");
    assert.equal((await send("GET", "kv/silent")).status, 404);
    await idle();
  });

  test("uses up only the transfers of its client, and does not keep a node from stopping", async (context) => {
    const { server, begin, send, idle } = await start(context, { transfersMax: 2 });
    await send("PUT", "kv/stored", {}, value);
    await idle();
    const stalled = begin("PUT", "kv/stalled", { ...sized, expect: "100-continue" });
    await once(stalled.sent, "continue");
    assert.equal((await send("PUT", "kv/second", {}, value)).json().code, "client_limit");
    assert.equal((await send("GET", "kv/stored")).json().code, "client_limit");
    assert.equal((await send("PUT", "kv/small", chunked, "small")).status, 201);
    // An injected request is another client.
    assert.ok((await server.request({ url: "/v1/kv/stored" })).rawPayload.equals(value));
    await server.close();
    assert.equal((await stalled.answer).json().code, "shutting_down");
  });
});
