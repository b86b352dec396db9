import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { ShardId } from "../../cluster/types.ts";
import { Client } from "../support/client.ts";
import { startCluster } from "../support/cluster.ts";
import { launcher } from "../support/command.ts";
import { clusterSeenBy } from "../support/cluster-view.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { changeRows, kept, lost } from "../support/wrong-rows.ts";

/** Starts a cluster with both keys, and changes them on its last node. */
async function startWithWrongRows(context: TestContext, nodes: number) {
  const flags: string[] = [];
  const started = await startCluster(context, {
    nodes,
    replicationFactor: nodes,
    shards: 1,
    flags,
  });
  const { cluster, urls, directory } = started;
  const client = new Client(urls);
  const last = `n${nodes}`;
  assert.equal((await client.put(0, kept, "right")).status, 201);
  assert.equal((await client.put(0, lost, "1")).status, 201);
  const atLast = async (key: string) =>
    (await client.get(nodes - 1, key, "?consistency=stale")).text;
  await eventually("the last node has both writes", limits.settleMs, async () =>
    (await atLast(lost)) === "1" ? true : null,
  );
  await cluster.stop(last);
  await changeRows(join(directory, last), ShardId(1), "keep");
  await cluster.restart(last);
  await cluster.ready(limits.settleMs);
  const run = (...words: readonly string[]) =>
    spawnSync(process.execPath, [launcher, "--endpoints", urls.join(), ...words], {
      encoding: "utf8",
    });
  return { ...started, flags, atLast, run };
}

test("A replica with wrong rows is found after its start, reported, and replaced", async (context) => {
  const { urls, lines, atLast, run } = await startWithWrongRows(context, 3);
  const isNews = (line: string) => /^n3 .*do not match its digest/.test(line);
  await eventually("n3 reports its rows", limits.settleMs, async () => lines.find(isNews) ?? null);
  assert.match(await (await fetch(`${urls[2]}/metrics`)).text(), /storage_wrong_replicas_total 1/);
  // While it is wrong, n3 forwards reads.
  const isWhole = async () =>
    !(await (await fetch(`${urls[2]}/v1/health`)).text()).includes("wrong_rows");
  await eventually("n3 has its own right rows again", limits.settleMs, async () => {
    const views = await Promise.all(urls.map(clusterSeenBy));
    const held = views.map(({ shards }) => shards.find((each) => each.shard === 1)?.local);
    const states = new Set(held.map((local) => `${local?.applied_index} ${local?.digest}`));
    return (states.size === 1 && (await atLast(kept)) === "right" && (await isWhole())) || null;
  });
  assert.equal(run("status", "--wait", "healthy", "--timeout", "30s").status, 0);
  assert.deepEqual([await atLast(kept), await atLast(lost)], ["right", "1"]);
});

test("A single node with wrong rows has a finding, whose advice makes backups work", async (context) => {
  const { cluster, urls, directory, lines, flags, run } = await startWithWrongRows(context, 1);
  const advice = await eventually("the finding", limits.settleMs, async () => {
    const health = await (await fetch(`${urls[0]}/v1/health`)).text();
    return /--accept-wrong-rows [0-9a-f]{16}/.exec(health)?.[0] ?? null;
  });
  assert.match(run("status").stdout, /\[wrong_rows\]/);
  assert.notEqual(run("backup", join(directory, "before")).status, 0);
  // With this header, a read goes through the log.
  const read = await fetch(`${urls[0]}/v1/txn`, {
    method: "POST",
    headers: { "content-type": "application/json", "idempotency-key": "a" },
    body: JSON.stringify({ success: [{ op: "get", key: kept }] }),
  });
  assert.match(await read.text(), /"code":"damaged"/);
  for (const more of [advice.split(" "), []]) {
    flags.splice(0, Infinity, ...more);
    await cluster.stop("n1");
    await cluster.restart("n1");
    await cluster.ready(limits.settleMs);
    await eventually(
      "the rows are accepted",
      limits.settleMs,
      async () =>
        more.length === 0 || lines.some((line) => line.includes("accepted the rows")) || null,
    );
    const folder = join(directory, `after-${more.length}`);
    assert.deepEqual([run("backup", folder).status, run("verify", folder).status], [0, 0]);
  }
  assert.doesNotMatch(run("status").stdout, /wrong_rows/);
});
