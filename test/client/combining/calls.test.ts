import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { describe, test } from "node:test";
import { Flotilla as BrowserFlotilla } from "../../../client/browser.ts";
import { type Flotilla, FlotillaError } from "../../../client/index.ts";
import { keyPath } from "../../../client/connection/http/wire.ts";
import { AuditLog } from "../../../server/base/access/audit-log.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { systemTimers as timers } from "../../../server/base/runtime/timers.ts";
import { MemoryAccess } from "../../server/memory-access.ts";
import type { TestServer } from "../../server/support.ts";
import { limits } from "../../support/limits.ts";
import { forwards, startFront } from "./front.ts";

const keys = (count: number) => Array.from({ length: count }, (_, at) => `{k}${at}`);
const ones = (count: number) => keys(count).map(() => 1n);

/** Resolves to the result of a call, or to what its error says. */
const outcomeOf = (call: Promise<unknown>) =>
  call.catch((error: unknown) =>
    error instanceof FlotillaError ? `${error.code}, applied: ${error.applied}` : error,
  );

/** Makes the shard of the tag `{slow}` wait until the returned function is called. */
function holdSlowShard({ service }: TestServer): () => void {
  const { promise, resolve } = Promise.withResolvers<void>();
  service.intercept = (_context, operation) => {
    const { key = "" } = (
      operation.type === "batch" ? operation.writes[0]?.command : operation
    ) as { key?: Uint8Array };
    return Buffer.from(key).includes("{slow}") ? promise : undefined;
  };
  assert.notEqual(service.shardOf(Buffer.from("{slow}")), service.shardOf(Buffer.from("{k}")));
  return resolve;
}

/** Runs concurrent calls of every kind. Leaves out the revisions, which depend on their order. */
async function everyCall(client: Pick<Flotilla, keyof Flotilla>): Promise<unknown> {
  const odd = Uint8Array.of(0, 10, 255);
  const { revision } = await client.put("cas", "old");
  await Promise.all(["text", "gone", "touched", "kept"].map((key) => client.put(key, "ä\n")));
  await Promise.all([client.put(odd, odd), client.put("large", "x".repeat(100_000))]);
  const calls = [
    ...[client.get("none"), client.get("none"), client.get(odd), client.get("large")],
    ...(["stale", "session", "lease"] as const).map((consistency) =>
      client.get("text", { consistency }),
    ),
    client.put("a/../b?", new Uint8Array(0), { ttl: "1h", previous: true }),
    client.cas("cas", revision, { a: 1 }, { previous: true }),
    client.cas("kept", null, "new"),
    client.delete("gone", { previous: true }),
    client.delete("kept", { ifRevision: "999" }),
    ...[client.increment("n", { by: -5 }), client.increment("text"), client.append("log", "x")],
    ...[client.touch("touched", "1h"), client.touch("none", "1h")],
    client.put("fenced", "x", { fence: { name: "fenced", token: "1" } }),
    client.put("k".repeat(2000), "x"),
  ];
  const text = JSON.stringify(await Promise.all(calls.map(outcomeOf)), (name, value: unknown) =>
    /revision/i.test(name) ? typeof value : typeof value === "bigint" ? `${value}` : value,
  );
  return JSON.parse(text);
}

