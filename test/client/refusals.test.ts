// A call gives the right result, or is refused. These tests hold that for all methods.
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import * as browser from "../../client/browser.ts";
import { withTls } from "../../client/calls/shared/tls-option.ts";
import { Flotilla } from "../../client/index.ts";
import { startNode } from "../../client/testing.ts";
import { startServer } from "../server/support.ts";
import { root } from "../tiers.ts";
import { changes, methodOf, methodsOf, ofView, others } from "./methods.ts";
import { answers, refuses, startScriptedNode } from "./scripted-node.ts";

const all = { ...changes, ...others };

test("The tables have every method of the client", () => {
  const client = new Flotilla({ endpoints: "127.0.0.1:1" });
  const parts = Object.entries(client).flatMap(([part, object]) =>
    methodsOf(object).map((name) => `${part}.${name}`),
  );
  const known = new Set([...Object.keys(all).map(methodOf), "within", "close"]);
  assert.deepEqual([...methodsOf(client), ...parts].sort(), [...known].sort());
});

test("Every method refuses an option that it lacks, and sends nothing", async (context) => {
  const node = await startScriptedNode(context, refuses(403, "forbidden"));
  await using client = new Flotilla({ endpoints: node.url });
  const lacking = { concurrency: "work", limit: "list", attempts: "take work", after: "watch" };
  for (const [it, rows] of [
    [client, Object.entries(all)],
    [client.within("v/") as Flotilla, ofView(client, all)],
  ] as const) {
    // The announcements have no options.
    for (const [name, call] of rows.filter(([, each]) => each.length === 3)) {
      for (const [option, methods] of Object.entries(lacking)) {
        if (!methods.split(" ").includes(name)) {
          const calling = async () => call(it, "", { [option]: 1 } as never);
          await assert.rejects(calling, new RegExp(`TypeError.*unknown "${option}"`), name);
        }
      }
    }
  }
  await assert.rejects(client.lock("a", { timeout: 5 } as never), /"timeout"; use wait/);
  await assert.rejects(startNode({ shards: 1 } as never), /"shards"; use flags/);
  assert.deepEqual(node.keys, []);
});

test("An empty idempotency key or list of keys is refused", async (context) => {
  const node = await startScriptedNode(context, refuses(403, "forbidden"));
  await using client = new Flotilla({ endpoints: node.url });
  for (const it of [client, client.within("v/") as Flotilla]) {
    for (const name of ["put", "deletePrefix", "enqueue", "requeue", "take"]) {
      const calling = async () => all[name]?.(it, "", { idempotencyKey: "" } as never);
      await assert.rejects(calling, /TypeError.*idempotency key.*empty/, name);
    }
    for (const options of [{ key: [] }, { prefix: [] }, { key: [], prefix: [] }]) {
      assert.throws(() => it.watch(options), /TypeError.*empty/);
      await assert.rejects(it.mirror(options), /TypeError.*empty/);
    }
  }
  assert.deepEqual(node.keys, []);
});

test("A client refuses an option that it lacks", () => {
  for (const [option, advice] of [
    ["prefix", /within/],
    ["ssl", /"tls"/],
    ["url", /"endpoints"/],
    ["password", /"token"/],
    ["timeOut", /timeout/],
  ] as const) {
    for (const Client of [Flotilla, browser.Flotilla]) {
      const create = () => new Client({ endpoints: "127.0.0.1:1", [option]: "x" });
      assert.throws(create, { name: "TypeError", message: advice });
    }
  }
});

test("Every prefix of a view or a queue needs a final separator", async (context) => {
  const node = await startScriptedNode(context, refuses(403, "forbidden"));
  await using client = new Flotilla({ endpoints: node.url });
  for (const it of [client, client.within("v/")]) {
    for (const name of ["mail", "tenant1", "caf\u00e9", "cafe\u0301"]) {
      for (const call of [
        async () => it.within(name),
        () => it.enqueue(name, "job"),
        () => it.take(name),
        () => it.take("q/", { attempts: 1, failed: name }),
        () => it.work(name, {}, async () => {}),
        () => it.work("q/", { attempts: 1, failed: name }, async () => {}),
        () => it.queue(name),
        () => it.requeue("q/", name),
      ]) {
        await assert.rejects(call, /TypeError.*separator/, String(call));
      }
    }
    await assert.rejects(it.enqueue("", "job"), TypeError);
    ["a:", "{a}", "a_", ""].forEach((prefix) => it.within(prefix));
  }
  assert.deepEqual(node.keys, []);
});

test("No method changes a key whose name only begins like its argument", async (context) => {
  const server = await startServer();
  context.after(() => server.close());
  await using client = new Flotilla({ endpoints: (await server.listen()).url });
  for (const [at, [name, call]] of ofView(client, all).entries()) {
    const p = `{${at}}`;
    const neighbours = ["k0", "new0", "l0", "group0", "q0", "other0"].map((key) => p + key);
    await Promise.all([...neighbours, `${p}k`, `${p}q/1`].map((key) => client.put(key, "1")));
    const result = await Promise.resolve(call(client, p)).catch((error: unknown) => {
      assert.deepEqual([name, Object(error).code], ["work", "queue_empty"]);
    });
    await Object(result)[Symbol.asyncDispose]?.();
    for (const key of neighbours) {
      assert.equal((await client.get(key))?.version, "1", `${name}: ${key}`);
    }
  }
});

