import { revisionSchema, Type } from "../../../../cluster/documents/schema.ts";
import { stateLimits } from "../../../../storage/state/state-limits.ts";
import {
  expiresInSchema,
  keySchema,
  largeSchema,
  liveRecordSchema,
  previousOmittedSchema,
  previousSchema,
  recordOmittedSchema,
  recordSchema,
  versionSchema,
} from "../forms/json-values.ts";
import type { WriteForms } from "./writes.ts";
import type { deletePrefixForm } from "./delete-prefix.ts";
import type { getForm } from "./reads.ts";
import type { scanForm } from "./scan.ts";
import { queryForm } from "../forms/query.ts";
import {
  commonProblems,
  idempotencyHeader,
  json,
  problem,
  type RouteDocs,
  withKey64,
} from "../kit/route-kit.ts";

const conditionHeaders = {
  "If-Match": "Only if the key has this revision (ETag), or exists at all (*).",
  "If-None-Match": "Only if the key does not exist (*), or has none of these revisions.",
};
const writeHeaders = {
  ...conditionHeaders,
  ...idempotencyHeader,
  "Flotilla-Fence": "lock=token: refused with `lock_lost` once the lock has moved on.",
  "X-Request-Id": "Taken over into the answer and the logs.",
};
const revisionHeaders = {
  ETag: "The key's revision in quotes.",
  "Flotilla-Revision": "The key's revision.",
};
const recordHeaders = {
  "Flotilla-Create-Revision": "Revision of the change that created the key.",
  "Flotilla-Version": "Count of changes since the key was created.",
  "Flotilla-Ttl-Ms": "Time to live as it was last set. Missing if the key never expires.",
  "Flotilla-Expires-In-Ms": "Time until the key expires. Missing if it never does.",
  "Flotilla-Staleness-Ms": "Age of the answer, with ?consistency=stale.",
};
const answerHeaders = {
  ...revisionHeaders,
  "Flotilla-Shard": "Where the key lives.",
  "Flotilla-Served-By": "The node whose replica answered.",
  "Flotilla-Session": "Send it with ?consistency=session to read no older state, on any node.",
};

const digestHeaders = {
  "Repr-Digest":
    "SHA-256 of the whole value, as `sha-256=:BASE64:`. A small value has it only on request.",
};
const valueHeaders = {
  ...answerHeaders,
  ...recordHeaders,
  ...digestHeaders,
  "Content-Digest": "The same as Repr-Digest, if the body is the whole value.",
  "Accept-Ranges": "bytes",
};
const wantDigestHeader = {
  "Want-Repr-Digest": "`sha-256=1` asks for the digest of a small value.",
};

const writtenHeaders = {
  ...answerHeaders,
  "Flotilla-Replayed": "true: an earlier request with the same Idempotency-Key did it.",
};

const tags = ["keys"];
const unkept = `A retry with the same Idempotency-Key is answered with \`previous_omitted\` in the place of \`previous\` when the first answer had more than ${stateLimits.answerBytesMax} bytes.`;
const failures = {
  ...commonProblems,
  412: problem("`precondition_failed` with the current ETag, or `lock_lost`."),
  414: problem("`key_too_long`"),
  429: problem("`too_many_idempotency_keys`: see Retry-After."),
};
const changed = { revision: revisionSchema, version: versionSchema, created: Type.Boolean() };

const counted = { count: Type.Optional(Type.Integer()), size_bytes: Type.Optional(Type.Integer()) };

const updateSchema = Type.Object({
  ...Type.Partial(Type.Object(changed)).properties,
  value: Type.Optional(Type.String()),
  value_bytes: Type.Optional(Type.Integer()),
  expires_in_ms: expiresInSchema,
  ttl_ms: Type.Optional(Type.Nullable(Type.Integer())),
  record: Type.Optional(recordSchema),
  record_omitted: recordOmittedSchema,
  acknowledged: Type.Optional(Type.Boolean()),
});

