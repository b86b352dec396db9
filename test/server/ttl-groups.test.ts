import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { itemText } from "../../server/protocols/http/forms/json-values.ts";
import { startServer, type TestServer } from "./support.ts";

describe("TTL groups over HTTP", () => {
  let server: TestServer;
  before(async () => (server = await startServer()));
  after(() => server.close());

  const keep = (query = "?ttl=5s") =>
    server.request({ method: "PUT", url: `/v1/ttl-groups/%7Bs%7Dlife${query}` });
  const put = (key: string, ttl: string) =>
    server.request({
      method: "PUT",
      url: `/v1/kv/${encodeURIComponent(key)}?ttl=${encodeURIComponent(ttl)}`,
      payload: "x",
    });
  const get = (key: string) => server.request({ url: `/v1/kv/${encodeURIComponent(key)}` });

  test("keys expire together unless their group is kept alive", async () => {
    assert.equal((await put("{s}a", "group:{s}life")).json()["code"], "no_ttl_group");
    const created = await keep();
    assert.deepEqual(
      [created.statusCode, created.json()],
      [201, { key: "{s}life", created: true, ttl_ms: 5000 }],
    );
    await put("{s}a", "group:{s}life");
    const operations = [{ op: "increment", key: "{s}b", ttl: "group:{s}life" }];
    const headers = { "content-type": "application/json" };
    for (const [url, body] of [
      ["/v1/batch", { operations }],
      ["/v1/txn", { success: operations }],
    ] as const) {
      const answer = await server.request({
        method: "POST",
        url,
        headers,
        payload: JSON.stringify(body),
      });
      assert.equal(answer.statusCode, 200);
    }
    await server.service.advance(4000);
    assert.equal((await keep()).statusCode, 200);
    await server.service.advance(4000);
    const read = await get("{s}a");
    assert.deepEqual([read.payload, read.headers["flotilla-expires-in-ms"]], ["x", "1000"]);
    await server.service.advance(2000);
    assert.equal((await get("{s}a")).statusCode, 404);
    assert.equal((await get("{s}b")).statusCode, 404);
  });

  test("ending a group deletes its keys", async () => {
    await keep();
    await put("{s}a", "group:{s}life");
    const url = "/v1/ttl-groups/%7Bs%7Dlife";
    assert.equal((await server.request({ method: "DELETE", url })).json()["deleted"], true);
    assert.equal((await get("{s}a")).statusCode, 404);
    assert.equal((await server.request({ method: "DELETE", url })).json()["deleted"], false);
  });

  test("group and key must be on one shard, and a group needs a time to live", async () => {
    await keep();
    const keys = Array.from({ length: 20 }, (_, at) => `k${at}`);
    const answers = await Promise.all(keys.map((key) => put(key, "group:{s}life")));
    assert.ok(answers.some((answer) => answer.json()["code"] === "cross_shard"));
    assert.equal((await keep("")).statusCode, 400);
    assert.equal((await put("{s}a", "group:")).statusCode, 400);
  });

  test("lists name the group of a member", async () => {
    await keep();
    await put("{s}listed/in", "group:{s}life");
    await put("{s}listed/out", "5s");
    const groups = async () => {
      const page = await server.request({ url: "/v1/kv?prefix=%7Bs%7Dlisted/&keys_only=true" });
      return JSON.parse(page.payload).items.map(
        (item: Record<string, unknown>) => item["ttl_group"],
      );
    };
    assert.deepEqual(await groups(), ["{s}life", undefined]);
    const name = Uint8Array.of(0xff);
    const item = { key: name, record: { value: name, expiresInMs: null }, group: name };
    assert.match(itemText(item as never, false), /"ttl_group64":"_w"}$/);
  });

  test("PUT and batches accept the same names of groups", async () => {
    for (const name of ["{s}a\nb", "\u2028{s}"]) {
      const url = `/v1/ttl-groups/${encodeURIComponent(name)}?ttl=5s`;
      await server.request({ method: "PUT", url });
      assert.ok((await put("{s}a", `group:${name}`)).statusCode < 300);
      const operations = [{ op: "put", key: "{s}a", value: "", ttl: `group:${name}` }];
      const { payload } = await server.request({
        method: "POST",
        url: "/v1/batch",
        headers: { "content-type": "application/json" },
        payload: JSON.stringify({ operations }),
      });
      assert.doesNotMatch(payload, /"code"/);
    }
  });
});
