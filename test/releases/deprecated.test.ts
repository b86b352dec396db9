import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, before, describe, test } from "node:test";
import { promisify } from "node:util";
import type { InjectOptions } from "fastify";
import { startsNode } from "../../client/cli/programs.ts";
import { Flotilla } from "../../client/index.ts";
import { currentNamesOnly } from "../../client/connection/http/wire.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { defaultConfig, readConfig } from "../../server/base/config/config.ts";
import { deprecationWarnings } from "../../server/base/config/deprecated.ts";
import { startServer, type TestServer } from "../server/support.ts";
import { launcher } from "../support/command.ts";
import { limits } from "../support/limits.ts";
import { readEvents } from "../support/sse.ts";

const limit = { timeout: limits.jobMs };

describe("a program of release 200dab47", limit, () => {
  let server: TestServer;
  before(async () => void (server = await startServer()));
  after(() => server.close());

  const send = (line: string, payload: string | object = "", headers = {}) => {
    const [method, url] = line.split(" ");
    return server.request({ method, url, payload, headers } as InjectOptions);
  };
  const json = async (...request: Parameters<typeof send>) => (await send(...request)).json();

  test("asks for the previous record with prev", async () => {
    await send("PUT /v1/kv/p", "1");
    assert.equal((await json("PUT /v1/kv/p?prev=1", "2")).previous.value, "1");
    const operations = [{ op: "put", key: "p", value: "3", prev: true }];
    assert.equal((await json("POST /v1/batch", { operations })).results[0].previous.value, "2");
    const success = [{ op: "delete", key: "p", prev: true }];
    assert.equal((await json("POST /v1/txn", { success })).results[0].previous.value, "3");
    await send("PUT /v1/kv/p", "4");
    const { url } = await server.listen();
    const signal = AbortSignal.timeout(limits.stepMs);
    const previous = [];
    for await (const { event, data } of readEvents(`${url}/v1/watch?key=p&prev`, {}, signal)) {
      if (event === "delete") {
        previous.push(JSON.parse(data).previous.value);
        break;
      }
      previous.push((await json("DELETE /v1/kv/p?prev")).previous?.value);
    }
    assert.deepEqual(previous, ["4", "4"]);
  });

  test("compares with numbers and with mod_revision", async () => {
    const revision = Number((await json("PUT /v1/kv/c", "7")).revision);
    const holds = async (target: string, value: number) =>
      (await json("POST /v1/txn", { compare: [{ key: "c", target, value }] })).succeeded;
    assert.deepEqual([await holds("version", 1), await holds("version", 2)], [true, false]);
    assert.equal(await holds("mod_revision", revision), true);
    assert.equal(await holds("create_revision", revision + 1), false);
  });

  test("is still refused what is wrong or ambiguous", async () => {
    const put = { op: "put", key: "bad", value: "" };
    const compare = (target: string, value: number) => ({ compare: [{ key: "c", target, value }] });
    const requests = [
      ["PUT /v1/kv/bad?prev=1&previous=0", "", /previous is given twice/],
      ["GET /v1/kv/bad?prev=1", "", /no parameter "prev"/],
      ["POST /v1/batch", { operations: [{ ...put, prev: true, previous: false }] }, /"prev"/],
      ["POST /v1/batch", { operations: [{ ...put, prev: "yes" }] }, /"prev"/],
      ["POST /v1/batch", { operations: [{ op: "get", key: "a", prev: true }] }, /"prev"/],
      ["POST /v1/batch", { operations: [{ ...put, prev: true, tll: "1s" }] }, /"tll"/],
      ["POST /v1/batch", { operations: [{ ...put, prev: true, key: "\ud800" }] }, /Unicode/],
      ["POST /v1/batch", { operations: [null] }, /must be an object/],
      ["POST /v1/txn", compare("value", 7), /"value" of compare 0/],
      ["POST /v1/txn", compare("version", 1.5), /"value" of compare 0/],
      ["POST /v1/txn", compare("number", 2 ** 53), /"value" of compare 0/],
    ] as const;
    for (const [line, payload, detail] of requests) {
      const problem = await json(line, payload);
      assert.equal(problem.status, 400, line);
      assert.match(problem.detail, detail);
    }
    assert.equal((await send("GET /v1/kv/bad")).statusCode, 404);
  });

  test("finds the old names in answers, unless it declines them", async () => {
    await send("PUT /v1/kv/t?ttl=1h", "text");
    await send("POST /v1/locks/l", { owner: "a", ttl: "1h" });
    const txn = { success: [{ op: "put", key: "r", value: "" }] };
    await send("PUT /v1/kv/once", "", { "idempotency-key": "k" });
    await send("POST /v1/txn", txn, { "idempotency-key": "t" });
    const namesOf = async (given: object) => {
      const batch = { operations: [{ op: "get", key: "t" }] };
      const [get] = (await json("POST /v1/batch", batch, given)).results;
      const { headers } = await send("GET /v1/kv/t", "", given);
      const put = await send("PUT /v1/kv/once", "", { ...given, "idempotency-key": "k" });
      const repeated = await send("POST /v1/txn", txn, { ...given, "idempotency-key": "t" });
      const appended = await json("POST /v1/kv/log?op=append", "abc", given);
      const locks = await json("GET /v1/locks", "", given);
      const { nodes, shards } = await json("GET /v1/cluster", "", given);
      const place = await json("GET /v1/cluster/ring/t", "", given);
      return [
        ...Object.entries(get.record).map(([name, value]) => [get[name], value]),
        [headers["flotilla-expires-in"], headers["flotilla-expires-in-ms"]],
        [put.headers["idempotency-replayed"], put.headers["flotilla-replayed"]],
        [repeated.headers["idempotency-replayed"], repeated.headers["flotilla-replayed"]],
        [appended.length, appended.value_bytes],
        [locks.locks, locks.items],
        [nodes[0].id, nodes[0].node_id],
        [shards[1].id, shards[1].shard],
        [place.leader_address, place.leader_http_address],
      ];
    };
    for (const [old, current] of await namesOf({})) {
      assert.notEqual(current, undefined);
      assert.deepEqual(old, current);
    }
    for (const [old, current] of await namesOf(currentNamesOnly)) {
      assert.notEqual(current, undefined);
      assert.equal(old, undefined);
    }
  });

  test("names keys and locks by key64, and reads a stream of lines", async () => {
    const { revision } = await json("PUT /v1/kv?key64=_w", "binary");
    const poll = "GET /v1/kv?key64=_w&redirect=0&wait=1ms";
    assert.equal((await send(poll, "", { "if-none-match": `"${revision}"` })).statusCode, 304);
    const lines = await send("GET /v1/kv?prefix=%ff", "", { accept: "application/x-ndjson" });
    assert.equal(JSON.parse(lines.payload).value, "binary");
    assert.equal((await send("DELETE /v1/kv?key64=_w", "", { "if-match": '"0"' })).statusCode, 412);
    const deletion = await json("DELETE /v1/kv?key64=_w&prev=1");
    assert.deepEqual([deletion.deleted, deletion.previous.value], [true, "binary"]);
    await send("POST /v1/locks?key64=_w", { owner: "b", ttl: "1h" });
    assert.equal((await json("GET /v1/locks?key64=_w")).holder.owner, "b");
  });

  test("gets the OpenAPI document at its old addresses, with old names marked", async () => {
    const { payload } = await send("GET /openapi.json");
    assert.equal((await send("GET /docs/json")).payload, payload);
    assert.equal((await send("GET /docs/yaml")).payload, payload);
    const marked = new Set<string>();
    JSON.parse(payload, (name, value) => {
      if (value?.deprecated === true) {
        assert.equal(value.example, undefined);
        marked.add(value.name ?? (/^\d/.test(name) ? value.type : name));
      }
      return value;
    });
    const names = "prev integer locks length id leader_address encoding content_type ttl_ms";
    for (const name of [...names.split(" "), "Flotilla-Expires-In", "Idempotency-Replayed"]) {
      assert.ok(marked.has(name), name);
    }
  });
});

