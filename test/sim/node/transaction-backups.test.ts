import assert from "node:assert/strict";
import { test } from "node:test";
import { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { Operation } from "../../../server/data/keyspace/operations.ts";
import { type BackupRecord, RecordReader } from "../../../storage/backup/records/records.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { partOf } from "../../../storage/transactions/rows.ts";
import { leaderOf, moveMs } from "./moving.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import {
  add,
  bytes,
  holdBack,
  namesOn,
  openParts,
  startReady,
  transact,
  write,
} from "./transaction-operations.ts";

const [home, other] = [ShardId(1), ShardId(2)];
const small = () => startReady(3, { shards: 2 });

function backup(cluster: ScriptedCluster): Promise<BackupRecord[]> {
  const take = async () => {
    const reader = new RecordReader();
    const records: BackupRecord[] = [];
    for await (const block of cluster.node("n1").backups.take(new AbortController().signal)) {
      records.push(...reader.push(block));
    }
    reader.end();
    return records;
  };
  return cluster.run("n1", take, moveMs);
}

const keysOf = (records: readonly BackupRecord[]) => records.filter((each) => each.type === "key");
const valuesOf = (records: readonly BackupRecord[]) =>
  Object.fromEntries(keysOf(records).map(({ key, value }) => [key, Buffer.from(value).toString()]));
const totalOf = (records: readonly BackupRecord[]) =>
  Object.values(valuesOf(records)).reduce((sum: number, each) => sum + Number(each), 0);

async function commit(cluster: ScriptedCluster, ...parts: [Operation[], object?]): Promise<void> {
  const result = await cluster.run("n2", () => transact(cluster, "n2", ...parts), moveMs);
  assert.equal(result, "transaction");
}

function execute(cluster: ScriptedCluster, shard: ShardId, command: Command) {
  const context = cluster.context("n1");
  return cluster.run("n1", ({ router }) => router.executeShard(shard, command, context), moveMs);
}

/** Restores a whole backup through n1. Resolves to `restored`, or to the message of the error. */
function restore(cluster: ScriptedCluster, records: readonly BackupRecord[]): Promise<string> {
  const outline = records.filter(({ type }) => type !== "key");
  const terms = { keepsTokens: false, administratorHash: null, isDryRun: false };
  const request = { run: "r", outline, ...terms };
  const { restorer } = cluster.node("n1");
  const run = async () => {
    await restorer.begin(request, cluster.context("n1"));
    await restorer.load("r", keysOf(records), cluster.context("n1"));
    await restorer.finish(request, cluster.context("n1"));
    return "restored";
  };
  const explain = (error: unknown) =>
    error instanceof ServiceError ? error.message : Promise.reject(error);
  return cluster.run("n1", () => run().catch(explain), 60_000);
}

test("backups among steady transfers have the same total, and restore to it", async () => {
  const cluster = await startReady(5, { shards: 8 });
  const state = { running: 16, isOver: false, results: new Set<string>() };
  const client = async (number: number, node: string) => {
    for (let round = 0; !state.isOver; round++) {
      const [from, to] = [(number + round) % 40, (number * 7 + round * 3 + 1) % 40];
      const amount = 1 + number + 16 * round;
      state.results.add(
        await transact(cluster, node, [add(`a${from}`, -amount), add(`a${to}`, amount)]),
      );
    }
    state.running -= 1;
  };
  for (let number = 0; number < 16; number++) {
    const node = `n${1 + (number % 5)}`;
    cluster.process(node).loop.enter("io", () => void client(number, node));
  }
  let records: BackupRecord[] = [];
  for (let round = 0; round < 10; round++) {
    await cluster.pass(15);
    const resume = round % 2 === 1 ? holdBack(cluster, "txn_finish") : () => {};
    await cluster.pass(5);
    assert.ok(openParts(cluster) > 0);
    const startedMs = cluster.time.now;
    records = await backup(cluster);
    assert.ok(cluster.time.now - startedMs < 80, "the first attempt makes the cut");
    assert.equal(totalOf(records), 0, `backup ${round}`);
    resume();
  }
  state.isOver = true;
  await cluster.until(() => state.running === 0, moveMs);
  assert.deepEqual([...state.results], ["transaction"]);
  const restored = await small();
  assert.equal(await restore(restored, records), "restored");
  assert.equal(keysOf(records).length, 40);
  assert.deepEqual(valuesOf(await backup(restored)), valuesOf(records));
});

