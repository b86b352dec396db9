import assert from "node:assert/strict";
import { test } from "node:test";
import { Revision, ShardId } from "../../../cluster/types.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { Operator } from "../recovery/operator.ts";
import { on } from "./going-back.ts";
import { ask, ended } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, startReady } from "./transaction-operations.ts";

const donor = ShardId(1);

/** Restores one key, whose TTL group does not have the prefix. */
function restore(cluster: ScriptedCluster, key: string, group: string, overwrites = false) {
  const revisions = { version: 1, createRevision: Revision(1), modRevision: Revision(1) };
  const content = { key: bytes(key), value: bytes("old"), contentType: "", ...revisions };
  const records: BackupRecord[] = [
    { type: "group", name: bytes(group), ttlMs: 600_000, remainingMs: 600_000 },
    { type: "key", ...content, ttlMs: null, remainingMs: null, group: bytes(group) },
  ];
  const request = { backupId: "b1", prefix: bytes("k"), records, overwrites, isDryRun: false };
  return on(cluster, "n1", ({ restorer }, context) => restorer.loadPrefix(request, context));
}

const hasGroup = (cluster: ScriptedCluster, name: string) =>
  cluster.nodes.some(({ replicas }) => replicas.machine(donor)?.view.hasGroup(bytes(name)));

test("a restore by prefix creates no TTL group on a shard that has given its name away", async () => {
  const cluster = await startReady(3, { shards: 1 });
  const { router } = cluster.node("n1");
  const before = router.table;
  const change = { type: "add", count: 1, request: "r" } as const;
  await ended(cluster, (await ask(cluster, "n1", (it, endMs) => it.reshape(change, endMs))).id);
  const after = router.table;
  const find = (start: string, isOfDonor: boolean) =>
    Array.from({ length: 50 }, (_, at) => `${start}${at}`).find(
      (name) => (router.shardOf(bytes(name)) === donor) === isOfDonor,
    ) ?? assert.fail();
  const [key, group] = [find("k", true), find("g", false)];
  for (const overwrites of [false, true]) {
    // The node divides the records by the old ring, and has the new one when it sends them.
    router.setTable({ ...after, ring: before.ring });
    await assert.rejects(restore(cluster, key, group, overwrites), { code: "key_moving" });
  }
  router.setTable(after);
  assert.partialDeepStrictEqual(await restore(cluster, key, group), { written: 1, ungrouped: 1 });
  assert.equal(hasGroup(cluster, group), false);
});

test("a restore by prefix creates a TTL group only for a key that it writes", async () => {
  const cluster = await startReady(3, { shards: 1 });
  await new Operator(cluster).put("n1", "k1", "new");
  assert.partialDeepStrictEqual(await restore(cluster, "k1", "g"), { written: 0, conflicts: 1 });
  assert.equal(hasGroup(cluster, "g"), false);
  assert.partialDeepStrictEqual(await restore(cluster, "k2", "g"), { written: 1, ungrouped: 0 });
  assert.equal(hasGroup(cluster, "g"), true);
});
