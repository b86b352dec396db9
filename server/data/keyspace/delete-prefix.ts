import type { Fence, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { endOfPrefix, keyAfter, latin1Of } from "../../../storage/disk/key-ranges.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import { ServiceError, errorForClient } from "../../base/api/errors.ts";
import type { Choices } from "../../base/api/service.ts";
import { afterWrite } from "../../base/api/writes.ts";
import type { Call } from "./call.ts";
import { choicesOf } from "./choices.ts";
import { isUnknown } from "./deletion-log.ts";
import type { Guard } from "./guard.ts";
import type { Limits } from "./limits.ts";
import { MergedScan } from "./merged-scan.ts";
import { type Executed, successOf } from "./results.ts";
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
export interface Deleted {
  /** Number of keys that have certainly been deleted. */
  readonly count: number;
  /** The key from which the deletion must continue. Null if it is complete. */
  readonly next: Uint8Array | null;
  /** Whether an earlier request with the same Idempotency-Key has chosen the keys. */
  readonly replayed?: boolean;
}

/**
 * Maximum number of deletions at the same time. Each deletion may have to read and rewrite a large
 * value.
 */
const deletionsMax = 50;
/** Size at which a choice is full. With two more keys, it still fits into a kept answer. */
const choiceBytes = stateLimits.answerBytesMax - 9 * 1024;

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
  { prefix, start, limit, fence, idempotency = null }: DeletePrefixRequest,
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
  const position = start ?? prefix;
  const scanFrom = (first: Uint8Array): MergedScan =>
    new MergedScan(guard, call, {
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
  const choices = choicesOf(guard, prefix, page);
  const parts = { call, scanFrom, onDeleted };
  const plain: Executor = { execute: (command, context) => guard.execute(command, context, null) };
  return choices === null
    ? deleteScanned(plain, parts, position, limit, fence)
    : deleteOnce(choices, parts, position, limit, fence);
}

interface Parts {
  readonly call: Call;
  readonly scanFrom: (start: Uint8Array) => MergedScan;
  readonly onDeleted: (count: number, isExact: boolean) => void;
}

async function deleteScanned(
  plain: Executor,
  { call, scanFrom, onDeleted }: Parts,
  start: Uint8Array,
  limit: number,
  fence: Fence | null,
): Promise<Deleted> {
  const scan = scanFrom(start);
  let position = start;
  let count = 0;
  let next = (await scan.fill()) ? scan.peek() : null;
  for (let left = limit; left > 0 && next !== null;) {
    const keys: Uint8Array[] = [];
    const first = next.key;
    try {
      while (next !== null && keys.length < Math.min(left, deletionsMax)) {
        keys.push(next.key);
        position = keyAfter(next.key);
        scan.take();
        next = scan.peek() ?? ((await scan.fill()) ? scan.peek() : null);
      }
    } catch (error) {
      if (count === 0) {
        throw error;
      }
      return { count, next: first };
    }
    left -= keys.length;
    const results = await deleteKeys(plain, call, keys, fence);
    const deleted = results.filter(hasDeleted).length;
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

type Executor = Pick<Choices, "execute">;
type KeyResult = Executed<"delete">["value"] | ServiceError;

/**
 * Deletes keys for a request with an Idempotency-Key. Only a lost fence, which every repetition
 * meets at the same key, gives a partial answer. After another failure, a repetition goes on.
 */
async function deleteOnce(
  choices: Choices,
  { call, scanFrom, onDeleted }: Parts,
  start: Uint8Array,
  limit: number,
  fence: Fence | null,
): Promise<Deleted> {
  let [count, replayed] = [0, true];
  let next: Uint8Array | null = start;
  try {
    for (let left = limit; left > 0 && next !== null; choices.next()) {
      const kept = await choices.keep(await choose(scanFrom(next), left), call.step());
      const [after, ...keys]: readonly Uint8Array[] = kept?.choice ?? [];
      replayed &&= kept?.replayed === true;
      next = after?.length ? after : null;
      left -= keys.length;
      while (keys.length > 0) {
        const some = keys.splice(0, deletionsMax);
        const results = await deleteKeys(choices, call, some, fence);
        const deleted = results.filter(hasDeleted);
        count += deleted.length;
        onDeleted(deleted.filter((each) => !each.replayed).length, !results.some(isUnknown));
        const errors = results.filter((result) => result instanceof ServiceError);
        const failure = errors.find(isUnknown) ?? errors.find(({ code }) => code !== "lock_lost");
        const failed = some.find((_key, at) => results[at] instanceof ServiceError);
        if (failed !== undefined && (failure !== undefined || count === 0)) {
          throw failure ?? errorForClient(errors[0]);
        }
        if (failed !== undefined) {
          return { count, next: failed, replayed };
        }
      }
    }
  } catch (error) {
    throw count === 0 ? error : afterWrite("keys are deleted", error);
  }
  return { count, next, replayed };
}

/** Returns the position after the next keys of a scan, empty at its end, and then these keys. */
async function choose(scan: MergedScan, limit: number): Promise<readonly Uint8Array[]> {
  const keys: Uint8Array[] = [];
  let next = (await scan.fill()) ? scan.peek() : null;
  for (let bytes = 0; next !== null && keys.length < limit && bytes < choiceBytes;) {
    keys.push(next.key);
    bytes += next.key.length + 2;
    scan.take();
    next = scan.peek() ?? ((await scan.fill()) ? scan.peek() : null);
  }
  const last = keys.at(-1);
  return [next === null || last === undefined ? new Uint8Array(0) : keyAfter(last), ...keys];
}

function hasDeleted(result: KeyResult): result is Exclude<KeyResult, ServiceError> {
  return !(result instanceof ServiceError) && result.result.deleted;
}

/** Deletes keys at the same time. Returns the outcome or the error of each. */
async function deleteKeys(
  executor: Executor,
  call: Call,
  keys: readonly Uint8Array[],
  fence: Fence | null,
): Promise<readonly KeyResult[]> {
  const part = call.part();
  const context = { ...call.step(), signal: null, hold: part.hold };
  const deleteKey = async (key: Uint8Array): Promise<KeyResult> => {
    const command = { type: "delete", key, condition: null, fence, wantPrevious: false } as const;
    const served = call.saw(await executor.execute(command, context));
    return successOf("delete", served).value;
  };
  const deletions = keys.map((key) => deleteKey(key).catch(errorForClient));
  return Promise.all(deletions).finally(part.release);
}
