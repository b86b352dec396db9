// Delays, attempts and dead letters on whole nodes: in failovers, moves, backups and promotions.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ApiRequest } from "../../../client/connection/caller.ts";
import { ShardId } from "../../../cluster/types.ts";
import { placeOf } from "../../../server/base/api/restores.ts";
import type { Call } from "../../../server/data/keyspace/call.ts";
import type { Keyspace } from "../../../server/data/keyspace/keyspace.ts";
import type { QueueService } from "../../../server/data/queues/queues.ts";
import { scanArchive } from "../../../storage/backup/archive/archive.ts";
import { foldPoint } from "../../../storage/backup/continuous/fold-point.ts";
import { findPoint } from "../../../storage/backup/continuous/points.ts";
import { newJob } from "../../../storage/commands/job-state.ts";
import { bytes, make } from "../../support/shard-harness.ts";
import { withCall } from "../node/calls.ts";
import { continuous, startAt, stored, takeBase } from "../node/continuous.ts";
import { on } from "../node/going-back.ts";
import { recordsIn } from "../node/memory-archive.ts";
import { ask, ended, leaderOf } from "../node/moving.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { answer, StandbyCommand } from "./standby-command.ts";
import { pause } from "../../../server/base/runtime/timers.ts";

const { signal } = new AbortController();
const policy = { backoffMs: 0, limit: { attempts: 2, failed: bytes("failed/") } };
const names = Array.from({ length: 8 }, (_, at) => `q/${at}`);

function use<T>(
  cluster: ScriptedCluster,
  run: (keyspace: Keyspace, call: Call, queues: QueueService) => Promise<T>,
  via = "n1",
) {
  return cluster.run(
    via,
    (node) =>
      withCall(node, cluster.context(via), signal, (call) => run(node.keyspace, call, node.queues)),
    120_000,
  );
}

const add = (cluster: ScriptedCluster, name: string, delayMs = 0) =>
  use(cluster, (keyspace, call) =>
    keyspace.execute(
      make.put(name, name, delayMs > 0 ? { job: { ...newJob, delayMs } } : {}),
      call,
    ),
  );

const take = (cluster: ScriptedCluster, waitMs = 0, via = "n1", prefix = "q/") =>
  use(
    cluster,
    (_, call, queues) =>
      queues.take({ prefix: bytes(prefix), owner: "w", ttlMs: 60_000, waitMs, policy }, call),
    via,
  );

async function fail(cluster: ScriptedCluster, prefix: string) {
  const { key, token } = (await take(cluster, 0, "n1", prefix)) ?? assert.fail("no job");
  return use(cluster, (_, call, queues) =>
    queues.fail({ type: "fail", key, token, error: "no" }, call),
  );
}

/** Takes all jobs, and checks that they start between these times. */
async function startBetween(cluster: ScriptedCluster, fromMs: number, untilMs: number, via = "n1") {
  for (const _ of names) {
    assert.ok(await take(cluster, untilMs - cluster.time.now, via), "a job is late");
    assert.ok(cluster.time.now >= fromMs, `a job is ${fromMs - cluster.time.now} ms early`);
  }
}

async function addAll(cluster: ScriptedCluster, delayMs: number): Promise<number> {
  const dueMs = cluster.time.now + delayMs;
  for (const name of names) {
    await add(cluster, name, delayMs);
  }
  return dueMs;
}

test("a waiting worker does not poll, and gets a due job within a second", async (context) => {
  const cluster = await startAt(1, () => ({ shards: 2 }));
  await add(cluster, "q/running");
  await take(cluster);
  // A new leader records its time more often, and a worker looks again if the log has grown.
  await cluster.pass(20_000);
  const dueMs = await addAll(cluster, 20_000);
  const searches = context.mock.method(cluster.node("n1").router, "chooseKeys");
  assert.equal(await take(cluster, 15_000), null);
  assert.ok(searches.mock.callCount() <= 8, `${searches.mock.callCount()} searches`);
  await startBetween(cluster, dueMs, dueMs + 1000);
});

