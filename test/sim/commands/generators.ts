import { hash } from "node:crypto";
import { isActive } from "../../../cluster/sharding/reconfiguration.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import { requeue } from "../../../server/data/queues/requeue.ts";
import type { Command } from "../../../storage/commands/commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { bytes } from "../../support/shard-harness.ts";
import type { Ending } from "../../workload/history.ts";
import { readBackup } from "../engine/closing.ts";
import { read, uploadOf, valueOf } from "../large/values.ts";
import { check } from "../violation.ts";
import { hourMs, names, queues } from "./draws.ts";
import { describe, largeValueOf } from "./history.ts";
import type { Request, Scene } from "./scene.ts";

/** Sends some requests, and tells the history what their answers have said. */
export type Generator = (scene: Scene) => Promise<unknown>;

/** Time for which a request without an answer may still take effect. */
const lateMs = 30_000;

const execute = (scene: Scene, request) =>
  scene.ask(
    () => describe(request),
    ({ keyspace }, call) => keyspace.execute(request, call),
  );

function newKey({ draws, random }: Scene, chance = 0.2) {
  const isKept = random.chance(chance);
  return isKept ? { key: draws.mark(), fingerprint: "same", client: "client" } : null;
}

function excuse(scene: Scene, operations, sinceMs: number): void {
  const keys = operations.filter(({ type }) => type !== "get").map(({ key }) => latin1Of(key));
  scene.history.excuse((key) => keys.includes(key), sinceMs, scene.now + lateMs);
}

function report(scene: Scene, request, result): void {
  const { revision, succeeded = true } = result;
  scene.draws.sawRevision(revision);
  if (request.type !== "transaction") {
    const single = { compares: [], operations: [request], results: [result] };
    return scene.history.answered({ ...single, succeeded, revision });
  }
  const operations = succeeded ? request.success : request.failure;
  // A branch without a write gets a further operation, which carries its fence.
  const results = result.results.slice(0, operations.length);
  scene.history.answered({ compares: request.compares, succeeded, operations, results, revision });
}

function reportRead({ history }: Scene, key: Uint8Array, record): void {
  const read = { operations: [{ type: "get", key }], results: [{ type: "get", record }] };
  history.answered({ compares: [], succeeded: true, ...read, revision: record.modRevision });
}

/** Sends a write or a transaction. With an Idempotency-Key, it is repeated and acknowledged. */
async function write(scene: Scene, request, idempotency = newKey(scene)): Promise<void> {
  const sinceMs = scene.now;
  const send = () =>
    scene.ask(
      () => describe({ ...request, idempotency: idempotency?.key }),
      ({ keyspace }, call) => keyspace.execute(request, call, idempotency),
    );
  const endings = [await send(), ...(idempotency === null ? [] : [await send()])];
  const results = endings.flatMap((it) => (it.type === "done" ? [it.value.value.result] : []));
  const [first, second = first] = results;
  const isAlike = first?.revision === second?.revision && first?.succeeded === second?.succeeded;
  check(isAlike, "a retry gets the first answer", () => describe([request, results]));
  if (first !== undefined) {
    report(scene, request, first);
  } else if (endings.some(({ type }) => type === "unknown")) {
    excuse(scene, request.success ? [...request.success, ...request.failure] : [request], sinceMs);
  }
}

function single(type: "put" | "delete" | "increment" | "append"): Generator {
  return (scene) => {
    const { draws, random } = scene;
    const fence = draws.fence();
    const key = fence !== null && random.chance(0.7) ? fence.lock : draws.name();
    return write(scene, { ...draws[type](key), fence });
  };
}

const transaction: Generator = (scene) => write(scene, scene.draws.transaction());

const acknowledge: Generator = async (scene) => {
  const put = scene.draws.put();
  const idempotency = newKey(scene, 1);
  await write(scene, put, idempotency);
  await scene.ask(
    () => "acknowledge",
    ({ keyspace }, call) => keyspace.acknowledge(put.key, idempotency?.key ?? "none", call),
  );
};

