import assert from "node:assert/strict";
import { test } from "node:test";
import { metaShard, NodeId } from "../../../cluster/types.ts";
import type { BackupRequest } from "../../../server/control/backup/protocol.ts";
import type { Config } from "../../../server/base/config/config.ts";
import { type BackupRecord, RecordReader } from "../../../storage/backup/records/records.ts";
import { make } from "../../support/shard-harness.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const never = new AbortController().signal;

/** A backup through n1, which the test reads step by step. */
class Reading {
  readonly records: BackupRecord[] = [];
  readonly #cluster: ScriptedCluster;
  readonly #blocks: AsyncGenerator<Uint8Array>;
  readonly #reader = new RecordReader();

  constructor(cluster: ScriptedCluster, name = "n1") {
    this.#cluster = cluster;
    this.#blocks = cluster.node(name).backups.take(never);
  }

  /** Returns `more`, `done`, or the code and the message of the error. */
  step(): Promise<string> {
    const next = async () => {
      const { done, value } = await this.#blocks.next();
      this.records.push(...(done ? [] : this.#reader.push(value)));
      return done ? "done" : "more";
    };
    return this.#cluster.run(
      "n1",
      () => next().catch((error) => `${error.code}: ${error.message}`),
      60_000,
    );
  }

  async rest(): Promise<string> {
    const result = await this.step();
    return result === "more" ? this.rest() : result;
  }
}

/** Writes a counter to some keys in turn, and records how long each write takes. */
function count(cluster: ScriptedCluster, keys: number) {
  const state = { tookMs: [] as number[], failure: null as unknown, isOver: false };
  const write = async () => {
    for (let value = 0; !state.isOver; value++) {
      const [key, startMs] = [`k${value % keys}`, cluster.time.now];
      const put = make.put(key, String(value));
      await cluster.node("n1").router.execute(put.key, put, cluster.context("n1"), null);
      state.tookMs.push(cluster.time.now - startMs);
    }
  };
  write().catch((error: unknown) => (state.failure = error));
  return state;
}

/** With five nodes, no node can lead all shards. */
function start(config: Partial<Config> = {}, nodes = 5): Promise<ScriptedCluster> {
  return ScriptedCluster.start(nodes, { shards: 6, replicationFactor: 3, ...config });
}

/** Returns a node other than n1 that leads a data shard. */
function holderOf(cluster: ScriptedCluster): string {
  const { leaderOf, meta } = cluster.node("n1");
  const leaders = meta.map?.shards.slice(1).map(({ id }) => leaderOf(id)) ?? [];
  return leaders.find((id) => id !== null && id !== "n1") ?? assert.fail("n1 leads all shards");
}

const holdings = ({ nodes }: ScriptedCluster) =>
  nodes.reduce((sum, { backups }) => sum + backups.holder.count, 0);

test("each backup of 64 shards shows a state that existed, and no write waits 100 ms", async () => {
  const cluster = await start({ shards: 64 });
  const writes = count(cluster, 20);
  await cluster.until(() => writes.tookMs.length > 20, 10_000);
  writes.tookMs.length = 0;
  for (let round = 0; round < 5; round++) {
    const reading = new Reading(cluster);
    assert.equal(await reading.rest(), "done");
    const values = reading.records
      .flatMap((each) => (each.type === "key" ? [Number(Buffer.from(each.value))] : []))
      .sort((a, b) => a - b);
    assert.deepEqual(
      values,
      Array.from({ length: 20 }, (_, at) => Number(values[0]) + at),
    );
    await cluster.pass(20);
  }
  writes.isOver = true;
  await cluster.pass(100);
  assert.equal(writes.failure, null);
  assert.ok(writes.tookMs.length > 20 && Math.max(...writes.tookMs) < 100, writes.tookMs.join());
  assert.equal(holdings(cluster), 0);
});

test("writes continue when the coordinator dies in the middle of the pause", async () => {
  const cluster = await start();
  const coordinator = holderOf(cluster);
  const shard = cluster
    .node("n1")
    .meta.map?.shards.find(({ id }) => cluster.node("n1").leaderOf(id) === "n1");
  assert.ok(shard !== undefined);
  const proposals = cluster.node("n1").multiRaft.replica(shard.id)?.proposals;
  cluster
    .node(coordinator)
    .backups.take(never)
    .next()
    .catch(() => {});
  await cluster.until(() => proposals?.isHeld === true, 1000);
  cluster.machine(coordinator).end("killed");
  await cluster.until(() => proposals?.isHeld === false, 81);
  await cluster.until(() => holdings(cluster) === 0, 5000);
});

test("a cluster with slow disks gets longer pauses, and its backup", async () => {
  const cluster = await start();
  cluster.machines.forEach(({ disk }) => (disk.slowMs = 300));
  const writers = [count(cluster, 7), count(cluster, 11), count(cluster, 13)];
  await cluster.pass(500);
  assert.equal(await new Reading(cluster).rest(), "done");
  assert.deepEqual(
    writers.map(({ failure }) => failure),
    [null, null, null],
  );
});

test("a backup outlasts a slow reader and a change of leaders", async () => {
  const cluster = await start({ tickMs: 200 });
  const reading = new Reading(cluster);
  assert.equal(await reading.step(), "more");
  const holder = cluster.machine(holderOf(cluster));
  holder.pause();
  await cluster.until(
    () =>
      cluster
        .node("n1")
        .meta.map?.shards.every(({ id }) => cluster.node("n1").leaders.leader(id) !== holder.id) ===
      true,
    20_000,
  );
  holder.resume();
  await cluster.pass(40_000);
  assert.equal(await reading.rest(), "done");
});

test("nearly full and full disks give a backup", async () => {
  const cluster = await start({}, 3);
  for (const space of ["low", "full"] as const) {
    cluster.machines.forEach((machine) => (machine.space = space));
    await cluster.pass(2000);
    assert.equal(await new Reading(cluster).rest(), "done", space);
  }
});

test("a backup ends when a holder restarts or its disk fills, and frees all states", async () => {
  const cluster = await start();
  const full = new Reading(cluster);
  assert.equal(await full.step(), "more");
  assert.match(await new Reading(cluster).step(), /^backup_running/);
  const holder = cluster.machine(holderOf(cluster));
  holder.isDiskExhausted = true;
  await cluster.until(() => cluster.node(holder.id).backups.holder.count === 0, 300);
  await cluster.until(() => holdings(cluster) === 0, 6000);
  assert.match(await full.rest(), new RegExp(`^disk_full: the disk of ${holder.id} `));
  assert.match(await new Reading(cluster).rest(), /^disk_full/);
  holder.isDiskExhausted = false;

  const cut = new Reading(cluster);
  assert.equal(await cut.step(), "more");
  const restarted = cluster.machine(holderOf(cluster));
  restarted.end("killed");
  await restarted.start();
  assert.match(await cut.rest(), new RegExp(`^backup_failed: ${restarted.id} has restarted`));
  assert.ok(cut.records.every(({ type }) => type !== "end"));
  await cluster.until(() => holdings(cluster) === 0, 1000);
});

test("a leader that was replaced while it stalled gives no outdated backup", async () => {
  const cluster = await start({ shards: 1 }, 3);
  const leadsAll = () =>
    [...cluster.node("n1").multiRaft.replicas()].every(({ raft }) => raft.isLeader);
  await cluster.until(leadsAll, 20_000);
  await cluster.pass(100);
  cluster.machine("n1").pause();
  await cluster.pass(3000);
  const put = make.put("later", "1");
  await cluster.run(
    "n2",
    ({ router }) => router.execute(put.key, put, cluster.context("n2"), null),
    10_000,
  );
  cluster.time.after(1, () => cluster.machine("n1").resume("io"));
  const reading = new Reading(cluster);
  assert.equal(await reading.rest(), "done");
  assert.ok(reading.records.some(({ type }) => type === "key"));
});

test("a holder sends the same block again if its answer was lost", async () => {
  const cluster = await start({ shards: 1 }, 1);
  const ask = (request: BackupRequest) =>
    cluster.run("n1", ({ backups }) => backups.holder.answer(NodeId("n2"), request), 1000);
  const pull = (block: number) =>
    ask({ type: "pull", id: "a", shard: metaShard, decisions: [], block });
  await ask({ type: "hold", id: "a", shards: [metaShard], holdMs: 80, namespaces: [] });
  const first = await pull(0);
  assert.ok(first.type === "pulled" && first.block !== null);
  assert.deepEqual(await pull(0), first);
  assert.equal((await pull(2)).type, "refused");
  assert.deepEqual(await pull(1), { type: "pulled", block: null, hasChunks: false });
  assert.deepEqual(await pull(1), { type: "pulled", block: null, hasChunks: false });
});

test("a backup that nobody reads is given up", async () => {
  const cluster = await start({ shards: 1, tickMs: 500 }, 1);
  const reading = new Reading(cluster);
  assert.equal(await reading.step(), "more");
  await cluster.until(() => holdings(cluster) === 0, 301_000);
  assert.match(await reading.rest(), /has stalled/);
});

test("a half-restored cluster gives no backup", async () => {
  const cluster = await start({ shards: 1 }, 1);
  const earlier = new Reading(cluster);
  assert.equal(await earlier.rest(), "done");
  const outline = earlier.records;
  const request = {
    run: "r",
    outline,
    keepsTokens: false,
    administratorHash: null,
    isDryRun: false,
  };
  await cluster.run("n1", ({ restorer }) => restorer.begin(request, cluster.context("n1")), 10_000);
  assert.match(await new Reading(cluster).step(), /^restoring/);
});
