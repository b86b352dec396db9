import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { wakes } from "../support/settled.ts";
import { startServer, type TestServer } from "./support.ts";

interface Job {
  readonly key: string;
  readonly token: string;
  readonly owner: string;
  readonly ttl_ms: number;
  readonly record: { readonly value: string; readonly version: string };
}

describe("Queues over HTTP", () => {
  let server: TestServer;
  beforeEach(async () => (server = await startServer({ watchersMax: 3 })));
  afterEach(() => server.close());

  const put = (key: string, payload = "job") =>
    server.request({ method: "PUT", url: `/v1/kv/${encodeURIComponent(key)}`, payload });
  const take = (query = "", prefix = "%7Bq%7D/") =>
    server.request({ method: "POST", url: `/v1/queues/${prefix}?${query}` });
  const finish = ({ key, token }: Job, headers: Record<string, string> = {}) =>
    server.request({
      method: "DELETE",
      url: `/v1/queues/${encodeURIComponent(key)}?token=${token}`,
      headers,
    });
  const waiting = async (count: number): Promise<void> => {
    while (server.keyspace.callLimits.load.watchers !== count) {
      await new Promise(setImmediate);
    }
  };

  test("keys are taken in order, and are gone when they are finished", async () => {
    for (const key of ["{q}/2", "{q}/1", "{q}/3"]) {
      await put(key, `job ${key}`);
    }
    const first = (await take("owner=w1&ttl=5s")).json<Job>();
    assert.deepEqual(
      [first.key, first.owner, first.ttl_ms, first.record.value],
      ["{q}/1", "w1", 5000, "job {q}/1"],
    );
    const second = (await take()).json<Job>();
    assert.equal(second.key, "{q}/2");
    const done = await finish(first);
    assert.equal(done.json()["deleted"], true);
    assert.equal((await take()).json<Job>().key, "{q}/3");
    const empty = await take();
    assert.deepEqual([empty.statusCode, empty.json()["code"]], [404, "queue_empty"]);
    assert.equal((await finish(first)).json()["code"], "lock_lost");
  });

  test("a take with a count gets the first free keys, and does not wait for more", async () => {
    const keysOf = async (query: string) =>
      (await take(query)).json<{ items: Job[] }>().items.map(({ key }) => key);
    for (const key of ["{q}/2", "{q}/1", "{q}/3"]) {
      await put(key);
    }
    assert.deepEqual(await keysOf("count=2"), ["{q}/1", "{q}/2"]);
    assert.deepEqual(await keysOf("count=100&wait=30s"), ["{q}/3"]);
    assert.equal((await take("count=2")).json()["code"], "queue_empty");
    const woken = keysOf("count=5&wait=30s");
    await waiting(1);
    await put("{q}/4");
    assert.deepEqual(await woken, ["{q}/4"]);
  });

  test("a take refuses a count that is out of range or has an Idempotency-Key", async () => {
    await put("{q}/1");
    const headers = { "idempotency-key": "k" };
    const named = server.request({ method: "POST", url: "/v1/queues/%7Bq%7D/?count=2", headers });
    for (const answer of await Promise.all([take("count=0"), take("count=101"), named])) {
      assert.equal(answer.json()["code"], "bad_request");
    }
    assert.equal((await take()).statusCode, 200);
  });

  test("the answer to a take has a bounded size, and the other keys stay free", async () => {
    for (const [at, bytes] of [300_000, 100_000, 100_000, 100_000].entries()) {
      await put(`{q}/${at}`, "x".repeat(bytes));
    }
    for (const length of [1, 2, 1]) {
      assert.equal((await take("count=4")).json()["items"].length, length);
    }
  });

  test("a take with a count buries a job without attempts, and returns the others", async () => {
    const policy = "attempts=1&failed={q}dead/";
    await put("{q}/1");
    await take(`ttl=5s&${policy}`);
    await put("{q}/2");
    await server.service.advance(6000);
    const { items } = (await take(`count=5&${policy}`)).json();
    assert.partialDeepStrictEqual(items, [{ key: "{q}/2", attempt: 1 }]);
    assert.equal(items.length, 1);
    assert.equal((await server.request({ url: "/v1/kv/{q}dead/1" })).statusCode, 200);
  });

  test("a key returns to the queue when its claim expires, and its former owner cannot delete it", async () => {
    await put("{q}/1");
    const late = (await take("ttl=5s")).json<Job>();
    await server.service.advance(6000);
    const next = (await take("ttl=5s")).json<Job>();
    assert.deepEqual([next.key, next.record.version], ["{q}/1", "2"]);
    assert.equal((await finish(late)).statusCode, 412);
    assert.equal((await finish(next)).statusCode, 200);
  });

  test("a claim is renewed and released like a lock", async () => {
    await put("{q}/1");
    const { key, token, owner } = (await take("ttl=5s")).json<Job>();
    const lock = `/v1/locks/${encodeURIComponent(key)}`;
    await server.service.advance(4000);
    const renewed = await server.request({
      method: "PUT",
      url: lock,
      headers: { "content-type": "application/json" },
      payload: JSON.stringify({ owner, token, ttl: "5s" }),
    });
    assert.equal(renewed.statusCode, 200);
    await server.service.advance(4000);
    assert.equal((await take()).statusCode, 404);
    await server.request({ method: "DELETE", url: `${lock}?owner=${owner}&token=${token}` });
    assert.equal((await take()).json<Job>().key, key);
  });

  test("a claim lasts a minute by default, and only its token finishes it", async () => {
    await put("{q}/1");
    const job = (await take("owner=w1")).json<Job>();
    await server.service.advance(59_000);
    const url = "/v1/queues/%7Bq%7D/1?owner=w1";
    const refusal = await server.request({ method: "DELETE", url });
    assert.equal(refusal.statusCode, 400);
    assert.match(refusal.json()["detail"], /\?token=/);
    assert.equal((await finish(job)).json()["deleted"], true);
  });

  test("no request takes a name without a final separator for a queue", async () => {
    await put("mailbox/ada");
    for (const [method, query, payload] of [
      ["POST", ""],
      ["POST", "count=2"],
      ["POST", "backoff=1s"],
      ["PUT", "", "job"],
      ["PUT", "name_only=true", "name"],
      ["GET", ""],
    ] as const) {
      for (const target of ["/mail?", "?key64=bWFpbA&"]) {
        const answer = await server.request({
          method,
          url: `/v1/queues${target}${query}`,
          payload,
        });
        assert.equal(answer.statusCode, 400, `${method} ${query}`);
        assert.match(answer.json()["detail"], /separator/);
      }
    }
    assert.equal((await take("attempts=1&failed=mail")).statusCode, 400);
    const { items } = (await server.request({ url: "/v1/queues/mail?jobs=true" })).json();
    assert.deepEqual(items, [{ key: "mailbox/ada", state: "waiting", attempts: 0 }]);
  });

  test("finishing with an Idempotency-Key can be repeated", async () => {
    await put("{q}/1");
    const job = (await take()).json<Job>();
    const headers = { "idempotency-key": "f-1" };
    const first = await finish(job, headers);
    const again = await finish(job, headers);
    assert.deepEqual(again.json(), first.json());
    assert.equal(again.headers["flotilla-replayed"], "true");
  });

  test("takers that wait are woken by new and by returned keys, each by one", wakes, async () => {
    const takers = [take("wait=60s"), take("wait=60s"), take("wait=60s&ttl=5s")];
    await waiting(3);
    assert.equal((await take("wait=60s")).json()["code"], "too_many_watchers");
    const got: Job[] = [];
    takers.forEach((taker) => void taker.then((answer) => got.push(answer.json<Job>())));
    for (const [at, key] of ["{q}/1", "{q}/2", "{q}/3"].entries()) {
      await put(key);
      while (got.length <= at) {
        await new Promise(setImmediate);
      }
    }
    assert.deepEqual(
      got.map(({ key }) => key),
      ["{q}/1", "{q}/2", "{q}/3"],
    );
    const last = take("wait=60s");
    await waiting(1);
    await server.service.advance(60_000);
    assert.equal((await last).statusCode, 200);
    await waiting(0);
  });

  test("a wait ends with 404, or with the connection", wakes, async () => {
    assert.equal((await take("wait=20ms")).json()["code"], "queue_empty");
    const { url } = await server.listen();
    const leaving = new AbortController();
    const gone = fetch(`${url}/v1/queues/%7Bq%7D/?wait=60s`, {
      method: "POST",
      signal: leaving.signal,
    });
    await waiting(1);
    leaving.abort();
    await assert.rejects(gone);
    await waiting(0);
    await put("{q}/1");
    assert.equal((await take()).statusCode, 200);
    assert.equal(server.service.watcherCount, 0);
  });

  test("a prefix without a tag covers all shards", async () => {
    const keys = Array.from({ length: 12 }, (_, at) => `jobs/${at}`);
    await Promise.all(keys.map((key) => put(key)));
    assert.ok(new Set(keys.map((key) => server.service.shardOf(Buffer.from(key)))).size > 1);
    const jobs = await Promise.all(keys.map(() => take("", "jobs/")));
    assert.deepEqual(new Set(jobs.map((job) => job.json<Job>().key)), new Set(keys));
  });

  test("malformed requests are refused", async () => {
    assert.equal((await take("", "")).json()["code"], "bad_key");
    assert.equal((await take("ttl=0s")).statusCode, 400);
    const url = "/v1/queues/jobs/1";
    assert.equal(
      (await server.request({ method: "DELETE", url: `${url}?token=a` })).statusCode,
      400,
    );
  });
});
