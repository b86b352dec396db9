// Runs alone, because the client gives up an attempt after two seconds.
import assert from "node:assert/strict";
import { createServer, type ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { Readable } from "node:stream";
import { describe, test, type TestContext } from "node:test";
import * as browser from "../../client/browser.ts";
import { Flotilla } from "../../client/index.ts";
import { listen } from "../support/sockets.ts";

const idleCount = 20;

/**
 * Starts a node behind a NAT. After `forget`, its present connections drop or reset requests. A
 * `crowdStatus` of 503 sends the calls of `openConnections` on to the next node.
 */
async function startBehindNat(context: TestContext, resets = false, crowdStatus = 200) {
  const sockets = new Set<Socket>();
  const forgotten = new Set<Socket>();
  const held: ServerResponse[] = [];
  const node = { url: "", forget: () => sockets.forEach((each) => forgotten.add(each)) };
  const server = createServer({ keepAliveTimeout: 72_000 }, (request, response) => {
    if (forgotten.has(request.socket)) {
      request.resume();
      void (resets && request.socket.resetAndDestroy());
    } else if (request.url?.startsWith("/v1/cluster") === true) {
      response.writeHead(404).end();
    } else if (request.url !== "/v1/kv/crowd") {
      response.setHeader("flotilla-revision", "1");
      request.resume().on("end", () => response.end('{"revision":"1","token":"1"}'));
    } else if (held.push(response) === idleCount) {
      held.forEach((each) => each.writeHead(crowdStatus).end('{"revision":"1"}'));
    }
  });
  server.on("connection", (socket) => sockets.add(socket));
  return Object.assign(node, { url: await listen(context, server) });
}

function openConnections(client: Flotilla) {
  return Promise.all(Array.from({ length: idleCount }, () => client.put("crowd", "")));
}

describe("After a NAT has forgotten the idle connections,", { concurrency: true }, () => {
  for (const [name, Client] of Object.entries({ node: Flotilla, fetch: browser.Flotilla })) {
    for (const resets of [false, true]) {
      test(`puts succeed: ${name}, ${resets ? "resets" : "silence"}`, async (context) => {
        const nodes = await Promise.all(
          [503, 503, 200].map((status) => startBehindNat(context, resets, status)),
        );
        const endpoints = nodes.map(({ url }) => url);
        await using client = new Client({ endpoints, combine: false, timeout: "6s" });
        await openConnections(client);
        nodes.forEach((node) => node.forget());
        for (const key of ["a", "b", "c"]) {
          assert.equal((await client.put(key, "")).revision, "1");
        }
      });
    }
  }

  test("a stream, which cannot be sent again, and a wait use none of them", async (context) => {
    const node = await startBehindNat(context);
    await using client = new Flotilla({ endpoints: node.url, combine: false, timeout: "5s" });
    await openConnections(client);
    node.forget();
    await client.put("a", Readable.from([Buffer.alloc(2 ** 21), Buffer.alloc(1)]));
    assert.notEqual(await client.get("a", { wait: "5s", timeout: 1 }), null);
  });
});
