import assert from "node:assert/strict";
import { test } from "node:test";
import { namespacesOf } from "../../../cluster/sharding/namespace-changes.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Namespace, WatchMessage } from "../../../server/data/keyspace/namespace-service.ts";
import { put } from "../../storage/namespace/harness.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";
import { everything, readAll } from "./requests.ts";

async function startWithLow(...names: string[]) {
  const cluster = await ScriptedCluster.start(3, { shards: 1, replicationFactor: 3 });
  names.forEach((name) => (cluster.machine(name).space = "low"));
  await cluster.pass(1000);
  return cluster;
}

const create = (cluster: ScriptedCluster) =>
  cluster.run(
    "n1",
    ({ reconfigurations }) =>
      reconfigurations.namespaces.put("a").then(
        ({ voters }) => voters.toSorted().join(),
        (error) => error.code,
      ),
    60_000,
  );
const namespaces = (cluster: ScriptedCluster) =>
  namespacesOf(cluster.node("n1").reconciler.map ?? assert.fail());

for (const [low, others] of [
  ["n1", "n2,n3"],
  ["n3", "n1,n2"],
] as const) {
  test(`a namespace opens without the nearly full ${low}, and gets it later`, async () => {
    const cluster = await startWithLow(low);
    assert.equal(await create(cluster), others);
    cluster.machine(low).space = "ok";
    await cluster.until(() => namespaces(cluster)[0]?.voters.length === 3, 120_000);
  });
}

test("no namespace is created while most disks are nearly full", async () => {
  const cluster = await startWithLow("n2", "n3");
  assert.equal(await create(cluster), "disk_full");
  assert.deepEqual(namespaces(cluster), []);
});

test("watches and serializable reads go on through a follower whose disk is full", async () => {
  const cluster = await startWithLow();
  await create(cluster);
  await cluster.pass(5000);
  const leader = cluster.node("n1").leaderOf(namespaces(cluster)[0]?.id ?? assert.fail());
  const follower = leader === "n1" ? "n2" : "n1";
  const revisions: number[][] = [[], []];
  const send = (message: WatchMessage) => {
    if (message.type === "events") {
      revisions[Number(message.id)]?.push(...message.events.map((it) => it.current.modRevision));
    }
    return null;
  };
  const wants = { wantPrevious: false, wantsPuts: true, wantsDeletions: true };
  const watch = { ...everything, ...wants, wantsProgress: false, startRevision: 2 };
  const { loop } = cluster.process(follower);
  const pass = (ms: number) => new Promise<void>((resolve) => loop.after(ms, resolve));
  const use = async (namespace: Namespace, call: Call) => {
    const watches = namespace.watch({ send, fail: assert.fail }, call);
    await watches.add(0n, watch);
    await namespace.run(put("a"), call);
    await pass(500);
    cluster.machine(follower).space = "full";
    await namespace.run(put("a"), call);
    await pass(5000);
    await watches.add(1n, watch);
    await namespace.run(put("a"), call);
    const read = await namespace.run({ ...readAll, isSerializable: true }, call);
    await pass(1000);
    watches.close();
    return read.revision;
  };
  const read = await cluster.run(
    follower,
    (node) =>
      withCall(node, cluster.context(follower), new AbortController().signal, async (call) =>
        use(await node.namespaces.open("a", call), call),
      ),
    60_000,
  );
  assert.deepEqual(
    { read, revisions },
    {
      read: 4,
      revisions: [
        [2, 3, 4],
        [2, 3, 4],
      ],
    },
  );
});
