import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { firstNamespaceShard } from "../../../cluster/sharding/namespaces.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Namespace, WatchMessage } from "../../../server/data/keyspace/namespace-service.ts";
import { RecentRevision } from "../../../server/data/namespaces/open-namespace.ts";
import type { KeyRequest } from "../../../storage/namespace/requests.ts";
import { put } from "../../storage/namespace/harness.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { everything, readAll } from "./requests.ts";

const serializable = { ...readAll, isSerializable: true };
const wants = { wantPrevious: false, wantsPuts: true, wantsDeletions: true, wantsProgress: false };

test("a follower shows its clients what they have just done through it", async (context) => {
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
  const ids = cluster.machines.map(({ id }) => id);
  const leader = cluster.node("n1").multiRaft.replica(firstNamespaceShard)?.raft.leader;
  const follower = ids.find((id) => id !== leader);
  assert.ok(leader && follower);
  const use = (run: (namespace: Namespace, call: Call) => Promise<void>) =>
    cluster.run(
      follower,
      (node) =>
        withCall(node, cluster.context(follower), new AbortController().signal, async (call) =>
          run(await node.namespaces.open("n", call), call),
        ),
      30_000,
    );

  await context.test("a serializable read and the status have the write", () =>
    use(async (namespace, call) => {
      for (let round = 0; round < 10; round++) {
        const { revision } = await namespace.run(put("a"), call);
        const next = round % 2 ? namespace.status(false, call) : namespace.run(serializable, call);
        assert.equal((await next).revision, revision);
      }
    }),
  );

  await context.test("a watch below the compaction is cancelled", () =>
    use(async (namespace, call) => {
      const { revision } = await namespace.status(true, call);
      for (let startRevision = 2; startRevision < revision; startRevision++) {
        await namespace.compact(startRevision + 1, false, call);
        const { promise, resolve, reject } = Promise.withResolvers<string>();
        const send = ({ type }: WatchMessage) => (type === "created" || resolve(type), null);
        const watches = namespace.watch({ send, fail: reject }, call);
        await watches.add(1n, { ...everything, ...wants, startRevision });
        assert.equal(await promise, "compacted");
        watches.close();
      }
    }),
  );

  await context.test("a serializable read is answered if the write never arrives", () =>
    use(async (namespace, call) => {
      for (let isBehind = false; !isBehind;) {
        cluster.network.heal();
        const { revision } = await namespace.run(put("a"), call);
        ids.filter((id) => id !== follower).forEach((id) => cluster.network.cut(follower, id));
        isBehind = (await namespace.run(serializable, call)).revision < revision;
      }
    }),
  );

  await context.test("without a quorum, only reads that are serializable throughout answer", () =>
    use(async (namespace, call) => {
      const txn = (success: KeyRequest[], failure: KeyRequest[]) =>
        namespace.run({ type: "txn", compares: [], success, failure }, call);
      const outcomes = await Promise.allSettled([
        txn([serializable], [serializable]),
        namespace.status(false, call),
        txn([serializable], [readAll]),
        txn([serializable, readAll], []),
        txn([], []),
        namespace.run(readAll, call),
        namespace.status(true, call),
        namespace.lease(1n, false, call),
        namespace.leases(call),
      ]);
      assert.deepEqual(
        outcomes.map((each) => (each.status === "fulfilled" ? "ok" : each.reason.code)),
        ["ok", "ok", ...Array<string>(7).fill("no_leader")],
      );
    }),
  );
});

test("a node forgets a revision that a recovery may have taken back", () => {
  let nowMs = 0;
  const recent = new RecentRevision(() => nowMs);
  recent.record(1e15);
  nowMs = 400;
  recent.record(1e15 - 1);
  assert.deepEqual(recent.get(), { revisionMin: 1e15, waitMs: 600 });
  nowMs = 1000;
  assert.equal(recent.get(), null);
  recent.record(1e9);
  assert.deepEqual(recent.get(), { revisionMin: 1e9, waitMs: 1000 });
});
