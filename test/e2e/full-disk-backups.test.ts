import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdir, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { openTarget } from "../../storage/backup/targets/open-target.ts";
import { verifyBackup } from "../../storage/backup/read.ts";
import { startCluster } from "../support/cluster.ts";
import { flotillaWith } from "../support/command.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { onSmallDisk, whyNoSmallDisk } from "../support/small-disk.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const MiB = 1024 * 1024;
const skip = (await whyNoSmallDisk()) ?? false;

test("backups on a small disk", { skip }, async (context) => {
  const other = await temporaryDirectory(context);
  const flags = [`--backup-target=${other}/scheduled`, "--backup-interval=2s", "--backup-keep=20"];
  const { cluster, urls, directory } = await startCluster(context, {
    ...{ nodes: 1, shards: 2, flags },
    ...onSmallDisk,
  });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const flotilla = flotillaWith(other, { FLOTILLA_ENDPOINTS: urls.join() });
  const put = (key: string, body: Uint8Array) =>
    fetch(`${urls[0]}/v1/kv/${key}`, { method: "PUT", body });
  /** Runs `flotilla backup`. A node refuses it while it takes a scheduled backup. */
  const backUp = (target: string) =>
    eventually("a moment between two scheduled backups", limits.settleMs, async () => {
      const result = await flotilla("backup", target);
      return result.stderr.includes("is taking the backup") ? null : result;
    });
  const filler = join(directory, "filler");
  const leaveFree = async (bytes: number) => {
    const { bavail, bsize } = await statfs(directory);
    await writeFile(filler, Buffer.alloc(Math.max(0, bavail * bsize - bytes)), { flag: "a" });
  };

  await context.test("an upload that cannot fit is refused before it takes space", async () => {
    const refusal = await put("film", Buffer.alloc(45 * MiB));
    assert.equal(refusal.status, 507);
    assert.match(await refusal.text(), /needs about 45.0 MiB on n1, which can use \d+\.\d MiB/);
    assert.equal((await put("clip", randomBytes(5 * MiB))).status, 201);
  });

  await client.namespaces.create("shop");
  assert.equal((await flotilla("role", "put", "readers", "app/=read")).code, 0);
  assert.equal((await flotilla("user", "put", "ada", "readers")).code, 0);
  const contents = { keys: 1, namespaces: 1, users: 1, roles: 1 };
  await leaveFree(6 * MiB);
  await eventually("507", limits.settleMs, async () => {
    const { status } = await put("probe", Buffer.of(1));
    await client.delete("probe");
    return status === 507 || null;
  });

  await context.test("the command and the schedule save everything to another disk", async () => {
    const sinceMs = Date.now();
    const { code, stderr } = await backUp("by-hand");
    assert.equal(code, 0, stderr);
    const scheduled = await eventually("a scheduled backup", limits.settleMs, async () => {
      const { lastVerified } = await client.backupStatus();
      return Number(lastVerified?.at) > sinceMs ? lastVerified : null;
    });
    for (const target of [join(other, "by-hand"), scheduled.target]) {
      assert.partialDeepStrictEqual(
        (await verifyBackup(await openTarget(target))).counts,
        contents,
      );
    }
  });

  await context.test("a backup that does not fit beside the node leaves it running", async () => {
    await leaveFree(6 * MiB);
    const { stderr } = await backUp(join(directory, "beside"));
    assert.match(stderr, /no space left on device, except the last 4.0 MiB.*\nNo backup was/);
    assert.ok(!(await readdir(directory)).includes("beside"));
    assert.equal((await client.get("clip"))?.value.length, 5 * MiB);
  });

  await context.test("a full disk gives a backup until half of its reserve is gone", async () => {
    await cluster.kill("n1");
    await leaveFree(0);
    await cluster.restart("n1");
    await cluster.ready(limits.settleMs);
    const taken = await backUp("full");
    assert.match(taken.stdout, /1 key, /, taken.stderr);
    await leaveFree(10 * MiB);
    const refused = await eventually(
      "the node notices the lost space",
      limits.settleMs,
      async () => {
        const result = await backUp(crypto.randomUUID());
        return result.code === 0 ? null : result;
      },
    );
    assert.match(refused.stderr, /could stop the node/);
    assert.equal((await client.get("clip"))?.value.length, 5 * MiB);
  });
});
