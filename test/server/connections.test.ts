import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, connect as connectPlainly, createServer, type Socket } from "node:net";
import { describe, test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { connect as connectWithTls, createServer as createTlsServer } from "node:tls";
import { type LiveCertificate, parseCertificate } from "../../cluster/transport/certificate.ts";
import { Authority } from "../../scripts/lib/authority.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { defaultConfig } from "../../server/base/config/config.ts";
import { HttpConnection } from "../../server/protocols/http/kit/connection.ts";
import { FairScheduler } from "../../server/protocols/shared/fair-scheduler.ts";
import type { RequestObserver } from "../../server/telemetry/request-observer.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { wakes } from "../support/settled.ts";
import { untilClosed } from "../support/sockets.ts";
import { startServer } from "./support.ts";

const MiB = 1024 * 1024;

function observing(onCut: RequestObserver["onCut"]): RequestObserver {
  return { onRequest: () => {}, onRefused: () => {}, onAnswer: () => {}, onCut };
}

function get(path: string): string {
  return `GET ${path} HTTP/1.1\r\nHost: localhost\r\n\r\n`;
}

/** Returns everything that the server sends until it closes the connection. */
async function readToEnd(socket: Socket): Promise<string> {
  let answer = "";
  socket.setEncoding("latin1").on("data", (text: string) => (answer += text));
  await untilClosed(socket);
  return answer;
}

async function newCertificate(): Promise<LiveCertificate> {
  const { authority } = await Authority.create("test");
  const issued = await authority.issue({ names: ["localhost"], nodes: [], days: 1 });
  return { current: parseCertificate({ ...issued, authorities: null }), onChange: () => {} };
}

for (const scheme of ["http", "https"]) {
  describe(`With ${scheme},`, () => connectionTests(scheme === "https"));
}

for (const isSecure of [false, true]) {
  test(`a client that reads a part of one write is not stalled, TLS: ${isSecure}`, async (context) => {
    const accepted = Promise.withResolvers<Socket>();
    const server = isSecure
      ? createTlsServer((await newCertificate()).current.context, accepted.resolve)
      : createServer(accepted.resolve);
    await once(server.listen(0, "127.0.0.1"), "listening");
    const target = { port: (server.address() as AddressInfo).port, host: "127.0.0.1" };
    const reader = isSecure
      ? connectWithTls({ ...target, rejectUnauthorized: false })
      : connectPlainly(target);
    const socket = await accepted.promise;
    context.after(() => [socket.destroy(), reader.destroy(), server.close()]);
    const account = new Budget(defaultConfig({})).open("reader");
    const connection = new HttpConnection(socket, account, new FairScheduler());
    let nowMs = performance.now();
    const isStalled = () => connection.isStalled((nowMs += 2000), 1000);
    socket.write(Buffer.alloc(80 * MiB));
    await eventually("the buffers are full", limits.stepMs, async () => isStalled() || null);
    // The buffers of the operating system hold less than this, so the server must send more.
    for await (const _ of reader.iterator({ destroyOnReturn: false })) {
      if (reader.bytesRead > 24 * MiB) {
        break;
      }
    }
    assert.equal(socket.writableLength, 80 * MiB);
    assert.equal(isStalled(), false);
    await eventually("the reader has stopped", limits.stepMs, async () => isStalled() || null);
  });
}

function connectionTests(isSecure: boolean): void {
  const certificate = isSecure ? newCertificate() : Promise.resolve(null);
  const connect = (port: number): Socket =>
    isSecure
      ? connectWithTls({ port, host: "127.0.0.1", rejectUnauthorized: false })
      : connectPlainly(port, "127.0.0.1");

  test("pipelined requests are processed 16 at a time and answered in order", async () => {
    const server = await startServer({}, { certificate: await certificate });
    const { port } = await server.listen();
    let most = 0;
    // How many requests begin in one round depends on the processor, so the first ones are held.
    const full = Promise.withResolvers<void>();
    server.service.intercept = async () => {
      most = Math.max(most, server.keyspace.callLimits.load.requests);
      await (most < 16 ? full.promise : nextIteration().then(full.resolve));
    };
    const socket = connect(port);
    const paths = Array.from({ length: 100 }, (_, at) => `/v1/kv/missing-${at}`);
    const last = "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    socket.write(paths.map(get).join("") + last);
    const statuses = [...(await readToEnd(socket)).matchAll(/HTTP\/1\.1 (\d+)/g)];
    assert.equal(most, 16);
    assert.deepEqual(
      statuses.map(([, status]) => status),
      [...paths.map(() => "404"), "200"],
    );
    await server.close();
  });

  test("an idle connection is closed, but not while its request waits", wakes, async () => {
    const server = await startServer({ keepAliveTimeoutMs: 1 }, { certificate: await certificate });
    const { port } = await server.listen();
    const [idle, waiting] = [connect(port), connect(port)];
    const answers = readToEnd(waiting);
    waiting.write(get("/v1/kv/late"));
    await once(waiting, "data");
    waiting.write(
      "GET /v1/kv/late?wait=60s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
    );
    idle.write(get("/livez"));
    assert.match(await readToEnd(idle), /^HTTP\/1\.1 200 .*^Keep-Alive: timeout=/ms);
    await server.request({ method: "PUT", url: "/v1/kv/late", payload: "arrived" });
    assert.match(await answers, /^HTTP\/1\.1 404 .*HTTP\/1\.1 200 .*arrived$/s);
    await server.close();
  });

  test("a request that has a content type but announces no body is answered", async () => {
    const server = await startServer({}, { certificate: await certificate });
    const { port } = await server.listen();
    const rest = "HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n";
    const socket = connect(port);
    socket.write(`PUT /v1/kv/a ${rest}\r\nPOST /v1/batch ${rest}Connection: close\r\n\r\n`);
    assert.match(await readToEnd(socket), /^HTTP\/1\.1 201 .*HTTP\/1\.1 400 .*body is empty/s);
    await server.close();
  });

  test("a connection that sends too many requests ahead gets the first answers and closes", async () => {
    const cut = Promise.withResolvers<string>();
    const server = await startServer(
      {},
      { certificate: await certificate, observer: observing(cut.resolve) },
    );
    const { port } = await server.listen();
    const socket = connect(port);
    socket.write(get("/livez").repeat(2000));
    const answers = [...(await readToEnd(socket)).matchAll(/HTTP\/1\.1 200/g)];
    assert.equal(answers.length, 128);
    assert.equal(await cut.promise, "pipelining");
    await server.close();
  });

  for (const [what, request, status] of [
    ["without Host", "GET /livez HTTP/1.1\r\n", 400],
    ["with an unknown Expect", "GET /livez HTTP/1.1\r\nHost: localhost\r\nExpect: x\r\n", 417],
    ["for a probe", "GET /livez HTTP/1.1\r\nHost: localhost\r\n", 200],
  ] as const) {
    test(
      `pipelined requests ${what} count until they are answered`,
      { timeout: 20_000 },
      async (t) => {
        const server = await startServer({}, { certificate: await certificate });
        const socket = connect((await server.listen()).port);
        const blocked = Promise.withResolvers<void>();
        t.after(() => {
          blocked.resolve();
          socket.destroy();
          return server.close();
        });
        const heldUntil = async (isReached: (bytes: number) => boolean): Promise<void> => {
          while (!isReached(server.keyspace.callLimits.load.heldBytes) && !t.signal.aborted) {
            await nextIteration();
          }
        };
        server.service.intercept = () => blocked.promise;
        const large = `${request}X: ${"x".repeat(15_000)}\r\n\r\n`;
        socket.write(`${get("/v1/kv/a")}${large.repeat(14)}${request}Connection: close\r\n\r\n`);
        await heldUntil((bytes) => bytes > 14 * 23_000);
        blocked.resolve();
        assert.match(await readToEnd(socket), new RegExp(`HTTP/1.1 ${status} `));
        await heldUntil((bytes) => bytes === 0);
      },
    );
  }

  test("a client that does not read its answers is disconnected", async (t) => {
    // A faster clock takes the place of short limits, which would also apply to the TLS handshake.
    const { isStalled } = HttpConnection.prototype;
    t.mock.method(
      HttpConnection.prototype,
      "isStalled",
      function (this: HttpConnection, nowMs: number, timeoutMs: number) {
        return isStalled.call(this, 100 * nowMs, timeoutMs);
      },
    );
    const cut = Promise.withResolvers<string>();
    const observer = observing(cut.resolve);
    const server = await startServer({}, { certificate: await certificate, observer });
    const { port } = await server.listen();
    await server.request({ method: "PUT", url: "/v1/kv/large", payload: Buffer.alloc(MiB) });
    const socket = connect(port).on("error", () => {});
    socket.pause();
    socket.write(get("/v1/kv/large").repeat(16));
    assert.equal(await cut.promise, "stalled");
    while (server.keyspace.callLimits.load.heldBytes > 0) {
      await nextIteration();
    }
    socket.destroy();
    await server.close();
  });

  test("connections beyond a client's share are refused with an answer", async () => {
    const server = await startServer(
      { ownerBytesMax: isSecure ? 140 * 1024 : 40 * 1024 },
      { certificate: await certificate },
    );
    const { port } = await server.listen();
    const sockets = [0, 1].map(() => connect(port));
    await Promise.all(
      sockets.map((socket) => once(socket, isSecure ? "secureConnect" : "connect")),
    );
    const answer = await readToEnd(connect(port));
    assert.match(answer, /^HTTP\/1\.1 429 .*Retry-After: 1\r\n.*"code":"client_limit"/s);
    sockets.forEach((socket) => socket.destroy());
    await server.close();
  });

  test("a stop lets an answer arrive whose client reads slowly", wakes, async () => {
    const server = await startServer({ pageBytesMax: 8 * MiB }, { certificate: await certificate });
    const { port } = await server.listen();
    for (let at = 0; at < 7; at++) {
      await server.request({ method: "PUT", url: `/v1/kv/${at}`, payload: Buffer.alloc(MiB, 255) });
    }
    const [idle, slow] = [connect(port), connect(port)];
    idle.write(get("/livez"));
    slow.write(get("/v1/kv?prefix="));
    await Promise.all([once(idle, "data"), once(slow, "readable")]);
    const closed = server.close();
    await untilClosed(idle);
    const [head = "", body = ""] = (await readToEnd(slow)).split("\r\n\r\n");
    assert.ok(Number(/content-length: (\d+)/i.exec(head)?.[1]) > 7 * MiB, head);
    assert.match(head, new RegExp(`content-length: ${body.length}\r`, "i"));
    await closed;
  });

  // The test fails before a time limit of the server could close the connections.
  test(
    "a connection without a request does not keep the server from closing",
    { timeout: 20_000 },
    async () => {
      const patient = { headersTimeoutMs: 60_000, bodyTimeoutMs: 60_000 };
      const server = await startServer(patient, { certificate: await certificate });
      const { port } = await server.listen();
      const accepted = Promise.withResolvers<void>();
      let count = 0;
      server.app.fastify.server.on("connection", () => ++count === 2 && accepted.resolve());
      // With TLS, the second connection never begins its handshake.
      const sockets = [connect(port), connectPlainly(port, "127.0.0.1")] as const;
      const closed = Promise.all(sockets.map(readToEnd));
      await Promise.all([
        accepted.promise,
        once(sockets[0], isSecure ? "secureConnect" : "connect"),
      ]);
      await server.close();
      await closed;
    },
  );
}
