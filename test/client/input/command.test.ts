import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../../client/index.ts";
import { newCertificates } from "../../support/certificates.ts";
import { startCluster } from "../../support/cluster.ts";
import { answers, startScriptedNode, type Step } from "../scripted-node.ts";
import { firstWrite, startLossyProxy, startShell } from "./shell.ts";

const fromWindows = (text: string) =>
  Buffer.from(`\ufeff\n${text}\n\n`.replaceAll("\n", "\r\n"), "utf16le");

test("In a script, the command", async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1 })).urls;
  const { folder, run } = await startShell(context, url);
  await using client = new Flotilla({ endpoints: url });
  const expect = async (line: string, code: number, output: RegExp) => {
    const ended = await run(line);
    assert.equal(ended.code, code, `${line}\n${ended.stderr}`);
    assert.match(ended.stdout + ended.stderr, output, line);
  };
  await writeFile(join(folder, "large"), randomBytes(1024 * 1024));

  await context.test("waits for a slow pipe, and keeps every byte", async () => {
    const slow = "(head -c 9 large; sleep 1; tail -c +10 large)";
    const copy = "flotilla get a | flotilla cas b none && flotilla get b | cmp - large";
    await expect(`${slow} | flotilla put a && ${copy}`, 0, /^$/);
    await expect("(sleep 1; echo x) | flotilla enqueue q/ -o json", 0, /^{"key":"q\//);
    await expect("flotilla put a < .", 1, /standard input cannot be read/);
  });

  await context.test("fails if its output is lost, unless the reader has left", async () => {
    for (const words of ["get a", "ls", "status", "events", "--help", "completion bash"]) {
      await expect(`flotilla ${words} > /dev/full`, 1, /no space left/);
    }
    await expect("ulimit -f 900; flotilla get a > part", 1, /cannot be written/);
    await expect("flotilla get a | head -c 1 > /dev/null", 0, /^$/);
    await expect("flotilla can-stop n1 | true", 1, /shard/);
  });

  await context.test("revokes a token that it cannot print", async () => {
    await expect("flotilla user put u && flotilla token create u > /dev/full", 1, /is revoked/);
    await expect("flotilla user show u -o json", 0, /"tokens":\[\]/);
  });

  await context.test("refuses arguments that it would ignore or misread", async () => {
    const lines = {
      "del a --prefix b": /either/,
      "del --prefix a --prefix b": /--prefix is given twice/,
      "-o json -o raw get a": /--output is given twice/,
      "-o json get a -o raw -o table": /--output is given twice/,
      "-o yaml lock a -- true": /-o must be/,
      "put a lost -o yaml": /-o must be/,
      "put a $'caf\\xe9'": /not UTF-8/,
      "txn -o table": /--output must be/,
      "ls --limit ''": /whole number/,
      "get a --ca large": /--ca needs TLS/,
      "lock a --grace 1s": /needs a command/,
      "context --token t": /needs a name/,
      "--timeout 1s start": /first word/,
    };
    for (const [words, message] of Object.entries(lines)) {
      await expect(`flotilla ${words}`, 2, message);
    }
    assert.equal((await client.get("a"))?.value.length, 1024 * 1024);
  });

  await context.test("takes options before the command as the defaults of a wrapper", async () => {
    const wrapper = 'kv() { flotilla -o json --timeout=20s "$@"; }';
    await expect(`${wrapper}; kv incr wrapped -o raw --timeout 30s`, 0, /^1\n$/);
    await expect(`${wrapper}; kv lock wrapper -- echo ran`, 0, /^ran\n$/);
  });

  await context.test("loads for `get` only what it needs", async () => {
    const hook = `import { registerHooks } from "node:module";
      registerHooks({ load: (url, how, next) => (console.error(url), next(url, how)) });`;
    await writeFile(join(folder, "hook.mjs"), hook);
    const { code, stderr } = await run("node --import ./hook.mjs flotilla get a > /dev/null");
    assert.equal(code, 0, stderr);
    assert.match(stderr, /client\/connection\/caller\.ts/);
    assert.doesNotMatch(stderr, /client\/.*\/(flotilla|lock|watch)\.ts/);
  });

  await context.test("runs a transaction from Windows, and prints every result", async () => {
    const success = [
      { op: "put", key: "{t}a", value: "aGk=", encoding: "base64", if_none_match: "*" },
      { op: "increment", key: "{t}n" },
      { op: "delete", key: "{t}a", previous: true },
    ];
    await writeFile(join(folder, "txn"), fromWindows(JSON.stringify({ success }, null, 2)));
    await expect("(sleep 1; cat txn) | flotilla txn", 0, /{"value":"1"}.*"value":"hi"/);
    await client.put("{t}a", "kept");
    await expect("flotilla txn txn", 4, /./);
    assert.equal((await client.get("{t}a"))?.text(), "kept");
  });

  await context.test("says truly what it has deleted", async () => {
    await Promise.all(["d/1", "d/2"].map((key) => client.put(key, "v")));
    await expect("flotilla del --prefix d/ --dry-run", 0, /^d\/1\nd\/2\n2 keys would be/);
    await expect("flotilla del d/1 d/3 --dry-run", 0, /^d\/1\n1 key would be/);
    const lossy = () => startLossyProxy(context, url, firstWrite());
    await expect(`flotilla del --prefix d/ -e ${await lossy()}`, 0, /^2 keys deleted/);
    await expect(`flotilla user delete u -e ${await lossy()}`, 0, /^deleted/);
    const failing = await startScriptedNode(
      context,
      answers(200, { schedule: null }),
      answers(200, { items: [{ key: "x1" }, { key: "x2" }], more: false }),
      answers(200, { results: [{ deleted: true }, { code: "forbidden", applied: "no" }] }),
    );
    await expect(`flotilla del --prefix x -e ${failing.url}`, 1, /1 key deleted; repeat/);
  });

  await context.test("fails if a drain is cancelled", async () => {
    const node = await startScriptedNode(context, answers(202, { job_id: 1, state: "cancelled" }));
    await expect(`flotilla drain n1 -e ${node.url}`, 1, /job 1 is cancelled/);
  });
});

