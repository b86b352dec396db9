// The commands of a standby, against simulated nodes and a target in memory.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ApiRequest } from "../../../client/connection/caller.ts";
import { NodeId, ShardId } from "../../../cluster/types.ts";
import type { ClusterOperations } from "../../../server/base/api/operations.ts";
import {
  chainIn,
  segmentManifest,
  writeSignOfLife,
} from "../../../storage/backup/archive/chains.ts";
import { drillRunPrefix } from "../../../storage/backup/archive/promotion-record.ts";
import type { BackupKey } from "../../../storage/backup/files/encryption.ts";
import type { Lineage } from "../../../storage/backup/files/lineage.ts";
import type { Manifest } from "../../../storage/backup/files/manifest.ts";
import { isWhole } from "../../../storage/commands/restore-commands.ts";
import { readBackup } from "../engine/closing.ts";
import { arrange, doomed, freeze, lose, lossOf, on, recover } from "../node/going-back.ts";
import { MemoryTarget } from "../node/memory-target.ts";
import { ask, ended, place } from "../node/moving.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { Origin } from "./origin.ts";
import { beginOf, Scene, segmentOf, type Writes } from "./standby-scene.ts";

const keyOf = (byte: number): BackupKey => ({
  secret: Buffer.alloc(32, byte),
  source: "of a test",
});
const numbered = (count: number, value: string, prefix = "k"): Writes =>
  Object.fromEntries(Array.from({ length: count }, (_, at) => [prefix + at, value]));

const start = { a: "1", b: "1", c: "1", "{g}/1": "1", "shop:a": "1", "shop:b": "1", "shop:c": "1" };
const changes = { a: "2", b: null, d: "1", "{g}/1": null, "shop:a": "2", "shop:b": null };

test("a backup that is newer than the last segment is no gap", async () => {
  const { scene, replicator, origin, cluster } = await Scene.start(start);
  const paths: string[] = [];
  scene.onRequest = ({ path }) => paths.push(path);
  await scene.change(changes);
  await origin.backUp();
  await cluster.pass(2000);
  await origin.store();
  await scene.reaches();
  assert.deepEqual(
    [replicator.notes, paths.filter((it) => /applied=0|contents/.test(it))],
    [[], []],
  );
  await scene.promotes();
});

test("a backup after a promotion reaches its revision, so that no node takes another", async () => {
  // Revisions follow only a clock that has been set.
  const { scene, cluster } = await Scene.start(start, {}, async (it) => {
    it.machine("n1").startOfTimeMs = Date.UTC(2026, 0);
  });
  await scene.promotes();
  const { signal } = new AbortController();
  const [begin] = await on(cluster, "n1", (node) => readBackup(node, signal));
  const promoted = cluster.node("n1").restorer.mark?.revision ?? Infinity;
  assert.ok(begin?.type === "begin" && begin.revision >= promoted);
  assert.equal(begin.restoredRevision, promoted);
});

test("after a gap, a standby stays closed, and applies only the difference", async () => {
  const { scene, replicator, cluster } = await Scene.start({ ...start, ...numbered(2500, "1") });
  let bytes = 0;
  const phases = new Set<unknown>();
  scene.onRequest = ({ path, body }) => {
    bytes += path.includes("/records") ? (body as Uint8Array).length : 0;
    phases.add(cluster.node("n1").restorer.mark?.phase);
  };
  await scene.gap(changes);
  await scene.reaches();
  assert.deepEqual([...phases], ["loading"], "the standby was open");
  assert.ok(bytes < 500, `${bytes} bytes`);
  assert.match(replicator.notes.join(), /1 key added, 2 replaced, 3 deleted and 2502 untouched/);
  await scene.promotes();
});

test("a standby without room for a change keeps its whole state, and says so", async (context) => {
  const { scene, replicator, cluster } = await Scene.start(start);
  const { measure } = cluster.loads;
  const disk = { sizeBytes: 2 ** 30, freeBytes: 0 };
  context.mock.method(cluster.loads, "measure", (id: never) => ({ ...measure(id), disk }));
  for (const change of [() => scene.write({ a: "2" }), () => scene.gap(changes)]) {
    await cluster.pass(2000);
    await change();
    await cluster.pass(1000);
    assert.match(
      replicator.notes.at(-1) ?? "",
      /disk space.*\n.*whole state of 1970-01-01T00:00:01/,
    );
    assert.match(await scene.refusal(), /disk space.*\n.*whole state of 1970-01-01T00:00:01/);
  }
  await scene.promotes(1, { withoutTarget: true });
});

