// A source of whole nodes finds the record that `promote` has left in its target.
import assert from "node:assert/strict";
import { test } from "node:test";
import type { ApiRequest } from "../../../client/connection/caller.ts";
import { metaShard, ShardId } from "../../../cluster/types.ts";
import { type ClosureRequest, placeOf } from "../../../server/base/api/restores.ts";
import { queryNamespaceReplica } from "../../../server/routing/replica-reads.ts";
import { BackupError } from "../../../storage/backup/targets/backup-error.ts";
import {
  failover,
  promotionFile,
  readPromotion,
  writePromotion,
} from "../../../storage/backup/archive/promotion-record.ts";
import type { Target } from "../../../storage/backup/targets/target.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { isWhole } from "../../../storage/commands/restore-commands.ts";
import { make } from "../../support/shard-harness.ts";
import { MemoryTarget } from "../node/memory-target.ts";
import { continuous, startAt, stored, takeBase } from "../node/continuous.ts";
import { on } from "../node/going-back.ts";
import type { ScriptedCluster } from "../node/scripted-cluster.ts";
import { bytes, write } from "../node/transaction-operations.ts";
import { intervalMs } from "./model-cluster.ts";
import { Site } from "./site.ts";
import { StandbyCommand } from "./standby-command.ts";
import { sendTo } from "./standby-scene.ts";

const settings = { ...continuous, shards: 1, replaceAfterMs: 3_600_000 };
let commands = 0;

/** Resolves to "ok", or to the code of the refusal. */
function put(cluster: ScriptedCluster, key: string, node = "n1"): Promise<string> {
  return on(cluster, node, ({ keyspace }, context) =>
    keyspace.checks.execute(write("put", key) as Command, context, null),
  ).then(
    () => "ok",
    ({ code }) => code,
  );
}

function commandFor(
  standby: ScriptedCluster,
  target: Target,
  send = (request: ApiRequest) => sendTo(standby, request),
  isAfterPromotion = false,
) {
  const world = { time: standby.time, target, keys: [], send, isAfterPromotion };
  return new StandbyCommand(world, String(++commands));
}

async function follow(standby: ScriptedCluster, command: StandbyCommand): Promise<void> {
  command.follow().catch(assert.ifError);
  const place = () => placeOf(standby.node("n1").restorer.mark);
  await standby.until(() => isWhole(place() ?? { applied: 0, applying: 0 }), 20_000);
  command.kill();
}

async function startPair(nodes = 1, prepare = async (_standby: ScriptedCluster) => {}) {
  const source = await startAt(nodes, () => settings);
  await put(source, "k");
  await takeBase(source);
  // Its id follows from its settings.
  const standby = await startAt(1, () => ({ ...settings, shards: 2 }));
  await prepare(standby);
  await follow(standby, commandFor(standby, source.target));
  const promote = async (command = commandFor(standby, source.target), withoutTarget = false) => {
    await on(standby, "n1", () => command.promote({ withoutTarget }));
    return command.notes.join("\n");
  };
  return { source, standby, promote, standbyId: standby.node("n1").meta.map?.clusterId };
}

const keyless = { key: null, signal: new AbortController().signal };

function factsOf(sourceId: string, closing = failover, id = "run") {
  const place = {
    chain: `changes-${sourceId.slice(0, 12)}-1`,
    applied: 1,
    revision: 0,
    pointMs: 0,
  };
  return { id, successor_id: "b", closing, ...place };
}

function deny(): never {
  throw new BackupError("target", "access is denied", { $metadata: { httpStatusCode: 403 } });
}

const stop = (cluster: ScriptedCluster) => cluster.machines.forEach((it) => it.end("killed"));
const start = (cluster: ScriptedCluster) => Promise.all(cluster.machines.map((it) => it.start()));
const findingOf = (cluster: ScriptedCluster) =>
  cluster.node("n1").archiver.status()?.promotedStandbyId;
const change = (cluster: ScriptedCluster, request: ClosureRequest) =>
  on(cluster, "n1", ({ restorer }, context) => restorer.changeClosure(request, context));
const overrule = (cluster: ScriptedCluster) =>
  change(cluster, { action: "overrule", standbyId: "", number: 0 });

