import assert from "node:assert/strict";
import { test } from "node:test";
import { errorDefinitions, ServiceError } from "../../../server/base/api/errors.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { on } from "./going-back.ts";
import { names, recordOf, requestOf } from "./restore-requests.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, startReady } from "./transaction-operations.ts";

type Request = (node: ClusterNode, context: RequestContext) => Promise<unknown>;

/** Resolves to the code and the `applied` of the error of a request. */
async function failureOf(cluster: ScriptedCluster, request: Request): Promise<string> {
  const error = await on(cluster, "n1", request).catch((thrown: unknown) => thrown);
  assert.ok(error instanceof ServiceError, String(error));
  return `${error.code} ${error.options.applied ?? errorDefinitions[error.code].applied}`;
}

test("a request of a restore says `unknown` exactly if it fails after a write", async () => {
  const cluster = await startReady(3, { shards: 2 });
  const { router } = cluster.node("n1");
  const send = router.executeShard.bind(router);
  let failing: readonly number[] = [];
  router.executeShard = (shard, ...rest) =>
    failing.includes(shard)
      ? Promise.reject(new ServiceError("no_leader", "held back"))
      : send(shard, ...rest);
  const failureWith = (shards: readonly number[], request: Request) => {
    failing = shards;
    return failureOf(cluster, request).finally(() => (failing = []));
  };
  const [request, records] = [requestOf("r"), names.map(recordOf)];
  const begin: Request = ({ restorer }, context) => restorer.begin(request, context);
  const load: Request = ({ restorer }, context) => restorer.load("r", records, context);
  const abandon: Request = ({ restorer }, context) => restorer.abandon(context);
  const terms = { backupId: "b1", prefix: bytes("k"), overwrites: true, isDryRun: false };
  const byPrefix: Request = ({ restorer }, context) =>
    restorer.loadPrefix({ ...terms, records }, context);

  assert.equal(await failureWith([], load), "cluster_refuses no");
  assert.equal(await failureWith([1, 2], begin), "no_leader unknown", "the mark has changed");
  await on(cluster, "n1", begin);
  assert.equal(await failureWith([1, 2], load), "no_leader no");
  assert.equal(await failureWith([2], load), "no_leader unknown");
  assert.equal(await failureWith([1, 2], abandon), "no_leader unknown");
  await on(cluster, "n1", abandon);
  assert.equal(await failureWith([1, 2], byPrefix), "no_leader no");
  assert.equal(await failureWith([2], byPrefix), "no_leader unknown");
});

test("a request for a job says `unknown` if it is refused after a lost answer", async () => {
  const cluster = await startReady(3, { shards: 1 });
  const { router } = cluster.node("n1");
  const send = router.executeEncoded.bind(router);
  // The first attempt is applied, and only the second one is answered.
  router.executeEncoded = async (shard, command, context, onLostAnswer) => {
    await send(shard, command, context);
    onLostAnswer?.();
    return send(shard, command, context);
  };
  const drain: Request = ({ reconfigurations }) =>
    reconfigurations.requests.vacate(cluster.node("n3").env.nodeId, false, 0);
  assert.equal(await failureOf(cluster, drain), "overloaded unknown");
  assert.equal(cluster.node("n1").meta.reconfigurations.at(-1)?.kind, "drain");
});
