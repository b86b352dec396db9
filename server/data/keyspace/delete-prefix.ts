import type { Fence } from "../../../storage/commands/commands.ts";
import { endOfPrefix, keyAfter } from "../../../storage/disk/key-ranges.ts";
import { ServiceError, errorForClient } from "../../base/api/errors.ts";
import type { Call } from "./call.ts";
import { isUnknown } from "./deletion-log.ts";
import type { Guard } from "./guard.ts";
import type { Limits } from "./limits.ts";
import { MergedScan } from "./merged-scan.ts";
import { successOf } from "./results.ts";
import { requireShardOfFence } from "./shard-rules.ts";

/** The keys to delete. */
export interface DeletePrefixRequest {
  readonly prefix: Uint8Array;
  /** The key from which an earlier deletion continues. Null: the first key with the prefix. */
  readonly start: Uint8Array | null;
  /** Maximum number of keys to delete. */
  readonly limit: number;
  readonly fence: Fence | null;
}

/** The effect of a deletion by prefix. */
export interface Deleted {
  /** Number of keys that have certainly been deleted. */
  readonly count: number;
  /** The key from which the deletion must continue. Null if it is complete. */
  readonly next: Uint8Array | null;
}

/**
 * Maximum number of deletions at the same time. Each deletion may have to read and rewrite a large
 * value.
 */
const deletionsMax = 50;

/**
 * Deletes the first keys with a prefix, in byte order.
 *
 * Each key is deleted by a command of its own, so the request is not atomic. If a deletion or the
 * scan fails after deletions have succeeded, `next` is the first key that may be left. If none has
 * succeeded, the function throws the error.
 */
export async function deletePrefix(
  guard: Guard,
  limits: Limits,
  { prefix, start, limit, fence }: DeletePrefixRequest,
  call: Call,
  onDeleted: (count: number, isExact: boolean) => void,
): Promise<Deleted> {
  // An empty prefix would delete everything, and is usually a variable without a value in a script.
  if (prefix.length === 0) {
    throw new ServiceError("bad_request", "DELETE needs a key, or a ?prefix= that is not empty");
  }
  await guard.started(call.context());
  if (fence !== null) {
    requireShardOfFence(guard.map, prefix, fence);
  }
  let position = start ?? prefix;
  const scan = new MergedScan(guard, call, {
    prefix,
    start: position,
    end: endOfPrefix(prefix),
    keysOnly: true,
    limit,
    bytesMax: limits.pageBytesMax,
    consistency: { type: "linearizable" },
  });
  let count = 0;
  let next = await scan.peek();
  for (let left = limit; left > 0 && next !== null;) {
    const keys: Uint8Array[] = [];
    const first = next.key;
    try {
      while (next !== null && keys.length < Math.min(left, deletionsMax)) {
        keys.push(next.key);
        position = keyAfter(next.key);
        await scan.take();
        next = await scan.peek();
      }
    } catch (error) {
      if (count === 0) {
        throw error;
      }
      return { count, next: first };
    }
    left -= keys.length;
    const results = await deleteKeys(guard, call, keys, fence);
    const deleted = results.filter((result) => result === true).length;
    count += deleted;
    onDeleted(deleted, !results.some(isUnknown));
    const errors = results.filter((result) => result instanceof ServiceError);
    // Report an unknown outcome before any other error. Otherwise the client would conclude that
    // nothing has changed.
    const failure = errors.find(isUnknown) ?? errors[0];
    if (failure !== undefined && count === 0) {
      throw failure;
    }
    const failed = keys.find((_key, at) => results[at] instanceof ServiceError);
    if (failed !== undefined) {
      return { count, next: failed };
    }
  }
  return { count, next: next === null ? null : position };
}

/** Deletes keys at the same time. Returns for each whether it existed, or its error. */
async function deleteKeys(
  guard: Guard,
  call: Call,
  keys: readonly Uint8Array[],
  fence: Fence | null,
): Promise<readonly (boolean | ServiceError)[]> {
  const part = call.part();
  const context = { ...call.step(), signal: null, hold: part.hold };
  const deleteKey = async (key: Uint8Array): Promise<boolean> => {
    const command = { type: "delete", key, condition: null, fence, wantPrevious: false } as const;
    const served = call.saw(await guard.execute(command, context, null));
    return successOf("delete", served).value.result.deleted;
  };
  const deletions = keys.map((key) => deleteKey(key).catch(errorForClient));
  return Promise.all(deletions).finally(part.release);
}
