import assert from "node:assert/strict";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import * as browser from "../../client/browser.ts";
import { FlotillaClient } from "../../client/api/flotilla.ts";
import { Flotilla, NotDoneError, type Entry, type View } from "../../client/index.ts";
import { PrefixView } from "../../client/api/view.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { isFullRun, limits } from "../support/limits.ts";
import { firstWrite, startLossyProxy } from "./input/shell.ts";

type Cases = Record<
  string,
  (given: {
    client: Flotilla;
    url: string;
    connect: (url: string) => Flotilla;
    context: TestContext;
  }) => Promise<void>
>;

const mebibyte = 2 ** 20;
const times = <T>(length: number, make: (at: number) => T) =>
  Array.from({ length }, (_, at) => make(at));
const plusOne = (count = 0) => count + 1;
const keysOf = async (view: View, prefix = "") => {
  const keys: string[] = [];
  for await (const { key } of view.list({ prefix })) {
    keys.push(key);
  }
  return keys;
};

test("The client in an application", async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1, replicationFactor: 1 })).urls;
  const connect = (endpoints: string) => {
    const connected = new Flotilla({ endpoints, timeout: limits.settleMs });
    context.after(() => connected.close());
    return connected;
  };
  const client = connect(url);
  for (const [name, run] of Object.entries({ ...json, ...views, ...interruptions })) {
    await context.test(name, { timeout: limits.jobMs }, (inner) =>
      run({ client, url, connect, context: inner }),
    );
  }
});

const json: Cases = {
  async "returns JSON as it was stored"({ client }) {
    for (const value of ["42", "Ada", "", "\ud800", 42, 0, false, null, [], [null, { a: "1" }]]) {
      await client.putJson("json", value);
      assert.deepEqual(await client.getJson("json"), value);
    }
    assert.equal((await client.get("json"))?.contentType, "application/json");
    assert.equal(await client.getJson("absent"), undefined);
    await client.putJson("json", { at: new Date(0), unset: undefined });
    assert.deepEqual(await client.getJson("json"), { at: "1970-01-01T00:00:00.000Z" });
    await client.put("json", "Ada");
    await assert.rejects(client.getJson("json"), /SyntaxError: the value of json is not JSON/);
    await assert.rejects(client.updateJson("json", plusOne), SyntaxError);
  },

  async "refuses what JSON cannot hold"({ client }) {
    const values = [undefined, [undefined], NaN, 1n, new Map(), { a: new Set() }, Buffer.from("a")];
    for (const value of [...values, plusOne, { plusOne }, Symbol(), new Blob([])]) {
      await assert.rejects(client.putJson("lossy", value), /TypeError: .* cannot be stored/);
      const update = client.updateJson("lossy", () => value);
      await assert.rejects(update, /TypeError: .* cannot be stored/);
    }
    assert.equal(await client.get("lossy"), null);
  },

  async "takes interfaces and type parameters"({ client }) {
    interface Cart {
      readonly items: string[];
    }
    async function save<T>(view: View, value: T): Promise<T | undefined> {
      await Promise.all([client.put("typed", value), view.put<T>("typed", value)]);
      await view.putJson("typed", value);
      return view.getJson<T>("typed");
    }
    const saved: Cart | undefined = await save<Cart>(client, { items: ["a"] });
    const add = (cart?: Cart): Cart => ({ items: [...(cart?.items ?? []), "b"] });
    const cart: Cart = await client.updateJson("typed", add);
    assert.deepEqual([saved?.items, cart.items], [["a"], ["a", "b"]]);
  },

  async "keeps the time to live in an update"({ client }) {
    const minutes = async (options = {}) => {
      await client.updateJson("timed", plusOne, options);
      return Math.round(((await client.get("timed"))?.expiresInMs ?? 0) / 60_000);
    };
    const seen = [await minutes(), await minutes({ ttl: "1h" }), await minutes()];
    seen.push(await minutes({ ttl: "new:5m" }), await minutes({ ttl: "none" }));
    assert.deepEqual(seen, [0, 60, 60, 60, 0]);
  },

  async "changes only what an update was asked to change"({ client }) {
    const text = (visits: number) => `{"id":1234567890123456789,"visits":${visits}}`;
    const visit = (old?: { visits: number }) => ({ ...old, visits: plusOne(old?.visits) });
    await client.put("exact", text(1), { contentType: "a/b+json", ttl: "1h" });
    await client.updateJson("exact", visit);
    await client.update("exact", (entry) => visit(entry?.json()), { ttl: "keep" });
    const entry = await client.get("exact");
    assert.equal(entry?.text(), text(3));
    assert.deepEqual([entry?.contentType, entry?.expiresInMs === null], ["a/b+json", false]);
  },

  async "counts every update of rival clients once"({ url, connect, client }) {
    const each = isFullRun ? 250 : 25;
    const rivals = times(4, () => connect(url));
    const counts = await Promise.all(
      rivals.flatMap((rival) => times(each, () => rival.updateJson("count", plusOne))),
    );
    assert.deepEqual([new Set(counts).size, await client.getJson("count")], [4 * each, 4 * each]);
  },

  async "applies an update once if answers are lost"({ context, url, connect, client }) {
    const once = connect(await startLossyProxy(context, url, firstWrite()));
    assert.equal(await once.updateJson("lost", plusOne), 1);
    const always = connect(await startLossyProxy(context, url, ({ method }) => method !== "GET"));
    const unknown = always.updateJson("lost", plusOne, { timeout: "2s" });
    await assert.rejects(unknown, { name: "OutcomeUnknownError" });
    assert.equal(await client.getJson("lost"), 2);
  },

  async "ends updates that wait or conflict at their time limit"({ client }) {
    const gate = Promise.withResolvers<number>();
    const first = client.updateJson("slow", () => gate.promise);
    const late = client.updateJson("slow", plusOne, { timeout: 50 });
    const last = client.updateJson("slow", plusOne);
    await assert.rejects(late, { code: "timeout", applied: "no" });
    gate.resolve(5);
    assert.deepEqual([await first, await last], [5, 6]);
    const spoil = async () => Number(await client.increment("slow")) * -1;
    await assert.rejects(client.updateJson("slow", spoil, { timeout: 500 }), NotDoneError);
  },
};

