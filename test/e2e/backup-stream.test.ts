import assert from "node:assert/strict";
import { test } from "node:test";
import { Flotilla, NotDoneError } from "../../client/index.ts";
import type { BackupRecord } from "../../storage/backup/records/records.ts";
import { startCluster } from "../support/cluster.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { decodeRecords } from "../backup/streams.ts";

const text = (bytes: Uint8Array | null) => bytes && Buffer.from(bytes).toString();
const large = 48;

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) {
    found.push(item);
  }
  return found;
}

test("POST /v1/backups", async (context) => {
  const { cluster } = await startCluster(context, { shards: 4 });
  const [first, second, third] = cluster.nodes;
  assert.ok(first && second && third);
  await using client = new Flotilla({
    endpoints: cluster.nodes.map(({ url }) => url),
    timeout: limits.settleMs,
  });
  const post = (url: string, signal?: AbortSignal) =>
    fetch(`${url}/v1/backups`, { method: "POST", signal: signal ?? null });
  await client.put("plain", { a: 1 });
  await client.put("mortal", "m", { ttl: "1h" });
  await fetch(`${first.url}/v1/ttl-groups/${encodeURIComponent("{g}")}?ttl=2h`, { method: "PUT" });
  await client.put("{g}member", "g", { ttl: "group:{g}" });
  // More than the buffers of a connection hold, so that a backup lasts until its client reads.
  for (let at = 0; at < large; at++) {
    await client.put(`large${at}`, new Uint8Array(512 * 1024).fill(at));
  }

  await context.test("streams keys, times to live, groups and kept answers", async () => {
    const records: BackupRecord[] = await all(decodeRecords(client.backup()));
    const [begin] = records;
    assert.ok(begin?.type === "begin");
    assert.deepEqual(
      begin.shards.map(({ shard }) => shard),
      [0, 1, 2, 3, 4],
    );
    assert.equal(begin.restoredRevision, 0);
    const keys = new Map(
      records.flatMap((each) => (each.type === "key" ? [[text(each.key), each]] : [])),
    );
    assert.equal(keys.size, large + 3);
    assert.ok([...keys.values()].every(({ modRevision }) => modRevision <= begin.revision));
    assert.equal(keys.get("plain")?.contentType, "application/json");
    assert.equal(keys.get("mortal")?.ttlMs, 3_600_000);
    assert.ok(Number(keys.get("mortal")?.remainingMs) > 3_000_000);
    assert.equal(text(keys.get("{g}member")?.group ?? null), "{g}");
    assert.ok(keys.get("large7")?.value.every((byte) => byte === 7));
    const group = records.find((each) => each.type === "group");
    assert.deepEqual([text(group?.name ?? null), group?.ttlMs], ["{g}", 7_200_000]);
    assert.ok(records.some((each) => each.type === "answer" && text(each.resource) === "plain"));
  });

  await context.test(
    "takes one backup at a time on a node, and ends it when its client leaves",
    async () => {
      const leaving = new AbortController();
      const unread = await post(third.url, leaving.signal);
      assert.equal(unread.status, 200);
      assert.match(await (await post(third.url)).text(), /"code":"backup_running"/);
      leaving.abort();
      const failed = await eventually("the end of the backup", limits.stepMs, async () => {
        const metrics = await (await fetch(`${third.url}/metrics`)).text();
        return /^flotilla_backup_reads_total\{.*result="failed".*\} ([1-9]\d*)$/m.exec(metrics);
      });
      assert.equal(failed[1], "1");
    },
  );

  await context.test("has no proper end when its node stops", async () => {
    const answer = await post(third.url);
    await cluster.stop(third.id);
    await assert.rejects(answer.arrayBuffer());
  });

  await context.test("names a shard without a majority", async () => {
    await cluster.kill(second.id);
    await assert.rejects(all(client.backup()), (error) => {
      assert.ok(error instanceof NotDoneError);
      assert.match(error.message, /shard 0 .*n2, n3/);
      return true;
    });
  });
});
