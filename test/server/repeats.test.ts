import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { afterEach, beforeEach, describe, test } from "node:test";
import { ServiceError } from "../../server/base/api/errors.ts";
import { writingOperations } from "./repeat-table.ts";
import { startServer, type TestServer } from "./support.ts";

let server: TestServer;

function send(line: string, key?: string, payload?: string | object, more: object = {}) {
  const [method, url] = line.split(" ") as ["GET", string];
  const headers = { ...(key !== undefined && { "idempotency-key": key }), ...more };
  return server.request({ method, url, headers, ...(payload !== undefined && { payload }) });
}

function useServer(): void {
  beforeEach(async () => (server = await startServer({})));
  afterEach(() => server.close());
}

/** Lets the commands with this type fail, from the one with this number on. */
function failFrom(type: string, at: number): void {
  let seen = 0;
  server.service.intercept = (_context, operation) => {
    if (operation.type === type && ++seen >= at) {
      throw new ServiceError("no_leader", "an election is running");
    }
  };
}

describe("A repeated request", () => {
  useServer();
  const put = (key: string) => send(`PUT /v1/kv/{q}${key}`, undefined, "job");
  const requeue = (more = {}) =>
    send("POST /v1/requeue", "k", { from: "{q}failed/", to: "{q}mail/", ...more });
  const keys = async (folder: string) =>
    (await send(`GET /v1/kv?prefix={q}${folder}/`)).json().items.map(({ key }) => key.slice(3));

  test("has an entry for each route that writes, and OpenAPI says which take a key", async () => {
    for (const each of writingOperations((await send("GET /openapi.json")).json())) {
      assert.equal(each.namesHeader, each.safety === "key", each.id);
    }
  });

  test("completes a requeue that has stopped halfway, and moves no key twice", async () => {
    const names = Array.from({ length: 30 }, (_, at) => `failed/${10 + at}`);
    await Promise.all(names.map(put));
    failFrom("transaction", 26);
    assert.equal((await requeue()).json().code, "outcome_unknown");
    server.service.intercept = () => {};
    await Promise.all(["failed/0", "failed/10", "failed/30"].map(put));
    assert.deepEqual((await requeue()).json(), { moved: 30, more: false });
    assert.deepEqual(await keys("failed"), ["failed/0", "failed/10", "failed/30"]);
    assert.equal((await keys("mail")).length, 30);
  });

  test("gets the same count if requeues overlap, and one key serves all pages", async () => {
    await Promise.all([1, 2, 3].map((job) => put(`failed/${job}`)));
    const answers = await Promise.all([1, 2, 3].map(() => requeue({ limit: 2 })));
    assert.deepEqual(new Set(answers.map((each) => each.json().moved)), new Set([2]));
    assert.equal((await requeue({ cursor: answers[0]?.json().next_cursor })).json().moved, 1);
    assert.equal((await requeue({ limit: 2, to: "{q}other/" })).statusCode, 422);
  });

  test("leaves a job that a worker had at the first requeue", async () => {
    await put("failed/1");
    const { token, owner } = (await send("POST /v1/queues/{q}failed/")).json();
    assert.equal((await requeue()).json().moved, 0);
    await send(`DELETE /v1/locks/{q}failed/1?owner=${owner}&token=${token}`);
    assert.equal((await requeue()).headers["flotilla-replayed"], "true");
    assert.deepEqual(await keys("failed"), ["failed/1"]);
  });

  test("wins a lock once, also after a refusal or a wait, and renews it", async () => {
    const acquire = (query = "") =>
      send(`POST /v1/locks/l${query}`, "k", { owner: "a", ttl: "9s" });
    await send("POST /v1/locks/l", undefined, { owner: "b", ttl: "1h" });
    assert.equal((await acquire()).statusCode, 423);
    const queued = Promise.withResolvers<void>();
    server.service.intercept = () => void setImmediate(queued.resolve);
    const waiting = acquire("?wait=30s").then((answer) => answer.json().token);
    await queued.promise;
    await send("DELETE /v1/locks/l?owner=b");
    const token = await waiting;
    for (let round = 0; round < 2; round++) {
      await server.service.advance(6000);
      assert.equal((await acquire()).json().token, token);
    }
    await server.service.advance(10_000);
    assert.equal((await acquire()).json().code, "lock_lost");
    assert.equal((await send("GET /v1/locks/l")).json().holder, null);
  });

  test("shares its key with the other steps of one piece of work", async () => {
    const steps: [string, (string | object)?][] = [
      ["POST /v1/locks/w", { owner: "a", ttl: "9s" }],
      ["PUT /v1/ttl-groups/w?ttl=9s"],
      ["PUT /v1/kv/w", "1"],
      ["PUT /v1/locks/w", { owner: "a", ttl: "9s" }],
      ["DELETE /v1/ttl-groups/w"],
      ["DELETE /v1/locks/w?owner=a"],
      ["POST /v1/terraform/w/lock", '{"ID":"a"}'],
      ["POST /v1/terraform/w?ID=a", '{"version":4,"serial":1}'],
      ["POST /v1/terraform/w/unlock", '{"ID":"a"}'],
      ["DELETE /v1/terraform/w"],
    ];
    for (const [line, body] of steps) {
      const { statusCode, headers } = await send(line, "k", body);
      assert.ok(statusCode < 300 && !headers["flotilla-replayed"], `${line}: ${statusCode}`);
    }
  });

  test("gets 200 for the lock of a state only while it holds that lock", async () => {
    const lock = async (id: string) =>
      (await send("POST /v1/terraform/s/lock", id, JSON.stringify({ ID: id }))).statusCode;
    assert.deepEqual([await lock("a"), await lock("a")], [200, 200]);
    await send("DELETE /v1/terraform/s/lock");
    assert.deepEqual([await lock("a"), await lock("b"), await lock("a")], [412, 200, 423]);
  });

  test("is refused if it has another state, or other terms of a failure", async () => {
    for (const bytes of [0, 1_100_000]) {
      const state = (serial: number) =>
        JSON.stringify({ version: 4, serial, x: "x".repeat(bytes) });
      assert.equal((await send("POST /v1/terraform/a", `k${bytes}`, state(1))).statusCode, 200);
      assert.equal((await send("POST /v1/terraform/a", `k${bytes}`, state(2))).statusCode, 422);
    }
    await put("mail/1");
    const { token } = (await send("POST /v1/queues/{q}mail/")).json();
    const fail = (delay: string) =>
      send(`PATCH /v1/queues/{q}mail/1?token=${token}`, "k", { delay });
    assert.deepEqual([(await fail("1m")).statusCode, (await fail("1h")).statusCode], [200, 422]);
  });
});

