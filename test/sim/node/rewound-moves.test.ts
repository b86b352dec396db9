import assert from "node:assert/strict";
import { test } from "node:test";
import { containsKey } from "../../../cluster/sharding/arcs.ts";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { LogIndex, metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { ShardChange } from "../../../server/base/api/operations.ts";
import type { ArcCommand } from "../../../storage/commands/arc-commands.ts";
import { make } from "../../support/shard-harness.ts";
import { bareShards, Operator } from "../recovery/operator.ts";
import { arcSteps, nameOf } from "../resharding/steps.ts";
import { type StepListener, Steps } from "../transactions/steps.ts";
import { ended, fill, leaderOf, moveMs, start } from "./moving.ts";
import { reshape } from "./reshaping.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";

/*
 * Two of three nodes are lost during or after an arc move from shard 1 to shard 2. Each replica of
 * the survivor has stopped at a moment of its own. Clients write from the beginning to the end.
 */

const donor = ShardId(1);
const taker = ShardId(2);
const filled = Array.from({ length: 100 }, (_, at) => `k${at}`);
/** The moments of a move. Those in the middle lie just before the first step of that name. */
type Moment = "start" | "open" | "copy" | "release" | "activate" | "purge" | "end";

interface Case {
  /** The moments at which the survivor's replicas stop. Without one, it is that of the loss. */
  readonly meta?: Moment;
  readonly donor?: Moment;
  readonly taker?: Moment;
  readonly loss: Moment;
  /** The kind of loss that the plan must announce for the arcs. */
  readonly loses?: "keys" | "writes";
  /** The operator's command ends as soon as the shards have leaders. */
  readonly isInterrupted?: true;
}

const cases: readonly Case[] = [
  { donor: "copy", loss: "release" },
  { donor: "open", loss: "release" },
  { donor: "copy", loss: "release", isInterrupted: true },
  { taker: "copy", loss: "release" },
  { loss: "activate" },
  { loss: "purge" },
  { taker: "start", loss: "purge" },
  { taker: "start", meta: "open", loss: "purge" },
  { taker: "copy", donor: "release", loss: "end" },
  { taker: "start", donor: "activate", loss: "end" },
  { taker: "start", donor: "start", loss: "end" },
  { taker: "start", donor: "start", loss: "end", isInterrupted: true },
  { donor: "start", loss: "end" },
  { meta: "start", loss: "end" },
  { meta: "open", loss: "end" },
  { meta: "start", taker: "start", donor: "activate", loss: "end" },
  { meta: "open", donor: "copy", loss: "end", loses: "writes" },
  { taker: "release", loss: "end", loses: "writes" },
  { taker: "start", loss: "end", loses: "keys" },
  { taker: "copy", loss: "end", loses: "keys" },
  { meta: "start", taker: "start", loss: "end", loses: "keys" },
];

for (const each of cases) {
  test(`a recovery loses only what its plan says, and the job ends: ${JSON.stringify(each)}`, async () => {
    const { cluster, survivor, lost } = await prepare(2);
    const writers = new Writers(cluster, survivor);
    const stops = new Map([
      [metaShard, each.meta],
      [donor, each.donor],
      [taker, each.taker],
    ]);
    await moveUntil(cluster, each.loss, lost, (moment) =>
      stops.forEach((at, shard) => at === moment && stopReplica(cluster, survivor, shard)),
    );
    const plan = await recover(cluster, survivor, lost, writers, each.isInterrupted);
    assert.deepEqual(
      plan.lostKeys.map(({ kind }) => kind),
      each.loses ? [each.loses] : [],
    );
    const isGone = (key: string) =>
      plan.lostKeys.some(({ kind, arcs }) => {
        return kind === "keys" && containsKey(arcs, Buffer.from(key));
      });
    await check(cluster, survivor, [...filled.filter((key) => !isGone(key)), ...writers.late]);
  });
}

test("a new shard without a survivor gets its keys from donors that have missed their moves", async () => {
  const { cluster, survivor, lost } = await prepare(3);
  const groups = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"].map(
    (it) => `{${it}}`,
  );
  for (const name of groups) {
    const group = Buffer.from(name);
    await execute(cluster, survivor, name, { type: "group_keep", group, ttlMs: 8000 });
    await execute(cluster, survivor, name, { ...make.put(`${name}k`, "v"), ttlMs: { group } });
  }
  await cluster.pass(200);
  [1, 2, 3].forEach((shard) => stopReplica(cluster, survivor, ShardId(shard)));
  await ended(
    cluster,
    (await reshape(cluster, { type: "add", count: 1, request: "first" }, lost[0])).id,
  );
  await cluster.pass(200);
  lost.forEach((name) => cluster.machine(name).end("power"));
  cluster.node(survivor).multiRaft.hosted.discard(ShardId(4));
  const writers = new Writers(cluster, survivor);
  const plan = await recover(cluster, survivor, [], writers);
  assert.deepEqual(bareShards(plan), [4]);
  const members = groups.map((name) => `${name}k`);
  assert.deepEqual(await keysOf(cluster, survivor), [...filled, ...members, ...writers.all].sort());
  await cluster.pass(10_000);
  await check(cluster, survivor, [...filled, ...writers.late]);
});

