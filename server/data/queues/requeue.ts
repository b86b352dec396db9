import type { Fence, KeyRecord, TtlChange } from "../../../storage/commands/commands.ts";
import { isDelayed, type MaybeJob, newJob } from "../../../storage/commands/job-state.ts";
import type { ScanItem } from "../../../storage/commands/queries.ts";
import { keyAfter, startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { afterWrite, isRefusal } from "../../base/api/writes.ts";
import { checkSeparator } from "./policy.ts";
import type { Call } from "../keyspace/call.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import { checkedKey } from "../keyspace/limits.ts";
import type { Listing } from "../keyspace/listing.ts";
import type { ScanRange } from "../keyspace/merged-scan.ts";
import { moveKey, moveMsOf, withSuffix } from "./move-key.ts";

/** The keys to move: up to `limit` with the prefix `from`, beginning at `start`. */
export interface RequeueRequest {
  readonly from: Uint8Array;
  readonly to: Uint8Array;
  readonly start: Uint8Array;
  readonly limit: number;
  /** If given, no other key moves. It begins with `from`. */
  readonly key?: Uint8Array | undefined;
}

/** Maximum number of keys that move at the same time, and the size at which no more join them. */
const movesMax = 20;
const movingBytes = 256 * 1024;
/** Number of times that a key is read again if it has changed, or its new name is taken. */
const triesMax = 8;
/** All requests share this name, so a repetition takes over the locks of a node that has died. */
const owner = "flotilla requeue";

/**
 * Moves keys to another prefix, each in one step, and without their failures. They keep the rest of
 * their delay and of their time to live. Jobs that workers have stay. Returns the number of moved
 * keys, and the key at which the next request begins.
 */
export async function requeue(
  keyspace: Keyspace,
  { from, to, start, limit, key: only }: RequeueRequest,
  call: Call,
): Promise<{ readonly moved: number; readonly next: Uint8Array | null }> {
  checkSeparator(checkedKey(from, keyspace.limits), "the prefix in from");
  checkSeparator(checkedKey(to, keyspace.limits), "the prefix in to");
  if (startsWith(from, to) || startsWith(to, from)) {
    throw new ServiceError("bad_request", "neither of the two prefixes may begin with the other");
  }
  if (only !== undefined && !startsWith(checkedKey(only, keyspace.limits), from)) {
    throw new ServiceError("bad_request", "the key of the job must begin with the prefix in from");
  }
  const range = only === undefined ? { prefix: from, start, end: null } : rangeOfKey(only);
  const listing = await scan(keyspace, range, limit, call);
  let moved = 0;
  try {
    for (let left = limit; left > 0 && (await listing.hasMore());) {
      const items: ScanItem[] = [];
      let bytes = 0;
      await listing.forEach((item) => {
        if ("key" in item) {
          items.push(item);
          bytes += item.record.large?.sizeBytes ?? item.record.value.length;
        }
        return items.length < Math.min(left, movesMax) && bytes < movingBytes;
      });
      left -= items.length;
      const moves = items.map(async (item) => {
        const { key, record } = item;
        const name = Buffer.concat([to, key.subarray(from.length)]);
        const isMoved = await unlessTaken(keyspace, key, record, call, (fence) =>
          moveJob(keyspace, fence, item, name, call),
        );
        moved += Number(isMoved);
      });
      const errors = (await Promise.allSettled(moves)).flatMap((each) =>
        each.status === "rejected" ? [each.reason as unknown] : [],
      );
      if (errors.length > 0) {
        throw errors.find((error) => !isRefusal(error)) ?? errors[0];
      }
    }
    return { moved, next: (await listing.hasMore()) ? listing.position : null };
  } catch (error) {
    throw moved === 0 ? error : afterWrite("keys have moved", error);
  }
}

type Range = Pick<ScanRange, "prefix" | "start" | "end">;

function rangeOfKey(key: Uint8Array): Range {
  return { prefix: key, start: key, end: keyAfter(key) };
}

/** Reads keys. Only a scan names their TTL groups. */
function scan(keyspace: Keyspace, range: Range, limit: number, call: Call): Promise<Listing> {
  const page = { limit, bytesMax: movingBytes, consistency: { type: "linearizable" } } as const;
  const form = { delimiter: null, keysOnly: false, withGroups: true } as const;
  return keyspace.scan({ ...range, ...page, ...form }, call);
}

/** Holds the lock of a key during its move. Returns false if somebody else has the lock. */
async function unlessTaken(
  keyspace: Keyspace,
  lock: Uint8Array,
  record: KeyRecord,
  call: Call,
  move: (fence: Fence) => Promise<boolean>,
): Promise<boolean> {
  const ttlMs = moveMsOf(record.large?.sizeBytes ?? 0);
  const request = { lock, owner, ttlMs, value: new Uint8Array(0), token: null, waitMs: null };
  try {
    call.beginPhase();
    const { token } = await keyspace.acquireLock({ ...request, stays: false }, call);
    const release = { type: "lock_release", lock, owner, token } as const;
    // A lock that cannot be released expires.
    return await move({ lock, token }).finally(() =>
      call.asNode((own) => keyspace.execute(release, own)).catch(() => {}),
    );
  } catch (error) {
    if (error instanceof ServiceError && ["locked", "lock_lost"].includes(error.code)) {
      return false;
    }
    throw error;
  }
}

/** Moves one key. A name that is taken gets a suffix. Returns false if the key is gone. */
async function moveJob(
  keyspace: Keyspace,
  fence: Fence,
  listed: ScanItem,
  name: Uint8Array,
  call: Call,
): Promise<boolean> {
  const from = fence.lock;
  let item = listed;
  let to = name;
  for (let tries = 0; tries < triesMax; tries++) {
    const { record } = item;
    const move = { from, record, to, fence, ttlMs: restOfTtl(item), ...restOfDelay(record) };
    if (await moveKey(keyspace, move, call)) {
      return true;
    }
    const listing = await scan(keyspace, rangeOfKey(from), 1, call);
    const now = (await listing.hasMore()) ? listing.take() : null;
    if (now === null || !("key" in now)) {
      return false;
    }
    const { modRevision } = now.record;
    if (modRevision === record.modRevision) {
      const suffix = `~${modRevision}${to === name ? "" : `.${tries}`}`;
      to = withSuffix(name, suffix, keyspace.limits.keyBytesMax);
    }
    item = now;
  }
  throw new ServiceError("precondition_failed", "a key changes too often to be moved");
}

function restOfTtl({ group, record }: ScanItem): TtlChange {
  if (group !== undefined) {
    return { group };
  }
  return record.expiresInMs === null ? null : Math.max(1, Math.ceil(record.expiresInMs));
}

function restOfDelay(record: KeyRecord): MaybeJob {
  const { attempts, error, deadLetter } = newJob;
  return record.job && isDelayed(record)
    ? { job: { ...record.job, attempts, error, deadLetter } }
    : {};
}
