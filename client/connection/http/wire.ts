import type { Ring } from "../../../cluster/sharding/ring.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { encodedLockKey } from "../../base/binary-keys.ts";
import { fromBase64, toBase64 } from "../../base/encoding.ts";
import { NotDoneError, OutcomeUnknownError, type FlotillaError } from "../../base/errors.ts";
import type {
  Comparison,
  DeleteResult,
  Fence,
  Operation,
  PutResult,
  Transaction,
  Ttl,
} from "../../base/operations.ts";
import type { Duration } from "../../base/time.ts";
import {
  bytesOf,
  decodeUtf8,
  encodeValue,
  Entry,
  goneError,
  jsonType,
  keyBytes,
  settleValue,
  type Key,
  type Value,
} from "../../base/values.ts";
import { headerText } from "./header-text.ts";
import { largeOf, largeOfAnswer } from "./large-headers.ts";
import { segmentOf, survivesInPath } from "./path-names.ts";

/**
 * The names of the HTTP API (paths, parameters, headers and members of JSON documents), and the
 * conversions between its documents and the types of the client.
 */

/** A received JSON object. */
export type Document = Readonly<Record<string, unknown>>;

/** Query parameters. Those that are undefined or false are left out. */
export type QueryParameters = Readonly<
  Record<string, string | number | boolean | readonly string[] | undefined>
>;

/** Headers of requests. */
export const headerNames = {
  authorization: "authorization",
  contentType: "content-type",
  accept: "accept",
  ifMatch: "if-match",
  ifNoneMatch: "if-none-match",
  idempotencyKey: "idempotency-key",
  clusterId: "flotilla-cluster-id",
  fence: "flotilla-fence",
  deletion: "flotilla-deletion",
  rival: "flotilla-rival",
  session: "flotilla-session",
  lastEventId: "last-event-id",
  liveness: "flotilla-liveness",
  allowClosed: "flotilla-allow-closed",
} as const;

/** Without this, a node of 0.8.0 sends many members of an answer twice, under two names. */
export const currentNamesOnly = { [headerNames.accept]: "*/*; deprecated=no" } as const;

/** Headers of answers. */
export const answerNames = {
  shard: "flotilla-shard",
  servedBy: "flotilla-served-by",
  session: "flotilla-session",
  replayed: "flotilla-replayed",
  retryAfter: "retry-after",
  closed: "flotilla-closed",
  liveness: "flotilla-liveness",
} as const;

/** Routes without a key. */
export const paths = {
  range: "/v1/kv",
  batch: "/v1/batch",
  transaction: "/v1/txn",
  locks: "/v1/locks",
  watch: "/v1/watch",
  cluster: "/v1/cluster",
  tokens: "/v1/cluster/tokens",
  nodes: "/v1/nodes",
  machines: "/v1/machines",
  events: "/v1/events",
  jobs: "/v1/jobs",
  shards: "/v1/shards",
  factor: "/v1/replication-factor",
  leaderZones: "/v1/leader-zones",
  namespaces: "/v1/namespaces",
  restores: "/v1/restores",
  backups: "/v1/backups",
  compaction: "/v1/compaction",
  recovery: "/v1/recovery",
  access: "/v1/access",
  users: "/v1/users",
  roles: "/v1/roles",
  slowRequests: "/v1/debug/slow",
  hotKeys: "/v1/debug/hot-keys",
  metrics: "/metrics",
  ready: "/readyz",
} as const;

/** Returns the path of a key. */
export function keyPath(key: Key, query: QueryParameters = {}): string {
  return namedPath("/v1/kv", key, query);
}

/** Returns the path that shows the location of a key: its shard and the nodes with a replica. */
export function locatePath(key: Key): string {
  return namedPath("/v1/cluster/ring", key, {});
}

/** Returns the path of a queue, or of a job that was taken from it. */
export function queuePath(name: Key, query: QueryParameters): string {
  return namedPath("/v1/queues", name, query);
}

