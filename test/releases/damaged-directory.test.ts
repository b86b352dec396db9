import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { Flotilla } from "../../client/index.ts";
import { releaseWithoutSalvage, unpackRelease } from "../e2e/previous-release.ts";
import { startCluster } from "../support/cluster.ts";
import { damage, largestTable } from "../support/damaged-table.ts";
import { eventually } from "../support/eventually.ts";
import { limits } from "../support/limits.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const keys = Array.from({ length: 100 }, (_, at) => `key/${at}`);

test("Release 0.4.0, on a directory whose damage was cut out,", async (context) => {
  const main = await unpackRelease(releaseWithoutSalvage, await temporaryDirectory(context));
  if (main === null) {
    return context.diagnostic(`this copy lacks the commit ${releaseWithoutSalvage.commit}`);
  }

  await context.test("refuses the only copy, whose intact keys stay", async (part) => {
    const { cluster, lines, statuses, use } = await startWithCutTable(part, 1);
    const before = await statuses();
    await use(main);
    await assert.rejects(cluster.ready(limits.settleMs), /ended before it was ready/);
    assert.match(lines.join("\n"), /the replica of shard 1 is damaged/);
    await use(null);
    await cluster.ready(limits.settleMs);
    assert.deepEqual(await statuses(), before);
  });

  await context.test("restores the replica from the other nodes", async (part) => {
    const { cluster, statuses, use } = await startWithCutTable(part, 3);
    await use(main);
    await Promise.all([cluster.restart("n2"), cluster.restart("n3")]);
    await cluster.ready(limits.settleMs);
    assert.deepEqual(new Set(await statuses()), new Set([200]));
    // That release leaves the copy of the lost ranges behind.
    await use(null);
    await cluster.ready(limits.settleMs);
    assert.deepEqual(new Set(await statuses()), new Set([200]));
  });
});

/** Stops all nodes, damages a table of n1, and starts only that node, which cuts the damage out. */
async function startWithCutTable(context: TestContext, nodes: number) {
  let main: string | null = null;
  const { cluster, urls, directory, lines } = await startCluster(context, {
    nodes,
    shards: 1,
    replicationFactor: nodes,
    flags: ["--feature-level", String(releaseWithoutSalvage.featureLevel)],
    mainFileOf: (id) => (id === "n1" ? main : null),
  });
  const statusOf = (key: string) =>
    fetch(`${urls[0]}/v1/kv/${key}?consistency=stale`).then(
      (answer) => answer.arrayBuffer().then(() => answer.status),
      () => 0,
    );
  const statuses = () => Promise.all(keys.map(statusOf));
  const served = () =>
    eventually(
      "a key on n1",
      limits.settleMs,
      async () => (await statusOf("key/0")) === 200 || null,
    );
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  await client.batch(keys.map((key) => ({ op: "put", key, value: randomBytes(2000) })));
  await served();
  assert.equal((await client.compact({ nodes: ["n1"] }))[0]?.ok, true);
  await Promise.all(cluster.nodes.map(({ id }) => cluster.stop(id)));

  await damage(await largestTable(join(directory, "n1")));
  const use = (next: string | null) => {
    main = next;
    return cluster.restart("n1");
  };
  await use(null);
  await served();
  const found = await statuses();
  assert.ok(found.some((status) => status >= 500) && !found.includes(404), found.join());
  return { cluster, lines, statuses, use };
}