test("No method takes the notice of a gateway for an answer", async (context) => {
  const { url } = await startScriptedNode(context, answers(200, { message: "maintenance" }));
  // A watch that has got an answer goes on trying, and tells its listener why.
  const rows = Object.entries(all).filter(([name]) => !["watch", "mirror"].includes(name));
  const outcomes = rows.map(async ([name, call]) => {
    await using client = new Flotilla({ endpoints: url });
    const code = await Promise.resolve(call(client, "")).then(
      () => "a result",
      (error: { code?: string }) => error.code ?? String(error),
    );
    return code === "bad_answer" ? [] : [`${name}: ${code}`];
  });
  assert.deepEqual((await Promise.all(outcomes)).flat(), []);
});

test("An old list of namespaces is returned only on request", async (context) => {
  const { url } = await startScriptedNode(context, (request, response) => {
    const namespaces = request.url?.endsWith("?consistency=stale") ? [{ name: "asked" }] : [];
    answers(200, { namespaces, is_stale: true })(request, response);
  });
  await using client = new Flotilla({ endpoints: url });
  await assert.rejects(client.namespaces.list(), { code: "no_leader" });
  assert.equal((await client.namespaces.list({ consistency: "stale" }))[0]?.name, "asked");
});

test("Settings of TLS that would have no effect are refused", () => {
  for (const [Client, endpoints, tls, message] of [
    [Flotilla, "https://localhost:1,http://localhost:2", { ca: "pem" }, /http:\/\/.*omit "tls"/],
    [Flotilla, "HTTP://localhost:1", true, /http:\/\/.*omit "tls"/],
    [Flotilla, "localhost:1", { ca: undefined }, /no value.*omit "tls"/],
    [Flotilla, "http://localhost:1", { ca: undefined }, /no value.*omit "tls"/],
    [Flotilla, "https://localhost:1,http://localhost:2", { ca: "" }, /no value.*omit "tls"/],
    [Flotilla, "localhost:1", "pem", /tls: { ca }/],
    [Flotilla, "localhost:1", { caFile: "ca.crt" }, /"tls.caFile"/],
    [Flotilla, "localhost:1", { port: 2 }, /"tls.port"/],
    [Flotilla, "localhost:1", { cert: "pem" }, /only together/],
    [browser.Flotilla, "localhost:1", { ca: "pem" }, /"tls.ca"/],
  ] as const) {
    assert.throws(() => new Client({ endpoints, tls } as never), { name: "TypeError", message });
  }
  for (const [endpoints, tls] of [
    ["localhost:1", { ca: "pem", servername: "b" }],
    ["http://localhost:1", false],
    ["https://localhost:2", { ca: undefined }],
  ]) {
    assert.ok(new Flotilla({ endpoints, tls } as never));
  }
});

test("A token of null is refused", () => {
  const options = { endpoints: "localhost:1", token: null };
  assert.throws(() => new Flotilla(options as never), /"token" is null.*omit it/);
});

test("Beyond loopback, a token gives an address without a scheme TLS", () => {
  const schemeOf = (endpoints: string, token?: string | (() => string)) =>
    withTls({ endpoints, token }, []).endpoints[0]?.split(":")[0];
  for (const address of ["a:1", "localhost.a:1", "127.0.0.1.a", "localhost:1@a", "[::2]:1"]) {
    const tokens = ["secret", () => "secret", undefined, ""];
    const schemes = tokens.map((token) => schemeOf(address, token));
    assert.deepEqual(schemes, ["https", "https", "http", "http"], address);
  }
  for (const address of ["http://a:1", "LOCALHOST", "127.0.0.2:1/store", "[::1]:1"]) {
    assert.equal(schemeOf(address, "secret"), "http", address);
  }
});

/**
 * A part of the line of each warning. None of them may announce a wrong result, a loss or a leak
 * that a refusal could prevent.
 */
const warnings = {
  "work goes on in the background, and no caller is there to be refused": [
    "keeps trying after",
    "a mirror is not connected, and keeps trying",
    "the leadership of ${name} was lost",
    "%s waits and tries again",
    "a watch waits and tries again",
  ],
  "a worker reports a job that stays in its queue": [
    "warn(text);",
    "returns before its start",
    "Call job.finish() if the work is done",
    "was broken off, and stays",
    "logger.warning(text, claim.name, _loss(claim))",
    "logger.warning(text, claim.name, error)",
  ],
  "a failed attempt must be recorded in any case, and the result has the job's true state": [
    "fails in the usual way",
    "logger.warning(text, claim.name, *wish, refusal)",
  ],
  "the value means the same as none": [
    "an empty owner is ignored",
    "an empty content_type is ignored",
    "initial is ignored, because the watch continues",
  ],
  "the default limit applies, which changes no result": ["warnings.warn(message, stacklevel=4)"],
  "Python shows only later that a block was never entered": ["has done nothing: use it in"],
  "these print the others": ["console.warn(`flotilla: ${text", "warnings.warn(message, category"],
};

test("The libraries have only the known warnings", () => {
  const cwd = join(root, "client");
  const files = globSync(["*.ts", "!(cli|python)/**/*.ts", "python/src/**/*.py"], { cwd });
  const lines = files
    .flatMap((file) => readFileSync(join(cwd, file), "utf8").split("\n"))
    .filter((line) => /(?<!def |function )\b(warn\w*|emitWarning)\(/.test(line));
  const known = Object.values(warnings).flat();
  const found = lines.map((line) => known.find((each) => line.includes(each)) ?? line.trim());
  assert.deepEqual(found.sort(), known.sort());
});
