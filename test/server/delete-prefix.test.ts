import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import type { Command } from "../../storage/commands/commands.ts";
import type { Query } from "../../storage/commands/queries.ts";
import { systemTimers } from "../../server/base/runtime/timers.ts";
import { DeletionLog } from "../../server/data/keyspace/deletion-log.ts";
import { type ErrorCode, ServiceError } from "../../server/base/api/errors.ts";
import { startServer, type TestServer } from "./support.ts";

interface Page {
  readonly deleted_keys: number;
  readonly at_least?: true;
  readonly more: boolean;
  readonly next_cursor?: string;
}

/** Returns the keys of a batch command. Anything else has none. */
function namesOf(operation: Command | Query): string[] {
  return operation.type === "batch"
    ? operation.writes.map((it) => `${Buffer.from(it.command.key)}`)
    : [];
}

describe("DELETE /v1/kv?prefix=", () => {
  let server: TestServer;
  before(async () => (server = await startServer({ pageBytesMax: 64 * 1024 })));
  after(() => server.close());

  const put = (key: string) =>
    server.request({ method: "PUT", url: `/v1/kv/${encodeURIComponent(key)}`, payload: "x" });
  const fill = async (prefix: string, count: number) => {
    for (let from = 0; from < count; from += 100) {
      const keys = Array.from({ length: Math.min(100, count - from) }, (_, at) => from + at);
      const operations = keys.map((at) => ({ op: "put", key: prefix + (1000 + at), value: "x" }));
      await server.request({ method: "POST", url: "/v1/batch", payload: { operations } });
    }
  };
  const remove = (query: string, headers: Record<string, string> = {}) =>
    server.request({ method: "DELETE", url: `/v1/kv?${query}`, headers });
  const countOf = async (prefix: string): Promise<number> => {
    const response = await server.request({ url: `/v1/kv?prefix=${prefix}&count=true` });
    return response.json<{ count: number }>().count;
  };

  test("deletes only the keys between its bounds, on every page", async () => {
    for (const headers of [{}, { "idempotency-key": "range" }]) {
      await fill("r/", 30);
      const query = "prefix=r/&start=r/1005&end=r/1020&limit=10";
      const first = (await remove(query, headers)).json<Page>();
      const second = await remove(`${query}&cursor=${first.next_cursor}`, headers);
      assert.deepEqual([first.deleted_keys, second.json()], [10, { deleted_keys: 5, more: false }]);
      assert.deepEqual([await countOf("r/100"), await countOf("r/102")], [5, 10]);
      const below = await remove(`prefix=r/&start=r/1025&cursor=${first.next_cursor}`);
      assert.equal(below.json().code, "bad_cursor");
    }
    const other = await remove("prefix=r/&start=r/1001&end=r/1020&limit=10", {
      "idempotency-key": "range",
    });
    assert.equal(other.json().code, "idempotency_mismatch");
    const wrong = ["start=", "end=", "start=1005", "end=s", "end=r/1&end=r/2"];
    for (const bound of [...wrong, "start=r/2&end=r/1"]) {
      assert.equal((await remove(`prefix=r/&${bound}`)).statusCode, 400, bound);
    }
    assert.equal(await countOf("r/"), 15);
    await remove("prefix=r/&start=r/1025");
    assert.equal((await remove("prefix=r/&end=r/%FF")).json<Page>().deleted_keys, 10);
  });

  test("deletes page by page, counts, and leaves other keys alone", async () => {
    const keys = Array.from({ length: 130 }, (_, at) => `p/${String(at).padStart(3, "0")}`);
    await Promise.all([...keys, "p", "p0", "q/1"].map(put));
    const first = (await remove("prefix=p/&limit=60")).json<Page>();
    assert.deepEqual([first.deleted_keys, first.more], [60, true]);
    // The new key is before the cursor, so only a request without a cursor deletes it.
    await put("p/000");
    const rest = await remove(`prefix=p/&cursor=${first.next_cursor}`);
    assert.deepEqual(rest.json(), { deleted_keys: 70, more: false });
    assert.deepEqual((await remove("prefix=p/")).json(), { deleted_keys: 1, more: false });
    assert.deepEqual((await remove("prefix=p/")).json(), { deleted_keys: 0, more: false });
    assert.equal(await countOf("p"), 2);
    assert.equal(await countOf("q/"), 1);
  });

  test("answers with what was deleted before a failure, and resumes there", async () => {
    await fill("f/", 100);
    const failWith = (code: ErrorCode) => {
      server.service.intercept = (_, operation) => {
        if (operation.type === "batch" && namesOf(operation).includes("f/1060")) {
          throw new ServiceError("key_locked", "a transaction has locked a key");
        }
        if (operation.type === "delete" && `${Buffer.from(operation.key)}` === "f/1060") {
          throw new ServiceError(code, "there is no leader");
        }
      };
    };
    failWith("no_leader");
    const cut = (await remove("prefix=f/")).json<Page>();
    assert.deepEqual([cut.deleted_keys, cut.at_least, cut.more], [99, undefined, true]);
    const stuck = await remove(`prefix=f/&cursor=${cut.next_cursor}`);
    assert.equal(stuck.statusCode, 503);
    await put("f/2000");
    failWith("outcome_unknown");
    const unsure = (await remove(`prefix=f/&cursor=${cut.next_cursor}`)).json<Page>();
    assert.deepEqual(unsure, { ...cut, deleted_keys: 1, at_least: true });
    server.service.intercept = () => {};
    const last = await remove(`prefix=f/&cursor=${cut.next_cursor}`);
    assert.deepEqual(last.json(), { deleted_keys: 1, more: false });
  });

  test("does not answer that nothing was done if the search for further keys fails", async () => {
    await fill("g/".padEnd(1000, "x"), 900);
    let hasDeleted = false;
    server.service.intercept = (_, operation) => {
      hasDeleted ||= operation.type === "batch";
      if (operation.type === "scan" && hasDeleted) {
        throw new ServiceError("no_leader", "there is no leader");
      }
    };
    const cut = (await remove("prefix=g/")).json<Page>();
    server.service.intercept = () => {};
    assert.deepEqual([cut.deleted_keys, cut.more], [900 - (await countOf("g/")), true]);
    const last = await remove(`prefix=g/&cursor=${cut.next_cursor}`);
    assert.deepEqual(last.json(), { deleted_keys: 900 - cut.deleted_keys, more: false });
  });

  test("sends a few commands, and smaller ones if a leader finds them too heavy", async () => {
    for (const [headers, heavyFrom, expected] of [
      [{}, Infinity, [128, 128, 44]],
      [{ "idempotency-key": "k" }, Infinity, [128, 128, 44]],
      [{}, 100, [44, ...Array(16).fill(16)]],
      [{}, 2, Array(300).fill(1)],
    ] as const) {
      await fill("{h}/", 300);
      const sizes: number[] = [];
      let running = 0;
      server.service.intercept = async (_, operation) => {
        const size = operation.type === "delete" ? 1 : namesOf(operation).length;
        if (size >= heavyFrom) {
          throw new ServiceError("overloaded", "too heavy");
        }
        sizes.push(...(size > 0 ? [size] : []));
        assert.ok(++running <= 50);
        await setImmediate();
        running -= 1;
      };
      const page = (await remove("prefix=%7Bh%7D/", headers)).json();
      server.service.intercept = () => {};
      assert.deepEqual([page, sizes], [{ deleted_keys: 300, more: false }, expected]);
    }
  });

  test("ends with a cursor when half of its time has passed", async () => {
    await fill("slow/", 120);
    server.service.intercept = async (_, { type }) => {
      if (type === "batch") {
        throw new ServiceError("overloaded", "too heavy");
      }
      await (type === "delete" && setTimeout(1000));
    };
    const cut = (await remove("prefix=slow/&timeout=1900ms")).json<Page>();
    server.service.intercept = () => {};
    assert.deepEqual([cut.deleted_keys, cut.at_least, cut.more], [50, undefined, true]);
    const last = await remove(`prefix=slow/&cursor=${cut.next_cursor}`);
    assert.deepEqual(last.json(), { deleted_keys: 70, more: false });
  });

  test("begins no command after its client has gone", async () => {
    await fill("gone/", 120);
    const leaving = new AbortController();
    const { url } = await server.listen();
    let commands = 0;
    server.service.intercept = async (_, { type }) => {
      if (type === "batch") {
        throw new ServiceError("overloaded", "too heavy");
      }
      commands += Number(type === "delete");
      if (type === "delete") {
        leaving.abort();
        await setTimeout(300);
      }
    };
    const { signal } = leaving;
    await assert.rejects(fetch(`${url}/v1/kv?prefix=gone/`, { method: "DELETE", signal }));
    await setTimeout(800);
    server.service.intercept = () => {};
    assert.ok(commands <= 50, `${commands} commands`);
  });

  test("refuses an empty prefix, conditions, and cursors of other prefixes", async () => {
    await put("stays");
    for (const query of ["", "prefix="]) {
      assert.equal((await remove(query)).statusCode, 400);
    }
    assert.equal((await remove("prefix=st", { "if-match": "*" })).statusCode, 400);
    const foreign = Buffer.from("\u0001zebra").toString("base64url");
    assert.equal((await remove(`prefix=st&cursor=${foreign}`)).json()["code"], "bad_cursor");
    assert.equal(await countOf("stays"), 1);
  });

  test("deletes only while the fence holds", async () => {
    await Promise.all(["{t}d/1", "{t}d/2"].map(put));
    const acquired = await server.request({
      method: "POST",
      url: "/v1/locks/%7Bt%7Dlock",
      headers: { "content-type": "application/json" },
      payload: '{"owner":"a","ttl":"10s"}',
    });
    const { token } = acquired.json<{ token: string }>();
    const fenced = (prefix: string, with_: string) =>
      remove(`prefix=${prefix}`, { "flotilla-fence": `{t}lock=${with_}` });
    assert.equal((await fenced("%7Bt%7Dd/", "1")).json()["code"], "lock_lost");
    assert.equal((await fenced("d/", token)).json()["code"], "cross_shard");
    assert.equal((await fenced("%7Bt%7Dd/", token)).json()["deleted_keys"], 2);
  });
});

