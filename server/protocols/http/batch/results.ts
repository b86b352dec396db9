import type { TransactionOperationResult } from "../../../../storage/commands/commands.ts";
import { recordIn } from "../../../../storage/commands/outcome-codec.ts";
import type { BatchResult } from "../../../data/keyspace/batch.ts";
import type { Operation } from "../../../data/keyspace/operations.ts";
import type { CommandAnswer } from "../../../data/keyspace/results.ts";
import {
  jsonKey,
  jsonRecord,
  jsonTouch,
  jsonUpdate,
  jsonWrite,
  transactionId,
} from "../forms/json-values.ts";
import { problemOf } from "../forms/problem.ts";

/** Converts the result of one operation of a batch to JSON. */
export function jsonBatchResult(each: BatchResult, requestId: string): object {
  const { type: op, key } = each.operation;
  if (each.type === "failed") {
    return { op, ...jsonKey(key), ...problemOf(each.error, requestId) };
  }
  if (each.type === "read") {
    return { op, status: 200, ...jsonKey(key), record: asItem(jsonRecord(each.record)) };
  }
  const { operation, result, isAbridged } = each;
  const change: { readonly record?: object } = jsonChange(operation, result, isAbridged);
  return {
    op,
    status: "created" in result && result.created ? 201 : 200,
    ...jsonKey(key),
    revision: String(result.revision),
    ...change,
    ...(change.record && { record: asItem(change.record) }),
  };
}

/** The `record` of a batch always has `expires_in_ms`, like the items of a list. */
function asItem(record: { readonly expires_in_ms?: number }): object {
  return { ...record, expires_in_ms: record.expires_in_ms ?? null };
}

/** Converts the answer to a transaction to JSON. `ran` is the branch that it has chosen. */
export function jsonTransaction(
  { value, shard, shards = [shard] }: CommandAnswer<"transaction">,
  ran: readonly Operation[],
) {
  const { succeeded, results } = value.result;
  const revision = String(value.result.revision);
  const jsonResult = (operation: Operation, result: TransactionOperationResult): object => {
    const head = { op: operation.type, ...jsonKey(operation.key) };
    if (result.type === "not_found") {
      return { ...head, touched: false };
    }
    if (result.type !== "get") {
      return { ...head, revision, ...jsonChange(operation, result, value.isAbridged) };
    }
    return value.isAbridged
      ? { ...head, record_omitted: true }
      : { ...head, record: result.record && jsonRecord(result.record) };
  };
  // A fence may have added an operation at the end. Its result is not part of the answer.
  const asked = results.flatMap((result, at) => (ran[at] ? jsonResult(ran[at], result) : []));
  const hasChanged = results.some((each) =>
    each.type === "delete" ? each.deleted : each.type === "put" || each.type === "update",
  );
  const id = hasChanged ? { transaction_id: transactionId(shard, value.result.revision) } : {};
  return { succeeded, revision, shard, shards, ...id, results: asked };
}

/** Returns the size in bytes of the value in a result. */
export function valueBytesOf(result: TransactionOperationResult): number {
  return (result.type === "update" ? result : recordIn(result))?.value.length ?? 0;
}

function jsonChange(
  operation: Operation,
  result: Exclude<TransactionOperationResult, { type: "get" | "not_found" }>,
  isAbridged: boolean,
): object {
  if (result.type === "update") {
    return jsonUpdate(operation.type === "append" ? "append" : "increment", result);
  }
  if (result.type === "touch") {
    return { touched: true, ...jsonTouch(result, isAbridged && "wantRecord" in operation) };
  }
  const wantPrevious = "wantPrevious" in operation && operation.wantPrevious;
  return {
    ...jsonWrite(result, wantPrevious && !isAbridged),
    ...(wantPrevious && isAbridged ? { previous_omitted: true } : {}),
  };
}