test("values that compress well count with their full size in the room of a change", async () => {
  const { scene } = await Scene.start(start);
  const sizes: number[] = [];
  scene.onRequest = ({ path }) => sizes.push(Number(/disk_bytes=(\d+)/.exec(path)?.[1] ?? 0));
  for (const change of [
    () => scene.write(numbered(20, "a".repeat(5000))),
    () => scene.gap(numbered(20, "b".repeat(5000))),
  ]) {
    await change();
    await scene.reaches();
    assert.ok(Math.max(...sizes.splice(0)) >= 100_000);
  }
});

test("a late copy of any request changes nothing", async () => {
  const { scene, cluster } = await Scene.start({ z: "1" });
  const requests: ApiRequest[] = [];
  const repeat = () => Promise.allSettled(requests.map((request) => scene.send(request)));
  // All copies arrive before each step, and again when the standby is idle and when it is open.
  scene.onRequest = async (request) => {
    await (/applying=/.test(request.path) && /follow-/.test(request.path) && repeat());
    requests.push(...(/\/(records|namespace)|applying=/.test(request.path) ? [request] : []));
    requests.splice(0, requests.length - 25);
  };
  const gone = { "shop:a": null, "shop:c": null };
  for (const writes of [start, changes, gone, { "shop:a": "3" }]) {
    await scene.write(writes);
    await scene.reaches();
  }
  scene.onRequest = () => {};
  await scene.ended(repeat());
  await scene.promotes();
  await scene.ended(repeat());
  await cluster.pass(100);
  await scene.has(5);
});

test("shards refuse a deletion that a node has accepted before the next step", async (context) => {
  const { scene, cluster } = await Scene.start(start);
  const { router } = cluster.node("n1");
  const deletions: ApiRequest[] = [];
  scene.onRequest = (request) =>
    /\/records|step=load/.test(request.path) && deletions.push(request);
  const marks = [cluster.node("n1").restorer.mark];
  context.mock.method(
    router,
    "executeShard",
    function (this: unknown, ...words: Parameters<typeof router.executeShard>) {
      marks.push(...(words[1].type === "restore_drop" ? [cluster.node("n1").restorer.mark] : []));
      return Object.getPrototypeOf(router).executeShard.apply(this, words);
    },
  );
  await scene.write({ a: "2", "shop:a": "2" });
  await scene.reaches();
  // The node still has the mark of that time.
  const stale = context.mock.getter(cluster.node("n1").meta, "restore", () => marks[1] ?? null);
  for (const request of deletions.slice(0, 2)) {
    assert.match(
      String(await scene.ended(scene.send(request))),
      /not in progress|not being loaded/,
    );
  }
  stale.mock.restore();
  await scene.promotes();
});

test("a promotion applies the intact segments before a damaged one", async () => {
  for (const damage of ["without data", "changed"] as const) {
    const { scene, replicator, origin } = await Scene.start(start);
    replicator.kill();
    for (const writes of [changes, { e: "1" }, { f: "1" }]) {
      await scene.write(writes);
    }
    origin.damage(4, damage);
    assert.match(await scene.refusal(), /000000004[^]*--allow-older/);
    await scene.promotes(3, { allowsOlder: true });
  }
});

test("a promotion passes over a damaged segment after a gap", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  replicator.kill();
  await scene.gap(changes);
  await scene.write({ e: "1" });
  await scene.write({ f: "1" });
  origin.damage(4, "changed");
  assert.match(await scene.refusal(), /--allow-older/);
  await scene.promotes(3, { allowsOlder: true });
});

test("a promotion reaches a backup after a gap, unless an older state is allowed", async () => {
  for (const allowsOlder of [false, true]) {
    const { scene, replicator, origin } = await Scene.start(start);
    replicator.kill();
    await scene.change(changes);
    await origin.backUp();
    await scene.promotes(allowsOlder ? 1 : 2, { allowsOlder });
  }
});