const touch: Generator = (scene) =>
  execute(scene, { ...scene.draws.touch(), fence: scene.draws.fence(0.1) });

const batch: Generator = async (scene) => {
  const { draws, random } = scene;
  const operations = Array.from({ length: random.between(2, 6) }, () => draws.operation());
  const terms = { consistency: { type: "linearizable" }, fence: draws.fence(0.1) };
  const request = { operations, ...terms, idempotency: newKey(scene) };
  const sinceMs = scene.now;
  const ending = await scene.ask(
    () => describe(request),
    ({ keyspace }, call) => keyspace.batch(request, call),
  );
  if (ending.type === "unknown") {
    excuse(scene, operations, sinceMs);
  }
  for (const each of ending.value?.results ?? []) {
    if (each.type === "written") {
      report(scene, each.operation, each.result);
    } else if (each.type === "failed") {
      scene.checkError(each.error);
      excuse(scene, each.error.code === "outcome_unknown" ? [each.operation] : [], sinceMs);
    }
  }
};

/** Sends a request whose answer does not name the keys with a prefix that it has changed. */
async function sweep(scene: Scene, prefix: string, what: string, request: Request<unknown>) {
  const sinceMs = scene.now;
  const { type } = await scene.ask(() => `${what} ${prefix}`, request);
  const untilMs = scene.now + (type === "unknown" ? lateMs : 0);
  scene.history.excuse((key) => key.startsWith(prefix), sinceMs, untilMs);
}

function group(type: "group_keep" | "group_renew"): Generator {
  return (scene) =>
    execute(scene, { type, group: scene.draws.name(), ttlMs: scene.draws.timeMs() });
}

const endGroup: Generator = (scene) => {
  const name = scene.random.pick(names);
  // A requeued job keeps its group, so a member can have any name.
  return sweep(scene, "", `end the group ${name}`, ({ keyspace }, call) =>
    keyspace.execute({ type: "group_end", group: bytes(name) }, call),
  );
};

const deletePrefix: Generator = (scene) => {
  const prefix = scene.random.pick(queues);
  const terms = { limit: 10, fence: scene.draws.fence(0.1), idempotency: newKey(scene, 0.5) };
  return sweep(scene, prefix, "delete", ({ keyspace }, call) =>
    keyspace.deletePrefix({ prefix: bytes(prefix), start: null, ...terms }, call),
  );
};

const acquire: Generator = async (scene) => {
  const { draws, random } = scene;
  const isRenewal = random.chance(0.2);
  const held = isRenewal ? draws.held() : { lock: draws.name(), owner: draws.owner(), token: null };
  const waitMs = random.chance(0.3) ? 10 : null;
  const terms = { ttlMs: random.pick([10, 50]), waitMs, stays: random.chance(0.3) };
  const request = { ...held, value: draws.value(), ...terms };
  const ending = await scene.ask(
    () => `acquire ${describe(request)}`,
    ({ keyspace }, call) => keyspace.acquireLock(request, call),
  );
  if (ending.type === "done") {
    draws.sawToken({ ...held, token: ending.value.token }, false);
  }
};

const keepAlive: Generator = (scene) =>
  execute(scene, { type: "lock_keep_alive", ...scene.draws.held(), ttlMs: 50 });

const release: Generator = (scene) => {
  const held = scene.draws.held();
  const token = scene.random.chance(0.3) ? null : held.token;
  return execute(scene, { type: "lock_release", ...held, token });
};

async function fail(scene: Scene, { lock: key, token } = scene.draws.held()) {
  const { draws, random } = scene;
  const start = random.chance(0.5) ? draws.start() : null;
  const hasPlan = random.chance(0.3);
  const plan = hasPlan ? { isFinal: start === null, start } : {};
  const failure = { type: "fail", key, token, error: "boom", ...plan };
  const idempotency = newKey(scene);
  await scene.ask(
    () => describe(failure),
    ({ queues }, call) => queues.fail(failure, call, idempotency),
  );
}

