import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { Readable } from "node:stream";
import { buffer, text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import fc from "fast-check";
import { Flotilla, type Entry } from "../../client/index.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { seed } from "../support/seed.ts";
import { answers, refuses, startScriptedNode } from "./scripted-node.ts";

const main = fileURLToPath(new URL("../../client/cli/main.ts", import.meta.url));

function start(url: string, words: readonly string[]) {
  const env = { ...process.env, FLOTILLA_TIMEOUT: "60s", FLOTILLA_CONTEXTS: "/nonexistent" };
  const child = spawn(process.execPath, [main, ...words, "--endpoints", url], { env });
  child.stdin.on("error", () => {});
  const ended = Promise.all([once(child, "close"), text(child.stdout), text(child.stderr)]);
  return {
    child,
    ended: ended.then(([[code, signal], stdout, stderr]) => ({ code, signal, stdout, stderr })),
  };
}

function run(url: string, words: readonly string[], input = "") {
  const { child, ended } = start(url, words);
  child.stdin.end(input);
  return ended;
}

/** Returns a file with the keys `0`, `1` and so on. */
function numbered(count: number): string[] {
  return Array.from({ length: count }, (_, at) => `{"key":"${at}","value":"new"}\n`);
}

const hex = (bytes: Uint8Array) => Buffer.from(bytes).toString("hex");

const awkward = fc.constantFrom(...'\u2028\u2029\u0085\ufeff\ufffd\0\r\n"\\/.%+ {}😀a');
const bytes = fc.oneof(
  fc.uint8Array().map((each) => Buffer.from(each)),
  fc
    .string({ unit: fc.oneof(awkward, fc.string({ unit: "binary", maxLength: 1 })) })
    .map((each) => Buffer.from(each)),
);
const writes = fc.record({
  route: fc.constantFrom("put", "append", "batch", "txn"),
  key: bytes,
  value: bytes,
  type: fc.oneof(
    fc.constantFrom("application/x-www-form-urlencoded", "a/b;\tc=é", "x".repeat(255)),
    fc.stringMatching(/^[!-~\xa1-\xff]{1,12}$/),
  ),
  ttl: fc.constantFrom("none", "1h", "new:2h", "3650d", "group:{trip}group"),
});

type Write = typeof writes extends fc.Arbitrary<infer Each> ? Each : never;

async function store(url: string, { route, key, value, type, ttl }: Write): Promise<void> {
  const prefix = ttl.startsWith("group:") ? "{trip}" : "";
  const key64 = Buffer.concat([Buffer.from(key.length === 0 ? "{trip}" : prefix), key]).toString(
    "base64url",
  );
  const put = { op: "put", key64, value: value.toString("base64"), encoding: "base64" };
  const list = [{ ...put, content_type: type, ttl }];
  const path = `${url}/v1/kv?key64=${key64}&ttl=${encodeURIComponent(ttl)}`;
  const raw = { headers: { "content-type": type }, body: value };
  const json = (document: object) => ({
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(document),
  });
  const answer = await {
    put: () => fetch(path, { method: "PUT", ...raw }),
    append: () => fetch(`${path}&op=append`, { method: "POST", ...raw }),
    batch: () => fetch(`${url}/v1/batch`, json({ operations: list })),
    txn: () => fetch(`${url}/v1/txn`, json({ success: list })),
  }[route]();
  const body = await answer.text();
  assert.ok(answer.ok && !body.includes('"code"'), `${route} ${type}: ${body}`);
}

/** Starts a proxy. `fate` decides what happens to each batch of puts. */
async function startProxy(
  context: TestContext,
  url: string,
  fate: (body: string) => "answered" | "lost" | "failed",
): Promise<string> {
  const pass = async (request: IncomingMessage, response: ServerResponse) => {
    const body = await buffer(request);
    if (request.url?.startsWith("/v1/cluster") === true) {
      return void response.writeHead(404).end();
    }
    const what = body.includes('"op":"put"') ? fate(body.toString()) : "answered";
    if (what === "failed") {
      return refuses(500, "internal", { applied: "unknown" })(request, response);
    }
    const headers = Object.entries(request.headers).filter(([name]) => /type|match/.test(name));
    const answer = await fetch(`${url}${request.url}`, {
      method: String(request.method),
      headers: Object.fromEntries(headers) as Record<string, string>,
      body: request.method === "GET" ? null : body,
    });
    const answered = Buffer.from(await answer.arrayBuffer());
    void (what === "lost"
      ? request.socket.destroy()
      : response.writeHead(answer.status).end(answered));
  };
  const server = createServer((request, response) => void pass(request, response));
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

test("export and import", async (context) => {
  const { urls, directory } = await startCluster(context, {
    nodes: 1,
    shards: 2,
    replicationFactor: 1,
  });
  const [url = ""] = urls;
  const client = new Flotilla({ endpoints: url, timeout: "60s" });
  context.after(() => client.close());
  const listed = (prefix = ""): Promise<Entry[]> =>
    Readable.from(client.list({ prefix })).toArray();
  const importFile = async (lines: readonly string[], options: string, to = url) => {
    await writeFile(join(directory, "keys"), lines.join(""));
    return run(to, ["import", join(directory, "keys"), ...options.split(" ")]);
  };

  await context.test(`restore everything that any route accepts (SEED=${seed})`, async () => {
    await fetch(`${url}/v1/ttl-groups/%7Btrip%7Dgroup?ttl=3h`, { method: "PUT" });
    const largest = { key: Buffer.alloc(1024, 0xfe), value: Buffer.alloc(1024 * 1024, 1) };
    const type = "application/x-www-form-urlencoded";
    await store(url, { route: "batch", ...largest, type, ttl: "none" });
    await Promise.all(fc.sample(writes, { seed, numRuns: 250 }).map((each) => store(url, each)));
    const state = async () =>
      (await listed()).map(({ keyBytes, value, contentType, expiresInMs: left }) => {
        return [hex(keyBytes), hex(value), contentType, left && Math.round(left / 3_600_000)];
      });
    const before = await state();
    const { stdout } = await run(url, ["export"]);
    // Readers of lines, such as the import of older releases, find one key in each line.
    const lines = stdout.trimEnd().split(/[\n\r\u0085\u2028\u2029]/);
    assert.equal(lines.filter((line) => "value" in JSON.parse(line)).length, before.length);
    await Promise.all((await listed()).map(({ keyBytes }) => client.delete(keyBytes)));
    const cut = await importFile([lines.slice(0, -1).join("\n")], "--format ndjson");
    assert.match(cut.stderr, /incomplete.*\nNothing was stored/);
    assert.deepEqual([cut.code, await state()], [2, []]);
    assert.equal((await run(url, ["import"], stdout)).stderr, `${before.length} keys stored\n`);
    assert.deepEqual(await state(), before);
  });

  await context.test("skip keys that had expired, and let the last of two lines win", async () => {
    const expired = '{"key":"due","value":"","expires_in_ms":0}\n';
    const again = [1, 2, 3].map((at) => `{"key":"0","value":"${at}"}\n`);
    const { stderr } = await importFile([expired, ...numbered(2), ...again], "--prefix old/");
    assert.equal(stderr, "2 keys stored, 1 skipped (expired), 3 repeated in the file\n");
    assert.deepEqual(
      (await listed("old/")).map((entry) => entry.text()),
      ["3", "new"],
    );
  });

  await context.test("check a file before the first write, also its sizes", async () => {
    for (const bad of ['{"key":', `{"key":"${"k".repeat(1024)}","value":""}`]) {
      const { code, stderr } = await importFile([...numbered(700), bad], "--prefix half/");
      assert.notEqual(code, 0);
      assert.match(stderr, /keys, line 701\b.*\nNothing was stored/);
    }
    assert.deepEqual(await listed("half/"), []);
  });

  await context.test("say what a pipe has stored before a mistake, and continue", async () => {
    const lines = numbered(160);
    const words = ["import", "--prefix", "pipe/"];
    const failed = await run(url, words, lines.with(150, "bad\n").join(""));
    assert.match(failed.stderr, /line 151: .*\n150 keys stored\.\n.* --skip 150\n/);
    assert.equal((await listed("pipe/")).length, 150);
    const continued = await run(url, [...words, "--skip", "150"], lines.join(""));
    assert.equal(continued.stderr, "10 keys stored\n");
    assert.equal((await listed("pipe/")).length, 160);
  });

  await context.test(
    "treat keys that exist as told, and count truly after a lost answer",
    async (inner) => {
      await client.put("both/2", "old");
      const failed = await importFile(numbered(4), "--prefix both/ --on-conflict fail");
      assert.equal(failed.code, 4);
      assert.match(failed.stderr, /line 3: the key "both\/2" exists/);
      const dry = await importFile(numbered(4), "--prefix both/ --dry-run");
      assert.equal(dry.stderr, "4 keys would be stored, 1 of them over an existing key\n");
      assert.equal((await listed("both/")).length, 1);
      let batches = 0;
      const lossy = await startProxy(inner, url, () => (batches++ === 0 ? "lost" : "answered"));
      const { stderr } = await importFile(numbered(4), "--prefix both/ --on-conflict skip", lossy);
      assert.deepEqual([stderr, batches], ["3 keys stored, 1 skipped (existing)\n", 2]);
      assert.deepEqual(
        (await listed("both/")).map((each) => each.text()),
        ["new", "new", "old", "new"],
      );
    },
  );

  await context.test("tell stored keys from those whose outcome is unknown", async (inner) => {
    const middle = Buffer.from("open/150").toString("base64url");
    const broken = await startProxy(inner, url, (body) =>
      body.includes(middle) ? "failed" : "answered",
    );
    const { stderr } = await importFile(numbered(200), "--prefix open/", broken);
    assert.match(
      stderr,
      /line 101.*\n100 keys stored; 100 keys may or may not be stored\.\n.* --skip 100\n/,
    );
  });

  await context.test("say what was stored when interrupted", async (inner) => {
    const { child, ended } = start(url, ["import", "--prefix", "stop/"]);
    inner.after(() => child.kill());
    child.stdin.write(
      numbered(150)
        .map((line) => line.padStart(1000))
        .join(""),
    );
    await eventually("the first batch", 60_000, () => client.get("stop/0"));
    child.kill("SIGINT");
    const { signal, stderr } = await ended;
    const { length } = await listed("stop/");
    assert.equal(signal, "SIGINT");
    assert.match(stderr, new RegExp(`interrupted\n${length} keys stored.\n.* --skip ${length}\n`));
  });
});

test("an export that fails keeps its keys, and has no mark at its end", async (context) => {
  const items = [{ key: "due", value: "v", expires_in_ms: 0 }];
  const page = answers(200, { items, more: true, next_cursor: "next" });
  const { url } = await startScriptedNode(context, page, refuses(503, "no_leader"));
  const { code, stdout, stderr } = await run(url, ["export"]);
  assert.equal(code, 5);
  assert.match(stderr, /incomplete: it has 1 key/);
  assert.match(stdout, /^\{"key":"due".*"expires_in_ms":1,"export_start":true\}\n$/);
});
