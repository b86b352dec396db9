import { hash } from "node:crypto";
import type { ShardId } from "../../../cluster/types.ts";
import type {
  BackupRecord,
  GroupRecord,
  KeyBackupRecord,
} from "../../../storage/backup/records/records.ts";
import { lockOfAnswer, type StampedLock } from "../../../storage/backup/records/lock-records.ts";
import { CodecError } from "../../../storage/codec/wire-codec.ts";
import { groupTtlMs } from "../../../storage/commands/commands.ts";
import { lockValueBytesMax } from "../../../storage/commands/lock-commands.ts";
import { type MovedLock, movedLockBytes } from "../../../storage/commands/moved-locks.ts";
import { decodeOutcome } from "../../../storage/commands/outcome-codec.ts";
import type {
  RestoredAnswer,
  RestoredKey,
  RestoredTime,
} from "../../../storage/commands/restore-commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { nameBytes } from "../../../storage/retries/answer-rows.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { checkLargest } from "../../base/api/restores.ts";
import {
  anyValueBytesMax,
  checkedKey,
  checkValue,
  isHeaderValue,
  type SizeLimits,
} from "../../data/keyspace/limits.ts";
import type { RoutingTable } from "../../routing/retry-loop.ts";
import {
  chunksOf,
  type LargeValue,
  uploadIdLength,
  withManifest,
} from "../../../storage/commands/large-manifest.ts";
import type { ChunkRecord, UploadRecord } from "../../../storage/backup/records/large-records.ts";
import type { DropRecord } from "../../../storage/backup/records/segment-records.ts";
import { delayMsMax, jobErrorBytesMax, withJob } from "../../../storage/commands/job-state.ts";

/** The records for one command of a shard. */
export interface RestoreBatch {
  readonly groups: GroupRecord[];
  readonly answers: RestoredAnswer[];
  readonly keys: RestoredKey[];
  bytes: number;
}

/** Limits of one command, which keep the time to apply it at some milliseconds. */
const loadRecordsMax = 1000;
const loadLocksMax = 250;
const loadBytesMax = 256 * 1024;

/**
 * Validates the records of a request, and groups them into batches by shard. A record that a shard
 * could not apply must be refused here, before it is in a Raft log.
 */
export class RestoreBatches {
  readonly byShard = new Map<ShardId, RestoreBatch[]>();
  /** The beginnings and chunks of large values. Each is a command of its own. */
  readonly parts: (UploadRecord | ChunkRecord)[] = [];
  /** The keys and TTL groups that a standby deletes, by their shards. */
  readonly drops = new Map<ShardId, DropRecord[]>();
  /** The locks of switchovers. Only a standby takes them; see `lockBatches`. */
  readonly #locks: StampedLock[] = [];
  /** Number of keys whose TTL group is on another shard. They get the group's time as their own. */
  ungrouped = 0;
  readonly #table: RoutingTable;
  readonly #limits: SizeLimits;
  readonly #attempt: number | null;
  readonly #groups = new Map<string, GroupRecord>();
  /** The last validated content type, cached because most keys repeat it. */
  #checkedType = "";

  /**
   * `attempt` is null in a restore by prefix. `isWanted` says whether a TTL group is created even
   * if none of its keys is written.
   */
  constructor(
    records: readonly BackupRecord[],
    table: RoutingTable,
    limits: SizeLimits,
    attempt: number | null,
    isWanted: (group: Uint8Array) => boolean,
  ) {
    this.#table = table;
    this.#limits = limits;
    this.#attempt = attempt;
    for (const record of records) {
      if (record.type === "key") {
        this.#addKey(record);
      } else if (record.type === "group") {
        checkTime(record);
        const name = checkedKey(record.name, limits);
        this.#groups.set(latin1Of(name), record);
        if (isWanted(name)) {
          this.#batchFor(table.ring.shardOf(name), name.length).groups.push(record);
        }
      } else if (record.type === "upload" || record.type === "chunk") {
        checkedKey(record.key, limits);
        this.parts.push(restoredPart(record, limits, attempt));
      } else if (record.type === "answer") {
        this.#addAnswer(record);
      } else if (record.type === "drop" && attempt !== null) {
        const shard = table.ring.shardOf(checkedKey(record.name, limits));
        const drops = this.drops.get(shard) ?? [];
        this.drops.set(shard, drops);
        drops.push(record);
      } else {
        throw malformed(`a record of the type ${record.type} does not belong in this request`);
      }
    }
  }

