import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { Prng } from "../support/prng.ts";
import { seed } from "../support/seed.ts";
import { make } from "../support/shard-harness.ts";
import { startServer, type TestServer } from "./support.ts";

interface Size {
  readonly count: number;
  readonly size_bytes: number;
}

interface Page extends Size {
  readonly prefixes?: readonly (Size & { readonly key: string })[];
  readonly next_cursor?: string;
}

type Query = Readonly<Record<string, string>>;

const ask = (server: TestServer, query: Query) =>
  server.request({ url: `/v1/kv?sizes=true&${new URLSearchParams(query).toString()}` });

/** Adds up sizes by name. The name "" stands for all keys. */
class Sums extends Map<string, readonly number[]> {
  add(name: string, { count, size_bytes: bytes }: Size): void {
    const [keys = 0, size = 0] = this.get(name) ?? [];
    this.set(name, [keys + count, size + bytes]);
  }
}

function expected(keys: ReadonlyMap<string, string>, query: Query): Sums {
  const { prefix = "", start = "", end, delimiter = "" } = query;
  const sums = new Sums([["", [0, 0]]]);
  for (const [key, value] of keys) {
    const at = delimiter === "" ? -1 : key.indexOf(delimiter, prefix.length);
    const names = at < 0 ? [""] : ["", key.slice(0, at + delimiter.length)];
    if (key.startsWith(prefix) && key >= start && (end === undefined || key < end)) {
      names.forEach((name) => sums.add(name, { count: 1, size_bytes: key.length + value.length }));
    }
  }
  return sums;
}

test(`the pages of sizes add up to the sizes of a model (seed ${seed})`, async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  const random = new Prng(seed);
  const word = (length: number) =>
    Array.from({ length }, () => random.pick(["a", "b", "c", "/"])).join("");
  const keys = new Map<string, string>();
  const change = async (share: number) => {
    const key = random.pick(["", "", "{t}"]) + word(random.between(1, 4));
    const value = word(random.between(0, 9));
    const isPut = random.chance(share);
    if (isPut ? keys.set(key, value) : keys.delete(key)) {
      await server.keyspace.execute(isPut ? make.put(key, value) : make.delete(key), server.call());
    }
  };
  for (let left = 100; left > 0; left--) {
    await change(1);
  }
  // Some shards have room for only one or two folders.
  server.service.intercept = (_, query) => {
    if ("sizes" in query && query.sizes !== undefined && random.chance(0.3)) {
      Object.assign(query.sizes, { folderBytesMax: random.pick([1, 200]) });
    }
  };
  for (let left = 120; left > 0; left--) {
    const prefix = random.pick(["", "", "{t}", word(1)]);
    const options = {
      start: prefix + word(2),
      end: prefix + word(2),
      limit: String(random.between(1, 9)),
      reverse: "true",
      consistency: "snapshot",
    };
    const chosen = Object.entries(options).filter(() => random.chance(0.4));
    const delimiter = random.pick(["/", "/", "a/", ""]);
    const query: Query = { prefix, delimiter, ...Object.fromEntries(chosen) };
    const wanted = expected(keys, query);
    const sums = new Sums();
    const names: string[] = [];
    for (let place: Query | null = {}; place !== null;) {
      const page: Page = (await ask(server, { ...query, ...place })).json();
      sums.add("", page);
      page.prefixes?.forEach((each) => sums.add(each.key, each));
      names.push(...(page.prefixes ?? []).map(({ key }) => key));
      place = page.next_cursor === undefined ? null : { cursor: page.next_cursor };
      for (let changes = query["consistency"] ? 3 : 0; changes > 0; changes--) {
        await change(0.4);
      }
    }
    assert.deepEqual(sums, wanted, JSON.stringify(query));
    assert.deepEqual(names, names.toSorted());
  }
});

test("a page has a limited number of folders, and the client adds up all pages", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: (await server.listen()).url });
  const names = Array.from({ length: 3000 }, (_, at) => `${String(at).padStart(872, "0")}/`);
  const coalescer = server.keyspace.coalescer();
  const keys = [...names.map((name) => `${name}a`), ...names.slice(0, 99).map((it) => `${it}b`)];
  const written = keys.map((key) => coalescer.execute(make.put(key, "v"), server.call(), null));
  coalescer.send();
  await Promise.all(written);
  const { prefixes = [] } = (await ask(server, { delimiter: "/" })).json<Page>();
  assert.ok(prefixes.length > 0 && prefixes.length < 2200, `${prefixes.length} folders`);
  const { count, sizeBytes, folders } = await client.sizes({ delimiter: "/" });
  assert.deepEqual([count, sizeBytes], [keys.length, keys.length * 875]);
  assert.deepEqual(
    folders.map((each) => [each.key, each.count]),
    names.map((name, at) => [name, at < 99 ? 2 : 1]),
  );
});

test("a view lists and measures folders, also those that are not text", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: (await server.listen()).url });
  const view = client.within("v/");
  const binary = [0xfe, 0xff].map((byte) => Uint8Array.of(byte, 0x2f, 0x31));
  const keys = ["a", "b/1", "b/2", "b/3", "c", "\uff5e/1", "\u{1f600}", ...binary];
  await Promise.all([client.put("w/1", ""), ...keys.map((key) => view.put(key, "xy"))]);
  const list = (options: object) =>
    Array.fromAsync(
      view.list({ delimiter: "/", ...options }),
      (it) => it.key + (it.isFolder ? "…" : ""),
    );
  const all = ["a", "b/…", "c", "\uff5e/…", "\u{1f600}", "\ufffd/…", "\ufffd/…"];
  assert.deepEqual(await list({}), all);
  assert.deepEqual(await list({ reverse: true, limit: 5 }), all.toReversed().slice(0, 5));
  assert.equal(await view.count({ delimiter: "/" }), all.length);

  // Folders then continue on the next page.
  server.service.intercept = (_, query) => void Object.assign(query, { limit: 1 });
  const { folders, ...total } = await view.sizes({ delimiter: "/" });
  assert.deepEqual(total, { count: 9, sizeBytes: 9 * 4 + 26 });
  assert.deepEqual(
    folders.map((it) => [Buffer.from(it.keyBytes).toString("hex"), it.count, it.sizeBytes]),
    [
      ["622f", 3, 21],
      ["efbd9e2f", 1, 9],
      ["fe2f", 1, 7],
      ["ff2f", 1, 7],
    ],
  );
  assert.deepEqual(await view.sizes({ start: "c", end: "c" }), {
    count: 0,
    sizeBytes: 0,
    folders: [],
  });
  assert.equal((await ask(server, { partial: "true" })).statusCode, 400);
});
