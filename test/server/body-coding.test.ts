import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { after, describe, test } from "node:test";
import { brotliCompressSync, deflateSync, gzipSync } from "node:zlib";
import { startServer } from "./support.ts";

const MiB = 1024 * 1024;
const server = await startServer({ valueBytesMax: MiB });
const { port } = await server.listen();
after(() => server.close());

const put = (url: string, payload: string | Buffer, headers: Record<string, string> = {}) =>
  server.request({ method: "PUT", url, payload, headers });
const coded = (coding: string) => ({ "content-encoding": coding });

describe("a body", () => {
  for (const [coding, encode] of [
    ["gzip", gzipSync],
    ["X-Gzip", gzipSync],
    ["deflate", deflateSync],
    ["identity", (text: string) => text],
  ] as const) {
    test(`in ${coding} is stored decoded, up to the limit of values`, async () => {
      const value = coding.padEnd(MiB, "x");
      await put("/v1/kv/coded", encode(value), coded(coding));
      const larger = await put("/v1/kv/coded", encode(`${value}x`), coded(coding));
      assert.partialDeepStrictEqual(larger.json(), { code: "value_too_large" });
      assert.ok((await server.request({ url: "/v1/kv/coded" })).body === value);
    });
  }

  test("of an append or a batch is decoded, too", async () => {
    const post = (url: string, text: string) =>
      server.request({ method: "POST", url, payload: gzipSync(text), headers: coded("gzip") });
    await post("/v1/batch", JSON.stringify({ operations: [{ op: "put", key: "l", value: "a" }] }));
    await post("/v1/kv/l?op=append", "b");
    assert.equal((await server.request({ url: "/v1/kv/l" })).body, "ab");
  });

  const packed = gzipSync("new");
  for (const [what, payload, headers, status] of [
    ["with Content-Range", "ue", { "content-range": "bytes 3-4/5" }, 400],
    ["that is empty, with Content-Range", "", { "content-range": "bytes 5-4/5" }, 400],
    ["that is not gzip", "new", coded("gzip"), 400],
    ["of gzip that is cut off", packed.subarray(0, -4), coded("gzip"), 400],
    ["with bytes after the gzip", Buffer.concat([packed, Buffer.from("\0x")]), coded("gzip"), 400],
    ["in Brotli", brotliCompressSync("new"), coded("br"), 415],
    ["with two codings", gzipSync(packed), coded("gzip, gzip"), 415],
    ["with a transfer coding", packed, { "transfer-encoding": "gzip, chunked" }, 400],
  ] as const) {
    test(`${what} is refused, and changes nothing`, async () => {
      await put("/v1/kv/kept", "value");
      assert.equal((await put("/v1/kv/kept", payload, headers)).statusCode, status);
      assert.equal((await server.request({ url: "/v1/kv/kept" })).body, "value");
    });
  }

  test("counts for the client's memory limit with its decoded size", async (context) => {
    const small = await startServer({ ownerBytesMax: MiB });
    context.after(() => small.close());
    const request = { method: "PUT", url: "/v1/kv/a", headers: coded("gzip") } as const;
    const answer = await small.request({ ...request, payload: gzipSync(Buffer.alloc(MiB)) });
    assert.partialDeepStrictEqual(answer.json(), { code: "client_limit" });
  });
});

describe("a request with Expect: 100-continue", () => {
  for (const [line, length, more, status] of [
    ["PUT /v1/kv/a", 2 * MiB, "", 413],
    ["POST /v1/batch", 20 * MiB, "", 413],
    ["PUT /nowhere", 5, "", 404],
    ["PUT /v1/kv/a", 5, "Content-Range: bytes 5-9/10\r\n", 400],
    ["PUT /v1/kv/expected", 5, "", 100],
  ] as const) {
    test(`gets ${status} first: ${line} with ${length} bytes`, async (context) => {
      const socket = connect(port, "127.0.0.1").setEncoding("latin1");
      context.after(() => socket.destroy());
      const headers = `Host: localhost\r\nExpect: 100-continue\r\nContent-Length: ${length}\r\n`;
      socket.write(`${line} HTTP/1.1\r\n${headers}${more}\r\n`);
      assert.match(String(await once(socket, "data")), new RegExp(`^HTTP/1.1 ${status} `));
      if (status === 100) {
        socket.write("value");
        assert.match(String(await once(socket, "data")), /^HTTP\/1.1 201 /);
      }
    });
  }
});
