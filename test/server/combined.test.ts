import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { describe, test, type TestContext } from "node:test";
import { AnswerReader, type PartAnswer } from "../../client/connection/combining/frames.ts";
import { decodeUtf8 } from "../../client/base/values.ts";
import { ServiceError } from "../../server/base/api/errors.ts";
import type { Config } from "../../server/base/config/config.ts";
import type { FinishedRequest } from "../../server/telemetry/request-observer.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { startServer, type TestServer } from "./support.ts";

function part(method: string, path: string, headers: object = {}, body = ""): string {
  const head = JSON.stringify({ method, path, headers, body_bytes: Buffer.byteLength(body) });
  return body === "" ? `${head}\n` : `${head}\n${body}\n`;
}

async function start(context: TestContext, changes: Partial<Config> = {}) {
  const reported: FinishedRequest[] = [];
  const onAnswer = (answer: FinishedRequest) => void reported.push(answer);
  const observer = { onRequest() {}, onRefused() {}, onCut() {}, onAnswer };
  const server = await startServer(changes, { observer });
  context.after(() => server.close());
  const post = (payload: string, headers = {}) =>
    server.request({ method: "POST", url: "/v1/combined", payload, headers });
  const send = async (...parts: readonly string[]) => {
    const answers: PartAnswer[] = [];
    const { rawPayload } = await post(parts.join(""));
    new AnswerReader((answer) => (answers[answer.part] = answer)).add(rawPayload);
    assert.equal(answers.length, parts.length);
    return answers;
  };
  return { server, post, send, reported };
}

const codeOf = ({ status, body }: PartAnswer) =>
  status < 300 ? status : (JSON.parse(decodeUtf8(body)) as { code: string }).code;

function requestsAre(server: TestServer, count: number) {
  return eventually(`${count} requests are in progress`, limits.stepMs, () =>
    Promise.resolve(server.keyspace.callLimits.load.requests === count || null),
  );
}