/** Takes a job, and then acts as its worker. Others write it meanwhile. */
const work: Generator = async (scene) => {
  const { draws, random } = scene;
  const prefix = random.pick(queues);
  const failed = bytes(random.pick(queues.filter((other) => other !== prefix)));
  const limit = random.chance(0.8) ? { attempts: random.between(1, 3), failed } : null;
  const hasPolicy = random.chance(0.7);
  const policy = hasPolicy ? { backoffMs: random.pick([0, 0, 30]), limit } : undefined;
  const terms = { owner: draws.owner(), ttlMs: random.pick([5, 50, 100]), waitMs: 0, policy };
  const idempotency = newKey(scene);
  const { value: taken } = await scene.ask(
    () => `take ${prefix} ${describe(terms)}`,
    ({ queues }, call) => queues.take({ prefix: bytes(prefix), ...terms }, call, idempotency),
  );
  if (!taken) {
    return;
  }
  const fence = { lock: taken.key, token: taken.token };
  reportRead(scene, taken.key, taken.record);
  draws.sawToken({ ...fence, owner: terms.owner }, true);
  const steps = [
    () => write(scene, draws.transaction(fence)),
    () => write(scene, draws.transactionOnJob(fence)),
    () => write(scene, draws.transactionOnJob(fence)),
    () => write(scene, { ...draws.put(taken.key, 0.7), fence }),
    () => write(scene, draws.put(taken.key)),
    () => write(scene, { ...draws.delete(taken.key), fence }),
    () => fail(scene, fence),
  ];
  for (let left = random.between(1, 3); left > 0; left--) {
    await random.pick(steps)();
  }
};

const moveJobs: Generator = (scene) => {
  const [from, to] = scene.random.sample(queues, 2).map(bytes);
  const idempotency = newKey(scene);
  return scene.ask(
    () => `requeue ${describe({ from, to })}`,
    ({ keyspace }, call) =>
      requeue(keyspace, { from, to, start: from, limit: 3 }, call, idempotency),
  );
};

/** Stores a large value. Some uploads break off, and some stall until they expire. */
const upload: Generator = async (scene) => {
  const { draws, random } = scene;
  const { value: _value, ...put } = { ...draws.put(), fence: draws.fence(0.1) };
  const value = valueOf(put.contentType, random.pick([1, 70, 70, 600]));
  const breaks = random.chance(0.15);
  const between = (sent: number) =>
    breaks && sent > 40 ? Promise.reject(new ServiceError("bad_request", "it broke off")) : null;
  const sinceMs = scene.now;
  const ending: Ending<object> = await scene.ask(
    () => `upload ${describe(put)}`,
    ({ keyspace }, call) => keyspace.large.upload(uploadOf("", value, put, between), call),
  );
  if (ending.type === "done") {
    const stored = bytes(largeValueOf(hash("sha256", value, "buffer")));
    report(scene, { ...put, value: stored }, ending.value.value.result);
  } else if (ending.type === "unknown") {
    excuse(scene, [put], sinceMs);
  }
};

/** Reads a key with its whole value. */
const download: Generator = async (scene) => {
  const name = scene.random.pick(names);
  const { value: found } = await scene.ask(
    () => `get ${name}`,
    ({ keyspace }, call) => read(keyspace, call, name),
  );
  if (found) {
    const { record, got } = found;
    const isWhole = !record.large || hash("sha256", got, "buffer").equals(record.large.sha256);
    check(isWhole, "answers are true", () => `${name} has other bytes than its upload`);
    reportRead(scene, bytes(name), record);
  }
};

/** Lists the keys of one moment. */
const snapshot: Generator = (scene) => {
  const range = { prefix: bytes(""), start: bytes(""), end: null, delimiter: null };
  const page = { keysOnly: false, limit: 20, bytesMax: 1e6, consistency: { type: "linearizable" } };
  return scene.ask(
    () => "list one moment",
    async ({ keyspace }, call) =>
      (await keyspace.snapshot({ ...range, ...page }, call)).forEach(() => true),
  );
};