test("takes of several jobs get them in order through every node", async () => {
  const cluster = await startAt(3, () => ({ shards: 2 }));
  for (const name of names) {
    await add(cluster, `{tag}${name}`);
  }
  const request = { prefix: bytes("{tag}q/"), owner: "w", ttlMs: 60_000, waitMs: 0, count: 3 };
  const answers: string[] = [];
  for (const via of ["n1", "n2", "n3", "n1"]) {
    const taken = await use(cluster, (_, call, queues) => queues.takeSeveral(request, call), via);
    answers.push(taken.map(({ key }) => Buffer.from(key).toString().at(-1)).join(""));
  }
  assert.deepEqual(answers, ["012", "345", "67", ""]);
});

test("a waiting worker gets a job whose chooser has not claimed it", async () => {
  const cluster = await startAt(1, () => ({ shards: 1 }));
  await add(cluster, "q/1");
  await on(cluster, "n1", ({ router }, context) =>
    router.chooseKeys(ShardId(1), { prefix: bytes("q/"), count: 1 }, context),
  );
  assert.ok(await take(cluster, 5000));
});

test("a large job becomes a dead letter on another shard, although its claim is short", async () => {
  const cluster = await startAt(1, () => ({
    shards: 2,
    largeValueBytesMax: 4_000_000,
    tickMs: 500,
  }));
  const { router } = cluster.node("n1");
  const isApart = (name: string) =>
    router.shardOf(bytes(name)) !== router.shardOf(bytes(name.replace("q", "failed")));
  const name = names.find(isApart) ?? "";
  const value = Buffer.alloc(3_000_000, "large");
  const copy = await use(cluster, async (keyspace, call, queues) => {
    const body = (async function* () {
      yield value;
    })();
    const upload = {
      put: make.put(name, ""),
      body,
      announcedBytes: null,
      expectedSha256: () => null,
    };
    await keyspace.large.upload(upload, call);
    const limit = { ...policy.limit, attempts: 1 };
    const request = {
      prefix: bytes("q/"),
      owner: "w",
      ttlMs: 1000,
      waitMs: 0,
      policy: { ...policy, limit },
    };
    const { key, token } = (await queues.take(request, call)) ?? assert.fail();
    const stage = keyspace.large.stage.bind(keyspace.large);
    keyspace.large.stage = (copy, own, commit) =>
      stage(copy, own, (large) =>
        pause(cluster.process("n1").loop, 3000).then(() => commit(large)),
      );
    return (await queues.fail({ type: "fail", key, token, error: "" }, call)).job.deadLetter;
  });
  // The chunks of the old name are collected meanwhile.
  await cluster.pass(70_000);
  await use(cluster, async (keyspace, call) => {
    const read = async (key: Uint8Array) =>
      (await keyspace.query({ type: "get", key }, { type: "linearizable" }, call)).value.record;
    const key = copy ?? assert.fail();
    const large = (await read(key))?.large ?? assert.fail("no dead letter");
    const pieces = keyspace.large.download({ key, large, start: 0, end: large.sizeBytes }, call);
    assert.ok(value.equals(Buffer.concat(await Array.fromAsync(pieces))));
    assert.equal(await read(bytes(name)), null);
  });
});

test("no job starts early after a move to new shards and a failover", async () => {
  const cluster = await startAt(3, () => ({ shards: 1 }));
  const dueMs = await addAll(cluster, 20_000);
  const change = { type: "add", count: 1, request: "a" } as const;
  const { id } = await ask(cluster, "n1", (reconfigurations, deadlineMs) =>
    reconfigurations.reshape(change, deadlineMs),
  );
  assert.equal((await ended(cluster, id)).state, "done");
  const { router } = cluster.node("n1");
  assert.equal(new Set(names.map((name) => router.shardOf(bytes(name)))).size, 2);
  const leader = leaderOf(cluster, ShardId(2));
  cluster.machine(leader).end("killed");
  await cluster.pass(5000);
  assert.ok(cluster.time.now < dueMs);
  await startBetween(cluster, dueMs, dueMs + 6000, leader === "n1" ? "n2" : "n1");
});

