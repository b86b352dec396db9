import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import type { InjectOptions } from "fastify";
import { Flotilla } from "../../client/index.ts";
import { ShardId } from "../../cluster/types.ts";
import { Budget } from "../../server/base/budget/budget.ts";
import { type Config, settingsTable } from "../../server/base/config/config.ts";
import { flagOf } from "../../server/base/config/setting-kinds.ts";
import { etcdErrorOf } from "../../server/protocols/etcd/errors.ts";
import { overloadOf, reasonOf, tooManyTransactions } from "../../server/routing/failures.ts";
import { flotillaWith } from "../support/command.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { startServer, type TestServer } from "./support.ts";

/** A request, or a function that meets a limit and returns the text of the refusal. */
type Attempt = InjectOptions | ((server: TestServer) => Promise<string> | string);

interface Limit {
  /** For a size, its name in the table of docs/limits.md. */
  readonly name: string;
  readonly config?: Partial<Config>;
  /** The words that every refusal must contain: the value, and the flag if there is one. */
  readonly says: readonly string[];
  readonly attempts: readonly Attempt[];
}

const MiB = 1024 * 1024;
const x = (length: number) => "x".repeat(length);
const many = (count: number, item: unknown) => Array(count).fill(item);
const http = (line: string, payload?: object | string, headers = {}) => {
  const [method, url] = line.split(" ");
  return { method, url: `/v1/${url}`, payload, headers } as InjectOptions;
};
const batch = (...operations: object[]) => http("POST batch", { operations });
const txn = (...success: object[]) => http("POST txn", { success });
const inJson = (operation: object) => [batch(operation), txn(operation)];
const lock = (members: object) => ({ owner: "o", ttl: "1s", ...members });
const get = { op: "get", key: "a" };

function combined(line: string, body = "", count = 1): InjectOptions {
  const { method, url: path } = http(line);
  const head = JSON.stringify({ method, path, body_bytes: body.length });
  return http("POST combined", `${head}\n${body && `${body}\n`}`.repeat(count));
}

const aloneAndCombined = (line: string, body = "") => [http(line, body), combined(line, body)];

/** Sends some requests, and returns the last answer. */
function steps(...requests: InjectOptions[]) {
  return async (server: TestServer) => {
    let body = "";
    for (const request of requests) {
      body = (await server.request(request)).body;
    }
    return body;
  };
}

/** Sends the start of a request, and waits for the answer. */
function unfinished(start: string) {
  return async (server: TestServer) => {
    const socket = connect((await server.listen()).port, "127.0.0.1");
    socket.write(start);
    const answer = await new Promise((resolve) => socket.once("data", resolve));
    socket.end();
    return `${String(answer)}${await text(socket)}`;
  };
}

/** Returns the first refusal of `take`, which is called for some clients in turn. */
function filled(clients: number, take: (account, server: TestServer) => Error | null) {
  return (server: TestServer) => {
    const budget = new Budget(server.keyspace.limits as Config);
    for (let at = 0; ; at += 1) {
      const refusal = take(budget.open(`client ${at % clients}`), server);
      if (refusal !== null) {
        return refusal.message;
      }
    }
  };
}

const enter = (account, { keyspace }: TestServer) =>
  keyspace.callLimits.enter(account, { hold: () => null } as never, 0, "short");
const transfer = (account, { keyspace }: TestServer) => keyspace.callLimits.enterTransfer(account);
const hold = (account) => account.hold(MiB);
const last = (account) => account.lastingRefusal(MiB) ?? account.addLasting(MiB) ?? null;
const forwarded = (account) => {
  const refusal = hold(account);
  return refusal && overloadOf(ShardId(1), reasonOf(refusal) ?? "");
};
const onEtcdPort = (account) => {
  const refusal = hold(account);
  return refusal && etcdErrorOf(refusal);
};

const key = x(101);
const value = x(1001);
const digits = "9".repeat(4096);
const ttls = ["36500d", "3650d1ms", "1767225600s", "1767225600000ms", "1767225600"];
const paged = ["GET kv?", "DELETE kv?prefix=a&", "GET locks?", "GET queues/q/?"];
const impatient = { headersTimeoutMs: 110, bodyTimeoutMs: 120, valueBytesMax: 1000 };