const views: Cases = {
  async "adds and removes the prefix of a view"({ client }) {
    const view = client.within("é/").within("a/");
    await view.put("k", "1");
    const entries: (Entry | null | undefined)[] = [
      await view.get("k"),
      (await view.put("k", "2", { previous: true })).previous,
      (await view.putJson("k", 3, { previous: true })).previous,
      (await view.txn({ compare: [{ key: "k", value: "3" }], success: [{ op: "get", key: "k" }] }))
        .results[0],
      (await view.batch([{ op: "get", key: "k" }]))[0] as Entry,
    ];
    await view.update("k", (entry) => entries.push(entry));
    await view.transaction(async (tx) => {
      entries.push(await tx.get("k"), ...(await tx.get(["k"])));
      tx.put("t", "1");
      assert.equal((await tx.get("t"))?.key, "t");
    });
    entries.push((await view.delete("k", { previous: true })).previous);
    assert.deepEqual(
      entries.map((entry) => [entry?.key, entry?.keyBytes.length]),
      times(9, () => ["k", 1]),
    );
    await Promise.all([view.cas("c", null, "1"), view.increment("i"), view.append("p", "1")]);
    await view.updateJson("u", plusOne);
    assert.deepEqual([await view.getJson("u"), await view.touch("u", "1h")], [1, true]);
    await using _ = await view.announce("n", "1");
    assert.equal((await keysOf(view)).join(), "c,i,n,p,t,u");
    assert.equal((await keysOf(client, "é/")).join(""), "é/a/cé/a/ié/a/né/a/pé/a/té/a/u");
  },

  async "keeps a view inside its prefix, also with binary keys"({ client }) {
    const view = client.within("in/");
    const binary = Uint8Array.of(0xff, 0);
    await Promise.all([client.put("in", "out"), view.put(binary, "b")]);
    await using mirror = await view.mirror();
    assert.deepEqual([mirror.size, mirror.get(binary)?.keyBytes], [1, binary]);
    const seen: unknown[] = [];
    for await (const event of view.watch({ initial: true })) {
      if (event.type === "synced") {
        assert.equal(await view.deletePrefix(""), 1);
      } else if (event.type === "put") {
        seen.push(event.entry.keyBytes);
      } else if (event.type === "delete") {
        seen.push(event.keyBytes);
        break;
      }
    }
    assert.deepEqual(seen, [binary, binary]);
    await eventually("the deletion", limits.stepMs, async () => mirror.size === 0 || null);
    const outside = (await client.get("in")) ?? assert.fail();
    await assert.rejects(view.download(outside), /outside the view/);
    await assert.rejects(view.get(undefined as never), TypeError);
    await assert.rejects(view.deletePrefix(undefined as never), TypeError);
    await assert.rejects(client.within("").deletePrefix(""), /must not be empty/);
    for (const prefix of ["a{", "{}", undefined as never]) {
      assert.throws(() => client.within(prefix), TypeError);
    }
  },

  async "passes locks and jobs between a view and its client"({ client }) {
    const view = client.within("v/");
    await using own = await view.lock("l");
    await using outer = await client.lock("l");
    assert.deepEqual([own.name, (await client.holder("v/l"))?.token], ["l", own.token]);
    for (const fence of [own, outer]) {
      for (const target of [client, view, view.within("n/")]) {
        await target.put("fenced", "1", { fence });
        await target.transaction((tx) => (tx.fence(fence), tx.put("fenced", "2")), { fence });
      }
    }
    await view.put("fenced", "3", { fence: { name: "l", token: own.token } });
    await own.release();
    assert.equal(await view.holder("l"), null);
    await assert.rejects(view.put("fenced", "4", { fence: own }), { code: "lock_lost" });
    await view.elect("e", {}, async ({ name }) => assert.equal(name, "e"));

    const first = await view.enqueue("{q}/", "1");
    await Promise.all([view.enqueue("{q}/", "2"), view.enqueue("{q}/", "3")]);
    await view.put(Uint8Array.of(...Buffer.from("{q}/"), 0xff), "4");
    const job = await view.take("{q}/");
    assert.deepEqual([job.name, job.entry.key], [first, first]);
    await job.finish([{ op: "put", key: "done", value: "1" }]);
    for (const [taker, queue, finisher] of [
      [view, "{q}/", client],
      [client, "v/{q}/", view],
    ] as const) {
      const next = await taker.take(queue);
      await finisher.transaction((tx) => tx.finish(next));
    }
    const stop = new AbortController();
    await view.work("{q}/", { signal: stop.signal }, async ({ nameBytes }) => {
      assert.equal(nameBytes?.length, 5);
      stop.abort();
    });
    assert.deepEqual(await keysOf(view), ["done", "fenced", "n/fenced"]);
  },

  async "has TTL groups and large values in a view"({ client }) {
    const view = client.within("g/");
    const group = await view.announceAll("{t}all", "1m", async (ttl) => {
      await view.put("{t}1", "1", { ttl });
      await view.batch([{ op: "put", key: "{t}2", value: "1", ttl }]);
      await view.transaction((tx) => tx.put("{t}3", "1", { ttl }));
    });
    const groups = async (of: View, prefix: string) =>
      (await of.list({ prefix }).next()).value?.ttlGroup;
    assert.deepEqual([await groups(view, ""), await groups(client, "g/")], ["{t}all", "g/{t}all"]);
    assert.equal((await keysOf(view)).length, 3);
    await group.end();
    assert.deepEqual(await keysOf(view), []);

    await view.put("large", new Uint8Array(mebibyte + 1));
    assert.equal((await view.get("large"))?.value.length, mebibyte + 1);
    const entry = (await view.get("large", { largeBytesMax: 0 })) ?? assert.fail();
    assert.throws(() => entry.value, { code: "value_not_loaded" });
    for (const [source, key] of [
      [view, "large"],
      [client, "g/large"],
    ] as const) {
      const download = (await source.download(entry)) ?? assert.fail();
      assert.deepEqual([download.key, (await buffer(download)).length], [key, mebibyte + 1]);
    }
  },
};

