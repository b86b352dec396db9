import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type AddressInfo } from "node:net";
import { test } from "node:test";
import { setImmediate as turn } from "node:timers/promises";
import { createCache } from "cache-manager";
import { Keyv } from "keyv";
import { Keyv as Keyv6 } from "keyv-6";
import { KeyvFlotilla } from "../../../client/adapters/keyv.ts";
import { Flotilla, NotDoneError } from "../../../client/index.ts";
import type { Prng } from "../../support/prng.ts";
import { compare, memoryClient, stopClock } from "./memory-client.ts";
import { collect } from "./support.ts";

const keys = ["a", "b/{c}", "é".repeat(300)];
const values = [0, "", null, ":text", "\ud800", { list: [1] }, Buffer.from([255])];
const ttlOf = (prng: Prng) => (prng.chance(0.3) ? undefined : prng.pick([0, 10, 10, 20, 1e15]));
const reverse = (text: string) => text.split("").reverse().join("");
const wrapped = {
  stringify: (data: unknown) => `<${JSON.stringify(data)}`,
  parse: (text: string) => JSON.parse(text.slice(1)),
};

function openKeyv(prng: Prng, client: Flotilla | null, version: number): Keyv {
  const pack = (value: unknown) => JSON.stringify([value]);
  const choices =
    version === 5
      ? [
          { useKeyPrefix: false },
          { throwOnErrors: true, emitErrors: false },
          { serialize: wrapped.stringify, deserialize: wrapped.parse },
          { serialize: undefined, deserialize: undefined },
          { compression: { compress: pack, decompress: (text = "[]") => JSON.parse(text)[0] } },
        ]
      : [
          { checkExpired: false },
          { sanitize: { keys: true, namespace: true } },
          { compression: { compress: reverse, decompress: reverse } },
          prng.pick([
            { serialization: false },
            { serialization: wrapped },
            { encryption: { encrypt: reverse, decrypt: reverse } },
          ]),
        ];
  const chosen = [...choices, { namespace: "n;1" }, { ttl: 10 }, { stats: true }];
  const options = Object.assign({}, ...chosen.filter(() => prng.chance(0.35)));
  if ("serialize" in options && options.serialize === undefined) {
    // Keyv 5 cannot read its own values with this pair of options.
    delete options.compression;
  }
  const store = client === null ? new Map() : new KeyvFlotilla(client);
  return new (version === 5 ? Keyv : (Keyv6 as unknown as typeof Keyv))(store, options);
}

/** Makes groups of calls without waiting for them, and moves the clock between the groups. */
async function playCalls(
  prng: Prng,
  tick: (ms: number) => void,
  calls: readonly (() => Promise<unknown>)[],
  afterTick: () => Promise<unknown>,
): Promise<unknown[]> {
  const seen: unknown[] = [];
  for (let group = 0; group < 12; group++) {
    const pending: Promise<unknown>[] = [];
    for (let left = prng.between(1, 8); left > 0; left--) {
      const call = prng.pick(calls);
      pending.push(call().then((result) => [String(call), result]));
      await turn();
    }
    seen.push(...(await Promise.all(pending)));
    tick(prng.pick([0, 1, 9, 10, 11, 70]));
    seen.push(await afterTick());
  }
  return seen;
}

for (const version of [5, 6]) {
  test(`Keyv ${version} answers as with its store in memory`, (context) => {
    const play: Parameters<typeof compare>[2] = (prng, client, tick) => {
      const keyv = openKeyv(prng, client, version);
      const key = () => prng.pick(keys);
      // Keyv 6 deletes an item with the time 0 in a second step, which later calls overtake.
      const ttl = () => (version === 6 ? ttlOf(prng) || undefined : ttlOf(prng)) as number;
      const item = () => ({ key: key(), value: prng.pick(values), ttl: ttl() });
      const calls = [
        () => keyv.set(key(), prng.pick(values), ttlOf(prng)),
        () => keyv.set(key(), prng.pick(values), ttlOf(prng)),
        () => keyv.setMany([item(), item()]),
        () => keyv.get(key()),
        () => keyv.getRaw(key()),
        () => keyv.getMany([key(), key()]),
        () => keyv.has(key()),
        () => keyv.hasMany([key()]),
        () => keyv.delete(key()),
        () => keyv.deleteMany([key(), key()]),
        async () => prng.chance(0.3) && keyv.clear(),
      ];
      // The iterator also removes expired keys, which `delete` of Keyv 5 would count in memory.
      return playCalls(prng, tick, calls, async () => [
        await keyv.has(key()),
        new Map((await collect(keyv.iterator?.(undefined) ?? [])) as [string, unknown][]),
      ]);
    };
    return compare(context, 30, play, 3);
  });
}