test("the new key alone continues a standby, and the old one promotes nothing", async () => {
  const { scene, replicator } = await Scene.start(start, { key: keyOf(1) });
  await scene.gap(changes, keyOf(2));
  await scene.cluster.until(() => replicator.failure !== undefined, 5000);
  assert.match(replicator.failure ?? "", /key.*whole state/s);
  assert.match(await scene.refusal({}, scene.command(keyOf(1))), /key/);
  scene.follow();
  await scene.reaches();
  await scene.promotes();
});

test("a follower with a wrong key or target displaces no other, and a displaced one waits", async () => {
  const { scene, replicator, cluster } = await Scene.start(start, { key: keyOf(1) });
  assert.match(String(await scene.ended(scene.command(keyOf(2)).follow())), /key/);
  assert.match(
    String(await scene.ended(scene.command(null, new MemoryTarget()).follow())),
    /nothing of/,
  );
  await cluster.pass(500);
  assert.equal(replicator.failure, undefined);
  const second = scene.follow();
  const holder = () => cluster.node("n1").restorer.mark?.run.split(".")[0];
  await cluster.pass(1000);
  const taker = holder();
  await cluster.pass(3000);
  await scene.write(changes);
  await scene.reaches();
  assert.deepEqual([replicator.failure, second.failure, holder()], [undefined, undefined, taker]);
  assert.match(replicator.notes.join(), /another replicator/);
  assert.doesNotMatch(second.notes.join(), /another replicator/);
  second.kill();
  await scene.write({ e: "1" });
  await scene.reaches();
  await scene.promotes();
});

test("a promotion that is refused or killed leaves the follower running", async () => {
  const { scene, replicator, cluster } = await Scene.start(start);
  const tokens = [{ id: 1, hash: Buffer.alloc(32), createdAtMs: 0, expiresAtMs: null }];
  const user = { type: "user", user: { name: "ann", roles: ["admin"], tokens } } as const;
  scene.users = [{ type: "access", isOn: true, epoch: 5 }, user];
  // Only the last request finds that the newest state has access control.
  await scene.write(changes);
  assert.match(await scene.refusal({ keepsTokens: false }), /--keep-tokens/);
  assert.match(
    await scene.refusal({}, scene.command(null, new MemoryTarget())),
    /--without-target/,
  );
  await scene.write({ e: "1" });
  await scene.reaches();
  const killed = scene.command();
  scene.onRequest = ({ path }) => {
    if (!/finish.*promote-/.test(path)) {
      return false;
    }
    killed.kill();
    return new Promise(() => {});
  };
  await scene.ended(Promise.race([killed.promote(), killed.killed]));
  scene.onRequest = () => {};
  await scene.write({ f: "1" });
  await scene.reaches();
  assert.equal(replicator.failure, undefined);
  await scene.promotes(4, { withoutTarget: true }, scene.command(null, new MemoryTarget()));
  await cluster.pass(1000);
  assert.match(replicator.failure ?? "", /no standby any more/);
});

for (const beginsAsDrill of [true, false]) {
  const name = beginsAsDrill
    ? "only a drill completes a drill, and stores no record"
    : "a drill does not complete a promotion, which has stored its record";
  test(name, async () => {
    const { scene, cluster, origin } = await Scene.start(start);
    const drill = { role: drillRunPrefix };
    const hasRecord = async () => {
      const listing = await origin.target.list(new AbortController().signal);
      return listing?.files.some((file) => file.startsWith("promotion-"));
    };
    const { restorer } = cluster.node("n1");
    const first = scene.command();
    void first.promote(beginsAsDrill ? drill : {});
    await cluster.until(() => restorer.mark?.phase === "opening", 9000);
    first.kill();
    cluster.machine("n1").end("killed");
    await cluster.machine("n1").start();
    await cluster.pass(5000);
    assert.equal(await hasRecord(), !beginsAsDrill);
    assert.match(await scene.refusal(beginsAsDrill ? {} : drill), /another kind of promotion/);
    await scene.promotes(origin.last, beginsAsDrill ? drill : {});
    assert.equal(await hasRecord(), !beginsAsDrill);
  });
}