/** Restores one key by its prefix. Some have a large value. */
const restoreKey: Generator = (scene) => {
  const { draws, random } = scene;
  const prefix = random.pick(names);
  const key = bytes(prefix);
  const ttl = draws.ttl(key);
  const ttlMs = typeof ttl === "number" ? ttl : null;
  const deadLetter = random.chance(0.5) ? draws.name() : null;
  const isJob = random.chance(0.3);
  const job = isJob ? { ...draws.copiedJob(), deadLetter } : undefined;
  const contentType = draws.mark();
  const revisions = { version: 3, createRevision: 1, modRevision: 2 };
  const time = { ttlMs, remainingMs: ttlMs, group: ttl?.group ?? null };
  const record = {
    type: "key",
    key,
    value: draws.value(),
    contentType,
    job,
    ...revisions,
    ...time,
  };
  const groups = time.group ? [{ type: "group", name: time.group, ttlMs: 90, remainingMs: 9 }] : [];
  const chunk = valueOf(contentType, 20);
  const sha256 = hash("sha256", chunk, "buffer");
  const large = { id: hash("md5", contentType), sizeBytes: 20, chunkBytes: 32, sha256 };
  const isLarge = random.chance(0.2);
  const terms = { backupId: "b", prefix: bytes("{"), overwrites: random.chance(0.7) };
  return sweep(scene, prefix, "restore", async ({ restorer }, call) => {
    const load = (...records) =>
      restorer.loadPrefix({ ...terms, records, isDryRun: false }, call.context());
    if (isLarge && (await load({ type: "upload", key, large, contentType })).written > 0) {
      await load({ type: "chunk", key, id: large.id, index: 0, bytes: chunk });
    }
    return load(...groups, isLarge ? { ...record, value: bytes(""), large } : record);
  });
};

/** Returns a generator of a command that only nodes send, to a random shard. */
function ofNode(draw: (scene: Scene) => Command): Generator {
  return async (scene) => {
    const command = draw(scene);
    const key = scene.draws.name();
    await scene.ask(
      () => describe(command),
      ({ router }, call) => router.executeShard(router.shardOf(key), command, call.context()),
    );
  };
}

/** Ends all locks of a shard, as a recovery does. */
const endLocks = ofNode(() => ({ type: "revive" }));
const revive: Generator = (scene) => (scene.revives ? endLocks(scene) : Promise.resolve());

/** Aborts the old attempts of a shard, as another shard does that has waited too long. */
const inquire = ofNode(({ draws }) => {
  const attempt = { id: "gone", stamp: draws.revision(), home: 1 };
  return { type: "txn_inquire", attempt };
});

/** Closes a shard for a moment, as a switchover does that is undone. */
const closeShard: Generator = async (scene) => {
  const shard = scene.cluster.nodes[0]?.meta.map?.shards.find(({ id }) => id > 0)?.id;
  if (shard !== undefined) {
    const gate = { type: "write_gate", number: Math.ceil(scene.now), standbyId: "s" };
    await scene.ask(() => "close", scene.ofNode(shard, { ...gate, isClosed: true }));
    await scene.insist("open", scene.ofNode(shard, { ...gate, isClosed: false }));
  }
};

/** Adds a shard or removes one, and sometimes cancels that. */
const reshape: Generator = async (scene) => {
  if (scene.revives) {
    return;
  }
  const { draws, random } = scene;
  const [isAdded, request, choice] = [random.chance(0.6), draws.mark(), random.range(0, 60)];
  const { value: job } = await scene.ask(
    () => "reshape",
    async ({ reconfigurations, router, meta }, call) => {
      const { shards } = router.table;
      const removal = { type: "remove", shard: shards[choice % shards.length] };
      const change = isAdded || shards.length < 3 ? { type: "add", count: 1, request } : removal;
      return meta.reconfigurations.some(isActive)
        ? null
        : reconfigurations.requests.reshape(change, call.context().deadlineMs);
    },
  );
  if (job && random.chance(0.3)) {
    await scene.cluster.time.pause(random.between(1, 400));
    await scene.ask(
      () => "cancel",
      ({ reconfigurations }, call) =>
        reconfigurations.requests.cancel(job.id, call.context().deadlineMs),
    );
  }
};

