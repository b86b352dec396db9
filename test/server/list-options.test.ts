import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import type { Entry } from "../../client/base/values.ts";
import { type Document, entryOf } from "../../client/connection/http/wire.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { make } from "../support/shard-harness.ts";
import { startServer, type TestServer } from "./support.ts";

interface Page {
  readonly items: readonly { readonly key: string; readonly value?: string }[];
  readonly prefixes?: readonly { readonly key: string }[];
  readonly count?: number;
  readonly next_cursor?: string;
}

type Query = Readonly<Record<string, string>>;

const fromHex = (text: string) => Buffer.from(text, "hex");
const toHex = (bytes: Uint8Array) => Buffer.from(bytes).toString("hex");

const ask = (server: TestServer, query: Query, headers: Query = {}) =>
  server.request({ url: `/v1/kv?${new URLSearchParams(query).toString()}`, headers });

/** Returns the keys and the common prefixes that a list must have, in its order. */
function expected(keys: Iterable<string>, query: Query): string[] {
  const { prefix = "", start = "", end, delimiter, reverse } = query;
  const names = [...keys]
    .filter((key) => key.startsWith(prefix) && key >= start && (end === undefined || key < end))
    .map((key) => {
      const at = delimiter === undefined ? -1 : key.indexOf(delimiter, prefix.length);
      return at < 0 ? key : key.slice(0, at + 1);
    });
  const sorted = [...new Set(names)].sort();
  return reverse === undefined ? sorted : sorted.reverse();
}

test(`every mix of list options agrees with a sorted array (seed ${seed})`, async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const random = new Prng(seed);
  const word = (length: number) =>
    Array.from({ length }, () => random.pick(["a", "b", "c", "/"])).join("");
  const keys = new Map<string, string>();
  const change = async (share: number) => {
    const key = random.pick(["", "", "{t}"]) + word(random.between(1, 3));
    const isPut = random.next() < share;
    const value = word(4);
    const request = isPut ? make.put(key, value) : make.delete(key);
    if (isPut ? keys.set(key, value) : keys.delete(key)) {
      await server.keyspace.execute(request, server.call());
    }
  };
  for (let left = 60; left > 0; left--) {
    await change(1);
  }
  const options: Readonly<Record<string, () => string>> = {
    prefix: () => random.pick(["{t}", word(1)]),
    start: () => random.pick(["/", "a"]) + word(1),
    end: () => random.pick(["{t}", "c", ""]) + word(1),
    delimiter: () => "/",
    limit: () => String(random.between(2, 9)),
    keys_only: () => "true",
    reverse: () => "true",
    count: () => "true",
    consistency: () => "snapshot",
  };
  const names = Object.entries(options);
  for (let mix = 0; mix < 2 ** names.length; mix++) {
    const chosen = names.filter((_, at) => (mix >> at) & 1).map(([name, pick]) => [name, pick()]);
    const others = random.pick([
      {},
      { partial: "true" },
      { consistency: "stale" },
      { max_bytes: "40" },
    ]);
    const { prefix = "" } = Object.fromEntries(chosen);
    const own: Query = Object.fromEntries(
      chosen.map(([name, value]) => [name, /^(start|end)$/.test(name) ? prefix + value : value]),
    );
    const query = { ...(own["consistency"] === undefined && others), ...own } as Query;
    const before = new Map(keys);
    const what = JSON.stringify(query);
    const listed = new Array<string>();
    let count = 0;
    for (let place: Query | null = {}; place !== null;) {
      const answer = await ask(server, { ...query, ...place });
      assert.equal(answer.statusCode, 200, `${what}: ${answer.payload}`);
      const { items, prefixes = [], next_cursor: cursor, ...page } = answer.json<Page>();
      const sign = query["reverse"] === undefined ? 1 : -1;
      const inOrder = (some: Page["items"]) =>
        some.map(({ key }) => key).sort((a, b) => (a < b ? -sign : sign));
      for (const some of [items, prefixes]) {
        assert.deepEqual(
          some.map(({ key }) => key),
          inOrder(some),
          what,
        );
      }
      for (const { key, value } of items) {
        assert.equal(value, query["keys_only"] ? undefined : before.get(key), what);
      }
      listed.push(...inOrder([...items, ...prefixes]));
      count += page.count ?? 0;
      place = cursor === undefined ? null : { cursor };
      if (query["consistency"] === "snapshot") {
        await change(0.4);
      }
    }
    const all = expected(before.keys(), query);
    assert.deepEqual([listed, count], query["count"] ? [[], all.length] : [all, 0], what);
    if (query["count"] === undefined && query["partial"] === undefined) {
      const { payload } = await ask(server, query, { accept: "application/x-ndjson" });
      const lines = payload.split("\n").slice(0, -1);
      const streamed = lines.map((line) => JSON.parse(line)).map((it) => (it.prefix ?? it).key);
      const first = expected(keys.keys(), query).slice(0, Number(query["limit"] ?? Infinity));
      assert.deepEqual(streamed, first, what);
    }
  }
});

