import assert from "node:assert/strict";
import { mkdir, rm, symlink, truncate, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { takeInventory } from "../../storage/backup/archive/inventory.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { readBackup } from "../../storage/backup/read.ts";
import { flotillaWith } from "../support/command.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { storeSample } from "./sample.ts";

const key = { secret: Buffer.alloc(32, 1), source: "key" };

test("backups lists every state and cluster of a target, without a cluster or a key", async (context) => {
  const cwd = await temporaryDirectory(context);
  const flotilla = flotillaWith(cwd);
  const parent = await openTarget(join(cwd, "my backups"));
  const store = async (name: string, cluster: string, day: number, keys: number) => {
    const { files } = await storeSample(parent.below(name), cluster, day, keys, key);
    return join(parent.name, name, files[0]?.name ?? "");
  };
  await store("z-old", "lost", 1, 30);
  await store("good", "lost", 2, 40);
  await truncate(await store("truncated", "lost", 3, 41), 20);
  await rm(await store("robbed", "lost", 4, 42));
  await store("20260105T000000Z-lost-9", "lost", 5, 43);
  await rm(join(parent.name, "20260105T000000Z-lost-9/manifest.json"));
  await store("empty", "new", 6, 0);
  await store("garbled\x1b", "lost", 7, 44);
  await truncate(join(parent.name, "garbled\x1b/manifest.json"), 100);
  await mkdir(join(parent.name, "photos"));

  const { backups, suggested } = JSON.parse(
    (await flotilla("backups", "my backups", "--json")).stdout,
  );
  assert.deepEqual(
    backups.map(
      (each) => `${basename(each.target)} ${each.state} ${each.cluster_id} ${each.key_count}`,
    ),
    [
      "garbled\x1b damaged null null",
      "z-old complete lost 30",
      "good complete lost 40",
      "truncated damaged lost 41",
      "robbed damaged lost 42",
      "20260105T000000Z-lost-9 unfinished null null",
      "empty complete new 0",
    ],
  );
  assert.deepEqual(suggested, ["my backups/good"]);
  const { stdout } = await flotilla("backups", "my backups");
  assert.match(stdout, /^2026-01-02T00:00:00Z +lost +40 +\d+.* +complete, encrypted +good$/m);
  assert.match(stdout, /truncated\/data-\S+ is damaged: it has 20 bytes instead of/);
  assert.match(stdout, /\n {2}flotilla restore 'my backups\/good' --key-file KEY_FILE\n$/);
  assert.ok(!stdout.includes("\x1b"));

  const restore = await flotilla("restore", "my backups");
  assert.match(restore.stderr, /\n {2}flotilla restore 'my backups\/good' --key-file KEY_FILE\n$/);
  for (const folder of ["my backups", "my backups/good"]) {
    const { stderr } = await flotilla("import", folder);
    assert.ok(stderr.includes(`flotilla restore '${folder}'`), stderr);
  }

  const others = [
    ["my backups/good", 0, /lost +40 /],
    [".", 0, /There is no backup in "\."\. Its folders are "my backups"/],
    ["gone", 3, /it does not exist/],
    ['"s3://bucket/x"', 2, /has quotes/],
  ] as const;
  for (const [target, code, text] of others) {
    const result = await flotilla("backups", target);
    assert.equal(result.code, code, result.stderr);
    assert.match(result.stdout + result.stderr, text);
  }
});

test("a hint names no empty backup, and does not hide a far larger one", async (context) => {
  const parent = await openTarget(await temporaryDirectory(context));
  const suggested = async () =>
    (await takeInventory(parent)).suggested.map((each) => basename(each));
  for (let day = 3; day < 28; day++) {
    await storeSample(parent.below(`new-${day}`), "new", day, 0);
  }
  await assert.rejects(readBackup(parent), /No complete backup there has any key\.$/);
  await storeSample(parent.below("a"), "lost", 1, 50);
  await storeSample(parent.below("b"), "lost", 2, 40);
  assert.deepEqual(await suggested(), ["b"]);
  await assert.rejects(readBackup(parent), /has 40 keys as of 2026-01-02\S+\n.*\/b$/);
  await storeSample(parent.below("few"), "new", 29, 2);
  assert.deepEqual(await suggested(), ["few", "b"]);
});

test("a list does not call backups empty, or one the newest, if it cannot read them all", async (context) => {
  const cwd = await temporaryDirectory(context);
  const parent = await openTarget(join(cwd, "all"));
  // Rights do not bind root, but nobody can read a link to itself.
  await mkdir(join(parent.name, "later"), { recursive: true });
  await symlink("manifest.json", join(parent.name, "later/manifest.json"));
  const alone = await flotillaWith(cwd)("backups", "all");
  assert.match(alone.stdout, /Some backups there cannot be read/);
  assert.doesNotMatch(alone.stdout, /No complete backup/);
  await storeSample(parent.below("earlier"), "lost", 1, 5);
  await assert.rejects(readBackup(parent), /has 5 keys[^]*Some backups there cannot be read/);
});

test("a file or a folder that is no backup is named for what it is", async (context) => {
  const folder = await temporaryDirectory(context);
  const read = async (name: string) => readBackup(await openTarget(join(folder, name)));
  await writeFile(join(folder, "e.gz"), gzipSync('{"key":"a","value":"b"}\n'));
  await assert.rejects(read("e.gz"), /`flotilla import \S+e\.gz`/);
  await mkdir(join(folder, "default.etcd/member"), { recursive: true });
  await assert.rejects(read("default.etcd"), /data directory of etcd/);
  await assert.rejects(read("e.gz/below"), /does not exist/);
});
