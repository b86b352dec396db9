// Two clusters of whole nodes hand their locks over, through a real follower and promotion.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ApiRequest } from "../../../client/connection/caller.ts";
import type { Revision } from "../../../cluster/types.ts";
import { type ClosureRequest, placeOf } from "../../../server/base/api/restores.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { isWhole } from "../../../storage/commands/restore-commands.ts";
import { continuous, startAt, stored, takeBase } from "../node/continuous.ts";
import { on } from "../node/going-back.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { bytes, write } from "../node/transaction-operations.ts";
import { intervalMs } from "./model-cluster.ts";
import { Site } from "./site.ts";
import { StandbyCommand } from "./standby-command.ts";
import { sendTo } from "./standby-scene.ts";

const hourMs = 3_600_000;

const start = (shards: number) => startAt(1, () => ({ ...continuous, shards }));

async function startPair() {
  const source = await start(3);
  await run(source, "k", write("put", "k") as Command);
  await takeBase(source);
  return { source, standby: await start(2) };
}

async function run(cluster: ScriptedCluster, name: string, command: Command) {
  const { value } = await on(cluster, "n1", ({ router }, context) =>
    router.execute(bytes(name), command, context, null),
  );
  return value.result;
}

function acquisition(name: string, owner: string, ttlMs = hourMs): Command {
  const terms = { value: bytes(owner), wait: false, token: null, served: null };
  return { type: "lock_acquire", lock: bytes(name), owner, ttlMs, ...terms };
}

/** Resolves to the token, or to null if the lock is not free. */
async function acquire(cluster: ScriptedCluster, name: string, owner: string, ttlMs = hourMs) {
  const result = await run(cluster, name, acquisition(name, owner, ttlMs));
  return result.type === "lock_held" ? result.token : null;
}

const release = (cluster: ScriptedCluster, name: string, owner: string) =>
  run(cluster, name, { type: "lock_release", lock: bytes(name), owner, token: null });

/** Adds a job with one attempt, and claims it. Resolves to the token. */
async function claim(cluster: ScriptedCluster, name: string): Promise<Revision> {
  await run(cluster, name, write("put", name, "job") as Command);
  const policy = { backoffMs: 0, limit: { attempts: 1, deadLetter: bytes("dead") } };
  const take = { type: "take", key: bytes(name), owner: "ann", ttlMs: hourMs, policy } as const;
  const result = await run(cluster, name, take);
  return result.type === "taken" ? result.token : assert.fail(result.type);
}

/** Deletes a job as its holder. Resolves to whether it is gone. */
async function finish(cluster: ScriptedCluster, name: string, token: Revision) {
  const fence = { lock: bytes(name), token };
  const result = await run(cluster, name, write("delete", name, "", { fence }) as Command);
  return result.type === "delete" ? result.deleted : result.type;
}

function holderOf(cluster: ScriptedCluster, name: string) {
  const { router, replicas } = cluster.node("n1");
  return replicas.machine(router.shardOf(bytes(name)))?.lockHolder(bytes(name)) ?? null;
}

/** The steps of a switchover from one cluster to another. */
function between(source: ScriptedCluster, standby: ScriptedCluster) {
  const standbyId = standby.node("n1").meta.map?.clusterId ?? "";
  let commands = 0;
  const command = () => {
    const send = (request: ApiRequest) => sendTo(standby, request);
    const world = { time: standby.time, target: source.target, keys: [], send };
    return new StandbyCommand(world, String(++commands));
  };
  const step = (action: ClosureRequest["action"]) =>
    on(source, "n1", ({ restorer, meta }, context) =>
      restorer.changeClosure({ action, standbyId, number: meta.closure?.number ?? 0 }, context),
    );
  return {
    step,
    close: async () => {
      await step("close");
      await source.until(() => Boolean(source.node("n1").meta.closure?.final), 5000);
    },
    undo: async () => {
      await step("undo");
      await step("open");
      await stored(source);
    },
    /** Runs a follower until the standby has the last segment. */
    follow: async () => {
      await stored(source);
      const { stamp } = source.node("n1").meta.backups.segments?.pending.at(-1) ?? assert.fail();
      const replicator = command();
      replicator.follow().catch(assert.ifError);
      await standby.until(() => {
        const place = placeOf(standby.node("n1").restorer.mark);
        return place !== null && isWhole(place) && place.stamp === stamp;
      }, 20_000);
      replicator.kill();
    },
    promote: (withoutTarget = false) =>
      on(standby, "n1", () => command().promote({ withoutTarget })),
  };
}

