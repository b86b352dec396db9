import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { Flotilla } from "../../client/index.ts";
import { whyNoProgram } from "../ops/support/debian-program.ts";
import { startCluster, startProcesses } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const withoutBrowser = (await whyNoProgram("chromium")) ?? false;

function backupWith(client: Flotilla, keys: number) {
  return eventually(`a backup with ${keys} keys`, limits.settleMs, async () => {
    const { lastVerified } = await client.backupStatus();
    return lastVerified?.keyCount === keys ? lastVerified.target : null;
  });
}

test("all machines are lost, and new nodes have written to the same target", async (context) => {
  const folder = await temporaryDirectory(context);
  const [target, keyFile] = [join(folder, "backups"), join(folder, "key")];
  await writeFile(keyFile, randomBytes(32).toString("hex"));
  const env = { FLOTILLA_BACKUP_TARGET: target, FLOTILLA_BACKUP_KEY_FILE: keyFile };
  const start = (...flags: string[]) =>
    startCluster(context, { nodes: 1, shards: 2, env, flags: ["--backup-keep=1", ...flags] });

  const lost = await start("--backup-interval=1s");
  await using before = new Flotilla({ endpoints: lost.urls, timeout: limits.settleMs });
  await before.put("a", "first");
  await before.put("b", "second");
  const admin = flotillaWith(folder, { FLOTILLA_ENDPOINTS: lost.urls.join() });
  assert.equal((await admin("user", "put", "ada", "admin")).code, 0);
  await before.put("c", "third");
  await backupWith(before, 3);
  await lost.cluster.kill("n1");
  const saved = await readdir(target);

  await context.test("new nodes stay closed, unless they are told to open", async () => {
    const { cluster, urls: closed } = await startProcesses(context, { nodes: 2, shards: 1, env });
    for (const url of closed) {
      const answer = await eventually("a founded cluster", limits.settleMs, async () => {
        const text = await fetch(`${url}/v1/kv/a`).then((it) => it.text(), String);
        return /"(restoring|not_found)"/.test(text) ? text : null;
      });
      assert.match(answer, /keys in its backup target/);
    }
    await cluster.stopAll();
  });

  const { urls } = await start("--await-restore=false");
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const empty = await backupWith(client, 0);
  const flotilla = flotillaWith(folder, { ...env, FLOTILLA_ENDPOINTS: urls.join() });
  const [good = ""] = (await client.storedBackups()).suggested;
  assert.ok(saved.includes(basename(good)), good);

  await context.test("the target and the empty backup both lead to the good one", async () => {
    for (const wrong of [target, empty]) {
      const { code, stderr } = await flotilla("restore", wrong);
      assert.equal(code, 1);
      assert.match(stderr, new RegExp(`has 3 keys as of .*\\n.* ${good}\\n`));
    }
    assert.match((await flotilla("backups")).stdout, new RegExp(`flotilla restore ${good}\\n$`));
    assert.equal((await flotilla("restore", empty, "--allow-empty", "--dry-run")).code, 0);
  });

  await context.test("the dashboard lists both", { skip: withoutBrowser }, async () => {
    const options = { executablePath: "/usr/bin/chromium", args: ["--no-sandbox"] };
    await using browser = await chromium.launch(options);
    const page = await browser.newPage();
    await page.goto(`${urls[0]}/#/backups`);
    const rowOf = (path: string) =>
      page
        .getByRole("row")
        .filter({ hasText: basename(path) })
        .innerText();
    assert.match(await rowOf(empty), /\sthis one\s+0\s/);
    assert.match(await rowOf(good), /\s3\s.*complete.*encrypted.*newest with data/s);
  });

  await context.test("two commands bring the data back, and a new backup follows", async () => {
    const { stdout } = await flotilla("backups", target);
    const [, ...words] = stdout.trimEnd().split("\n").at(-1)?.trim().split(" ") ?? [];
    const restored = await flotilla(...words);
    assert.match(restored.stderr, /with 3 keys and 1 user/);
    assert.equal((await client.get("c"))?.text(), "third");
    const next = await backupWith(client, 3);
    const left = await eventually("retention", limits.settleMs, async () => {
      const names = await readdir(target);
      return names.includes(basename(empty)) ? null : names;
    });
    assert.deepEqual(left.sort(), [...saved, basename(next)].sort());
  });
});
