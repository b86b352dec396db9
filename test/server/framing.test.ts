import assert from "node:assert/strict";
import { connect, type Socket } from "node:net";
import { after, before, describe, test } from "node:test";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startServer, type TestServer } from "./support.ts";

/** Sends raw bytes. Returns everything that the server sends until it closes the connection. */
function exchange(port: number, bytes: string | Buffer): Promise<string> {
  const socket = connect(port, "127.0.0.1", () => socket.write(bytes));
  return answerOf(socket);
}

/** Returns everything that the server sends until it closes the connection. */
function answerOf(socket: Socket): Promise<string> {
  return new Promise((resolve, reject) => {
    let answer = "";
    socket.setEncoding("latin1");
    socket.on("data", (text: string) => (answer += text));
    socket.on("close", () => resolve(answer));
    socket.on("error", (error: Error & { code?: string }) => {
      if (error.code !== "ECONNRESET") {
        reject(error);
      }
    });
  });
}

/** Returns the status of each answer on a connection, in order. */
function statusesOf(answers: string): readonly number[] {
  return [...answers.matchAll(/^HTTP\/1\.1 (\d+) /gm)].map(([, status]) => Number(status));
}

const head = "PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n";
const malformed: readonly [what: string, bytes: string | Buffer, status: number][] = [
  [
    "Content-Length beside chunks",
    `${head}Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n`,
    400,
  ],
  ["two lengths", `${head}Content-Length: 1\r\nContent-Length: 2\r\n\r\nab`, 400],
  ["a signed length", `${head}Content-Length: +1\r\n\r\na`, 400],
  ["a space before the colon", `${head}X-A : b\r\n\r\n`, 400],
  ["a NUL in a header", `${head}X-A: b\0c\r\n\r\n`, 400],
  ["a folded header", `${head}X-A: b\r\n c\r\n\r\n`, 400],
  ["a chunk that is no number", `${head}Transfer-Encoding: chunked\r\n\r\nzz\r\n`, 400],
  ["no HTTP at all", "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n", 400],
  ["a method of nonsense", "!!! / HTTP/1.1\r\nHost: localhost\r\n\r\n", 400],
  ["no host", "GET /livez HTTP/1.1\r\n\r\n", 400],
  ["headers of 17 KiB", `${head}X-A: ${"b".repeat(17 * 1024)}\r\n\r\n`, 431],
  [
    // If Node dropped these headers instead, it would drop the body, too.
    "a length after 1,000 headers",
    `${head}Connection: close\r\n${"a:b\r\n".repeat(998)}Content-Length: 1\r\n\r\na`,
    431,
  ],
  [
    "a path of 17 KiB",
    `GET /v1/kv/${"k".repeat(17 * 1024)} HTTP/1.1\r\nHost: localhost\r\n\r\n`,
    431,
  ],
];

describe("malformed HTTP", () => {
  let server: TestServer;
  let port = 0;
  /** A server with short time limits, only for the requests that exceed them. */
  let impatient: TestServer;
  let impatientPort = 0;
  before(async () => {
    server = await startServer();
    ({ port } = await server.listen());
    impatient = await startServer({ headersTimeoutMs: 300, bodyTimeoutMs: 600 });
    ({ port: impatientPort } = await impatient.listen());
  });
  after(() => Promise.all([server.close(), impatient.close()]));

  for (const [what, bytes, status] of malformed) {
    test(`${what} is ${status}, and the connection ends`, async () => {
      const answer = await exchange(port, bytes);
      assert.match(answer, new RegExp(`^HTTP/1\\.1 ${status} `));
      if (what !== "no host") {
        // This list has no request without a Host header, because Node.js itself answers such a
        // request, with a different body.
        assert.match(answer, /"code":"(bad_request|headers_too_large)"/);
      }
      assert.equal((await server.request({ url: "/livez" })).statusCode, 200);
    });
  }

  for (const [what, bytes] of [
    ["a head that does not end", "GET /v1/kv/a HTTP/1.1\r\nHost: localhost\r\n"],
    ["a body that does not come", `${head}Content-Length: 100\r\n\r\nabc`],
    ["chunks that stop", `${head}Transfer-Encoding: chunked\r\n\r\n5\r\nhe`],
  ] as const) {
    test(`${what} is cut with 408`, async () => {
      const answer = await exchange(impatientPort, bytes);
      assert.match(answer, /^HTTP\/1\.1 408 /);
      assert.match(answer, /"code":"request_timeout"/);
      assert.equal(impatient.keyspace.callLimits.load.requests, 0);
    });
  }

  // Without the limit of the server, Node.js would close the connection after a minute.
  test("a silent connection is closed", { timeout: 20_000 }, async () => {
    const answer = await exchange(impatientPort, "");
    assert.match(answer, /^(HTTP\/1\.1 408 .*)?$/s);
  });

  test("a whole URL as target names the same key", async () => {
    const raw =
      "PUT http://anywhere/v1/kv/whole HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nConnection: close\r\n\r\nv";
    assert.match(await exchange(port, raw), /^HTTP\/1\.1 201 /);
    assert.equal((await server.request({ url: "/v1/kv/whole" })).payload, "v");
  });

  test("a dot segment that a client did send is refused", async () => {
    const raw = "GET /v1/kv/a/../b HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    const answer = await exchange(port, raw);
    assert.match(answer, /^HTTP\/1\.1 400 /);
    assert.match(answer, /key64/);
  });

  test("pipelined requests are answered in order", async () => {
    const one = (n: number, more = "") =>
      `PUT /v1/kv/p${n} HTTP/1.1\r\nHost: localhost\r\nX-Request-Id: r${n}\r\nContent-Length: 1\r\n${more}\r\n${n}`;
    const answer = await exchange(port, one(1) + one(2) + one(3, "Connection: close\r\n"));
    const ids = [...answer.matchAll(/X-Request-Id: (\S+)/g)].map(([, id]) => id);
    assert.deepEqual(ids, ["r1", "r2", "r3"]);
  });
});