/** Keeps sending writes to n1 while `fault` ends. Resolves to the number of acknowledged ones. */
async function writesAround(cluster: ScriptedCluster, endFault: () => unknown): Promise<number> {
  const { loop, node } = cluster.process("n1");
  let count = 0;
  const send = () =>
    node.keyspace.checks.execute(write("put", "a") as Command, cluster.context("n1"), null).then(
      () => (count += 1),
      () => {},
    );
  for (let round = 0; round < 20; round++) {
    loop.enter("io", () => void send());
    await (round === 0 && endFault());
    await cluster.pass(5);
  }
  await cluster.until(node.meta.isClosed, 5000);
  return count;
}

test("running clients write nothing to a source that comes back piece by piece, or from a pause", async () => {
  const staggered = await startPair(3);
  stop(staggered.source);
  await staggered.promote();
  await staggered.source.machine("n1").start();
  await staggered.source.pass(4000);
  const second = staggered.source.machine("n2");
  assert.equal(await writesAround(staggered.source, () => second.start()), 0);
  const { source, promote } = await startPair();
  source.machine("n1").pause();
  await source.pass(10_000);
  await promote();
  assert.equal(await writesAround(source, () => source.machine("n1").resume("io")), 0);
});

test("a shard that has missed the closing takes no write, and is exported after a recovery", async () => {
  const { source, promote } = await startPair();
  stop(source);
  await promote();
  await start(source);
  const { router, meta } = source.node("n1");
  const send = router.executeShard.bind(router);
  // The gates that the node sends by itself fail, as they do while a shard lacks its majority.
  router.executeShard = (shard, command, context, ...rest) =>
    command.type === "write_gate" && context.allowsClosed === true
      ? Promise.reject(new Error("no majority"))
      : send(shard, command, context, ...rest);
  assert.equal(await put(source, "a"), "writes_closed");
  Object.defineProperty(meta, "recovery", { value: { term: 9, shards: [] } });
  const query = { type: "get", key: bytes("k") } as const;
  const { value } = await on(source, "n1", ({ keyspace: { checks } }, context) =>
    checks.query([query.key], query, { type: "linearizable" }, { ...context, allowsClosed: true }),
  );
  assert.notEqual(value.record, null);
});

test("a replaced source ends its job, closes what opens late, and becomes a standby", async () => {
  const { source, standby, promote, standbyId = "" } = await startPair(3);
  const meta = () => source.node("n1").meta;
  const namespace = () => meta().map?.shards.find((it) => it.namespace);
  await on(source, "n1", async ({ reconfigurations }, { deadlineMs }) => {
    reconfigurations.namespaces.put("shop", {}).catch(() => {});
    await reconfigurations.requests.reshape({ type: "add", count: 1, request: "r" }, deadlineMs);
  });
  assert.equal(namespace()?.namespace?.isOpen, false);
  stop(source);
  await promote();
  await start(source);
  await source.until(() => meta().reconfigurations.at(-1)?.state === "done", 30_000);
  await source.pass(2000);
  const gate = await on(source, "n1", (node) =>
    queryNamespaceReplica(node, node.env.nodeId, namespace()?.id ?? metaShard, { type: "gate" }),
  );
  assert.ok(gate?.type === "gate" && gate.isClosed);
  // The command of release 0.5.0 sends this.
  const completion = { action: "complete", standbyId, number: gate.number } as const;
  await assert.rejects(change(source, completion), /may lack its last writes/);
  await takeBase(standby);
  await follow(source, commandFor(source, standby.target, undefined, true));
});

test("an overrule right after the start covers the record that the source has yet to read", async () => {
  const { source, promote } = await startPair();
  stop(source);
  await promote();
  const read = source.target.read.bind(source.target);
  source.target.read = async function* (file, ...rest) {
    await (file.startsWith("promotion-") && source.time.pause(500));
    yield* read(file, ...rest);
  };
  await start(source);
  await source.pass(300);
  await overrule(source);
  await source.pass(1000);
  assert.equal(await put(source, "a"), "ok");
});

