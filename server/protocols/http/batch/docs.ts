import { revisionSchema, Type } from "../../../../cluster/documents/schema.ts";
import { stateLimits } from "../../../../storage/state/state-limits.ts";
import {
  expiresInSchema,
  keySchema,
  liveRecordSchema,
  previousOmittedSchema,
  recordOmittedSchema,
  recordSchema,
  versionSchema,
} from "../forms/json-values.ts";
import type { AnyQueryForm } from "../forms/query.ts";
import {
  commonProblems,
  idempotencyHeader,
  json,
  problem,
  type RouteDocs,
} from "../kit/route-kit.ts";
import { rivalsMin } from "./rival-counts.ts";

const tags = ["many"];
const nullableRecord = Type.Nullable(recordSchema);
const changed = {
  created: Type.Optional(Type.Boolean()),
  deleted: Type.Optional(Type.Boolean()),
  rewritten: Type.Optional(Type.Boolean("The job was written again since its take, and stays.")),
  revision: Type.Optional(revisionSchema),
  version: Type.Optional(versionSchema),
  value: Type.Optional(Type.String("The number after an increment.")),
  value_bytes: Type.Optional(Type.Integer("The length after an append.")),
  expires_in_ms: expiresInSchema,
  touched: Type.Optional(Type.Boolean("Whether the key of a touch exists.")),
  ttl_ms: Type.Optional(Type.Nullable(Type.Integer())),
  previous: Type.Optional(nullableRecord),
  previous_omitted: previousOmittedSchema,
  record_omitted: recordOmittedSchema,
};

/** Describes POST /v1/batch for OpenAPI. */
export function batchDocs(form: AnyQueryForm): RouteDocs {
  return {
    id: "runBatch",
    summary: "Run many independent operations",
    body: {
      operations: [
        { op: "put", key: "jobs/1", value: "resize cat.png" },
        { op: "put", key: "jobs/2", value: "resize dog.png" },
        { op: "get", key: "greeting" },
      ],
    },
    description:
      "Not atomic, in no order; each has a status of its own. The answer has room for as many bytes of values as the body may have (--batch-bytes-max): a get that does not fit, and those that follow it on its shard, have the status 413, `value_too_large`, and a write is told of with `previous_omitted` in place of `previous`.",
    tags,
    query: form,
    headers: {
      ...idempotencyHeader,
      "Flotilla-Fence":
        "lock=token: each write has the status 412, `lock_lost`, once the lock has moved on. Reads are not fenced.",
      "Flotilla-Deletion":
        "prefix=P, percent-encoded, with &more=1 if further batches follow: the batch only deletes keys with this prefix, and the events and the audit log record the deletion.",
    },
    responses: {
      ...commonProblems,
      200: json(
        "One result per operation, in their order.",
        Type.Object({
          results: Type.Array(
            Type.Object(
              {
                op: Type.String(),
                status: Type.Integer(),
                ...keySchema,
                ...changed,
                record: Type.Optional(liveRecordSchema),
              },
              { additionalProperties: true },
            ),
          ),
        }),
      ),
      413: problem("`body_too_large`, `value_too_large`"),
      422: problem("`cross_shard`: the lock of Flotilla-Fence and a key that is written."),
    },
  };
}

/** Describes POST /v1/txn for OpenAPI. */
export function txnDocs(form: AnyQueryForm): RouteDocs {
  return {
    id: "runTransaction",
    summary: "Compare, then read and write, atomically",
    body: {
      compare: [{ key: "{ada}name", target: "exists", value: false }],
      success: [
        { op: "put", key: "{ada}name", value: "Ada" },
        { op: "put", key: "{ada}visits", value: "1" },
      ],
      failure: [{ op: "get", key: "{ada}name" }],
    },
    description:
      "If all compares hold, `success` runs, else `failure`. The keys can be on different shards; keys with the same {tag} share one, which is faster. The target `number` compares values as decimal integers; a missing key counts as 0. A compare that fails is not an error: 200 with `succeeded: false`.",
    tags,
    query: form,
    headers: {
      ...idempotencyHeader,
      "Flotilla-Fence":
        "lock=token: refused with `lock_lost` once another client may have the lock, even if the branch that runs only reads.",
      "Flotilla-Rival":
        "A random name of a client that will try again if a comparison is false. The node counts these clients; see `rivals`.",
    },
    responses: {
      ...commonProblems,
      200: json(
        "What ran, and one result per operation of that branch. The header Flotilla-Session covers all its shards.",
        Type.Object({
          succeeded: Type.Boolean(),
          rivals: Type.Optional(
            Type.Integer(
              `With Flotilla-Rival, if a comparison is false: the clients whose transactions have recently failed on this node with the same first compared key. Absent below ${rivalsMin}.`,
            ),
          ),
          revision: revisionSchema,
          shard: Type.Integer("The shard of the first key."),
          shards: Type.Array(Type.Integer(), "All shards of the transaction."),
          transaction_id: Type.Optional(
            Type.String("Also in the events of its changes. Absent without any."),
          ),
          results: Type.Array(
            Type.Object({
              op: Type.String(),
              ...keySchema,
              ...changed,
              record: Type.Optional(nullableRecord),
            }),
          ),
        }),
      ),
      410: problem(
        "`answer_not_kept`: a retry of a transaction with thousands of operations, whose answer was too large to be kept. It was applied, at `revision`.",
      ),
      412: problem(
        "`precondition_failed`: of an operation in the branch; `lock_lost`. Nothing was changed.",
      ),
      413: problem(
        `\`body_too_large\`, \`value_too_large\`: of the body, or the branch that would run reads or updates more than ${stateLimits.transactionAnswerBytesMax} bytes of values. Nothing was changed.`,
      ),
      422: problem(
        "`cross_shard`: too many shards, or a key apart from its TTL group; `not_a_number`: of a value to increment or to compare as a number. Nothing was changed.",
      ),
    },
  };
}
