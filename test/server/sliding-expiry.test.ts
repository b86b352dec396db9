import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import type { Config } from "../../server/base/config/config.ts";
import { admissionKindOf } from "../../server/protocols/http/kit/charges.ts";
import { MemoryAccess } from "./memory-access.ts";
import { startServer } from "./support.ts";

const minuteMs = 60_000;
const touchOf = (key: string, more: object = {}) => ({ op: "touch", key, ttl: "1m", ...more });
const readOf = (key: string) => touchOf(key, { record: true });

/** Starts a server whose key `{t}a` has 10 s to live. Its time moves only by `advance`. */
async function start(context: TestContext, changes: Partial<Config> = {}) {
  const access = new MemoryAccess();
  access.administrator("root");
  const server = await startServer(changes, { access: access.control });
  context.after(() => server.close());
  // The first tick raises the feature level of the shards.
  await server.service.advance(0);
  const as =
    (user: string) =>
    async (line: string, payload: object | string = "", given: object = {}) => {
      const [method, path] = line.split(" ");
      const headers = { authorization: `Bearer ${access.tokenOf(user)}`, ...given };
      const url = `/v1/${path}`;
      const answer = await server.request({ method: method as "GET", url, headers, payload });
      return { status: answer.statusCode, ...answer.json() };
    };
  const send = as("root");
  const leftOf = async (key: string) =>
    (await send(`GET kv?prefix=${key}`)).items[0]?.expires_in_ms;
  const { revision } = await send("PUT kv/{t}a?ttl=10s", "hello");
  return { service: server.service, access, as, send, leftOf, revision };
}

test("a touch returns its record, and changes only the time to live", async (context) => {
  const { service, send, leftOf, revision } = await start(context);
  await service.advance(9000);
  const touched = await send("POST kv/{t}a?op=touch&ttl=1m&record=true");
  assert.partialDeepStrictEqual(touched, {
    status: 200,
    revision,
    ttl_ms: minuteMs,
    record: { value: "hello", revision, version: "1", expires_in_ms: minuteMs },
  });
  await service.advance(9000);
  assert.equal(await leftOf("{t}a"), minuteMs - 9000);
  const lasting = await send("POST kv/{t}a?op=touch&ttl=none&record=true");
  assert.deepEqual([lasting.ttl_ms, "expires_in_ms" in lasting.record], [null, false]);
  const plain = await send("POST kv/{t}a?op=touch&ttl=1s&record=false");
  assert.deepEqual(plain, { status: 200, revision, ttl_ms: 1000 });
  await service.advance(1000);
  assert.equal((await send("POST kv/{t}a?op=touch&ttl=1m&record=true")).code, "not_found");
});

test("each touch of a batch has its own result", async (context) => {
  const { send, leftOf, revision } = await start(context);
  await send("PUT kv/b?ttl=10s", "other");
  await send("PUT kv/c?ttl=10s", "changed");
  const stale = touchOf("c", { if_match: revision });
  const operations = [readOf("{t}a"), touchOf("b"), readOf("none"), stale];
  const { results } = await send("POST batch", { operations });
  assert.partialDeepStrictEqual(results, [
    { status: 200, touched: true, revision, ttl_ms: minuteMs, record: { value: "hello" } },
    { status: 200, touched: true },
    { status: 404, code: "not_found" },
    { status: 412 },
  ]);
  assert.equal(results[1].record, undefined);
  assert.deepEqual([await leftOf("b"), await leftOf("c")], [minuteMs, 10_000]);
});

test("a touch of a transaction sees earlier writes, and may miss its key", async (context) => {
  const { send, revision } = await start(context);
  const put = { op: "put", key: "{t}b", value: "new" };
  const success = [readOf("{t}none"), touchOf("{t}a"), { op: "get", key: "{t}a" }];
  const answer = await send("POST txn", { success: [...success, put, readOf("{t}b")] });
  assert.deepEqual(answer.results[0], { op: "touch", key: "{t}none", touched: false });
  assert.partialDeepStrictEqual(answer.results.slice(1), [
    { touched: true, revision, ttl_ms: minuteMs },
    { record: { revision, expires_in_ms: minuteMs } },
    { created: true },
    { revision: answer.revision, record: { value: "new", revision: answer.revision } },
  ]);
});

test("a transaction with a failed condition or fence touches nothing", async (context) => {
  const { send, leftOf } = await start(context);
  const stale = { success: [touchOf("{t}a"), touchOf("{t}none", { if_match: "1" })] };
  assert.equal((await send("POST txn", stale)).status, 412);
  const missingFirst = { success: [touchOf("{t}none"), touchOf("{t}a")] };
  const fenced = await send("POST txn", missingFirst, { "flotilla-fence": "{t}lock=1" });
  assert.equal(fenced.code, "lock_lost");
  assert.equal(await leftOf("{t}a"), 10_000);
});

test("an increment answers with the remaining time, if its key expires", async (context) => {
  const { service, send } = await start(context);
  const operations = [{ op: "increment", key: "n", ttl: "new:1m" }];
  assert.equal((await send("POST kv/n?op=increment&ttl=new:1m")).expires_in_ms, minuteMs);
  await service.advance(3000);
  const answers = [
    await send("POST kv/n?op=increment&ttl=new:1m"),
    (await send("POST batch", { operations })).results[0],
    (await send("POST txn", { success: operations })).results[0],
    (await send("DELETE kv/n?previous=true")).previous,
    await send("POST kv/n?op=increment"),
  ];
  const times = answers.map((each) => each.expires_in_ms);
  assert.deepEqual(times, [57_000, 57_000, 57_000, 57_000, undefined]);
});