test("a time of day passes while all nodes are down, and a delay does not", async () => {
  const cluster = await startAt(1, () => ({ shards: 1 }));
  const atMs = cluster.node("n1").env.wallClock() + 20_000;
  await add(cluster, "q/delay", 20_000);
  await use(cluster, (keyspace, call) =>
    keyspace.execute(make.put("q/time", "", { job: { ...newJob, delayMs: 20_000, atMs } }), call),
  );
  cluster.machine("n1").end("killed");
  await cluster.pass(20_000);
  await cluster.machine("n1").start();
  assert.equal(String((await take(cluster, 5000))?.key), "q/time");
  assert.equal(await take(cluster, 10_000), null);
});

test("backups and a promoted standby have delays, attempts and dead letters", async () => {
  const source = await startAt(1, () => ({ ...continuous, shards: 2, tickMs: 500 }));
  const dueMs = await addAll(source, 60_000);
  await takeBase(source);
  await add(source, "q/0", Math.ceil(dueMs - source.time.now));
  await add(source, "r/1");
  await fail(source, "r/");
  await fail(source, "r/");
  await add(source, "r/2");
  await fail(source, "r/");
  await source.pass(25_000);
  await add(source, "last");
  await stored(source);
  const leftMs = dueMs - source.time.now;
  const point = await findPoint(await scanArchive(source.target), "latest", { isWhole: true });
  const keys = (await foldPoint(point, [], recordsIn)).filter((it) => it.type === "key");
  const jobs = new Map(keys.map(({ key, job }) => [String(Buffer.from(key)), job]));
  assert.deepEqual([jobs.get("failed/1")?.attempts, jobs.get("r/2")?.error], [2, "no"]);
  for (const delayMs of names.map((name) => jobs.get(name)?.delayMs ?? 0)) {
    assert.ok(delayMs >= leftMs && delayMs < leftMs + 15_000, `${delayMs} of ${leftMs} ms`);
  }

  const standby = await startAt(1, () => ({ shards: 3, tickMs: 500 }));
  const send = (request: ApiRequest) => {
    const { loop, node } = standby.process("n1");
    return new Promise((resolve) =>
      loop.enter("io", () => resolve(answer(node, request, standby.context("n1")))),
    );
  };
  const { node } = standby.process("n1");
  const world = { time: standby.time, target: source.target, keys: [], send };
  const replicator = new StandbyCommand(world, "first");
  const earliestMs = standby.time.now + leftMs;
  void replicator.follow();
  await standby.until(() => (placeOf(node.restorer.mark)?.applied ?? 0) >= point.last, 60_000);
  await standby.pass(22_000);
  replicator.kill();
  // The delays must not begin again.
  standby.machine("n1").end("stopped");
  await standby.machine("n1").start();
  await standby.pass(2000);
  await on(standby, "n1", () => new StandbyCommand(world, "last").promote());
  // The backup and the restart can each add about ten seconds.
  await startBetween(standby, earliestMs, earliestMs + 23_000);
  assert.equal((await fail(standby, "r/")).job.deadLetter?.toString(), "failed/2");
});

test("one node has the figures of a queue, also after that node has crashed", async () => {
  const cluster = await startAt(3, () => ({ shards: 2, queueMetrics: ["q/"] }));
  await addAll(cluster, 0);
  await add(cluster, "q/later", 3_600_000);
  await take(cluster);
  const reportsOf = (ids: readonly string[]) =>
    ids.flatMap((id) =>
      cluster.node(id).queueCensus.figures.map(({ jobs, oldestMs }) => ({
        id,
        figures: [...Object.values(jobs).map(({ value }) => value), oldestMs.accuracy],
      })),
    );
  const ids = ["n1", "n2", "n3"];
  await cluster.pass(6000);
  const [first, ...others] = reportsOf(ids);
  assert.deepEqual([first?.figures.slice(0, 3), others], [[7, 1, 1], []]);
  cluster.machine(first?.id ?? "").end("killed");
  await cluster.pass(12_000);
  const after = reportsOf(ids.filter((id) => id !== first?.id)).map(({ figures }) => figures);
  assert.deepEqual(after, [[7, 1, 1, "at_least"]]);
});