test("a drill is refused after a promotion that was ended right after its record", async () => {
  const { scene, cluster, origin } = await Scene.start(start);
  const first = scene.command();
  const replace = origin.target.replace.bind(origin.target);
  let isStored = false;
  origin.target.replace = async (file, ...rest) => {
    await replace(file, ...rest);
    if (file.startsWith("promotion-")) {
      isStored = true;
      first.kill();
    }
  };
  void first.promote({});
  await cluster.until(() => isStored, 9000);
  await cluster.pass(30_000);
  assert.match(await scene.refusal({ role: drillRunPrefix }), /has stored its record/);
});

test("a standby keeps login rules and limits, and forgets those that were removed", async () => {
  const { scene, cluster } = await Scene.start(start);
  const logins = [{ id: 7, issuer: "corp", claims: [{ name: "sub", value: "ann" }] }];
  const limit = { operations: 5, bytes: null };
  const usersWith = (epoch: number, ...terms: readonly object[]): typeof scene.users => [
    { type: "access", isOn: false, epoch },
    ...terms.map(
      (it, at) =>
        ({ type: "user", user: { name: `u${at}`, roles: [], tokens: [], ...it } }) as const,
    ),
  ];
  for (const users of [usersWith(1, { logins, limit }, { limit }), usersWith(2, { logins }, {})]) {
    scene.users = users;
    await scene.write({ a: "2" });
    await scene.reaches();
  }
  await scene.promotes(3, { withoutTarget: true }, scene.command(null, new MemoryTarget()));
  const { users, epoch } = cluster.node("n1").access.state;
  assert.deepEqual(
    [...users.values()].map((it) => [it.logins, it.limit]),
    [
      [logins, undefined],
      [undefined, undefined],
    ],
  );
  assert.ok(epoch >= 7, "new rules get new ids");
});

test("after a crash at any request, a standby is whole or says why not, and goes on", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  replicator.kill();
  const refusals = new Set<string>();
  let isOver = false;
  for (let count = 1; !isOver; count++) {
    const writes = {
      a: `${count}`,
      "shop:a": `${count}`,
      [`k${count}`]: "1",
      [`k${count - 1}`]: null,
    };
    for (const change of [
      () => scene.write(writes),
      () => scene.gap({ ...writes, c: `${count}` }),
    ]) {
      await change();
      const doomed = scene.follow();
      const state = 1000 * origin.last;
      let left = count;
      scene.onRequest = () => --left === 0 && doomed.kill();
      await scene.ended(doomed.killed);
      await scene.cluster.pass(50);
      isOver = scene.place?.pointMs === state;
      if (scene.place !== null && !isWhole(scene.place) && refusals.size < 2 && count % 4 === 0) {
        refusals.add(
          (await scene.refusal({ withoutTarget: true })).replace(/^.*not whole: |\d/gs, ""),
        );
      }
      const next = scene.follow();
      await scene.reaches();
      next.kill();
    }
  }
  assert.match([...refusals].join(), /part of the segments.*part of the state/);
  await scene.promotes();
});

test("a standby that has a part of a lost segment goes back only when that is allowed", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  await scene.write({ e: "1" });
  await scene.reaches();
  scene.onRequest = ({ path }) => path.includes("step=load") && replicator.kill();
  await scene.write(changes);
  await scene.ended(replicator.killed);
  origin.damage(3, "lost");
  origin.damage(2, "lost");
  assert.match(await scene.refusal(), /--allow-older.*not whole/s);
  await scene.promotes(1, { allowsOlder: true });
});

test("a follower continues a standby whose keys were being deleted", async (context) => {
  const { scene, replicator, cluster } = await Scene.start({ ...start, ...numbered(50, "1") });
  replicator.kill();
  const { restorer, reconfigurations } = cluster.node("n1");
  const crash = context.mock.method(reconfigurations.namespaces, "delete", () =>
    Promise.reject(new Error("crash")),
  );
  await assert.rejects(
    on(cluster, "n1", (_, call) => restorer.abandon(call)),
    /crash/,
  );
  crash.mock.restore();
  assert.equal(restorer.mark?.phase, "discarding");
  assert.match(await scene.refusal({ withoutTarget: true }), /not whole/);
  await scene.promotes();
});