/** The steps of a move or of a restore that has ended long ago, which must change nothing. */
const lateCancel = ofNode(() => ({ type: "arcs_cancel", id: 0 }));
const latePace = ofNode(() => ({ type: "arcs_pace", id: 0, bytes: 0 }));
const lateAlign = ofNode(() => {
  return { type: "arcs_align", seen: hourMs, lastMove: 0, owned: [], routing: [] };
});
const lateRestore = (type: string) =>
  ofNode(({ draws }) => {
    const named = { keys: [draws.name()], groups: [draws.name()], stamp: "s", locks: [] };
    return { type, attempt: 0, stage: "closed", revision: 0, ...named };
  });

/** Writes a key that outlives the seed, so that the leader records its time. */
export const longTtl: Generator = (scene) =>
  write(scene, { ...scene.draws.put(bytes("{a}lasting")), condition: null, ttlMs: hourMs });

/** Writes so many keys with one short time to live that their removal is late. */
const crowd: Generator = (scene) => {
  const keys = Array.from({ length: 30 }, (_, at) => bytes(`{a}crowd${at}`));
  const success = keys.map((key) => ({ ...scene.draws.put(key, 0), condition: null, ttlMs: 20 }));
  return write(scene, { type: "transaction", compares: [], success, failure: [], fence: null });
};

/** Takes a backup beside open transactions, whose writes it must predict. */
const backup: Generator = async (scene) => {
  const { value: records = [] } = await scene.ask(
    () => "backup",
    (node, call) => readBackup(node, call.gone),
  );
  records
    .filter(({ type }) => type === "key")
    .forEach((record) => reportRead(scene, record.key, record));
};

/** Each generator, how often it runs, and the rows of the command table to which it leads. */
export const generators: readonly (readonly [Generator, weight: number, rows: string])[] = [
  [single("put"), 140, "put expire"],
  [single("delete"), 30, "delete"],
  [single("increment"), 30, "increment"],
  [single("append"), 30, "append"],
  [touch, 20, "touch"],
  [acknowledge, 5, "acknowledge time_passed"],
  [longTtl, 3, "ttl_checkpoint expiry_clock"],
  [crowd, 3, "horizon"],
  [transaction, 120, "transaction txn_prepare txn_decide txn_finish txn_forget"],
  [inquire, 2, "txn_inquire"],
  [batch, 30, "batch"],
  [group("group_keep"), 30, "group_keep"],
  [group("group_renew"), 5, "group_renew"],
  [endGroup, 5, "group_end"],
  [deletePrefix, 8, "keep_choice"],
  [acquire, 20, "lock_acquire"],
  [keepAlive, 15, "lock_keep_alive"],
  [release, 30, "lock_release"],
  [work, 300, "take"],
  [(scene) => fail(scene), 20, "fail"],
  [moveJobs, 10, ""],
  [upload, 10, "upload_begin upload_keep upload_abort upload_expire upload_forget"],
  [upload, 5, "chunk_put chunk_delete"],
  [download, 10, ""],
  [snapshot, 3, "revision_close"],
  [backup, 3, ""],
  [reshape, 1, "arcs_open arcs_store arcs_release arcs_purge"],
  [lateCancel, 1, "arcs_cancel"],
  [latePace, 1, "arcs_pace"],
  [lateAlign, 1, "arcs_align"],
  [restoreKey, 8, "restore_load restore_upload"],
  [lateRestore("restore_stage"), 1, "restore_stage"],
  [lateRestore("restore_discard"), 1, "restore_discard"],
  [lateRestore("restore_drop"), 1, "restore_drop"],
  [lateRestore("restore_locks"), 1, "restore_locks"],
  [revive, 3, "revive"],
  [closeShard, 1, "write_gate"],
];