test("keys that have moved away and back replace the old rows of a shard that has missed both moves", async () => {
  const { cluster, survivor, lost } = await prepare(1);
  const via = lost[0] ?? "";
  await cluster.pass(20);
  stopReplica(cluster, survivor, donor);
  await ended(cluster, (await reshape(cluster, { type: "add", count: 1, request: "a" }, via)).id);
  const { router } = cluster.node(via);
  const deleted = filled.find((key) => router.shardOf(Buffer.from(key)) === taker) ?? "";
  await execute(cluster, via, deleted, make.delete(deleted));
  await moveUntil(cluster, "purge", lost, () => {}, taker);
  const writers = new Writers(cluster, survivor);
  assert.deepEqual((await recover(cluster, survivor, lost, writers)).lostKeys, []);
  await check(cluster, survivor, [...filled.filter((key) => key !== deleted), ...writers.late]);
});

test("a node that restarts after a recovery looks at the shards before it moves arcs", async () => {
  const { cluster, survivor, lost } = await prepare(1);
  await recover(cluster, survivor, lost, new Writers(cluster, survivor));
  // The state on disk now has the recovery, so the start applies no entry of the meta shard.
  await cluster.pass(5000);
  cluster.machine(survivor).end("killed");
  await cluster.pass(10);
  void cluster.machine(survivor).start();
  await cluster.until(() => cluster.nodes[0]?.router.hasTable === true, moveMs);
  assert.equal(cluster.node(survivor).reconfigurations.alignment.allows(null), false);
  await check(cluster, survivor, await keysOf(cluster, survivor));
});

test("a recovery forgets the digests that a lost leader has sent", async () => {
  const { cluster, survivor, lost } = await prepare(1);
  const { comparison, raft } = cluster.node(survivor).multiRaft.replica(donor) ?? assert.fail();
  lost.forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(2000);
  const reported = { index: LogIndex(raft.lastIndex + 1000), digest: "of the lost log" };
  comparison.heard({ from: NodeId(lost[0] ?? ""), reported, isQuestion: true }, raft.lastIndex, []);
  assert.equal(comparison.wantedIndex, reported.index);
  await recover(cluster, survivor, [], new Writers(cluster, survivor));
  assert.notEqual(comparison.wantedIndex, reported.index);
});

test("a transaction ends although the map has forgotten its home shard", async () => {
  const { cluster, survivor, lost } = await prepare(1);
  // The map of the survivor has no shard 2.
  const attempt = {
    id: `${lost[0]}/1/x/1`,
    home: taker,
    stamp: cluster.node(survivor).multiRaft.floor,
  };
  const part = { type: "transaction", compares: [], success: [make.put("k0", "v")], failure: [] };
  const command = { type: "txn_prepare", attempt, part, patienceMs: 60_000 };
  const prepared = await execute(cluster, survivor, "k0", command);
  assert.equal(prepared.value.result.type, "prepared");
  await cluster.pass(20);
  await recover(cluster, survivor, lost, new Writers(cluster, survivor));
  assert.notEqual(await new Operator(cluster).put(survivor, "k0", "new"), null);
});

/** Starts a cluster with keys and locks. The survivor leads no shard. */
async function prepare(shards: number) {
  const cluster = await start(3, { shards, replaceAfterMs: 3_600_000 });
  await fill(cluster, filled.length);
  for (let at = 0; at < 8; at++) {
    assert.ok(await new Operator(cluster).lock("n1", `lock${at}`, "me"));
  }
  const all = Array.from({ length: shards + 1 }, (_, at) => ShardId(at));
  const leaders = () => new Set(all.map((shard) => leaderOf(cluster, shard)));
  await cluster.pass(1000);
  await cluster.until(() => leaders().size === 1, moveMs);
  const [survivor = "", ...others] = ["n1", "n2", "n3"].filter((id) => !leaders().has(id as never));
  return { cluster, survivor, lost: [...leaders(), ...others] };
}