/** Returns the path of a TTL group. */
export function groupPath(name: string, query: QueryParameters): string {
  return namedPath("/v1/ttl-groups", name, query);
}

/** Returns the path of a node, or of an action on the node. */
export function nodePath(id: string, action: "" | "/drain" | "/undrain" = ""): string {
  return `${paths.nodes}/${segmentOf(id)}${action}`;
}

/** Returns the path of a machine, or of an action on all its nodes. */
export function machinePath(name: string, action: "" | "/drain" | "/undrain" = ""): string {
  return `${paths.machines}/${segmentOf(name)}${action}`;
}

/** Returns the path of a user, or of its tokens. */
export function userPath(
  name: string,
  part: "" | "/limit" | `/${"tokens" | "logins"}${string}` = "",
): string {
  return `${paths.users}/${segmentOf(name)}${part}`;
}

/** Returns the path of a role. */
export function rolePath(name: string): string {
  return `${paths.roles}/${segmentOf(name)}`;
}

/** Returns the path of a job. */
export function jobPath(id: string): string {
  return `${paths.jobs}/${segmentOf(id)}`;
}

/** Returns the path of a shard, or of an action on the shard. */
export function shardPath(shard: string, action: "" | "/transfer"): string {
  return `${paths.shards}/${segmentOf(shard)}${action}`;
}

/** Returns the path of a lock. */
export function lockPath(name: Key, query: QueryParameters = {}): string {
  return namedPath("/v1/locks", name, query);
}

/** Returns a path with query parameters. */
export function pathWith(path: string, query: QueryParameters): string {
  const pairs = Object.entries(query)
    .filter(([, value]) => value !== undefined && value !== false)
    .flatMap(([name, value]) =>
      [value].flat().map((each) => `${name}=${encodeURIComponent(String(each))}`),
    );
  return pairs.length === 0 ? path : `${path}?${pairs.join("&")}`;
}

/**
 * Returns the path of a key, lock, queue or group. A name that a proxy might change in a path goes
 * into the query.
 */
function namedPath(route: string, name: Key, query: QueryParameters): string {
  return typeof name === "string" && survivesInPath(name)
    ? pathWith(`${route}/${name}`, query)
    : pathWith(route, { key64: toBase64(keyBytes(name), "base64url"), ...query });
}

/** Returns the path of a watch. `isNew` is false if the watch continues an earlier one. */
export function watchPath(
  what: {
    readonly prefix?: string | readonly string[];
    readonly key?: Key | readonly Key[];
    readonly initial?: boolean;
    readonly previous?: boolean;
  },
  isNew: boolean,
): string {
  return pathWith(paths.watch, {
    prefix: what.prefix,
    key64: keysOf(what.key).map((key) => toBase64(keyBytes(key), "base64url")),
    initial: isNew && what.initial,
    previous: what.previous,
  });
}

/** Returns a list of keys, whether one, several or none are given. */
export function keysOf(keys: Key | readonly Key[] | undefined): readonly Key[] {
  if (keys === undefined) {
    return [];
  }
  return typeof keys === "string" || bytesOf(keys) !== null ? [keys as Key] : (keys as Key[]);
}

/** Returns the query parameter that lets a request wait. */
export function waitQuery(ms: number): QueryParameters {
  return { wait: ms === 0 ? undefined : `${Math.ceil(ms)}ms` };
}

/** Returns the query parameter for a time to live. */
export function ttlQuery(ttl: Ttl | undefined): QueryParameters {
  return { ttl: ttl === undefined ? undefined : ttlText(ttl) };
}