describe("A digest of the body", () => {
  useServer();
  const state = (bytes: number) => JSON.stringify({ version: 4, serial: 1, x: "x".repeat(bytes) });
  const routes = [
    ...[0, 1_100_000].flatMap((bytes) =>
      ["PUT /v1/kv/a", "PUT /v1/queues/q/", "POST /v1/terraform/t"].map((it) => [it, state(bytes)]),
    ),
    ["POST /v1/kv/a?op=append", "more"],
    ["POST /v1/batch", '{"operations":[{"op":"put","key":"a","value":""}]}'],
    ["POST /v1/txn", '{"success":[{"op":"put","key":"a","value":""}]}'],
    ["POST /v1/combined", '{"method":"PUT","path":"/v1/kv/a"}\n'],
  ] as const;
  const headersOf = (body: string) => {
    const of = (algorithm: string) => hash(algorithm, body, "base64");
    return [
      { digest: `SHA-256=${of("sha256")}` },
      { digest: `unixsum=7, sha-512=${of("sha512")}` },
      { digest: `md5=${of("md5")}` },
      { digest: `sha=${of("sha1")}` },
      { "content-digest": `sha-256=:${of("sha256")}:` },
      { "repr-digest": `sha-512=:${of("sha512")}:` },
      { "content-md5": of("md5") },
    ];
  };

  test("is checked in each header and on each route, and a wrong one stores nothing", async () => {
    for (const [line = "", body = ""] of routes) {
      for (const headers of [...headersOf("another body"), { digest: "sha-256=AAAA" }]) {
        const { code } = (await send(line, undefined, body, headers)).json();
        assert.equal(code, "digest_mismatch", `${line} ${JSON.stringify(headers)}`);
      }
    }
    assert.deepEqual((await send("GET /v1/kv")).json().items, []);
  });

  test("passes if it is right, or if `Digest` has an unknown algorithm", async () => {
    for (const body of ["small", state(1_100_000)]) {
      for (const headers of [...headersOf(body), { digest: "crc32c=AAAAAA==" }]) {
        assert.ok((await send("PUT /v1/kv/a", undefined, body, headers)).statusCode < 300);
      }
    }
  });
});
