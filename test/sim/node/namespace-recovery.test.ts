import assert from "node:assert/strict";
import { test } from "node:test";
import { firstNamespaceShard } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { NamespaceLoadRequest } from "../../../server/base/api/restores.ts";
import { NamespaceOpener } from "../../../server/control/reconfiguration/namespaces/opener.ts";
import type {
  NamespaceHead,
  NamespaceItem,
} from "../../../storage/backup/records/namespace-records.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import { arrange, freeze, lose, lossOf, on, recover } from "./going-back.ts";
import { change } from "./moving.ts";
import { names, recordOf, requestOf, restoreAll } from "./restore-requests.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, startReady } from "./transaction-operations.ts";
import { decodeRecords } from "../../backup/streams.ts";

const settings = { quotaBytes: 50_000_000, historyMs: 0 };
const head: NamespaceHead = { type: "namespace", name: "shop", ...settings, revision: 90, keys: 2 };
const [first, second] = ["a", "b"].map((name): NamespaceItem => {
  const revisions = { createRevision: 5, modRevision: 5, version: 1 };
  return { type: "namespace_key", key: bytes(name), value: bytes(name), lease: 0n, ...revisions };
}) as [NamespaceItem, NamespaceItem];

const start = () => startReady(5, { shards: 1, replaceAfterMs: 3_600_000 });

/** Begins a load through a node. Returns its shard, and the function for its further steps. */
async function begin(cluster: ScriptedCluster, via: string, run: string | null = null, own = head) {
  let shard = ShardId(0);
  const step = (step: NamespaceLoadRequest["step"], ...rest: BackupRecord[]) =>
    on(cluster, via, ({ restorer }, context) =>
      restorer.loadNamespace({ step, run, shard, records: [own, ...rest] }, context),
    );
  shard = ShardId((await step("begin")) ?? 0);
  return { shard, step };
}

/** Takes a backup, and returns its namespaces as `name:keys`. */
function backedUp(cluster: ScriptedCluster): Promise<readonly string[]> {
  return on(cluster, "n2", async ({ backups }) => {
    const records = await Array.fromAsync(
      decodeRecords(backups.take(new AbortController().signal)),
    );
    return records.flatMap((it) => (it.type === "namespace" ? `${it.name}:${it.keys}` : []));
  });
}

/** Restores the namespace, whose replica on the survivor gets only the first key. */
async function restoreWithLag(cluster: ScriptedCluster, own: NamespaceHead) {
  const request = requestOf("r", [own]);
  await on(cluster, "n4", async ({ restorer }, context) => {
    await restorer.begin(request, context);
    await restorer.load("r", names.map(recordOf), context);
  });
  const { shard, step } = await begin(cluster, "n4", "r", own);
  await step("load", first);
  await arrange(cluster, [shard]);
  freeze(cluster, [shard]);
  await step("load", second);
  const finish = (via: string) =>
    on(cluster, via, ({ restorer }, context) => restorer.finish(request, context));
  return { shard, finish };
}

test("a namespace that goes back into a complete restore is deleted", async () => {
  const cluster = await start();
  const { shard, finish } = await restoreWithLag(cluster, head);
  await finish("n4");
  const plan = await lose(cluster);
  await recover(cluster, plan);
  assert.deepEqual(await backedUp(cluster), []);
  assert.match(lossOf(plan, shard), /it is deleted, because its load on n1 stopped after 1 keys/);
});

for (const name of ["shop", "default"]) {
  test(`the repeated end of a restore does not open ${name} with half of its keys`, async () => {
    const cluster = await start();
    const { finish } = await restoreWithLag(cluster, { ...head, name });
    const { router } = cluster.node("n4");
    const send = router.executeShard.bind(router);
    router.executeShard = (shard, command, ...rest) =>
      command.type === "restore_stage" && command.stage === "open"
        ? Promise.reject(new ServiceError("no_leader", "held back"))
        : send(shard, command, ...rest);
    await assert.rejects(finish("n4"), /held back/);
    await recover(cluster, await lose(cluster));
    await assert.rejects(finish("n2"), new RegExp(`has lost the namespace ${name}`));
    assert.deepEqual(await backedUp(cluster), []);
    // A client would create `default` again, and find it empty.
    const left = await on(cluster, "n2", ({ reconfigurations }) =>
      reconfigurations.namespaces.list(),
    );
    assert.equal(left.length, Number(name === "default"));
  });
}

test("an interrupted import does not open in a cluster that was once restored", async () => {
  const cluster = await start();
  await restoreAll(cluster, "n4", requestOf("r"));
  const { shard, step } = await begin(cluster, "n4");
  await step("load", first);
  await arrange(cluster, [shard]);
  await recover(cluster, await lose(cluster));
  assert.deepEqual(await backedUp(cluster), []);
});

test("a namespace that goes back into its import is deleted, and can be imported again", async () => {
  const cluster = await start();
  const { shard, step } = await begin(cluster, "n4");
  await step("load", first);
  await arrange(cluster, [shard]);
  freeze(cluster, [shard]);
  await step("load", second);
  await step("end");
  const plan = await lose(cluster);
  await recover(cluster, plan);
  const again = await begin(cluster, "n2");
  await again.step("load", first, second);
  await again.step("end");
  assert.deepEqual(await backedUp(cluster), ["shop:2"]);
  assert.match(lossOf(plan, shard), /it is deleted, because its load on n1 stopped after 1 keys/);
});