test("a client that disconnects in the middle of its body leaves nothing behind", async (context) => {
  // The time limit for bodies must not be what frees the requests.
  const server = await startServer({ headersTimeoutMs: 120_000, bodyTimeoutMs: 120_000 });
  const { port } = await server.listen();
  const sockets = Array.from({ length: 20 }, () => connect(port, "127.0.0.1"));
  const disconnect = (): void => sockets.forEach((socket) => socket.destroy());
  context.after(disconnect);
  context.after(() => server.close());
  const loadWith = (requests: number) =>
    eventually(`a load of ${requests} requests`, limits.stepMs, async () => {
      const { load } = server.keyspace.callLimits;
      return load.requests === requests ? load : null;
    });

  sockets.forEach((socket) => socket.write(`${head}Content-Length: 1000\r\n\r\nabc`));
  assert.ok((await loadWith(sockets.length)).heldBytes > 0);
  disconnect();
  assert.equal((await loadWith(0)).heldBytes, 0);
});

describe("a request that is followed by malformed bytes", () => {
  let refused = Promise.withResolvers<void>();
  let server: TestServer;
  let port = 0;
  before(async () => {
    const observer = {
      onRequest: () => {},
      onRefused: () => refused.resolve(),
      onAnswer: () => {},
      onCut: () => {},
    };
    server = await startServer({}, { observer });
    ({ port } = await server.listen());
  });
  after(() => server.close());

  for (const connection of ["keep-alive", "close"]) {
    test(`is refused when its body is longer than its Content-Length (${connection})`, async () => {
      const text = `${head}Connection: ${connection}\r\nContent-Length: 5\r\n\r\nh\u00e9llo`;
      const answer = await exchange(port, Buffer.from(text));
      assert.deepEqual(statusesOf(answer), [400]);
      assert.match(answer, /"applied":"no"/);
      assert.match(answer, /Content-Length counts bytes/);
      assert.equal((await server.request({ url: "/v1/kv/a" })).statusCode, 404);
    });
  }

  test("is refused, and not stored, even if it still waits behind other requests", async () => {
    const earlier = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(20);
    const answer = await exchange(port, `${earlier}${head}Content-Length: 1\r\n\r\nv!!!`);
    const statuses = [...answer.matchAll(/HTTP\/1\.1 (\d+) /g)].map(([, status]) => status);
    assert.deepEqual(statuses, [...Array.from({ length: 20 }, () => "200"), "400"]);
    assert.equal((await server.request({ url: "/v1/kv/a" })).statusCode, 404);
  });

  const next = "PUT /v1/kv/b HTTP/1.1\r\nHost: localhost\r\n";
  for (const [what, bytes, status] of [
    ["bytes that are no request", "!!!\r\n", 400],
    ["a head that does not end", next, 408],
    ["a body that does not come", `${next}Content-Length: 9\r\n\r\n`, 408],
    ["a chunk that is no number", `${next}Transfer-Encoding: chunked\r\n\r\nzz\r\n`, 400],
  ] as const) {
    test(`gets its own answer if it has begun: ${what}`, async (context) => {
      const begun = Promise.withResolvers<void>();
      const released = Promise.withResolvers<void>();
      refused = Promise.withResolvers();
      server.service.intercept = () => {
        begun.resolve();
        return released.promise;
      };
      const socket = connect(port, "127.0.0.1");
      const answers = answerOf(socket);
      socket.write(`${head}Content-Length: 1\r\n\r\nv`);
      await begun.promise;
      socket.write(bytes);
      if (status === 408) {
        // The limits are short only now, so that the first request need not meet them.
        const http = server.app.fastify.server;
        const { headersTimeout, requestTimeout } = http;
        context.after(() => Object.assign(http, { headersTimeout, requestTimeout }));
        Object.assign(http, { headersTimeout: 300, requestTimeout: 600 });
      }
      await refused.promise;
      server.service.intercept = () => {};
      released.resolve();
      assert.deepEqual(statusesOf(await answers), [201, status]);
      const deleted = await server.request({ method: "DELETE", url: "/v1/kv/a" });
      assert.equal(deleted.json<{ deleted: boolean }>().deleted, true);
    });
  }

  for (const [what, path] of [
    ["a value", "/v1/kv/a"],
    ["a batch", "/v1/batch"],
  ] as const) {
    test(`${what} that is too large is answered, although the client sends all of it first`, async () => {
      const bytes = Buffer.alloc(12 * 1024 * 1024);
      const request = `POST ${path}?op=append HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${bytes.length}\r\n\r\n`;
      const socket = connect(port, "127.0.0.1");
      socket.pause();
      let failure: Error | null = null;
      socket.on("error", (error) => (failure = error));
      socket.write(request);
      await new Promise((resolve) => socket.write(bytes, resolve));
      const answer = answerOf(socket);
      socket.resume();
      assert.deepEqual(statusesOf(await answer), [413]);
      assert.equal(failure, null);
    });
  }
});
