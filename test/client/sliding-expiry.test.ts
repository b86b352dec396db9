import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Flotilla, OutcomeUnknownError } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";
import { firstWrite, startLossyProxy, startShell } from "./input/shell.ts";

const hourMs = 3_600_000;
const long = "x".repeat(40_000);
const hoursOf = (timed: { readonly expiresInMs: number | null } | null | undefined) =>
  typeof timed?.expiresInMs === "number" ? Math.round(timed.expiresInMs / hourMs) : null;
const readOf = (key: string) => ({ op: "touch", key, ttl: "2h", record: true }) as const;

function connect(context: TestContext, endpoints: string): Flotilla {
  const client = new Flotilla({ endpoints, timeout: limits.settleMs });
  context.after(() => client.close());
  return client;
}

test("Sliding expiry with a real node", async (context) => {
  const { urls } = await startCluster(context, { nodes: 1, shards: 4, replicationFactor: 1 });
  const [url = ""] = urls;
  const client = connect(context, url);
  for (const [name, run] of Object.entries({ ...calls, ...transactions, ...commands })) {
    await context.test(name, (inner) => run({ context: inner, client, url }));
  }
});

type Cases = Record<
  string,
  (given: { context: TestContext; client: Flotilla; url: string }) => Promise<void>
>;

const calls: Cases = {
  async "touch returns the entry only if it is asked to, also in a view"({ client }) {
    const view = client.within("v/");
    const { revision } = await view.put("a", "hello", { ttl: "1h" });
    const entry = await view.touch("a", "2h", { record: true });
    assert.deepEqual([entry?.key, entry?.text(), entry?.revision], ["a", "hello", revision]);
    assert.deepEqual([hoursOf(entry), hoursOf(await view.get("a"))], [2, 2]);
    assert.equal(await view.touch("a", "3h", { ifRevision: revision }), true);
    assert.equal(await view.touch("a", "4h", { ifRevision: "1" }), false);
    assert.equal(hoursOf(await view.get("a")), 3);
    assert.equal(await view.touch("none", "1h", { record: true }), null);
    assert.equal((await view.touch("a", "none", { record: true }))?.expiresInMs, null);
  },

  async "batches and transactions of a view have the same results as touch"({ client }) {
    const view = client.within("b/");
    await view.put("a", "hello");
    await view.put("b", "other");
    const plain = ["b", "none"].map((key) => ({ op: "touch", key, ttl: hourMs }) as const);
    const operations = [readOf("a"), readOf("none"), ...plain] as const;
    const { results } = await view.txn({ success: operations });
    for (const [entry, ...others] of [results, await view.batch(operations)]) {
      assert.ok(!(entry instanceof Error));
      assert.deepEqual([entry?.key, entry?.text(), hoursOf(entry)], ["a", "hello", 2]);
      assert.deepEqual(others, [null, true, false]);
    }
  },

  async "a large value is loaded, up to the limit"({ client }) {
    const film = randomBytes(1_100_000);
    await client.put("film", film);
    const [inBatch] = await client.batch([readOf("film")]);
    const [inTxn] = (await client.txn({ success: [readOf("film")] })).results;
    for (const entry of [await client.touch("film", "2h", { record: true }), inBatch, inTxn]) {
      assert.ok(entry !== null && !(entry instanceof Error) && film.equals(entry.value));
    }
    const unloaded = await client.touch("film", "2h", { record: true, largeBytesMax: 0 });
    assert.equal(unloaded?.valueError?.code, "value_not_loaded");
  },

  async "a long record that was lost with its answer is read again"({ context, client, url }) {
    await client.put("long", long);
    const lossy = async () => connect(context, await startLossyProxy(context, url, firstWrite()));
    const entries = [
      await (await lossy()).touch("long", "2h", { record: true }),
      ...(await (await lossy()).batch([readOf("long")])),
      ...(await (await lossy()).txn({ success: [readOf("long")] })).results,
    ];
    for (const entry of entries) {
      assert.ok(!(entry instanceof Error) && entry?.text() === long);
    }
  },

  async "if that read fails, the error does not deny the touch"({ context, client, url }) {
    const once = { idempotencyKey: "again", record: true } as const;
    await client.put("again", long);
    await client.touch("again", "2h", once);
    const blind = await startLossyProxy(context, url, ({ method }) => method === "GET");
    const touching = connect(context, blind).touch("again", "2h", { ...once, timeout: "2s" });
    await assert.rejects(touching, OutcomeUnknownError);
  },

  async "increment returns the remaining time only if it is asked to"({ client }) {
    const view = client.within("i/");
    assert.equal(await view.increment("n", { ttl: "new:1h" }), 1n);
    const counted = await view.increment("n", { ttl: "new:5h", withExpiry: true });
    assert.deepEqual([counted.value, hoursOf(counted)], [2n, 1]);
    const lasting = await view.increment("lasting", { by: 3, withExpiry: true });
    assert.deepEqual(lasting, { value: 3n, expiresInMs: null });
  },
};

