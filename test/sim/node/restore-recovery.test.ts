import assert from "node:assert/strict";
import { test } from "node:test";
import {
  isActive,
  isRingChange,
  type Reconfiguration,
} from "../../../cluster/sharding/reconfiguration.ts";
import { isUnfilled } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard, NodeId, ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { lacksUsers, type RestoreRequest } from "../../../server/base/api/restores.ts";
import { pause } from "../../../server/base/runtime/timers.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { consentTo, Operator } from "../recovery/operator.ts";
import { arrange, doomed, freeze, lose, lossOf, on, recover } from "./going-back.ts";
import { ask, change, ended, moveMs, start as startAt } from "./moving.ts";
import { names, recordOf, requestOf, restoreAll } from "./restore-requests.ts";
import type { ScriptedCluster } from "./scripted-cluster.ts";
import { bytes, startReady } from "./transaction-operations.ts";

const [one, two] = [ShardId(1), ShardId(2)];
const halves = [names.slice(0, 10), names.slice(10)] as const;

const begin = (cluster: ScriptedCluster, via: string, run: string) =>
  on(cluster, via, ({ restorer }, context) => restorer.begin(requestOf(run), context));
const load = (cluster: ScriptedCluster, via: string, run: string, some: readonly string[]) =>
  on(cluster, via, ({ restorer }, context) => restorer.load(run, some.map(recordOf), context));
const finish = (cluster: ScriptedCluster, via: string, run: string) =>
  on(cluster, via, ({ restorer }, context) => restorer.finish(requestOf(run), context));
const abandon = (cluster: ScriptedCluster, via: string) =>
  on(cluster, via, ({ restorer }, context) => restorer.abandon(context));

async function restore(cluster: ScriptedCluster, via: string, run: string): Promise<void> {
  await begin(cluster, via, run);
  for (const half of halves) {
    await load(cluster, via, run, half);
  }
  await finish(cluster, via, run);
}

/** Starts a cluster in which `lost` stop before the `count`th command `step` that n4 sends. */
async function start(lost: readonly ShardId[], step: string, count = 1): Promise<ScriptedCluster> {
  const cluster = await startReady(5, { shards: 2, replaceAfterMs: 3_600_000 });
  await arrange(cluster, lost);
  const { loop, node } = cluster.process("n4");
  const send = node.router.executeShard.bind(node.router);
  let seen = 0;
  node.router.executeShard = async (shard, command, ...rest) => {
    const isStep = ("stage" in command ? command.stage : command.type) === step;
    seen += Number(isStep && shard === one);
    if (isStep && seen === count) {
      await pause(loop, 20);
      freeze(cluster, lost);
    }
    return send(shard, command, ...rest);
  };
  return cluster;
}

/** Lets the commands of this type fail, until the returned function is called. */
function refuse(cluster: ScriptedCluster, type: string): () => void {
  let isHeld = true;
  for (const { router } of cluster.nodes) {
    const send = router.executeShard.bind(router);
    router.executeShard = (shard, command, ...rest) =>
      isHeld && command.type === type
        ? Promise.reject(new ServiceError("no_leader", "held back"))
        : send(shard, command, ...rest);
  }
  return () => (isHeld = false);
}

const namesOn = (cluster: ScriptedCluster, shard: ShardId, some: readonly string[] = names) =>
  some.filter((name) => cluster.node("n2").router.shardOf(bytes(name)) === shard);

/** Checks that a backup has exactly these keys, and that every shard takes writes of clients. */
async function assertWorks(cluster: ScriptedCluster, expected: readonly string[]): Promise<void> {
  const operator = new Operator(cluster);
  const pairs = await operator.backup("n2");
  assert.ok(!(pairs instanceof ServiceError), String(pairs));
  assert.deepEqual(pairs.map((pair) => pair.split("=")[0]).toSorted(), expected.toSorted());
  for (const [name = ""] of [namesOn(cluster, one), namesOn(cluster, two)]) {
    assert.notEqual(await operator.put("n2", name, "new"), null);
  }
}

const stops = [
  { step: "closed", count: 1, kept: [], loss: /^all keys of the backup b1, and writes/ },
  { step: "loading", count: 1, kept: [], loss: /^all keys of the backup b1, and writes/ },
  { step: "restore_load", count: 2, kept: halves[0], loss: /restore on n1 stopped after \d+ keys/ },
  { step: "open", count: 1, kept: names, loss: /restore on n1 stopped after \d+ keys/ },
];