test("A saved context gives its secrets only to its own cluster", async (context) => {
  const seen: (string | undefined)[] = [];
  const record: Step = (request, response) => {
    seen.push(request.url?.startsWith("/v1/kv") ? request.headers.authorization : "-");
    response.setHeader("flotilla-revision", "1").end("value");
  };
  const tokens = () => seen.splice(0).filter((each) => each !== "-");
  const certificates = await newCertificates(context, ["n1"]);
  const [cert, key] = await Promise.all(
    ["tls.crt", "tls.key"].map((name) => readFile(join(certificates.folder, "n1", name))),
  );
  const member = createServer({ cert, key }, record);
  await once(member.listen(0, "127.0.0.1"), "listening");
  context.after(() => member.close().closeAllConnections());
  const memberAddress = `localhost:${(member.address() as AddressInfo).port}`;
  const stranger = await startScriptedNode(context, record);
  const { folder, run } = await startShell(context, "");
  await writeFile(join(folder, "token"), fromWindows("flt_secret"));
  await writeFile(join(folder, "ca"), fromWindows(await readFile(certificates.ca, "utf8")));
  await run("flotilla context safe -e localhost:1 --ca ca --token @token");
  const saved = join(folder, "contexts.json");
  await writeFile(saved, fromWindows(await readFile(saved, "utf8")));

  const other = await run(`flotilla get a -e ${new URL(stranger.url).host}`);
  assert.match(other.stderr, /not using --token, --ca of the context safe/);
  assert.deepEqual([other.stdout, tokens()], ["value", [undefined]]);

  const same = await run(`flotilla get a -e ${memberAddress}`);
  assert.match(same.stderr, /: using --token, --ca of the context safe/);
  assert.deepEqual([same.stdout, tokens()], ["value", ["Bearer flt_secret"]]);

  await run(`flotilla get a -e ${stranger.url} --context safe`);
  assert.deepEqual(tokens(), ["Bearer flt_secret"]);

  const switched = await run("FLOTILLA_ENDPOINTS=localhost:2 flotilla context safe");
  assert.equal(switched.code, 0, switched.stderr);
  assert.equal(JSON.parse(await readFile(saved, "utf8")).contexts.safe.endpoints, "localhost:1");

  await writeFile(join(folder, "token"), "\nflt_a\nflt_b\n");
  assert.match((await run("flotilla get a")).stderr, /token, line 3: .*one token/);
  assert.match((await run("flotilla get a --ca token")).stderr, /token is not .*PEM/);
  await writeFile(saved, '{"contexts": {"safe": {\n"endpoint": "a"}}}');
  assert.match((await run("flotilla get a")).stderr, /contexts.json: .*"endpoint"/);
});
