/**
 * Preserves the delay of a job that a program reads and writes back. From feature level 7 on, nodes
 * do this themselves. Below it, the client must read the delay with an extra list request, so it
 * does that only for keys that `enqueue` has named.
 */
import { idOf } from "../../base/binary-keys.ts";
import { hasCode, NotDoneError, nullOn } from "../../base/errors.ts";
import { now } from "../../base/time.ts";
import { decodeUtf8 } from "../../base/values.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import * as wire from "../../connection/http/wire.ts";

/** The member that makes a put keep its delay: `keep`, or else the rest of the delay, if any. */
export interface KeptDelay {
  readonly delay?: string;
}

/** Time after which a client asks again for a `delay` of `keep`, which its cluster has refused. */
const askAgainMs = 60_000;
const delayMsMax = 366 * 86_400_000;
const readsAtOnce = 16;
const jobNamePattern = /\d{15}-\d{6}-[\w-]+$/;
const refusedMs = new WeakMap<Caller, number>();

/**
 * Sends puts that hold only if their keys are unchanged. `send` gets the members for each key. If
 * the cluster cannot keep delays, they are read, and written again with their remaining time.
 *
 * @param mayRepeat false if `send` can be called only once
 */
export async function keepingDelays<T>(
  caller: Caller,
  keys: readonly Uint8Array[],
  options: CallOptions,
  send: (members: readonly KeptDelay[]) => Promise<T>,
  mayRepeat = true,
): Promise<T> {
  const first = keys.find(isEnqueued);
  if (first === undefined) {
    return send(keys.map(() => ({})));
  }
  const startMs = now();
  const asks = startMs - (refusedMs.get(caller) ?? -Infinity) >= askAgainMs;
  const call = { timeout: options.timeout ?? caller.timeoutMs, signal: options.signal };
  if (asks) {
    let isAccepted = false;
    const sendKeeping = (): Promise<T> => send(keys.map(() => ({ delay: "keep" })));
    try {
      if (mayRepeat) {
        return await sendKeeping();
      }
      await tryKeeping(caller, first, call);
      isAccepted = true;
    } catch (error) {
      const isRefused = hasCode(error, "bad_request", "unknown_parameter");
      if (!isRefused || !(error instanceof NotDoneError)) {
        throw error;
      }
    }
    if (isAccepted) {
      return sendKeeping();
    }
  }
  const members: KeptDelay[] = [];
  for (let at = 0; at < keys.length; at += readsAtOnce) {
    const some = keys.slice(at, at + readsAtOnce);
    members.push(...(await Promise.all(some.map((key) => copiedDelayOf(caller, key, call)))));
  }
  const result = await send(members);
  if (asks) {
    refusedMs.set(caller, startMs);
  }
  return result;
}

/** Like `keepingDelays`, for the operations of a batch, or those that follow `compare`. */
export function keepingDelaysOf<T>(
  caller: Caller,
  operations: readonly wire.Document[],
  compare: readonly wire.Document[],
  options: CallOptions,
  send: (operations: readonly wire.Document[]) => Promise<T>,
): Promise<T> {
  const compared = new Set(compare.filter(isUnchanged).map((each) => idOf(wire.keyOf(each))));
  const puts = operations.filter(
    (each) =>
      each["op"] === "put" &&
      (each["delay"] ?? each["at"]) === undefined &&
      (each["if_match"] !== undefined ||
        (compared.size > 0 && compared.has(idOf(wire.keyOf(each))))),
  );
  const keys = puts.map((each) => wire.keyOf(each));
  return keepingDelays(caller, keys, options, (members) => {
    const added = new Map(puts.map((each, at) => [each, members[at]]));
    return send(
      operations.map((each) => (added.has(each) ? { ...each, ...added.get(each) } : each)),
    );
  });
}

function isEnqueued(key: Uint8Array): boolean {
  return jobNamePattern.test(decodeUtf8(key.subarray(-64)));
}

/** Returns whether a comparison requires a key to be as it was read. */
function isUnchanged({ op, target, value }: wire.Document): boolean {
  const isCounter = target === "revision" || target === "version";
  return op === "=" && (isCounter ? value !== "0" : target === "value" || target === "number");
}

/** Sends a put that cannot succeed. Throws if the cluster refuses its `delay`. */
async function tryKeeping(caller: Caller, key: Uint8Array, options: CallOptions): Promise<void> {
  const path = wire.keyPath(key, { delay: "keep" });
  const headers = wire.conditionHeaders(String(Number.MAX_SAFE_INTEGER));
  await caller
    .call({ method: "PUT", kind: "read", path, key, headers }, options)
    .catch(nullOn("precondition_failed"));
}

async function copiedDelayOf(
  caller: Caller,
  key: Uint8Array,
  options: CallOptions,
): Promise<KeptDelay> {
  if (!isEnqueued(key)) {
    return {};
  }
  // A user who may not read the key does not write back what it has read.
  const state = await jobStateOf(caller, key, "linearizable", options).catch(nullOn("forbidden"));
  const restMs = state?.["delay_ms"];
  // Unlike a copy of the state, a delay is refused if the key would expire first.
  return typeof restMs === "number" ? { delay: `${Math.min(restMs, delayMsMax)}ms` } : {};
}

/** Reads the `job_state` of one key, which only lists have. */
export async function jobStateOf(
  caller: Caller,
  key: Uint8Array,
  consistency: string,
  options: CallOptions = {},
): Promise<wire.Document | undefined> {
  const prefix = Array.from(key, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
  const query = { consistency, limit: 1, keys_only: true };
  const path = `${wire.pathWith(wire.paths.range, query)}&prefix=${prefix}`;
  const { body } = await caller.call({ method: "GET", kind: "read", path }, options);
  const [item] = wire.listOf(wire.parseDocument(body)["items"]);
  const isFound = item !== undefined && idOf(wire.keyOf(item)) === idOf(key);
  return isFound ? (item["job_state"] as wire.Document | undefined) : undefined;
}
