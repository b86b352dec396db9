import { randomName } from "../../base/encoding.ts";
import { afterChange, FlotillaError, isFinal } from "../../base/errors.ts";
import type { Operation } from "../../base/operations.ts";
import { milliseconds, now } from "../../base/time.ts";
import { keyBytes, type Key } from "../../base/values.ts";
import type { ApiAnswer, ApiRequest, Caller } from "../../connection/caller.ts";
import { answerWith, isWorthRepeating } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { loadAll } from "../large/load.ts";
import { callOptionsOf, type KeyOptions, type LoadOptions } from "../shared/options.ts";
import { peekEntry } from "../shared/read.ts";
import { noteWritten } from "./group-keys.ts";

/** Maximum number of attempts of a batch. Few are enough, because a node waits for a leader. */
const batchAttemptsMax = 5;

/** Runs a batch, and repeats the operations that may succeed later. Returns results and errors. */
export async function runBatch(
  caller: Caller,
  given: readonly Operation[],
  options: KeyOptions & LoadOptions,
  headers: Readonly<Record<string, string>> = {},
): Promise<readonly unknown[]> {
  const body = { operations: given.map(wire.operationJson) };
  // The program may change its operations before the answer arrives.
  const operations = body.operations.map(wire.operationOf);
  const { idempotencyKey = randomName() } = options;
  const deadlineMs = now() + milliseconds(options.timeout ?? caller.timeoutMs);
  let results: readonly wire.Document[] = [];
  /** Operations that an earlier attempt may have applied. */
  const uncertain = new Set<number>();
  // Send the same request again. The server applies only the operations that have not succeeded
  // yet.
  for (let attempt = 0; attempt < batchAttemptsMax; attempt++) {
    const startMs = now();
    const how = { ...options, idempotencyKey, timeout: Math.max(0, deadlineMs - startMs) };
    let answer: ApiAnswer;
    try {
      answer = await postJson(caller, wire.paths.batch, body, how, operations[0]?.key, {
        kind: "write",
        headers,
      });
    } catch (error) {
      if (attempt === 0 || !(error instanceof FlotillaError)) {
        throw error;
      }
      // Return the results of the previous attempt. But if this attempt may have been applied,
      // the outcome of the operations that it has repeated is unknown.
      if (error.applied === "unknown") {
        const repeated = results.flatMap((each, at) => (isRepeated(each) ? [at] : []));
        repeated.forEach((at) => uncertain.add(at));
      }
      break;
    }
    // A write that has succeeded stays so, even if its shard does not answer its repetition.
    const earlier = results;
    results = wire.listOf(answerWith(answer, "results")["results"]).map((each, at) => {
      const isWrite = operations[at]?.op !== "get";
      if (isWrite && (answer.followsLostAnswer === true || each["applied"] === "unknown")) {
        uncertain.add(at);
      }
      const before = earlier[at];
      return isWrite && before !== undefined && before["code"] === undefined ? before : each;
    });
    // An attempt that the deadline cuts off would turn refusals into unknown outcomes.
    if (!results.some(isWorthRepeating) || deadlineMs - now() < now() - startMs) {
      break;
    }
  }
  const outcomes = operations.map((operation, at) => {
    const result = results[at] ?? {};
    const { code } = result;
    const isOpen =
      uncertain.has(at) && typeof code === "string" && !isFinal({ code, problem: result });
    return resultOrError(operation, isOpen ? { ...result, applied: "unknown" } : result);
  });
  noteResults(caller, body.operations, results);
  await readOmitted(caller, operations, results, outcomes, options);
  await loadAll(caller, outcomes, options);
  return outcomes;
}

/** Reads the records of touches that were too large for the answer. An error becomes the result. */
async function readOmitted(
  caller: Caller,
  operations: readonly wire.SentOperation[],
  results: readonly wire.Document[],
  outcomes: unknown[],
  options: KeyOptions,
): Promise<void> {
  for (const [at, { key }] of operations.entries()) {
    if (results[at]?.["record_omitted"] === true) {
      outcomes[at] = await peekEntry(caller, key, callOptionsOf(options)).catch((error: unknown) =>
        error instanceof FlotillaError ? afterChange(error) : Promise.reject(error),
      );
    }
  }
}

function noteResults(
  caller: Caller,
  sent: readonly wire.Document[],
  results: readonly wire.Document[],
): void {
  for (const [at, operation] of sent.entries()) {
    if (operation["ttl"] !== undefined && results[at]?.["code"] === undefined) {
      noteWritten(caller, wire.keyOf(operation), operation["ttl"]);
    }
  }
}

/** Returns whether a node runs an operation with this result again when it gets the batch again. */
function isRepeated(result: wire.Document): boolean {
  return result["retryable"] === true || result["code"] === "disk_full";
}

/** Sends a JSON document. `key` decides which node is asked first. */
export function postJson(
  caller: Caller,
  path: string,
  document: object,
  options: KeyOptions,
  key: Key | undefined,
  how: Pick<ApiRequest, "kind" | "priority" | "headers"> = { kind: "write" },
): Promise<ApiAnswer> {
  const { body, headers } = wire.jsonBody(document);
  return caller.call(
    {
      method: "POST",
      path,
      ...how,
      body,
      headers: { ...headers, ...how.headers, ...wire.fenceHeaders(options.fence) },
      ...(key === undefined ? {} : { key: keyBytes(key) }),
    },
    options,
  );
}

function resultOrError(operation: wire.SentOperation, result: wire.Document) {
  const isMiss = result["code"] === "not_found" && ["get", "touch"].includes(operation.op);
  return result["code"] === undefined || isMiss
    ? wire.operationResultOf(operation, result)
    : wire.errorOf(result);
}
