import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { join } from "node:path";
import { Readable } from "node:stream";
import { buffer, text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import * as fc from "fast-check";
import { Flotilla, type Entry } from "../../client/index.ts";
import { encodeFailure } from "../../storage/backup/records/records.ts";
import { startCluster } from "../support/cluster.ts";
import { commandSource } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { seed } from "../support/seed.ts";
import { listen } from "../support/sockets.ts";
import { answers, breaksOff, isSilent, refuses, startScriptedNode } from "./scripted-node.ts";

function start(url: string, words: readonly string[]) {
  const env = {
    ...process.env,
    FLOTILLA_TIMEOUT: "60s",
    FLOTILLA_CONTEXTS: "/nonexistent/contexts",
  };
  const child = spawn(process.execPath, [commandSource, ...words, "--endpoints", url], { env });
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

const hours = (ms: number | null) => ms && Math.round(ms / 3_600_000);

const awkward = fc.constantFrom(...'\u2028\u2029\u0085\ufeff\ufffd\0\r\n"\\/.%+ {}😀a');
const bytes = fc.oneof(
  fc.uint8Array().map((each) => Buffer.from(each)),
  fc
    .string({ unit: fc.oneof(awkward, fc.string({ unit: "binary", maxLength: 1 })) })
    .map((each) => Buffer.from(each)),
);
const groups = ["{trip}group", "\u2028{trip}/../é\n"];
const writes = fc.record({
  route: fc.constantFrom("put", "append", "batch", "txn"),
  key: bytes,
  value: bytes,
  type: fc.oneof(
    fc.constantFrom("application/x-www-form-urlencoded", "a/b;\tc=é", "x".repeat(255)),
    fc.stringMatching(/^[!-~\xa1-\xff]{1,12}$/),
  ),
  ttl: fc.constantFrom("none", "1h", "new:2h", "3650d", ...groups.map((name) => `group:${name}`)),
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

type Fate = "answered" | "lost" | "failed" | "refused";

/** Starts a proxy. `fate` decides what happens to each batch of puts. */
async function startProxy(
  context: TestContext,
  url: string,
  fate: (body: string) => Fate | Promise<Fate>,
): Promise<string> {
  const pass = async (request: IncomingMessage, response: ServerResponse) => {
    const body = await buffer(request);
    if (request.url?.startsWith("/v1/cluster") === true) {
      return void response.writeHead(404).end();
    }
    const what = body.includes('"op":"put"') ? await fate(body.toString()) : "answered";
    if (what === "failed") {
      return refuses(500, "internal", { applied: "unknown" })(request, response);
    }
    if (what === "refused") {
      const full = { code: "disk_full", status: 507, detail: "full", applied: "no" };
      const results = JSON.parse(body.toString()).operations.map(() => full);
      return answers(200, { results })(request, response);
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
      : response
          .writeHead(answer.status, {
            "flotilla-revision": answer.headers.get("flotilla-revision") ?? "",
            "flotilla-version": answer.headers.get("flotilla-version") ?? "",
          })
          .end(answered));
  };
  const server = createServer((request, response) => void pass(request, response));
  return `http://${await listen(context, server)}`;
}

test("export and import", async (context) => {
  const { urls, directory } = await startCluster(context, {
    nodes: 1,
    shards: 2,
    replicationFactor: 1,
  });
  const [url = ""] = urls;
  const client = new Flotilla({ endpoints: url, timeout: limits.settleMs });
  context.after(() => client.close());
  const listed = (prefix = ""): Promise<Entry[]> =>
    Readable.from(client.list({ prefix })).toArray();
  const importFile = async (lines: readonly string[], options: string, to = url) => {
    await writeFile(join(directory, "keys"), lines.join(""));
    return run(to, ["import", join(directory, "keys"), ...options.split(" ")]);
  };

  const group = (method: string, name: string, query = "") =>
    fetch(`${url}/v1/ttl-groups?key64=${Buffer.from(name).toString("base64url")}${query}`, {
      method,
    });

  await context.test(`restore everything that any route accepts (SEED=${seed})`, async () => {
    await Promise.all(groups.map((name, at) => group("PUT", name, `&ttl=${3 + at}h`)));
    const largest = { key: Buffer.alloc(1024, 0xfe), value: Buffer.alloc(1024 * 1024, 1) };
    const type = "application/x-www-form-urlencoded";
    await store(url, { route: "batch", ...largest, type, ttl: "none" });
    await Promise.all(
      (await fc.sample(writes, { seed, numRuns: 250 })).map((each) => store(url, each)),
    );
    const state = async () =>
      (await listed()).map(({ keyBytes, value, contentType, expiresInMs, ttlGroup }) => {
        return [hex(keyBytes), hex(value), contentType, hours(expiresInMs), ttlGroup];
      });
    const before = await state();
    const { stdout } = await run(url, ["export"]);
    // Readers of lines, such as the import of older releases, find one key in each line.
    const lines = stdout.trimEnd().split(/[\n\r\u0085\u2028\u2029]/);
    assert.equal(lines.filter((line) => "value" in JSON.parse(line)).length, before.length);
    await Promise.all((await listed()).map(({ keyBytes }) => client.delete(keyBytes)));
    await Promise.all(groups.map((name) => group("DELETE", name)));
    const cut = await importFile([lines.slice(0, -1).join("\n")], "--format ndjson");
    assert.match(cut.stderr, /incomplete.*\nNothing was stored/);
    assert.deepEqual([cut.code, await state()], [2, []]);
    assert.equal((await run(url, ["import"], stdout)).stderr, `${before.length} keys stored\n`);
    assert.deepEqual(await state(), before);
    for (const name of groups) {
      assert.ok(before.some((each) => each[4] === name));
      await group("DELETE", name);
    }
    assert.deepEqual(
      await state(),
      before.filter((each) => each[4] === undefined),
    );
  });

  await context.test("tell an export without keys from an empty pipe", async () => {
    const { stdout } = await run(url, ["export", "nothing/"]);
    assert.equal((await run(url, ["import"], stdout)).stderr, "0 keys stored\n");
    assert.equal((await run(url, ["import"], "")).code, 2);
  });

  await context.test("ask for the whole input after a pipe that was cut", async () => {
    const first = '{"key":"cut","value":"","export_start":true}';
    const { stderr } = await run(url, ["import"], first);
    assert.match(stderr, /1 key stored.\n.* on a complete and correct input/);
  });

  await context.test("have one moment or fail, whatever is written meanwhile", async () => {
    const filler = numbered(8000).map((line) => line.replace("new", "x".repeat(200)));
    await importFile(filler, "--prefix moment/m");
    const during = async (words: string[], writtenMiB: number) => {
      await client.put("moment/z", "order");
      const child = spawn(process.execPath, [commandSource, ...words, "--endpoints", url]);
      context.after(() => child.kill());
      const ended = Promise.all([once(child, "close"), text(child.stderr)]);
      // The export waits for its reader.
      await once(child.stdout, "readable");
      await client.transaction(async (txn) => {
        txn.delete("moment/z");
        txn.put("moment/a", "order");
      });
      for (let count = 0; count < 2 * writtenMiB; count++) {
        await client.put(`moment/n${count % 4}`, Buffer.alloc(512 * 1024));
      }
      const orders = (await text(child.stdout)).match(/"moment\/[az]"/g);
      const [[code], stderr] = await ended;
      await client.delete("moment/a");
      return { code, stderr, orders: orders?.join() };
    };
    for (const [words, writtenMiB] of [
      [["export", "moment/"], 0],
      [["export"], 40],
    ] as const) {
      const { code, stderr, orders } = await during([...words], writtenMiB);
      assert.deepEqual([code, orders], [0, '"moment/z"'], stderr);
    }
    const { code, stderr } = await during(["export", "moment/"], 40);
    assert.equal(code, 1);
    assert.match(stderr, /incomplete.*\n.*--snapshot.*--live/);
    assert.equal((await during(["export", "moment/", "--live"], 0)).code, 0);
    await client.deletePrefix("moment/");
  });

  const member = (key: string, name: string, field = "ttl_group") =>
    `${JSON.stringify({ key, value: "new", ttl: "2h", [field]: name })}\n`;
  const members = async (prefix: string) =>
    (await listed(prefix)).map(({ ttlGroup, expiresInMs }) => [ttlGroup, hours(expiresInMs)]);
  const existed = async (name: string) =>
    /"deleted":true/.test(await (await group("DELETE", name)).text());

  await context.test("keep the time of a group that exists, and create none in vain", async () => {
    await group("PUT", "in/{a}", "&ttl=5h");
    await client.put("in/{c}1", "old");
    const lines = ["{a}", "{b}", "{c}"].map((name) => member(`${name}1`, name));
    await importFile(lines, "--prefix in/ --dry-run");
    assert.equal(await existed("in/{b}"), false);
    const { stderr } = await importFile(lines, "--prefix in/ --on-conflict skip");
    assert.match(stderr, /^.*exist already, such as "in\/\{a\}".*\n2 keys stored, 1 skipped/);
    assert.deepEqual(await members("in/"), [
      ["in/{a}", 5],
      ["in/{b}", 2],
      [undefined, null],
    ]);
    assert.equal(await existed("in/{c}"), false);
  });

  await context.test("keep the time of keys that cannot join their group, and say so", async () => {
    const lines = Array.from({ length: 20 }, (_, at) => member(`${at}`, "untagged"));
    lines.push(member("bytes", "_w", "ttl_group64"));
    const dry = await importFile(lines, "--prefix apart/ --dry-run");
    const { stderr } = await importFile(lines, "--prefix apart/");
    const stored = await members("apart/");
    const alone = stored.filter(([name]) => name === undefined).length;
    assert.ok(alone > 1 && alone < 21 && stored.every(([, left]) => left === 2));
    for (const text of [dry.stderr, stderr]) {
      assert.match(text, new RegExp(`21 keys .*stored, ${alone} of them without their TTL group`));
      assert.match(text, /different shards/);
      assert.match(text, /not UTF-8/);
    }
  });

  await context.test(
    "do not take a refused repetition for a key that is missing",
    async (inner) => {
      let batches = 0;
      const lossy = await startProxy(inner, url, () => (batches++ === 0 ? "lost" : "refused"));
      const { stderr } = await importFile(numbered(2), "--prefix full/", lossy);
      assert.equal((await listed("full/")).length, 2);
      assert.match(stderr, /0 keys stored; 2 keys may or may not be stored/);
    },
  );

  await context.test("do not count the key of another client as stored", async (inner) => {
    const raced = await startProxy(inner, url, async () => {
      await client.put("race/0", "new");
      return "answered" as const;
    });
    const { code, stderr } = await importFile(
      numbered(1),
      "--prefix race/ --on-conflict fail",
      raced,
    );
    assert.equal(code, 4);
    assert.match(stderr, /exists\nNothing was stored/);
  });

  await context.test("do not call a key skipped that a lost attempt has stored", async (inner) => {
    let batches = 0;
    const lossy = await startProxy(inner, url, async () => {
      if (batches++ === 0) {
        return "lost";
      }
      await client.put("later/0", "changed");
      return "answered";
    });
    const { stderr } = await importFile(numbered(2), "--prefix later/ --on-conflict skip", lossy);
    assert.match(stderr, /\n1 key stored; 1 key may or may not be stored/);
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
    await eventually("the first batch", limits.settleMs, () => client.get("stop/0"));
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
  const { code, stdout, stderr } = await run(url, ["export", "k"]);
  assert.equal(code, 5);
  assert.match(stderr, /incomplete: it has 1 key/);
  assert.match(stdout, /^\{"key":"due".*"expires_in_ms":1,"export_start":true\}\n$/);
});

test("an export of one moment exits with 5 in each way in which it can lose a node", async (context) => {
  const givesUp = (_request, response) =>
    response
      .setHeader("content-type", "application/vnd.flotilla.backup")
      .end(encodeFailure("n2 does not answer"));
  for (const step of [breaksOff, givesUp, refuses(503, "backup_failed")]) {
    const { url } = await startScriptedNode(context, step);
    const { code, stderr } = await run(url, ["export", "k", "--snapshot"]);
    assert.equal(code, 5, stderr);
    assert.match(stderr, /The export is incomplete/);
  }
});

test("an export into a closed pipe does not wait for the page that it has requested", async (context) => {
  const items = ["a", "b", "c"].map((key) => ({ key, value: "v".repeat(70_000) }));
  const page = answers(200, { items, more: true, next_cursor: "next" });
  const { url, keys } = await startScriptedNode(context, page, isSilent);
  const child = spawn(process.execPath, [commandSource, "export", "k", "--endpoints", url]);
  child.stdout.destroy();
  const [[code], stderr] = await Promise.all([once(child, "close"), text(child.stderr)]);
  assert.deepEqual([code, stderr], [0, ""]);
  assert.ok(keys.length <= 2, "the request was repeated");
});

test("an export that is killed early leaves its first mark", async (context) => {
  const items = ["a", "b", "c"].map((key) => ({ key, value: "v" }));
  const page = answers(200, { items, more: true, next_cursor: "next" });
  const { url, keys } = await startScriptedNode(context, page, isSilent);
  const { child, ended } = start(url, ["export", "k"]);
  // The second page is requested again long after the first one was handled.
  await eventually("a third request", 60_000, async () => keys.length > 2 || null);
  child.kill("SIGKILL");
  assert.match((await ended).stdout, /^\{"key":"a".*"export_start":true\}\n/);
});

test("an export that fails before its first key does not look like an empty one", async (context) => {
  const { url } = await startScriptedNode(context, answers(403, { code: "forbidden" }));
  const { code, stdout } = await run(url, ["export", "k"]);
  assert.notEqual(code, 0);
  assert.equal(stdout, '{"export_start":true}\n');
});
