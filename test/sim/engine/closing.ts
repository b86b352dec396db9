import assert from "node:assert/strict";
import { hasKeys } from "../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { ServiceError } from "../../../server/base/api/errors.ts";
import type { ShardChange } from "../../../server/base/api/operations.ts";
import type { ClusterNode } from "../../../server/node/cluster-node.ts";
import {
  type BackupRecord,
  BackupAborted,
  RecordReader,
} from "../../../storage/backup/records/records.ts";
import { make } from "../../support/shard-harness.ts";
import { leftoverOf, read } from "../large/values.ts";
import { checkDigests, disagreementOf } from "../node/agreement.ts";
import { withCall } from "../node/calls.ts";
import { todayMs } from "../node/machine.ts";
import { bytes } from "../node/simulated-door.ts";
import { checkLeftovers } from "../resharding/leftovers.ts";
import { check } from "../violation.ts";
import { largeMark } from "./chronicle.ts";
import { healMs, type Stage } from "./stage.ts";

/* The checks with which every seed ends. */

/** Maximum time after the end of all faults until every shard accepts a write. */
const livenessMs = 10_000;

/** Resolves when every shard that has keys has accepted a write. */
export async function writeToEveryShard(stage: Stage): Promise<void> {
  const { asking } = stage;
  const written = new Set<ShardId>();
  const keys = Array.from({ length: 300 }, (_, at) => `alive${at}`);
  const write = async (shard: ShardId): Promise<string | null> => {
    const router = stage.informed?.router;
    // A shard that has only a sliver of the ring may have none of these keys.
    const key = keys.find((each) => router?.shardOf(bytes(each)) === shard) ?? "alive";
    const ending = await asking.ask(asking.pickMachine(), true, (node, context, gone) =>
      withCall(node, context, gone, (call) => node.keyspace.execute(make.put(key, "v"), call)),
    );
    return ending.type === "done" ? (written.add(shard), null) : `shard ${shard}: ${ending.reason}`;
  };
  const obstacle = async (): Promise<string | null> => {
    const shards = stage.informed?.router.hasTable === true ? stage.map?.shards : undefined;
    const open = shards?.filter((it) => hasKeys(it) && !written.has(it.id));
    const refusals = open ? await Promise.all(open.map(({ id }) => write(id))) : ["no map"];
    return refusals.find((refusal) => refusal !== null) ?? null;
  };
  await stage.until("liveness", obstacle, livenessMs);
}

/** Resolves when all jobs and transactions have ended, and all replicas agree. */
export function agree(stage: Stage): Promise<void> {
  const obstacle = (): string | null => {
    const odd = stage.oracle.oddOnes.isOpen ? "the odd replica was not renewed" : null;
    return disagreementOf(stage.machines) ?? openTransactionOf(stage) ?? odd;
  };
  // A job waits for a minute before it replaces a new shard whose only replica is damaged.
  return stage.until("agreement", obstacle, 3 * healMs);
}

function openTransactionOf({ nodes }: Stage): string | null {
  for (const { replicas, multiRaft } of nodes) {
    for (const { shard } of multiRaft.replicas()) {
      const { parts = [], decisions = [] } = replicas.machine(shard)?.ledger ?? {};
      const [left] = [...parts, ...decisions].map(([id]) => id);
      if (left !== undefined) {
        return `shard ${shard} has the open transaction ${left}`;
      }
    }
  }
  return null;
}

/** Adds a shard, and removes it again. */
export async function reshapeOnce(stage: Stage): Promise<void> {
  const complete = async (change: ShardChange): Promise<readonly ShardId[]> => {
    const { id } = await stage.insist("shards can change", ({ reconfigurations }, call) =>
      reconfigurations.requests.reshape(change, call.context().deadlineMs),
    );
    const job = () => stage.informed?.meta.reconfigurations.find((each) => each.id === id);
    await stage.until("shards can change", () =>
      job()?.state === "done" ? null : String(JSON.stringify(job())),
    );
    return job()?.ring?.shards ?? [];
  };
  const [shard] = await complete({ type: "add", count: 1, request: "last" });
  await complete({ type: "remove", shard: shard ?? assert.fail("the job has added no shard") });
  await agree(stage);
}