test("a request without a run abandons a standby", async () => {
  const { scene, replicator } = await Scene.start(start);
  replicator.kill();
  const answer = await scene.ended(
    scene.send({ method: "POST", path: "/v1/restores/abandon", kind: "repeatable" }),
  );
  assert.deepEqual([answer, scene.place], [{ complete: true }, null]);
});

test("the follower reports keys that lose their TTL group", async () => {
  const { scene, replicator } = await Scene.start(start);
  await scene.write(numbered(20, "1", "group/"));
  await scene.reaches();
  assert.match(replicator.notes.join(), /keys cannot join their TTL group/);
});

test("a recovery leaves a standby closed, and its follower loads what it has lost", async () => {
  const { scene, replicator, cluster } = await Scene.start(numbered(20, "1"), { nodes: 5 });
  await arrange(cluster, [ShardId(1)]);
  freeze(cluster, [ShardId(1)]);
  await scene.write(numbered(20, "2"));
  await scene.reaches();
  replicator.kill();
  await recover(cluster, await lose(cluster));
  assert.equal(scene.place?.applied, 0);
  assert.match(await scene.promotes(), /0 keys added, [1-9]\d* replaced/);
});

/** Stops n3, which has the only replica of shard 1 that will survive. */
async function holdBack(cluster: ScriptedCluster): Promise<void> {
  for (const id of [0, 1, 2]) {
    await place(
      cluster,
      ShardId(id),
      (id === 1 ? ["n3", ...doomed] : ["n1", "n2", "n3"]).map(NodeId),
    );
  }
  await cluster.pass(200);
  cluster.machine("n3").end("killed");
  await cluster.pass(2000);
}

async function reshape(
  cluster: ScriptedCluster,
  change: Parameters<ClusterOperations["reshape"]>[0],
) {
  await ended(cluster, (await ask(cluster, "n1", (it, endMs) => it.reshape(change, endMs))).id);
}

async function staysClosed(scene: Scene): Promise<void> {
  const { cluster } = scene;
  doomed.forEach((name) => cluster.machine(name).end("power"));
  await cluster.machine("n3").start();
  await recover(cluster, await lose(cluster));
  assert.equal(scene.place?.applied, 0);
  assert.match(await scene.promotes(), /difference was applied/);
}

test("a standby stays closed if a shard goes back to before another was added", async () => {
  const { scene, replicator } = await Scene.start(numbered(40, "1"), { nodes: 5 }, async (it) => {
    await holdBack(it);
    await reshape(it, { type: "add", count: 1, request: "r" });
  });
  replicator.kill();
  await staysClosed(scene);
});

test("a standby stays closed if a shard goes back into a restore before a removal", async () => {
  const { scene, replicator, cluster } = await Scene.start(numbered(40, "1"), { nodes: 5 });
  replicator.kill();
  await holdBack(cluster);
  await on(cluster, "n1", ({ restorer }, call) => restorer.abandon(call));
  await reshape(cluster, { type: "remove", shard: ShardId(2) });
  await scene.write(numbered(30, "2"));
  const second = scene.follow();
  await scene.reaches();
  second.kill();
  await staysClosed(scene);
});

test("the plan of a standby's recovery says that its keys are loaded again", async () => {
  const { replicator, cluster } = await Scene.start(numbered(20, "1"), { nodes: 5 });
  replicator.kill();
  await arrange(cluster, [ShardId(1)]);
  assert.match(lossOf(await lose(cluster), ShardId(1)), /^keys of the standby.*loads again$/);
});

test("after a promotion, the plan of a recovery names only the later writes", async () => {
  const { scene, cluster } = await Scene.start(numbered(20, "1"), { nodes: 5 });
  await cluster.pass(1000);
  await scene.promotes();
  await arrange(cluster, [ShardId(1)]);
  assert.doesNotMatch(lossOf(await lose(cluster), ShardId(1)), /all keys|standby/);
});

