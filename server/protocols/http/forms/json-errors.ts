import { ServiceError } from "../../../base/api/errors.ts";
import { mistakeText, ttlExcess } from "./duration.ts";
import { tooManyParts } from "../../../base/api/limits.ts";

/** An error of Ajv with the option `verbose`. */
export interface SchemaError {
  readonly keyword: string;
  readonly instancePath: string;
  readonly params: Readonly<Record<string, unknown>>;
  /** The value that violates the schema. */
  readonly data?: unknown;
  /** The schema with the keyword that the value violates. */
  readonly parentSchema?: Schema | undefined;
}

/** The parts of a JSON Schema that are needed to describe its errors. */
interface Schema {
  readonly type?: string;
  readonly const?: unknown;
  readonly enum?: readonly unknown[];
  readonly anyOf?: readonly Schema[];
  readonly oneOf?: readonly Schema[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly description?: string;
  readonly [keyword: string]: unknown;
}

/**
 * Returns the error for a JSON body that does not have the form that its route needs. The message
 * says which part of the body is wrong and which values are allowed. It does not use the
 * validator's own words.
 */
export function formError(errors: readonly SchemaError[]): ServiceError {
  // If all alternatives of a value fail, the last error is about the value as a whole.
  const error = errors.at(-1);
  const detail =
    error === undefined
      ? "the body does not have the right form"
      : (excessOf(error) ?? messageOf(error));
  return new ServiceError("bad_request", detail);
}

/** Returns the message for a value beyond a limit that its schema does not name, or null. */
function excessOf({ keyword, instancePath, params, data }: SchemaError): string | null {
  const where = describePath(instancePath);
  if (keyword === "maxItems" && /^\/(operations|compare|success|failure)$/.test(instancePath)) {
    // A client may have built these lists, so their names would mean nothing to its program.
    return tooManyParts("the request has too many parts", Number(params["limit"]));
  }
  const isTtl =
    instancePath.endsWith("/ttl") && (typeof data === "string" || typeof data === "number");
  const excess = isTtl ? ttlExcess(String(data)) : null;
  return excess === null ? null : mistakeText(where, excess, "");
}

function messageOf({ keyword, instancePath, params, parentSchema = {} }: SchemaError): string {
  const where = describePath(instancePath);
  switch (keyword) {
    case "required":
      return `${where} needs ${quoted(params["missingProperty"])}`;
    case "additionalProperties": {
      const known = Object.keys(parentSchema.properties ?? {});
      return `${where} has no member ${quoted(params["additionalProperty"])}; it takes ${listOf(known, "and")}`;
    }
    case "discriminator": {
      const tag = String(params["tag"]);
      const choices = (parentSchema.oneOf ?? []).map((each) => each.properties?.[tag] ?? {});
      return `${quoted(tag)} of ${where} must be ${listOf(choices.map(allowedBy), "or")}`;
    }
    case "maxItems":
    case "maxLength":
    case "minLength": {
      const unit = keyword === "maxItems" ? "entries" : "characters";
      const bound = keyword === "minLength" ? "at least" : "at most";
      return `${where} must have ${bound} ${String(params["limit"])} ${unit}`;
    }
    case "minimum":
    case "maximum":
      return `${where} must be at ${keyword === "minimum" ? "least" : "most"} ${String(params["limit"])}`;
    case "pattern":
      return `${where} must be ${parentSchema.description ?? "of another form"}`;
    default:
      return `${where} must be ${allowedBy(parentSchema)}`;
  }
}

/** Converts `/operations/0/ttl` to `"ttl" of operations 0`. */
function describePath(path: string): string {
  const steps = path.split("/").slice(1);
  const last = steps.at(-1);
  if (last === undefined) {
    return "the body";
  }
  if (/^\d+$/.test(last)) {
    return steps.slice(-2).join(" ");
  }
  const rest = steps.slice(0, -1);
  return rest.length === 0 ? quoted(last) : `${quoted(last)} of ${rest.join(" ")}`;
}

const typeNames: Readonly<Record<string, string>> = {
  string: "text in quotes",
  boolean: "true or false",
  integer: "a whole number",
  array: "a list",
  object: "an object",
};

function allowedBy(schema: Schema): string {
  const choices = schema.anyOf ?? schema.oneOf;
  if (choices !== undefined) {
    return listOf(choices.map(allowedBy), "or");
  }
  const values = schema.const === undefined ? schema.enum : [schema.const];
  return values === undefined
    ? (typeNames[schema.type ?? ""] ?? "of another type")
    : listOf(values.map(String), "or");
}

/** Joins words to a list such as `get, put or delete`. */
function listOf(words: readonly string[], last: "and" | "or"): string {
  return words.length < 2
    ? words.join("")
    : `${words.slice(0, -1).join(", ")} ${last} ${words.at(-1)}`;
}

function quoted(text: unknown): string {
  return JSON.stringify(text);
}