  /** Returns the locks of the segment with this stamp: for each shard, those of each command. */
  lockBatches(stamp: string): ReadonlyMap<ShardId, readonly (readonly MovedLock[])[]> {
    const locks = this.#locks.flatMap((it) => (it.stamp === stamp ? it.lock : []));
    const byShard = Map.groupBy(locks, ({ name }) => this.#table.ring.shardOf(name));
    return new Map([...byShard].map(([shard, all]) => [shard, splitIntoBatches(all)]));
  }

  #addKey(record: KeyBackupRecord): void {
    const { key, value, contentType, version, ttlMs, remainingMs } = record;
    const { ring } = this.#table;
    const shard = ring.shardOf(checkedKey(key, this.#limits));
    checkValue(value, "a key", this.#limits);
    if (contentType !== this.#checkedType && contentType !== "" && !isHeaderValue(contentType)) {
      throw malformed("a key has a content type that cannot be a header");
    }
    this.#checkedType = contentType;
    if (version < 1 || version > countMax) {
      throw malformed(`a key has the version ${version}`);
    }
    let time = ttlMs === null ? null : checkTime({ ttlMs, remainingMs: remainingMs ?? ttlMs });
    let { group } = record;
    if (group !== null) {
      time = this.#groups.get(latin1Of(group)) ?? null;
      if (time === null) {
        throw malformed("the TTL group of a key must precede the key in the same request");
      }
      if (ring.shardOf(group) !== shard) {
        group = null;
        this.ungrouped += 1;
      }
    }
    const bytes = key.length + value.length + contentType.length + (group?.length ?? 0);
    if (record.large !== undefined && value.length > 0) {
      throw malformed("a key has both a value and a manifest");
    }
    const large = record.large && restoredManifest(key, record.large, this.#limits, this.#attempt);
    const restored = withManifest(large, { key, value, contentType, version, time, group });
    const { job } = record;
    const jobBytes = job ? Buffer.byteLength(job.error) + (job.deadLetter?.length ?? 0) : 0;
    if (job !== undefined) {
      const isLong = jobBytes > jobErrorBytesMax + 2 * this.#limits.keyBytesMax;
      if (isLong || job.delayMs > delayMsMax || job.attempts > countMax) {
        throw malformed("the state of a job is beyond its limits");
      }
    }
    this.#batchFor(shard, bytes + jobBytes).keys.push(withJob(job, restored));
  }

  #addAnswer(answer: RestoredAnswer): void {
    const { name, resource, outcome } = answer;
    const stamped = checkedLock(answer);
    if (stamped !== null) {
      this.#locks.push(stamped);
      return;
    }
    if (name.length !== nameBytes || (outcome.length === 0 && this.#attempt === null)) {
      throw malformed("a kept answer is malformed");
    }
    if (outcome.length > 0) {
      // Every replica decodes the answer when it applies a retry.
      checkOutcome(outcome);
    }
    // Without a resource, the retry may arrive at any shard.
    const { shards, ring } = this.#table;
    for (const shard of resource.length === 0 ? shards : [ring.shardOf(resource)]) {
      this.#batchFor(shard, resource.length + outcome.length).answers.push(answer);
    }
  }

  /** Returns a shard's last batch, or starts a new one if a record of this size does not fit. */
  #batchFor(shard: ShardId, bytes: number): RestoreBatch {
    const loads = this.byShard.get(shard) ?? [];
    let load = loads.at(-1);
    if (
      load === undefined ||
      load.bytes + bytes > loadBytesMax ||
      load.keys.length + load.groups.length + load.answers.length >= loadRecordsMax
    ) {
      load = { groups: [], answers: [], keys: [], bytes: 0 };
      loads.push(load);
      this.byShard.set(shard, loads);
    }
    load.bytes += bytes;
    return load;
  }
}

/** Upper limit of versions and times, low enough that later additions cannot overflow. */
const countMax = Math.floor(groupTtlMs / 2);

function checkTime(time: RestoredTime): RestoredTime {
  if (time.ttlMs > countMax) {
    throw malformed(`a record has a time to live of ${time.ttlMs} ms`);
  }
  return time;
}

/** Decodes a lock, which backups store as an answer record. Returns null for a real answer. */
function checkedLock(answer: RestoredAnswer): StampedLock | null {
  let stamped;
  try {
    stamped = lockOfAnswer(answer);
  } catch (error) {
    throw error instanceof CodecError ? malformed("a lock is malformed") : error;
  }
  if (stamped === null) {
    return null;
  }
  const { lock } = stamped;
  const times = [lock.ttlMs, lock.remainingMs, lock.terms?.policy?.backoffMs ?? 0];
  const isLong = lock.value.length > lockValueBytesMax || movedLockBytes(lock) > loadBytesMax;
  if (lock.name.length === 0 || isLong || Math.max(...times) > countMax) {
    throw malformed("a lock is beyond its limits");
  }
  return stamped;
}

function splitIntoBatches(locks: readonly MovedLock[]): MovedLock[][] {
  const batches: MovedLock[][] = [];
  let bytes = Infinity;
  for (const lock of locks) {
    if (bytes >= loadBytesMax || batches.at(-1)?.length === loadLocksMax) {
      batches.push([]);
      bytes = 0;
    }
    batches.at(-1)?.push(lock);
    bytes += movedLockBytes(lock);
  }
  return batches;
}

function checkOutcome(outcome: Uint8Array): void {
  try {
    decodeOutcome(outcome);
  } catch (error) {
    throw error instanceof CodecError ? malformed("a kept answer is malformed") : error;
  }
}

/** Returns the error for a batch that is not valid. */
export function malformed(detail: string): ServiceError {
  return new ServiceError("bad_request", detail);
}

/** Limits of a large value in a backup. They are far above those of any setting. */
const chunksMax = 2 ** 24;
const chunkBytesMax = 1024 * 1024;

/** Returns the manifest that the cluster stores for one of a request. Throws if it is refused. */
function restoredManifest(
  key: Uint8Array,
  large: LargeValue,
  limits: SizeLimits,
  attempt: number | null,
): LargeValue {
  if (large.chunkBytes > chunkBytesMax || chunksOf(large) > chunksMax) {
    throw new ServiceError("bad_request", "a large value has too many or too large chunks");
  }
  checkLargest(large.sizeBytes, anyValueBytesMax(limits), "large value");
  return { ...large, id: restoredId(key, large.id, attempt) };
}

/** Returns a record of a large value as the cluster stores it. Throws if it is refused. */
function restoredPart(
  record: UploadRecord | ChunkRecord,
  limits: SizeLimits,
  attempt: number | null,
): UploadRecord | ChunkRecord {
  if (record.type === "upload") {
    return { ...record, large: restoredManifest(record.key, record.large, limits, attempt) };
  }
  if (record.bytes.length > chunkBytesMax || record.index >= chunksMax) {
    throw new ServiceError("bad_request", "a chunk is too large, or has too high an index");
  }
  return { ...record, id: restoredId(record.key, record.id, attempt) };
}

/**
 * Derives an upload id by hashing, so that it cannot collide with another key's or a client's. It
 * includes the attempt, because a shard keeps the ids of an abandoned attempt as retired.
 */
function restoredId(key: Uint8Array, id: string, attempt: number | null): string {
  const origin = Buffer.from(attempt === null ? id : `#${attempt}#${id}`);
  return hash("sha256", Buffer.concat([origin, key]), "hex").slice(0, uploadIdLength);
}
