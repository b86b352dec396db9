import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { statePrefixBytes, userKeysTable } from "../../../storage/disk/keys.ts";
import { make } from "../../support/shard-harness.ts";
import { isSettled, ScriptedCluster } from "./scripted-cluster.ts";

const shard = ShardId(1);

/** Starts a cluster with the keys a, b and c, and damages the row of b on the leader. */
async function damagedLeader(nodes: number, isLater = false) {
  // Without a cache, every read reaches the database.
  const config = { shards: 1, replicationFactor: nodes, rowCacheBytes: 0 };
  const cluster = await ScriptedCluster.start(nodes, config);
  for (const key of ["a", "b", "c"]) {
    await put(cluster, "n1", key, "old");
  }
  await cluster.pass(5000);
  const name = cluster.node("n1").multiRaft.replica(shard)?.raft.leader ?? "";
  const isOfB = (key: Uint8Array): boolean =>
    key[statePrefixBytes] === userKeysTable && key.at(-1) === "b".charCodeAt(0);
  const flip = () => assert.ok(cluster.machine(name).disk.flipBit((keys) => keys.filter(isOfB)));
  if (!isLater) {
    flip();
  }
  return { cluster, name, flip };
}

function codeOf(error: unknown): string {
  assert.ok(error instanceof ServiceError, String(error));
  return error.code;
}

function put(cluster: ScriptedCluster, name: string, key: string, value: string) {
  const command = make.put(key, value);
  return cluster.run(
    name,
    ({ router }) =>
      router
        .execute(command.key, command, cluster.context(name), null)
        .then(() => "stored", codeOf),
    60_000,
  );
}

function get(cluster: ScriptedCluster, name: string, text: string, isStale = false) {
  const key = Buffer.from(text);
  const consistency = isStale ? ({ type: "stale" } as const) : ({ type: "linearizable" } as const);
  return cluster.run(
    name,
    ({ router }) =>
      router
        .query(key, { type: "get", key }, consistency, cluster.context(name))
        .then(({ value }) => {
          assert.ok(value.type === "get");
          return value.record && Buffer.from(value.record.value).toString();
        }, codeOf),
    60_000,
  );
}

async function repair(cluster: ScriptedCluster, name: string, voters: number): Promise<void> {
  const machine = cluster.machine(name);
  machine.end("killed");
  await machine.start();
  const isWhole = (): boolean =>
    [...cluster.node(name).multiRaft.replicas()].every(
      ({ takesPart, raft }) => takesPart && raft.configuration.voters.length === voters,
    );
  await cluster.until(() => cluster.machines.every(isSettled) && isWhole(), 30_000);
}

for (const nodes of [2, 3]) {
  test(`a damaged leader of ${nodes} voters forwards, and gets a copy from the others`, async () => {
    const { cluster, name } = await damagedLeader(nodes);
    assert.equal(await get(cluster, name, "b"), "old");
    assert.equal(await put(cluster, name, "b", "new"), "stored");
    await cluster.pass(5000);
    assert.equal(await get(cluster, name, "b", true), "new");
    await repair(cluster, name, nodes);
    assert.deepEqual(
      [await get(cluster, name, "a", true), await get(cluster, name, "b", true)],
      ["old", "new"],
    );
  });
}

test("one of two voters that has lost its store gets a copy from the other", async () => {
  const { cluster, name } = await damagedLeader(2);
  cluster.machine(name).end("killed");
  cluster.machine(name).disk.loseFolders(["log", "state"]);
  await repair(cluster, name, 2);
  assert.equal(await get(cluster, name, "b", true), "old");
});

test("a lone damaged node refuses the lost keys, and serves the others", async () => {
  const { cluster } = await damagedLeader(1);
  assert.equal(await get(cluster, "n1", "b"), "damaged");
  assert.equal(await put(cluster, "n1", "b", "new"), "damaged");
  assert.equal(await put(cluster, "n1", "c", "new"), "stored");
  assert.equal(await get(cluster, "n1", "c"), "new");
});

test("a watch that needs lost keys says so, instead of trying for ever", async () => {
  const { cluster } = await damagedLeader(1);
  const watch = async ({ watches }: ClusterNode): Promise<string> => {
    const filter = { type: "prefix", prefix: Buffer.from("") } as const;
    const { signal } = new AbortController();
    const request = { filter, after: null, initial: true, wantPrevious: false, signal };
    return Array.fromAsync(watches.watch({ ...request, failsIfStalled: true })).then(
      () => "ended",
      codeOf,
    );
  };
  assert.equal(await cluster.run("n1", watch, 60_000), "damaged");
});

test("a lone node whose write meets damage applies no more, and serves stale reads", async () => {
  const { cluster, flip } = await damagedLeader(1, true);
  const command = make.put("b", "new");
  const write = ({ router }: ClusterNode): Promise<string> => {
    const writing = router.execute(command.key, command, cluster.context("n1"), null);
    // The write is admitted, but not applied yet.
    flip();
    return writing.then(() => "stored", codeOf);
  };
  const machine = cluster.node("n1").replicas.machine(shard);
  const position = machine?.position;
  assert.equal(await cluster.run("n1", write, 60_000), "outcome_unknown");
  assert.equal(machine?.position, position, "a watch must not pass the entry without its events");
  const replica = cluster.node("n1").multiRaft.replica(shard);
  const durable = replica?.state.durableIndex;
  await cluster.pass(5000);
  assert.equal(replica?.state.durableIndex, durable, "half an entry never reaches the disk");
  assert.equal(await put(cluster, "n1", "c", "new"), "damaged");
  assert.deepEqual(
    [await get(cluster, "n1", "a", true), await get(cluster, "n1", "b", true)],
    ["old", "damaged"],
  );
});