describe("a combined request", () => {
  test("answers each part by itself, and counts it in the metrics", async (context) => {
    const { server, send, reported } = await start(context, { valueBytesMax: 1024 });
    await send(part("PUT", "/v1/kv/a", { "content-type": "text/é" }, "ä\n"));
    reported.length = 0;
    server.service.intercept = (_context, { type }) => {
      // After this refusal, each write is a command of its own.
      if (type === "batch") {
        throw new ServiceError("overloaded", "planted");
      }
      assert.notEqual(type, "touch");
    };
    const answers = await send(
      part("GET", "/v1/kv?key64=YQ"),
      part("GET", "/v1/kv/none"),
      part("PUT", "/v1/kv/a", { "if-none-match": "*" }, "x"),
      part("PUT", "/v1/kv/b?tll=1s", {}, "x"),
      part("PUT", "/v1/kv/b", {}, "x".repeat(1025)),
      part("POST", "/v1/kv/n?op=increment"),
      part("POST", "/v1/kv/a?op=touch&ttl=1s"),
      part("DELETE", "/v1/kv?prefix=a"),
      part("GET", "/v1/kv/none?wait=1s"),
    );
    assert.deepEqual(answers.map(codeOf), [
      ...[200, "not_found", "precondition_failed", "unknown_parameter", "value_too_large", 201],
      ...["internal", "bad_request", "bad_request"],
    ]);
    assert.equal(decodeUtf8(answers[0]?.body ?? new Uint8Array()), "ä\n");
    assert.equal(server.logged.filter((line) => line.includes("request failed")).length, 1);
    const counted = reported.filter(({ route }) => route !== "/v1/combined");
    assert.deepEqual(
      counted.map(({ code }) => code).sort(),
      answers.map(({ status }) => status).sort(),
    );
    await requestsAre(server, 0);
    assert.equal(server.keyspace.callLimits.load.heldBytes, 0);
  });

  test("finishes jobs in one command, each with its own answer", async (context) => {
    const { server, post, send, reported } = await start(context);
    await send(...[1, 2, 3].map((at) => part("PUT", `/v1/kv/{q}/${at}`, {}, "job")));
    const taken = await server.request({ method: "POST", url: "/v1/queues/{q}/?count=3&owner=w" });
    const [first, second, third] = taken.json().items;
    const commands: string[] = [];
    server.service.intercept = (_context, { type }) => void commands.push(type);
    const path = `/v1/queues/${first.key}?token=${first.token}`;
    const finish = part("DELETE", path, { "idempotency-key": "k" });
    const late = part("DELETE", `/v1/queues/${second.key}?token=${first.token}`);
    assert.deepEqual((await send(finish, late)).map(codeOf), [200, "lock_lost"]);
    assert.deepEqual(commands, ["batch"]);
    assert.equal(reported.filter(({ route }) => route === "/v1/queues/*").length, 3);
    const again = await send(finish, part("DELETE", `/v1/queues/{q}/3?token=${third.token}`));
    assert.deepEqual(again.map(codeOf), [200, 200]);
    assert.equal(again[0]?.header("flotilla-replayed"), "true");
    assert.equal((await post(part("POST", "/v1/queues/{q}/"))).statusCode, 400);
    await requestsAre(server, 0);
  });

  test("does nothing if any part is malformed", async (context) => {
    const { server, post } = await start(context);
    const good = part("PUT", "/v1/kv/a", {}, "x");
    const malformed = [
      ...["\n", "[]\n", "null\n", "{\n", part("HEAD", "/v1/kv/a"), part("GET", "/v1/users")],
      ...[part("GET", "/v1/kv/ä"), part("GET", `/v1/kv/${"a".repeat(9000)}`), good.repeat(256)],
      part("PUT", "/v1/kv/b", { "content-encoding": "gzip" }),
      part("PUT", "/v1/kv/b", { "content-type": "a\r\nb: c" }),
      part("PUT", "/v1/kv/b", { "if-match": 1 }),
      '{"method":"PUT","path":"/v1/kv/b","body":"x"}\n',
      ...[-1, 1.5, 1, 4].map(
        (bytes) => `{"method":"PUT","path":"/v1/kv/b","body_bytes":${bytes}}\nxy\n`,
      ),
    ];
    for (const bad of malformed) {
      assert.equal((await post(good + bad)).statusCode, 400, bad.slice(0, 80));
    }
    assert.equal((await post("")).statusCode, 400);
    assert.equal((await post(good, { "if-match": "1" })).statusCode, 400);
    assert.equal((await post(part("PUT", "/v1/kv/a", {}, "x".repeat(600_000)))).statusCode, 413);
    assert.equal((await server.request({ url: "/v1/kv/a" })).statusCode, 404);
  });

  test("sends the writes of a shard as one command, unless they have their own timeout", async (context) => {
    const { server, send } = await start(context);
    const types: string[] = [];
    server.service.intercept = (_context, { type }) => void types.push(type);
    const paths = ["a", "a", "a?timeout=1s", "a"].map((key) => `/v1/kv/${key}`);
    await send(...paths.map((path) => part("DELETE", path)));
    assert.deepEqual(types.sort(), ["batch", "delete"]);
  });

  test("counts each part toward the client's limit of requests", async (context) => {
    const { send } = await start(context, { inflightRequestsMax: 10 });
    const answers = await send(...[..."abcdef"].map((key) => part("PUT", `/v1/kv/${key}`)));
    assert.deepEqual(answers.map(codeOf), [201, 201, 201, 201, "client_limit", "client_limit"]);
  });

  test("counts unread answers and unfinished parts until they are gone", async (context) => {
    const { server } = await start(context);
    await server.request({ method: "PUT", url: "/v1/kv/big", payload: "x".repeat(1024 * 1024) });
    const slow = Promise.withResolvers<void>();
    server.service.intercept = (_context, { type }) => (type === "put" ? slow.promise : undefined);
    const body = part("PUT", "/v1/kv/slow") + part("GET", "/v1/kv/big").repeat(40);
    const socket = connect((await server.listen()).port, "127.0.0.1");
    const head = `POST /v1/combined HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${body.length}`;
    socket.write(`${head}\r\n\r\n${body}`);
    await once(socket, "readable");
    assert.ok(server.keyspace.callLimits.load.heldBytes > 16 * 1024 * 1024);
    socket.destroy();
    await requestsAre(server, 2);
    slow.resolve();
    await requestsAre(server, 0);
    assert.equal(server.keyspace.callLimits.load.heldBytes, 0);
  });
});