const transactions: Cases = {
  async "a transaction touches keys of several shards, or none of them"({ client, url }) {
    const keys = Array.from({ length: 12 }, (_, at) => `s/${at}`);
    const revisions = await Promise.all(keys.map((key) => client.put(key, key, { ttl: "1h" })));
    const hours = async () => (await Array.fromAsync(client.list({ prefix: "s/" }))).map(hoursOf);
    const success = [...keys, "s/none"].map(readOf);
    const stale = { op: "touch", key: "s/3", ttl: "2h", ifRevision: "1" } as const;
    await assert.rejects(client.txn({ success: [...success, stale] }), { status: 412 });
    assert.deepEqual(new Set(await hours()), new Set([1]));
    const body = JSON.stringify({ success });
    const sent = await fetch(`${url}/v1/txn`, { method: "POST", body });
    const { shards, results } = (await sent.json()) as { shards: number[]; results: object[] };
    assert.ok(shards.length > 1);
    assert.partialDeepStrictEqual(results, [
      ...revisions.map(({ revision }, at) => ({ revision, record: { value: keys[at], revision } })),
      { touched: false },
    ]);
    assert.deepEqual(new Set(await hours()), new Set([2]));
  },

  async "tx.touch waits for the commit, and creates no key"({ client }) {
    const view = client.within("t/");
    await view.put("a", "hello", { ttl: "1h" });
    const seen = await view.transaction(async (tx) => {
      tx.touch("a", "2h");
      tx.touch("none", "2h");
      assert.throws(() => tx.touch("a", "2h", { record: true } as never), /unknown "record"/);
      const [a, none] = await tx.get(["a", "none"]);
      return [a?.text(), none, hoursOf(await view.get("a"))];
    });
    assert.deepEqual(seen, ["hello", null, 1]);
    assert.deepEqual([hoursOf(await view.get("a")), await view.get("none")], [2, null]);
  },

  async "expiresInMs is the remaining time, however the key was read"({ client }) {
    await client.increment("calls", { ttl: "new:1h" });
    await setTimeout(200);
    const increment = { op: "increment", key: "calls", ttl: "new:1h" } as const;
    const others = ["o/1", "o/2", "o/3", "o/4"];
    await using mirror = await client.mirror({ key: "calls" });
    const seen = {
      mirror: mirror.get("calls"),
      txn: (await client.txn({ success: [increment, { op: "get", key: "calls" }] })).results[1],
      "tx.get": await client.transaction(async (tx) => (await tx.get(["calls", ...others]))[0]),
      previous: (await client.delete("calls", { previous: true })).previous,
    };
    for (const [name, entry] of Object.entries(seen)) {
      assert.equal(hoursOf(entry), 1, name);
      assert.ok(Number(entry?.expiresInMs) < hourMs - 100, `${name}: ${entry?.expiresInMs}`);
    }
  },
};

const commands: Cases = {
  async "the command touches a key, and prints its value"({ context, client, url }) {
    const { run } = await startShell(context, url);
    const touch = async (words: string) => {
      const { code, stdout } = await run(`flotilla touch ${words}`);
      return [code, stdout, hoursOf(await client.get("c"))];
    };
    await client.put("c", "hello");
    assert.deepEqual(await touch("c 2h"), [0, "", 2]);
    assert.deepEqual(await touch("c 3h --get"), [0, "hello", 3]);
    assert.deepEqual(await touch("1h c"), [2, "", 3]);
    assert.deepEqual(await touch("none 1h"), [3, "", 3]);
    assert.deepEqual(await touch("none 1h --get"), [3, "", 3]);
    assert.deepEqual(await touch("c none -o json"), [0, '{"touched":true,"ttl_ms":null}\n', null]);
    await client.put("c", "x".repeat(1_100_000));
    assert.deepEqual(await touch("c 1h --get | wc -c"), [0, "1100000\n", 1]);
  },

  async "txn takes a touch, and incr shows the remaining time"({ context, url }) {
    const { run } = await startShell(context, url);
    const jsonOf = async (line: string) => JSON.parse((await run(line)).stdout);
    const counted = await jsonOf("flotilla incr n --ttl 1h -o json");
    assert.deepEqual(counted, { value: "1", expires_in_ms: hourMs });
    const success = [readOf("n"), { op: "touch", key: "none", ttl: 1000 }];
    const { results } = await jsonOf(`echo '${JSON.stringify({ success })}' | flotilla txn`);
    const expected = [{ value: "1", expires_in_ms: 2 * hourMs }, { touched: false }];
    assert.partialDeepStrictEqual(results, expected);
  },
};