test("an import fails if its namespace goes back before the first step", async () => {
  const cluster = await start();
  const { id } = await on(cluster, "n4", ({ reconfigurations }) =>
    reconfigurations.namespaces.put("shop"),
  );
  await arrange(cluster, [id]);
  freeze(cluster, [id]);
  const { step } = await begin(cluster, "n4");
  await step("load", first, second);
  await recover(cluster, await lose(cluster));
  const end = { step: "end", run: null, shard: id, records: [head] } as const;
  await assert.rejects(
    on(cluster, "n2", ({ restorer }, context) => restorer.loadNamespace(end, context)),
    /was deleted/,
  );
});

for (const name of ["shop", "default"]) {
  test(`${name} does not open empty if its survivor has missed the whole load`, async () => {
    const cluster = await start();
    const { id } = await on(cluster, "n4", ({ reconfigurations }) =>
      reconfigurations.namespaces.put(name),
    );
    const unused = await on(cluster, "n4", ({ reconfigurations }) =>
      reconfigurations.namespaces.put("unused"),
    );
    await arrange(cluster, [id, unused.id]);
    freeze(cluster, [id]);
    const { step } = await begin(cluster, "n4", null, { ...head, name });
    await step("load", first, second);
    await step("end");
    const plan = await lose(cluster);
    await recover(cluster, plan);
    assert.deepEqual(await backedUp(cluster), ["unused:0"]);
    assert.match(lossOf(plan, id), /it (is deleted|stays closed until you delete it)/);
    assert.match(lossOf(plan, unused.id), /it is empty on n1/);
  });
}

test("a node deletes its replica of a namespace that the map has forgotten", async () => {
  const cluster = await start();
  await arrange(cluster, [metaShard]);
  freeze(cluster, [metaShard], ["n1", "n2"]);
  await change(cluster, { type: "addNamespace", name: "shop", settings, node: NodeId("n3") });
  const { multiRaft } = cluster.node("n3");
  const hasReplica = () => multiRaft.replica(ShardId(firstNamespaceShard)) !== null;
  await cluster.until(hasReplica, 2000);
  // The only survivor that knows the namespace loses its replica of the meta shard.
  freeze(cluster, [metaShard], ["n3"]);
  const { configuration, term } = multiRaft.replica(metaShard)?.raft ?? assert.fail();
  await on(cluster, "n3", async () =>
    multiRaft.hosted.replace({ shard: metaShard, configuration, isQuarantined: true, term }),
  );
  await recover(cluster, await lose(cluster));
  await cluster.until(() => !hasReplica(), 1000);
  const { id } = await on(cluster, "n2", ({ reconfigurations }) =>
    reconfigurations.namespaces.put("other"),
  );
  assert.equal(id, firstNamespaceShard);
  assert.deepEqual(await backedUp(cluster), ["other:0"]);
});

for (const name of ["shop", "default"]) {
  test(`${name} does not open empty if only data shards know of its restore`, async () => {
    const cluster = await start();
    const { id } = await on(cluster, "n4", ({ reconfigurations }) =>
      reconfigurations.namespaces.put(name),
    );
    await arrange(cluster, [metaShard, id]);
    freeze(cluster, [metaShard, id]);
    const request = requestOf("r", [{ ...head, name }]);
    await on(cluster, "n4", async ({ restorer }, context) => {
      await restorer.begin(request, context);
      await restorer.load("r", names.map(recordOf), context);
    });
    await (await begin(cluster, "n4", "r", { ...head, name })).step("load", first, second);
    await on(cluster, "n4", ({ restorer }, context) => restorer.finish(request, context));
    const plan = await lose(cluster);
    await recover(cluster, plan);
    await assert.rejects(
      restoreAll(cluster, "n2", { ...request, run: "again" }),
      new RegExp(`has lost the namespace ${name}`),
    );
    assert.deepEqual(await backedUp(cluster), []);
    assert.match(lossOf(plan, id), /it (is deleted|stays closed until you delete it)/);
  });
}

test("a namespace that a recovery has closed is deleted, even if it was not open yet", async (context) => {
  const cluster = await start();
  const openings = context.mock.method(NamespaceOpener.prototype, "check", () => {});
  const id = ShardId(firstNamespaceShard);
  await change(cluster, { type: "addNamespace", name: "shop", settings, node: NodeId("n1") });
  await cluster.pass(1000);
  await arrange(cluster, [metaShard, id]);
  await on(cluster, "n4", ({ restorer }, asked) => restorer.begin(requestOf("r"), asked));
  const plan = await lose(cluster);
  assert.match(lossOf(plan, id), /it is deleted/);
  await recover(cluster, plan);
  await cluster.pass(3000);
  openings.mock.restore();
  await cluster.pass(3000);
  assert.deepEqual(
    await on(cluster, "n2", ({ reconfigurations }) => reconfigurations.namespaces.list()),
    [],
  );
});

test("an import that no survivor has seen is lost like any other write", async () => {
  const cluster = await start();
  const { id } = await on(cluster, "n4", ({ reconfigurations }) =>
    reconfigurations.namespaces.put("shop"),
  );
  await arrange(cluster, [metaShard, id]);
  freeze(cluster, [metaShard, id]);
  const { step } = await begin(cluster, "n4");
  await step("load", first, second);
  await step("end");
  const plan = await lose(cluster);
  await recover(cluster, plan);
  assert.deepEqual(await backedUp(cluster), ["shop:0"]);
  assert.match(lossOf(plan, id), /even a restore or an import: it is empty on n1/);
});
