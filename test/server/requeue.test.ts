import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { startServer, type TestServer } from "./support.ts";

describe("POST /v1/requeue", () => {
  let server: TestServer;
  beforeEach(async () => (server = await startServer({})));
  afterEach(() => server.close());

  const put = (target: string, payload = "job") =>
    server.request({ method: "PUT", url: `/v1/kv/{q}${target}`, payload });
  const get = async (url: string) => (await server.request({ url })).json();
  const requeue = (payload: object = {}) =>
    server.request({
      method: "POST",
      url: "/v1/requeue",
      payload: { from: "{q}failed/", to: "{q}mail/", ...payload },
    });

  test("moves keys in pages, and overwrites no job", async () => {
    await Promise.all([put("failed/1", "a"), put("failed/2", "b"), put("failed/3", "c")]);
    await put("mail/2", "newer");
    const first = (await requeue({ limit: 2 })).json();
    assert.deepEqual([first.moved, first.more], [2, true]);
    // A job that has failed again is behind the cursor, so that the work ends.
    await put("failed/1", "again");
    const last = await requeue({ cursor: first.next_cursor });
    assert.deepEqual(last.json(), { moved: 1, more: false });
    const { items } = await get("/v1/kv?prefix={q}");
    assert.deepEqual(
      items.map((it) => `${it.key.replace(/~\d+$/, "~")}=${it.value}`),
      ["failed/1=again", "mail/1=a", "mail/2=newer", "mail/2~=b", "mail/3=c"].map(
        (it) => `{q}${it}`,
      ),
    );
  });

  test("resets the attempts of a job, and keeps its delay", async () => {
    await put("mail/1");
    await put("failed/2?delay=1h");
    const url = "/v1/queues/{q}mail/?attempts=1&failed={q}failed/";
    const { token } = (await server.request({ method: "POST", url })).json();
    const report = { url: `/v1/queues/{q}mail/1?token=${token}`, payload: { error: "bad" } };
    assert.equal((await server.request({ method: "PATCH", ...report })).json().state, "failed");
    assert.equal((await requeue()).json().moved, 2);
    const { items } = await get("/v1/queues/{q}mail/?jobs=true");
    assert.deepEqual(
      items.map((it) => [it.state, it.attempts, it.last_error]),
      [
        ["waiting", 0, undefined],
        ["delayed", 0, undefined],
      ],
    );
  });

  test("keeps the time of day at which a job starts", async () => {
    const at = new Date(Date.now() + 3_600_000).toISOString();
    await put(`failed/1?at=${at}`);
    assert.equal((await requeue()).json().moved, 1);
    const [job] = (await get("/v1/queues/{q}mail/?jobs=true")).items;
    assert.deepEqual([job.state, job.at], ["delayed", at]);
  });

  test("keeps the rest of a time to live, and a TTL group, also under another name", async () => {
    await server.request({ method: "PUT", url: "/v1/ttl-groups/{q}group?ttl=1m" });
    await Promise.all([put("failed/1?ttl=1h"), put("failed/2?ttl=group:{q}group"), put("mail/2")]);
    assert.equal((await requeue()).json().moved, 2);
    const [timed, plain, member] = (await get("/v1/kv?prefix={q}mail/")).items;
    assert.ok(timed.expires_in_ms > 3_000_000 && timed.expires_in_ms <= 3_600_000);
    assert.deepEqual([plain.ttl_ms, member.ttl_group], [null, "{q}group"]);
  });

  for (const headers of [{}, { "idempotency-key": "all-pages" }]) {
    const how = "idempotency-key" in headers ? "with" : "without";

    test(`ends a page at a job that cannot move, ${how} an Idempotency-Key`, async () => {
      await server.request({ method: "PUT", url: "/v1/ttl-groups/{q}group?ttl=1m" });
      await put("failed/2?ttl=group:{q}group");
      await Promise.all([put("failed/1"), put("failed/3")]);
      let member = 0;
      while ((await put(`${"m".repeat(1000)}${member}?ttl=group:{q}group`)).statusCode === 201) {
        member += 1;
      }
      const page = (cursor?: string) => {
        const payload = { from: "{q}failed/", to: "{q}mail/", cursor };
        return server.request({ method: "POST", url: "/v1/requeue", headers, payload });
      };
      const first = await page();
      assert.partialDeepStrictEqual(first.json(), { moved: 2, more: true });
      await put("failed/4");
      const second = await page(first.json().next_cursor);
      assert.partialDeepStrictEqual(second.json(), { code: "ttl_group_full", applied: "no" });
      const keys = (await get("/v1/kv?prefix={q}failed/")).items.map((it) => it.key);
      assert.deepEqual(keys, ["{q}failed/2", "{q}failed/4"]);
    });
  }

  test("moves one job, and none whose key only begins like it", async () => {
    await Promise.all([put("failed/1"), put("failed/10"), put("failed/20")]);
    assert.deepEqual((await requeue({ key: "{q}failed/1" })).json(), { moved: 1, more: false });
    for (const key of ["{q}failed/1", "{q}failed/2", "{q}failed/"]) {
      assert.deepEqual((await requeue({ key })).json(), { moved: 0, more: false });
    }
    const keys = (await get("/v1/kv?prefix={q}")).items.map((it) => it.key);
    assert.deepEqual(keys, ["{q}failed/10", "{q}failed/20", "{q}mail/1"]);
  });

  test("leaves a job to the worker that has it, and keeps no lock", async () => {
    await Promise.all([put("failed/1"), put("failed/2")]);
    await server.request({ method: "POST", url: "/v1/queues/{q}failed/?owner=worker" });
    assert.deepEqual((await requeue()).json(), { moved: 1, more: false });
    const keysOf = async (url: string) => (await get(url)).items.map((it) => it.key ?? it.name);
    assert.deepEqual(await keysOf("/v1/kv?prefix={q}"), ["{q}failed/1", "{q}mail/2"]);
    assert.deepEqual(await keysOf("/v1/locks?prefix={q}"), ["{q}failed/1"]);
  });

  test("moves each key once if two requests overlap", async () => {
    await Promise.all([put("failed/1"), put("failed/2"), put("failed/3")]);
    const [one, other] = await Promise.all([requeue(), requeue()]);
    assert.equal(one.json().moved + other.json().moved, 3);
    assert.equal((await get("/v1/kv?prefix={q}mail/")).items.length, 3);
  });

  test("moves the jobs that were added under a name without a separator, and no neighbour", async () => {
    const name = "001790000000000-000000-5f0c2a9e";
    const neighbours = ["mail0/x", `mail0${name}`, `mail1${name}`, "mailbox/ada"];
    await Promise.all([`mail${name}`, "mail7", ...neighbours].map((key) => put(key)));
    assert.deepEqual((await requeue({ from: "{q}mail" })).json(), { moved: 1, more: false });
    assert.equal((await requeue({ from: "{q}mail", key: "{q}mail7" })).json().moved, 1);
    assert.deepEqual(
      (await get("/v1/kv?prefix={q}")).items.map((it) => it.key.slice(3)),
      [`mail/${name}`, "mail/7", ...neighbours].sort(),
    );
  });

  test("refuses prefixes that overlap or have no final separator", async () => {
    await put("failed/1");
    const mistakes = [{ to: "{q}failed/x/" }, { to: "{q}" }, { to: "mail" }, { from: "" }];
    for (const mistake of [
      ...mistakes,
      { limit: 0 },
      { cursor: "x" },
      { key: "" },
      { key: "1" },
      { key: null },
    ]) {
      assert.equal((await requeue(mistake)).statusCode, 400, JSON.stringify(mistake));
    }
    assert.equal((await get("/v1/kv?prefix={q}failed/")).items.length, 1);
  });
});
