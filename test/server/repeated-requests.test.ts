import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, test } from "node:test";
import { ServiceError } from "../../server/base/api/errors.ts";
import { startServer, type TestServer } from "./support.ts";

describe("A request on a prefix with an Idempotency-Key", () => {
  let server: TestServer;
  beforeEach(async () => (server = await startServer({})));
  afterEach(() => server.close());

  const send = (method: "PUT" | "POST" | "DELETE", url: string, name?: string, payload?: string) =>
    server.request({
      method,
      url,
      headers: name === undefined ? {} : { "idempotency-key": name },
      ...(payload !== undefined && { payload }),
    });
  const put = (key: string, value = "job") => send("PUT", `/v1/kv/${key}`, undefined, value);
  const listed = async (what: "kv" | "locks") =>
    (await server.request({ url: `/v1/${what}?prefix=q/` })).json<{ items: { key: string }[] }>()
      .items;
  const keys = async () => (await listed("kv")).map(({ key }) => key);
  /** Lets the command with this type and number fail. */
  const failOnce = (type: string, at = 1) => {
    let seen = 0;
    server.service.intercept = (_context, operation) => {
      if (operation.type === type && ++seen === at) {
        throw new ServiceError("no_leader", "an election is running");
      }
    };
  };

  test("adds one job, also if repetitions overlap or follow its end", async () => {
    const enqueue = (value = "job") => send("PUT", "/v1/queues/q/", "order-17", value);
    const [first, second] = await Promise.all([enqueue(), enqueue()]);
    assert.equal(first.statusCode, 201);
    assert.equal(second.payload, first.payload);
    const { key } = first.json<{ key: string }>();
    assert.deepEqual(await keys(), [key]);
    await send("DELETE", `/v1/kv/${key}`);
    const late = await enqueue();
    assert.deepEqual([late.payload, late.headers["flotilla-replayed"]], [first.payload, "true"]);
    assert.equal((await enqueue("another job")).statusCode, 422);
    assert.deepEqual(await keys(), []);
  });

  test("adds one job with a large value", async () => {
    const enqueue = () => send("PUT", "/v1/queues/q/", "a", "x".repeat(1_200_000));
    const first = await enqueue();
    const second = await enqueue();
    assert.equal(second.payload, first.payload);
    assert.deepEqual(await keys(), [first.json<{ key: string }>().key]);
  });

  test("is not needed to add jobs, which sort in the order of their requests", async () => {
    server.service.intercept = (_context, { type }) => assert.notEqual(type, "keep_choice");
    const added = [];
    for (let job = 0; job < 20; job++) {
      added.push((await send("PUT", "/v1/queues/q/", undefined, "job")).json().key);
    }
    assert.deepEqual(await keys(), added);
    assert.equal((await send("PUT", "/v1/queues/", undefined, "job")).statusCode, 400);
  });

  test("takes one job from any shard, whatever the wait of a repetition is", async () => {
    const take = (query = "") => send("POST", `/v1/queues/q/${query}`, "take-1");
    assert.equal((await take()).statusCode, 404);
    await Promise.all([1, 2, 3, 4, 5, 6].map((job) => put(`q/${job}`)));
    const answers = [...(await Promise.all([take(), take(), take()])), await take("?wait=1s")];
    assert.equal(answers[0]?.statusCode, 200);
    assert.equal(new Set(answers.map(({ payload }) => payload)).size, 1);
    assert.equal(answers[3]?.headers["flotilla-replayed"], "true");
    assert.equal((await listed("locks")).length, 1);
    assert.equal((await take("?ttl=5s")).statusCode, 422);
  });

  test("takes one other job if the chosen one is gone", async () => {
    const take = () => send("POST", "/v1/queues/q/", "take-1");
    await put("q/1");
    failOnce("take");
    assert.equal((await take()).statusCode, 503);
    await send("DELETE", "/v1/kv/q/1");
    await put("q/2");
    const first = await take();
    assert.equal(first.json().key, "q/2");
    await put("q/1");
    assert.equal((await take()).payload, first.payload);
  });

  test("takes no second job after a long one was finished", async () => {
    const take = () => send("POST", "/v1/queues/q/", "take-1");
    await put("q/1", "x".repeat(40_000));
    const first = await take();
    assert.equal((await take()).payload, first.payload);
    await send("DELETE", `/v1/queues/q/1?token=${first.json().token}`);
    await put("q/2");
    assert.equal((await take()).json().code, "answer_not_kept");
    assert.deepEqual(await listed("locks"), []);
  });

  test("deletes no key that was written after its answer, and no second page", async () => {
    const remove = () => send("DELETE", "/v1/kv?prefix=q/&limit=3", "clear");
    await Promise.all([1, 2, 3, 4, 5].map((job) => put(`q/${job}`)));
    const [first, second] = await Promise.all([remove(), remove()]);
    assert.deepEqual([first.json().deleted_keys, first.json().more], [3, true]);
    assert.equal(second.payload, first.payload);
    await Promise.all([put("q/0"), put("q/1")]);
    const late = await remove();
    assert.deepEqual([late.payload, late.headers["flotilla-replayed"]], [first.payload, "true"]);
    assert.deepEqual(await keys(), ["q/0", "q/1", "q/4", "q/5"]);
    const rest = `/v1/kv?prefix=q/&cursor=${first.json().next_cursor}`;
    assert.deepEqual((await send("DELETE", rest, "clear")).json(), {
      deleted_keys: 2,
      more: false,
    });
  });

  test("completes a deletion that has failed halfway, and counts all of its keys", async () => {
    const remove = () => send("DELETE", "/v1/kv?prefix=q/", "clear");
    // These names need more than one kept answer.
    const names = Array.from({ length: 70 }, (_, at) => `q/${at}`.padEnd(1000, "x"));
    await Promise.all(names.map((key) => put(key)));
    failOnce("batch", 6);
    assert.equal((await remove()).json().code, "outcome_unknown");
    await put(names[0] ?? "");
    assert.deepEqual((await remove()).json(), { deleted_keys: 70, more: false });
    assert.deepEqual(await keys(), [names[0]]);
  });
});
