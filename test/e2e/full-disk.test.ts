import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { rm, stat, statfs, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { spaceLimits } from "../../storage/directory/disk-space.ts";
import { Client, documentOf } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { onSmallDisk, whyNoSmallDisk } from "../support/small-disk.ts";

const valueBytes = 64 * 1024;
const writesMax = 4000;
/** So many that turns are larger than the write buffer, at any speed of the machine. */
const clients = 32;

test("a node whose disk is filled by writes keeps its promises and recovers", async (context) => {
  const obstacle = await whyNoSmallDisk();
  if (obstacle !== null) {
    context.skip(obstacle);
    return;
  }
  const { cluster, directory, urls, lines } = await startCluster(context, {
    nodes: 1,
    shards: 4,
    ...onSmallDisk,
  });
  const client = new Client(urls);
  // The store compresses values, so they must be random.
  const values: string[] = [];
  const valueOf = (count: number): string =>
    (values[count] ??= randomBytes(valueBytes).toString("base64url").slice(0, valueBytes));
  const put = async (count: number): Promise<boolean> => {
    const { status, text } = await client.put(0, `key-${count}`, valueOf(count));
    if (status !== 201) {
      assert.equal(status, 507, `${text}\n${lines.slice(-20).join("\n")}`);
      assert.match(text, /"code":"disk_full"/);
    }
    return status === 201;
  };
  const stored: number[] = [];
  // Several clients write at the same time, so that the disk fills quickly.
  for (let first = 0, isFull = false; !isFull; first += clients) {
    assert.ok(first < writesMax, "the disk is never full");
    const counts = Array.from({ length: clients }, (_, at) => first + at);
    const results = await Promise.all(counts.map(put));
    stored.push(...counts.filter((_, at) => results[at]));
    isFull = results.includes(false);
  }
  const checkAll = async (counts: readonly number[]): Promise<void> => {
    for (const count of counts) {
      const { text } = await client.get(0, `key-${count}`);
      assert.ok(text === valueOf(count), `key-${count} is lost`);
    }
  };
  context.diagnostic(`${stored.length} values of ${valueBytes} bytes fit`);
  await checkAll(stored);

  await eventually(
    "a compaction has returned the space of the reserve",
    limits.settleMs,
    async () => {
      const reserve = await stat(join(directory, "n1", "reserve")).catch(() => null);
      return reserve?.size === spaceLimits(64 * 1024 * 1024).reserveBytes ? true : null;
    },
  );
  await cluster.kill("n1");
  const { bavail, bsize } = await statfs(directory);
  const filler = join(directory, "filler");
  await writeFile(filler, Buffer.alloc(bavail * bsize));
  await cluster.restart("n1");
  await cluster.ready(limits.settleMs);
  await checkAll(stored);
  assert.equal((await client.put(0, "key-0", valueOf(0))).status, 507, "the disk is still full");

  const kept = stored.splice(Math.ceil(stored.length * 0.75));
  for (const count of stored) {
    const { status, text } = await client.send(0, `/v1/kv/key-${count}`, { method: "DELETE" });
    assert.ok(status < 300, `${status} ${text}`);
  }
  await rm(filler);
  await eventually("writes resume", limits.settleMs, async () => {
    const { status } = await client.put(0, "new", "value");
    return status === 201 ? status : null;
  });
  await checkAll(kept);
  const metrics = await client.send(0, "/readyz?verbose");
  assert.equal(documentOf(metrics)["ok"], true);
});