/** Returns the parameters that name the start of a job. Throws a TypeError if `at` is no time. */
export function startQuery({
  delay,
  at,
}: {
  readonly delay?: Duration | undefined;
  readonly at?: Date | string | undefined;
}): QueryParameters {
  if (at !== undefined && typeof at !== "string" && !(at instanceof Date && at.toJSON())) {
    throw new TypeError("at must be a Date, or a time such as 2027-03-01T09:00:00Z");
  }
  return {
    ...(delay !== undefined && { delay: ttlText(delay) }),
    ...(at !== undefined && { at: typeof at === "string" ? at : at.toJSON() }),
  };
}

/** Converts a time to live to the text that the API expects, with a unit. */
export function ttlText(ttl: Ttl): string {
  return typeof ttl === "number" ? `${Math.ceil(ttl)}ms` : ttl;
}

/**
 * Returns the headers that make a write depend on the key's revision. A revision of null means that
 * the key must not exist.
 */
export function conditionHeaders(revision: string | null): Readonly<Record<string, string>> {
  if (revision === undefined) {
    throw new TypeError("the revision is undefined; use null if the key must not exist");
  }
  return revision === null
    ? { [headerNames.ifNoneMatch]: "*" }
    : {
        [headerNames.ifMatch]: revision === "*" ? "*" : `"${headerText("the revision", revision)}"`,
      };
}

/** Returns the header that makes a write depend on a lock. */
export function fenceHeaders(fence: Fence | undefined): Readonly<Record<string, string>> {
  return fence === undefined
    ? {}
    : { [headerNames.fence]: `${encodedLockKey(fence)}=${fence.token}` };
}

/** Returns a value as the body of a request. */
export function valueBody(value: Value, contentType?: string) {
  const encoded = encodeValue(value);
  const type = headerText("the content type", contentType ?? encoded.contentType);
  return { body: encoded.bytes, headers: { [headerNames.contentType]: type } };
}

/** Returns a JSON document as the body of a request. */
export function jsonBody(document: object) {
  return { body: keyBytes(JSON.stringify(document)), headers: { "content-type": jsonType } };
}

/** Reads the entry in an answer to a read. */
export function entryOfAnswer(
  key: Key,
  value: Uint8Array,
  header: (name: string) => string | null,
): Entry {
  const expiresIn = header("flotilla-expires-in-ms");
  return new Entry({
    keyBytes: keyBytes(key),
    value,
    large: largeOfAnswer(header),
    contentType: header("content-type") ?? "",
    revision: header("flotilla-revision") ?? "",
    createRevision: header("flotilla-create-revision") ?? "",
    version: header("flotilla-version") ?? "",
    expiresInMs: expiresIn === null ? null : Number(expiresIn),
  });
}

/** Reads the entry in a JSON document. Pass `key` if the document does not contain it. */
export function entryOf(document: Document, key: Uint8Array = keyOf(document)): Entry {
  const expiresIn = document["expires_in_ms"] ?? document["ttl_ms"];
  const { ttl_group: group, ttl_group64: group64 } = document;
  const groupBytes = typeof group64 === "string" ? fromBase64(group64) : undefined;
  const large = largeOf(document);
  return new Entry({
    keyBytes: key,
    value: large === undefined ? valueOf(document) : new Uint8Array(),
    large,
    contentType: text(document["content_type"]),
    revision: text(document["revision"]),
    createRevision: text(document["create_revision"]),
    version: text(document["version"]),
    expiresInMs: typeof expiresIn === "number" ? expiresIn : null,
    ttlGroup: typeof group === "string" ? group : groupBytes,
  });
}

/** Reads the key in a JSON document. */
export function keyOf(document: Document): Uint8Array {
  const { key, key64 } = document;
  return typeof key64 === "string" ? fromBase64(key64) : receivedBytes(text(key));
}

/** Reads the value in a JSON document. */
export function valueOf({ value, encoding }: Document): Uint8Array {
  return encoding === "base64" ? fromBase64(text(value)) : receivedBytes(text(value));
}

/** V8 keeps an array up to this length in its heap. `TextEncoder` always takes memory outside. */
const heapArrayBytes = 64;