/** Removes a shard, with a pause before each step. Resolves at the moment `last`. */
async function moveUntil(
  cluster: ScriptedCluster,
  last: Moment,
  lost: readonly string[],
  onMoment: (moment: string) => void,
  shard = donor,
) {
  let isOver = false;
  const isWhole = () => cluster.nodes.length === 3;
  const listener = {
    delayMs: ({ command }) => {
      const isLast = nameOf(command) === last && isWhole();
      isOver ||= isLast;
      return isLast ? null : isWhole() ? 30 : 0;
    },
    before: ({ command }) => isWhole() && onMoment(nameOf(command)),
    after: () => {},
  } satisfies StepListener<ArcCommand>;
  new Steps(cluster, listener, arcSteps);
  await cluster.pass(20);
  onMoment("start");
  const { id } = await reshape(cluster, { type: "remove", shard }, lost[0]);
  await (last === "end" ? ended(cluster, id) : cluster.until(() => isOver, moveMs));
  await cluster.pass(20);
}

/** Lets a replica receive no more entries. */
function stopReplica(cluster: ScriptedCluster, name: string, shard: ShardId): void {
  const { raft } = cluster.node(name).multiRaft.replica(shard) ?? assert.fail();
  const step = raft.step.bind(raft);
  raft.step = (message) => (message.type === "AppendEntries" ? undefined : step(message));
}

/** Loses the nodes, and recovers while the writers go on. Resolves to the plan. */
async function recover(
  cluster: ScriptedCluster,
  via: string,
  lost: readonly string[],
  writers: Writers,
  isInterrupted = false,
) {
  const operator = new Operator(cluster);
  lost.forEach((name) => cluster.machine(name).end("power"));
  await cluster.pass(2000);
  writers.isLate = true;
  const plan = await operator.plan(via);
  assert.ok(!(plan instanceof ServiceError), String(plan));
  const { node, loop } = cluster.process(via);
  const isRevived = () => [...node.multiRaft.replicas()].every(({ raft }) => raft.isLeader);
  if (isInterrupted) {
    while (!isRevived()) {
      const applying = () => node.recovery.apply(plan.id ?? "", [], loop.clock()).catch(() => {});
      await cluster.run(via, applying, moveMs);
      await cluster.pass(50);
    }
  } else {
    const result = await operator.apply(via, plan.id, bareShards(plan));
    assert.ok(!(result instanceof ServiceError), String(result));
  }
  await cluster.pass(500);
  await writers.stop();
  assert.ok(writers.late.length > 10);
  return plan;
}

/** Checks the keys, also after a further shard has come and gone. */
async function check(cluster: ScriptedCluster, via: string, expected: readonly string[]) {
  const checkKeys = async () => {
    // The last writes before the loss may or may not have reached the survivor.
    const keys = (await keysOf(cluster, via)).filter((key) => !key.startsWith("early"));
    assert.deepEqual(keys, expected.toSorted());
  };
  const run = async (change: ShardChange) => {
    const job = await ended(cluster, (await reshape(cluster, change, via)).id);
    assert.equal(job.state, "done");
    return job.ring?.shards[0] ?? assert.fail();
  };
  await cluster.until(() => !cluster.node(via).meta.reconfigurations.some(isActive), moveMs);
  await checkKeys();
  await run({ type: "remove", shard: await run({ type: "add", count: 1, request: "last" }) });
  await checkKeys();
}

async function keysOf(cluster: ScriptedCluster, via: string): Promise<readonly string[]> {
  const pairs = await new Operator(cluster).backup(via);
  assert.ok(!(pairs instanceof ServiceError), String(pairs));
  return pairs.map((pair) => pair.split("=")[0] ?? "").sort();
}

function execute(cluster: ScriptedCluster, via: string, key: string, command: object) {
  const context = cluster.context(via);
  return cluster.run(
    via,
    ({ router }) => router.execute(Buffer.from(key), command as never, context, null),
    moveMs,
  );
}

/** Clients that write new keys through one node. */
class Writers {
  /** The keys whose writes began after the loss, and were acknowledged. */
  readonly late: string[] = [];
  readonly all: string[] = [];
  isLate = false;
  readonly #cluster: ScriptedCluster;
  #running = 2;
  #isStopped = false;

  constructor(cluster: ScriptedCluster, via: string) {
    this.#cluster = cluster;
    const { node, loop } = cluster.process(via);
    const write = async (writer: number) => {
      for (let at = 0; !this.#isStopped; at++) {
        const { isLate } = this;
        const key = `${isLate ? "late" : "early"}-${writer}-${at}`;
        const served = await node.router
          .execute(Buffer.from(key), make.put(key, key), cluster.context(via), null)
          .catch(() => null);
        if (served !== null) {
          this.all.push(key);
          this.late.push(...(isLate ? [key] : []));
        }
        const isMoving = cluster.nodes.some(
          ({ meta }) => meta.reconfigurations.at(-1)?.ring?.attempt,
        );
        await new Promise<void>((go) => loop.after(isMoving ? 10 : 40, go));
      }
      this.#running -= 1;
    };
    loop.enter("io", () => Array.from({ length: this.#running }, (_, at) => void write(at)));
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    return this.#cluster.until(() => this.#running === 0, moveMs);
  }
}
