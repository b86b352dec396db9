import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import * as browser from "../../client/browser.ts";
import { Flotilla } from "../../client/index.ts";
import { answers, refuses, startScriptedNode } from "./scripted-node.ts";

/** Ends a test that hangs. */
const limit = { timeout: 20_000 };
const never = () => new Promise<never>(() => {});

/** Returns a function that returns the warnings since its last call. */
function warningsOf(context: TestContext) {
  const { mock } = context.mock.method(console, "warn", () => {});
  return () => {
    const texts = mock.calls.map((call) => String(call.arguments[0]));
    mock.resetCalls();
    return texts;
  };
}

test("With tls, an address without a scheme gets TLS", limit, async (context) => {
  warningsOf(context);
  for (const Client of [Flotilla, browser.Flotilla]) {
    for (const tls of [{ ca: "pem" }, {}, true, { rejectUnauthorized: true }]) {
      const first = Promise.withResolvers<number | undefined>();
      const server = createServer((socket) => {
        socket.on("error", () => {}).once("data", (bytes: Buffer) => first.resolve(bytes[0]));
        socket.on("data", () => socket.destroy());
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      context.after(() => server.close());
      const endpoints = ` 127.0.0.1:${(server.address() as AddressInfo).port},`;
      await using client = new Client({ endpoints, tls, token: "secret" } as never);
      client.put("k", "v").catch(() => {});
      const handshake = 22;
      assert.equal(await first.promise, handshake);
    }
  }
});

test("Settings of TLS without an effect warn once", async (context) => {
  const warnings = warningsOf(context);
  for (const [Client, endpoints, tls, expected] of [
    [Flotilla, "https://a:1,http://b:1", { ca: "pem" }, /http:\/\/.*without TLS/],
    [Flotilla, "a:1", { ca: undefined }, /no value.*without TLS/],
    [Flotilla, "a:1", { caFile: "ca.crt" }, /"tls.caFile"/],
    [Flotilla, "a:1", { port: 2 }, /"tls.port" replaces/],
    [Flotilla, "a:1", { cert: "pem" }, /only together/],
    [browser.Flotilla, "a:1", { key: "pem" }, /"tls.key"/],
    [Flotilla, "a:1", { ca: "pem", servername: "b" }, /^$/],
    [Flotilla, "http://a:1", false, /^$/],
  ] as const) {
    [1, 2].forEach(() => new Client({ endpoints, tls } as never));
    const [first = "", ...others] = warnings();
    assert.match(first, expected);
    assert.deepEqual(others, []);
  }
});

test("An option that a method cannot honour warns once, and the call works", async (context) => {
  const warnings = warningsOf(context);
  const node = await startScriptedNode(context, (request, response) => {
    response.setHeader("flotilla-revision", "1");
    answers(200, { token: "1", revision: "1", succeeded: true, items: [] })(request, response);
  });
  await using client = new Flotilla({ endpoints: node.url });
  const view = client.within("a/");
  const calls: [RegExp, () => unknown][] = [
    [/lock ignores.*"timeout".*"wait"/, () => view.lock("a", { timeout: 5 } as never)],
    [/get ignores.*"ttl"/, () => client.get("a", { ttl: 5 } as never)],
    [/cas ignores.*"ifRevision"/, () => view.cas("a", "1", "", { ifRevision: "2" } as never)],
    [/enqueue ignores.*"previous"/, () => view.enqueue("a", "", { previous: true })],
    [/backup ignores.*"timeout"/, () => client.backup({ timeout: 5 } as never)],
    [/empty list/, () => client.watch({ key: [] })],
    [/^$/, () => view.watch({ prefix: "a" })],
    [/^$/, () => view.watch()],
    [/^$/, () => view.update("a", () => "", { ttl: 5, timeout: "9s", largeBytesMax: 1 })],
    [/^$/, () => view.deletePrefix("", { timeout: "9s", onDeleted() {} })],
    [/"tenant1".*"tenant1\/"/, () => client.within("tenant1")],
    [/"a\/é"/, () => view.within("é")],
    [/^$/, () => ["a:", "{a}", "a_", ""].map((prefix) => client.within(prefix))],
  ];
  for (const [expected, call] of calls) {
    await call();
    await call();
    const [first = "", ...others] = warnings();
    assert.match(first, expected);
    assert.deepEqual(others, []);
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