const chain = "changes-5bac58ad5c76-1";

/** Returns a source with a backup and empty segments of these revisions. */
async function originOf(
  clusterId: string,
  [base = 1, ...revisions]: readonly number[],
  target?: MemoryTarget,
) {
  const access = { type: "access", isOn: false, epoch: 0 } as const;
  const origin = new Origin([beginOf(base, clusterId), access], target);
  await origin.backUp("other");
  for (const [at, revision] of revisions.entries()) {
    const segment = segmentOf(revisions[at - 1] ?? base, revision);
    await origin.change([beginOf(revision, clusterId), access, segment]);
    await origin.store();
  }
  return origin;
}

test("a standby whose chain is gone does not go back to an older backup", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  replicator.kill();
  origin.target.lose(chain);
  await scene.promotes(1, { allowsOlder: true });
});

test("a follower does not take a standby back from a backup to the segments", async () => {
  const { scene, replicator, origin, cluster } = await Scene.start(start);
  await scene.change(changes);
  await origin.backUp();
  scene.onRequest = ({ path }) => /finish.*promote-/.test(path) && assert.fail("no answer");
  assert.match(await scene.refusal(), /no answer/);
  scene.onRequest = () => {};
  await cluster.pass(4000);
  assert.deepEqual([scene.place?.pointMs, replicator.failure], [2000, undefined]);
  await scene.promotes(2);
});

test("a standby joins no segments of another past, unless --discard names its state", async () => {
  const { scene, replicator, cluster } = await Scene.start(start);
  replicator.kill();
  for (const revisions of [
    [1, 5],
    [1, 5, 6],
  ]) {
    const { target } = await originOf("5bac58ad5c76", revisions);
    for (const options of [{}, { cluster: "5bac" }, { discard: `${chain}/2` }]) {
      assert.match(await scene.refusal(options, scene.command(null, target)), /another past/);
    }
    const stray = scene.command(null, target.below("copy"));
    await originOf("5bac58ad5c76", revisions, target.below("copy"));
    assert.match(String(await scene.ended(stray.follow())), /another past/);
  }
  assert.equal(scene.place?.hasDiverged, undefined, "the standby's own target is not in doubt");
  const { target } = await originOf("5bac58ad5c76", [1, 5, 6]);
  await scene.ended(scene.command(null, target).promote({ discard: `${chain}/1` }));
  await cluster.pass(100);
  await scene.has(0);
});

test("the follower and the promotion change to the history that --cluster names", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  replicator.kill();
  await originOf("0123456789ab", [7, 8, 9], origin.target);
  const second = scene.command();
  void second.follow("0123");
  await scene.reaches(2);
  second.kill();
  assert.equal(scene.place?.chain, "changes-0123456789ab-1");
  await scene.promotes(1, { cluster: "5bac" });
});

test("a promotion refuses a backup that need not descend from the segments", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  replicator.kill();
  for (let count = 0; count < 15; count++) {
    await scene.change({});
  }
  await scene.gap(changes);
  await originOf("5bac58ad5c76", [2000], origin.target);
  assert.match(await scene.refusal(), /another branch.*other/s);
});

const lineage: Lineage = {
  ...{ stamp: "s", branch: 1, fork: null, after: [], interval_ms: 10_000, since_ms: 0 },
  ...{ changes: 1, bases: [], spans: [], lost: [] },
};

/** Returns a target with segments of these stamps. Their revisions are those of a scene. */
async function pastOf(...stamps: readonly string[]): Promise<MemoryTarget> {
  const access = { type: "access", isOn: false, epoch: 0 } as const;
  const origin = new Origin([beginOf(1), access]);
  await origin.backUp();
  const bases = [{ folder: "base-0", id: "base-0", segment: 1, at_ms: 0 }];
  for (const [at, stamp] of stamps.entries()) {
    origin.lineage = { ...lineage, stamp, bases };
    await origin.change([beginOf(at + 2), access, segmentOf(at + 1, at + 2)]);
    await origin.store();
  }
  return origin.target;
}