for (const { step, count, kept, loss } of stops) {
  const how = kept === names ? "by itself" : "only with consent";
  test(`a shard that goes back before ${step} of a complete restore opens ${how}`, async () => {
    const cluster = await start([one], step, count);
    await restore(cluster, "n4", "r");
    const plan = await lose(cluster);
    if (kept !== names) {
      assert.match(
        String(await new Operator(cluster).apply("n2", plan.id)),
        /with --half-loaded 1$/,
      );
      assert.equal(cluster.node("n2").meta.recovery, null);
    }
    assert.deepEqual(consentTo(plan).halfLoaded, kept === names ? [] : [one]);
    await recover(cluster, plan);
    await assertWorks(cluster, [...namesOn(cluster, one, kept), ...namesOn(cluster, two)]);
    assert.match(lossOf(plan, one), loss);
  });

  test(`a meta shard that goes back before ${step} leaves the later keys alone`, async () => {
    const cluster = await start([metaShard], step, count);
    await restore(cluster, "n4", "r");
    await new Operator(cluster).put("n4", "later", "1");
    const plan = await lose(cluster);
    await recover(cluster, plan);
    await assert.rejects(abandon(cluster, "n2"), /no restore is in progress/);
    await assert.rejects(begin(cluster, "n2", "again"), /the cluster has keys/);
    await assertWorks(cluster, [...names, "later"]);
    assert.match(lossOf(plan, metaShard), /users and roles of the backup b1/);
  });
}

for (const step of ["never", "closed", "restore_load"]) {
  test(`a shard that goes back to ${step} with the meta shard needs consent`, async () => {
    const cluster = await start([metaShard, one], step);
    if (step === "never") {
      freeze(cluster, [metaShard, one]);
    }
    await restore(cluster, "n4", "r");
    const plan = await lose(cluster);
    assert.match(String(await new Operator(cluster).apply("n2", plan.id)), /with --half-loaded 1$/);
    assert.match(lossOf(plan, one), /^(all keys|the rest) of the (backup b1|last restore)/);
  });
}

test("a half-loaded survivor needs consent even if the map no longer wants it", async () => {
  const cluster = await start([one], "restore_load", 2);
  await restore(cluster, "n4", "r");
  const replicas = [{ id: one, voters: [NodeId("n3"), ...doomed], learners: [] }];
  await change(cluster, { type: "setReplicas", replicas });
  const plan = await lose(cluster);
  assert.deepEqual(consentTo(plan).halfLoaded, [one]);
  assert.match(lossOf(plan, one), /restore on n1 stopped after [1-9]\d* keys/);
});

/** A restore that turns access control on. */
const guarded = (run: string): RestoreRequest => ({
  ...requestOf(run, [{ type: "access", isOn: true, epoch: 1 }]),
  administratorHash: new Uint8Array(32),
});

/** Checks that the cluster opens with all keys, and with access control. */
async function assertProtected(cluster: ScriptedCluster): Promise<void> {
  const { meta } = cluster.node("n2");
  await cluster.until(() => !isRestoring(meta.restore), 5000);
  assert.equal(meta.access?.isOn, true);
  const pairs = await new Operator(cluster).backup("n2");
  assert.equal(Array.isArray(pairs) && pairs.length, names.length);
}

for (const step of ["never", "restore_load", "open"]) {
  test(`restored keys stay closed if the meta shard loses their users at ${step}`, async () => {
    const cluster = await start([metaShard], step);
    if (step === "never") {
      // The survivors hear nothing of the restore.
      freeze(cluster, [metaShard]);
    }
    await restoreAll(cluster, "n4", guarded("r"));
    const plan = await lose(cluster);
    const { meta } = cluster.node("n1");
    let wasExposed = false;
    const look = (): void => {
      wasExposed ||= meta.recovery !== null && !isRestoring(meta.restore) && !meta.access?.isOn;
      cluster.process("n1").loop.after(1, look);
    };
    look();
    const result = await new Operator(cluster).apply("n2", plan.id);
    await cluster.pass(3000);
    assert.equal(wasExposed, false);
    assert.match(String("id" in result && result.stillClosed), /Run `flotilla restore` again/);
    await assert.rejects(abandon(cluster, "n2"), /keys stay closed/);
    await restoreAll(cluster, "n2", guarded("again"));
    await assertProtected(cluster);
  });
}

