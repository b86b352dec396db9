import assert from "node:assert/strict";
import { test } from "node:test";
import { startServer } from "./support.ts";

test("all routes accept the same content types", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const post = (url: string, document: object) =>
    server.request({ method: "POST", url, payload: document });
  const routes = {
    put: (key: string, type: string) =>
      server.request({ method: "PUT", url: `/v1/kv/${key}`, headers: { "content-type": type } }),
    append: (key: string, type: string) =>
      server.request({
        method: "POST",
        url: `/v1/kv/${key}?op=append`,
        headers: { "content-type": type },
        payload: "v",
      }),
    batch: (key: string, type: string) =>
      post("/v1/batch", { operations: [{ op: "put", key, value: "v", content_type: type }] }),
    txn: (key: string, type: string) =>
      post("/v1/txn", { success: [{ op: "put", key, value: "v", content_type: type }] }),
  };
  const accepted = ["json", "a b/c", 'text/plain; name="café"', "a/b;\tc=d", "x".repeat(255)];
  for (const [route, write] of Object.entries(routes)) {
    for (const [at, type] of accepted.entries()) {
      const written = await write(`${route}-${at}`, type);
      assert.ok(written.statusCode < 300, `${route} ${type}: ${written.body}`);
      const read = await server.request({ url: `/v1/kv/${route}-${at}` });
      assert.equal(read.headers["content-type"], type, route);
    }
    assert.equal((await write("long", "x".repeat(256))).statusCode, 400, route);
  }
});

test("a repeated request must have the same content type, however unusual", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const put = async (type: string) => {
    const headers = { "content-type": type, "idempotency-key": "once" };
    return (await server.request({ method: "PUT", url: "/v1/kv/a", headers })).statusCode;
  };
  assert.deepEqual([await put("json"), await put("json"), await put("yaml")], [201, 201, 422]);
});