const interruptions: Cases = {
  async "holds nothing after an abort or a close that follows the grant"(given) {
    const { context, url, connect, client } = given;
    await client.put("{held}job", "1");
    for (const [method, name] of [
      ["lock", "{held}lock"],
      ["take", "{held}job"],
    ] as const) {
      for (const closes of [false, true]) {
        const stop = new AbortController();
        let closing: Promise<void> | undefined;
        const proxy = await startLossyProxy(context, url, (request) => {
          if (request.method === "POST") {
            closing = closes ? holder.close() : void stop.abort();
          }
          return false;
        });
        const holder = connect(proxy);
        const call = holder[method](name, { ttl: "1h", signal: stop.signal });
        const rejected = assert.rejects(call);
        await Promise.race([
          rejected,
          eventually(
            "the grant",
            limits.stepMs,
            async () => stop.signal.aborted || closing !== undefined || null,
          ),
        ]);
        await (closing ?? rejected);
        assert.equal(await client.holder(name), null, `${method}, closes: ${closes}`);
        await rejected;
      }
    }
  },

  async "holds nothing after an abort during the first renewal"({ context, url, connect, client }) {
    for (const method of ["lock", "take"] as const) {
      await client.put("{late}a/1", "1");
      const stop = new AbortController();
      const proxy = await startLossyProxy(context, url, (request) => {
        if (request.method === "POST") {
          // After a long wait, the client renews its claim before it returns it.
          const [clock, skippedMs] = [performance.now.bind(performance), 1500];
          context.mock.method(performance, "now", () => clock() + skippedMs);
        } else if (request.method === "PUT") {
          stop.abort();
        }
        return false;
      });
      const call = connect(proxy)[method]("{late}a/", { ttl: "4s", signal: stop.signal });
      await assert.rejects(call, { name: "AbortError" });
      assert.equal(await client.holder(method === "lock" ? "{late}a/" : "{late}a/1"), null);
    }
  },

  async "counts a burst of increments"({ client }) {
    for (const count of isFullRun ? [1000, 10_000] : [1000]) {
      const sums = await Promise.all(times(count, () => client.increment(`burst/${count}`)));
      assert.deepEqual(
        [new Set(sums).size, await client.getJson(`burst/${count}`)],
        [count, count],
      );
    }
  },

  async "stores no rest of a stream that was used before"({ client }) {
    async function* generate(count: number) {
      yield* times(count, () => new Uint8Array(mebibyte));
    }
    const finished = generate(1);
    await buffer(finished);
    await assert.rejects(client.put("used", finished), /read already.*sizeBytes: 0/);
    const [generator, shared] = [generate(8), generate(8)];
    const wrapper = { [Symbol.asyncIterator]: () => ({ next: () => shared.next() }) };
    for (const stream of [generator, wrapper]) {
      await assert.rejects(client.put("used", stream, { sizeBytes: 2 * mebibyte }), RangeError);
      await assert.rejects(client.put("used", stream), /read already/);
    }
    assert.equal(await client.get("used"), null);
    await client.put("used", (async function* () {})(), { sizeBytes: 0 });
    assert.equal((await client.get("used"))?.text(), "");
  },
};

