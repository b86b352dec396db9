import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { decodeAppliedRecord } from "../../storage/log/applied-record.ts";
import { openRecord, sealRecord } from "../../storage/disk/checksum.ts";
import { appliedKey, stateKey, statePrefix, statePrefixBytes } from "../../storage/disk/keys.ts";
import { LevelDatabase } from "../../storage/disk/level-database.ts";
import { stateTable } from "../../storage/state/state-tables.ts";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { clusterSeenBy, getJson, isReady } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";

const kept = "{pair}kept";
const lost = "{pair}lost";

/**
 * Changes the data of a stopped node. The key `kept` gets another value with a valid checksum, and
 * the key `lost` is removed.
 */
async function damage(directory: string, shard: ShardId): Promise<void> {
  const database = await LevelDatabase.open(join(directory, "store"), { createIfMissing: false });
  const applied = database.getSync(appliedKey(shard));
  assert.ok(applied !== undefined);
  const prefix = statePrefix(shard, decodeAppliedRecord(shard, applied).generation);
  const keptRow = stateKey(prefix, stateTable.keys, Buffer.from(kept));
  const lostRow = stateKey(prefix, stateTable.keys, Buffer.from(lost));
  const record = database.getSync(keptRow);
  assert.ok(record !== undefined);
  const body = Buffer.from(openRecord(keptRow, record, statePrefixBytes));
  assert.equal(body.subarray(-5).toString(), "right");
  body.write("wrong", body.length - 5);
  const batch = database.batch();
  batch.put(keptRow, sealRecord(keptRow, body, statePrefixBytes));
  batch.del(lostRow);
  await batch.write(true);
  await database.close();
}

async function mismatchesAt(url: string, shard: ShardId): Promise<number> {
  const text = await (await fetch(`${url}/metrics`)).text();
  const name = `flotilla_digest_mismatches_total{shard="${shard}"}`;
  const line = text.split("\n").find((each) => each.startsWith(name));
  return Number(line?.split(" ")[1]);
}

test("A replica with a wrong state is found, reported by all nodes, and repaired", async (context) => {
  const { cluster, urls, directory, lines } = await startCluster(context, {
    shards: 2,
    flags: ["--tick-ms", "40", "--election-ticks", "15"],
  });
  const client = new Client(urls);
  const [url = ""] = urls;
  assert.equal((await client.put(0, kept, "right")).status, 201);
  assert.equal((await client.put(0, lost, "1")).status, 201);
  const place = await getJson<{ shard: number }>(
    `${url}/v1/cluster/ring/${encodeURIComponent(kept)}`,
  );
  const shard = ShardId(place.shard);
  const atLast = async (what: string): Promise<string | null> => {
    const { text } = await client.get(2, kept, "?consistency=stale");
    return text === what ? text : null;
  };
  await eventually("n3 has applied both writes", limits.settleMs, async () =>
    (await client.get(2, lost, "?consistency=stale")).text === "1" ? atLast("right") : null,
  );
  assert.deepEqual(await Promise.all(urls.map((each) => mismatchesAt(each, shard))), [0, 0, 0]);

  await cluster.stop("n3");
  await damage(join(directory, "n3"), shard);
  await cluster.restart("n3");
  await cluster.ready(limits.settleMs);
  assert.equal(
    await atLast("wrong"),
    "wrong",
    "the node must serve the wrong value, because its checksum is valid",
  );

  await client.sendUntilAnswered(0, `/v1/kv/${encodeURIComponent(lost)}`, {
    method: "PUT",
    body: "2",
  });
  await eventually("every node counts the mismatch", limits.settleMs, async () => {
    const counts = await Promise.all(urls.map((each) => mismatchesAt(each, shard)));
    return counts.every((count) => count >= 1) ? counts : null;
  });
  await eventually("n3 has the right value again", limits.settleMs, () => atLast("right"));
  await eventually("n3 is ready", limits.settleMs, async () =>
    (await isReady(urls[2] ?? "")) ? 1 : null,
  );
  assert.ok(
    lines.some((line) => line.startsWith("n3") && line.includes("differs from the majority")),
    lines.slice(-60).join("\n"),
  );
  await eventually("all replicas have the same state again", limits.settleMs, async () => {
    const views = await Promise.all(urls.map(clusterSeenBy));
    const held = views.map(({ shards }) => shards.find((each) => each.shard === shard)?.local);
    const states = held.map((local) => `${local?.applied_index} ${local?.digest}`);
    return new Set(states).size === 1 ? states : null;
  });
});
