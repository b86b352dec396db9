import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, NodeId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { NamespaceLoadRequest, RestoreRequest } from "../../../server/base/api/restores.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import {
  isNamespaceItem,
  type NamespaceHead,
  type NamespaceItem,
} from "../../../storage/backup/records/namespace-records.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { Operator } from "../recovery/operator.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";
import { decodeRecords } from "../../backup/streams.ts";

const settings = { quotaBytes: 50_000_000, historyMs: 0 };
const head: NamespaceHead = { type: "namespace", name: "shop", ...settings, revision: 90, keys: 3 };
const key = (name: string, revision: number, lease = 0n): NamespaceItem => ({
  type: "namespace_key",
  key: Buffer.from(name),
  value: Buffer.from(`of ${name}`),
  createRevision: revision,
  modRevision: revision + 1,
  version: 2,
  lease,
});
const lease: NamespaceItem = { type: "lease", id: -(2n ** 62n) - 1n, ttlSeconds: 3600 };
const items = [lease, key("a", 30), key("b", 10, lease.id), key("c", 20)];

const start = () => ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });

function on<T>(
  cluster: ScriptedCluster,
  work: (node: ClusterNode, context: RequestContext) => Promise<T>,
  name = "n1",
): Promise<T> {
  const context = cluster.context(name);
  const later = { ...context, deadlineMs: context.deadlineMs + 30_000 };
  const settled = cluster.run(name, (node) => Promise.allSettled([work(node, later)]), 60_000);
  return settled.then(([it]) => (it.status === "fulfilled" ? it.value : Promise.reject(it.reason)));
}

/** Begins a load, and returns the function for its further steps. */
async function begin(cluster: ScriptedCluster, first = head, run: string | null = null) {
  let shard = 0;
  const step = (step: NamespaceLoadRequest["step"], ...rest: BackupRecord[]) =>
    on(cluster, ({ restorer }, context) =>
      restorer.loadNamespace({ step, run, shard, records: [first, ...rest] }, context),
    );
  shard = (await step("begin")) ?? 0;
  return step;
}

async function filled(): Promise<ScriptedCluster> {
  const cluster = await start();
  const step = await begin(cluster);
  await step("load", ...items);
  await step("end");
  return cluster;
}

function backupOf(cluster: ScriptedCluster, name = "n1"): Promise<BackupRecord[]> {
  const take = async ({ backups }: ClusterNode) => {
    const records: BackupRecord[] = [];
    for await (const record of decodeRecords(backups.take(new AbortController().signal))) {
      records.push(record);
    }
    return records;
  };
  return on(cluster, take, name);
}

const plain = (records: readonly BackupRecord[]) =>
  records
    .filter((record) => record.type === "namespace" || isNamespaceItem(record))
    .map((record) =>
      record.type === "namespace_key"
        ? { ...record, key: Buffer.from(record.key), value: Buffer.from(record.value) }
        : record,
    );

function restoreOf(records: readonly BackupRecord[], run: string): RestoreRequest {
  const outline = records.filter((record) => !isNamespaceItem(record));
  return { run, outline, keepsTokens: false, administratorHash: null, isDryRun: false };
}

const namesIn = async (cluster: ScriptedCluster) =>
  (await on(cluster, ({ reconfigurations }) => reconfigurations.namespaces.list())).map(
    (it) => it.namespace.name,
  );

test("a backup has each complete namespace, also after a lost majority", async () => {
  const cluster = await filled();
  const step = await begin(cluster, { ...head, name: "half" });
  await step("load", key("a", 30));
  await assert.rejects(step("end"), /has received 1 keys instead of 3/);
  await assert.rejects(step("load", key("late", 90)), /has the revisions 90 and 91 of 90/);
  await assert.rejects(step("load", key("", 2)), /has 0 bytes/);
  await assert.rejects(begin(cluster, { ...head, name: "half" }), /is being loaded/);
  await assert.rejects(begin(cluster, { ...head, quotaBytes: 9_000_000 }), /has been written to/);
  const records = await backupOf(cluster, "n2");
  assert.deepEqual(plain(records), [head, ...items]);
  assert.partialDeepStrictEqual(records.at(-1), { keys: 0, namespaces: 1, namespace_keys: 3 });
  assert.deepEqual(records[0]?.type === "begin" && records[0].shards.map((it) => it.shard), [0, 1]);

  await cluster.pass(500);
  ["n2", "n3"].forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(3000);
  const operator = new Operator(cluster);
  assert.match(JSON.stringify(await operator.plan("n1")), /writes to the namespace shop/);
  const result = await operator.recover("n1");
  assert.ok(!(result instanceof ServiceError), String(result));
  const [revived, ...rest] = plain(await backupOf(cluster));
  assert.deepEqual(rest, items);
  assert.ok(revived?.type === "namespace" && revived.revision > head.revision);
});

test("a whole restore of namespaces can be abandoned and continued, and overwrites none", async () => {
  const source = await filled();
  const records = await backupOf(source);
  const restore = (cluster: ScriptedCluster, method: "begin" | "finish", run: string) =>
    on<unknown>(cluster, ({ restorer }, context) =>
      restorer[method](restoreOf(records, run), context),
    );
  await assert.rejects(restore(source, "begin", "r"), /the namespace shop is not empty/);
  assert.equal(source.node("n1").restorer.mark, null);

  const cluster = await start();
  await on(cluster, ({ reconfigurations }) => reconfigurations.namespaces.put("bystander"));
  const half = async (run: string) => {
    await restore(cluster, "begin", run);
    await assert.rejects(restore(cluster, "finish", run), /shop has not arrived/);
    await (
      await begin(cluster, head, run)
    )("load", ...items.slice(0, 2));
    await assert.rejects(restore(cluster, "finish", run), /has received 1 keys instead of 3/);
  };
  await half("first");
  await assert.rejects(begin(cluster, { ...head, name: "other" }), { code: "restoring" });
  assert.equal(await on(cluster, ({ restorer }, context) => restorer.abandon(context)), true);
  assert.deepEqual(await namesIn(cluster), ["bystander"]);

  await half("second");
  await restore(cluster, "begin", "third");
  await assert.rejects(begin(cluster, head, "second"), /not in progress/);
  await (
    await begin(cluster, head, "third")
  )("load", ...items);
  await restore(cluster, "finish", "third");
  const restored = plain(await backupOf(cluster)).slice(1);
  const { revision } = cluster.node("n1").meta.restore ?? assert.fail();
  assert.deepEqual(restored, [{ ...head, revision }, ...items]);
});

test("a coordinator that has not heard of a namespace does not leave it out", async () => {
  const cluster = await filled();
  const leader = ["n1", "n2", "n3"].find(
    (name) => cluster.node(name).replicas.multiRaft.replica(metaShard)?.raft.isLeader,
  );
  const request = {
    type: "hold",
    id: "a",
    shards: [metaShard],
    holdMs: 80,
    namespaces: [],
  } as const;
  const answer = await on(
    cluster,
    ({ backups }) => backups.holder.answer(NodeId("n9"), request),
    leader,
  );
  assert.deepEqual(answer, { type: "refused", reason: "other_namespaces", shard: null });
});
