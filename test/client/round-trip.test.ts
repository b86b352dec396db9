import assert from "node:assert/strict";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import * as fc from "fast-check";
import { Flotilla } from "../../client/index.ts";
import { startServer } from "../server/support.ts";
import { fuzzParameters } from "../support/seed.ts";
import { listen } from "../support/sockets.ts";

type Parsed = ReturnType<typeof JSON.parse>;

const [id, twin] = ["1234567890123456789", "1234567890123456790"];
const long = "0.12345678901234567890123";
const visit = (old: Parsed) => ({ ...old, visits: old.visits + 1 });
const visitInPlace = (old: Parsed) => Object.assign(old, { visits: old.visits + 1 });

test("JSON that is read and stored again", async (context) => {
  let stored: string | Buffer = "";
  let written: { value?: string; content_type?: unknown; ttl?: unknown } = {};
  // A node with one value, which notes the writes instead of applying them.
  const answer = async (request: IncomingMessage, response: ServerResponse) => {
    const { pathname, searchParams } = new URL(request.url ?? "", "http://node");
    const result = { revision: "2", version: "2", create_revision: "1", created: false };
    if (request.method === "GET") {
      response.writeHead(pathname.startsWith("/v1/kv") ? 200 : 404, {
        "content-type": "application/ld+json",
        "flotilla-revision": "1",
        "flotilla-create-revision": "1",
        "flotilla-version": "1",
        "flotilla-expires-in-ms": "60000",
      });
      response.end(stored);
      return;
    }
    if (request.method === "PUT") {
      const [value, ttl] = [String(await buffer(request)), searchParams.get("ttl")];
      written = { value, content_type: request.headers["content-type"], ttl };
    } else {
      written = JSON.parse(String(await buffer(request))).success[0] ?? {};
    }
    response.writeHead(200, { "content-type": "application/json" });
    response.end(
      JSON.stringify({ ...result, succeeded: true, results: written.value ? [result] : [] }),
    );
  };
  const node = createServer((request, response) => void answer(request, response));
  await using client = new Flotilla({ endpoints: await listen(context, node) });
  const updated = async (text: string | Buffer, change: (old: Parsed) => unknown) => {
    [stored, written] = [text, {}];
    await client.updateJson("k", change);
    return written.value;
  };

  await context.test("keeps all that an update does not change", async () => {
    const numbers = [id, long, "-0", "-0.0", "1e400", "-1e400", "1e-400", "1.0", "19.90", "1E3"];
    const others = ['"\\ud800\\u00e4\\/"', '{"__proto__":{"a":1}}', '{"a":1,"b":2,"a":3}'];
    const twins = [`[${id},${twin}]`, `[{"id":${id}},{"id":${twin}}]`, '{"b":1,"10":2,"9":3}'];
    const texts = [...numbers, ...others, ...twins].map((each) => `{"x":${each},"visits":1}`);
    texts.push(`\ufeff{\r\n\t"x": [\r\n\t\t${id}\r\n\t],\r\n\t"y": {},\r\n\t"visits":1\r\n}\r\n`);
    for (const text of texts) {
      const wanted = text.replace('"visits":1', text.includes("\t") ? '"visits": 2' : '"visits":2');
      for (const change of [visit, visitInPlace, (old: Parsed) => visit(structuredClone(old))]) {
        assert.equal(await updated(text, change), wanted);
        await client.update("k", (entry) => change(entry?.json()), { ttl: "keep" });
        assert.equal(written.value, wanted);
      }
      assert.equal(await updated(text, (old) => old), text);
    }
  });

  await context.test("keeps the digits of numbers that move, and only of those", async () => {
    const records = `[{"id":${id},"n":1},{"id":${twin},"n":2}]`;
    const cases: [string, (old: Parsed) => unknown, string][] = [
      [`{"a":${id}}`, ({ a }) => ({ b: [a, a] }), `{"b":[${id},${id}]}`],
      [`[1,${long},1e400]`, (old) => old.slice(1), `[${long},1e400]`],
      [`[${id},${twin}]`, (old) => [...old, 1], `[${id},${twin},1]`],
      [records, (old) => old.slice(1), `[{"id":${twin},"n":2}]`],
      [records, ([a, b]) => [{ ...b, n: 3 }, a], `[{"id":${twin},"n":3},{"id":${id},"n":1}]`],
      [`{"a":${id}}`, () => ({ a: 5 }), '{"a":5}'],
      [
        '{"a":1e-400,"b":1.0}',
        (old) => ({ ...old, c: 0, d: 1 }),
        '{"a":1e-400,"b":1.0,"c":0,"d":1}',
      ],
      ['{"a":1,"a":2,"b":1,"b":2}', () => ({ a: 3 }), '{"a":3}'],
    ];
    for (const [text, change, wanted] of cases) {
      assert.equal(await updated(text, change), wanted);
    }
  });

  await context.test("is refused if it cannot be kept", async () => {
    const copies = (old: object[]) => old.map((each) => ({ ...each })).reverse();
    const latin = Buffer.from('{"name":"Köln","visits":1}', "latin1");
    const cases: [string | Buffer, (old: Parsed) => unknown, RegExp][] = [
      [`[${id},${twin}]`, (old) => old.slice(1), /TypeError: .* cannot tell/],
      [`[{"id":${id},"n":1},{"id":${twin},"n":2}]`, copies, /TypeError: .* cannot tell/],
      ['{"a":1.0}', () => ({ a: Infinity }), /TypeError: Infinity .*cannot be stored/],
      ['{"a":1.0}', () => ({ a: NaN }), /TypeError: NaN/],
      ['{"a":NaN,"visits":1}', visit, /SyntaxError/],
      [latin, visit, /SyntaxError/],
    ];
    for (const [text, change, message] of cases) {
      await assert.rejects(updated(text, change), message);
      assert.equal(written.value, undefined);
    }
    await assert.rejects(client.getJson("k"), SyntaxError);
    assert.equal(await updated('"\ufffd"', (old) => `${old}!`), '"\ufffd!"');
  });

  await context.test("keeps the content type and the time to live in an update", async () => {
    await updated('{"visits":1}', visit);
    assert.deepEqual([written.content_type, written.ttl], ["application/ld+json", "keep"]);
    await client.update("k", (entry) => visit(entry?.json()), { ttl: "keep" });
    assert.deepEqual([written.content_type, written.ttl], ["application/ld+json", "keep"]);
    await client.update("k", () => "text", { contentType: "a/b", ttl: "1h" });
    assert.deepEqual([written.content_type, written.ttl], ["a/b", "1h"]);
  });

  await context.test("keeps its time to live in update, and gets the type of a put", async () => {
    await client.update("k", () => "paid");
    assert.deepEqual([written.content_type, written.ttl], ["text/plain; charset=utf-8", "keep"]);
    await client.update("k", () => "paid", { ttl: "none" });
    assert.equal(written.ttl, "none");
  });

  await context.test("stays a counter when update makes it zero", async () => {
    stored = "-5";
    await client.update("k", (entry) => Number(entry?.text()) * 0);
    assert.equal(written.value, "0");
  });

  await context.test("may have a float in two spellings, and any depth", async () => {
    const floats = await updated("[1,0.10000000000000001,0.1]", (old) => old.slice(1));
    assert.deepEqual(JSON.parse(floats ?? ""), [0.1, 0.1]);
    stored = `${"[".repeat(20_000)}${id}${"]".repeat(20_000)}`;
    await client.update("k", (entry) => [entry?.json<unknown[]>().length]);
    assert.equal(written.value, "[1]");
  });

  await context.test("keeps its digits from getJson to a put, and the sign of zero", async () => {
    stored = `{"id":${id},"far":1e400,"visits":1}`;
    for (const put of ["put", "putJson"] as const) {
      await client[put]("k", { old: visitInPlace(await client.getJson("k")) });
      assert.equal(written.value, `{"old":{"id":${id},"far":1e400,"visits":2}}`);
    }
    await client.putJson("k", [-0]);
    assert.equal(written.value, "[-0]");
  });

  await context.test("means what the function has returned", async () => {
    const value = fc.jsonValue({ maxDepth: 3 });
    const property = fc.property(value, value, async (before, after) => {
      const text = await updated(JSON.stringify(before, null, 1), () => after);
      assert.equal(JSON.stringify(JSON.parse(text ?? "")), JSON.stringify(after));
    });
    await fc.assert(property, fuzzParameters(50));
  });
});

test("an update that keeps the time to live also creates a missing key", async (context) => {
  const server = await startServer();
  const client = new Flotilla({ endpoints: (await server.listen()).url });
  context.after(() => client.close().then(() => server.close()));
  await client.update("k", () => "first", { ttl: "keep" });
  const entry = await client.get("k");
  assert.deepEqual([entry?.text(), entry?.expiresInMs], ["first", null]);
});