test("cache-manager answers as with its store in memory", (context) => {
  const play: Parameters<typeof compare>[2] = (prng, client, tick) => {
    const keyv = new Keyv(client === null ? new Map() : new KeyvFlotilla(client));
    const cache = createCache({
      stores: [keyv],
      nonBlocking: prng.chance(0.5),
      refreshAllStores: prng.chance(0.5),
      ...(prng.chance(0.5) && { ttl: 10, cacheId: "id" }),
    });
    const key = () => prng.pick(keys);
    const calls = [
      () => cache.set(key(), prng.pick(values), ttlOf(prng)),
      () => cache.mset([{ key: key(), value: prng.pick(values) }]),
      () => cache.get(key()),
      () => cache.mget([key(), key()]),
      () => cache.ttl(key()),
      () => cache.del(key()),
      () => cache.mdel([key(), key()]),
      async () => prng.chance(0.3) && cache.clear(),
      () => cache.disconnect(),
    ];
    return playCalls(prng, tick, calls, async () => {
      const [name, value] = [key(), prng.next()];
      const result = await cache.wrap(name, () => value, 20, prng.pick([0, 15]));
      await turn();
      await cache.disconnect();
      return result;
    });
  };
  return compare(context, 20, play, 3);
});

test("Two Keyv 5 with one store keep their keys apart", async () => {
  const client = memoryClient();
  const store = new KeyvFlotilla(client);
  const first = new Keyv(store, { namespace: "a" });
  await first.set("k", 1);
  const second = new Keyv(store, { namespace: "a:b" });
  await second.set("k", 2);
  assert.deepEqual([await first.get("k"), await second.get("k")], [1, 2]);
  assert.equal(await first.delete("k"), true);
  assert.equal(await new Keyv(new KeyvFlotilla(client), { namespace: "a" }).has("k"), false);
  const bare = new Keyv(store, { namespace: "c", useKeyPrefix: false, throwOnErrors: true });
  await assert.rejects(bare.set("k", 3), /a store of its own/);
  assert.equal(await second.get("k"), 2);
});

test("A shared store finds the keys that 0.4.0 has put into the last namespace", async () => {
  const client = memoryClient();
  const store = new KeyvFlotilla(client);
  const first = new Keyv(store, { namespace: "a" });
  assert.ok(new Keyv(store, { namespace: "b" }));
  await client.put("cache/b|a:x", '{"value":1}');
  await client.put("cache/b|a:y", '{"value":2}');
  assert.deepEqual(await first.getMany(["x", "y"]), [1, 2]);
  await first.set("x", 3);
  assert.equal(await first.delete("y"), true);
  assert.deepEqual(await first.getMany(["x", "y"]), [3, undefined]);
  assert.deepEqual(await collect(client.list({ prefix: "cache/b|" })), []);
});

test("A time to live may be text, as from the environment", async (context) => {
  const tick = stopClock(context);
  const keyv = new Keyv(new KeyvFlotilla(memoryClient()), { ttl: "10" as never });
  await keyv.set("k", 1);
  assert.equal(await keyv.get("k"), 1);
  tick(11);
  assert.equal(await keyv.get("k"), undefined);
});

test("A value expires although its time runs out on the way to the store", async (context) => {
  let nowMs = Date.now();
  context.mock.method(Date, "now", () => nowMs++);
  for (const Version of [Keyv, Keyv6 as unknown as typeof Keyv]) {
    const client = memoryClient();
    const keyv = new Version(new KeyvFlotilla(client));
    for (let ttl = 1; ttl < 10; ttl++) {
      await keyv.set(`one${ttl}`, 1, ttl);
      await keyv.setMany([{ key: `many${ttl}`, value: 1, ttl }]);
    }
    nowMs += 1000;
    const left = await collect(client.list({ prefix: "cache/" }));
    assert.deepEqual(
      left.map(({ key }) => key),
      [],
    );
  }
});

