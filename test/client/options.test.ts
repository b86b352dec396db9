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
    [/enqueue ignores.*"previous"/, () => view.enqueue("a/", "", { previous: true })],
    [/backup ignores.*"timeout"/, () => client.backup({ timeout: 5 } as never)],
    [/empty list/, () => client.watch({ key: [] })],
    [/^$/, () => view.watch({ prefix: "a" })],
    [/^$/, () => view.watch()],
    [/^$/, () => view.update("a", () => "", { ttl: 5, timeout: "9s", largeBytesMax: 1 })],
    [/^$/, () => view.deletePrefix("", { timeout: "9s", onDeleted() {} })],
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

test("An option that would bound or condition a change is refused before it is sent", async (context) => {
  const node = await startScriptedNode(context, refuses(403, "forbidden"));
  await using client = new Flotilla({ endpoints: node.url, timeout: 500 });
  const values = {
    limit: 2,
    key: "a/1",
    prefix: "a/1",
    after: "a/1",
    range: { start: 1 },
    value: "1",
    ifRevision: "7",
    fence: { name: "l", token: "7" },
    nodes: ["n1"],
    machine: "m",
    dryRun: true,
  };
  const calls = [client, client.within("v/")].flatMap((it) => [
    ["limit key prefix after", (given) => it.deletePrefix("a/", given)],
    ["limit prefix after fence ifRevision", (given) => it.requeue("a/", "b/", given)],
    ["prefix value range", (given) => it.delete("a", given)],
    ["limit", (given) => it.increment("a", given)],
    ["limit range", (given) => it.append("a", "1", given)],
    ["value", (given) => it.touch("a", "1s", given)],
    ["range", (given) => it.cas("a", null, "1", given)],
    ["range", (given) => it.update("a", () => "1", given)],
    ["key fence ifRevision", (given) => it.take("a/", given)],
    ["limit key fence", (given) => it.work("a/", given, async () => {})],
    ["fence ifRevision", (given) => it.lock("a", given)],
  ]);
  calls.push(
    ["limit key prefix fence ifRevision", (given) => client.namespaces.delete("a", given)],
    ["fence ifRevision", (given) => client.terraform.restore("a", "1", given)],
    ["machine", (given) => client.compact(given)],
    ["nodes machine", (given) => client.applyRecovery("0123456789ab", given)],
  );
  const passed: string[] = [];
  for (const [names, call] of calls) {
    for (const name of [...names.split(" "), "dryRun"]) {
      const error = await call({ [name]: values[name] }).catch((thrown: unknown) => thrown);
      if (!(error instanceof TypeError && error.message.includes(`"${name}"`))) {
        passed.push(`${name} in ${call}`);
      }
    }
  }
  assert.deepEqual(passed, []);
  assert.deepEqual(node.keys, []);
});

test("The options of a list still serve a change that they do not bound", async (context) => {
  warningsOf(context);
  const done = { revision: "1", deleted_keys: 0, moved: 0, more: false, items: [] };
  const node = await startScriptedNode(context, answers(200, done));
  await using client = new Flotilla({ endpoints: node.url });
  for (const each of [client, client.within("v/")]) {
    await each.put("a/1", "", { prefix: "a/", limit: 2 } as never);
    await each.deletePrefix("a/", { prefix: "a/", keysOnly: true, limit: null } as never);
    await each.requeue("a/", "b/", { prefix: "a/" } as never);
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