test("a former source keeps its keys while the target has only the empty past of its successor", async () => {
  const smokeTest = async (cluster: ScriptedCluster) => {
    await takeBase(cluster);
    stop(cluster);
    await start(cluster);
    await put(cluster, "test");
    await on(cluster, "n1", ({ keyspace }, context) =>
      keyspace.checks.execute(write("delete", "test") as Command, context, null),
    );
    await stored(cluster);
  };
  const { source, standby, promote } = await startPair(1, smokeTest);
  stop(source);
  await promote();
  await start(source);
  assert.equal(await put(source, "a"), "writes_closed");
  const command = commandFor(source, standby.target, undefined, true);
  command.follow().catch(assert.ifError);
  await source.pass(1000);
  assert.equal(placeOf(source.node("n1").restorer.mark), null);
  assert.match(command.notes.join(), /from before its promotion/);
});

test("the record of a switchover precedes the opening, so that no late one replaces it", async () => {
  const { source, standby } = await startPair();
  const id = source.node("n1").meta.map?.clusterId ?? "";
  const options = { key: null, signal: new AbortController().signal };
  const seen: unknown[] = [];
  const command = commandFor(standby, source.target, async (request) => {
    if (/finish.*run=promote/.test(request.path)) {
      seen.push((await readPromotion(source.target, id, options))?.closing);
    }
    return sendTo(standby, request);
  });
  await on(standby, "n1", () => command.promote({ closing: 3 }));
  assert.deepEqual(seen, [3]);
});

test("a source that has lost its majority closes before its first write, until it is overruled", async () => {
  const { source, promote, standbyId } = await startPair(3);
  const lost = [source.machine("n2"), source.machine("n3")];
  lost.forEach((it) => it.end("killed"));
  await source.pass(1000);
  assert.equal(await promote(), "");
  await Promise.all(lost.map((it) => it.start()));
  await source.until(() => !source.node("n1").majorities.isLost(metaShard), 5000);
  assert.equal(await put(source, "a", "n2"), "writes_closed");
  assert.equal(source.node("n2").meta.closure?.standbyId, standbyId);
  await overrule(source);
  stop(source);
  await start(source);
  assert.equal(await put(source, "a"), "ok");
  await stored(source);
  assert.deepEqual([await put(source, "a"), findingOf(source)], ["ok", null]);
});

test("a running source closes, unless an earlier release has taken the promotion for a drill", async () => {
  const { source, promote } = await startPair(3);
  await promote();
  await source.until(() => source.node("n1").meta.isClosed(), 30_000);

  const site = new Site();
  const cluster = site.found().start();
  await site.run(3 * intervalMs);
  cluster.stop();
  await writePromotion(site.target, factsOf(cluster.disk.id, 0), keyless);
  const known = [{ id: "run", successorId: "b", revision: 0, verdict: "reported", closing: 0 }];
  cluster.disk.ledger = { ...cluster.disk.ledger, promotions: { known, absences: [] } };
  cluster.start();
  await site.run(3 * intervalMs);
  assert.deepEqual([cluster.takesWrites, cluster.status?.promotedStandbyId], [true, "b"]);
});

test("a closed source gives up its last writes only with --after-promotion, and can take over again", async () => {
  const { source, standby, promote } = await startPair();
  await put(source, "last");
  stop(source);
  await promote();
  await start(source);
  assert.equal(await put(source, "a"), "writes_closed");
  await takeBase(standby);
  const refused = on(source, "n1", () => commandFor(source, standby.target).follow());
  await assert.rejects(refused, /flotilla export.*--after-promotion/);
  await follow(source, commandFor(source, standby.target, undefined, true));
  await on(source, "n1", () => commandFor(source, standby.target).promote());
  stop(source);
  await start(source);
  assert.deepEqual([await put(source, "a"), findingOf(source)], ["ok", null]);
});

test("the record precedes the opening, and a refused promotion takes it back", async () => {
  const { source, standby, promote } = await startPair();
  const hasRecord = () => source.target.paths().some((path) => path.startsWith("promotion-"));
  const seen: boolean[] = [];
  const refusing = commandFor(standby, source.target, (request) => {
    const isLast = /finish.*run=promote/.test(request.path);
    seen.push(...(isLast ? [hasRecord()] : []));
    return isLast ? Promise.reject(new Error("refused")) : sendTo(standby, request);
  });
  await assert.rejects(promote(refusing), /refused/);
  assert.deepEqual([...seen, hasRecord()], [true, false]);
  const readOnly = source.target.behind(async (kind, effect) =>
    kind === "write" ? Promise.reject(new BackupError("target", "it is read-only")) : effect(),
  );
  await assert.rejects(promote(commandFor(standby, readOnly)), /read-only[^]*--without-target/);
  const unmounted = commandFor(standby, new MemoryTarget());
  await assert.rejects(
    on(standby, "n1", () => unmounted.promote({ allowsOlder: true })),
    /not be mounted[^]*--without-target/,
  );
  assert.equal(await put(standby, "a"), "restoring");
  await promote(undefined, true);
  assert.equal(await put(standby, "a"), "ok");
});

