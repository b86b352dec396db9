import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { decodeRecordBatches } from "../../../storage/backup/records/records.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { statePrefixBytes, userKeysTable } from "../../../storage/disk/keys.ts";
import { make } from "../../support/shard-harness.ts";
import { isSettled, ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);

function execute(cluster: ScriptedCluster, command: Command & { key: Uint8Array }, node = "n1") {
  const run = ({ router }: ClusterNode) =>
    router.execute(command.key, command, cluster.context(node), null);
  return cluster.run(node, run, 60_000);
}

/** Starts a cluster with the keys a and b, deletes b, and brings its row back on some nodes. */
async function withReturnedKey(
  nodes: number,
  choose: (leader: string, followers: readonly string[]) => readonly string[],
  scrubInterval = 10_000,
  settings = {},
) {
  const config = { shards: 1, replicationFactor: nodes, rowCacheBytes: 0, scrubInterval };
  const cluster = await ScriptedCluster.start(nodes, { ...config, ...settings });
  await execute(cluster, make.put("a", "kept"));
  await execute(cluster, make.put("b", "deleted", { ttlMs: 3_600_000 }));
  await cluster.pass(3000);
  const isOfB = ([key]: readonly [Uint8Array, Uint8Array]): boolean =>
    key[statePrefixBytes] === userKeysTable && key.at(-1) === "b".charCodeAt(0);
  const rows = new Map(
    cluster.machines.map(({ id, disk }) => [String(id), disk.rows().find(isOfB)]),
  );
  await execute(cluster, make.delete("b"));
  await cluster.pass(3000);
  const leader = cluster.node("n1").multiRaft.replica(shard)?.raft.leader ?? assert.fail();
  const wrong = choose(
    leader,
    [...rows.keys()].filter((id) => id !== leader),
  );
  for (const name of wrong) {
    const [key, value] = rows.get(name) ?? assert.fail();
    await cluster.run(name, () => cluster.machine(name).disk.plant(key, value), 5000);
  }
  return cluster;
}

const nodesWithB = (cluster: ScriptedCluster): number =>
  cluster.nodes.filter(({ replicas }) => replicas.machine(shard)?.get(Buffer.from("b"))).length;

const isWhole = (cluster: ScriptedCluster): boolean =>
  cluster.nodes.every((node) => {
    const replica = node.multiRaft.replica(shard);
    const voters = replica?.raft.configuration.voters.length;
    return (
      replica?.canServe && voters === cluster.nodes.length && !node.rowScrub.wrongReplicas()[0]
    );
  });

/** Resolves to the keys of a backup, or to "fails". */
function backUp(cluster: ScriptedCluster): Promise<string> {
  const take = async ({ backups }: ClusterNode): Promise<string> => {
    const stream = backups.take(new AbortController().signal);
    const records = (await Array.fromAsync(decodeRecordBatches(stream))).flat();
    return records
      .flatMap((it) => (it.type === "key" ? Buffer.from(it.key).toString() : []))
      .join();
  };
  return cluster.run("n1", (node) => take(node).catch(() => "fails"), 60_000);
}

for (const [nodes, which, choose] of [
  [3, "a follower", (_leader, [first = ""]) => [first]],
  [3, "the leader", (leader) => [leader]],
  [3, "both followers", (_leader, followers) => followers],
  [3, "the leader and a follower", (leader, [first = ""]) => [leader, first]],
  [2, "the follower", (_leader, followers) => followers],
  [2, "the leader", (leader) => [leader]],
  [5, "all but one follower", (leader, followers) => [leader, ...followers.slice(1)]],
] satisfies [number, string, Parameters<typeof withReturnedKey>[1]][]) {
  test(`of ${nodes} voters with a returned key on ${which}, a right one replaces the wrong ones`, async () => {
    const cluster = await withReturnedKey(nodes, choose);
    const isRepaired = (): boolean => {
      const empty = cluster.nodes.filter((it) => it.multiRaft.replica(shard)?.raft.isQuarantined);
      assert.ok(empty.length <= 1, "one replica is replaced at a time");
      return nodesWithB(cluster) === 0 && isWhole(cluster);
    };
    await cluster.until(isRepaired, 120_000);
    assert.equal(await backUp(cluster), "a");
  });
}

test("a backup that meets wrong rows starts the repair at once", async () => {
  const cluster = await withReturnedKey(3, (leader) => [leader], 86_400_000);
  assert.equal(await backUp(cluster), "fails");
  await cluster.until(() => nodesWithB(cluster) === 0 && isWhole(cluster), 20_000);
  assert.equal(await backUp(cluster), "a");
});

test("a leader sends no wrong rows to a replica that needs a snapshot", async () => {
  const cluster = await withReturnedKey(3, (leader) => [leader], 86_400_000);
  const { multiRaft } =
    cluster.nodes.find((it) => !it.multiRaft.replica(shard)?.raft.isLeader) ?? assert.fail();
  await cluster.run(
    multiRaft.replica(shard)?.raft.id ?? "",
    async () => multiRaft.hosted.quarantine(shard),
    1000,
  );
  const isRepaired = (): boolean => {
    assert.ok(nodesWithB(cluster) <= 1);
    return nodesWithB(cluster) === 0 && isWhole(cluster);
  };
  await cluster.until(isRepaired, 60_000);
});

