import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdir, readdir, rename, rm, rmdir, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { test } from "node:test";
import { type BackupStatus, Flotilla } from "../../client/index.ts";
import { listBackups } from "../../storage/backup/files/catalog.ts";
import { readKeyFile } from "../../storage/backup/files/encryption.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { verifyBackup } from "../../storage/backup/read.ts";
import { startCluster } from "../support/cluster.ts";
import { launcher } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";
import { root } from "../tiers.ts";

function run(program: string, ...args: string[]) {
  const options = { cwd: root, encoding: "utf8", timeout: limits.settleMs } as const;
  return spawnSync(process.execPath, [program, ...args], options);
}

test("a cluster takes backups through an outage of its target and the loss of a node", async (context) => {
  const folder = await temporaryDirectory(context);
  const [target, keyFile] = [join(folder, "backups"), join(folder, "key")];
  await writeFile(keyFile, randomBytes(32).toString("hex"));
  // No folder can be created in a file.
  await writeFile(target, "");
  const flags = [`--backup-target=${target}`, `--backup-key-file=${keyFile}`];
  flags.push("--backup-interval=2s", "--backup-keep=2", "--await-restore=false");
  const { cluster, urls } = await startCluster(context, { shards: 2, flags });
  await using client = new Flotilla({ endpoints: urls });
  await client.put("greeting", "hello");
  const flotilla = (...args: string[]) =>
    run(launcher, `--endpoints=${urls.join()}`, ...args).stdout;

  await eventually(
    "a failure",
    limits.settleMs,
    async () => (await client.backupStatus()).lastFailure,
  );
  assert.match(flotilla("status"), /No backup yet\.[^]*backups failed on n\d.*not a directory/);

  await rm(target);
  await mkdir(join(target, "mine"), { recursive: true });
  const lastBackup = async () => (await client.backupStatus()).lastBackup;
  const first = await eventually("a backup", limits.settleMs, lastBackup);
  await cluster.stop(first.nodeId);
  await eventually("retention", limits.settleMs, async () => {
    const names = await readdir(target);
    const isRotated = !names.includes(basename(first.target));
    return isRotated && (await lastBackup())?.nodeId !== first.nodeId ? true : null;
  });
  assert.match(flotilla("status"), /Last backup: .* ago, verified, 1 key, /);
  for (const { url } of cluster.nodes.filter(({ id }) => id !== first.nodeId)) {
    const metrics = await (await fetch(`${url}/metrics`)).text();
    assert.match(metrics, /^flotilla_backup_age_seconds\{kind="scheduled"\} \d/m);
    assert.match(metrics, /^flotilla_backup_interval_seconds 2$/m);
  }

  await cluster.stopAll();
  const key = await readKeyFile(keyFile);
  const stored = (await listBackups(await openTarget(target))).filter(({ manifest }) => manifest);
  assert.ok(stored.length >= 2);
  for (const backup of stored) {
    assert.equal((await verifyBackup(backup.target, { key })).counts.keys, 1);
  }
  assert.ok((await readdir(target)).includes("mine"));
});

