import type { Fence, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { endOfPrefix, keyAfter, latin1Of } from "../../../storage/disk/key-ranges.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import { ServiceError, errorForClient } from "../../base/api/errors.ts";
import { afterWrite } from "../../base/api/writes.ts";
import type { Call } from "./call.ts";
import { choicesOf, type KeyedChoices } from "./choices.ts";
import { isUnknown } from "./deletion-log.ts";
import type { Gatekeeper } from "./gatekeeper.ts";
import { KeyDeletions } from "./key-deletions.ts";
import type { SizeLimits } from "./limits.ts";
import { MergedScan } from "./merged-scan.ts";
import { requireShardOfFence } from "./shard-rules.ts";

/** The keys to delete. */
export interface DeletePrefixRequest {
  readonly prefix: Uint8Array;
  /** The key from which an earlier deletion continues. Null: the first key with the prefix. */
  readonly start: Uint8Array | null;
  /** Maximum number of keys to delete. */
  readonly limit: number;
  readonly fence: Fence | null;
  readonly idempotency?: IdempotencyKey | null;
}

/** The effect of a deletion by prefix. */
export interface DeletePrefixResult {
  /** Number of keys that have certainly been deleted. */
  readonly count: number;
  /** Set if further keys may have been deleted. */
  readonly isAtLeast?: boolean;
  /** The key from which the deletion must continue. Null if it is complete. */
  readonly next: Uint8Array | null;
  /** Whether an earlier request with the same Idempotency-Key has chosen the keys. */
  readonly replayed?: boolean;
}

/** Limits of the keys that are deleted at the same time. */
const stepKeys = 1024;
const stepBytes = 256 * 1024;
/** Size at which a choice is full. With two more keys, it still fits into a kept answer. */
const choiceBytes = stateLimits.answerBytesMax - 9 * 1024;

/**
 * Deletes the first keys with a prefix, in byte order.
 *
 * Each key is a write of its own, so the request is not atomic. If a deletion or the scan fails
 * after deletions have succeeded, `next` is the first key that may be left. If none has succeeded,
 * the function throws the error.
 */
export async function deletePrefix(
  gatekeeper: Gatekeeper,
  limits: SizeLimits,
  { prefix, start, limit, fence, idempotency = null }: DeletePrefixRequest,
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
  const position = start ?? prefix;
  const scanFrom = (first: Uint8Array): MergedScan =>
    new MergedScan(gatekeeper, call, {
      prefix,
      start: first,
      end: endOfPrefix(prefix),
      keysOnly: true,
      limit,
      bytesMax: limits.pageBytesMax,
      consistency: { type: "linearizable" },
    });
  // One Idempotency-Key serves all pages of a deletion.
  const page = idempotency && { ...idempotency, key: `${idempotency.key}\n${latin1Of(position)}` };
  const choices = choicesOf(gatekeeper, prefix, page);
  const deletions = new KeyDeletions(gatekeeper, call, fence, onDeleted);
  return choices === null
    ? deleteScanned(deletions, scanFrom(position), position, limit)
    : deleteOnce(deletions, { choices, call, scanFrom }, position, limit);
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
    let chosen: Chosen;
    try {
      chosen = await choose(scan, Math.min(left, stepKeys), stepBytes);
    } catch (error) {
      if (count === 0) {
        throw error;
      }
      return { count, next };
    }
    left -= chosen.keys.length;
    const { deleted, errors, firstFailed } = await deletions.run(chosen.keys, null);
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
    next = chosen.next;
  }
  return { count, next };
}

/** The parts that a deletion with an Idempotency-Key needs to choose its keys. */
interface Chooser {
  readonly choices: KeyedChoices;
  readonly call: Call;
  readonly scanFrom: (start: Uint8Array) => MergedScan;
}

/**
 * Deletes keys for a request with an Idempotency-Key. Only a lost fence, which every repetition
 * meets at the same key, gives a partial answer. After another failure, a repetition goes on.
 */
async function deleteOnce(
  deletions: KeyDeletions,
  { choices, call, scanFrom }: Chooser,
  start: Uint8Array,
  limit: number,
): Promise<DeletePrefixResult> {
  let count = 0;
  let replayed = true;
  let next: Uint8Array | null = start;
  try {
    for (let left = limit; left > 0 && next !== null; choices.next()) {
      const own = await choose(scanFrom(next), left, choiceBytes);
      const kept = await choices.keep([own.next ?? new Uint8Array(0), ...own.keys], call.step());
      const [after, ...keys]: readonly Uint8Array[] = kept?.choice ?? [];
      replayed &&= kept?.replayed === true;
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

/** Some keys of a scan, and the position after them. It is null at the end of the scan. */
interface Chosen {
  readonly keys: readonly Uint8Array[];
  readonly next: Uint8Array | null;
}

async function choose(scan: MergedScan, limit: number, bytesMax: number): Promise<Chosen> {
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