test("deletions are added up by user, address and prefix, for at most five seconds", (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const records: unknown[] = [];
  const details: unknown[] = [];
  const record = (it) =>
    records.push(`${it.principal.user} ${it.client} ${it.deletedKeys} ${it.outcome}`);
  const onEvent = ({ detail }) => details.push(detail);
  const log = new DeletionLog({ audit: { record }, onEvent, timers: systemTimers });
  const add = (user: string, client: string, prefix: string, count: number, isExact = true) =>
    log.add(
      { principal: { user }, client },
      { prefix: Buffer.from(prefix), hasMore: true },
      count,
      isExact,
    );
  add("ann", "a", "p", 1, false);
  add("bob", "a", "p", 2);
  add("ann", "b", "p", 3);
  add("ann", "a", "\x9b", 0, false);
  context.mock.timers.tick(4999);
  add("ann", "a", "p", 4);
  assert.deepEqual(records, []);
  context.mock.timers.tick(1);
  assert.deepEqual(records.splice(0), [
    "ann a 5 outcome_unknown",
    "bob a 2 ok",
    "ann b 3 ok",
    "ann a 0 outcome_unknown",
  ]);
  assert.equal(details.at(-1), 'ann has deleted at least 0 keys with the prefix "%C2%9B"');
  add("ann", "a", "p", 6);
  log.flush();
  assert.deepEqual(records, ["ann a 6 ok"]);
});