test("a cluster without a schedule shows the age of a manual backup", async (context) => {
  const { urls, directory } = await startCluster(context, { nodes: 1, shards: 1 });
  const flotilla = (...args: string[]) =>
    run(launcher, `--endpoints=${urls.join()}`, ...args).stdout;
  assert.match(flotilla("status"), /No backup yet.*\n.*Run `flotilla backup/);
  const good = { target: "/b", taken_at: "2020-01-01T00:00:00Z", size_bytes: 1, key_count: 1 };
  const changes = [
    { cluster_id: "other" },
    { taken_at: "9999-01-01T00:00:00Z" },
    { taken_at: "1" },
    { target: "\u001b[2J" },
    { size_bytes: -1 },
  ];
  for (const change of changes) {
    const body = JSON.stringify({ ...good, ...change });
    const headers = { "content-type": "application/json" };
    const answer = await fetch(`${urls[0]}/v1/backups/manual`, { method: "PUT", headers, body });
    assert.equal(answer.status, 400, await answer.text());
  }
  flotilla("backup", join(directory, "by-hand"));
  assert.match(flotilla("status"), /Last backup: .* ago, manual, 0 keys, .*by-hand/);
});

test("a manual backup does not hide the age of the last verified one", async (context) => {
  const folder = await temporaryDirectory(context);
  const flags = [`--backup-target=${folder}/scheduled`];
  const { urls } = await startCluster(context, { nodes: 1, shards: 1, flags });
  await using client = new Flotilla({ endpoints: urls });
  const flotilla = (...args: string[]) =>
    run(launcher, `--endpoints=${urls.join()}`, ...args).stdout;
  const lastBackup = async () => (await client.backupStatus()).lastBackup;
  const { target } = await eventually("a backup", limits.settleMs, lastBackup);
  flotilla("backup", join(folder, "by-hand"));
  assert.match(flotilla("status"), /Last backup: .* manual, .*\nLast verified backup: .*scheduled/);
  assert.equal((await client.backupStatus()).lastVerified?.target, target);
  await eventually("both ages", limits.settleMs, async () => {
    const metrics = await (await fetch(`${urls[0]}/metrics`)).text();
    return metrics.match(/^flotilla_backup_age_seconds\{kind=/gm)?.length === 2 ? true : null;
  });
});

test("a node writes nothing below a lost mount, and goes on without a gap", async (context) => {
  const folder = await temporaryDirectory(context);
  const [target, away] = [join(folder, "backups"), join(folder, "away")];
  const flags = [`--backup-target=${target}`, "--backup-interval=1s"];
  flags.push("--backup-continuous", "--backup-segment-interval=300ms");
  const { cluster, urls } = await startCluster(context, { nodes: 1, shards: 1, flags });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const until = (what: string, holds: (status: BackupStatus) => unknown) =>
    eventually(what, limits.settleMs, async () => holds(await client.backupStatus()) || null);
  await until("a point", (it) => it.lastVerified && it.continuous?.pointAt);
  await cluster.stop("n1");
  await rename(target, away);
  await mkdir(join(target, "by-hand"), { recursive: true });
  await cluster.restart("n1");
  await client.put("a", "1");
  await until("a failed backup", (it) => it.lastFailure?.reason.includes("mount it"));
  await until("a failed segment", (it) => it.continuous?.waiting?.includes("mount it"));
  assert.deepEqual(await readdir(target), ["by-hand"]);
  await rmdir(join(target, "by-hand"));
  await rename(away, target);
  const since = new Date();
  await until("a newer point", (it) => Number(it.continuous?.pointAt) > Number(since));
  assert.equal((await readdir(target)).filter((name) => name.startsWith("changes-")).length, 1);
  await cluster.stopAll();
});

test("only the founding of a cluster needs its target", async (context) => {
  const folder = await temporaryDirectory(context);
  const target = join(folder, "backups");
  const flags = [`--backup-target=${target}`];
  const { cluster, urls } = await startCluster(context, { nodes: 1, shards: 1, flags });
  await cluster.stop("n1");
  await rm(target, { recursive: true, force: true });
  await writeFile(target, "");
  await cluster.restart("n1");
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  await client.put("a", "1");
  const own = [`--data=${folder}/data`, "--http-port=0", "--peer-port=0"];
  const { status, stdout } = run("server/main.ts", ...own, ...flags);
  assert.equal(status, 1);
  assert.match(stdout, /no cluster is founded.*--await-restore/);
});

test("a node with an unusable key for backups does not start", async (context) => {
  const folder = await temporaryDirectory(context);
  await writeFile(join(folder, "key"), "secret");
  const flags = [`--data=${folder}/data`, "--http-port=0", "--peer-port=0"];
  flags.push(`--backup-target=${folder}/backups`, `--backup-key-file=${folder}/key`);
  const { status, stdout } = run("server/main.ts", ...flags);
  assert.equal(status, 1);
  assert.match(stdout, /must hold 32 random bytes/);
  assert.deepEqual(await readdir(folder), ["key"]);
});
