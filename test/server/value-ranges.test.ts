import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { after, describe, test } from "node:test";
import { gzipSync } from "node:zlib";
import { startServer } from "./support.ts";

const server = await startServer();
after(() => server.close());

type Headers = Record<string, string>;
const put = (url: string, payload: string | Buffer, headers: Headers = {}) =>
  server.request({ method: "PUT", url, payload, headers });
const get = (url: string, headers: Headers = {}) => server.request({ url, headers });
const digestOf = (body: string | Buffer, bits = 256) =>
  `sha-${bits}=:${hash(`sha${bits}`, body, "base64")}:`;

describe("a range of a small value", async () => {
  const url = "/v1/kv/digits";
  const etag = String((await put(url, "0123456789")).headers.etag);

  for (const [range, status, contentRange, body] of [
    ["bytes=2-4", 206, "bytes 2-4/10", "234"],
    ["Bytes=9-9", 206, "bytes 9-9/10", "9"],
    ["bytes=7-", 206, "bytes 7-9/10", "789"],
    ["bytes=7-99999999999999999999999", 206, "bytes 7-9/10", "789"],
    ["bytes=-2", 206, "bytes 8-9/10", "89"],
    ["bytes=-20", 206, "bytes 0-9/10", "0123456789"],
    ["bytes=20-30, 1-1,", 206, "bytes 1-1/10", "1"],
    ["bytes=10-", 416, "bytes */10", "range_not_satisfiable"],
    ["bytes=-0", 416, "bytes */10", "range_not_satisfiable"],
    ["bytes=0-1,4-5", 200, undefined, "0123456789"],
    ["bytes=5-2", 200, undefined, "0123456789"],
    ["bytes=-", 200, undefined, "0123456789"],
    ["bytes=", 200, undefined, "0123456789"],
    ["lines=1-2", 200, undefined, "0123456789"],
  ] as const) {
    test(`${range} gets ${status}`, async () => {
      const answer = await get(url, { range });
      assert.equal(answer.statusCode, status);
      assert.equal(answer.headers["content-range"], contentRange);
      assert.equal(answer.headers["accept-ranges"], "bytes");
      assert.equal(answer.headers["content-length"], String(answer.body.length));
      assert.equal(status === 416 ? answer.json().code : answer.body, body);
    });
  }

  test("applies only if If-Range has the strong tag of this revision", async () => {
    const statusWith = async (tag: string, range = "bytes=0-0") =>
      (await get(url, { range, "if-range": tag })).statusCode;
    assert.equal(await statusWith(etag), 206);
    for (const other of ['"999999"', `W/${etag}`, "Sat, 01 Jan 2000 00:00:00 GMT"]) {
      assert.equal(await statusWith(other), 200, other);
      assert.equal(await statusWith(other, "bytes=50-"), 200, other);
    }
  });

  test("comes after conditions, and does not apply to HEAD", async () => {
    const range = "bytes=50-";
    assert.equal((await get(url, { range, "if-none-match": etag })).statusCode, 304);
    assert.equal((await get(url, { range, "if-match": '"999999"' })).statusCode, 412);
    assert.equal((await get("/v1/kv/missing", { range })).statusCode, 404);
    const head = await server.request({ method: "HEAD", url, headers: { range } });
    assert.deepEqual([head.statusCode, head.headers["content-length"]], [200, "10"]);
  });

  test("of an empty value has no first byte, but an end", async () => {
    await put("/v1/kv/empty", "");
    assert.equal((await get("/v1/kv/empty", { range: "bytes=0-" })).statusCode, 416);
    assert.equal((await get("/v1/kv/empty", { range: "bytes=-1" })).statusCode, 200);
  });
});

