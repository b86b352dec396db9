import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { firstFeatureLevel } from "../../cluster/feature-level.ts";
import { stateLimits } from "../../storage/state/state-limits.ts";
import { startServer, type TestServer } from "./support.ts";

type Answer = Readonly<Record<string, unknown>>;

describe("the retry of a request whose answer was too large to be kept", () => {
  const large = "x".repeat(stateLimits.answerBytesMax + 1);
  const headers = { "idempotency-key": "k-1" };
  let server: TestServer;
  before(async () => (server = await startServer()));
  after(() => server.close());

  const store = (key: string) =>
    server.request({ method: "PUT", url: `/v1/kv/${key}`, payload: large });

  async function twice(request: Parameters<TestServer["request"]>[0]) {
    const first = await server.request(request);
    assert.equal(first.headers["flotilla-replayed"], undefined);
    const again = await server.request(request);
    assert.equal(again.headers["flotilla-replayed"], "true");
    assert.deepEqual([again.headers.etag, again.statusCode], [first.headers.etag, 200]);
    return [first.json<Answer>(), again.json<Answer>()] as const;
  }

  test("returns the result of a put, without the previous value", async () => {
    await store("a");
    const request = {
      method: "PUT",
      url: "/v1/kv/a?previous=true",
      headers,
      payload: "1",
    } as const;
    const [first, again] = await twice(request);
    const { previous, ...known } = first;
    assert.ok(previous !== undefined);
    assert.deepEqual(again, { ...known, previous_omitted: true });
    assert.equal((await server.request({ url: "/v1/kv/a" })).payload, "1");
  });

  test("returns the result of a delete, without the previous value", async () => {
    await store("b");
    const url = "/v1/kv/b?previous=true";
    const [first, again] = await twice({
      method: "DELETE",
      url,
      headers: { "idempotency-key": "k-2" },
    });
    assert.deepEqual(again, {
      deleted: true,
      revision: first["revision"],
      previous_omitted: true,
    });
  });

  const json = { "content-type": "application/json" };

  test("returns the results of the writes of a batch", async () => {
    await store("c");
    await store("d");
    const operations = [
      { op: "put", key: "c", value: "1", previous: true },
      { op: "delete", key: "d", previous: true },
    ];
    const request = {
      method: "POST",
      url: "/v1/batch",
      headers: { ...json, "idempotency-key": "k-3" },
      payload: JSON.stringify({ operations }),
    } as const;
    const first = (await server.request(request)).json<Answer>();
    const again = (await server.request(request)).json<Answer>();
    const results = first["results"] as readonly Answer[];
    assert.deepEqual(
      again["results"],
      results.map(({ previous, ...known }) => {
        assert.ok(previous !== undefined);
        return { ...known, previous_omitted: true };
      }),
    );
  });

  test("returns which branch of a transaction ran, and the results of its writes", async () => {
    await store("{t}e");
    const request = {
      method: "POST",
      url: "/v1/txn",
      headers: { ...json, "idempotency-key": "k-4" },
      payload: JSON.stringify({
        success: [
          { op: "get", key: "{t}e" },
          { op: "put", key: "{t}f", value: "1" },
          { op: "delete", key: "{t}e", previous: true },
        ],
      }),
    } as const;
    const [first, again] = await twice(request);
    const { revision } = first;
    assert.deepEqual(again, {
      ...first,
      results: [
        { op: "get", key: "{t}e", record_omitted: true },
        { op: "put", key: "{t}f", revision, created: true, version: "1" },
        { op: "delete", key: "{t}e", revision, deleted: true, previous_omitted: true },
      ],
    });
  });

  test("reports at least that the request was applied, and must not be sent again", async () => {
    // An answer that was stored at feature level 1 has no part of a large value.
    const old = await startServer();
    old.service.featureLevel = firstFeatureLevel;
    const request = {
      method: "PUT",
      url: "/v1/kv/a?previous=true",
      headers,
      payload: "1",
    } as const;
    await old.request({ method: "PUT", url: "/v1/kv/a", payload: large });
    const first = await old.request(request);
    const again = await old.request(request);
    const { code, applied, retryable, revision } = again.json<Answer>();
    assert.deepEqual(
      [again.statusCode, code, applied, retryable, revision],
      [410, "answer_not_kept", "yes", false, first.json<Answer>()["revision"]],
    );
    await old.close();
  });
});