test("a view has every method of the client that is not for the whole cluster", () => {
  const wholeCluster = [
    ...["cluster", "namespaces", "terraform", "backup", "backupStatus", "storedBackups"],
    ...["compact", "planRecovery", "applyRecovery", "close"],
  ];
  const client = new Flotilla({ endpoints: "http://127.0.0.1:1" });
  const members = [...Object.keys(client), ...Object.getOwnPropertyNames(FlotillaClient.prototype)];
  assert.deepEqual(
    Object.getOwnPropertyNames(PrefixView.prototype).sort(),
    members.filter((name) => !wholeCluster.includes(name)).sort(),
  );
});

test("an unknown option of a client is refused with advice", () => {
  for (const [Client, option, advice] of [
    [Flotilla, "prefix", /"prefix".*client\.within/],
    [browser.Flotilla, "keyPrefix", /"keyPrefix".*client\.within/],
    [Flotilla, "timeoutMs", /use endpoints, token, timeout, /],
    [Flotilla, "url", /use "endpoints"/],
  ] as const) {
    assert.throws(() => new Client({ endpoints: "http://127.0.0.1:1", [option]: "x" }), advice);
  }
});

test("a view refuses an empty name for a queue, a lock or a TTL group", async () => {
  await using client = new Flotilla({ endpoints: "http://127.0.0.1:1" });
  await client.close();
  const view = client.within("shop/");
  const run = async () => {};
  for (const call of [
    () => view.take(""),
    () => view.work("", {}, run),
    () => view.enqueue("", "job"),
    () => view.lock(""),
    () => view.elect("", {}, run),
    () => view.holder(""),
    () => view.announceAll("", "5s", run),
  ]) {
    await assert.rejects(call, /must not be empty/);
  }
});