/** Takes a backup, and compares it with the chronicle. */
export async function lastBackup(stage: Stage): Promise<readonly BackupRecord[]> {
  await checkLargeValues(stage);
  const startedMs = stage.time.now;
  const records = await stage.insist("backups", (node, call) => readBackup(node, call.gone));
  checkBackup(stage, records, startedMs);
  return records;
}

/** Reads a backup. Throws unless each large value is whole. `between` runs after each block. */
export async function readBackup(
  { backups }: ClusterNode,
  signal: AbortSignal,
  between: () => Promise<unknown> | null = () => null,
): Promise<readonly BackupRecord[]> {
  const [reader, records] = [new RecordReader(), new Array<BackupRecord>()];
  try {
    for await (const block of backups.take(signal)) {
      records.push(...reader.push(block));
      await between();
    }
  } catch (error) {
    if (error instanceof BackupAborted) {
      // A damaged shard ends the stream in this way, after its intact keys.
      throw new ServiceError("backup_failed", error.message);
    }
    throw error === signal.reason ? new ServiceError("backup_failed", "it was cancelled") : error;
  }
  reader.end();
  return records;
}

/** Checks that a backup shows a moment after its start, in the millisecond that it names. */
export function checkBackup(
  { chronicle, count, parts }: Stage,
  records: readonly BackupRecord[],
  startedMs: number,
  isJudged = (_key: string): boolean => true,
): void {
  const [begin] = records;
  assert.ok(begin?.type === "begin");
  const takenAtMs = begin.takenAtMs % todayMs;
  check(startedMs <= takenAtMs + 1, "backups", () => `it is of ${takenAtMs}, before its start`);
  const keys = records.filter((record) => record.type === "key");
  chronicle.checkMoment(keys, [Math.max(startedMs, takenAtMs), takenAtMs + 1], isJudged);
  parts.forEach((part) => part.onBackup?.(records, takenAtMs));
  count("checked", "backups");
}

/**
 * Reads every large value. One that was stored before a recovery may have lost chunks, and is then
 * deleted, as the manual advises. At last, the replicas must have no other chunks.
 */
async function checkLargeValues(stage: Stage): Promise<void> {
  const { chronicle, time } = stage;
  const largeOf = (key: string) =>
    chronicle.statesOf(key).filter((it) => it.content?.startsWith(largeMark));
  const keys = [...chronicle.changes.keys()].filter((key) => largeOf(key).length > 0);
  for (const key of keys) {
    const sinceMs = time.now;
    const found = await stage.insist("values can be read", ({ keyspace }, call) =>
      read(keyspace, call, key).catch((error: unknown) =>
        error instanceof ServiceError && error.code === "value_incomplete"
          ? error
          : Promise.reject(error),
      ),
    );
    if (found instanceof ServiceError) {
      const first = (content: string | null) =>
        chronicle.changes.get(key)?.find((it) => it.content === content);
      const isOld = largeOf(key).some(({ content }) => (first(content)?.atMs ?? 0) <= stage.lossMs);
      check(isOld, "no visible value lacks a chunk", () => `${key}: ${found.message}`);
      stage.count("announced losses", "large value");
      await stage.insist("liveness", ({ keyspace }, call) =>
        keyspace.execute(make.delete(key), call),
      );
    } else {
      chronicle.checkKey(
        "linearizable",
        key,
        found && { ...found.record, key: bytes(key) },
        sinceMs,
      );
    }
  }
  await stage.until("no chunk leaks", () => leftoverOf(stage, keys));
}

/** Checks the rows and the digest of every replica. */
export async function checkReplicas(stage: Stage): Promise<void> {
  await agree(stage);
  await Promise.all(stage.nodes.map(checkLeftovers));
  await checkDigests(stage.machines, (digest) => digest);
}