test("The store of a Keyv 6 still takes a time to live from a program", async (context) => {
  const tick = stopClock(context);
  const store = new KeyvFlotilla(memoryClient());
  assert.ok(new Keyv6(store));
  await store.set("a", "1", 10);
  await store.setMany([{ key: "b", value: "2", ttl: 10 }]);
  assert.deepEqual(await store.getMany(["a", "b"]), ["1", "2"]);
  tick(11);
  assert.deepEqual(await store.getMany(["a", "b"]), [undefined, undefined]);
});

test("A batch tells a time to live from a time of day by its name, not its size", async () => {
  const store = new KeyvFlotilla(memoryClient());
  assert.ok(new Keyv6(store));
  await store.setMany([
    { key: "long", value: "1", ttl: Date.now() - 60_000 },
    { key: "old", value: "2", expires: 60_000 },
    { key: "oldest", value: "3", expires: 0 },
  ]);
  assert.deepEqual(await store.getMany(["long", "old", "oldest"]), ["1", undefined, undefined]);
});

test("A deletion needs no right to read", async () => {
  const client = memoryClient();
  const remove = client.delete.bind(client);
  const denial = new NotDoneError({ code: "forbidden", message: "no right", status: 403 });
  client.delete = (key, options) => (options?.previous ? Promise.reject(denial) : remove(key));
  const store = new KeyvFlotilla(client);
  await store.set("k", "v");
  assert.deepEqual([await store.delete("k"), await store.delete("k")], [true, false]);
});

test("A read of a value that has just expired does not delete the next one", async (context) => {
  const tick = stopClock(context);
  const client = memoryClient(undefined, 5);
  const [keyv, other] = [new Keyv(new KeyvFlotilla(client)), new Keyv(new KeyvFlotilla(client))];
  await keyv.set("k", "old", 10);
  tick(11);
  const get = client.get.bind(client);
  client.get = (key) => get(key).finally(() => other.set("k", "new"));
  assert.equal(await keyv.get("k"), undefined);
  client.get = get;
  assert.equal(await keyv.get("k"), "new");
});

test("The store and that of 0.4.0 read each other's values", async () => {
  const client = memoryClient();
  const keyv = new Keyv(new KeyvFlotilla(client));
  await client.put("cache/keyv|keyv:old", '{"value":1}', { ttl: 60_000 });
  await keyv.set("new", 2);
  assert.equal(await keyv.get("old"), 1);
  assert.equal((await client.get("cache/keyv|keyv:new"))?.text(), '{"value":2}');
});

test("Without a node, wrap runs its function before the client gives up", async (context) => {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  const client = new Flotilla({ endpoints: `http://127.0.0.1:${port}`, timeout: "20s" });
  context.after(() => client.close());
  const failures: unknown[] = [];
  const get = client.get.bind(client);
  client.get = (key, options) =>
    get(key, options).finally(() => options?.timeout ?? failures.push(key));
  const cache = createCache({ stores: [new Keyv(new KeyvFlotilla(client))] });
  assert.equal(await cache.wrap("k", () => 1), 1);
  assert.deepEqual(failures, []);
});

test("A silent cluster fails calls, and gets their writes when it is back", async () => {
  const client = memoryClient();
  const [get, put] = [client.get.bind(client), client.put.bind(client)];
  const back = Promise.withResolvers<void>();
  const silence = new NotDoneError({ code: "timeout", message: "no answer" });
  client.get = () => Promise.reject(silence);
  client.put = (...all) => back.promise.then(() => put(...all));
  const store = new KeyvFlotilla(client, { timeout: 1 });
  await assert.rejects(store.set("k", "v"), { code: "timeout", applied: "unknown" });
  client.get = get;
  back.resolve();
  assert.equal(await store.get("k"), "v");
});

test("A slow call goes on while the cluster answers others", async () => {
  const client = memoryClient();
  const [get, put] = [client.get.bind(client), client.put.bind(client)];
  const probed = Promise.withResolvers<void>();
  let probes = 0;
  client.get = (key) => get(key).finally(() => ++probes < 2 || probed.resolve());
  client.put = (...all) => probed.promise.then(() => put(...all));
  assert.equal(await new KeyvFlotilla(client, { timeout: 1 }).set("k", "v"), true);
});