test("locks and claims move with a switchover", async (context) => {
  const { source, standby } = await startPair();
  const there = between(source, standby);
  const token = await acquire(source, "leader", "ann");
  const done = await claim(source, "done");
  await acquire(source, "stale", "ann");
  await there.follow();
  // These jobs arrive together with their claims, and `done` long before.
  const fresh = await claim(source, "fresh");
  const failing = await claim(source, "failing");
  const changed = await claim(source, "changed");
  await run(source, "changed", write("put", "changed", "newer") as Command);
  const many = Array.from({ length: 900 }, (_, at) => `many/${at}`);
  await on(source, "n1", ({ router }, it) =>
    Promise.all(
      many.map((name) => router.execute(bytes(name), acquisition(name, "ann"), it, null)),
    ),
  );
  await acquire(source, "short", "ann", 2000);
  await there.close();
  await there.promote();

  await context.test("so nobody else gets them, and their holders go on", async () => {
    assert.equal(await acquire(standby, "leader", "ben"), null);
    assert.deepEqual(new Set(many.map((it) => holderOf(standby, it)?.owner)), new Set(["ann"]));
    assert.deepEqual(holderOf(standby, "leader")?.value, bytes("ann"));
    const fence = { lock: bytes("leader"), token };
    const put = await run(standby, "leader", write("put", "leader", "", { fence }) as Command);
    assert.equal(put.type, "put");
    await release(standby, "leader", "ann");
    assert.ok(((await acquire(standby, "leader", "ben")) ?? 0) > (token ?? Infinity));
  });

  await context.test("with their terms", async () => {
    assert.equal(await finish(standby, "done", done), true);
    assert.equal(await finish(standby, "fresh", fresh), true);
    assert.equal(await finish(standby, "changed", changed), false);
    const failure = { type: "fail", key: bytes("failing"), token: failing, error: "" } as const;
    const result = await run(standby, "failing", failure);
    assert.deepEqual(result.type === "failed" && result.job.deadLetter, bytes("dead"));
  });

  await context.test("and expire there", async () => {
    await standby.pass(1000);
    assert.equal(await acquire(standby, "short", "ben"), null);
    await standby.until(() => holderOf(standby, "short") === null, 2000);
  });

  await context.test("and back, without those that have ended meanwhile", async () => {
    await there.step("complete");
    await release(standby, "stale", "ann");
    const later = await claim(standby, "later");
    await takeBase(standby);
    const back = between(standby, source);
    // The first load is a difference, and has the keys and their claims at once.
    await back.close();
    await back.follow();
    await back.promote(true);
    const owners = ["leader", "many/7", "stale", "done"].map((it) => holderOf(source, it)?.owner);
    assert.deepEqual(owners, ["ben", "ann", undefined, undefined]);
    assert.equal(await finish(source, "later", later), true);
  });
});

/** Resolves when a standby has the locks `gone` and `kept`, of which the source has ended one. */
async function afterUndo() {
  const { source, standby } = await startPair();
  const steps = between(source, standby);
  await acquire(source, "gone", "ann");
  await acquire(source, "kept", "ann");
  await steps.close();
  await steps.follow();
  assert.equal(holderOf(standby, "gone")?.owner, "ann");
  await steps.undo();
  assert.equal(await acquire(source, "kept", "ben"), null);
  await release(source, "gone", "ann");
  const owners = () => ["gone", "kept"].map((name) => holderOf(standby, name)?.owner);
  return { source, standby, steps, owners };
}

test("the locks of an undone switchover give way to those of the next", async () => {
  const { steps, owners } = await afterUndo();
  await steps.close();
  await steps.promote();
  assert.deepEqual(owners(), [undefined, "ann"]);
});

test("a failover after an undone switchover has no locks, even if no key has changed", async () => {
  const { steps, owners } = await afterUndo();
  await steps.promote();
  assert.deepEqual(owners(), [undefined, undefined]);
});

test("an abandoned standby has no locks", async () => {
  const { standby, owners } = await afterUndo();
  await on(standby, "n1", ({ restorer }, context) => restorer.abandon(context));
  assert.deepEqual(owners(), [undefined, undefined]);
});

test("the locks of a final segment do not age, and hide no moment", async () => {
  const site = new Site();
  const source = site.found();
  source.put("k", "1");
  source.disk.locks.set("leader", "ann");
  source.start();
  await site.run(4.5 * intervalMs);
  const closedMs = site.now;
  const close = { action: "close", standbyId: "b", number: 0 } as const;
  await source.closures(async (effect) => effect()).change(close, {} as never);
  await site.run(hourMs / 4);
  const { locks } = await site.restore("latest");
  assert.deepEqual(
    locks.map(({ stamp, lock }) => [stamp, lock.owner]),
    [[source.disk.closure?.final?.stamp, "ann"]],
  );
  for (const afterMs of [-2000, 0, 500, 2000]) {
    assert.equal((await site.restore(closedMs + afterMs)).content, "k=1");
  }
});