test("a backup has a committed part exactly as its shard applies it later", async () => {
  const cluster = await small();
  const [first = ""] = namesOn(cluster, home, 1);
  const names = namesOn(cluster, other, 13);
  const name = (at: number) => names[at] ?? assert.fail();
  const group = { ttlMs: { group: bytes(name(12)) } };
  const hour = { ttlMs: 3_600_000 };
  await execute(cluster, other, { type: "group_keep", group: bytes(name(12)), ...hour });
  const old = [hour, hour, hour, hour, group, group, {}, {}];
  await commit(
    cluster,
    old.map((more, at) => write("put", name(at + 1), "1", more)),
  );
  await cluster.pass(60_000);
  const resume = holdBack(cluster, "txn_finish");
  const failure = [
    write("put", name(11), "last", group),
    write("put", name(0), "first", { ttlMs: 7_200_000, contentType: "text/html" }),
    add(name(1), 4, { ttlMs: "keep" }),
    write("append", name(2), "x", { ttlMs: 9_000_000 }),
    write("delete", name(3)),
    write("put", name(4), "for ever"),
    add(name(5), 1, { ttlMs: "keep" }),
    write("put", name(6), "has left", hour),
    write("delete", name(7)),
    add(name(7), 3, { ttlMs: { initialMs: 5_000_000 } }),
    add(name(7), 3, { ttlMs: "keep" }),
    { type: "get", key: bytes(name(8)) } as const,
    write("put", name(9), "brief"),
    write("delete", name(9)),
  ];
  const compares = [{ key: bytes(first), target: "exists", operator: "equal", operand: 1 }];
  await commit(cluster, [write("put", name(10), "other branch")], { compares, failure });
  const early = keysOf(await backup(cluster));
  assert.ok(openParts(cluster) > 0);
  resume();
  await cluster.until(() => openParts(cluster) === 0, moveMs);
  const late = keysOf(await backup(cluster));
  const inSeconds = (records: typeof late) =>
    records.map((each) => ({
      ...each,
      remainingMs: each.remainingMs && Math.round(each.remainingMs / 1e4),
    }));
  assert.deepEqual(inSeconds(early), inSeconds(late));
  assert.deepEqual(Object.keys(valuesOf(early)), [0, 1, 2, 4, 5, 6, 7, 8, 11].map(name));
});

test("a backup leaves out an undecided part, and a late copy of a finished one", async () => {
  const cluster = await small();
  const [[a = ""], [b = ""]] = [namesOn(cluster, home, 1), namesOn(cluster, other, 1)];
  holdBack(cluster, "txn_forget");
  const decide = holdBack(cluster, "txn_decide");
  cluster
    .process("n2")
    .loop.enter("io", () => void transact(cluster, "n2", [add(a, -5), add(b, 5)]));
  await cluster.until(() => openParts(cluster) === 3, moveMs);
  assert.deepEqual(valuesOf(await backup(cluster)), {});
  const { parts } =
    cluster.node(leaderOf(cluster, other)).replicas.machine(other)?.ledger ?? assert.fail();
  const [prepared = assert.fail()] = parts.values();
  decide();
  await cluster.until(() => openParts(cluster) === 0, moveMs);
  holdBack(cluster, "txn_finish");
  const { attempt, patienceMs } = prepared;
  const part = partOf(prepared);
  await execute(cluster, other, { type: "txn_prepare", attempt, part, waits: true, patienceMs });
  assert.deepEqual(valuesOf(await backup(cluster)), { [a]: "-5", [b]: "5" });
  assert.equal(parts.size, 1);
  assert.equal(cluster.node("n1").replicas.machine(home)?.ledger.decisions.size, 1);
});

for (const step of ["txn_decide", "txn_finish"] as const) {
  test(`a whole restore waits for a transaction that is open before its ${step}`, async () => {
    const [source, cluster] = [await small(), await small()];
    const [[a = ""], [b = ""]] = [namesOn(cluster, home, 1), namesOn(cluster, other, 1)];
    await commit(source, [write("put", b, "restored")]);
    const records = await backup(source);
    const resume = holdBack(cluster, step);
    // The home shard stays empty, so only the open part shows that the cluster is in use.
    const operations = [write("delete", a), write("put", b, "client")];
    cluster.process("n2").loop.enter("io", () => void transact(cluster, "n2", operations));
    await cluster.pass(100);
    assert.equal(openParts(cluster), 3);
    const isCommitted = step === "txn_finish";
    if (isCommitted) {
      cluster.time.after(500, resume);
    } else {
      cluster.machine("n2").end("killed");
    }
    assert.match(await restore(cluster, records), isCommitted ? /has keys/ : /^restored$/);
    assert.deepEqual(valuesOf(await backup(cluster)), { [b]: isCommitted ? "client" : "restored" });
    assert.equal(openParts(cluster), 0);
  });
}

test("a restore by prefix waits for a locked key, and can be repeated after key_locked", async () => {
  const cluster = await small();
  const [[a = ""], [b = ""]] = [namesOn(cluster, home, 1), namesOn(cluster, other, 1)];
  await commit(cluster, [write("put", a, "1"), write("put", b, "2")]);
  const records = keysOf(await backup(cluster));
  const resume = holdBack(cluster, "txn_finish");
  await commit(cluster, [add(a, 10), add(b, 10)]);
  const request = { backupId: "b", prefix: bytes("k"), records, overwrites: true, isDryRun: false };
  const load = () =>
    cluster.run(
      "n1",
      ({ restorer }) =>
        restorer.loadPrefix(request, cluster.context("n1")).catch(({ code }) => code),
      moveMs,
    );
  assert.equal(await load(), "key_locked");
  cluster.time.after(500, resume);
  assert.deepEqual(await load(), { written: 1, unchanged: 1, conflicts: 0, ungrouped: 0 });
  assert.deepEqual(valuesOf(await backup(cluster)), { [a]: "1", [b]: "2" });
});
