import assert from "node:assert/strict";
import { hash } from "node:crypto";
import { test } from "node:test";
import { newestFeatureLevel } from "../../../cluster/feature-level.ts";
import { Revision } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { RestoreRequest } from "../../../server/base/api/restores.ts";
import type { RequestContext } from "../../../server/base/api/service.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import { summaryOf } from "../../../server/control/restore/outline.ts";
import { checkCapacity } from "../../../server/control/restore/capacity.ts";
import type { BackupRecord, KeyBackupRecord } from "../../../storage/backup/records/records.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { idleLoad } from "../../support/loads.ts";
import { ScriptedCluster } from "./scripted-cluster.ts";

const oldRevision = 5000;
const bytes = (text: string) => Buffer.from(text);
const keys = Array.from({ length: 30 }, (_, at): KeyBackupRecord => {
  const revision = Revision(at + 1);
  const time = { ttlMs: null, remainingMs: null, group: null };
  const content = { key: bytes(`k${at}`), value: bytes(`v${at}`), contentType: "text/plain" };
  return {
    type: "key",
    ...content,
    ...time,
    version: 3,
    createRevision: revision,
    modRevision: revision,
  };
});

function requestOf(run: string, backupId = "b1"): RestoreRequest {
  const revision = Revision(oldRevision);
  const outline: BackupRecord[] = [
    {
      type: "begin",
      backupId,
      clusterId: "c",
      takenAtMs: 0,
      featureLevel: 3,
      revision,
      shards: [],
    },
    { type: "user", user: { name: "ada", roles: [], tokens: [] } },
    { type: "end", roles: 0, users: 1, groups: 0, keys: keys.length, answers: 0 },
  ];
  return { run, outline, keepsTokens: false, administratorHash: null, isDryRun: false };
}

function put(key: string): Command {
  const plain = { ttlMs: null, condition: null, fence: null, wantPrevious: false };
  return { type: "put", key: bytes(key), value: bytes("client"), contentType: "", ...plain };
}

const start = () => ScriptedCluster.start(3, { shards: 3, replicationFactor: 3 });

/** Returns the result of work on a node, or its error as `code: detail`. */
function attempt<T>(
  cluster: ScriptedCluster,
  name: string,
  work: (node: ClusterNode, context: RequestContext) => Promise<T>,
): Promise<T | string> {
  return cluster.run(name, (node) => work(node, cluster.context(name)).catch(textOf), 60_000);
}

function textOf(error: unknown): string {
  assert.ok(error instanceof ServiceError, String(error));
  return `${error.code}: ${error.message}`;
}

async function restore({ restorer }: ClusterNode, context: RequestContext, run: string) {
  const later = { ...context, deadlineMs: context.deadlineMs + 10_000 };
  if ((await restorer.begin(requestOf(run), later)).needsRecords) {
    await restorer.load(run, keys.slice(0, 15), later);
    await restorer.load(run, keys.slice(15), later);
  }
  await restorer.finish(requestOf(run), later);
  return "restored";
}

/** Reads past the guard, as a node does that has not seen the mark yet. */
function read(cluster: ScriptedCluster, name: string, key: Uint8Array) {
  return attempt(cluster, name, async ({ router }, context) => {
    const { value } = await router.query(
      key,
      { type: "get", key },
      { type: "linearizable" },
      context,
    );
    return value.type === "get" ? value.record : null;
  });
}

async function assertRestored(cluster: ScriptedCluster, name: string): Promise<void> {
  for (const { key, value } of keys) {
    const record = await read(cluster, name, key);
    assert.ok(record !== null && typeof record !== "string", `${key.toString()}: ${record}`);
    assert.deepEqual([Buffer.from(record.value), record.version], [value, 3]);
    assert.ok(record.modRevision > oldRevision + 2 ** 32);
  }
  assert.deepEqual([...cluster.node(name).access.state.users.keys()], ["ada"]);
}

test("a restore can be repeated after its node was killed at any moment", async () => {
  const phases = new Set<string>();
  for (let afterMs = 1; !phases.has("done"); afterMs += 2) {
    const cluster = await start();
    const { loop, node } = cluster.process("n1");
    loop.enter("io", () => void restore(node, cluster.context("n1"), "first").catch(textOf));
    await cluster.pass(afterMs);
    cluster.machine("n1").end("killed");
    await cluster.pass(3000);
    const phase = cluster.node("n2").restorer.mark?.phase ?? "none";
    phases.add(phase);
    if (phase === "loading") {
      const found = await read(cluster, "n2", bytes("k0"));
      assert.ok(found === null || String(found).startsWith("restoring"), `after ${afterMs} ms`);
    }
    if (phase !== "done") {
      assert.equal(await attempt(cluster, "n2", (...on) => restore(...on, "second")), "restored");
      await cluster.pass(100);
    }
    await assertRestored(cluster, "n3");
  }
  assert.deepEqual([...phases], ["none", "checking", "loading", "opening", "done"]);
});

