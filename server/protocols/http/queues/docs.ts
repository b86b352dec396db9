import { revisionSchema, Type } from "../../../../cluster/documents/schema.ts";
import { keySchema, largeSchema, recordSchema, versionSchema } from "../forms/json-values.ts";
import type { AnyQueryForm } from "../forms/query.ts";
import {
  commonProblems,
  idempotencyHeader,
  json,
  problem,
  type RouteDocs,
} from "../kit/route-kit.ts";

const tags = ["queues"];
const failures = { ...commonProblems, 414: problem("`key_too_long`") };

/** Describes PUT /v1/queues/{prefix} for OpenAPI. */
export function enqueueDocs(form: AnyQueryForm): RouteDocs {
  return {
    id: "enqueueKey",
    summary: "Add a job to the end of a queue",
    example: { key: "mail/" },
    description:
      "Stores the body like PUT /v1/kv/{key}. The key is the path and a new name that sorts by time. With an Idempotency-Key, a repetition adds no second job.",
    tags,
    query: form,
    headers: idempotencyHeader,
    body: "remind ada",
    responses: {
      ...failures,
      200: json("With `name_only`: the key for PUT /v1/kv/{key}.", Type.Object(keySchema)),
      201: json(
        "The job is stored.",
        Type.Object({
          ...keySchema,
          revision: revisionSchema,
          created: Type.Boolean(),
          version: versionSchema,
          large: largeSchema,
        }),
      ),
    },
  };
}

const takenSchema = Type.Object({
  ...keySchema,
  record: recordSchema,
  owner: Type.String(),
  token: Type.Counter("Fencing token: grows with every claim."),
  ttl_ms: Type.Integer(),
  attempt: Type.Integer({ description: "1 for the first attempt." }),
  last_error: Type.Optional(Type.String("The error of the previous attempt.")),
});

/** Describes POST /v1/queues/{prefix} for OpenAPI. */
export function takeDocs(form: AnyQueryForm): RouteDocs {
  return {
    id: "takeKey",
    summary: "Take the next key of a queue",
    example: { key: "jobs/" },
    description:
      "A queue is all keys that begin with the path, which must end with a separator such as /. The first one that nobody has is yours for `ttl`. Delete it with its token when you are done; otherwise it returns to the queue. The claim is the lock with the name of the key: renew it with PUT /v1/locks/{key}, and give the key back with DELETE /v1/locks/{key}. With `count`, the answer comes as soon as one key is free, and can have fewer keys than the queue.",
    tags,
    query: form,
    headers: idempotencyHeader,
    responses: {
      ...failures,
      200: json(
        "The key, with its value. With `count`, one or more of them in `items`.",
        Type.Union([takenSchema, Type.Object({ items: Type.Array(takenSchema) })]),
      ),
      404: problem("`queue_empty`: no key is free."),
    },
  };
}

/** Describes DELETE /v1/queues/{key} for OpenAPI. */
export function finishDocs(form: AnyQueryForm): RouteDocs {
  return {
    id: "finishKey",
    summary: "Delete a key that you have taken",
    description: "The token keeps a worker that was too slow from deleting the job of another one.",
    example: { key: "jobs/1", token: "17" },
    tags,
    query: form,
    required: ["token"],
    headers: idempotencyHeader,
    responses: {
      ...failures,
      200: json(
        "The key is done.",
        Type.Object({
          ...keySchema,
          deleted: Type.Boolean(),
          rewritten: Type.Optional(
            Type.Boolean("Somebody has written the key since the take. The newer value stays."),
          ),
          revision: revisionSchema,
        }),
      ),
      412: problem("`lock_lost`: your time was up, and the key may be somebody else's."),
    },
  };
}