for (const nodes of [1, 3]) {
  test(`if all ${nodes} replicas are wrong, they serve only stale reads until an operator accepts the rows`, async () => {
    const cluster = await withReturnedKey(nodes, (leader, followers) => [leader, ...followers]);
    await cluster.until(() => cluster.nodes.every((it) => it.rowScrub.wrongReplicas()[0]), 30_000);
    await cluster.pass(30_000);
    const refusesAllButStale = async (): Promise<void> => {
      for (const { id } of cluster.machines) {
        const key = Buffer.from("b");
        const codeOf = (work: (node: ClusterNode) => Promise<unknown>) =>
          cluster.run(
            id,
            (node) =>
              work(node).then(
                () => "ok",
                ({ code }) => code,
              ),
            60_000,
          );
        const read = (type: "stale" | "lease" | "linearizable") =>
          codeOf(({ router }) =>
            router.query(key, { type: "get", key }, { type }, cluster.context(id)),
          );
        const written = await codeOf(({ router }) =>
          router.execute(key, make.put("b", "later"), cluster.context(id), null),
        );
        assert.deepEqual(
          [written, await read("linearizable"), await read("lease"), await read("stale")],
          ["damaged", "damaged", "damaged", "ok"],
        );
      }
    };
    await refusesAllButStale();
    assert.equal(await backUp(cluster), "fails");
    const difference = cluster.node("n1").rowScrub.wrongReplicas()[0]?.difference ?? "";
    const restart = async (acceptWrongRows: string | null, settings = {}): Promise<void> => {
      cluster.machine("n1").end("killed");
      cluster
        .machine("n1")
        .configure({ acceptWrongRows, scrubBytesPerSecond: 2 ** 24, ...settings });
      await cluster.machine("n1").start();
      await cluster.until(() => cluster.machines.every(isSettled), 30_000);
      await cluster.pass(5000);
    };
    // This process never gets to compare its rows.
    await restart("0123456789abcdef", { scrubBytesPerSecond: 1 });
    await refusesAllButStale();
    assert.deepEqual(cluster.node("n1").rowScrub.wrongReplicas(), [{ shard, difference }]);
    await restart(difference);
    await cluster.until(() => isWhole(cluster), 60_000);
    await restart(null);
    await cluster.pass(30_000);
    assert.ok(isWhole(cluster));
    assert.equal(cluster.machine("n1").home?.identity.wrongRows, undefined);
    await execute(cluster, make.put("c", "later"));
    assert.equal(await backUp(cluster), "a,b,c");
    await execute(cluster, make.delete("b"));
    assert.equal(await backUp(cluster), "a,c");
  });
}

const nameOfLeader = (cluster: ScriptedCluster): string =>
  cluster.node("n1").multiRaft.replica(shard)?.raft.leader ?? assert.fail();

test("a wrong replica keeps its vote while the shard needs it", async () => {
  const cluster = await withReturnedKey(3, (_leader, [first = ""]) => [first], 30_000);
  const leader = nameOfLeader(cluster);
  const [wrong, dead] = ["n1", "n2", "n3"].filter((name) => name !== leader);
  cluster.machine(dead).end("killed");
  await cluster.until(() => cluster.node(wrong).rowScrub.wrongReplicas().length > 0, 40_000);
  await cluster.pass(20_000);
  await execute(cluster, make.put("c", "later"), leader);
  await cluster.machine(dead).start();
  await cluster.until(() => nodesWithB(cluster) === 0 && isWhole(cluster), 60_000);
});

test("wrong replicas do not wait for a voter that needs a snapshot", async () => {
  const shortLog = { logRetainedEntries: 10, logDiskBytes: 0 };
  const cluster = await withReturnedKey(3, () => ["n1", "n2"], 60_000, shortLog);
  cluster.machine("n3").end("killed");
  for (let at = 0; at < 300; at++) {
    await execute(cluster, make.put("c", "x".repeat(1000)));
  }
  await cluster.until(() => cluster.nodes.every((it) => it.rowScrub.wrongReplicas()[0]), 90_000);
  await cluster.pass(30_000);
  await cluster.machine("n3").start();
  const put = make.put("d", "later");
  for (let round = 0; round < 2; round++) {
    await cluster.pass(20_000);
    const write = ({ router }: ClusterNode) =>
      router.execute(put.key, put, cluster.context("n1"), null).catch(({ code }) => code);
    assert.equal(await cluster.run("n1", write, 60_000), "damaged");
  }
  assert.equal(nodesWithB(cluster), 2);
});

test("replicas that have not compared their rows do not outvote accepted ones", async () => {
  const cluster = await withReturnedKey(3, () => ["n1", "n2", "n3"]);
  await cluster.until(() => cluster.nodes.every((it) => it.rowScrub.wrongReplicas()[0]), 30_000);
  const acceptWrongRows = cluster.node("n1").rowScrub.wrongReplicas()[0]?.difference ?? "";
  for (const name of ["n3", "n2", "n1"]) {
    cluster.machine(name).end("killed");
    cluster
      .machine(name)
      .configure(name === "n1" ? { acceptWrongRows } : { scrubBytesPerSecond: 2000 });
    await cluster.machine(name).start();
    await cluster.until(() => cluster.machines.every(isSettled), 30_000);
  }
  await execute(cluster, make.put("c", "later"));
  const isRepaired = (): boolean => {
    assert.equal(cluster.node("n1").multiRaft.replica(shard)?.raft.isQuarantined, false);
    const digests = cluster.nodes.map((it) => it.multiRaft.replica(shard)?.machine.digest);
    const isVerified = cluster.nodes.every(
      (it) => it.multiRaft.replica(shard)?.machine.rows?.isVerified,
    );
    return isVerified && new Set(digests).size === 1 && isWhole(cluster);
  };
  await cluster.until(isRepaired, 600_000);
  assert.equal(await backUp(cluster), "a,b,c");
});