function receivedBytes(received: string): Uint8Array {
  if (received.length > heapArrayBytes) {
    return keyBytes(received);
  }
  const bytes = new Uint8Array(received.length);
  for (let at = 0; at < bytes.length; at++) {
    const code = received.charCodeAt(at);
    if (code > 0x7f) {
      return keyBytes(received);
    }
    bytes[at] = code;
  }
  return bytes;
}

/** Reads the answer to a put. */
export function putResultOf(key: Key, document: Document): PutResult {
  return {
    revision: text(document["revision"]),
    created: document["created"] === true,
    ...previousOf(key, document),
  };
}

/** Reads the answer to a delete. */
export function deleteResultOf(key: Key, document: Document): DeleteResult {
  return { deleted: document["deleted"] === true, ...previousOf(key, document) };
}

/** Reads the member `previous` of an answer or an event. */
export function previousOf(key: Key, { previous }: Document): { readonly previous?: Entry | null } {
  if (previous === undefined || previous === null) {
    return previous === null ? { previous } : {};
  }
  const entry = entryOf(documentOf(previous), keyBytes(key));
  if (entry.large !== undefined) {
    settleValue(entry, goneError(entry.key, entry.revision));
  }
  return { previous: entry };
}

/** Converts an operation of a batch or a transaction to JSON. */
export function operationJson(operation: Operation): Document {
  const { op, key } = operation;
  const shared = { op, ...keyJson(key) };
  switch (op) {
    case "get":
      return shared;
    case "delete":
      return {
        ...shared,
        ...conditionJson(operation.ifRevision),
        ...(operation.previous === true ? { previous: true } : {}),
      };
    case "increment":
      return { ...shared, by: String(operation.by ?? 1), ...ttlJson(operation.ttl) };
    case "append":
      return { ...shared, ...valueJson(operation.value), ...ttlJson(operation.ttl) };
    case "touch":
      return {
        ...shared,
        ...ttlJson(operation.ttl),
        ...conditionJson(operation.ifRevision),
        ...(operation.record === true ? { record: true } : {}),
      };
    case "put":
      return {
        ...shared,
        ...valueJson(operation.value),
        content_type: operation.contentType ?? encodeValue(operation.value).contentType,
        ...ttlJson(operation.ttl),
        ...startQuery(operation),
        ...conditionJson(operation.ifRevision),
        ...(operation.previous === true ? { previous: true } : {}),
      };
  }
}

/** Reads the error of one operation. */
export function errorOf(result: Document): FlotillaError {
  const failure = {
    code: text(result["code"]),
    message: text(result["detail"] ?? result["title"]),
    status: Number(result["status"]),
    problem: result,
  };
  return result["applied"] === "no"
    ? new NotDoneError(failure)
    : new OutcomeUnknownError(failure, null);
}

/** Reads the result of one operation. */
export function operationResultOf({ op, key, wantsRecord }: SentOperation, document: Document) {
  switch (op) {
    case "get":
      return recordOf(key, document);
    case "touch":
      return wantsRecord ? recordOf(key, document) : document["touched"] === true;
    case "put":
      return putResultOf(key, document);
    case "delete":
      return deleteResultOf(key, document);
    case "increment":
      return BigInt(text(document["value"]));
    case "append":
      return { revision: text(document["revision"]) };
  }
}

/** Reads the `record` in a result. Returns null if it has none. */
export function recordOf(key: Key, { record }: Document): Entry | null {
  return record ? entryOf(documentOf(record), keyBytes(key)) : null;
}

/** The parts of an operation that decide how its result is read. */
export type SentOperation = Pick<Operation, "op" | "key"> & { readonly wantsRecord?: boolean };

/** Reads an operation in JSON. */
export function operationOf(json: Document): SentOperation {
  const op = json["op"] as Operation["op"];
  return { op, key: keyOf(json), wantsRecord: json["record"] === true };
}

