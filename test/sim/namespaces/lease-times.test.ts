import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { firstNamespaceShard as shard } from "../../../cluster/sharding/namespaces.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Namespace } from "../../../server/data/keyspace/namespace-service.ts";
import { withCall } from "../node/calls.ts";
import { ScriptedCluster } from "../node/scripted-cluster.ts";

/** Starts a cluster with a namespace that has lease 1. */
async function start(nodes: number, ttlSeconds: number) {
  const config = { shards: 1, replicationFactor: nodes };
  const cluster = await ScriptedCluster.start(nodes, config);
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
  const replica = (id: string) => {
    const found = cluster.node(id).multiRaft.replica(shard);
    assert.ok(found);
    return found;
  };
  const use = <T>(id: string, run: (namespace: Namespace, call: Call) => Promise<T>) =>
    cluster.run(
      id,
      (node) =>
        withCall(node, cluster.context(id), new AbortController().signal, async (call) =>
          run(await node.namespaces.open("n", call), call),
        ),
      30_000,
    );
  const leases = (id: string) => cluster.node(id).replicas.namespace(shard)?.status.leases;
  const leader = ids.find((id) => replica(id).raft.isLeader);
  assert.ok(leader);
  const followers = ids.filter((id) => id !== leader);
  const isolate = (one: typeof leader) =>
    ids.filter((id) => id !== one).forEach((id) => cutBoth(one, id));
  const cutBoth = (one: typeof leader, other: typeof leader) => {
    cluster.network.cut(one, other);
    cluster.network.cut(other, one);
  };
  /** Demands that the only lease lasts so long from now, and ends soon after. */
  const endsAfter = async (durationMs: number, id: string = leader) => {
    await cluster.pass(durationMs - 100);
    assert.equal(leases(id), 1);
    await cluster.until(() => leases(id) === 0, 3000);
  };
  await use(leader, (namespace, call) => namespace.grant(1n, ttlSeconds, call));
  return { cluster, ids, leader, followers, replica, use, leases, isolate, endsAfter };
}

test("a lease of 20 s outlasts 22 s without a quorum", async () => {
  const { cluster, ids, leader, isolate, replica, endsAfter } = await start(3, 20);
  ids.forEach(isolate);
  await cluster.pass(22_000);
  cluster.network.heal();
  // Each new leader gives the lease its whole time again, also when leaderships gather.
  let ledMs = 0;
  for (let step = 0; step < 240; step++) {
    const { term } = replica(leader).raft;
    await cluster.pass(50);
    ledMs = replica(leader).raft.term === term ? ledMs + 50 : 0;
  }
  await endsAfter(20_000 - ledMs);
});

test("a leader that was frozen gives a lease its whole time again", async () => {
  const { cluster, leader, replica, endsAfter } = await start(1, 5);
  const { term } = replica(leader).raft;
  cluster.machine(leader).pause();
  await cluster.pass(6000);
  cluster.machine(leader).resume();
  await endsAfter(5000);
  assert.equal(replica(leader).raft.term, term);
});

const renew = async (namespace: Namespace, call: Call, id = 1n) =>
  (await namespace.renew(id, call)).ttlSeconds;

test("every node knows of a renewal", async () => {
  const { cluster, ids, leader, followers, replica, use, endsAfter } = await start(3, 5);
  await cluster.pass(3000);
  const { lastIndex } = replica(leader).raft;
  assert.equal(await use(followers[0] ?? "", renew), 5);
  assert.equal(replica(leader).raft.lastIndex - lastIndex, 0);
  for (const id of ids) {
    const lease = await use(id, (namespace, call) => namespace.lease(1n, false, call));
    assert.equal(lease.remainingSeconds, 4);
  }
  await endsAfter(5000);
  assert.equal(await use(leader, renew), 0);
});

test("renewals that arrive together share their messages, and keep their own answers", async () => {
  const { leader, followers, replica, use } = await start(3, 5);
  const ids = Array.from({ length: 1500 }, (_, at) => BigInt(at % 7));
  const before = replica(leader).requestsTotal;
  const answers = await use(followers[0] ?? "", (namespace, call) =>
    Promise.all(ids.map((id) => renew(namespace, call, id))),
  );
  assert.deepEqual(
    answers,
    ids.map((id) => (id === 1n ? 5 : 0)),
  );
  assert.equal(replica(leader).requestsTotal - before, 2);
});

test("a leader that is cut off answers no renewal", async () => {
  const { leader, use, isolate } = await start(3, 5);
  isolate(leader);
  await use(leader, (namespace, call) => assert.rejects(renew(namespace, call)));
});

test("a renewal that meets a transfer of the leadership reaches the new leader", async () => {
  const { cluster, leader, followers, replica, use, endsAfter } = await start(3, 5);
  const [heir] = followers;
  assert.ok(heir);
  await cluster.pass(4000);
  await use(leader, (namespace, call) => {
    assert.ok(replica(leader).raft.transferLeader(heir));
    return renew(namespace, call);
  });
  await cluster.until(() => replica(heir).raft.isLeader, 1000);
  await cluster.pass(4900);
  assert.equal(await use(leader, renew), 5);
  await endsAfter(5000);
});

/** Starts a cluster whose leader has queued the expiration of lease 1, and holds it back. */
async function startWithExpiration() {
  const started = await start(3, 2);
  const { proposals } = started.replica(started.leader);
  proposals.isHeld = true;
  await started.cluster.until(() => proposals.queuedCount > 0, 3000);
  return { ...started, proposals };
}

test("a renewal does not overtake an expiration that is proposed", async () => {
  const { cluster, leader, use, proposals } = await startWithExpiration();
  cluster.time.after(100, () => (proposals.isHeld = false));
  assert.equal(await use(leader, renew), 0);
});

test("an expiration that has waited through another leader's term is dropped", async () => {
  const { cluster, leader, followers, replica, use, endsAfter, proposals } =
    await startWithExpiration();
  const [heir] = followers;
  assert.ok(heir);
  const transfer = async (from: typeof heir, to: typeof heir) => {
    await use(from, (namespace, call) => {
      replica(from).raft.transferLeader(to);
      return namespace.status(true, call);
    });
    await cluster.until(() => replica(to).raft.isLeader, 1000);
  };
  await transfer(leader, heir);
  assert.equal(await use(heir, renew), 2);
  await transfer(heir, leader);
  proposals.isHeld = false;
  await use(leader, (namespace, call) => namespace.status(true, call));
  await endsAfter(2000);
});
