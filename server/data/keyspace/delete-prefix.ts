import type { Fence, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { keyAfter, latin1Of } from "../../../storage/disk/key-ranges.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import { ServiceError, errorForClient } from "../../base/api/errors.ts";
import { afterWrite } from "../../base/api/writes.ts";
import type { Call } from "./call.ts";
import { choicesOf, type KeyedChoices } from "./choices.ts";
import { isUnknown } from "./deletion-log.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { KeyDeletions } from "./key-deletions.ts";
import type { SizeLimits } from "./limits.ts";
import { type KeyBounds, rangeOf } from "./listing.ts";
import { MergedScan } from "./merged-scan.ts";
import { requireShardOfFence } from "./shard-rules.ts";

/** The keys to delete. */
export interface DeletePrefixRequest {
  readonly prefix: Uint8Array;
  /** Limits the deletion to a part of the keys with the prefix. */
  readonly bounds?: KeyBounds;
  /** The `next` of an earlier call, to resume it. Null starts at the first key. */
  readonly start: Uint8Array | null;
  readonly limit: number;
  readonly fence: Fence | null;
  readonly idempotency?: IdempotencyKey | null;
}

/** The effect of a deletion by prefix. */
export interface DeletePrefixResult {
  /** Number of keys that have certainly been deleted. */
  readonly count: number;
  /** Set if `count` is only a lower bound, because some deletions have an unknown outcome. */
  readonly isAtLeast?: boolean;
  /** The key at which to resume the deletion. Null if it is complete. */
  readonly next: Uint8Array | null;
  /** Whether an earlier request with the same Idempotency-Key has batch the keys. */
  readonly replayed?: boolean;
}

/** Maximum number and total size of the keys in one batch of concurrent deletions. */
const batchKeysMax = 1024;
const batchBytesMax = 256 * 1024;
/** Size limit of a batch that is stored for retries. The margin leaves space for two more keys. */
const storedBatchBytesMax = stateLimits.answerBytesMax - 9 * 1024;

/**
 * Deletes the first keys with a prefix, in byte order.
 *
 * Each key is a write of its scanned, so the request is not atomic. If a deletion or the scan fails
 * after deletions have succeeded, `next` is the first key that may be left. If none has succeeded,
 * the function throws the error.
 */
export async function deletePrefix(
  gatekeeper: Gatekeeper,
  limits: SizeLimits,
  { prefix, bounds, start, limit, fence, idempotency = null }: DeletePrefixRequest,
  call: Call,
  onDeleted: (count: number, isExact: boolean) => void,
): Promise<DeletePrefixResult> {
  // An empty prefix would delete everything, and is usually a variable without a value in a script.
  if (prefix.length === 0) {
    throw new ServiceError("bad_request", "DELETE needs a key, or a ?prefix= that is not empty");
  }
  await gatekeeper.readiness.wait(call.context());
  if (fence !== null) {
    requireShardOfFence(gatekeeper.map, prefix, fence);
  }
  const range = rangeOf(prefix, bounds?.start ?? null, bounds?.end ?? null);
  const position = start ?? range.start;
  const scanFrom = (first: Uint8Array): MergedScan =>
    new MergedScan(gatekeeper, call, {
      prefix,
      start: first,
      end: range.end,
      keysOnly: true,
      limit,
      bytesMax: limits.pageBytesMax,
      consistency: { type: "linearizable" },
    });
  // The client sends the same Idempotency-Key for every page, so append the page's cursor.
  const cursor = latin1Of(start ?? prefix);
  const page = idempotency && { ...idempotency, key: `${idempotency.key}\n${cursor}` };
  const choices = choicesOf(gatekeeper, prefix, page);
  const deletions = new KeyDeletions(gatekeeper, call, fence, onDeleted);
  return choices === null
    ? deleteScanned(deletions, scanFrom(position), position, limit)
    : deleteIdempotently(deletions, { choices, call, scanFrom }, position, limit);
}

async function deleteScanned(
  deletions: KeyDeletions,
  scan: MergedScan,
  start: Uint8Array,
  limit: number,
): Promise<DeletePrefixResult> {
  let count = 0;
  let next: Uint8Array | null = start;
  for (let left = limit; left > 0 && next !== null;) {
    let batch: KeyBatch;
    try {
      batch = await readBatch(scan, Math.min(left, batchKeysMax), batchBytesMax);
    } catch (error) {
      if (count === 0) {
        throw error;
      }
      return { count, next };
    }
    left -= batch.keys.length;
    const { deleted, errors, firstFailed } = await deletions.run(batch.keys, null);
    count += deleted;
    // Report an unknown outcome before any other error. Otherwise the client would conclude that
    // nothing has changed.
    const failure = errors.find(isUnknown) ?? errors[0];
    if (failure !== undefined && count === 0) {
      throw failure;
    }
    if (firstFailed !== null) {
      return { count, next: firstFailed, isAtLeast: isUnknown(failure) };
    }
    next = batch.next;
  }
  return { count, next };
}

/** The parts that a deletion with an Idempotency-Key needs to choose its keys. */
interface BatchSource {
  readonly choices: KeyedChoices;
  readonly call: Call;
  readonly scanFrom: (start: Uint8Array) => MergedScan;
}

/**
 * Deletes keys for a request with an Idempotency-Key. A retry must not delete keys that were
 * written since the first attempt. So each batch of keys (a "choice") is stored in the prefix's
 * shard before it is deleted, and a retry gets the stored batch instead of its own scan.
 *
 * All attempts must give the same answer. So only a lost lock, which stops each of them at the same
 * key, gives a partial result. Any other failure throws, and a retry completes the work.
 */
async function deleteIdempotently(
  deletions: KeyDeletions,
  { choices, call, scanFrom }: BatchSource,
  start: Uint8Array,
  limit: number,
): Promise<DeletePrefixResult> {
  let count = 0;
  let replayed = true;
  let next: Uint8Array | null = start;
  try {
    for (let left = limit; left > 0 && next !== null; choices.next()) {
      const scanned = await readBatch(scanFrom(next), left, storedBatchBytesMax);
      // The first element is the key at which the scan resumes, or empty at the end of the scan.
      const stored = await choices.keep(
        [scanned.next ?? new Uint8Array(0), ...scanned.keys],
        call.step(),
      );
      const [after, ...keys]: readonly Uint8Array[] = stored?.choice ?? [];
      replayed &&= stored?.replayed === true;
      next = after?.length ? after : null;
      left -= keys.length;
      const { deleted, errors, firstFailed } = await deletions.run(keys, choices.key());
      count += deleted;
      const failure = errors.find(isUnknown) ?? errors.find(({ code }) => code !== "lock_lost");
      if (firstFailed !== null && (failure !== undefined || count === 0)) {
        throw failure ?? errorForClient(errors[0]);
      }
      if (firstFailed !== null) {
        return { count, next: firstFailed, replayed };
      }
    }
  } catch (error) {
    throw count === 0 ? error : afterWrite("keys are deleted", error);
  }
  return { count, next, replayed };
}

/** Consecutive keys of a scan. `next` is where the scan resumes, or null at its end. */
interface KeyBatch {
  readonly keys: readonly Uint8Array[];
  readonly next: Uint8Array | null;
}

async function readBatch(scan: MergedScan, limit: number, bytesMax: number): Promise<KeyBatch> {
  const keys: Uint8Array[] = [];
  let next = (await scan.fill()) ? scan.peek() : null;
  for (let bytes = 0; next !== null && keys.length < limit && bytes < bytesMax;) {
    keys.push(next.key);
    bytes += next.key.length + 2;
    scan.take();
    next = scan.peek() ?? ((await scan.fill()) ? scan.peek() : null);
  }
  const last = keys.at(-1);
  return { keys, next: next === null || last === undefined ? null : keyAfter(last) };
}