describe("the digest of a small value", () => {
  const url = "/v1/kv/checked";
  const packed = gzipSync("new");
  const gzip = { "content-encoding": "gzip" };
  const md5 = (body: string | Buffer) => ({ "content-md5": hash("md5", body, "base64") });

  for (const [what, body, headers, code] of [
    ["sha-256", "new", { "content-digest": digestOf("new") }, undefined],
    ["sha-512 and md5", "new", { "repr-digest": `md5=:AA==:, ${digestOf("new", 512)}` }, undefined],
    ["that of gzip", packed, { ...gzip, "content-digest": digestOf(packed) }, undefined],
    ["another", "new", { "content-digest": digestOf("x") }, "digest_mismatch"],
    ["another Repr-Digest", "new", { "repr-digest": digestOf("x", 512) }, "digest_mismatch"],
    ["another, without a body", "", { "content-digest": digestOf("x") }, "digest_mismatch"],
    [
      "hexadecimal",
      "new",
      { "content-digest": `sha-256=:${hash("sha256", "new")}:` },
      "bad_request",
    ],
    ["md5 alone", "new", { "content-digest": "md5=:AA==:" }, "bad_request"],
    ["Content-MD5", "new", md5("new"), undefined],
    ["Content-MD5 of gzip", packed, { ...gzip, ...md5(packed) }, undefined],
    ["another Content-MD5", "new", md5("x"), "digest_mismatch"],
    ["another Content-MD5, without a body", "", md5("x"), "digest_mismatch"],
    ["one of two", "new", { ...md5("x"), "content-digest": digestOf("new") }, "digest_mismatch"],
    ["hexadecimal Content-MD5", "new", { "content-md5": hash("md5", "new") }, "bad_request"],
    ["empty Content-MD5", "new", { "content-md5": "" }, "bad_request"],
  ] as const) {
    test(`${what}: ${code ?? "stored"}`, async () => {
      await put(url, "old");
      assert.equal((await put(url, body, headers)).json().code, code);
      assert.equal((await get(url)).body, code === undefined ? "new" : "old");
    });
  }

  test("is checked for an append", async () => {
    await put(url, "old");
    for (const headers of [md5("x"), { "repr-digest": digestOf("x") }, md5("+")]) {
      await server.request({ method: "POST", url: `${url}?op=append`, headers, payload: "+" });
    }
    assert.equal((await get(url)).body, "old+");
  });

  test("is checked for the bodies of other routes, too", async () => {
    const payload = '{"operations":[{"op":"get","key":"a"}]}';
    for (const [digest, code] of [
      [digestOf(payload), undefined],
      [digestOf("x"), "digest_mismatch"],
      ["nonsense", "bad_request"],
    ] as const) {
      const headers = { "content-digest": digest };
      const answer = await server.request({ method: "POST", url: "/v1/batch", payload, headers });
      assert.equal(answer.json().code, code);
    }
  });

  test("is sent to a client that asks for it", async () => {
    const want = { "want-repr-digest": "sha-256=1" };
    assert.equal((await put(url, "value", want)).headers["repr-digest"], digestOf("value"));
    assert.equal((await get(url)).headers["repr-digest"], undefined);
    assert.equal((await get(url, want)).headers["content-digest"], digestOf("value"));
    const { headers } = await get(url, { ...want, range: "bytes=1-" });
    assert.equal(headers["repr-digest"], digestOf("value"));
    assert.equal(headers["content-digest"], undefined);
  });
});

test("browsers may play only sound and video, and never run scripts", async () => {
  for (const [type, mayPlay] of [
    ["video/mp4", true],
    ["audio/ogg; codecs=opus", true],
    ["video/mp4; a=b, text/html", false],
    ["video/x+xml", false],
    ["text/html", false],
  ] as const) {
    assert.ok((await put("/v1/kv/media", "x", { "content-type": type })).statusCode < 300, type);
    const policy = String((await get("/v1/kv/media")).headers["content-security-policy"]);
    assert.match(policy, /^sandbox( allow-same-origin)?; default-src 'none'/);
    assert.equal(policy.includes("media-src 'self'"), mayPlay, type);
  }
});
