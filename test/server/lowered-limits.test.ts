import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import type { Config } from "../../server/base/config/config.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const long = `p/${"k".repeat(1500)}`;
const tooLong = { code: "key_too_long" };

/** Stores a long key and a short one, and returns a client of a node with lower limits. */
async function lowered(context: TestContext, config: Partial<Config> = {}) {
  const before = await startServer({ keyBytesMax: 2048 });
  for (const key of [long, "p/short"]) {
    await before.request({ method: "PUT", url: `/v1/kv/${key}`, payload: "1".repeat(2000) });
  }
  const server = await startServer(config, { service: before.service });
  const client = new Flotilla({ endpoints: (await server.listen()).url });
  context.after(async () => {
    await client.close();
    await Promise.all([server.close(), before.close()]);
  });
  return { server, client };
}

test("a key beyond a lowered limit can be read, changed and deleted, but not created", async (context) => {
  const { client } = await lowered(context);
  assert.equal((await client.get(long))?.value.length, 2000);
  assert.ok(await client.get(long, { wait: "1s" }));
  await client.put(long, "x".repeat(2 * 1024 * 1024));
  await client.batch([{ op: "put", key: long, value: "2" }]);
  await client.txn({ success: [{ op: "increment", key: long }] });
  assert.equal((await client.get(long))?.text(), "3");
  assert.equal((await client.delete(long)).deleted, true);
  await assert.rejects(client.put(long, ""), tooLong);
  await assert.rejects(client.get(long), tooLong);
});

test("a part of a combined request can delete such a key", async (context) => {
  const { server, client } = await lowered(context);
  const payload = `${JSON.stringify({ method: "DELETE", path: `/v1/kv/${long}` })}\n`;
  await server.request({ method: "POST", url: "/v1/combined", payload });
  assert.equal(await client.count({ prefix: "p/" }), 1);
});

test("a job with such a key can be finished", async (context) => {
  const { server } = await lowered(context);
  const { key, token } = (await server.request({ method: "POST", url: "/v1/queues/p/" })).json();
  const url = `/v1/queues/${key}?token=${token}`;
  assert.equal((await server.request({ method: "DELETE", url })).json().deleted, true);
});

test("a deletion by prefix works after any limit was lowered", async (context) => {
  for (const config of [{}, { valueBytesMax: 1, batchOperationsMax: 1, batchBytesMax: 2100 }]) {
    for (const options of [{}, { idempotencyKey: "once" }]) {
      const { client } = await lowered(context, config);
      assert.equal((await client.get("p/short"))?.value.length, 2000);
      assert.equal(await client.deletePrefix("p/", options), 2);
    }
  }
});

test("a batch of a deletion by prefix can be repeated when its long key is gone", async (context) => {
  const { server } = await lowered(context);
  const headers = { "flotilla-deletion": "prefix=p/" };
  const payload = { operations: [{ op: "delete", key: long }] };
  for (const deleted of [true, false]) {
    const answer = await server.request({ method: "POST", url: "/v1/batch", headers, payload });
    assert.equal(answer.json().results[0].deleted, deleted);
  }
});

test("a client that may not read such a key does not learn that it exists", async (context) => {
  const { service } = (await lowered(context)).server;
  const access = new MemoryAccess();
  access.administrator("root");
  access.grant("writer", [["q/", "write"]]);
  const server = await startServer({}, { service, access: access.control });
  context.after(() => server.close());
  const headers = { authorization: `Bearer ${access.tokenOf("writer")}` };
  for (const key of [long, `${long}-missing`]) {
    const answer = await server.request({ method: "DELETE", url: `/v1/kv/${key}`, headers });
    assert.equal(answer.statusCode, 414);
  }
});

test("a change that has deleted a long key can be repeated with its idempotency key", async (context) => {
  const deletion = { op: "delete", key: long } as const;
  const changes = [
    (client) => client.delete(long, { idempotencyKey: "once" }),
    (client) => client.txn({ success: [deletion] }, { idempotencyKey: "once" }),
    (client) => client.batch([deletion], { idempotencyKey: "once" }),
  ];
  for (const change of changes) {
    const { client } = await lowered(context);
    assert.deepEqual(await change(client), await change(client));
  }
});