describe("concurrent calls", () => {
  test("share requests, and a lone call does not", async (context) => {
    const { client, paths } = await startFront(context);
    await client.put("a", "x");
    await client.get("a");
    await Promise.all(keys(201).map((key) => client.put(key, key)));
    const expected = ["/v1/combined", "/v1/combined", "/v1/kv/a", "/v1/kv/a", keyPath("{k}0")];
    assert.deepEqual(paths.sort(), expected);
    const entries = await Promise.all(keys(201).map((key) => client.get(key)));
    assert.deepEqual(
      entries.map((entry) => entry?.text()),
      keys(201),
    );
  });

  test("have the same results as calls that travel alone, also with fetch", async (context) => {
    const alone = await startFront(context, { combine: false });
    const expected = await everyCall(alone.client);
    assert.equal(alone.combined(), 0);
    context.mock.restoreAll();
    const node = await startFront(context);
    assert.deepEqual(await everyCall(node.client), expected);
    context.mock.restoreAll();
    const page = await startFront(context);
    await using client = new BrowserFlotilla({ endpoints: page.url, timeout: limits.settleMs });
    assert.deepEqual(await everyCall(client), expected);
    assert.ok(node.combined() > 0 && page.combined() > 0);
  });

  test("are split by size, and large values travel alone", async (context) => {
    const { client, combined, paths } = await startFront(context);
    const sizeOf = (key: string) => (key === "{k}9" ? 20_000 : 16_000);
    await Promise.all(keys(50).map((key) => client.put(key, new Uint8Array(sizeOf(key)))));
    assert.equal(combined(), 3);
    assert.ok(paths.includes(keyPath("{k}9")));
  });

  test("do not wait for a slow call, and end at their own deadline or signal", async (context) => {
    const { client, server, combined, paths } = await startFront(context);
    const release = holdSlowShard(server);
    const [late, early] = [new AbortController(), new AbortController()];
    const first = client.put("first", "x");
    const patient = client.increment("{slow}1");
    const hasty = outcomeOf(client.put("{slow}2", "x", { timeout: 300 }));
    const aborted = outcomeOf(client.put("{slow}3", "x", { signal: late.signal }));
    const unsent = outcomeOf(client.put("{k}unsent", "x", { signal: early.signal }));
    setImmediate(() => early.abort("early"));
    await Promise.all([first, ...keys(5).map((key) => client.put(key, "x"))]);
    assert.equal(combined(), 1);
    late.abort("late");
    assert.deepEqual([await aborted, await unsent], ["late", "early"]);
    assert.match(String(await hasty), /^timeout/);
    release();
    assert.equal(await patient, 1n);
    assert.ok(!paths.includes(keyPath("{slow}1", { op: "increment", by: 1 })), "was repeated");
    assert.equal(await client.get("{k}unsent"), null);
  });

  test("are served while a thousand writes wait for another shard", async (context) => {
    const { client, server } = await startFront(context);
    const release = holdSlowShard(server);
    const slow = keys(1200).map((key) => client.delete(`{slow}${key}`));
    while (server.keyspace.callLimits.load.requests < 1200) {
      await new Promise(setImmediate);
    }
    assert.deepEqual(await Promise.all(keys(5).map((key) => client.increment(key))), ones(5));
    release();
    await Promise.all(slow);
  });

  test("keep failures that are not done apart from unknown ones", async (context) => {
    const { client, server } = await startFront(context);
    server.service.intercept = (_context, operation) => {
      // After this refusal, each write is a command of its own.
      if (operation.type === "batch") {
        throw new ServiceError("overloaded", "planted");
      }
      const key = "key" in operation ? String(operation.key) : "";
      if (key === "internal" || key === "ttl_group_full") {
        throw new ServiceError(key, "planted");
      }
    };
    const calls = ["a", "internal", "ttl_group_full", "b"].map((key) => client.increment(key));
    assert.deepEqual(await Promise.all(calls.map(outcomeOf)), [
      ...[1n, "internal, applied: unknown", "ttl_group_full, applied: no", 1n],
    ]);
  });

  test("have the rights and the audit lines of their own tokens", async (context) => {
    const lines: string[] = [];
    const output = { write: (line: string) => void lines.push(line), flush: async () => {} };
    const audit = new AuditLog({ output, withData: true, onDenied() {}, timers });
    context.after(() => audit.close());
    const access = new MemoryAccess();
    access.administrator("root");
    access.grant("ann", [["app/", "read", "write"]]);
    const users = ["ann", "ann", "root", "ann", "root"];
    const waiting = [...users];
    const token = () => access.tokenOf(waiting.shift() ?? "ann");
    const front = await startFront(context, { token }, {}, { access: access.control, audit });
    const calls = ["app/a", "app/b", "c", "d", "e"].map((key) => front.client.increment(key));
    const outcomes = await Promise.all(calls.map(outcomeOf));
    assert.deepEqual(outcomes, [1n, 1n, 1n, "forbidden, applied: no", 1n]);
    assert.equal(front.combined(), 2);
    const recorded = lines.map((line) => JSON.parse(line) as { user: string; outcome: string });
    assert.deepEqual(recorded.map(({ user, outcome }) => `${user} ${outcome}`).sort(), [
      "ann forbidden",
      "ann ok",
      "ann ok",
      "root ok",
      "root ok",
    ]);
  });

  test("end when the client is closed", async (context) => {
    const { client, server } = await startFront(context);
    const release = holdSlowShard(server);
    const calls = ["{slow}1", "{slow}2", "{slow}3"].map((key) => outcomeOf(client.get(key)));
    await client.get("quick");
    calls.push(outcomeOf(client.get("{slow}4")));
    await client.close();
    assert.deepEqual(new Set(await Promise.all(calls)), new Set(["closed, applied: no"]));
    release();
  });
});

