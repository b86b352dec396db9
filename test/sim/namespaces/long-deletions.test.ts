import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { firstNamespaceShard as shard } from "../../../cluster/sharding/namespaces.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Namespace, WatchMessage } from "../../../server/data/keyspace/namespace-service.ts";
import { put, remove } from "../../storage/namespace/harness.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { everything, readAll } from "./requests.ts";

const count = 4000;
const wants = { wantPrevious: false, wantsPuts: false, wantsDeletions: true, wantsProgress: false };

test("a long deletion survives the loss of its leader, and is one revision for all", async () => {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  const isReady = () => cluster.nodes.every((it) => it.router.featureLevel === newestFeatureLevel);
  await cluster.until(isReady, 30_000);
  const { deadlineMs } = cluster.context("n1");
  await cluster.run(
    "n1",
    ({ reconfigurations }) => reconfigurations.namespaces.put("n", {}, deadlineMs),
    30_000,
  );
  await cluster.pass(1000);
  const leader = cluster.node("n1").multiRaft.replica(shard)?.raft.leader ?? assert.fail();
  const others = cluster.machines.map(({ id }) => id).filter((id) => id !== leader);
  const [follower = assert.fail()] = others;
  const use = <T>(run: (namespace: Namespace, call: Call) => Promise<T>): Promise<T> =>
    withCall(
      cluster.node(follower),
      cluster.context(follower),
      new AbortController().signal,
      async (call) => run(await cluster.node(follower).namespaces.open("n", call), call),
    );
  const finish = <T>(work: Promise<T>) => cluster.run(follower, () => work, 30_000);
  const success = Array.from({ length: count }, (_, at) => put(`k${at}`));
  await finish(
    use((it, call) => it.run({ type: "txn", compares: [], success, failure: [] }, call)),
  );

  const watched = use(async (namespace, call) => {
    const { promise, resolve, reject } = Promise.withResolvers<readonly number[]>();
    const send = (message: WatchMessage): null => {
      if (message.type === "events") {
        resolve(message.events.map(({ current }) => current.modRevision));
      }
      return null;
    };
    const watches = namespace.watch({ send, fail: reject }, call);
    await watches.add(1n, { ...everything, ...wants, startRevision: 3 });
    return promise.finally(() => watches.close());
  });
  // The leader is cut off as soon as it has begun, so a new one must write the remaining steps.
  const { machine } = cluster.node(leader).multiRaft.replica(shard) ?? assert.fail();
  const apply = machine.apply.bind(machine);
  const begun = Promise.withResolvers<void>();
  machine.apply = (...entry) => {
    const results = apply(...entry);
    if (machine.isBusy === true) {
      others.forEach((id) => cluster.network.cut(leader, id));
      begun.resolve();
    }
    return results;
  };
  const deleted = use((it, call) => it.run({ ...remove("k", "l"), wantPrevious: true }, call));
  await finish(begun.promise);
  const [read, written] = [readAll, put("k1")].map((each) => use((it, call) => it.run(each, call)));
  const answer = await finish(deleted);
  assert.ok(answer.type === "delete" && read && written);
  assert.deepEqual([answer.revision, answer.deleted, answer.previous.length], [3, count, count]);
  const found = await finish(read);
  assert.ok(found.type === "range" && found.count === found.revision - 3);
  assert.equal((await finish(written)).revision, 4);
  assert.deepEqual(await finish(watched), new Array(count).fill(3));
});
