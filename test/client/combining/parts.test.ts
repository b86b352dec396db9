import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { test } from "node:test";
import * as fc from "fast-check";
import { AnswerReader, frameOf, joinFrames } from "../../../client/connection/combining/frames.ts";
import { Flotilla, NotDoneError } from "../../../client/index.ts";
import { answerHead, readFrames } from "../../../server/protocols/http/combined/frames.ts";
import { fuzzParameters } from "../../support/seed.ts";

const bodies = fc.array(fc.uint8Array({ min: 9, max: 11 }), { minLength: 1 });

test("a node reads the parts that the client has written", async () => {
  const check = (all: Uint8Array[]) => {
    const headers = { "if-match": '"1"' };
    const frames = all.flatMap(
      (body) => frameOf({ method: "PUT", path: "/v1/kv/a", headers, body }) ?? [],
    );
    const read = readFrames(Buffer.from(joinFrames(frames)));
    assert.deepEqual(
      read.map((each) => [each.headers, new Uint8Array(each.body ?? [])]),
      all.map((body) => [headers, body]),
    );
  };
  await fc.assert(fc.property(bodies, check), fuzzParameters(100));
});

test("the client reads answers from chunks of any size", async () => {
  const check = (all: Uint8Array[], size: number) => {
    const bytes = Buffer.concat(
      all.flatMap((body, at) => [
        Buffer.from(answerHead(at, 200, ["Content-Type", 'é"'], body.length)),
        ...(body.length === 0 ? [] : [body, Buffer.from("\n")]),
      ]),
    );
    const read: unknown[] = [];
    const reader = new AnswerReader((each) => read.push([each.header("content-type"), each.body]));
    for (let at = 0; at < bytes.length; at += size) {
      reader.add(bytes.subarray(at, at + size));
    }
    assert.deepEqual(
      read,
      all.map((body) => ['é"', body]),
    );
  };
  await fc.assert(
    fc.property(bodies, fc.integer({ min: 1, max: 200 }), check),
    fuzzParameters(100),
  );
});

test("combined writes that never get a connection are not done", async (context) => {
  // This server never completes the TLS handshake.
  const sockets: Socket[] = [];
  const server = createServer((socket) => sockets.push(socket.on("error", () => {})));
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => {
    sockets.forEach((socket) => socket.destroy());
    server.close();
  });
  const { port } = server.address() as AddressInfo;
  await using client = new Flotilla({ endpoints: `https://127.0.0.1:${port}` });
  const calls = [100, 100, 200, 300].map((timeout) => client.put("a", "x", { timeout }));
  await Promise.all(calls.map((call) => assert.rejects(call, NotDoneError)));
});