test("only the record of a touch needs the permission read", async (context) => {
  const { access, as } = await start(context);
  const statuses = async (record: boolean) => {
    const operations = [touchOf("{t}a", { record })];
    return [
      (await as("ann")(`POST kv/{t}a?op=touch&ttl=1m&record=${record}`)).status,
      (await as("ann")("POST batch", { operations })).results[0].status,
      (await as("ann")("POST txn", { success: operations })).status,
    ];
  };
  for (const [permissions, plain, reading] of [
    [["write"], 200, 403],
    [["read"], 403, 403],
    [["read", "write"], 200, 200],
  ] as const) {
    access.grant("ann", [["{t}", ...permissions]]);
    assert.deepEqual(await statuses(false), [plain, plain, plain]);
    assert.deepEqual(await statuses(true), [reading, reading, reading]);
  }
});

test("a touch with its record may not use the room that renewals have", () => {
  const kindOf = (query: string) =>
    admissionKindOf({ method: "POST", url: `/v1/kv/a?op=touch&ttl=1m${query}` }, "/v1/kv/*");
  assert.deepEqual(["", "&record=false"].map(kindOf), ["keeping", "keeping"]);
  assert.deepEqual(["&record", "&%72ecord=true"].map(kindOf), ["short", "short"]);
});

test("a wrong touch is refused, and so is the rest of its request", async (context) => {
  const { send, leftOf } = await start(context);
  const ttls = [undefined, "keep", "new:1m", "group:{t}g", "0s", "soon", 1000];
  const mistakes = [...ttls.map((ttl) => ({ ttl })), { record: "yes" }, { value: "v" }];
  for (const mistake of mistakes) {
    const operations = [touchOf("{t}a"), touchOf("{t}a", mistake)];
    const answers = [
      await send("POST batch", { operations }),
      await send("POST txn", { success: operations }),
    ];
    assert.partialDeepStrictEqual(answers, [{ status: 400 }, { status: 400 }]);
  }
  for (const query of ["op=touch&ttl=1m&record=yes", "op=increment&record=true"]) {
    assert.equal((await send(`POST kv/{t}a?${query}`)).status, 400, query);
  }
  assert.equal(await leftOf("{t}a"), 10_000);
});

test("a repeated touch does not start the time again, and omits a long record", async (context) => {
  const { service, send, leftOf } = await start(context);
  await send("PUT kv/{t}long", "x".repeat(40_000));
  for (const key of ["{t}a", "{t}long"]) {
    const once = (name: string) => ({ "idempotency-key": name + key });
    const all = async () => [
      await send(`POST kv/${key}?op=touch&ttl=1m&record=true`, "", once("single")),
      (await send("POST batch", { operations: [readOf(key)] }, once("batch"))).results[0],
      (await send("POST txn", { success: [readOf(key)] }, once("txn"))).results[0],
    ];
    const first = await all();
    await service.advance(1000);
    const omitted = first.map(({ record: _, ...rest }) => ({ ...rest, record_omitted: true }));
    assert.ok(first.every(({ record }) => record.value.length > 0));
    assert.deepEqual(await all(), key === "{t}a" ? first : omitted);
    assert.equal(await leftOf(key), minuteMs - 1000);
  }
});

test("a batch touches a key whose record does not fit into the answer", async (context) => {
  const { send, leftOf } = await start(context, { batchBytesMax: 1024 });
  await send("PUT kv/long", "x".repeat(2000));
  const [result] = (await send("POST batch", { operations: [readOf("long")] })).results;
  assert.deepEqual([result.status, result.record, result.record_omitted], [200, undefined, true]);
  assert.equal(await leftOf("long"), minuteMs);
});

test("the record of a large value has only its size and digest", async (context) => {
  const { send } = await start(context, { valueBytesMax: 1024, largeValueBytesMax: 4096 });
  const { large } = await send("PUT kv/film", "x".repeat(2000));
  assert.equal(large.size_bytes, 2000);
  for (const { record } of [
    await send("POST kv/film?op=touch&ttl=1m&record=true"),
    (await send("POST batch", { operations: [readOf("film")] })).results[0],
    (await send("POST txn", { success: [readOf("film")] })).results[0],
  ]) {
    assert.deepEqual([record.large, record.value], [large, undefined]);
  }
});

test("during an upgrade, only a plain touch outside a transaction works", async (context) => {
  const { service, send, leftOf } = await start(context);
  service.featureLevel = 8;
  const pending = { status: 503, code: "upgrade_pending", applied: "no" };
  const refused = [
    await send("POST kv/{t}a?op=touch&ttl=1m&record=true"),
    (await send("POST batch", { operations: [readOf("{t}a")] })).results[0],
    await send("POST txn", { success: [touchOf("{t}a")] }),
    await send("POST txn", { success: [{ op: "get", key: "{t}a" }], failure: [touchOf("{t}a")] }),
  ];
  assert.partialDeepStrictEqual(refused, [pending, pending, pending, pending]);
  assert.equal(await leftOf("{t}a"), 10_000);
  const { results } = await send("POST batch", { operations: [touchOf("{t}a"), readOf("{t}a")] });
  assert.partialDeepStrictEqual(results, [{ status: 200, touched: true }, pending]);
});