/** Describes the routes of `/v1/kv` for OpenAPI. */
export function kvDocs(
  read: ReturnType<typeof getForm>,
  range: ReturnType<typeof scanForm>,
  forms: WriteForms,
  deletion: ReturnType<typeof deletePrefixForm>,
) {
  const whole = readDocs(read);
  const get = withRanges(whole);
  const put = putDocs(forms);
  const head = headDocs(whole);
  const post = postDocs(forms);
  return {
    /** The key is in the path. */
    byPath: { put, get, head, post, delete: deleteDocs(forms) },
    /** The key is in `key64`, or the request is about many keys. */
    byQuery: {
      put: withKey64(put),
      get: scanDocs(read, range),
      head: withKey64(head),
      post: withKey64(post),
      delete: deletePrefixDocs(forms, deletion),
    },
  };
}

/** Describes the route that answers like `get`, but without bodies. */
function headDocs(get: RouteDocs): RouteDocs {
  const responses = Object.entries(get.responses).map(([status, { description, headers = {} }]) => [
    status,
    { description, headers },
  ]);
  return {
    ...get,
    id: "headKey",
    summary: "Read the metadata of a key, without its value",
    responses: Object.fromEntries(responses),
  };
}

/** Adds ranges, which HEAD does not have, to the description of a read. */
function withRanges(read: RouteDocs): RouteDocs {
  return {
    ...read,
    headers: {
      ...read.headers,
      Range: "One range of bytes: `bytes=0-99`, `bytes=100-`, or `bytes=-100` for the last ones.",
      "If-Range": "An ETag: send the whole value instead of the range if the key has another one.",
    },
    responses: {
      ...read.responses,
      206: {
        description: "The bytes that Range asks for.",
        content: { "*/*": Type.String({ format: "binary" }) },
        headers: { ...valueHeaders, "Content-Range": "Their position, and the size of the value." },
      },
      416: problem("`range_not_satisfiable`: Content-Range has the size of the value."),
    },
  };
}

function readDocs(form: ReturnType<typeof getForm>): RouteDocs {
  return {
    id: "getKey",
    summary: "Read a key",
    tags,
    example: { key: "greeting" },
    query: form,
    headers: {
      "If-None-Match": "Answer 304 while the key has this revision; with ?wait= a long poll.",
      "If-Match": conditionHeaders["If-Match"],
      "Flotilla-Session": "For ?consistency=session.",
      ...wantDigestHeader,
    },
    responses: {
      200: {
        description: "The value, as it was stored. After a failure, the connection closes early.",
        content: { "*/*": Type.String({ format: "binary" }) },
        headers: valueHeaders,
      },
      304: { description: "The value has not changed.", headers: answerHeaders },
      307: { description: "With ?redirect=1: the leader's address." },
      404: problem("`not_found`"),
      ...failures,
    },
  };
}

function scanDocs(read: ReturnType<typeof getForm>, range: ReturnType<typeof scanForm>): RouteDocs {
  return {
    id: "listKeys",
    summary: "List or count keys in byte order, page by page",
    description:
      "With Accept: application/x-ndjson a stream of all of them, one per line; an error in the middle is the last line, with a `Problem` in `error`. With key64: reads that key, as GET /v1/kv/{key} does.",
    tags: ["ranges"],
    query: queryForm({ ...range.parameters, key64: read.parameters.key64 }),
    example: { prefix: "gree" },
    headers: {
      "Flotilla-Allow-Closed":
        "`true` reads the last state of a closed cluster. All reads of native keys take it.",
    },
    responses: {
      200: {
        description: "The page. If `more` is true, the next page begins at `next_cursor`.",
        headers: {
          Link: 'rel="next": the next page.',
          "Flotilla-Closed":
            "`true` in every answer of a cluster from which another one takes over.",
        },
        // Describe only one content type. Otherwise generated clients would have to check the type
        // of each answer.
        content: {
          "application/json": Type.Object({
            items: Type.Array(liveRecordSchema),
            prefixes: Type.Optional(Type.Array(Type.Object({ ...keySchema, ...counted }))),
            ...counted,
            more: Type.Boolean(),
            missing_shards: Type.Optional(Type.Array(Type.Integer())),
            lost_ranges: Type.Optional(
              Type.Array(
                Type.Object({
                  shard: Type.Integer(),
                  range_start: Type.Object(keySchema),
                  range_end: Type.Optional(Type.Object(keySchema)),
                }),
              ),
            ),
            next_cursor: Type.Optional(Type.String()),
          }),
        },
      },
      ...commonProblems,
      410: problem("`snapshot_expired`: the moment of the list is too old; begin again."),
    },
  };
}