test("a write that races with the start of a restore is refused, or stops the restore", async () => {
  const outcomes = new Set<string>();
  for (let afterMs = 0; !outcomes.has("write refused"); afterMs += 0.5) {
    const cluster = await start();
    const ended: string[] = [];
    const { loop, node } = cluster.process("n1");
    const restoring = () => restore(node, cluster.context("n1"), "r").catch(textOf);
    loop.enter("io", () => void restoring().then((text) => ended.push(text)));
    await cluster.pass(afterMs);
    const write = (key: string) =>
      attempt(cluster, "n2", ({ router }, context) =>
        router.execute(bytes(key), put(key), context, null).then(() => "written"),
      );
    const written = await write("mine");
    await cluster.until(() => ended.length > 0, 30_000);
    const record = await read(cluster, "n2", bytes("mine"));
    if (written === "written") {
      assert.match(ended.join(), /^cluster_refuses: the cluster has keys/);
      assert.notEqual(record, null);
      assert.equal(await read(cluster, "n2", bytes("k0")), null);
      outcomes.add(node.restorer.mark?.phase ?? "never closed");
    } else {
      assert.match(written, /^restoring/);
      assert.deepEqual([ended, record], [["restored"], null]);
      outcomes.add("write refused");
    }
    for (const key of ["a", "b", "c", "d", "e", "f"]) {
      assert.equal(await write(key), "written");
    }
  }
  assert.ok(outcomes.has("withdrawn"), [...outcomes].join());
});

test("a later restore of the same backup has higher revisions than an earlier one", () => {
  const atMs = Date.UTC(2026, 0, 1);
  const revisionAt = (ms: number) => summaryOf(requestOf("r"), ms).revision;
  assert.ok(revisionAt(atMs + 60_000) > revisionAt(atMs) + 10_000_000);
  assert.ok(revisionAt(0) >= oldRevision + 2 ** 32);
});

test("revisions also rise if the backup is of a cluster that was restored a moment ago", () => {
  const takenAtMs = Date.UTC(2026, 0, 1);
  const request = requestOf("r");
  const { revision } = summaryOf(request, takenAtMs);
  const outline = request.outline.map((each) =>
    each.type === "begin" ? { ...each, revision, takenAtMs } : each,
  );
  const after = (ms: number) => summaryOf({ ...request, outline }, takenAtMs + ms).revision;
  assert.ok(after(60_000) > revision + 50_000_000, "after a minute of writes");
  assert.ok(after(120_000) > after(60_000) + 10_000_000, "after another restore");
});

