import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { Revision } from "../../cluster/types.ts";
import { QueueService } from "../../server/data/queues/queues.ts";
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
    await server.service.advance(1000);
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
    await server.service.advance(1000);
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

  test("a failure counts once, also if its node or its client repeats it", async () => {
    const { keyspace, service } = server;
    const counted: string[] = [];
    const work = { onJob: (event: string) => void counted.push(event) };
    const queues = new QueueService({ keyspace, takes: service.takes, work });
    const failureOf = async (name: string) => {
      await send(`PUT /v1/kv/{q}/${name}`, "job");
      const token = Revision(Number((await take())["token"]));
      return { type: "fail", key: Buffer.from(`{q}/${name}`), token, error: "no" } as const;
    };
    const first = await failureOf("1");
    const second = await failureOf("2");
    for (const _ of [1, 2]) {
      await queues.fail(first, server.call(), { key: "a", fingerprint: "f", client: "c" });
    }
    assert.deepEqual(counted, ["failed"]);
    const execute = service.executeShard.bind(service);
    service.executeShard = async (...given) => {
      const served = await execute(...given);
      return { ...served, value: { ...served.value, replayed: true }, isResent: true };
    };
    await queues.fail(second, server.call());
    assert.deepEqual(counted, ["failed", "failed"]);
  });

  test("any take moves a job whose last worker has died, and overwrites no dead letter", async () => {
    await send("PUT /v1/kv/{q}failed/1", "earlier");
    const { revision } = await send("PUT /v1/kv/{q}/1", "job");
    await send("PUT /v1/kv/{q}/2", "next");
    await take("attempts=1&failed={q}failed/&ttl=1s");
    await server.service.advance(1000);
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

  const report = ({ key, token }: Answer, body: object) =>
    send(`PATCH /v1/queues/${String(key)}?token=${String(token)}`, JSON.stringify(body));

  test("a worker fails a job for good, or names its next attempt", async () => {
    await send("PUT /v1/kv/{q}/1", "job");
    const first = await take("");
    const wrong = [
      { final: true },
      { delay: "367d" },
      { at: "2027-02-30T00:00:00Z" },
      { at: "2027-03-01T09:00:00" },
      { delay: "keep" },
      { final: true, delay: "1s" },
    ];
    for (const body of wrong) {
      assert.equal((await report(first, body))["code"], "bad_request", JSON.stringify(body));
    }
    assert.equal((await report(first, { delay: "5m" }))["delay_ms"], 300_000);
    await server.service.advance(300_000);
    const many = "attempts=9&backoff=1h&failed={q}failed/";
    assert.equal(
      (await report(await take(many), { at: "2001-01-01T01:00:00+01:00" }))["state"],
      "waiting",
    );
    const last = await report(await take(many), { error: "never", final: true });
    assert.deepEqual(
      [last["state"], last["attempts"], last["failed_key"]],
      ["failed", 3, "{q}failed/1"],
    );

    const at = new Date(Date.now() + 3_600_000).toISOString();
    await send("PUT /v1/kv/{q}/2", "job");
    const named = await report(await take(), { at });
    assert.deepEqual([named["state"], named["at"]], ["delayed", at]);
    await send("PUT /v1/kv/{q}/3", "job");
    assert.equal(
      (await report(await take("attempts=1&failed={q}failed/"), { at }))["state"],
      "failed",
    );
  });

  test("a job that would expire before its next attempt is not called delayed", async () => {
    const stateAfter = async (query: string) => {
      await send("PUT /v1/kv/{q}/1?ttl=10s", "job");
      server.service.nowMs += 6000;
      return (await fail(await take(query)))["state"];
    };
    assert.equal(await stateAfter("backoff=3s"), "delayed");
    assert.equal(await stateAfter("backoff=5s"), "expiring");
    assert.equal(await stateAfter("backoff=5s&attempts=9&failed={q}failed/"), "failed");
  });

  test("a put that keeps a delay is refused if its key would expire first", async () => {
    const at = new Date(Date.now() + 3_600_000).toISOString();
    for (const start of ["delay=1h", `at=${at}`]) {
      const { revision } = await send(`PUT /v1/kv/{q}/1?${start}`, "job");
      const condition = { "if-match": `"${String(revision)}"` };
      const compare = [{ key: "{q}/1", target: "revision", op: "=", value: revision }];
      const put = { op: "put", key: "{q}/1", value: "new", ttl: "59m" };
      const answers = [
        await send("PUT /v1/kv/{q}/1?ttl=59m", "new", condition),
        await send("PUT /v1/kv/{q}/1?ttl=59m&delay=keep", "new"),
        await send("POST /v1/txn", JSON.stringify({ compare, success: [put] })),
        await send("POST /v1/txn", JSON.stringify({ success: [{ ...put, delay: "keep" }] })),
      ];
      assert.deepEqual(new Set(answers.map(({ code }) => code)), new Set(["expires_first"]));
      assert.equal((await send("PUT /v1/kv/{q}/1?ttl=61m", "new", condition))["status"], 200);
      assert.equal((await send("GET /v1/queues/{q}/"))["delayed"], 1);
    }
  });

  test("the jobs of a dead worker return one by one, on all shards and however late", async () => {
    const names = Array.from({ length: 8 }, (_, at) => `mail/${at}`);
    assert.ok(new Set(names.map((name) => server.service.shardOf(Buffer.from(name)))).size > 1);
    const next = (headers = {}) =>
      send("POST /v1/queues/mail/?ttl=1h&attempts=2&failed=dead/", undefined, headers);
    for (const name of names) {
      await send(`PUT /v1/kv/${name}`, "job");
      await next();
    }
    await server.service.advance(3_600_000);
    await server.service.advance(3_600_000);
    for (const round of names) {
      const answers = await Promise.all([next(), next({ "idempotency-key": round }), next()]);
      await server.service.advance(60_000);
      const [job, ...others] = [...answers, await next()].filter(({ status }) => status === 200);
      assert.deepEqual(others, []);
      if (job?.["key"] === "mail/3") {
        await server.service.advance(3_600_000);
      } else {
        await send(`DELETE /v1/queues/${String(job?.["key"])}?token=${String(job?.["token"])}`);
      }
    }
    assert.equal((await next())["code"], "queue_empty");
    const { items } = await send("GET /v1/kv?prefix=");
    assert.deepEqual(
      (items as Answer[]).map(({ key }) => key),
      ["dead/3"],
    );
  });

  test("workers at other addresses run suspects at the same time, except for a last attempt", async () => {
    for (const [attempts, expected] of [
      [3, 200],
      [2, 404],
    ]) {
      const url = `/v1/queues/%7B${attempts}%7D/?attempts=${attempts}&failed=dead/`;
      const from = async (remoteAddress: string) =>
        (await server.request({ method: "POST", url, remoteAddress })).statusCode;
      for (const name of ["a", "b"]) {
        await send(`PUT /v1/kv/%7B${attempts}%7D/${name}`, "job");
        await from("127.0.0.1");
      }
      await server.service.advance(60_000);
      await server.service.advance(1000);
      assert.deepEqual([await from("127.0.0.1"), await from("127.0.0.1")], [200, 404]);
      await server.service.advance(5000);
      assert.deepEqual([await from("127.0.0.1"), await from("127.0.0.2")], [404, expected]);
    }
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

  test("a last failure counts in its answer, although a write replaces the job at once", async (context) => {
    await send("PUT /v1/kv/{q}/1", "old");
    const taken = await take("attempts=1&failed=%7Bq%7Dfailed/");
    const execute = server.keyspace.execute.bind(server.keyspace);
    const thenWrite = async (...given: Parameters<typeof execute>) => {
      const served = await execute(...given);
      await send("PUT /v1/kv/{q}/1", "new");
      return served;
    };
    context.mock.method(server.keyspace, "execute", thenWrite, { times: 1 });
    const { attempts, state } = await fail(taken);
    assert.deepEqual([attempts, state], [1, "waiting"]);
    assert.equal(((await take())["record"] as Answer)["value"], "new");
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
      "PUT /v1/kv/q/1?at=tomorrow",
      "PUT /v1/kv/q/1?at=9999-01-01T00:00:00Z",
      "PUT /v1/kv/q/1?at=2001-01-01T00:00:00Z&delay=1s",
      "PUT /v1/queues/q?at=2001-01-01T00:00:00Z",
    ]) {
      assert.equal((await send(line))["status"], 400, line);
    }
  });
});
