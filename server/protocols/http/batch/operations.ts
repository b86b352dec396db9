import { type Static, Type } from "../../../../cluster/documents/schema.ts";
import {
  type Condition,
  type IncrementCommand,
  numberDigitsMax,
  type TtlChange,
} from "../../../../storage/commands/commands.ts";
import { isHeaderValue } from "../../../data/keyspace/limits.ts";
import type { Operation } from "../../../data/keyspace/operations.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import {
  atDescription,
  delayDescription,
  delayPattern,
  jobOfPut,
  jobStateDescription,
  startMembersOf,
} from "../forms/delay.ts";
import { jobStateSchema } from "../forms/json-values.ts";
import { parseTtl, ttlForm, ttlPattern, mistakeText, ttlExcess } from "../forms/duration.ts";
import { conditionFor, touchTtlOf } from "../forms/kept-ttl.ts";
import { jsonKeyOf, jsonValueOf, revisionOf, valueMembers } from "../forms/json-input.ts";

const keyMembers = {
  key: Type.Optional(Type.String("The key as text.")),
  key64: Type.Optional(Type.String("Or its bytes in base64url.")),
};
const preconditionMembers = {
  if_match: Type.Optional(
    Type.String("The revision that the key must have, or * if it only has to exist."),
  ),
  if_none_match: Type.Optional(Type.String("`*` if the key must not exist.")),
};
const conditionMembers = {
  ...preconditionMembers,
  previous: Type.Optional(Type.Boolean("Return the previous record.")),
};
const strict = { additionalProperties: false };

const getSchema = Type.Object({ op: Type.Literal("get"), ...keyMembers }, strict);
const putSchema = Type.Object(
  {
    op: Type.Literal("put"),
    ...keyMembers,
    ...valueMembers,
    content_type: Type.Optional(Type.String({ maxLength: 255 })),
    ttl: Type.Optional(Type.String({ pattern: ttlPattern, description: ttlForm })),
    delay: Type.Optional(Type.String({ pattern: delayPattern, description: delayDescription })),
    at: Type.Optional(Type.String(atDescription)),
    job_state: jobStateSchema(jobStateDescription),
    ...conditionMembers,
  },
  strict,
);
const deleteSchema = Type.Object(
  { op: Type.Literal("delete"), ...keyMembers, ...conditionMembers },
  strict,
);
const ttlMember = Type.Optional(
  Type.String({
    pattern: ttlPattern,
    description: `${ttlForm}. Default: keep.`,
  }),
);
const incrementSchema = Type.Object(
  {
    op: Type.Literal("increment"),
    ...keyMembers,
    by: Type.Optional(Type.String("Number to add, in decimal. Default: 1.")),
    ttl: ttlMember,
    ...preconditionMembers,
  },
  strict,
);
const appendSchema = Type.Object(
  {
    op: Type.Literal("append"),
    ...keyMembers,
    ...valueMembers,
    content_type: Type.Optional(Type.String({ maxLength: 255 })),
    ttl: ttlMember,
    ...preconditionMembers,
  },
  strict,
);
const touchSchema = Type.Object(
  {
    op: Type.Literal("touch"),
    ...keyMembers,
    ttl: Type.String({ pattern: ttlPattern, description: "A duration such as 30s, or none." }),
    record: Type.Optional(Type.Boolean("Return the record.")),
    ...preconditionMembers,
  },
  strict,
);

/** Schema of one operation of a batch or transaction. */
export const operationSchema = Type.Unsafe<
  | Static<typeof getSchema>
  | Static<typeof putSchema>
  | Static<typeof deleteSchema>
  | Static<typeof incrementSchema>
  | Static<typeof appendSchema>
  | Static<typeof touchSchema>
>({
  type: "object",
  discriminator: { propertyName: "op" },
  required: ["op"],
  oneOf: [getSchema, putSchema, deleteSchema, incrementSchema, appendSchema, touchSchema],
});
/** An operation as it is written in JSON. */
export type JsonOperation = Static<typeof operationSchema>;

/** Returns whether an operation runs only if a key is as its client has read it. */
type IsCompared = (key: Uint8Array) => boolean;

