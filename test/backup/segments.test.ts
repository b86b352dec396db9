import assert from "node:assert/strict";
import { readdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import { awaitPoint, withPoint } from "../../client/cli/restore/point.ts";
import { Revision } from "../../cluster/types.ts";
import { scanArchive } from "../../storage/backup/archive/archive.ts";
import { expireSegments } from "../../storage/backup/continuous/expiry.ts";
import { chainName, segmentId } from "../../storage/backup/archive/chains.ts";
import { noRecords } from "../../storage/backup/records/counts.ts";
import { DirectoryTarget } from "../../storage/backup/targets/directory-target.ts";
import { type BackupRecord, blockOf } from "../../storage/backup/records/records.ts";
import { writeBackup } from "../../storage/backup/write.ts";
import { temporaryDirectory } from "../support/temporary.ts";

const anyCluster = { isWhole: true };
const work = { signal: new AbortController().signal, onProgress: () => {} };

/**
 * Writes an empty base, and a segment each second. It has a put for each time in its list.
 * In a namespace, they share one revision.
 */
async function writeChain(
  folder: string,
  clusterId: string,
  times: readonly (readonly number[])[],
  { number = 1, intervalMs = 1000, namespace = 0 } = {},
) {
  const [target, chain] = [new DirectoryTarget(folder), chainName(clusterId, number)];
  const write = (path: string, backupId: string, at: number, records: BackupRecord[]) => {
    const head = { backupId, clusterId, takenAtMs: intervalMs * at, revision: Revision(10 * at) };
    const begin = { type: "begin", ...head, featureLevel: 4, shards: [] } as const;
    const access = { type: "access", isOn: false, epoch: 0 } as const;
    const all = [begin, access, ...records, { type: "end", ...noRecords } as const];
    return writeBackup(new DirectoryTarget(join(folder, path)), all.map(blockOf));
  };
  await (number === 1 && write(`base-${clusterId}`, "base", 1, []));
  for (const [at, own] of [[], ...times].entries()) {
    const changes = own.map((atMs, place): BackupRecord => {
      const [key, revision] = [
        Buffer.from(`${atMs}`),
        Revision(10 * at + 1 + (namespace ? 0 : place)),
      ];
      const revisions = { createRevision: revision, modRevision: revision, version: 1 };
      const record = { value: key, contentType: "", ttlMs: null, ...revisions };
      const change = { key, revision, kind: "put", home: null, group: null, record } as const;
      return { type: "change", namespace, atMs, change: { type: "key", ...change } };
    });
    changes.push({
      ...{ type: "segment", afterRevision: Math.max(10, 10 * at), firstRevision: 10, era: 0 },
      ...{ accessEpoch: 0, lastMove: 0, shards: [1], nextShard: 2, namespaces: [] },
      ...{ baseRevision: 10, changesSinceBase: 0 },
    });
    await write(`${chain}/00000000${at + 1}`, segmentId(chain, at + 1), at + 1, changes);
  }
  return { target, segments: join(folder, chain) };
}

async function keysAt(context: TestContext, times: number[][], atMs: number): Promise<string[]> {
  const { target } = await writeChain(await temporaryDirectory(context), "a", times);
  const point = await awaitPoint(target, new Date(atMs).toISOString(), anyCluster, []);
  const batches = await withPoint(point, [], (backup) => Array.fromAsync(backup.batches()));
  const records = batches.flatMap((batch) => batch.records);
  return records.flatMap((it) => (it.type === "key" ? Buffer.from(it.key).toString() : []));
}

test("a moment lacks the later changes of a segment whose shards answered late", async (context) => {
  assert.deepEqual(await keysAt(context, [[1900, 2600], [2700]], 2300), ["1900"]);
});

test("a moment has all revisions below one that it has, whatever their clocks say", async (context) => {
  assert.deepEqual(await keysAt(context, [[2600], [2200, 2700]], 2300), ["2600", "2200"]);
});

test("a moment within a long deletion is not taken for the sign of a wrong clock", async (context) => {
  const options = { intervalMs: 60_000, namespace: 7 };
  const folder = await temporaryDirectory(context);
  const { target } = await writeChain(folder, "a", [[70_000, 100_000]], options);
  const point = await awaitPoint(target, new Date(75_000).toISOString(), anyCluster, []);
  await assert.doesNotReject(withPoint(point, [], (backup) => Array.fromAsync(backup.batches())));
});

test("`latest` does not choose between clusters that have run at the same time", async (context) => {
  const folder = await temporaryDirectory(context);
  await writeChain(folder, "a", [[1500]]);
  const { target } = await writeChain(folder, "b", [[1500], [2500]]);
  await assert.rejects(awaitPoint(target, "latest", anyCluster, []), /add --cluster/);
  assert.equal((await awaitPoint(target, "latest", { ...anyCluster, given: "a" }, [])).atMs, 2000);
});

test("retention deletes only what the time of later segments proves to be old", async (context) => {
  const left = async (keepMs: number, { hasNext = false, isReadable = true } = {}) => {
    const folder = await temporaryDirectory(context);
    const { target, segments } = await writeChain(folder, "a", [[1500], [2500]]);
    await (hasNext && writeChain(folder, "a", [[1500], [2500]], { number: 2 }));
    for (const name of isReadable ? [] : await readdir(segments)) {
      await writeFile(join(segments, name, "manifest.json"), "{");
    }
    const terms = { clusterId: "a", branch: 1, keepMs, intervalMs: 1000 };
    const { needed } = await expireSegments(await scanArchive(target), terms, work);
    return [(await readdir(segments).catch(() => [])).length, ...new Set(needed)];
  };
  assert.deepEqual(await left(9000), [3, "base-a"]);
  assert.deepEqual(await left(500), [2, "base-a"]);
  assert.deepEqual(await left(500, { hasNext: true }), [0, "base-a"]);
  assert.deepEqual(await left(500, { isReadable: false }), [3]);
});
