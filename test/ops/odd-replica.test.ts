import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { clusterSeenBy, getJson, isReady } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { changeRows, kept, lost } from "../support/wrong-rows.ts";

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
  await changeRows(join(directory, "n3"), shard, "update");
  await cluster.restart("n3");
  await eventually("every node counts the mismatch", limits.settleMs, async () => {
    const counts = await Promise.all(urls.map((each) => mismatchesAt(each, shard).catch(() => 0)));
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
