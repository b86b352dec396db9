import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { ServiceError } from "../../server/base/api/errors.ts";
import { Gatekeeper } from "../../server/data/keyspace/gatekeeper.ts";
import { MergedScan } from "../../server/data/keyspace/merged-scan.ts";
import { make } from "../support/shard-harness.ts";
import { startServer, type TestServer } from "./support.ts";

interface Page {
  readonly items: readonly { readonly key: string; readonly value?: string }[];
  readonly prefixes?: readonly { readonly key: string }[];
  readonly more: boolean;
  readonly next_cursor?: string;
}

describe("ranges of keys", () => {
  let server: TestServer;
  const names = Array.from({ length: 300 }, (_, at) => `k/${String(at).padStart(3, "0")}`);

  before(async () => {
    server = await startServer();
    for (const name of [...names, "dir/a/1", "dir/a/2", "dir/b", "dir/c/1", "dir/c/2/3", "z"]) {
      await server.request({ method: "PUT", url: `/v1/kv/${name}`, payload: `v:${name}` });
    }
  });
  after(() => server.close());

  test("a partial list leaves out the shards that cannot be read, and names them", async (context) => {
    const list = (query: string) => server.request({ url: `/v1/kv?prefix=k/&limit=1000&${query}` });
    type Partial = Page & { readonly missing_shards: readonly number[] };
    const whole = (await list("partial=1")).json<Partial>();
    assert.deepEqual([whole.items.length, whole.missing_shards], [names.length, []]);
    const rest = (await list("partial=1&skip_shard=1")).json<Partial>();
    assert.deepEqual(rest.missing_shards, [1]);
    assert.deepEqual(
      rest.items.map(({ key }) => key),
      names.filter((name) => server.service.shardOf(Buffer.from(name)) !== 1),
    );
    assert.equal((await list("skip_shard=1")).statusCode, 400);

    context.after(() => (server.service.intercept = () => {}));
    server.service.intercept = () => Promise.reject(new ServiceError("no_leader", "no replica"));
    assert.equal((await list("")).statusCode, 503);
    const nothing = (await list("partial=1")).json<Partial>();
    assert.deepEqual([nothing.items, nothing.missing_shards[0]], [[], 1]);
    server.service.intercept = () => Promise.reject(new ServiceError("overloaded", "busy"));
    assert.equal((await list("partial=1")).statusCode, 503);
  });

  test("a page of keys with one tag needs only one more query to their shard", async (context) => {
    const own = await startServer();
    context.after(() => own.close());
    const keys = Array.from({ length: 300 }, (_, at) => `{t}${String(at).padStart(3, "0")}`);
    const writes = keys.map((key) => ({ request: make.put(key, ""), idempotency: null }));
    const coalescer = own.keyspace.coalescer();
    const written = writes.map(({ request }) => coalescer.execute(request, own.call(), null));
    coalescer.send();
    await Promise.all(written);
    let queries = 0;
    own.service.intercept = () => void (queries += 1);
    const { items, more } = (await own.request({ url: "/v1/kv?limit=250" })).json<Page>();
    assert.deepEqual([items.map(({ key }) => key), more], [keys.slice(0, 250), true]);
    assert.equal(queries, own.service.shardsOf(new Uint8Array(0)).length + 1);
  });

  const page = async (url: string): Promise<Page> => {
    const response = await server.request({ url });
    assert.equal(response.statusCode, 200, response.payload);
    return response.json<Page>();
  };

  test("keys of all shards come in byte order", async () => {
    const { items, more } = await page("/v1/kv?prefix=k/&limit=1000");
    assert.deepEqual(
      items.map(({ key }) => key),
      names,
    );
    assert.equal(items[7]?.value, "v:k/007");
    assert.equal(more, false);
    const shards = new Set(names.map((name) => server.service.shardOf(Buffer.from(name))));
    assert.ok(shards.size > 1, "the keys must be on several shards");
  });

  for (const limit of [1, 2, 7, 100, 299, 300, 301]) {
    test(`pages of ${limit} follow each other without gap or repeat`, async () => {
      const seen: string[] = [];
      let url: string | undefined = `/v1/kv?prefix=k/&keys_only=1&limit=${limit}`;
      while (url !== undefined) {
        const response = await server.request({ url });
        const { items, more } = response.json<Page>();
        assert.ok(items.length <= limit);
        seen.push(...items.map(({ key }) => key));
        url = /<(.*)>; rel="next"/.exec(String(response.headers.link ?? ""))?.[1];
        assert.equal(url !== undefined, more);
      }
      assert.deepEqual(seen, names);
    });
  }

  test("start is included, end is not", async () => {
    const { items } = await page("/v1/kv?start=k/010&end=k/013");
    assert.deepEqual(
      items.map(({ key }) => key),
      ["k/010", "k/011", "k/012"],
    );
  });

  test("a bound that lacks the prefix is refused, unless it is the prefix's own", async () => {
    for (const mode of ["", "&count=1", "&reverse=1", "&consistency=snapshot"]) {
      for (const bound of ["start=z", "start=010", "start=k", "end=z", "end=010", "end=k/"]) {
        const { statusCode, payload } = await server.request({
          url: `/v1/kv?prefix=k/0&${bound}${mode}`,
        });
        assert.equal(statusCode, 400, bound);
        assert.match(payload, /give it as a whole key/);
      }
    }
    assert.equal((await page("/v1/kv?prefix=k/29&start=&end=k/2:")).items.length, 10);
  });

  test("a page ends when its bytes are used up, but has one key", async () => {
    const { items, more } = await page("/v1/kv?prefix=k/&max_bytes=1");
    assert.equal(items.length, 1);
    assert.equal(more, true);
  });

  test("a delimiter groups keys like folders, even across pages", async () => {
    const whole = await page("/v1/kv?prefix=dir/&delimiter=/");
    assert.deepEqual(
      whole.prefixes?.map(({ key }) => key),
      ["dir/a/", "dir/c/"],
    );
    assert.deepEqual(
      whole.items.map(({ key }) => key),
      ["dir/b"],
    );
    const seen: string[] = [];
    let cursor: string | undefined;
    do {
      const next: Page = await page(
        `/v1/kv?prefix=dir/&delimiter=/&limit=1${cursor === undefined ? "" : `&cursor=${cursor}`}`,
      );
      seen.push(...next.items.map(({ key }) => key));
      seen.push(...(next.prefixes ?? []).map(({ key }) => key));
      cursor = next.next_cursor;
    } while (cursor !== undefined);
    assert.deepEqual(seen, ["dir/a/", "dir/b", "dir/c/"]);
  });

  test("a folder at the root hides hundreds of keys in one prefix", async () => {
    const { items, prefixes } = await page("/v1/kv?delimiter=/&limit=3");
    assert.deepEqual(
      prefixes?.map(({ key }) => key),
      ["dir/", "k/"],
    );
    assert.deepEqual(
      items.map(({ key }) => key),
      ["z"],
    );
  });

  test("lines of JSON contain all keys, or as many as were requested", async () => {
    const headers = { accept: "application/x-ndjson" };
    const all = await server.request({ url: "/v1/kv?prefix=k/", headers });
    assert.equal(all.headers["content-type"], "application/x-ndjson");
    const lines = all.payload.trimEnd().split("\n");
    assert.equal(lines.length, names.length);
    assert.equal(JSON.parse(lines[299] ?? "").key, "k/299");
    const some = await server.request({ url: "/v1/kv?prefix=k/&limit=5&keys%5Fonly", headers });
    assert.equal(some.payload.trimEnd().split("\n").length, 5);
    assert.ok(!some.payload.includes('"value"'));
  });

  test("if a stream of lines fails, its last line has the error", async () => {
    const small = await startServer({ pageItemsDefault: 1, pageItemsMax: 1 });
    for (const name of names) {
      await small.request({ method: "PUT", url: `/v1/kv/${name}`, payload: "" });
    }
    let calls = 0;
    small.service.intercept = () => {
      calls += 1;
      if (calls > 20) {
        throw new Error("lost");
      }
    };
    const headers = { accept: "application/x-ndjson" };
    const response = await small.request({ url: "/v1/kv", headers });
    const lines = response.payload.trimEnd().split("\n");
    assert.equal(response.statusCode, 200);
    assert.ok(lines.length > 1);
    assert.ok(lines.length < names.length);
    assert.equal(JSON.parse(lines.at(-1) ?? "").error.code, "internal");
    await small.close();
  });

  test("keys that are not UTF-8 are listed by key64", async () => {
    const key64 = Buffer.from([0xff, 0x00, 0x01]).toString("base64url");
    await server.request({
      method: "PUT",
      url: `/v1/kv?key64=${key64}`,
      payload: Buffer.from([0x80]),
    });
    const { items } = await page("/v1/kv?prefix=%FF");
    assert.deepEqual(
      items.map(({ value }) => value),
      ["gA=="],
    );
    assert.ok(JSON.stringify(items).includes(`"key64":"${key64}"`));
    const folded = await page("/v1/kv?prefix=%FF&delimiter=%00&keys_only");
    assert.equal(folded.prefixes?.length, 1);
  });

  for (const [form, headers] of Object.entries({
    "a page": {},
    "a stream": { accept: "application/x-ndjson" },
    "a reverse page": {},
    "a count": {},
  })) {
    for (const moves of [1, Infinity]) {
      test(`${form} has a key once while it moves ${moves > 1 ? "all the time" : "once"}`, async (context) => {
        const own = await startServer();
        context.after(() => own.close());
        const { service, keyspace } = own;
        const keyIn = (shard: number) =>
          names.find((name) => service.shardOf(Buffer.from(name)) === shard) ?? assert.fail();
        const shards = service.shards();
        let [from, to] = [keyIn(shards.at(-1) ?? 0), keyIn(1)];
        await keyspace.execute(make.put(from, "x"), own.call());
        let queries = 0;
        let left = moves;
        // The last shard of each round answers after the key has left it for the first, or back.
        service.intercept = async (_, operation) => {
          const isChunk = operation.type === "scan" && operation.bytesMax > 0;
          if (isChunk && ++queries % shards.length === 0 && left-- > 0) {
            await nextTurn();
            [from, to] = [to, from];
            await keyspace.execute(make.delete(to), own.call());
            await keyspace.execute(make.put(from, "x"), own.call());
          }
        };
        const mode = form === "a count" ? "&count=1" : form.includes("reverse") ? "&reverse=1" : "";
        const { payload } = await own.request({ url: `/v1/kv?prefix=k/${mode}`, headers });
        const count = /"count":(\d+)/.exec(payload)?.[1] ?? payload.split('"key":').length - 1;
        assert.equal(Number(count), 1, payload);
      });
    }
  }

  test("a page writes nothing while only keys outside of it change", async (context) => {
    context.after(() => (server.service.intercept = () => {}));
    const sent: string[] = [];
    const other = names.at(-1) ?? "";
    server.service.intercept = async (_, { type }) => {
      sent.push(type);
      if (type === "scan") {
        await server.keyspace.execute(make.put(other, `v:${other}`), server.call());
      }
    };
    assert.equal((await page("/v1/kv?prefix=k/&limit=5")).items.length, 5);
    assert.deepEqual(new Set(sent), new Set(["scan", "put"]));
    assert.equal(sent.length, 2 * server.service.shards().length);
  });

  test("the merge skips to a key that no shard has read yet", async () => {
    const gatekeeper = new Gatekeeper({
      ...server.parts,
      rightsMonitor: server.keyspace.rightsMonitor,
    });
    const scan = new MergedScan(gatekeeper, server.call(), {
      prefix: Buffer.from("k/"),
      start: Buffer.from("k/"),
      end: Buffer.from("k0"),
      keysOnly: true,
      limit: 1,
      bytesMax: 1,
      consistency: { type: "linearizable" },
    });
    const next = async () =>
      (await scan.fill()) ? Buffer.from(scan.peek()?.key ?? []).toString() : null;
    assert.equal(await next(), "k/000");
    scan.skipTo(Buffer.from("k/250"));
    assert.equal(await next(), "k/250");
    scan.skipTo(Buffer.from("k/zzz"));
    assert.equal(await next(), null);
  });
});