/** Converts one operation from JSON. `where` names it in errors, such as `success 0`. */
export function operationOf(
  json: JsonOperation,
  where: string,
  isCompared?: IsCompared,
): Operation {
  const key = jsonKeyOf(json, where);
  switch (json.op) {
    case "get":
      return { type: "get", key };
    case "delete":
      return {
        type: "delete",
        key,
        condition: conditionOf(json, where),
        fence: null,
        wantPrevious: json.previous ?? false,
      };
    case "put": {
      const ttl = ttlOf(json.ttl, where);
      const condition = conditionFor(ttl, conditionOf(json, where));
      const isWriteBack = condition?.type === "revision_in" || isCompared?.(key) === true;
      const members = { ...startMembersOf(json), job_state: json.job_state ?? null };
      return {
        type: "put",
        key,
        value: jsonValueOf(json, where),
        contentType: contentTypeOf(json, where),
        ttlMs: ttl,
        ...jobOfPut(members, { ttl, isWriteBack }),
        condition,
        fence: null,
        wantPrevious: json.previous ?? false,
      };
    }
    case "increment":
      return {
        type: "increment",
        key,
        by: summandOf(json.by ?? "1", where),
        ...updateOf(json, where),
      };
    case "append":
      return {
        type: "append",
        key,
        value: jsonValueOf(json, where),
        contentType: contentTypeOf(json, where),
        ...updateOf(json, where),
      };
    case "touch":
      return {
        type: "touch",
        key,
        ttlMs: touchTtlOf(ttlOf(json.ttl, where), `the ttl of ${where}`),
        condition: conditionOf(json, where),
        fence: null,
        ...(json.record === true && { wantRecord: true }),
      };
  }
}

/** Returns the members that increments and appends have in common. */
function updateOf(
  json: Static<typeof incrementSchema> | Static<typeof appendSchema>,
  where: string,
): Pick<IncrementCommand, "ttlMs" | "condition" | "fence"> {
  const { ttl = "keep" } = json;
  const condition = conditionFor(json.ttl === "keep" ? "keep" : null, conditionOf(json, where));
  return { ttlMs: ttlOf(ttl, where), condition, fence: null };
}

function summandOf(text: string, where: string): bigint {
  const by = integerOf(text);
  if (by === null) {
    throw new ServiceError(
      "bad_request",
      `the "by" of ${where} must be a decimal integer of up to ${numberDigitsMax} digits`,
    );
  }
  return by;
}

/** Converts decimal text to a number. Returns null if it is not an integer, or is too long. */
export function integerOf(text: string): bigint | null {
  return /^-?\d+$/.test(text) && text.length <= numberDigitsMax ? BigInt(text) : null;
}

function contentTypeOf(
  json: Static<typeof putSchema> | Static<typeof appendSchema>,
  where: string,
): string {
  const { content_type: type, encoding } = json;
  if (type === undefined) {
    return encoding === "base64" ? "application/octet-stream" : "text/plain; charset=utf-8";
  }
  if (!isHeaderValue(type)) {
    throw new ServiceError("bad_request", `the content_type of ${where} cannot be a header`);
  }
  return type;
}

function ttlOf(ttl: string | undefined, where: string): TtlChange {
  const change = ttl === undefined ? null : parseTtl(ttl);
  if (change === undefined) {
    const detail = mistakeText(`the ttl of ${where}`, ttlExcess(ttl ?? ""), ttlForm);
    throw new ServiceError("bad_request", detail);
  }
  return change;
}

function conditionOf(
  json: { readonly if_match?: string; readonly if_none_match?: string },
  where: string,
): Condition | null {
  const { if_match: match, if_none_match: noneMatch } = json;
  if (match !== undefined && noneMatch !== undefined) {
    throw new ServiceError(
      "bad_request",
      `${where} has both if_match and if_none_match; use only one`,
    );
  }
  if (match !== undefined) {
    return match === "*"
      ? { type: "present" }
      : { type: "revision_in", revisions: [revisionOf(withoutQuotes(match), where)] };
  }
  if (noneMatch !== undefined) {
    return noneMatch === "*"
      ? { type: "absent" }
      : { type: "revision_not_in", revisions: [revisionOf(withoutQuotes(noneMatch), where)] };
  }
  return null;
}

/** Removes the quotes of an entity tag, so that clients can send an ETag back unchanged. */
function withoutQuotes(tag: string): string {
  return tag.replace(/^"(.*)"$/, "$1");
}
