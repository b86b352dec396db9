import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { createServer, type ServerResponse } from "node:http";
import { join } from "node:path";
import { buffer, text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { encodeFailure } from "../../storage/backup/records/records.ts";
import { contextsIn, launcher } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { listen } from "../support/sockets.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { sampleStream } from "./sample.ts";

const stream = await buffer(sampleStream(40, 100_000));

/** Starts a server that answers like a node. Returns a shell in which `flotilla` uses it. */
async function shellWith(context: TestContext, answer: (response: ServerResponse) => void) {
  const server = createServer((_request, response) =>
    answer(response.setHeader("content-type", "application/vnd.flotilla.backup")),
  );
  const FLOTILLA_ENDPOINTS = await listen(context, server);
  const cwd = await temporaryDirectory(context);
  const env = { FLOTILLA_ENDPOINTS, ...contextsIn(cwd) };
  const flotilla = (words: string, before = "") => {
    const line = `${before} exec "$0" "$1" ${words}`;
    const child = spawn("/bin/sh", ["-c", line, process.execPath, launcher], { cwd, env });
    const ended = Promise.all([once(child, "exit"), text(child.stdout), text(child.stderr)]);
    const result = ended.then(([[code, signal], stdout, stderr]) => ({
      end: code ?? signal,
      stdout,
      stderr,
    }));
    return Object.assign(result, { child });
  };
  const begun = (name: string) =>
    eventually(
      "a data file",
      limits.settleMs,
      async () => (await readdir(join(cwd, name)))[0] ?? null,
    );
  return { cwd, flotilla, begun };
}

test("backup and verify say what an encrypted backup contains", async (context) => {
  const { cwd, flotilla } = await shellWith(context, (response) => response.end(stream));
  await writeFile(join(cwd, "key"), "1f".repeat(32));
  const taken = await flotilla("backup b --key-file key");
  assert.equal(taken.end, 0, taken.stderr);
  assert.match(taken.stdout, /2026-01-02T03:04:05.000Z[^]*40 keys, 0 TTL groups[^]*MiB, encrypted/);
  const { counts, taken_at, encrypted } = JSON.parse(
    (await flotilla("verify b --key-file key -o json")).stdout,
  );
  assert.deepEqual([counts.keys, taken_at, encrypted], [40, "2026-01-02T03:04:05.000Z", true]);
  const refusals = [
    ["verify b", 1, /give its key file/],
    ["backup b", 1, /b already has a backup/],
    ["backup c --key-file ''", 2, /--key-file needs the path/],
    ["backup c --key key", 2, /--key/],
  ] as const;
  for (const [words, end, message] of refusals) {
    const refused = await flotilla(words);
    assert.deepEqual([refused.end, refused.stdout], [end, ""], words);
    assert.match(refused.stderr, message);
  }
});

test("the key file of the environment counts as --key-file does", async (context) => {
  const { cwd, flotilla } = await shellWith(context, (response) => response.end(stream));
  await writeFile(join(cwd, "key"), "1f".repeat(32));
  const cases = [
    ["", "backup plain", 0, /not encrypted/],
    ["key", "backup secret", 0, /MiB, encrypted/],
    ["key", "verify secret", 0, /MiB, encrypted/],
    ["gone", "verify secret --key-file key", 0, /MiB, encrypted/],
    ["key", "verify plain", 1, /not encrypted.*FLOTILLA_BACKUP_KEY_FILE=none/],
    ["key", "restore plain", 1, /not encrypted/],
    ["none", "verify plain", 0, /intact/],
    ["gone", "backup other", 1, /FLOTILLA_BACKUP_KEY_FILE: the key file gone cannot be read/],
    ["", `backup '"s3://bucket/x"'`, 2, /the target has quotes/],
  ] as const;
  for (const [path, words, end, text] of cases) {
    const result = await flotilla(words, `export FLOTILLA_BACKUP_KEY_FILE=${path};`);
    assert.equal(result.end, end, result.stderr);
    assert.match(result.stdout + result.stderr, text);
  }
  assert.deepEqual((await readdir(cwd)).sort(), ["key", "plain", "secret"]);
});

test("Ctrl-C leaves nothing, and SIGKILL leaves no backup", async (context) => {
  let isWhole = false;
  const { cwd, flotilla, begun } = await shellWith(context, (response) =>
    isWhole ? response.end(stream) : response.write(stream.subarray(0, -1)),
  );
  for (const signal of ["SIGINT", "SIGKILL"] as const) {
    const running = flotilla("backup b");
    await begun("b");
    running.child.kill(signal);
    assert.equal((await running).end, signal);
    assert.equal(existsSync(join(cwd, "b")), signal === "SIGKILL");
  }
  assert.match((await flotilla("verify b")).stderr, /the backup is incomplete/);
  isWhole = true;
  assert.equal((await flotilla("backup b")).end, 0);
  assert.equal((await readdir(join(cwd, "b"))).length, 2);
});

test("a full target, a lost node and a node that gives up leave nothing", async (context) => {
  let answer = (response: ServerResponse): unknown => response.end(stream);
  const { cwd, flotilla } = await shellWith(context, (response) =>
    answer(response.setHeader("content-type", "application/vnd.flotilla.backup")),
  );
  const check = async (before: string, end: number, message: RegExp) => {
    const failed = await flotilla("backup b", before);
    assert.equal(failed.end, end, failed.stderr);
    assert.match(failed.stderr, message);
    assert.match(failed.stderr, /No backup was stored/);
    assert.deepEqual(await readdir(cwd), []);
  };
  await check("ulimit -f 2000;", 1, /b\/data-\S+ cannot be written: file too large/);
  answer = (response) => response.write(stream.subarray(0, -1), () => response.destroy());
  await check("", 5, /has broken off the backup/);
  answer = (response) => response.write(encodeFailure("shard 3 has lost its leader"));
  await check("", 5, /shard 3 has lost its leader/);
});

test("a backup to a full disk leaves nothing, and frees the space", async (context) => {
  const { cwd, flotilla } = await shellWith(context, (response) => response.end(stream));
  const disk = join(cwd, "disk");
  await mkdir(disk);
  if (spawnSync("mount", ["-t", "tmpfs", "-o", "size=6m", "tmpfs", disk]).status !== 0) {
    return context.skip("mounting a small file system is not permitted here");
  }
  try {
    assert.equal((await flotilla("backup disk/first")).end, 0);
    const failed = await flotilla("backup disk/second");
    assert.deepEqual([failed.end, failed.stdout], [1, ""]);
    assert.match(failed.stderr, /second\/data-\S+ cannot be written: no space left.*\nNo backup/);
    assert.deepEqual(await readdir(disk), ["first"]);
    assert.equal((await flotilla("verify disk/first")).end, 0);
  } finally {
    spawnSync("umount", ["-l", disk]);
  }
});

test("a wrong path or a changed manifest is refused with the remedy", async (context) => {
  const { cwd, flotilla } = await shellWith(context, (response) => response.end(stream));
  await flotilla("backup all/monday");
  const manifest = await readFile(join(cwd, "all/monday/manifest.json"), "utf8");
  const files = {
    "all/tuesday/data-0123456789abcdef-000001": "",
    "app/manifest.json": "{}",
    "windows/manifest.json": manifest.replaceAll("\n", "\r\n"),
    "old/export.jsonl": "{}",
  };
  for (const [path, content] of Object.entries(files)) {
    await mkdir(join(cwd, path, ".."));
    await writeFile(join(cwd, path), content);
  }
  const refusals = [
    ["verify all", /is not a backup, but its folders are[^]*^  flotilla verify all\/monday$/m],
    ["verify all/monday/manifest.json", /is a file of a backup: name its folder, all\/monday$/m],
    ["verify old/export.jsonl", /export.jsonl is a file, but a backup is a folder.*import/],
    ["verify windows", /spaces or line ends were changed.*jq/],
    ["backup app", /app\/manifest.json is not the manifest of a Flotilla backup/],
  ] as const;
  for (const [words, message] of refusals) {
    const { end, stderr } = await flotilla(words);
    assert.match(stderr, message);
    assert.equal(end, 1, words);
  }
});