const table: readonly Limit[] = [
  {
    name: "a key",
    config: { keyBytesMax: 100 },
    says: ["100 bytes", "--key-bytes-max"],
    attempts: [
      ...["GET", "PUT", "DELETE"].flatMap((method) => aloneAndCombined(`${method} kv/${key}`)),
      ...["increment", "append", "touch"].map((op) => http(`POST kv/${key}?op=${op}&ttl=1s`)),
      ...["prefix", "start", "end", "delimiter"].map((name) => http(`GET kv?${name}=${key}`)),
      ...["get", "delete", "increment"].flatMap((op) => inJson({ op, key })),
      ...["GET", "PUT", "POST"].map((method) => http(`${method} queues/${key}`)),
      ...["POST", "PUT"].map((method) => http(`${method} locks/${key}`, lock({}))),
      ...["prefix", "key"].map((name) => http(`GET watch?${name}=${key}`)),
      http(`GET kv/${x(5000)}`),
      http(`GET kv/${key}?wait=1s`),
      http(`PUT kv/${key}`, x(2 * MiB)),
      http(`DELETE kv?prefix=${key}`),
      http("POST txn", { compare: [{ key, target: "exists" }] }),
      http(`GET locks/${key}`),
      http(`GET locks?prefix=${key}`),
      http(`PUT queues/${x(89)}/`),
      http(`POST queues/q/?attempts=1&failed=${key}`),
      http(`DELETE queues/${key}?token=1`),
      http(`PATCH queues/${key}?token=1`, {}),
      http("POST requeue", { from: `${key}/`, to: "q/" }),
      http(`PUT ttl-groups/${key}?ttl=1s`),
      http(`GET terraform/${key}`),
      http(`GET cluster/ring/${key}`),
    ],
  },
  {
    name: "an ordinary value",
    config: { valueBytesMax: 1000 },
    says: ["1000 bytes", "--value-bytes-max"],
    attempts: [
      ...aloneAndCombined("PUT kv/a", value),
      ...aloneAndCombined("POST kv/a?op=append", value),
      ...["put", "append"].flatMap((op) => inJson({ op, key: "a", value })),
      ...[http("POST kv/a?op=append", "x"), ...inJson({ op: "append", key: "a", value: "x" })].map(
        (append) => steps(http("PUT kv/a", x(1000)), append),
      ),
      http("PUT queues/q/", value),
      http("POST terraform/a", value),
      http("PUT kv/a", "", { "content-length": 200 * MiB }),
    ],
  },
  {
    name: "a large value",
    config: { valueBytesMax: 100, largeValueBytesMax: 1000 },
    says: ["1000 bytes", "--large-value-bytes-max"],
    attempts: ["PUT kv/a", "PUT queues/q/", "POST terraform/a"].map((line) => http(line, value)),
  },
  {
    name: "parts of a batch or transaction",
    config: { batchOperationsMax: 3 },
    says: ["up to 3 ", "--batch-operations-max"],
    attempts: [
      ...[4, 2000].flatMap((count) => [batch(...many(count, get)), txn(...many(count, get))]),
      http("POST txn", { failure: many(4, get) }),
      http("POST txn", { compare: many(4, { key: "a", target: "exists" }) }),
      http("POST txn", { success: [get, get], failure: [get, get] }),
    ],
  },
  {
    name: "body of a batch or transaction",
    config: { batchBytesMax: 2000 },
    says: ["2000 bytes", "--batch-bytes-max"],
    attempts: [
      ...inJson({ op: "put", key: "a", value: x(2000) }),
      http("POST batch", {}, { "content-length": 200 * MiB }),
      http("PATCH queues/a?token=1", { error: x(2000) }),
      http("POST requeue", { from: x(2000) }),
    ],
  },
  {
    name: "values in the answer to a batch",
    config: { batchBytesMax: 2000 },
    says: ["2000 bytes", "--batch-bytes-max"],
    attempts: [steps(http("PUT kv/a", x(2001)), batch(get))],
  },
  {
    name: "values that a transaction reads",
    says: [`${4 * MiB} bytes`],
    attempts: [steps(http("PUT kv/a", x(MiB)), txn(...many(5, get)))],
  },
  {
    name: "a number to add or compare",
    says: ["4096 digits"],
    attempts: [
      ...aloneAndCombined(`POST kv/a?op=increment&by=${digits}9`),
      ...inJson({ op: "increment", key: "a", by: `${digits}9` }),
      http("POST txn", { compare: [{ key: "a", target: "number", value: `${digits}9` }] }),
      ...[http("POST kv/a?op=increment"), ...inJson({ op: "increment", key: "a" })].flatMap((add) =>
        [digits, `${digits}9`].map((stored) => steps(http("PUT kv/a", stored), add)),
      ),
    ],
  },
  {
    name: "the value of a lock",
    says: ["4096 bytes"],
    attempts: [4097, 100_000].map((length) => http("POST locks/a", lock({ value: x(length) }))),
  },
  {
    name: "URL and headers of a request",
    says: ["16 KiB"],
    attempts: [unfinished(`GET /v1/kv/${x(17_000)} HTTP/1.1\r\n`)],
  },
  {
    name: "keys and prefixes of a watch",
    says: ["100 keys and prefixes"],
    attempts: [http(`GET watch?${Array.from({ length: 101 }, (_, at) => `key=${at}`).join("&")}`)],
  },
  {
    name: "the owner of a lock",
    says: ["256 characters"],
    attempts: [
      ...["POST", "PUT"].map((method) => http(`${method} locks/a`, lock({ owner: x(257) }))),
      ...["DELETE locks/a", "POST queues/q/", "DELETE queues/a"].map((line) =>
        http(`${line}?owner=${x(257)}`),
      ),
    ],
  },
  {
    name: "the queue of a lock",
    says: ["1000 places", "262144 bytes"],
    attempts: [
      async (server) => {
        const acquire = (owner: string) =>
          http("POST locks/a?wait=1ms&stay", lock({ owner, ttl: "1h", value: x(4096) }));
        return steps(...Array.from({ length: 70 }, (_, at) => acquire(`o${at}`)))(server);
      },
    ],
  },
  {
    name: "a time to live",
    says: ["up to 3650d", "not a timestamp"],
    attempts: [
      ...ttls.flatMap((ttl) => [
        ...aloneAndCombined(`PUT kv/a?ttl=${ttl}`),
        ...["increment", "append", "touch"].map((op) => http(`POST kv/a?op=${op}&ttl=${ttl}`)),
        ...["PUT kv/a?ttl=new:", "PUT queues/q/?ttl=", "POST queues/q/?ttl="].map((line) =>
          http(line + ttl),
        ),
        http(`PUT ttl-groups/g?ttl=${ttl}`),
      ]),
      ...[...ttls, 1_767_225_600].flatMap((ttl) => [
        ...["put", "append"].flatMap((op) => inJson({ op, key: "a", value: "", ttl })),
        ...inJson({ op: "increment", key: "a", ttl }),
        ...["POST", "PUT"].map((method) => http(`${method} locks/a`, lock({ ttl }))),
        http("POST users/a/tokens", { ttl }),
      ]),
    ],
  },
  {
    name: "the keys of a TTL group",
    config: { batchOperationsMax: 1000 },
    says: ["1000 keys", "65536 bytes"],
    attempts: [
      steps(
        http("PUT ttl-groups/{g}?ttl=1h"),
        batch(
          ...Array.from({ length: 70 }, (_, at) => {
            return { op: "put", key: `{g}${at}${x(1000)}`, value: "", ttl: "group:{g}" };
          }),
        ),
      ),
    ],
  },
  {
    name: "a delay",
    says: ["366d"],
    attempts: [
      ...["delay=367d", "delay=36500d", "at=2999-01-01T00:00:00Z"].flatMap((query) => [
        http(`PUT kv/a?${query}`),
        http(`PUT queues/q/?${query}`),
      ]),
      ...inJson({ op: "put", key: "a", value: "", delay: "367d" }),
      http("PATCH queues/a?token=1", { delay: "367d" }),
      http("POST queues/q/?backoff=367d"),
    ],
  },
  {
    name: "a timeout or a wait",
    config: { requestTimeoutMaxMs: 20_000 },
    says: ["20000ms", "--request-timeout-max-ms"],
    attempts: [
      ...["timeout=21s", "wait=21s", "wait=36500d"].flatMap((query) => [
        http(`GET kv/a?${query}`),
        http(`POST locks/a?${query}`, lock({})),
        http(`POST queues/q/?${query}`),
      ]),
      ...["PUT kv/a", "GET kv", "PUT ttl-groups/g", "GET terraform/a", "POST restores"].map(
        (line) => http(`${line}?timeout=21s`),
      ),
      http("POST batch?timeout=21s", { operations: [] }),
    ],
  },
  { name: "the time of a watch", says: ["1d"], attempts: [http("GET watch?timeout=2d")] },
  { name: "staleness", says: ["365d"], attempts: [http("GET kv/a?max_staleness=366d")] },
  {
    name: "the items of a page",
    config: { pageItemsMax: 200 },
    says: ["200 items", "--page-items-max"],
    attempts: paged.flatMap((line) =>
      ["201", digits].map((limit) => http(`${line}limit=${limit}`)),
    ),
  },
  {
    name: "the size of a page",
    config: { pageBytesMax: 2000 },
    says: ["2000 bytes", "--page-bytes-max"],
    attempts: [http("GET kv?max_bytes=2001")],
  },
  { name: "the jobs of a take", says: ["100"], attempts: [http("POST queues/q/?count=101")] },
  { name: "a watch", says: ["100 keys"], attempts: [http(`GET watch?${"key=a&".repeat(101)}`)] },
  {
    name: "a content type or an idempotency key",
    says: ["255"],
    attempts: [
      http("PUT kv/a", "v", { "content-type": `a/${x(254)}` }),
      ...inJson({ op: "put", key: "a", value: "", content_type: x(256) }),
      http("PUT kv/a", "v", { "idempotency-key": x(256) }),
    ],
  },
  { name: "combined parts", says: ["256 parts"], attempts: [combined("GET kv/a", "", 257)] },
  { name: "a combined body", says: ["524288 bytes"], attempts: [combined("PUT kv/a", x(MiB))] },
  { name: "Terraform's lock", says: ["16384"], attempts: [http("LOCK terraform/a", x(20_000))] },
  {
    name: "the records of a restore",
    says: [" bytes", "--value-bytes-max"],
    attempts: [http("POST restores", x(20 * MiB))],
  },
  {
    name: "the time for a head",
    config: impatient,
    says: ["110ms", "--headers-timeout-ms"],
    attempts: [unfinished("GET /v1/kv/a HTTP/1.1\r\n")],
  },
  ...[0, 5000].map((largeValueBytesMax) => ({
    name: `the time for ${largeValueBytesMax > 0 ? "a part of a stream" : "a body"}`,
    config: { ...impatient, largeValueBytesMax },
    says: ["120ms", "--body-timeout-ms"],
    attempts: [
      unfinished(
        `PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: ${largeValueBytesMax || 9}\r\n\r\nx`,
      ),
    ],
  })),
  ...[1, 9].flatMap((clients) => {
    const whose = clients === 1 ? "of a client" : "of a node";
    const part = clients === 1 ? 0.5 : 1;
    return [
      {
        name: `the requests ${whose}`,
        says: [`${part * 4096} requests`, "--inflight-requests-max"],
        attempts: [filled(clients, enter)],
      },
      {
        name: `the transfers ${whose}`,
        says: [`${part * 128} uploads`, "--memory-budget"],
        attempts: [filled(clients, transfer)],
      },
      {
        name: `the memory ${whose}`,
        says: [`${part * 192 * MiB} bytes`, "--memory-budget"],
        attempts: [hold, last, forwarded, onEtcdPort].map((take) => filled(clients, take)),
      },
    ];
  }),
  {
    name: "the memory of a request",
    says: [`${72 * MiB} bytes`, "--memory-budget"],
    attempts: [filled(1, (account) => account.hold(100 * MiB))],
  },
  {
    name: "watches and waits",
    config: { watchersMax: 0 },
    says: ["0 watches", "--memory-budget"],
    attempts: [
      http("GET watch"),
      http("GET kv/a?wait=1s"),
      http("POST queues/q/?wait=1s"),
      steps(http("POST locks/a", lock({})), http("POST locks/a?wait=1s", lock({ owner: "p" }))),
    ],
  },
  {
    name: "deadlines",
    says: ["1000 bytes", "--memory-budget"],
    attempts: [() => overloadOf(ShardId(1), "deadlines 1000").message],
  },
  {
    name: "the open transactions of a shard",
    says: ["4096", `${32 * MiB} bytes`],
    attempts: [() => tooManyTransactions(ShardId(1)).message],
  },
];