test("the memory budget counts old members, and the client gets none", limit, async (context) => {
  const valueBytes = 700_000;
  const keys = ["a", "b", "c", "d", "e", "f", "g"];
  const changes = { ownerBytesMax: 1.5 * valueBytes, heldBytesMax: 1.9 * valueBytes };
  const server = await startServer(changes, { budget: new Budget(defaultConfig(changes)) });
  const accepts = new Set<unknown>();
  server.app.fastify.server.on("request", ({ headers }) => accepts.add(headers.accept));
  const client = new Flotilla({ endpoints: (await server.listen()).url });
  context.after(() => client.close().then(() => server.close()));
  for (const key of keys) {
    await client.put(key, "x".repeat(valueBytes / keys.length));
  }
  assert.deepEqual([...accepts], [currentNamesOnly.accept]);
  const payload = { operations: keys.map((key) => ({ op: "get", key })) };
  const read = (headers = {}) =>
    server.request({ method: "POST", url: "/v1/batch", payload, headers });
  assert.equal((await read(currentNamesOnly)).statusCode, 200);
  assert.match((await read()).json().detail, /its answer was discarded/);
});

test("replaced settings override their limit or have no effect, with a warning", limit, () => {
  const flags = ["--watchers-max=0", "--row-cache-bytes", "1MiB", "--uncommitted-bytes-max=1MiB"];
  const reading = readConfig(flags, { FLOTILLA_WATCH_BUFFER_BYTES: "1KiB" }, "");
  assert.ok(reading.type === "config");
  const { given } = reading.config;
  assert.deepEqual(
    reading.config,
    defaultConfig({ watchersMax: 0, rowCacheBytes: 2 ** 20, given }),
  );
  assert.deepEqual(deprecationWarnings(given), [
    "--watchers-max (FLOTILLA_WATCHERS_MAX) is deprecated and overrides a limit of --memory-budget",
    "--row-cache-bytes (FLOTILLA_ROW_CACHE_BYTES) is deprecated and overrides a limit of --memory-budget",
    "--watch-buffer-bytes (FLOTILLA_WATCH_BUFFER_BYTES) is deprecated and has no effect; use --memory-budget",
    "--uncommitted-bytes-max (FLOTILLA_UNCOMMITTED_BYTES_MAX) is deprecated and has no effect; use --memory-budget",
  ]);
  assert.equal(readConfig(["--watchers-max=many"], {}, "").type, "errors");
});

test("flotilla with the flags of a node and without a command runs the node", limit, async () => {
  for (const line of ["--node-id n2", "--insecure --http-host=0.0.0.0", "--data get --shards 2"]) {
    assert.equal(startsNode(line.split(" ")), true, line);
  }
  for (const line of ["--help", "--key k.pem", "--verbose status", "--output=json get --data"]) {
    assert.equal(startsNode(line.split(" ")), false, line);
  }
  const run = (words: string[], env = {}) =>
    promisify(execFile)(process.execPath, [launcher, ...words], { env });
  assert.match((await run(["--node-id", "n2", "--print-config"])).stdout, /^node-id = n2 /);
  await assert.rejects(run([], { FLOTILLA_NODE_ID: "not valid" }), /FLOTILLA_NODE_ID .* must be/);
  await assert.rejects(run([]), /Usage: flotilla/);
});
