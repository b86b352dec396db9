import type { FastifyRequest } from "fastify";
import Type, { type Static } from "typebox";
import type { Revision, ShardId } from "../../../cluster/types.ts";
import type {
  CommandOutcome,
  Compare,
  CompareTarget,
  IdempotencyKey,
  TransactionOperationResult,
} from "../../../storage/commands/commands.ts";
import { numberDigitsMax } from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../api/errors.ts";
import { fenceOn } from "../forms/fences.ts";
import { fencedBranch } from "./fenced.ts";
import { jsonKey, jsonRecord, jsonUpdate, jsonWrite } from "../forms/json-values.ts";
import { jsonKeyOf, jsonValueOf, revisionOf, valueMembers } from "../forms/json-input.ts";
import { integerOf, operationOf, type JsonOperation, type Operation } from "./operations.ts";
import { expectResult } from "../forms/outcomes.ts";
import { checkTtl } from "../kit/ttl-groups.ts";
import { requireFeature, type RouteKit } from "../kit/route-kit.ts";
import type { RequestContext } from "../../api/service.ts";
import { runWork } from "../../runtime/long-work.ts";

/** Names of the comparison operators by their symbols. */
const operators = { "=": "equal", "!=": "not_equal", "<": "less", ">": "greater" } as const;

/** The properties of a key that a comparison can test, by their names in answers. */
const targets = {
  value: "value",
  number: "number",
  version: "version",
  revision: "mod_revision",
  create_revision: "create_revision",
  exists: "exists",
} as const satisfies Record<string, CompareTarget>;

/** Schema of one comparison of a transaction. */
export const compareSchema = Type.Object(
  {
    key: Type.Optional(Type.String()),
    key64: Type.Optional(Type.String()),
    target: Type.Unsafe<keyof typeof targets>({ type: "string", enum: Object.keys(targets) }),
    op: Type.Optional(
      Type.Unsafe<keyof typeof operators>({ type: "string", enum: ["=", "!=", "<", ">"] }),
    ),
    value: Type.Optional(Type.Union([Type.String(), Type.Boolean()])),
    encoding: valueMembers.encoding,
  },
  { additionalProperties: false },
);

/** A transaction as the client sent it, with the data that is needed to run it. */
export interface TransactionRequest {
  readonly kit: RouteKit;
  readonly request: FastifyRequest;
  readonly json: {
    readonly compare: readonly Static<typeof compareSchema>[];
    readonly success: readonly JsonOperation[];
    readonly failure: readonly JsonOperation[];
  };
  readonly context: RequestContext;
  readonly idempotency: IdempotencyKey | null;
}

/**
 * Runs a transaction on the shard of its keys and returns the answer as JSON. `replayed` is true if
 * the transaction was applied by an earlier request with the same Idempotency-Key.
 */
export async function runTransaction({
  kit,
  request,
  json,
  context,
  idempotency,
}: TransactionRequest): Promise<{ readonly replayed: boolean; readonly answer: string }> {
  const { batchOperationsMax: max } = kit.config;
  if (json.compare.length + json.success.length + json.failure.length > max) {
    throw new ServiceError("bad_request", `a transaction has at most ${max} parts in all`);
  }
  const branchOf = (name: "success" | "failure"): readonly Operation[] =>
    json[name].map((each, at) => operationOf(each, `${name} ${at}`, kit.config));
  const compares = json.compare.map((each, at) => compareOf(each, `compare ${at}`, kit));
  const [success, failure] = [branchOf("success"), branchOf("failure")];
  await kit.service.started(context);
  if (needsUpdates(compares, [...success, ...failure])) {
    requireFeature(kit, "transaction_updates", "a transaction that counts or appends");
  }
  const routingKey = oneShard(
    kit,
    [...compares, ...success, ...failure].map(({ key }) => key),
  );
  [...success, ...failure].forEach((each) =>
    checkTtl(kit, routingKey, "ttlMs" in each ? each.ttlMs : null),
  );
  const fence = fenceOn(kit.service, request.headers, [routingKey]);
  const served = await kit.service.execute(
    routingKey,
    {
      type: "transaction",
      compares,
      success: fencedBranch(success, fence),
      failure: fencedBranch(failure, fence),
    },
    context,
    idempotency,
  );
  if (served.value.result.type === "value_too_large") {
    throw answerTooLarge(served.value.result.bytesMax, served.shard);
  }
  const { succeeded, revision, results } = expectResult(served, "transaction");
  const ran = succeeded ? success : failure;
  // `fencedBranch` may have added an operation at the end. Its result is not part of the answer.
  const asked = results.slice(0, ran.length);
  const bytes = asked.reduce((sum, each) => sum + valueBytesOf(each), 0);
  request.exchange.holdAnswer(bytes);
  const answer = await runWork(bytes, () =>
    JSON.stringify({
      succeeded,
      revision: String(revision),
      shard: served.shard,
      results: asked.map((each, at) => jsonResult(each, ran[at], revision, served.value)),
    }),
  );
  return { replayed: served.value.replayed, answer };
}

