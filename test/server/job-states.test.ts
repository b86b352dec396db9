import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { startServer, type TestServer } from "./support.ts";

type Answer = Record<string, unknown>;

describe("Retries, delays and dead letters over HTTP", () => {
  let server: TestServer;
  beforeEach(async () => (server = await startServer()));
  afterEach(() => server.close());

  const policy = "attempts=2&backoff=1s&failed=%7Bq%7Dfailed/";
  const send = async (line: string, payload?: string, headers: Record<string, string> = {}) => {
    const [method, url = ""] = line.replaceAll("{q}", "%7Bq%7D").split(" ") as ["GET", string];
    const response = await server.request({ method, url, headers, ...(payload && { payload }) });
    return { status: response.statusCode, ...response.json<object>() } as Answer;
  };
  const take = (query = policy) => send(`POST /v1/queues/{q}/?${query}`);
  const fail = ({ key, token }: Answer, error = "no", headers = {}) =>
    send(
      `PATCH /v1/queues/${String(key)}?token=${String(token)}`,
      JSON.stringify({ error }),
      headers,
    );

  test("a put copies the state that a list shows, and refuses any other", async () => {
    const state = { attempts: 1, last_error: "no", delay_ms: 1000 };
    const put = (json: string, more = "") =>
      send(`PUT /v1/kv/{q}/1?job_state=${encodeURIComponent(json)}${more}`, "job");
    for (const wrong of ["{", "null", "[]", '{"attempts":-1}', '{"attempts":0,"delay_ms":1e12}']) {
      assert.equal((await put(wrong))["status"], 400, wrong);
    }
    assert.equal((await put(JSON.stringify(state), "&delay=1s"))["status"], 400);
    assert.equal((await put(JSON.stringify(state)))["status"], 201);
    const { items } = await send("GET /v1/kv?prefix={q}/");
    assert.deepEqual((items as Answer[])[0]?.["job_state"], state);
    assert.equal((await take())["code"], "queue_empty");
    server.service.advance(1000);
    assert.equal((await take())["attempt"], 2);
  });

  test("a job returns after its backoff, and becomes a dead letter after its last attempt", async () => {
    await send("PUT /v1/kv/{q}/1", '"job"', { "content-type": "application/json" });
    const first = await take();
    assert.deepEqual([first["attempt"], first["last_error"]], [1, undefined]);
    const delayed = { status: 200, key: "{q}/1", state: "delayed", attempts: 1, delay_ms: 1000 };
    assert.deepEqual(await fail(first, `x${"é".repeat(600)}`), delayed);
    assert.equal((await fail(first))["code"], "lock_lost");
    assert.equal((await take())["code"], "queue_empty");
    server.service.advance(1000);
    const second = await take();
    assert.deepEqual([second["attempt"], second["last_error"]], [2, `x${"é".repeat(499)}`]);
    const failed = {
      status: 200,
      key: "{q}/1",
      state: "failed",
      attempts: 2,
      failed_key: "{q}failed/1",
    };
    for (const _ of [1, 2]) {
      assert.deepEqual(await fail(second, "last", { "idempotency-key": "a" }), failed);
    }
    const letter = await server.request({ method: "GET", url: "/v1/kv/%7Bq%7Dfailed/1" });
    assert.deepEqual([letter.body, letter.headers["content-type"]], ['"job"', "application/json"]);
    assert.deepEqual((await send("GET /v1/queues/{q}failed/?jobs=true"))["items"], [
      { key: "{q}failed/1", state: "waiting", attempts: 2, last_error: "last" },
    ]);
    const none = { status: 200, waiting: 0, delayed: 0, taken: 0, more: false };
    assert.deepEqual(await send("GET /v1/queues/{q}/"), none);
  });

  test("any take moves a job whose last worker has died, and overwrites no dead letter", async () => {
    await send("PUT /v1/kv/{q}failed/1", "earlier");
    const { revision } = await send("PUT /v1/kv/{q}/1", "job");
    await send("PUT /v1/kv/{q}/2", "next");
    await take("attempts=1&failed={q}failed/&ttl=1s");
    server.service.advance(1000);
    assert.equal((await take(""))["key"], "{q}/2");
    const { items } = await send("GET /v1/queues/{q}failed/?jobs=true");
    assert.deepEqual(items, [
      { key: "{q}failed/1", state: "waiting", attempts: 0 },
      {
        key: `{q}failed/1~${String(revision)}`,
        state: "waiting",
        attempts: 1,
        last_error: "the claim expired",
      },
    ]);
  });

  test("the pages of a queue add up", async () => {
    const success = [{ op: "put", key: "{q}/0", value: "", delay: "1h" }];
    await send("POST /v1/txn", JSON.stringify({ success }));
    for (const rest of ["1", "2", "3?delay=365d", "4", "5", "6"]) {
      await send(`PUT /v1/kv/{q}/${rest}`, "job");
    }
    await Promise.all([take(), take(), take()]);
    for (const limit of [1, 2, 100]) {
      const sums = [0, 0, 0];
      for (let page: Answer = { more: true }; page["more"];) {
        page = await send(
          `GET /v1/queues/{q}/?limit=${limit}${page["next_cursor"] ? `&cursor=${String(page["next_cursor"])}` : ""}`,
        );
        ["waiting", "delayed", "taken"].forEach(
          (name, at) => (sums[at] = Number(sums[at]) + Number(page[name])),
        );
      }
      assert.deepEqual(sums, [2, 2, 3]);
    }
  });

  test("finishing a job that was written again frees the newer value", async () => {
    await send("PUT /v1/kv/{q}/1", "old");
    const { token } = await take("");
    await send("PUT /v1/kv/{q}/1", "new");
    const { deleted, rewritten } = await send(`DELETE /v1/queues/{q}/1?token=${String(token)}`);
    assert.deepEqual(
      [deleted, rewritten, ((await take(""))["record"] as Answer)["value"]],
      [false, true, "new"],
    );
  });

  test("options that could lose a job, or take other keys, are refused", async () => {
    for (const line of [
      "POST /v1/queues/q/?attempts=2",
      "POST /v1/queues/q/?failed=f/",
      "POST /v1/queues/q/?attempts=0&failed=f/",
      "POST /v1/queues/q?backoff=1s",
      "POST /v1/queues/q/?attempts=2&failed=f",
      "POST /v1/queues/q/?attempts=2&failed=q/f/",
      "POST /v1/queues/f/q/?attempts=2&failed=f/",
      "PUT /v1/queues/q?delay=1s",
      "PUT /v1/kv/q/1?delay=367d",
      "PUT /v1/kv/q/1?delay=1m&ttl=1m",
    ]) {
      assert.equal((await send(line))["status"], 400, line);
    }
    server.service.featureLevel = 5;
    for (const line of ["POST /v1/queues/q/?backoff=1s", "PUT /v1/kv/q/1?delay=1s"]) {
      assert.equal((await send(line))["code"], "upgrade_pending", line);
    }
  });
});
