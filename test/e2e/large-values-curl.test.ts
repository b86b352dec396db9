import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { hash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { runWell } from "../support/run.ts";
import { onSmallDisk, whyNoSmallDisk } from "../support/small-disk.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const MiB = 1024 * 1024;
/** Larger than the buffers of a connection, so that a download cannot end before it is read. */
const value = randomBytes(12 * MiB + 5);
const sha256 = hash("sha256", value);
const quiet = ["--silent", "--show-error", "--noproxy", "*"];

const curl = (...args: string[]) => runWell("curl", [...quiet, ...args]);

/** Starts curl. The test controls its speed through the pipes. */
function startCurl(context: TestContext, ...args: string[]) {
  const child = spawn("curl", [...quiet, ...args], { stdio: ["pipe", "pipe", "inherit"] });
  context.after(() => child.kill());
  const exitCode = once(child, "exit").then(([code]) => code as number);
  const write = (bytes: Buffer) => new Promise((resolve) => child.stdin.write(bytes, resolve));
  return { child, exitCode, write };
}

async function scratchFile(context: TestContext, bytes: Buffer): Promise<string> {
  const directory = await temporaryDirectory(context);
  await writeFile(join(directory, "file"), bytes);
  return join(directory, "file");
}

test("curl stores and reads large values in a cluster", async (context) => {
  const flags = ["--body-timeout-ms=600000", "--request-timeout-ms=60000"];
  const { cluster, urls } = await startCluster(context, { shards: 3, flags });
  const [first = "", second = ""] = urls.map((url) => `${url}/v1/kv`);

  await context.test("-T stores a file, and -C - resumes its download", async (context) => {
    const stored = await curl("-T", await scratchFile(context, value), `${first}/film`);
    assert.deepEqual(JSON.parse(stored).large, { size_bytes: value.length, sha256 });
    const copy = await scratchFile(context, value.subarray(0, 8 * MiB + 1));
    const size = await curl("-C", "-", "-o", copy, "-w", "%{size_download}", `${second}/film`);
    assert.equal(Number(size), 4 * MiB + 4);
    assert.equal(hash("sha256", await readFile(copy)), sha256);
  });

  await context.test("a stalled upload and a killed node disturb nobody", async (context) => {
    const upload = startCurl(context, "-T", "-", `${first}/piped`);
    // Node discards the output of a process that has ended before anybody reads it.
    const answered = buffer(upload.child.stdout);
    await upload.write(value.subarray(0, 8 * MiB));
    const client = new Client(urls);
    for (let at = 0; at < 20; at++) {
      assert.equal((await client.put(0, `small-${at}`, "value")).status, 201);
    }
    assert.equal((await client.get(1, "piped")).status, 404);

    // Nobody reads the output yet, so this download is in progress, too.
    const download = startCurl(context, "--fail", `${second}/film`);
    await once(download.child.stdout, "readable");
    upload.child.stdin.end(value.subarray(8 * MiB));
    await cluster.kill("n3");
    const [answer, bytes] = await Promise.all([answered, buffer(download.child.stdout)]);
    assert.equal(JSON.parse(String(answer)).large?.sha256, sha256, String(answer));
    assert.deepEqual([await download.exitCode, hash("sha256", bytes)], [0, sha256]);
    const piped = await fetch(`${second}/piped`);
    assert.equal(hash("sha256", await piped.bytes()), sha256);
  });
});

const skip = (await whyNoSmallDisk()) ?? false;

test(
  "an upload that fills the disk gets 507 and leaves the old value",
  { skip },
  async (context) => {
    const { urls } = await startCluster(context, { nodes: 1, shards: 2, ...onSmallDisk });
    const url = `${urls[0]}/v1/kv/film`;
    const old = value.subarray(0, 3 * MiB);
    assert.equal((await fetch(url, { method: "PUT", body: old })).status, 201);
    const file = await scratchFile(context, Buffer.alloc(72 * MiB, value));
    const refusal = JSON.parse(await curl("-T", file, "-H", "Transfer-Encoding: chunked", url));
    assert.partialDeepStrictEqual(refusal, { status: 507, code: "disk_full", applied: "no" });
    assert.ok(old.equals(await (await fetch(url)).bytes()));
    await eventually("the space of the upload has returned", limits.jobMs, async () => {
      return (await new Client(urls).put(0, "small", "value")).status < 300 || null;
    });
  },
);