test("an incomplete restore survives restarts, and refuses other restores and its finish", async () => {
  const cluster = await start();
  const begin = (run: string, backup?: string) =>
    attempt(cluster, "n2", ({ restorer }, context) =>
      restorer.begin(requestOf(run, backup), context),
    );
  const load = (run: string) =>
    attempt(cluster, "n1", ({ restorer }, context) =>
      restorer.load(run, keys.slice(0, 9), context),
    );
  await begin("first");
  await load("first");
  cluster.machines.forEach((machine) => machine.end("killed"));
  await Promise.all(cluster.machines.map((machine) => machine.start()));
  await cluster.pass(5000);
  assert.match(String(await read(cluster, "n3", bytes("k0"))), /^restoring: .*flotilla restore/);
  assert.match(String(await begin("other", "b2")), /part of another backup, b1/);
  const finished = attempt(cluster, "n3", ({ restorer }, context) =>
    restorer.finish(requestOf("first"), context),
  );
  assert.match(String(await finished), /has 9 of the backup's 30 keys/);

  const rival: string[] = [];
  const { loop, node } = cluster.process("n2");
  const compete = () => restore(node, cluster.context("n2"), "rival").catch(textOf);
  loop.enter("io", () => void compete().then((text) => rival.push(text)));
  while (rival.length === 0) {
    assert.equal(typeof (await load("first")), "object");
    await cluster.pass(300);
  }
  assert.match(rival.join(), /another restore is running/);

  await begin("second");
  assert.match(String(await load("first")), /another one has taken over/);
  assert.equal(await attempt(cluster, "n2", (...on) => restore(...on, "second")), "restored");
  await assertRestored(cluster, "n2");
});

test("a restore does not continue another backup that began to load while it waited", async () => {
  const cluster = await start();
  const ended: string[] = [];
  const launch = (name: string, work: (node: ClusterNode) => Promise<unknown>) => {
    const { loop, node } = cluster.process(name);
    loop.enter(
      "io",
      () =>
        void work(node)
          .then(String, textOf)
          .then((text) => ended.push(text)),
    );
  };
  launch("n1", async ({ restorer }) => {
    await restorer.begin(requestOf("first"), cluster.context("n1"));
    await restorer.load("first", keys.slice(0, 9), cluster.context("n1"));
    return "interrupted";
  });
  while (cluster.node("n2").restorer.mark === null) {
    await cluster.pass(0.1);
  }
  assert.equal(cluster.node("n2").restorer.mark?.phase, "checking");
  launch("n2", ({ restorer }) => restorer.begin(requestOf("other", "b2"), cluster.context("n2")));
  await cluster.until(() => ended.length === 2, 30_000);
  assert.match(ended.join(), /^interrupted,cluster_refuses: .*part of another backup, b1/);
  assert.equal(cluster.node("n3").restorer.mark?.backupId, "b1");
});

test("a backup of a newer release is refused before anything changes", () => {
  const request = requestOf("run");
  const outline = request.outline.map((each) =>
    each.type === "begin" ? { ...each, featureLevel: newestFeatureLevel + 1 } : each,
  );
  assert.throws(() => summaryOf({ ...request, outline }, 0), /of a newer release/);
});

test("a restore refuses a content type that cannot be a header", async () => {
  const cluster = await start();
  const records = keys.map((each) => ({ ...each, contentType: "text/plain\r\nSet-Cookie: a" }));
  const answer = await attempt(cluster, "n1", async ({ restorer }, context) => {
    await restorer.begin(requestOf("run"), context);
    return restorer.load("run", records, context);
  });
  assert.match(String(answer), /^bad_request: .*content type/);
});

const abandon = (cluster: ScriptedCluster, name: string) =>
  attempt(cluster, name, ({ restorer }, context) => restorer.abandon(context));

/** Begins a restore and loads records, like a command that is killed afterwards. */
function loadOnly(cluster: ScriptedCluster, records: readonly BackupRecord[], backupId = "b1") {
  return attempt(cluster, "n1", async ({ restorer }, context) => {
    await restorer.begin(requestOf("first", backupId), context);
    await restorer.load("first", records, context);
  });
}

/** Runs work on n1, and kills that node as soon as the mark has a phase. */
async function killAt(
  cluster: ScriptedCluster,
  isReached: (node: ClusterNode) => boolean,
  work: (node: ClusterNode, context: RequestContext) => Promise<unknown>,
): Promise<void> {
  const { loop, node } = cluster.process("n1");
  loop.enter("io", () => void work(node, cluster.context("n1")).catch(textOf));
  for (let steps = 0; !isReached(node); steps++) {
    assert.ok(steps < 100_000, "the work has not reached that point");
    await cluster.pass(0.2);
  }
  cluster.machine("n1").end("killed");
  await cluster.pass(3000);
}

test("an abandoned restore leaves no key, even if that was interrupted too", async () => {
  const cluster = await start();
  assert.match(String(await abandon(cluster, "n2")), /no restore is in progress/);
  const more = keys.flatMap((each) =>
    Array.from({ length: 120 }, (_, at) => ({
      ...each,
      key: bytes(`${each.key.toString()}/${at}`),
    })),
  );
  await loadOnly(cluster, more, "wrong");
  const isDiscarding = (node: ClusterNode) => node.restorer.mark?.phase === "discarding";
  await killAt(cluster, isDiscarding, ({ restorer }, context) => restorer.abandon(context));
  const again = () => attempt(cluster, "n2", (...on) => restore(...on, "second"));
  assert.match(await again(), /half abandoned: run `flotilla restore --abandon`/);
  assert.equal(await abandon(cluster, "n2"), true);
  assert.equal(await abandon(cluster, "n3"), true, "a repeated request");
  // Only an empty cluster accepts this.
  assert.equal(await again(), "restored");
  await assertRestored(cluster, "n3");
  assert.match(String(await abandon(cluster, "n2")), /no restore is in progress/);
});

test("a large value can be restored again at once after an abandoned restore", async () => {
  const cluster = await start();
  const [first = assert.fail(), ...rest] = keys;
  const [{ key, value }, id] = [first, "a".repeat(32)];
  const sha256 = hash("sha256", value, "buffer");
  const large = { id, sizeBytes: value.length, chunkBytes: 16, sha256 };
  const records: BackupRecord[] = [
    { type: "upload", key, large, contentType: first.contentType },
    { type: "chunk", key, id, index: 0, bytes: value },
    { ...first, value: bytes(""), large },
    ...rest,
  ];
  await loadOnly(cluster, records, "b1");
  assert.equal(await abandon(cluster, "n2"), true);
  const again = await attempt(cluster, "n2", async ({ restorer }, context) => {
    await restorer.begin(requestOf("second"), context);
    await restorer.load("second", records, context);
    return restorer.finish(requestOf("second"), context).then(() => "restored");
  });
  assert.equal(again, "restored");
});

test("a running restore cannot be abandoned", async () => {
  const cluster = await start();
  await loadOnly(cluster, []);
  const ended: string[] = [];
  const { loop, node } = cluster.process("n2");
  const abandoning = () => node.restorer.abandon(cluster.context("n2")).then(String, textOf);
  loop.enter("io", () => void abandoning().then((text) => ended.push(text)));
  while (ended.length === 0) {
    await attempt(cluster, "n1", ({ restorer }, context) => restorer.load("first", keys, context));
    await cluster.pass(300);
  }
  assert.match(ended.join(), /still running/);
});

test("times to live begin when the restore is complete, not when the shards open", async () => {
  const cluster = await start();
  await loadOnly(
    cluster,
    keys.map((each) => ({ ...each, ttlMs: 60_000, remainingMs: 10_000 })),
  );
  const isOpen = ({ replicas, router }: ClusterNode) =>
    router.table.shards.every((shard) => replicas.machine(shard)?.isLoading === false);
  await killAt(cluster, isOpen, ({ restorer }, context) =>
    restorer.finish(requestOf("first"), context),
  );
  await cluster.pass(30_000);
  assert.equal(cluster.node("n2").restorer.mark?.phase, "opening");
  assert.match(String(await abandon(cluster, "n2")), /run `flotilla restore` again/);
  assert.equal(await attempt(cluster, "n2", (...on) => restore(...on, "second")), "restored");
  await cluster.pass(8000);
  await assertRestored(cluster, "n2");
  await cluster.pass(5000);
  assert.equal(await read(cluster, "n2", bytes("k0")), null);
});

test("a backup that does not fit or breaks a rule is refused before anything changes", async () => {
  const cluster = await start();
  const begin = async (request: RestoreRequest) =>
    String(await attempt(cluster, "n1", ({ restorer }, on) => restorer.begin(request, on)));
  const request = requestOf("run");
  const withRecord = (record: BackupRecord) =>
    begin({ ...request, keepsTokens: true, outline: request.outline.toSpliced(1, 0, record) });
  const user = { name: "bob", roles: [], tokens: [] };
  assert.match(
    await withRecord({ type: "user", user: { ...user, name: "a\nb" } }),
    /"a\\nb": a name/,
  );
  assert.match(await withRecord({ type: "user", user: { ...user, roles: ["x"] } }), /no role "x"/);
  const logins = [{ id: 1, issuer: "corp", claims: [] }];
  assert.match(await withRecord({ type: "user", user: { ...user, logins } }), /1 to 8 claims/);
  assert.match(
    await withRecord({ type: "role", role: { name: "admin", grants: [] } }),
    /cannot be/,
  );
  for (const id of ["", "a b", "\x1b[2J", "x".repeat(129)]) {
    assert.match(await begin(requestOf("run", id)), /^bad_request: the id of a backup/);
  }
  const size = { diskBytes: 0, deadlines: 10 ** 9, deadlineKeyBytes: 0 };
  assert.match(await begin({ ...request, size }), /^cluster_refuses: .*--memory-budget/);
  assert.equal(cluster.node("n1").restorer.mark, null);

  const { table } = cluster.node("n1").router;
  const disk = { sizeBytes: 2 ** 40, freeBytes: 3 * 2 ** 30 };
  const loads = new Map([[cluster.machine("n2").id, { ...idleLoad, disk }]]);
  const check = (diskBytes: number) => () =>
    checkCapacity({ ...size, deadlines: 0, diskBytes }, table, loads, 1);
  assert.doesNotThrow(check(1.9 * 2 ** 30));
  assert.throws(check(2.1 * 2 ** 30), /node n2 needs about 2150.4 MiB .* can use 2048.0 MiB/);
  cluster.machines.forEach(({ id }) => loads.set(id, { ...idleLoad, disk, diskId: "shared" }));
  assert.throws(check(2 ** 30), /on its disk\) needs about 3072.0 MiB/);
});
