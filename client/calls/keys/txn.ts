import { NotDoneError, OutcomeUnknownError } from "../../base/errors.ts";
import { decodeUtf8 } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { loadAll } from "../large/load.ts";
import type { KeyOptions, LoadOptions } from "../shared/options.ts";
import { peekEntry } from "../shared/read.ts";
import { postJson } from "./batch.ts";
import { noteWritten } from "./group-keys.ts";

/** A client that tries again if a comparison is false, and that the node counts for its key. */
export interface Rival {
  readonly name: string;
  /** Receives the number of such clients, or 0 if there are few. */
  readonly onCount: (rivals: number) => void;
}

/**
 * Runs a transaction in the form of the HTTP API, and returns the results of its operations. One
 * that finishes a job is urgent, because the job would run again if it came too late.
 */
export async function runTransaction(
  caller: Caller,
  json: wire.TransactionJson,
  options: KeyOptions & LoadOptions,
  isUrgent = false,
  rival?: Rival,
) {
  const first = json.compare[0] ?? json.success[0] ?? json.failure[0];
  const key = first && wire.keyOf(first);
  // With an idempotency key, even a read needs a log entry, which keeps its answer.
  const isRead =
    typeof options.idempotencyKey !== "string" &&
    [...json.success, ...json.failure].every((each) => wire.operationOf(each).op === "get");
  const priority = isUrgent ? "urgent" : undefined;
  const headers = rival === undefined ? {} : { [wire.headerNames.rival]: rival.name };
  const how = { kind: isRead ? "read" : "write", priority, headers } as const;
  const answer = await postJson(caller, wire.paths.transaction, json, options, key, how);
  const document = answerWith(answer, "succeeded");
  const succeeded = document["succeeded"] === true;
  rival?.onCount(Number(document["rivals"] ?? 0));
  const revision = wire.text(document["revision"]);
  const answers = wire.listOf(document["results"]);
  const applied = succeeded ? json.success : json.failure;
  const operations = applied.map(wire.operationOf);
  operations.forEach((each, at) => noteWritten(caller, each.key, applied[at]?.["ttl"]));
  const results = operations.map((each, at) => wire.operationResultOf(each, answers[at] ?? {}));
  const call = { timeout: options.timeout ?? caller.timeoutMs, signal: options.signal };
  // The cluster does not keep long values for a repeated request. Null would claim that there was
  // no such key, so read the key again. That is the same value if nothing has changed the key.
  for (const [at, { key: read }] of operations.entries()) {
    if (answers[at]?.["record_omitted"] !== true) {
      continue;
    }
    const isWrittenLater = operations
      .slice(at)
      .some((each) => !["get", "touch"].includes(each.op) && String(each.key) === String(read));
    const entry = isWrittenLater ? null : await peekEntry(caller, read, call).catch(() => null);
    if (entry === null || BigInt(entry.revision) > BigInt(revision)) {
      const branch = succeeded ? "success" : "failure";
      const message = `the transaction has run its ${branch} operations, but the values that it read were lost with the first answer`;
      throw new OutcomeUnknownError({ code: "answer_lost", message, problem: document }, null);
    }
    results[at] = entry;
  }
  await loadAll(caller, results, options);
  return { succeeded, revision, ...wire.transactionIdOf(document), results };
}

/**
 * Returns the error of a transaction that the client has built. A node names a part by its place,
 * as in `success 2`, which the program has never seen. So the new message names its key.
 */
export function withKeyOfPart(error: unknown, json: wire.TransactionJson): unknown {
  const found = error instanceof NotDoneError && /\b(compare|success) (\d+)\b/.exec(error.message);
  const part = found && json[found[1] as "compare" | "success"][Number(found[2])];
  if (!part) {
    return error;
  }
  const name = `the key ${JSON.stringify(decodeUtf8(wire.keyOf(part)))}`;
  return new NotDoneError({ ...error, message: error.message.replace(found[0], () => name) });
}
