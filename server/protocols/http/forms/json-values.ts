import { isUtf8 } from "node:buffer";
import { revisionSchema, Type } from "../../../../cluster/documents/schema.ts";
import { jobJson } from "../../../../storage/backup/records/job-json.ts";
import {
  groupTtlMs,
  type KeyMetadata,
  type KeyRecord,
  type Touched,
  type TransactionOperationResult,
  type Update,
} from "../../../../storage/commands/commands.ts";
import type { LargeValue } from "../../../../storage/commands/large-manifest.ts";
import type { ScanItem } from "../../../../storage/commands/queries.ts";

/** Converts a value to JSON: to text if it is UTF-8, otherwise to base64. */
export function jsonValue(value: Uint8Array): { value: string; encoding: "utf8" | "base64" } {
  const buffer = asBuffer(value);
  return isUtf8(buffer)
    ? { value: buffer.toString("utf8"), encoding: "utf8" }
    : { value: buffer.toString("base64"), encoding: "base64" };
}

/** Converts a key to JSON: to `key` if it is UTF-8, otherwise to `key64` in base64url. */
export function jsonKey(key: Uint8Array): { key: string } | { key64: string } {
  const buffer = asBuffer(key);
  return isUtf8(buffer)
    ? { key: buffer.toString("utf8") }
    : { key64: buffer.toString("base64url") };
}

/** Returns the id of a transaction. Its home shard uses each revision only once. */
export function transactionId(home: number, revision: number): string {
  return `${home}-${revision}`;
}

/** Converts the metadata of a key to JSON. */
export function jsonMetadata(record: KeyMetadata) {
  return {
    content_type: record.contentType,
    revision: String(record.modRevision),
    create_revision: String(record.createRevision),
    version: String(record.version),
    ttl_ms: record.ttlMs === groupTtlMs ? null : record.ttlMs,
  };
}

/** The properties of a large value that clients see. */
export type LargeSummary = Pick<LargeValue, "sizeBytes" | "sha256">;

/** Converts the member `large`, which stands for the bytes of a large value, to JSON. */
export function jsonLarge({ sizeBytes, sha256 }: LargeSummary) {
  return { size_bytes: sizeBytes, sha256: asBuffer(sha256).toString("hex") };
}

function jsonContent({ value, large }: KeyRecord, withValue: boolean) {
  if (large !== undefined) {
    return { large: jsonLarge(large) };
  }
  return withValue ? jsonValue(value) : {};
}

/** Converts the value and the metadata of a key to JSON. A large value has size and digest. */
export function jsonRecord(record: KeyRecord) {
  return { ...jsonContent(record, true), ...jsonMetadata(record), ...jsonExpiry(record) };
}

/** Converts a remaining time to live to JSON, if there is one. */
export function jsonExpiry({ expiresInMs }: Pick<KeyRecord, "expiresInMs">) {
  return typeof expiresInMs === "number" ? { expires_in_ms: Math.ceil(expiresInMs) } : {};
}

/**
 * Returns the JSON of a key in a list, with the members of `jsonKey` and `jsonRecord`. It
 * builds the text by hand, because a list can have thousands of keys.
 */
export function itemText({ key, record, group }: ScanItem, withValue: boolean): string {
  const { large, job, ttlMs, expiresInMs } = record;
  let text = `{${nameMember("key", key)}`;
  if (large !== undefined) {
    text += `,"large":${JSON.stringify(jsonLarge(large))}`;
  } else if (withValue) {
    const quoted = quotedIfUtf8(record.value);
    text +=
      quoted === null
        ? `,"value":"${asBuffer(record.value).toString("base64")}","encoding":"base64"`
        : `,"value":${quoted},"encoding":"utf8"`;
  }
  text +=
    `,"content_type":${quotedType(record.contentType)},"revision":"${record.modRevision}"` +
    `,"create_revision":"${record.createRevision}","version":"${record.version}"` +
    `,"ttl_ms":${ttlMs === groupTtlMs ? null : ttlMs}` +
    `,"expires_in_ms":${expiresInMs === null ? null : JSON.stringify(Math.ceil(expiresInMs))}`;
  text += group === undefined ? "" : `,${nameMember("ttl_group", group)}`;
  return job === undefined ? `${text}}` : `${text},"job_state":${JSON.stringify(jobJson(job))}}`;
}

function nameMember(member: string, name: Uint8Array): string {
  const quoted = quotedIfUtf8(name);
  return quoted === null
    ? `"${member}64":"${asBuffer(name).toString("base64url")}"`
    : `"${member}":${quoted}`;
}

/** Length up to which looking at each byte is faster than two calls of native code. */
const shortTextBytes = 256;

function quotedIfUtf8(bytes: Uint8Array): string | null {
  let isPlain = bytes.length <= shortTextBytes;
  for (let at = 0; isPlain && at < bytes.length; at++) {
    const byte = bytes[at] ?? 0;
    // Printable ASCII, except for the quotation mark and the backslash.
    isPlain = byte >= 0x20 && byte < 0x7f && byte !== 0x22 && byte !== 0x5c;
  }
  if (isPlain) {
    return `"${asBuffer(bytes).toString("latin1")}"`;
  }
  return isUtf8(bytes) ? JSON.stringify(asBuffer(bytes).toString()) : null;
}

