import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Flotilla } from "../../client/index.ts";
import { DirectoryTarget } from "../../storage/backup/targets/directory-target.ts";
import { verifyBackup } from "../../storage/backup/read.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { readManifest, sharedBordersOf } from "../../storage/leveldb/level-manifest.ts";
import { startCluster } from "../support/cluster.ts";
import { limits } from "../support/limits.ts";

/*
 * A drill: `MINUTES=20 node --test test/e2e/hot-store.ts`. Three real nodes get hot overwrites and
 * deletions, while backups, lists and transfers of replicas overlap their compactions.
 */

const minutes = Number(process.env["MINUTES"] ?? 20);

test("long readers split no key, and all backups verify", async (context) => {
  // Without a long log, a node that was away needs snapshots.
  const flags = ["--log-disk-bytes", "0", "--log-retained-entries", "100"];
  const { cluster, urls, directory, lines } = await startCluster(context, { shards: 2, flags });
  await using client = new Flotilla({ endpoints: urls, timeout: limits.settleMs });
  const counts = {
    writes: 0,
    lists: 0,
    backups: 0,
    restarts: 0,
    snapshots: 0,
    manifests: 0,
    tables: 0,
  };
  let endMs = performance.now() + minutes * 60_000;
  const repeat = async (work: () => Promise<void>): Promise<void> => {
    while (performance.now() < endMs) {
      await work().catch((error: unknown) => {
        if (endMs > 0) {
          context.diagnostic(`${JSON.stringify(counts)}\n${lines.slice(-60).join("\n")}`);
        }
        endMs = 0;
        throw error;
      });
    }
  };
  for (let number = 0; number < 24; number++) {
    await client.put(`file/${number}`, randomBytes(1_000_000));
  }

  // The client's batches have idempotency keys, whose answers would soon fill their space.
  let stoppedNode = 2;
  const batch = async (operations: readonly object[]): Promise<void> => {
    const url = `${urls[(stoppedNode + 1) % 3]}/v1/batch`;
    const answer = await fetch(url, { method: "POST", body: JSON.stringify({ operations }) });
    const { results } = (await answer.json()) as { results: { code?: string }[] };
    assert.equal(answer.status, 200);
    assert.ifError(results.find((result) => result.code !== undefined));
  };
  const write = (prefix: string): Promise<void> => {
    const live: string[][] = [];
    let round = 0;
    return repeat(async () => {
      // With long keys and short values, a table often ends between two versions of a key.
      live.push(Array.from({ length: 50 }, () => prefix + randomBytes(700).toString("base64url")));
      const gone = live.length > 20 ? (live.shift() ?? []) : [];
      const hot = [...(live.at(-1) ?? []), ...(live.at(-7) ?? [])];
      await Promise.all([
        batch(hot.map((key) => ({ op: "put", key, value: `${round}` }))),
        gone.length > 0 && batch(gone.map((key) => ({ op: "delete", key }))),
      ]);
      counts.writes += hot.length + gone.length;
      if (++round % 20 === 0) {
        const listed = await Array.fromAsync(client.list({ prefix }), ({ key }) => key);
        assert.ok(listed.join() === live.flat().sort().join(), `the list of ${prefix} is wrong`);
        counts.lists += 1;
      }
    });
  };

  // A backup fails if a node stops meanwhile, so both take turns. The transfers come later.
  const backups = new Set<Promise<void>>();
  let restarting = Promise.resolve();
  const backUp = (node: number): Promise<void> =>
    repeat(async () => {
      await restarting;
      const work = async (): Promise<void> => {
        const { ok, body } = await fetch(`${urls[node]}/v1/backups`, { method: "POST" });
        assert.ok(ok && body !== null, "a backup was refused");
        const folder = join(directory, `backup-${node}`);
        await writeBackup(new DirectoryTarget(folder), slowly(body), {});
        await verifyBackup(new DirectoryTarget(folder));
        await rm(folder, { recursive: true });
        counts.backups += 1;
      };
      const backup = work();
      backups.add(backup);
      await backup.finally(() => backups.delete(backup));
    });

  const countSnapshots = async (node: number): Promise<void> => {
    const metrics = await (await fetch(`${urls[node]}/metrics`)).text();
    const received = /^flotilla_snapshots_total\{.*op="install".*\} (\d+)/m.exec(metrics);
    counts.snapshots += Number(received?.[1] ?? 0);
  };
  const transfer = (): Promise<void> =>
    repeat(async () => {
      await sleep(30_000);
      const node = counts.restarts++ % 3;
      const id = `n${1 + node}`;
      restarting = Promise.all(backups).then(async () => {
        stoppedNode = node;
        await countSnapshots(node);
        console.log(JSON.stringify(counts));
        await cluster.stop(id);
        await sleep(8000);
        await cluster.restart(id);
        await cluster.ready(limits.jobMs);
      });
      await restarting;
    });

  const seen = new Set<string>();
  const watchManifests = (): Promise<void> =>
    repeat(async () => {
      await sleep(200);
      for (const store of cluster.nodes.flatMap(({ id }) => [`${id}/store`, `${id}/log`])) {
        // A start replaces the manifest.
        const tables = (await readManifest(join(directory, store)).catch(() => null))?.tables ?? [];
        const levels = [...Map.groupBy(tables, ({ level }) => level).values()];
        assert.deepEqual(levels.flatMap(sharedBordersOf), [], `split keys in ${store}`);
        tables.forEach(({ number }) => seen.add(`${store}/${number}`));
        counts.manifests += 1;
      }
      counts.tables = seen.size;
      assert.ifError(lines.find((line) => /split|match its digest|differ/.test(line)));
    });

  await Promise.all([write("a/"), write("b/"), backUp(0), backUp(1), transfer(), watchManifests()]);
  await Promise.all([0, 1, 2].map(countSnapshots));
  context.diagnostic(JSON.stringify(counts));
  assert.ok(counts.snapshots > 0 && counts.backups > 0);
});

async function* slowly(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks) {
    yield chunk;
    await sleep(chunk.length / 4000);
  }
}