test(`long lists agree as pages, as lines and through the client (seed ${seed})`, async (context) => {
  const server = await startServer({ pageItemsMax: 300 });
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: [(await server.listen()).url] });
  const random = new Prng(seed);
  // Among these are bytes that are not UTF-8, the replacement character, and escapes of JSON.
  const pieces = ["61", "62", "2f", "22", "5c", "00", "ff", "c3a4", "efbfbd", "61".repeat(50)];
  const hexWord = () => Array.from({ length: 5 }, () => random.pick(pieces)).join("");
  const stored = new Map(Array.from({ length: 900 }, () => [hexWord(), hexWord()]));
  const coalescer = server.keyspace.coalescer();
  const written = [...stored].map(([key, value]) => {
    const put = { ...make.put("", ""), key: fromHex(key), value: fromHex(value) };
    return coalescer.execute(put, server.call(), null);
  });
  coalescer.send();
  await Promise.all(written);
  const ascending = [...stored].sort(([a], [b]) => (a < b ? -1 : 1));
  const pairOf = ({ keyBytes, value }: Entry) => [toHex(keyBytes), toHex(value)];
  const entriesOf = (items: readonly Document[]) => items.map((item) => pairOf(entryOf(item)));
  for (const reverse of [false, true]) {
    const all = reverse ? ascending.toReversed() : ascending;
    for (const consistency of ["linearizable", "snapshot"] as const) {
      const url = `/v1/kv?reverse=${reverse}&consistency=${consistency}`;
      const stream = await server.request({ url, headers: { accept: "application/x-ndjson" } });
      const lines = stream.payload.trimEnd().split("\n");
      assert.deepEqual(entriesOf(lines.map((line) => JSON.parse(line))), all);
      for (const limit of [128, random.between(129, 300)]) {
        const page = await server.request({ url: `${url}&limit=${limit}` });
        assert.deepEqual(entriesOf(page.json<{ items: Document[] }>().items), all.slice(0, limit));
      }
      assert.deepEqual(await Array.fromAsync(client.list({ reverse, consistency }), pairOf), all);
      assert.equal(await client.count({ consistency }), all.length);
    }
  }
});

test("a count is bounded, and refuses cursors of reverse lists", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  for (let at = 0; at < 60; at++) {
    await server.keyspace.execute(make.put(`k${at}`, "v"), server.call());
  }
  const modes = new Set<unknown>();
  server.service.intercept = (_, query) => void modes.add("mode" in query && query.mode);
  const counted = (await ask(server, { count: "true", limit: "1" })).json<Page>();
  assert.ok((counted.count ?? Infinity) <= 2 * server.service.shards().length);
  assert.deepEqual([...modes], ["count"]);

  const codeOf = async (query: Query) => (await ask(server, query)).json<{ code: string }>().code;
  const reversed = (await ask(server, { reverse: "true", limit: "1" })).json<Page>();
  assert.equal(await codeOf({ count: "true", cursor: reversed.next_cursor ?? "" }), "bad_cursor");
  assert.equal(await codeOf({ reverse: "true", cursor: counted.next_cursor ?? "" }), "bad_cursor");
});

test("a view of the client lists backwards, and adds up a count of several pages", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: [(await server.listen()).url] });
  const view = client.within("v/");
  await Promise.all(["u", "v/a", "v/b", "v/c", "v/d", "w"].map((key) => client.put(key, "")));
  const entries = await Array.fromAsync(view.list({ start: "b", end: "d", reverse: true }));
  assert.deepEqual(
    entries.map(({ key }) => key),
    ["c", "b"],
  );
  server.service.intercept = (_, query) => void Object.assign(query, { limit: 1 });
  const counts = [
    client.count(),
    view.count(),
    view.count({ start: "b", consistency: "snapshot" }),
  ];
  assert.deepEqual(await Promise.all(counts), [6, 4, 3]);
});