async function start(context: TestContext, config: Partial<Config> = {}) {
  const server = await startServer(config);
  context.after(() => server.close());
  return server;
}

for (const { name, config, says, attempts } of table) {
  test(`a refusal names its limit: ${name}`, async (context) => {
    const server = await start(context, config);
    const wrong: string[] = [];
    for (const [at, attempt] of attempts.entries()) {
      const answer = await (typeof attempt === "function" ? attempt : steps(attempt))(server);
      const detail = /"detail":"((?:\\.|[^"])*)"/.exec(answer)?.[1] ?? answer;
      if (!says.every((words) => detail.includes(words)) || detail.includes("with its unit")) {
        wrong.push(`${at} ${String(attempt["url"]).slice(0, 50)}: ${detail.slice(0, 200)}`);
      }
    }
    assert.deepEqual(wrong, []);
  });
}

test("every size in the manual, and every flag of a maximum, has a case", async () => {
  const page = await readFile(new URL("../../docs/limits.md", import.meta.url), "utf8");
  const rows = /## Sizes\n\n(?:\|.*\n){2}((?:\|.*\n)+)/.exec(page)?.[1].trim().split("\n");
  for (const row of rows ?? assert.fail("the page has no table of sizes")) {
    const cells = row.split("|").map((cell) => cell.replace(/[[\]`]|\(.*\)/g, "").trim());
    const limit = table.find(({ name }) => name === cells[1]);
    assert.ok(limit && (cells[3] === "fixed" || limit.says.includes(cells[3])), row);
  }
  const named = new Set(table.flatMap(({ says }) => says));
  const missing = Object.keys(settingsTable)
    .map((name) => `--${flagOf(name)}`)
    .filter((flag) => /-max(-|$)/.test(flag) && !named.has(flag));
  assert.deepEqual(
    new Set(missing),
    new Set([
      // These two pace the messages between nodes.
      "--append-bytes-max",
      "--inflight-messages-max",
      // Clients of etcd match the exact text of this refusal.
      "--etcd-request-bytes-max",
      // This bounds the age of a node's users, and nothing in a request.
      "--revocation-delay-max",
    ]),
  );
});

test("the client and the command pass a refusal on", async (context) => {
  const server = await start(context, { keyBytesMax: 100, valueBytesMax: 1000 });
  const { url } = await server.listen();
  const client = new Flotilla({ endpoints: url });
  context.after(() => client.close());
  await assert.rejects(client.get(key), /100 bytes \(--key-bytes-max\)/);
  await assert.rejects(client.deletePrefix(key), /100 bytes \(--key-bytes-max\)/);
  await assert.rejects(client.put("a", value), /1000 bytes \(--value-bytes-max\)/);
  await assert.rejects(client.batch(many(129, get)), /128 .*--batch-operations-max/);
  await assert.rejects(client.get("a", { wait: "2m" }), /60000ms \(--request-timeout-max-ms\)/);
  for (const ttl of ["36500d", 1_767_225_600_000] as const) {
    await assert.rejects(client.put("a", "", { ttl }), /up to 3650d/);
    await assert.rejects(client.batch([{ op: "put", key: "a", value: "", ttl }]), /up to 3650d/);
    await assert.rejects(client.lock("a", { ttl }), /up to 3650d/);
  }

  const flotilla = flotillaWith(await temporaryDirectory(context), { FLOTILLA_ENDPOINTS: url });
  for (const [words, expected] of [
    [["put", key, "v"], /--key-bytes-max/],
    [["put", "a", "v", "--ttl", "36500d"], /up to 3650d/],
    [["put", "a", "v", "--ttl", "1767225600"], /up to 3650d.*not a timestamp/],
  ] as const) {
    const { stderr } = await flotilla(...words);
    assert.match(stderr, expected);
  }
});
