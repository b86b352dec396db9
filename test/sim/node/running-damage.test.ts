import assert from "node:assert/strict";
import { test } from "node:test";
import { Readable } from "node:stream";
import { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { acceptingLoss } from "../../../storage/backup/partial.ts";
import { type BackupRecord, decodeRecordBatches } from "../../../storage/backup/records/records.ts";
import { statePrefixBytes, userKeysTable } from "../../../storage/disk/keys.ts";
import { stateTable } from "../../../storage/state/state-tables.ts";
import { make } from "../../support/shard-harness.ts";
import { withCall } from "./calls.ts";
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

function put(cluster: ScriptedCluster, name: string, key: string, value: string, more = {}) {
  const command = make.put(key, value, more);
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
      ({ canServe, raft }) => canServe && raft.configuration.voters.length === voters,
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

test("a lone damaged node refuses the lost keys and all writes, and serves the other keys", async () => {
  const { cluster } = await damagedLeader(1);
  assert.equal(await get(cluster, "n1", "b"), "damaged");
  assert.equal(await put(cluster, "n1", "b", "new"), "damaged");
  assert.equal(await put(cluster, "n1", "c", "new"), "damaged");
  assert.equal(await get(cluster, "n1", "c"), "old");
});

test("a lone node goes on when a damaged key is due to expire", async () => {
  const { cluster, flip } = await damagedLeader(1, true);
  for (const key of ["a", "b", "c"]) {
    await put(cluster, "n1", key, "mortal", { ttlMs: 8000 });
  }
  await cluster.pass(5000);
  flip();
  await cluster.pass(10_000);
  assert.equal(await get(cluster, "n1", "b"), "damaged");
  assert.match(await rescue(cluster), /the keys from "b"/);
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

test("a lone node whose write meets damage applies no more, and saves the rest", async () => {
  const { cluster, flip } = await damagedLeader(1, true);
  // The transaction names c before it needs b.
  const success = [make.put("c", "half"), make.put("b", "new")];
  const command = { type: "transaction", compares: [], success, failure: [] } as const;
  const write = ({ router }: ClusterNode): Promise<string> => {
    const writing = router.execute(Buffer.from("c"), command, cluster.context("n1"), null);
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
    [await get(cluster, "n1", "c", true), await get(cluster, "n1", "b", true)],
    ["old", "damaged"],
  );
  assert.match(await rescue(cluster), /^a c; .*the keys from "b".*the last log entry of shard 1/);
});

test("a lone node that damage has stopped within an entry stores no part of it", async () => {
  const { cluster, flip } = await damagedLeader(1, true);
  // Without an earlier change, the replica would have no reason to write its state.
  await put(cluster, "n1", "d", "new");
  // The two writes share an entry, which changes c before it needs b.
  const write = ({ router }: ClusterNode) => {
    const writing = [make.put("c", "half"), make.put("b", "new")].map((command) =>
      router.execute(command.key, command, cluster.context("n1"), null),
    );
    flip();
    return Promise.allSettled(writing);
  };
  await cluster.run("n1", write, 60_000);
  await cluster.pass(5000);
  assert.equal(await get(cluster, "n1", "c", true), "half");
  const rows = cluster.machine("n1").disk.rows();
  const countOf = (value: string) =>
    rows.filter(([, row]) => Buffer.from(row).includes(value)).length;
  assert.deepEqual([countOf("old"), countOf("half")], [3, 0]);
});

/** Starts a lone node with a TTL group, two large values and a namespace. */
async function loneWithEverything(): Promise<ScriptedCluster> {
  const cluster = await ScriptedCluster.start(1, { shards: 2, replicationFactor: 1 });
  await cluster.pass(3000);
  const fill = async (node: ClusterNode): Promise<void> => {
    const context = { ...cluster.context("n1"), deadlineMs: Infinity };
    const group = Buffer.from("g");
    const member = make.put("g", "v", { ttlMs: { group } });
    await node.router.execute(group, { type: "group_keep", group, ttlMs: 600_000 }, context, null);
    await node.router.execute(group, member, context, null);
    for (const name of ["x", "y"]) {
      const body = Readable.from([Buffer.alloc(1_500_000, name)]);
      const request = { put: make.put(name, ""), body, announcedBytes: null };
      await withCall(node, context, new AbortController().signal, (call) =>
        node.keyspace.large.upload({ ...request, expectedSha256: () => null }, call),
      );
    }
    const settings = { name: "shop", quotaBytes: 50_000_000, historyMs: 0 };
    const head = { type: "namespace", ...settings, revision: 90, keys: 3 } as const;
    const kvs = ["a", "b", "c"].map((name, at): BackupRecord => {
      const key = Buffer.from(name);
      const lease = name === "b" ? 7n : 0n;
      const revisions = { createRevision: 10 + at, modRevision: 10 + at, version: 1 };
      return { type: "namespace_key", key, value: key, ...revisions, lease };
    });
    const items: BackupRecord[] = [{ type: "lease", id: 7n, ttlSeconds: 3600 }, ...kvs];
    let loaded = 0;
    for (const step of ["begin", "load", "end"] as const) {
      const records = step === "load" ? [head, ...items] : [head];
      const request = { step, run: null, shard: loaded, records };
      loaded = (await node.restorer.loadNamespace(request, context)) ?? loaded;
    }
  };
  await cluster
    .run("n1", (node) => fill(node).catch((error) => error), 60_000)
    .then(assert.ifError);
  await cluster.pass(5000);
  return cluster;
}

/** Resolves to the names in a partial backup and its loss, or to the code of its failure. */
function rescue(cluster: ScriptedCluster): Promise<string> {
  const take = async ({ backups }: ClusterNode): Promise<string> => {
    const names: string[] = [];
    let loss = "nothing";
    const stream = acceptingLoss(backups.take(new AbortController().signal), (it) => (loss = it));
    for (const record of (await Array.fromAsync(decodeRecordBatches(stream))).flat()) {
      if (record.type === "key" || record.type === "namespace_key") {
        names.push(Buffer.from(record.key).toString());
      } else if (record.type === "namespace") {
        names.push(record.name);
      }
    }
    return `${names.sort().join(" ")}; ${loss}`;
  };
  return cluster.run("n1", (node) => take(node).catch(codeOf), 60_000);
}

for (const [table, expected] of [
  ["groups", /^a b c shop x y; .*the key "g"$/],
  ["groupNames", /^a b c g shop x y; .*rows other than keys/],
  ["chunks", /^a b c g shop (x; .*large value "y"|y; .*large value "x")/],
  ["namespaceHeads", /^b c g shop\.partial-\d+ x y; .*keys from "a" .* in the namespace shop/],
  ["namespaceChanges", /^b c g shop\.partial-\d+ x y; .*the key "a" in the namespace shop/],
  ["namespaceLeases", /^a c g shop\.partial-\d+ x y; .*the key "b" in the namespace shop/],
  ["namespaceKeys", /^a b c g shop x y; .*rows other than keys/],
] as const) {
  test(`a lone node with a damaged row of ${table} saves its other keys`, async () => {
    const cluster = await loneWithEverything();
    const isInTable = (key: Uint8Array): boolean => key[statePrefixBytes] === stateTable[table];
    assert.ok(cluster.machine("n1").disk.flipBit((keys) => keys.filter(isInTable).slice(0, 1)));
    assert.equal(await rescue(cluster), "backup_failed");
    assert.match(await rescue(cluster), expected);
  });
}

test("a lone node with damage in one shard writes to no other, and to no namespace", async () => {
  const cluster = await loneWithEverything();
  const isChunk = (key: Uint8Array): boolean => key[statePrefixBytes] === stateTable.chunks;
  assert.ok(cluster.machine("n1").disk.flipBit((keys) => keys.filter(isChunk).slice(0, 1)));
  assert.equal(await rescue(cluster), "backup_failed");
  const lastIndexes = () =>
    [...cluster.node("n1").multiRaft.replicas()].flatMap(({ shard: id, raft }) =>
      id === 0 ? [] : raft.lastIndex,
    );
  const before = lastIndexes();
  for (const key of "abcdefgh") {
    assert.equal(await put(cluster, "n1", key, "new"), "damaged");
  }
  const grant = (node: ClusterNode): Promise<string> =>
    withCall(node, cluster.context("n1"), new AbortController().signal, async (call) =>
      (await node.namespaces.open("shop", call)).grant(0n, 60, call),
    ).then(() => "stored", codeOf);
  assert.equal(await cluster.run("n1", grant, 60_000), "damaged");
  await cluster.pass(120_000);
  assert.deepEqual(lastIndexes(), before);
});
