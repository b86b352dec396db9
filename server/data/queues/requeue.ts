import type { Fence, KeyRecord } from "../../../storage/commands/commands.ts";
import { newJob } from "../../../storage/commands/job-state.ts";
import type { ScanItem } from "../../../storage/commands/queries.ts";
import { endOfPrefix, startsWith } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { afterWrite, isRefusal } from "../../base/api/writes.ts";
import { checkSeparator } from "./policy.ts";
import type { Call } from "../keyspace/call.ts";
import type { Keyspace } from "../keyspace/keyspace.ts";
import { checkedKey } from "../keyspace/limits.ts";
import { moveKey, moveMsOf, withSuffix } from "./move-key.ts";

/** The keys to move: up to `limit` with the prefix `from`, beginning at `start`. */
export interface RequeueRequest {
  readonly from: Uint8Array;
  readonly to: Uint8Array;
  readonly start: Uint8Array;
  readonly limit: number;
}

/** Maximum number of keys that move at the same time, and the size at which no more join them. */
const movesMax = 20;
const movingBytes = 256 * 1024;
/** Number of times that a key is read again if it has changed, or its new name is taken. */
const triesMax = 8;
/** All requests share this name, so a repetition takes over the locks of a node that has died. */
const owner = "flotilla requeue";

/**
 * Moves keys to another prefix, each in one step, and without their failures. Jobs that workers
 * have stay. Returns the number of moved keys, and the key at which the next request begins.
 */
export async function requeue(
  keyspace: Keyspace,
  { from, to, start, limit }: RequeueRequest,
  call: Call,
): Promise<{ readonly moved: number; readonly next: Uint8Array | null }> {
  checkSeparator(checkedKey(from, keyspace.limits), "the prefix in from");
  checkSeparator(checkedKey(to, keyspace.limits), "the prefix in to");
  if (startsWith(from, to) || startsWith(to, from)) {
    throw new ServiceError("bad_request", "neither of the two prefixes may begin with the other");
  }
  const range = { prefix: from, start, end: endOfPrefix(from), delimiter: null, keysOnly: false };
  const page = { limit, bytesMax: movingBytes, consistency: { type: "linearizable" } } as const;
  const listing = await keyspace.scan({ ...range, ...page }, call);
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
      const moves = items.map(async ({ key, record }) => {
        const name = Buffer.concat([to, key.subarray(from.length)]);
        const isMoved = await unlessTaken(keyspace, key, record, call, (fence) =>
          moveJob(keyspace, fence, record, name, call),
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
  listed: KeyRecord,
  name: Uint8Array,
  call: Call,
): Promise<boolean> {
  const from = fence.lock;
  const query = { type: "get", key: from } as const;
  let [record, to] = [listed, name];
  for (let tries = 0; tries < triesMax; tries++) {
    const delayMs = record.job?.delayMs ?? 0;
    const job = delayMs > 0 && { job: { ...newJob, delayMs } };
    if (await moveKey(keyspace, { from, record, to, fence, ...job }, call)) {
      return true;
    }
    const now = (await keyspace.query(query, { type: "linearizable" }, call)).value.record;
    if (now === null) {
      return false;
    }
    if (now.modRevision === record.modRevision) {
      const suffix = `~${now.modRevision}${to === name ? "" : `.${tries}`}`;
      to = withSuffix(name, suffix, keyspace.limits.keyBytesMax);
    }
    record = now;
  }
  throw new ServiceError("precondition_failed", "a key changes too often to be moved");
}