/** Returns the size in bytes of the value in a result. */
function valueBytesOf(result: TransactionOperationResult): number {
  if (result.type === "update") {
    return result.value.length;
  }
  const record = result.type === "get" ? result.record : result.previous;
  return record?.value.length ?? 0;
}

function needsUpdates(compares: readonly Compare[], operations: readonly Operation[]): boolean {
  return (
    compares.some(({ target }) => target === "number") ||
    operations.some(({ type }) => type === "increment" || type === "append")
  );
}

function answerTooLarge(bytesMax: number, shard: ShardId): ServiceError {
  return new ServiceError(
    "value_too_large",
    `the selected branch reads, increments or appends to more than ${bytesMax} bytes of values; nothing was changed`,
    { shard, extra: { limit_bytes: bytesMax } },
  );
}

function compareOf(json: Static<typeof compareSchema>, where: string, kit: RouteKit): Compare {
  const { value } = json;
  const target = targets[json.target];
  const key = jsonKeyOf(json, where, kit.config);
  const operator = operators[json.op ?? "="];
  switch (target) {
    case "value": {
      if (typeof value !== "string") {
        throw new ServiceError("bad_request", `the value of ${where} must be a string`);
      }
      const encoding = json.encoding ?? "utf8";
      return { key, target, operator, operand: jsonValueOf({ value, encoding }, where) };
    }
    case "number": {
      const operand = integerOf(String(value));
      if (operand === null) {
        throw new ServiceError(
          "bad_request",
          `the value of ${where} must be a decimal integer of up to ${numberDigitsMax} digits`,
        );
      }
      return { key, target, operator, operand };
    }
    case "exists": {
      const exists = value ?? true;
      if (typeof exists !== "boolean") {
        throw new ServiceError("bad_request", `the value of ${where} must be true or false`);
      }
      return { key, target, operator, operand: exists ? 1 : 0 };
    }
    case "version":
    case "create_revision":
    case "mod_revision":
      return { key, target, operator, operand: revisionOf(String(value), where) };
  }
}

/**
 * Returns the first key of the transaction. Throws `cross_shard` if the keys are on several shards.
 */
function oneShard(kit: RouteKit, keys: readonly Uint8Array[]): Uint8Array {
  const [first] = keys;
  if (first === undefined) {
    throw new ServiceError("bad_request", "the transaction contains no key");
  }
  const shards = [...new Set(keys.map((key) => kit.service.shardOf(key)))].sort((a, b) => a - b);
  if (shards.length > 1) {
    throw new ServiceError(
      "cross_shard",
      `the transaction's keys are on the shards ${shards.join(", ")}; keys with the same {tag} in their names share a shard`,
      { extra: { shards } },
    );
  }
  return first;
}

function jsonResult(
  result: TransactionOperationResult,
  operation: Operation | undefined,
  revision: Revision,
  { isAbridged }: CommandOutcome,
): object {
  const key = operation === undefined ? {} : jsonKey(operation.key);
  if (result.type === "get") {
    const record = isAbridged
      ? { record_omitted: true }
      : { record: result.record && jsonRecord(result.record) };
    return { op: "get", ...key, ...record };
  }
  if (result.type === "update") {
    const type = operation?.type === "append" ? "append" : "increment";
    return { op: type, ...key, revision: String(revision), ...jsonUpdate(type, result) };
  }
  const wantPrevious =
    operation !== undefined && "wantPrevious" in operation && operation.wantPrevious;
  return {
    op: result.type,
    ...key,
    revision: String(revision),
    ...jsonWrite(result, wantPrevious && !isAbridged),
    ...(wantPrevious && isAbridged ? { previous_omitted: true } : {}),
  };
}