test("a job that adds a shard keeps no forgotten restore open", async () => {
  const cluster = await startAt(5, { shards: 2, replaceAfterMs: 3_600_000 });
  await arrange(cluster, [metaShard]);
  const { meta } = cluster.node("n1");
  const add = { type: "add", count: 1, request: "r" } as const;
  const { id } = await ask(cluster, "n4", (requests, endMs) => requests.reshape(add, endMs));
  const isDue = (job: Reconfiguration) => job.id === id && job.ring?.attempt !== null;
  await cluster.until(() => meta.reconfigurations.some(isDue), moveMs);
  freeze(cluster, [metaShard]);
  await ended(cluster, id);
  await restoreAll(cluster, "n4", guarded("r"));
  const plan = await lose(cluster);
  assert.ok(meta.reconfigurations.filter(isRingChange).some(isActive));
  let wasExposed = false;
  const look = (): void => {
    wasExposed ||= meta.recovery !== null && !isRestoring(meta.restore) && !meta.access?.isOn;
    cluster.process("n1").loop.after(1, look);
  };
  look();
  await recover(cluster, plan);
  await cluster.pass(3000);
  assert.ok(lacksUsers(meta.restore));
  assert.ok(!wasExposed);
  // The shards do not count the keys that return from the new shard.
  await restoreAll(cluster, "n2", guarded("again")).catch((error: unknown) =>
    assert.match(String(error), /is open, .* lost up to/),
  );
  await cluster.until(() => !meta.map?.shards.some(isUnfilled), moveMs);
  await assertProtected(cluster);
});

test("restored keys without their users open when an administrator exists", async () => {
  const cluster = await start([metaShard], "open");
  await restoreAll(cluster, "n4", guarded("r"));
  await recover(cluster, await lose(cluster));
  const { meta } = cluster.node("n2");
  assert.ok(isRestoring(meta.restore));
  const changes = [
    { type: "put_user", name: "root", roles: ["admin"] },
    { type: "create_token", user: "root", hash: new Uint8Array(32), expiresAtMs: null },
  ] as const;
  for (const change of changes) {
    const terms = { id: change.type, by: { kind: "open" }, atMs: 0 } as const;
    await on(cluster, "n2", () => meta.changeAccess({ type: "access", ...terms, change }));
  }
  await assertProtected(cluster);
});

test("a restore is abandoned if all shards go back into it, and can be repeated", async () => {
  const cluster = await start([metaShard, one, two], "restore_load", 2);
  await restore(cluster, "n4", "r");
  const plan = await lose(cluster);
  await recover(cluster, plan);
  assert.deepEqual(await new Operator(cluster).backup("n2"), []);
  assert.match(lossOf(plan, one), /^all of its keys, because .* is abandoned/);
  await restore(cluster, "n2", "again");
  await assertWorks(cluster, names);
});

test("a restore that runs during a recovery cannot go on", async () => {
  const cluster = await start([one], "restore_load", 2);
  await begin(cluster, "n4", "r");
  await load(cluster, "n4", "r", halves[0]);
  await recover(cluster, await lose(cluster));
  await assert.rejects(load(cluster, "n2", "r", halves[1]), /not in progress/);
  await assertWorks(cluster, []);
});

test("a meta shard that forgets a whole attempt leaves no shard closed", async () => {
  const cluster = await start([metaShard], "never");
  freeze(cluster, [metaShard]);
  await begin(cluster, "n4", "r");
  await load(cluster, "n4", "r", halves[0]);
  await recover(cluster, await lose(cluster));
  await restore(cluster, "n2", "again");
  await assertWorks(cluster, names);
});

test("a meta shard that goes back into an abandonment deletes no later key", async () => {
  const cluster = await start([], "never");
  await begin(cluster, "n4", "r");
  await load(cluster, "n4", "r", halves[0]);
  const release = refuse(cluster, "restore_discard");
  await assert.rejects(abandon(cluster, "n4"), /held back/);
  release();
  await arrange(cluster, [metaShard]);
  freeze(cluster, [metaShard]);
  await abandon(cluster, "n4");
  await new Operator(cluster).put("n4", "later", "1");
  await recover(cluster, await lose(cluster));
  await abandon(cluster, "n2");
  await assertWorks(cluster, ["later"]);
});

test("no backup has a half-loaded shard, and the shard opens without the command", async () => {
  const cluster = await start([one], "restore_load", 2);
  await restore(cluster, "n4", "r");
  const plan = await lose(cluster);
  const release = refuse(cluster, "restore_stage");
  const operator = new Operator(cluster);
  assert.match(
    String(await operator.apply("n2", plan.id, [], consentTo(plan))),
    /still keeps some closed/,
  );
  assert.match(String(await operator.backup("n2")), /is not complete/);
  release();
  await cluster.pass(3000);
  await assertWorks(cluster, [...namesOn(cluster, one, halves[0]), ...namesOn(cluster, two)]);
});
