import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { startShell } from "../client/input/shell.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { forward, passOn } from "../support/proxy.ts";
import { listen } from "../support/sockets.ts";

const bytes = (text: string) => new Uint8Array(Buffer.from(text, "latin1"));
const base64 = (text: string) => Buffer.from(text, "latin1").toString("base64url");

/** Starts a proxy that takes small bodies only, and hides `/v1/cluster`. */
async function startProxy(context: TestContext, target: string, bytesMax: number) {
  const counts = { refused: 0 };
  const server = createServer((incoming, response) => {
    const { url = "", headers } = incoming;
    const isLarge = Number(headers["content-length"]) > bytesMax;
    counts.refused += Number(isLarge);
    if (isLarge || url.startsWith("/v1/cluster")) {
      response.writeHead(isLarge ? 413 : 404).end("<html>");
      return;
    }
    void forward(target, incoming, response).then(passOn(response));
  });
  return { url: `http://${await listen(context, server)}`, counts };
}

test("With unusual input,", async (context) => {
  const [url = ""] = (await startCluster(context, { nodes: 1 })).urls;
  const { folder, run } = await startShell(context, url);
  await using client = new Flotilla({ endpoints: url });
  const expect = async (line: string, code: number, output: RegExp) => {
    const ended = await run(line);
    assert.equal(ended.code, code, `${line}\n${ended.stderr}`);
    assert.match(ended.stdout + ended.stderr, output, line);
  };
  const proxy = await startProxy(context, url, 100_000);

  await context.test("export says what it lacks, even without /v1/cluster", async () => {
    await client.put("a", "1");
    const line = `flotilla export --native-only --endpoints ${proxy.url} | gzip > all.gz`;
    await expect(line, 0, /no users, roles or namespaces. `flotilla backup`/);
  });

  await context.test("import reads gzip, and stores nothing of a truncated file", async () => {
    await expect("flotilla import all.gz --prefix file/", 0, /^1 key stored/);
    await expect("cat all.gz | flotilla import --prefix pipe/", 0, /^1 key stored/);
    await expect(
      "head -c -4 all.gz > cut; flotilla import cut",
      2,
      /cut: .*end of file.*\nNothing was/,
    );
    await expect("flotilla txn all.gz", 2, /all.gz: .*Save it as text/);
  });

  await context.test("import sends smaller requests after a 413, and stays with them", async () => {
    const sizes = [...Array<number>(2000).fill(1500), 95_000];
    const lines = sizes.map((size, at) => `K${at}=${"x".repeat(size)}\n`);
    await writeFile(join(folder, "many.env"), lines.join(""));
    const line = `flotilla import many.env --endpoints ${proxy.url}`;
    await expect(`${line} --on-conflict fail`, 0, /^2001 keys stored/);
    assert.equal((await client.get("K2000"))?.value.length, 95_000);
    assert.ok(proxy.counts.refused < 30, `${proxy.counts.refused} refusals`);
    await writeFile(join(folder, "many.env"), `BIG=${"x".repeat(100_001)}`);
    await expect(line, 1, /key "BIG": a proxy has refused the request as too large/);
  });

  await context.test("work finishes jobs whose keys are not UTF-8, or have a zero", async () => {
    const keys = ["{q}/\0", "{q}/\xfe", "{q}/\xff"];
    await Promise.all(keys.map((key) => client.put(bytes(key), "")));
    const seen = keys.map((key) => `base64url:${base64(key)} ${base64(key)}\n`).join("");
    const line = `flotilla work {q}/ --count 3 -- sh -c 'echo $FLOTILLA_JOB $FLOTILLA_JOB64'`;
    await expect(line, 0, new RegExp(`^${seen}3 jobs done\n$`));
    assert.deepEqual(await Array.fromAsync(client.list({ prefix: "{q}/" })), []);
  });

  await context.test("such a job is renewed, released, listed and used as a fence", async () => {
    await client.put(bytes("j/\xff"), "");
    await (await client.take("j/", { ttl: "1h" })).release();
    const job = await client.take("j/", { ttl: "6s", wait: 0 });
    await expect("flotilla locks j/ -o json", 0, new RegExp(`"key64":"${base64("j/\xff")}"`));
    await Promise.race([
      new Promise<void>((resolve) => (job.onRenewed = resolve)),
      once(job.signal, "abort").then(() => assert.fail("the claim is lost")),
    ]);
    await client.put("result", "1", { fence: job });
    await client.transaction((tx) => tx.finish(job));
    assert.equal(await client.get(bytes("j/\xff")), null);
  });

  await context.test("mirror, watch, get and del tell such keys apart", async () => {
    const keys = [bytes("m/\xfe"), bytes("m/\xff"), "m/\ufffd"];
    await Promise.all(keys.map((key, at) => client.put(key, `${at}`)));
    await using mirror = await client.mirror({ prefix: "m/" });
    const values = () => keys.map((key) => mirror.get(key)?.text());
    assert.deepEqual(values(), ["0", "1", "2"]);
    const key64 = base64("m/\xfe");
    const watched = run("flotilla watch m/ --initial --count 4 -o json | tee seen");
    await expect(`flotilla get --key64 ${key64}`, 0, /^0$/);
    await expect(`until test -s seen; do sleep 0.1; done; flotilla del --key64 ${key64}`, 0, /^$/);
    assert.match((await watched).stdout, new RegExp(`{"kind":"delete","key64":"${key64}"}`));
    await eventually("the mirror follows", limits.stepMs, async () => mirror.size === 2 || null);
    assert.deepEqual(values(), [undefined, "1", "2"]);
    assert.equal(await client.deletePrefix("m/"), 2);
  });
});
