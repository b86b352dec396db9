import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { ServiceError } from "../../server/base/api/errors.ts";
import { writeCursor } from "../../server/protocols/http/forms/cursor.ts";
import { parseSession } from "../../server/protocols/http/forms/session-token.ts";
import { momentOf } from "../../server/data/keyspace/moments.ts";
import { make } from "../support/shard-harness.ts";
import { startServer, type TestServer } from "./support.ts";

type Result = Readonly<Record<string, unknown>> & {
  readonly record?: Readonly<Record<string, unknown>>;
};

describe("several keys in one request", () => {
  let server: TestServer;
  before(async () => (server = await startServer()));
  after(() => server.close());

  async function post(url: string, body: object, headers: Record<string, string> = {}) {
    return server.request({
      method: "POST",
      url,
      headers: { "content-type": "application/json", ...headers },
      payload: JSON.stringify(body),
    });
  }
  const batch = async (operations: readonly object[], headers = {}): Promise<readonly Result[]> =>
    (await post("/v1/batch", { operations }, headers)).json<{ results: readonly Result[] }>()
      .results;

  test("every answer about keys has the session of all its shards", async () => {
    const keys = ["s/1", "s/2", "s/3", "s/4", "s/5"];
    const puts = keys.map((key) => ({ op: "put", key, value: "1" }));
    const gets = keys.map((key) => ({ op: "get", key }));
    const send = (method: "GET" | "PUT" | "POST" | "DELETE", url: string, headers = {}) =>
      server.request({ method, url, headers });
    const calls = [
      [keys, () => post("/v1/batch", { operations: puts })],
      [keys, () => post("/v1/batch", { operations: gets })],
      [keys, () => send("GET", "/v1/kv?prefix=s/")],
      [keys, () => send("GET", "/v1/kv?prefix=s/", { accept: "application/x-ndjson" })],
      [["s/1"], () => send("PUT", "/v1/kv/s/1", { "if-none-match": "*" })],
      [["s/1"], () => send("GET", "/v1/kv/s/1", { "if-match": '"999999"' })],
      [["t/1"], () => send("PUT", "/v1/kv/t/1").then(() => send("POST", "/v1/queues/t/"))],
      [["s/2"], () => post("/v1/locks/s/2", { owner: "a", ttl: "1m" })],
      [keys, () => send("DELETE", "/v1/kv?prefix=s/")],
    ] as const;
    for (const [shown, call] of calls) {
      const seen = parseSession(String((await call()).headers["flotilla-session"]));
      for (const key of shown) {
        const now = parseSession(
          String((await send("GET", `/v1/kv/${key}`)).headers["flotilla-session"]),
        );
        const shard = server.service.shardOf(Buffer.from(key));
        assert.equal(seen.get(shard), now.get(shard), String(call));
      }
    }
  });

  test("the cursor of a snapshot has expired in another cluster", async () => {
    const list = async (tag: string) => {
      const cursor = writeCursor(Buffer.from("a"), momentOf(0, 0), tag);
      const answer = await server.request({ url: `/v1/kv?consistency=snapshot&cursor=${cursor}` });
      return answer.statusCode;
    };
    assert.equal(await list("0123456789ab"), 410);
    assert.deepEqual([await list("c1a5c1a5c1a5"), await list("")], [200, 200]);
  });

  test("each operation of a batch has a result of its own, in their order", async () => {
    const results = await batch([
      { op: "put", key: "a", value: "1" },
      {
        op: "put",
        key: "b",
        value: "AP8=",
        encoding: "base64",
        content_type: "image/png",
        ttl: "1m",
      },
      { op: "delete", key: "none", previous: true },
      { op: "get", key: "missing" },
      { op: "put", key: "c", value: "x", if_match: "7" },
    ]);
    assert.deepEqual(
      results.map(({ status, key }) => [status, key]),
      [
        [201, "a"],
        [201, "b"],
        [200, "none"],
        [404, "missing"],
        [412, "c"],
      ],
    );
    assert.equal(results[2]?.["previous"], null);
    assert.equal(results[4]?.["code"], "precondition_failed");
    const read = await batch([
      { op: "get", key: "b" },
      { op: "get", key64: "YQ" },
    ]);
    const [image, text] = read.map(({ record }) => record);
    const { revision, expires_in_ms, ...rest } = image ?? {};
    assert.deepEqual(rest, {
      value: "AP8=",
      encoding: "base64",
      content_type: "image/png",
      create_revision: revision,
      version: "1",
      ttl_ms: 60_000,
    });
    assert.equal(expires_in_ms, 60_000);
    assert.deepEqual([text?.["value"], text?.["encoding"]], ["1", "utf8"]);
  });

  test("a batch with an Idempotency-Key applies each of its writes once", async () => {
    const headers = { "idempotency-key": "b-1" };
    const operations = [
      { op: "put", key: "i1", value: "x" },
      { op: "put", key: "i2", value: "x" },
    ];
    const first = await batch(operations, headers);
    assert.deepEqual(await batch(operations, headers), first);
    const other = await batch([{ op: "put", key: "i1", value: "y" }], headers);
    assert.equal(other[0]?.["code"], "idempotency_mismatch");
  });

  test("an operation that fails does not affect the others", async () => {
    const failing = server.service.shardOf(Buffer.from("a"));
    const query = server.service.queryShard.bind(server.service);
    server.service.queryShard = (shard, ...rest) =>
      shard === failing ? Promise.reject(new Error("lost")) : query(shard, ...rest);
    const results = await batch("abcdefgh".split("").map((key) => ({ op: "get", key })));
    server.service.queryShard = query;
    assert.equal(results[0]?.["status"], 500);
    assert.ok(results.some(({ status }) => status === 200 || status === 404));
  });

  test("a batch that is refused as a whole has written nothing", async () => {
    const operations = [
      { op: "put", key: "whole", value: "1" },
      { op: "get", key: "whole" },
    ];
    const session = { "flotilla-session": "!" };
    const malformed = await post("/v1/batch?consistency=session", { operations }, session);
    assert.equal(malformed.statusCode, 400);
    const shardOf = server.service.shardOf.bind(server.service);
    server.service.shardOf = () => {
      throw new ServiceError("starting", "there is no map yet");
    };
    const refused = await post("/v1/batch", { operations });
    server.service.shardOf = shardOf;
    assert.equal(refused.statusCode, 503);
    assert.equal(refused.json<Result>()["applied"], "no");
    assert.equal((await server.request({ url: "/v1/kv/whole" })).statusCode, 404);
  });

  /** Returns 128 puts to one shard. */
  const fullBatch = (place: number) =>
    Array.from({ length: 128 }, (_, at) => ({ op: "put", key: `{${place}}${at}`, value: "" }));

  test("the writes of one client's batches wait when 1,024 of them are under way", async () => {
    let begun = 0;
    const end = Promise.withResolvers<void>();
    server.service.intercept = (_context, command) => {
      begun += command.type === "batch" ? command.writes.length : 1;
      return end.promise;
    };
    const batches = Array.from({ length: 9 }, (_, place) => batch(fullBatch(place)));
    while (begun < 1024) {
      await new Promise(setImmediate);
    }
    for (let looks = 0; looks < 10; looks++) {
      await new Promise(setImmediate);
    }
    assert.equal(begun, 1024);
    end.resolve();
    const results = (await Promise.all(batches)).flat();
    assert.deepEqual(new Set(results.map(({ status }) => status)), new Set([201]));
    assert.equal(begun, 9 * 128);
    server.service.intercept = () => {};
  });

  test("a write of a batch that has waited beyond its deadline is not executed", async () => {
    let begun = 0;
    const end = Promise.withResolvers<void>();
    server.service.intercept = () => {
      begun += 1;
      return end.promise;
    };
    const run = (count: number, call = server.call()) => {
      const operations = Array.from({ length: count }, () => make.delete("late"));
      const consistency = { type: "linearizable" } as const;
      return server.keyspace.batch(
        { operations, consistency, fence: null, idempotency: null },
        call,
      );
    };
    const earlier = Array.from({ length: 8 }, () => run(128));
    while (begun < 8) {
      await new Promise(setImmediate);
    }
    const call = server.call();
    call.timeoutMs = 10;
    const late = run(2, call);
    while (!call.isOverdue) {
      await new Promise(setImmediate);
    }
    end.resolve();
    await Promise.all(earlier);
    const { results } = await late;
    server.service.intercept = () => {};
    assert.deepEqual(
      results.map((each) => each.type === "failed" && each.error.code),
      ["client_limit", "client_limit"],
    );
    assert.equal(begun, 8);
  });

  test("batches and transactions wait for a node that has just been started", async (context) => {
    const known = Promise.withResolvers<void>();
    const starting = await startServer({}, { known: known.promise });
    context.after(() => starting.close());
    const put = { op: "put", key: "late", value: "1" };
    const bodies = {
      batch: { operations: [put, { op: "get", key: "a" }] },
      txn: { success: [put] },
    };
    const answers = Object.entries(bodies).map(([route, payload]) =>
      starting.request({ method: "POST", url: `/v1/${route}`, payload }),
    );
    // Give the requests time to reach the keyspace.
    for (let count = 0; count < 100; count += 1) {
      await new Promise(setImmediate);
    }
    assert.equal(starting.keyspace.callLimits.load.requests, 2);
    known.resolve();
    for (const answer of answers) {
      assert.equal((await answer).statusCode, 200);
    }
  });

  test("a value too large for a key is too large for a batch", async () => {
    const value = "x".repeat(1024 * 1024 + 1);
    const response = await post("/v1/batch", { operations: [{ op: "put", key: "a", value }] });
    assert.equal(response.statusCode, 413);
    assert.equal(response.json<Result>()["code"], "value_too_large");
  });

  const txn = async (body: object, headers = {}) =>
    (await post("/v1/txn", body, headers)).json<Result & { results: readonly Result[] }>();

  test("a transaction runs the branch that its compares choose, with one revision", async () => {
    const body = {
      compare: [{ key: "{t}lock", target: "exists", value: false }],
      success: [
        { op: "put", key: "{t}lock", value: "me" },
        { op: "put", key: "{t}count", value: "1" },
        { op: "get", key: "{t}lock" },
      ],
      failure: [{ op: "get", key: "{t}lock" }],
    };
    const first = await txn(body);
    assert.equal(first["succeeded"], true);
    assert.deepEqual(
      first.results.map(({ op }) => op),
      ["put", "put", "get"],
    );
    assert.equal(first.results[2]?.record?.["revision"], first["revision"]);
    const second = await txn(body);
    assert.equal(second["succeeded"], false);
    assert.equal(second.results.length, 1);
  });

  test("compares accept values, versions and revisions", async () => {
    const { revision } = (
      await server.request({ method: "PUT", url: "/v1/kv/%7Bu%7Dk", payload: "b" })
    ).json<{ revision: string }>();
    const holds = async (compare: object): Promise<unknown> =>
      (await txn({ compare: [{ key: "{u}k", ...compare }], success: [] }))["succeeded"];
    assert.equal(await holds({ target: "value", value: "b" }), true);
    assert.equal(await holds({ target: "value", op: ">", value: "a" }), true);
    assert.equal(await holds({ target: "value", value: "Yg==", encoding: "base64" }), true);
    assert.equal(await holds({ target: "version", value: "1" }), true);
    assert.equal(await holds({ target: "version", op: "<", value: "1" }), false);
    assert.equal(await holds({ target: "revision", value: revision }), true);
    assert.equal(await holds({ target: "create_revision", op: "!=", value: revision }), false);
    assert.equal(await holds({ target: "exists" }), true);
  });

  test("a transaction compares numbers, increments and appends", async () => {
    const sell = {
      compare: [{ key: "{n}stock", target: "number", op: ">", value: "0" }],
      success: [
        { op: "increment", key: "{n}stock", by: "-1" },
        { op: "increment", key: "{n}sold" },
        { op: "append", key: "{n}log", value: "sold;" },
      ],
    };
    assert.equal((await txn(sell))["succeeded"], false);
    await server.request({ method: "PUT", url: "/v1/kv/%7Bn%7Dstock", payload: "10" });
    const { succeeded, results } = await txn(sell);
    assert.equal(succeeded, true);
    assert.deepEqual(
      results.map(({ op, value, value_bytes, created }) => [op, value ?? value_bytes, created]),
      [
        ["increment", "9", false],
        ["increment", "1", true],
        ["append", 5, true],
      ],
    );
    const wrong = await txn({ success: [{ op: "increment", key: "{n}log" }] });
    assert.equal(wrong["code"], "not_a_number");
    const malformed = await txn({ success: [{ op: "increment", key: "{n}sold", by: "1.5" }] });
    assert.equal(malformed["code"], "bad_request");
  });

  test("a batch increments and appends", async () => {
    const operations = [
      { op: "increment", key: "hits", by: "41", ttl: "1m" },
      { op: "append", key: "lines", value: "a\n" },
      { op: "increment", key: "c", if_match: "*" },
    ];
    const [hits, lines, missing] = await batch(operations);
    assert.deepEqual([hits?.["status"], hits?.["value"]], [201, "41"]);
    assert.deepEqual([lines?.["status"], lines?.["value_bytes"]], [201, 2]);
    assert.equal(missing?.["code"], "precondition_failed");
    const [again] = await batch([{ op: "increment", key: "hits" }]);
    assert.deepEqual([again?.["status"], again?.["value"]], [200, "42"]);
  });

  test("a failed precondition in the branch that runs fails the whole transaction", async () => {
    const response = await post("/v1/txn", {
      success: [
        { op: "put", key: "{v}a", value: "1" },
        { op: "put", key: "{v}b", value: "1", if_match: "*" },
      ],
    });
    assert.equal(response.statusCode, 412);
    assert.equal((await server.request({ url: "/v1/kv/%7Bv%7Da" })).statusCode, 404);
  });

  test("without a coordinator, keys on several shards are refused with the shards", async () => {
    const keys = Array.from({ length: 20 }, (_, at) => `k${at}`);
    const response = await post("/v1/txn", { success: keys.map((key) => ({ op: "get", key })) });
    assert.equal(response.statusCode, 422);
    const { code, shards } = response.json<{ code: string; shards: number[] }>();
    assert.equal(code, "cross_shard");
    const real = new Set(keys.map((key) => server.service.shardOf(Buffer.from(key))));
    assert.deepEqual(
      shards,
      [...real].sort((a, b) => a - b),
    );
  });

  test("a transaction with an Idempotency-Key runs once", async () => {
    const headers = { "idempotency-key": "t-1" };
    const body = { success: [{ op: "put", key: "{w}a", value: "1" }] };
    const first = await post("/v1/txn", body, headers);
    const again = await post("/v1/txn", body, headers);
    assert.equal(first.payload, again.payload);
    assert.equal(again.headers["flotilla-replayed"], "true");
  });
});
