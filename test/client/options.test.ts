import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import * as browser from "../../client/browser.ts";
import { Flotilla } from "../../client/index.ts";
import { answers, refuses, startScriptedNode } from "./scripted-node.ts";

/** Ends a test that hangs. */
const limit = { timeout: 20_000 };
const never = () => new Promise<never>(() => {});

test("With tls, an address without a scheme gets TLS", limit, async (context) => {
  for (const Client of [Flotilla, browser.Flotilla]) {
    const ofNode = Client === Flotilla ? [{ ca: "pem" }, { rejectUnauthorized: true }] : [];
    for (const tls of [{}, true, ...ofNode]) {
      const first = Promise.withResolvers<number | undefined>();
      const server = createServer((socket) => {
        socket.on("error", () => {}).once("data", (bytes: Buffer) => first.resolve(bytes[0]));
        socket.on("data", () => socket.destroy());
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      context.after(() => server.close());
      const endpoints = ` 127.0.0.1:${(server.address() as AddressInfo).port},`;
      await using client = new Client({ endpoints, tls, timeout: 500 } as never);
      client.put("k", "v").catch(() => {});
      const handshake = 22;
      assert.equal(await first.promise, handshake);
    }
  }
});

test("timeout and signal end the wait for a token", limit, async (context) => {
  const node = await startScriptedNode(context, answers(200, {}));
  await using client = new Flotilla({ endpoints: node.url, token: never });
  const failure = { code: "no_token", applied: "no" };
  await assert.rejects(client.put("k", "", { timeout: 20 }), failure);
  await assert.rejects(client.download("k", { timeout: 20 }), failure);
  const signal = () => AbortSignal.timeout(20);
  await assert.rejects(client.get("k", { signal: signal() }), { name: "TimeoutError" });
  await assert.rejects(client.download("k", { signal: signal() }), { name: "TimeoutError" });
  assert.equal((await client.watch({ signal: signal() }).next()).done, true);
});

test("timeout and signal end an update", limit, async (context) => {
  const node = await startScriptedNode(context, refuses(412, "precondition_failed"));
  await using client = new Flotilla({ endpoints: node.url });
  const failure = { code: /conflict|timeout/, applied: "no" };
  await assert.rejects(
    client.update("k", () => setTimeout(100, ""), { timeout: 300 }),
    failure,
  );
  const signal = AbortSignal.timeout(50);
  await assert.rejects(client.update("k", never, { signal }), { name: "TimeoutError" });
});

test("timeout is for all attempts of a batch", async (context) => {
  const results = [{ code: "no_leader", retryable: true, applied: "no" }];
  const node = await startScriptedNode(context, (...exchange) => {
    void setTimeout(300).then(() => answers(200, { results })(...exchange));
  });
  await using client = new Flotilla({ endpoints: node.url });
  await client.batch([{ op: "get", key: "k" }], { timeout: 500 }).catch(() => {});
  assert.ok(node.keys.length <= 2, `${node.keys.length} attempts`);
});

test("signal ends a list within a page", async (context) => {
  const items = [{ key: "a" }, { key: "b" }];
  const node = await startScriptedNode(context, answers(200, { items }));
  await using client = new Flotilla({ endpoints: node.url });
  const stop = new AbortController();
  const entries = client.list({ signal: stop.signal });
  await entries.next();
  stop.abort();
  await assert.rejects(entries.next(), { name: "AbortError" });
});

test("An option may repeat the prefix of its call", async (context) => {
  const done = { revision: "1", deleted_keys: 0, moved: 0, more: false, items: [] };
  const node = await startScriptedNode(context, answers(200, done));
  await using client = new Flotilla({ endpoints: node.url });
  for (const each of [client, client.within("v/")]) {
    await each.deletePrefix("a/", { prefix: "a/" } as never);
    await each.requeue("a/", "b/", { prefix: "a/" } as never);
    await assert.rejects(each.deletePrefix("a/", { prefix: "a/1" } as never), /"prefix"/);
  }
});

test("A prefix or an amount in place of the options gets the right spelling", async () => {
  await using client = new Flotilla({ endpoints: "127.0.0.1:1" });
  for (const each of [client, client.within("v/")]) {
    const prefix = "a/" as never;
    await assert.rejects(each.list(prefix).next(), /TypeError.*list\({ prefix: "a\/" }\)/);
    await assert.rejects(each.count(prefix), /count\({ prefix: "a\/" }\)/);
    await assert.rejects(each.mirror(prefix), /mirror\({ prefix: "a\/" }\)/);
    assert.throws(() => each.watch(prefix), /watch\({ prefix: "a\/" }\)/);
    await assert.rejects(each.increment("n", 5 as never), /increment\(key, { by: 5 }\)/);
    await assert.rejects(each.increment("n", 5n as never), /increment\(key, { by: 5n }\)/);
    const inTransaction = each.transaction((tx) => tx.increment("n", 5 as never));
    await assert.rejects(inTransaction, /increment\(key, { by: 5 }\)/);
  }
});

test("An unset variable, and a time to live as other stores take it, get advice", async () => {
  for (const endpoints of [undefined, [undefined]] as never[]) {
    assert.throws(() => new Flotilla({ endpoints }), /needs the address of a node/);
  }
  await using client = new Flotilla({ endpoints: "127.0.0.1:1" });
  for (const options of [60, { ex: 60 }, { expirationTtl: 60 }] as never[]) {
    await assert.rejects(client.put("k", "v", options), /{ ttl: "60s" }/);
  }
});