test("a source closes if it reads the record only later", async () => {
  const { source, promote } = await startPair();
  stop(source);
  await promote();
  const { target } = source;
  const read = target.read.bind(target);
  target.read = (file, ...rest) => (file.startsWith("promotion-") ? deny() : read(file, ...rest));
  await start(source);
  await stored(source);
  assert.equal(await put(source, "a"), "ok");
  await stored(source);
  target.read = read;
  await source.until(() => source.node("n1").meta.isClosed(), 30_000);
});

test("the newest record counts in a bucket that replaces no file and refuses missing ones", async () => {
  const site = new Site();
  const { id } = site.found().start().disk;
  await site.run(3 * intervalMs);
  const { target } = site;
  const read = target.read.bind(target);
  const replace = target.replace.bind(target);
  const has = (file: string) => target.paths().includes(file);
  target.read = (file, ...rest) => (has(file) ? read(file, ...rest) : deny());
  target.replace = async (file, ...rest) => (has(file) ? deny() : replace(file, ...rest));
  for (const run of ["first", "second", "after-the-first-has-expired"]) {
    await (run.startsWith("after") && target.remove(promotionFile(id)));
    await writePromotion(target, factsOf(id, failover, run), keyless);
    assert.equal((await readPromotion(target, id, keyless))?.id, run);
  }
});

test("only an intact record with the source's key closes it, or any copy of it", async () => {
  const cases = [
    { isClosed: true },
    { isClosed: false, hasKey: false },
    { isClosed: false, isDamaged: true },
    { isClosed: true, closing: 0 },
    { isClosed: true, ranMs: 6 * intervalMs },
    { isClosed: true, ranMs: 6 * intervalMs, closing: 1 },
  ];
  for (const { isClosed, hasKey = true, isDamaged = false, ranMs = 0, closing } of cases) {
    const site = new Site();
    const key = site.addKey();
    const cluster = site.found().start();
    await site.run(3 * intervalMs);
    const copy = cluster.copy();
    const options = { ...keyless, key: hasKey ? key : null };
    await writePromotion(site.target, factsOf(cluster.disk.id, closing), options);
    if (isDamaged) {
      site.target.damage(promotionFile(cluster.disk.id));
    }
    await (ranMs > 0 && site.run(ranMs));
    cluster.stop();
    copy.start();
    await site.run(3 * intervalMs);
    assert.equal(!copy.takesWrites, isClosed, copy.events.join("\n"));
    assert.match(copy.events.join("\n"), /promot/);
  }
});

test("a key that a read has missed on the source stays absent after a switchover", async () => {
  const { source, standby, standbyId } = await startPair();
  const keys = Array.from({ length: 1500 }, (_, at) => `code/${at}`);
  const present = (cluster: ScriptedCluster): number => {
    const { replicas, router } = cluster.node("n1");
    return keys.map(bytes).filter((key) => replicas.machine(router.shardOf(key))?.get(key)).length;
  };
  const machine = source.node("n1").replicas.machine(ShardId(1)) ?? assert.fail();
  const dueCommands = machine.dueCommands.bind(machine);
  let busyUntilMs = Infinity;
  machine.dueCommands = (limit, term, scope) =>
    scope === "all" && source.time.now < busyUntilMs ? [] : dueCommands(limit, term, scope);
  await on(source, "n1", ({ keyspace }, context) =>
    Promise.all(
      keys.map((key) =>
        keyspace.checks.execute(make.put(key, "", { ttlMs: 20_000 }), context, null),
      ),
    ),
  );
  await source.pass(21_000);
  assert.equal(present(source), 0);
  busyUntilMs = source.time.now + 3000;
  await change(source, { action: "close", standbyId, number: 1 });
  await source.until(() => Boolean(source.node("n1").meta.closure?.final), 30_000);
  await on(standby, "n1", () => commandFor(standby, source.target).promote({ closing: 1 }));
  assert.equal(present(standby), 0);
});
