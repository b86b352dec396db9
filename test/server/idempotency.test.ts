import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { clientOf } from "../../server/base/api/client-name.ts";
import { MemoryService } from "./memory-service.ts";
import { startServer, type TestServer } from "./support.ts";

describe("an Idempotency-Key", () => {
  let server: TestServer;
  before(async () => {
    server = await startServer(
      {},
      { service: await MemoryService.create({ answersBytesMax: 5000 }) },
    );
  });
  after(() => server.close());

  const post = (path: string, idempotencyKey: string, remoteAddress = "10.0.0.1") =>
    server.request({
      method: "POST",
      url: `/v1/kv/${path}`,
      headers: { "idempotency-key": idempotencyKey },
      remoteAddress,
    });
  const value = async (key: string) => (await server.request({ url: `/v1/kv/${key}` })).payload;

  test("applies to one key of the store, even if other keys are on the same shard", async () => {
    // There are more keys than shards, so some keys share a shard.
    for (let key = 0; key < 8; key++) {
      assert.equal((await post(`k${key}?op=increment`, "order-1")).statusCode, 201);
      const again = await post(`k${key}?op=increment`, "order-1");
      assert.equal(again.headers["flotilla-replayed"], "true");
      assert.equal(await value(`k${key}`), "1");
      assert.equal((await post(`k${key}?op=increment&by=2`, "order-1")).statusCode, 422);
    }
  });

  test("is refused when its client has too many, without an effect on other clients", async () => {
    let count = 0;
    let last = await post("n?op=increment", "0");
    while (last.statusCode < 300) {
      count += 1;
      last = await post("n?op=increment", String(count));
    }
    assert.equal(last.statusCode, 429);
    const { code, applied, retryable } = last.json<Record<string, unknown>>();
    assert.deepEqual([code, applied, retryable], ["too_many_idempotency_keys", "no", true]);
    assert.ok(Number(last.headers["retry-after"]) >= 600);
    assert.equal(await value("n"), String(count));
    assert.equal((await post("n?op=increment", "0")).headers["flotilla-replayed"], "true");
    assert.equal((await post("n?op=increment", "other", "10.0.0.2")).statusCode, 200);

    const acknowledged = await post("n?op=acknowledge", "0");
    assert.deepEqual(acknowledged.json(), { acknowledged: true });
    assert.equal((await post("n?op=acknowledge", "1")).statusCode, 200);
    assert.equal((await post("n?op=increment", "new")).statusCode, 200);
  });

  test("must be named to be acknowledged", async () => {
    const answer = await server.request({ method: "POST", url: "/v1/kv/n?op=acknowledge" });
    assert.equal(answer.statusCode, 400);
  });
});

test("A client is an address, or a network of IPv6", () => {
  const client = (remoteAddress: string) => clientOf({ remoteAddress });
  assert.equal(client("10.1.2.3"), "10.1.2.3");
  assert.equal(client("::ffff:10.1.2.3"), "10.1.2.3");
  assert.equal(client("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::/64");
  assert.equal(client("2001:db8::1"), "2001:db8:0:0::/64");
  assert.equal(client("2001:db8:0:7::9"), "2001:db8:0:7::/64");
  assert.equal(client("::1"), "0:0:0:0::/64");
  assert.equal(client("fe80::1%eth0"), "fe80:0:0:0::/64");
});

test("an answer that a node has got by its own retry is not marked as replayed", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const send = (method: "PUT" | "POST" | "PATCH", url: string, body = {}, headers = {}) =>
    server.request({ method, url: `/v1/${url}`, payload: JSON.stringify(body), headers });
  await send("PUT", "kv/jobs/1");
  const { token } = (await server.request({ method: "POST", url: "/v1/queues/jobs/" })).json<{
    token: string;
  }>();
  const execute = server.service.executeShard.bind(server.service);
  server.service.executeShard = async (...given) => {
    const served = await execute(...given);
    return { ...served, value: { ...served.value, replayed: true }, isResent: true };
  };
  const answers = [
    await send("PUT", "kv/a"),
    await server.request({ method: "DELETE", url: "/v1/kv/a" }),
    await send("POST", "txn", { success: [{ op: "put", key: "a", value: "1" }] }),
    await send("PATCH", `queues/jobs/1?token=${token}`),
    await send("PUT", "kv/b", {}, { "idempotency-key": "given" }),
  ];
  assert.deepEqual(
    answers.map(({ statusCode, headers }) => [statusCode < 300, "flotilla-replayed" in headers]),
    answers.map((answer) => [true, answer === answers.at(-1)]),
  );
});