describe("a write is applied once", () => {
  test("whether its attempts travel alone or combined", async (context) => {
    const { client, combined } = await startFront(context);
    await using _group = await client.announceAll("{g}it's", "1h", async () => {});
    const writes = (round: string) =>
      [
        { key: "plain" },
        { key: "ä?", ttl: "new:1h" },
        { key: "{g}a", ttl: "group:{g}it's" },
        { key: "typed", contentType: " text/é " },
      ].map(({ key, ...options }) => () => {
        const all = { ...options, idempotencyKey: round } as { idempotencyKey: string };
        return client.put(key, "x", all);
      });
    const alone = async (round: string) => {
      const results = [];
      for (const write of writes(round)) {
        results.push(await write());
      }
      return results;
    };
    const together = async (round: string) =>
      (await Promise.all([client.get("first"), ...writes(round).map((write) => write())])).slice(1);
    assert.deepEqual(await alone("a"), await together("a"));
    assert.deepEqual(await together("b"), await alone("b"));
    assert.equal(combined(), 2);
  });

  for (const [title, status] of [
    ["the answer breaks off", 0],
    ["a proxy answers 502", 502],
    ["a proxy answers with a page", 200],
  ] as const) {
    test(`if ${title}`, async (context) => {
      const { client, rules, combined } = await startFront(context);
      rules.combined = async (response, pass) => {
        const answer = await pass();
        const half = (await buffer(answer)).subarray(0, 1000);
        response.writeHead(status || 200, status === 0 ? answer.headers : {});
        response.write(half, () => (status === 0 ? response.destroy() : response.end()));
      };
      assert.deepEqual(await Promise.all(keys(20).map((key) => client.increment(key))), ones(20));
      assert.equal(combined(), 1);
    });
  }

  test("if a proxy keeps all answers until the slowest has arrived", async (context) => {
    const { client, server, rules } = await startFront(context);
    context.mock.restoreAll();
    const release = holdSlowShard(server);
    rules.combined = async (response, pass) => {
      const answer = await pass();
      const body = await buffer(answer).catch(() => "");
      response.writeHead(200, answer.headers).end(body);
    };
    const calls = keys(5).map((key) => client.increment(key));
    const slow = client.increment("{slow}");
    assert.deepEqual(await Promise.all(calls), ones(5));
    release();
    assert.equal(await slow, 1n);
  });
});

describe("a combined request that is refused", () => {
  for (const status of [404, 403, 413, 501]) {
    test(`with ${status} is replaced by single requests from then on`, async (context) => {
      const { client, rules, combined } = await startFront(context);
      rules.combined = (response) => void response.writeHead(status).end();
      assert.deepEqual(await Promise.all(keys(9).map((key) => client.increment(key))), ones(9));
      await Promise.all(keys(9).map((key) => client.get(key)));
      assert.equal(combined(), 1);
    });
  }

  test("with 429 is repeated", async (context) => {
    const { client, rules } = await startFront(context);
    rules.combined = (response) => {
      rules.combined = forwards;
      response.writeHead(429).end();
    };
    assert.deepEqual(await Promise.all(keys(9).map((key) => client.increment(key))), ones(9));
  });
});