test("a standby tells another past by its stamp, and reports that until it is gone", async () => {
  const { scene, replicator: first, origin, cluster } = await Scene.start(start);
  origin.lineage = lineage;
  await scene.write(changes);
  await scene.reaches();
  first.kill();
  const target = await pastOf("a", "b", "c");
  const replicator = scene.command(null, target);
  void replicator.follow("5bac");
  await cluster.pass(1000);
  assert.deepEqual([scene.place?.applying, scene.place?.hasDiverged], [2, true]);
  assert.match(replicator.notes.join(), /another past.*--discard \S+-1\/2.*whole state/s);
  replicator.kill();
  assert.match(await scene.refusal({}, scene.command(null, target)), /another past/);
  scene.follow();
  await cluster.until(() => scene.place?.hasDiverged === undefined, 1000);
  await scene.promotes();
});

test("a standby completes no segment with that of another past", async () => {
  const { scene, replicator, origin } = await Scene.start(start);
  origin.lineage = lineage;
  scene.onRequest = ({ path }) => path.includes("step=load") && replicator.kill();
  await scene.write(changes);
  await scene.ended(replicator.killed);
  const target = await pastOf("a", "b");
  assert.match(await scene.refusal({}, scene.command(null, target)), /another past.*not whole/s);
  const discard = `${chain}/1`;
  await scene.ended(scene.command(null, target).promote({ discard }));
  await scene.has(0);
});

test("a follower warns once of a history for which a promotion would refuse", async () => {
  const { scene, replicator: first, origin, cluster } = await Scene.start(start);
  first.kill();
  await originOf("0123456789ab", [7, 8, 9], origin.target);
  const replicator = scene.follow();
  await cluster.pass(500);
  assert.equal(replicator.notes.join(), "");
  const rival = new Origin([beginOf(1), ...scene.users], origin.target);
  rival.gap();
  rival.lineage = { ...lineage, branch: 2 };
  await rival.change([beginOf(2), ...scene.users, segmentOf(1, 2)]);
  await rival.store();
  await cluster.pass(70_000);
  assert.equal(replicator.notes.length, 1);
  assert.match(replicator.notes.join(), /Warning.*several histories.*--cluster 5bac58ad5c76-2/s);
  assert.match(await scene.refusal(), /several histories/);
  await scene.write(changes);
  await scene.reaches();
});

test("an idle follower seldom lists its target, and still finds a segment at once", async () => {
  const { scene, replicator, origin, cluster } = await Scene.start(start);
  replicator.kill();
  let lists = 0;
  const counted = origin.target.behind(async (kind, effect) => {
    lists += Number(kind === "list");
    return effect();
  });
  void scene.command(null, counted).follow();
  await cluster.pass(7000);
  lists = 0;
  // The commands of a scene wait a tenth of the time, so these are a hundred looks.
  await cluster.pass(10_000);
  assert.ok(lists <= 8, `${lists} lists`);
  origin.lineage = lineage;
  await scene.write(changes);
  await cluster.pass(400);
  assert.equal(scene.place?.pointMs, 2000);
  const own = chainIn(origin.target, chain) ?? assert.fail();
  const manifest = (await segmentManifest(own, 2)) as Manifest;
  lists = 0;
  for (let untilMs = 2001; untilMs <= 2010; untilMs++) {
    const spans = [{ first: 2, last: 2, from_ms: 2000, until_ms: untilMs, kind: "pause" } as const];
    const terms = { key: null, signal: new AbortController().signal };
    await writeSignOfLife(own, { ...manifest, lineage: { ...lineage, spans } }, terms);
    await cluster.pass(250);
    assert.equal(scene.place?.pointMs, untilMs);
    await cluster.pass(750);
  }
  assert.equal(lists, 0, "a source that renews its sign of life has no gap");
  origin.lineage = null;
  await scene.gap({ e: "1" });
  await scene.reaches();
});

test("a promotion surveys a target with one history once", async (context) => {
  const { scene, replicator, origin } = await Scene.start(start);
  replicator.kill();
  await scene.write(changes);
  const below = context.mock.method(origin.target, "below");
  await scene.promotes();
  assert.equal(below.mock.calls.filter((call) => call.arguments[0] === "base-0").length, 1);
});
