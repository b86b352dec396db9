import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test } from "node:test";
import { Flotilla, OutcomeUnknownError } from "../../../client/index.ts";
import { startCluster } from "../../support/cluster.ts";
import { firstWrite, startLossyProxy } from "./shell.ts";

test("The client", async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1 })).urls;
  const connect = (endpoints: string) => {
    const connected = new Flotilla({ endpoints });
    context.after(() => connected.close());
    return connected;
  };
  const client = connect(url);
  const key = "{x}kept";
  const put = { op: "put", key, value: "lost" } as const;
  await client.put(key, "kept");

  await context.test("refuses what it would ignore, by name", async () => {
    const txn = (transaction: object) => () => client.txn({ success: [put], ...transaction });
    const calls: [RegExp, () => unknown][] = [
      [/"compares"/, txn({ compares: [{ key, exists: false }] })],
      [/"op"/, txn({ compare: [{ key, op: "!=", value: "kept" }] })],
      [/"target"/, txn({ compare: [{ key, target: "exists", value: false }] })],
      [/exactly one/, txn({ compare: [{ key, value: "kept", revision: "1" }] })],
      [/exactly one/, txn({ compare: [{ key }] })],
      [/"if_none_match"/, txn({ success: [{ ...put, if_none_match: "*" }] })],
      [/"set"/, txn({ success: [{ ...put, op: "set" }] })],
      [/"ifRevision"/, () => client.batch([{ ...put, op: "append", ifRevision: "1" }])],
      [/"ifRevision"/, () => client.put(key, "lost", { ifRevision: "1" } as never)],
      [/plain object/, () => client.put(key, "lost", "30s" as never)],
      [/"revision"/, () => client.delete(key, { revision: "1" } as never)],
      [/undefined/, () => client.cas(key, undefined as never, "lost")],
      [/plain object/, () => client.increment("n", 5 as never)],
      [/"by"/, () => client.increment("n", { by: 2 ** 60 })],
      [/"dryRun"/, () => client.deletePrefix("{x}", { dryRun: true } as never)],
      [/plain object/, () => client.list("a/" as never).next()],
      [/"prefx"/, () => client.watch({ prefx: "a/" } as never)],
      [/"ttl"/, () => client.batch([put], { ttl: "1s" } as never)],
      [/"token"/, () => client.put(key, "lost", { token: "7" } as never)],
      [/"value"/, () => client.increment("n", { value: 5 } as never)],
      [/"key"/, () => client.list({ key } as never).next()],
      [/prefix/, () => client.enqueue(undefined as never, "job")],
      [/surrogate/, () => client.batch([{ ...put, key: "\ud800" }])],
      [/"tokn"/, () => new Flotilla({ endpoints: url, tokn: "t" } as never)],
    ];
    for (const [message, call] of calls) {
      await assert.rejects(async () => call(), { name: "TypeError", message });
    }
    assert.equal((await client.get(key))?.text(), "kept");
  });

  await context.test("names the key of a write with which a job cannot finish", async () => {
    await client.enqueue("{j}/", "");
    await using job = await client.take("{j}/");
    const writes = [{ ...put, key: "{j}done", value: "x".repeat(1_100_000) }];
    await assert.rejects(job.finish(writes), { code: "value_too_large", message: /"\{j\}done"/ });
    await job.finish();
  });

  await context.test("accepts null and undefined for an option that is not set", async () => {
    await client.put("{s}a", "1", { idempotencyKey: null as never });
    const compare = [{ key: "{s}a", value: undefined, exists: true }];
    assert.equal((await client.txn({ compare, success: [] })).succeeded, true);
  });

  await context.test("refuses values that JSON would change", async () => {
    const values = [
      ...[new Map([[1, 2]]), new Set([1]), NaN, Infinity, new Date(NaN), /a/, new Error("a")],
      ...[Promise.resolve(1), new Blob(["a"]), Readable.from(["a"]), [undefined]],
    ].flatMap((value) => [value, { nested: value }]);
    for (const value of [...values, undefined as never, "\ud800", { a: new Uint8Array(1) }]) {
      if (!(value instanceof Blob || value instanceof Readable)) {
        await assert.rejects(client.put(key, value), TypeError);
      }
      await assert.rejects(client.txn({ success: [{ ...put, value }] }), TypeError);
    }
    await client.put("json", { at: new Date(0), none: undefined, list: [null, {}] });
    const stored = (await client.get("json"))?.text();
    assert.equal(stored, '{"at":"1970-01-01T00:00:00.000Z","list":[null,{}]}');
  });

  await context.test("stores buffers as their bytes, and keeps U+FEFF", async () => {
    const { buffer } = Uint8Array.of(255, 1, 2, 3);
    const cases = [
      [buffer, [255, 1, 2, 3]],
      [new DataView(buffer, 1, 2), [1, 2]],
      [new Uint16Array(buffer, 2), [2, 3]],
      ["\ufeffa", [0xef, 0xbb, 0xbf, 97]],
    ] as const;
    for (const [value, bytes] of cases) {
      await client.put("one", value);
      await client.batch([{ op: "put", key: "\ufeffmany", value }]);
      assert.deepEqual([...((await client.get("one"))?.value ?? [])], bytes);
      assert.deepEqual([...((await client.get("\ufeffmany"))?.value ?? [])], bytes);
    }
    const entry = await client.get("\ufeffmany");
    assert.deepEqual([entry?.key, entry?.text()], ["\ufeffmany", "\ufeffa"]);
  });

  await context.test("applies `previous` to cas, and `fence` to deletePrefix", async () => {
    const { revision } = await client.put("{f}a", "old");
    const result = await client.cas("{f}a", revision, "new", { previous: true });
    assert.equal(result.swapped && result.previous?.text(), "old");
    const lock = await client.lock("{f}lock");
    await lock.release();
    await assert.rejects(client.deletePrefix("{f}", { fence: lock }), { code: "lock_lost" });
  });

  await context.test("counts deleted keys although an answer was lost", async () => {
    await client.batch([...Array(120).keys()].map((at) => ({ ...put, key: `many/${at}` })));
    const lossy = connect(await startLossyProxy(context, url, firstWrite()));
    assert.equal(await lossy.deletePrefix("many/"), 120);
    assert.equal((await client.list({ prefix: "many/" }).next()).done, true);
  });

  await context.test("does not report a large value as missing after a lost answer", async () => {
    const get = { op: "get", key: "{x}large" } as const;
    await client.put(get.key, "x".repeat(100_000));
    const lossy = connect(await startLossyProxy(context, url, firstWrite()));
    const { results } = await lossy.txn({ success: [get, { ...put, key: "{x}other" }] });
    assert.equal(results[0]?.value.length, 100_000);
    const again = connect(await startLossyProxy(context, url, firstWrite()));
    const taking = again.txn({ success: [get, { op: "delete", key: get.key }] });
    await assert.rejects(taking, { code: "answer_lost" });
  });

  await context.test("adds one job if enqueue is repeated with the key of its error", async () => {
    let isLosing = true;
    const lossy = connect(await startLossyProxy(context, url, () => isLosing));
    const error = await lossy.enqueue("{q}", "job", { timeout: "1s" }).catch((each) => each);
    assert.ok(error instanceof OutcomeUnknownError);
    isLosing = false;
    await lossy.enqueue("{q}", "job", { idempotencyKey: error.idempotencyKey ?? "" });
    assert.equal(await client.deletePrefix("{q}"), 1);
  });
});