/** Neighbours in a list mostly have the same content type. */
let lastType = { plain: "", quoted: '""' };

function quotedType(plain: string): string {
  if (plain !== lastType.plain) {
    lastType = { plain, quoted: JSON.stringify(plain) };
  }
  return lastType.quoted;
}

/** Converts the result of a put or delete to JSON. */
export function jsonWrite(
  result: Extract<TransactionOperationResult, { type: "put" | "delete" }>,
  wantPrevious: boolean,
): object {
  const previous = wantPrevious ? { previous: result.previous && jsonRecord(result.previous) } : {};
  return result.type === "put"
    ? { created: result.created, version: String(result.version), ...previous }
    : { deleted: result.deleted, ...(result.rewritten && { rewritten: true }), ...previous };
}

/** Converts the result of an increment (`value`) or of an append (`value_bytes`) to JSON. */
export function jsonUpdate(type: "increment" | "append", update: Update): object {
  const { created, version, value } = update;
  const text = asBuffer(value).toString("latin1");
  // The length is empty for a client that may not read the key.
  const length = text === "" ? {} : { value_bytes: Number(text) };
  const now = type === "increment" ? { value: text, ...jsonExpiry(update) } : length;
  return { created, version: String(version), ...now };
}

/** Converts the result of a touch to JSON. `isOmitted`: its record was asked for, but too large. */
export function jsonTouch({ revision, ttlMs, record }: Touched, isOmitted: boolean): object {
  const content = isOmitted ? { record_omitted: true } : record && { record: jsonRecord(record) };
  return { revision: String(revision), ttl_ms: ttlMs, ...content };
}

function asBuffer(bytes: Uint8Array): Buffer {
  return Buffer.isBuffer(bytes)
    ? bytes
    : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/** Schema of a version in an answer. */
export const versionSchema = Type.Counter("Count of changes since the key was created.", "1");

const metadataSchema = {
  content_type: Type.String(),
  revision: revisionSchema,
  create_revision: revisionSchema,
  version: versionSchema,
  ttl_ms: Type.Nullable(Type.Integer()),
};
/** Schema of the result of `jsonLarge`. */
export const largeSchema = Type.Optional(
  Type.Object(
    {
      size_bytes: Type.Integer(),
      sha256: Type.String("SHA-256 of the value, in hexadecimal."),
    },
    {
      title: "LargeValue",
      description: "In place of `value`, if the value is large. GET /v1/kv/{key} has its bytes.",
    },
  ),
);
const valueSchema = {
  value: Type.String(),
  encoding: Type.Union([Type.Literal("utf8"), Type.Literal("base64")]),
};

/** Schemas of the members that identify a key in an answer. Each answer has one of them. */
export const keySchema = {
  key: Type.Optional(Type.String("The key, if it is UTF-8.")),
  key64: Type.Optional(Type.String("The bytes of the key in base64url, if it is not UTF-8.")),
};
/** Schema of the member of `jsonExpiry`. */
export const expiresInSchema = Type.Optional(Type.Integer());
/**
 * Schema of the result of `jsonRecord`. `value` is required, as in all releases. So a client that
 * validates answers fails at a large value, instead of taking it for an empty one.
 */
export const recordSchema = Type.Object(
  { ...valueSchema, large: largeSchema, ...metadataSchema, expires_in_ms: expiresInSchema },
  {
    title: "Record",
    description: "A record with `large` is an exception: it has no `value` and no `encoding`.",
  },
);
/** Schema of the record before a change, which clients get if they ask for it. */
export const previousSchema = Type.Optional(Type.Nullable(recordSchema));
/**
 * Schema of the JSON field that takes the place of `previous` when the previous record was too
 * large to send or to keep for a retry.
 */
export const previousOmittedSchema = Type.Optional(
  Type.Boolean("`previous` was asked for and is left out: it is too large."),
);
/** Like `previousOmittedSchema`, for `record`. */
export const recordOmittedSchema = Type.Optional(
  Type.Boolean("`record` is left out: it is too large for this answer."),
);
/** Returns the schema of the result of `jobJson`. */
export function jobStateSchema(description: string) {
  const members = {
    attempts: Type.Integer({ description: "Number of failed attempts." }),
    last_error: Type.Optional(Type.String()),
    delay_ms: Type.Optional(Type.Integer({ description: "Time until a take can get the job." })),
    at: Type.Optional(Type.String("The time of day at which the delay ends, if it follows one.")),
  };
  return Type.Optional(Type.Object(members, { description }));
}
/** Schema of the result of `itemText`. */
export const liveRecordSchema = Type.Object(
  {
    ...keySchema,
    value: Type.Optional(valueSchema.value),
    encoding: Type.Optional(valueSchema.encoding),
    large: largeSchema,
    ...metadataSchema,
    expires_in_ms: Type.Nullable(Type.Integer()),
    ttl_group: Type.Optional(Type.String("Only in lists: the key's TTL group, if it has one.")),
    ttl_group64: Type.Optional(
      Type.String("In place of `ttl_group`: a name that is not UTF-8, in base64url."),
    ),
    job_state: jobStateSchema("Only in lists: set if the key has a delay or failed attempts."),
  },
  { title: "Item", description: "A key with its value and its properties." },
);