/** A transaction in the form of the HTTP API. */
export type TransactionJson = Readonly<
  Record<"compare" | "success" | "failure", readonly Document[]>
>;

/** Converts a transaction to JSON. */
export function transactionJson(
  transaction: Transaction<readonly Operation[], readonly Operation[]>,
): TransactionJson {
  return {
    compare: (transaction.compare ?? []).map(comparisonJson),
    success: transaction.success.map(operationJson),
    failure: (transaction.failure ?? []).map(operationJson),
  };
}

/** Reads the id of the transaction in an answer or an event. */
export function transactionIdOf({ transaction_id: id }: Document): { transactionId?: string } {
  return typeof id === "string" ? { transactionId: id } : {};
}

function comparisonJson(given: Comparison): Document {
  const members = Object.entries(given).filter(([, value]) => value !== undefined);
  const comparison = Object.fromEntries(members) as Comparison;
  const shared = { ...keyJson(comparison.key), op: comparison.is ?? "=" };
  if ("value" in comparison) {
    return { ...shared, target: "value", ...valueJson(comparison.value) };
  }
  if ("number" in comparison) {
    return { ...shared, target: "number", value: String(comparison.number) };
  }
  if ("revision" in comparison) {
    return { ...shared, target: "revision", value: comparison.revision };
  }
  if ("createRevision" in comparison) {
    return { ...shared, target: "create_revision", value: comparison.createRevision };
  }
  return "version" in comparison
    ? { ...shared, target: "version", value: String(comparison.version) }
    : { ...shared, target: "exists", value: comparison.exists };
}

function ttlJson(ttl: Ttl | undefined): object {
  return ttl === undefined ? {} : { ttl: ttlText(ttl) };
}

function keyJson(key: Key): object {
  const bytes = keyBytes(key);
  return typeof key === "string" ? { key } : { key64: toBase64(bytes, "base64url") };
}

/** Converts a value to the members of a JSON document. */
export function valueJson(value: Value): object {
  const bytes = bytesOf(value);
  return bytes === null
    ? { value: decodeUtf8(encodeValue(value).bytes) }
    : { value: toBase64(bytes, "base64"), encoding: "base64" };
}

function conditionJson(revision: string | null | undefined): object {
  if (revision === undefined) {
    return {};
  }
  return revision === null ? { if_none_match: "*" } : { if_match: revision };
}

/** Reads the ring in a JSON document. The result can be passed to the constructor of `Ring`. */
export function ringOf(document: Document): ConstructorParameters<typeof Ring>[0] {
  if (listOf(document["routing"]).length > 0) {
    throw new TypeError("the ring has routing rules, which are not supported");
  }
  return {
    shards: listOf(document["shards"]).map(({ shard, tokens }) => ({
      id: Number(shard) as ShardId,
      weight: 1,
      tokens: Array.isArray(tokens) ? tokens.map(Number) : [],
    })),
  };
}

/** Parses a JSON document. Throws if the bytes are not a JSON object. */
export function parseDocument(bytes: Uint8Array): Document {
  return documentOf(JSON.parse(decodeUtf8(bytes)));
}

/** Returns a received value as a document. Throws if it is not an object. */
export function documentOf(value: unknown): Document {
  if (typeof value !== "object" || value === null) {
    throw new TypeError("the answer is not a JSON object");
  }
  return value as Document;
}

/** Returns the cursor of the next page of a list, or undefined after the last page. */
export function nextCursorOf(page: Document): string | undefined {
  return page["more"] === true ? text(page["next_cursor"]) : undefined;
}

/** Returns a list in a document, or an empty list. */
export function listOf(value: unknown): readonly Document[] {
  return Array.isArray(value) ? value.map(documentOf) : [];
}

/** Converts a string or number in a document to text. A missing value becomes an empty text. */
export function text(value: unknown): string {
  return value === undefined || value === null ? "" : String(value);
}