function putDocs(forms: WriteForms): RouteDocs {
  return {
    id: "putKey",
    summary: "Store a value",
    description: `A body above --value-bytes-max is stored as a large value while it arrives, with or without Content-Length. ${unkept}`,
    tags,
    query: forms.put,
    headers: {
      ...writeHeaders,
      ...wantDigestHeader,
      "Content-Digest":
        "`sha-256=:BASE64:` or sha-512, of the body as it is sent. Another body gets `digest_mismatch`.",
      "Repr-Digest": "The same as Content-Digest.",
      Digest: "The older form: `sha-256=BASE64`, or sha-512, sha or md5.",
      "Content-MD5": "MD5 of the body as it is sent, in base64. Another body is refused.",
    },
    example: { key: "greeting" },
    body: "hello",
    responses: {
      200: {
        ...json(
          "Replaced.",
          Type.Object({
            ...changed,
            large: largeSchema,
            previous: previousSchema,
            previous_omitted: previousOmittedSchema,
          }),
        ),
        headers: { ...writtenHeaders, ...digestHeaders },
      },
      201: json(
        "Created.",
        Type.Object({ ...changed, large: largeSchema, previous: previousSchema }),
      ),
      408: problem("`request_timeout`: the client was silent for --body-timeout-ms."),
      413: problem("`value_too_large`"),
      ...failures,
    },
  };
}

function deleteDocs(forms: WriteForms): RouteDocs {
  return {
    id: "deleteKey",
    summary: "Delete a key",
    example: { key: "greeting" },
    description: unkept,
    tags,
    query: forms.delete,
    headers: writeHeaders,
    responses: {
      200: json(
        "What happened; nothing was there when `deleted` is false.",
        Type.Object({
          deleted: Type.Boolean(),
          revision: revisionSchema,
          previous: previousSchema,
          previous_omitted: previousOmittedSchema,
        }),
      ),
      ...failures,
    },
  };
}

function deletePrefixDocs(
  forms: WriteForms,
  deletion: ReturnType<typeof deletePrefixForm>,
): RouteDocs {
  return {
    id: "deleteKeys",
    summary: "Delete the keys with a prefix, or a range of them, page by page",
    example: { prefix: "gree" },
    description:
      "Deletes the first keys in byte order, each by itself. Repeat the request with `next_cursor` while `more` is true; with an Idempotency-Key, a repetition spares the keys that were written since. With key64: deletes that key, as DELETE /v1/kv/{key} does.",
    tags: ["ranges"],
    query: queryForm({ ...forms.delete.parameters, ...deletion.parameters }),
    headers: { ...idempotencyHeader, "Flotilla-Fence": writeHeaders["Flotilla-Fence"] },
    responses: {
      ...failures,
      200: json(
        "How many keys were deleted, and whether there are more.",
        Type.Object({
          deleted_keys: Type.Integer(),
          at_least: Type.Optional(Type.Boolean("Further keys may have been deleted.")),
          more: Type.Boolean(),
          next_cursor: Type.Optional(Type.String()),
        }),
      ),
      422: problem("`cross_shard`: the lock of Flotilla-Fence and the keys."),
    },
  };
}

function postDocs(forms: WriteForms): RouteDocs {
  return {
    id: "updateKey",
    summary: "Append to a value, increment a number, or set a time to live",
    description:
      "op=increment adds ?by= to a decimal integer; op=append adds the body to the value; op=touch sets a new ?ttl=, and returns the key with ?record=true; op=acknowledge tells that the answer to the Idempotency-Key has arrived, and makes room for new ones.",
    tags,
    query: queryForm({ ...forms.increment.parameters, ...forms.touch.parameters }),
    required: ["op"],
    headers: writeHeaders,
    example: { key: "greeting", op: "append" },
    body: ", and more",
    responses: {
      200: json(
        "What the key holds now: `value` and any `expires_in_ms` after increment, `value_bytes` after append.",
        updateSchema,
      ),
      201: json("Created by increment or append.", updateSchema),
      404: problem("`not_found`: touch of a key that is not there."),
      413: problem("`value_too_large`"),
      422: problem("`not_a_number`, `idempotency_mismatch`"),
      ...failures,
    },
  };
}
