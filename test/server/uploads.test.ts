import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, type Socket } from "node:net";
import { test, type TestContext } from "node:test";
import { startServer, type TestServer } from "./support.ts";

const KiB = 1024;

/** Sends a PUT of `bytes`, and resolves to the status of its answer. */
async function put(socket: Socket, key: string, bytes: number): Promise<number> {
  const head = `PUT /v1/kv/${key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${bytes}\r\n\r\n`;
  socket.write(head + key.padEnd(bytes));
  const [answer] = await once(socket, "data");
  return Number(String(answer).split(" ")[1]);
}

/** Opens connections, and waits until the server has answered a request on each of them. */
async function open(context: TestContext, server: TestServer, count: number): Promise<Socket[]> {
  const { port } = await server.listen();
  const sockets = Array.from({ length: count }, () => connect(port, "127.0.0.1"));
  context.after(() => {
    sockets.forEach((socket) => socket.destroy());
    return server.close();
  });
  await Promise.all(sockets.map((socket) => put(socket, "first", 5)));
  return sockets;
}

test("many uploads that arrive at once are read in several iterations of the event loop", async (context) => {
  const server = await startServer();
  const sockets = await open(context, server, 300);
  let together = 0;
  let most = 0;
  server.app.fastify.server.on("request", () => {
    together += 1;
    most = Math.max(most, together);
    setImmediate(() => (together = 0));
  });
  const statuses = await Promise.all(sockets.map((socket, at) => put(socket, `k${at}`, 32 * KiB)));
  assert.deepEqual(new Set(statuses), new Set([201]));
  assert.ok(most <= 48, `${most} uploads were read together`);
});

test("if uploads do not all fit into the memory of their client, some are stored completely", async (context) => {
  const server = await startServer({ ownerBytesMax: 16 * KiB * KiB });
  const sockets = await open(context, server, 30);
  const bytes = 1000 * KiB;
  const statuses = await Promise.all(sockets.map((socket, at) => put(socket, `k${at}`, bytes)));
  assert.deepEqual(new Set(statuses), new Set([201, 429]));
  for (const [at, status] of statuses.entries()) {
    const { statusCode, payload } = await server.request({ url: `/v1/kv/k${at}` });
    assert.ok(status === 201 ? payload === `k${at}`.padEnd(bytes) : statusCode === 404, `k${at}`);
  }
});
