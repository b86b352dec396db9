import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { startCluster, type TestCluster } from "../support/cluster.ts";
import { runOn } from "../support/command.ts";

const MiB = 1024 * 1024;
const [film, model] = [randomBytes(3 * MiB + 17), randomBytes(MiB + 1)];
const alone = { nodes: 1, replicationFactor: 1 };

async function run(cluster: TestCluster, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await runOn(cluster, words);
  assert.equal(code, 0, stderr);
  return stdout + stderr;
}

async function send({ urls }: TestCluster, method: string, path: string, body?: Buffer) {
  const answer = await fetch(`${urls[0]}/v1/kv/${path}`, { method, body: body ?? null });
  const bytes = Buffer.from(await answer.arrayBuffer());
  assert.ok(answer.ok, `${answer.status} ${bytes.toString()}`);
  return { bytes, headers: answer.headers };
}

async function assertValue(site: TestCluster, key: string, value: Buffer): Promise<void> {
  assert.ok((await send(site, "GET", key)).bytes.equals(value), key);
}

async function payloadBytes({ directory }: TestCluster): Promise<number> {
  const names = await readdir(directory, { recursive: true });
  const files = names.filter((name) => /payloads\/./.test(name));
  const sizes = files.map((name) => stat(join(directory, name)).catch(() => ({ size: 0 })));
  return (await Promise.all(sizes)).reduce((sum, { size }) => sum + size, 0);
}

test("A backup with large values", async (context) => {
  const old = await startCluster(context, { ...alone, shards: 3 });
  const target = join(old.directory, "backup");
  await send(old, "PUT", "files/film?ttl=1h", film);
  await send(old, "PUT", "files/model", model);
  await send(old, "PUT", "files/note", Buffer.from("small"));

  await context.test("is taken from payload files, and verified", async () => {
    const stored = await payloadBytes(old);
    assert.ok(stored > 4 * MiB, `${stored} bytes`);
    await run(old, "backup", target);
    assert.match(await run(old, "verify", target), /intact[^]*3 keys/);
  });

  await context.test("brings changed and deleted values back into the live cluster", async () => {
    const restore = (...more: string[]) => run(old, "restore", target, "--prefix=files/", ...more);
    await send(old, "DELETE", "files/film");
    await send(old, "PUT", "files/model", film);
    assert.match(await restore("--on-conflict=skip"), /1 key .* 1 unchanged, 1 skipped/);
    await assertValue(old, "files/film", film);
    await assertValue(old, "files/model", film);
    await send(old, "POST", "files/film?op=touch&ttl=2h");
    assert.match(await restore("--on-conflict=overwrite"), /2 keys .* 1 unchanged/);
    assert.match(await restore(), /0 keys .* 3 unchanged/);
    await assertValue(old, "files/film", film);
    await assertValue(old, "files/model", model);
  });
  await old.cluster.stopAll();

  await context.test("restores into another number of shards", async (own) => {
    const site = await startCluster(own, { ...alone, shards: 2 });
    assert.match(await run(site, "restore", target), /with 3 keys/);
    await assertValue(site, "files/film", film);
    await assertValue(site, "files/model", model);
  });
});
