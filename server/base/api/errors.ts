import type { SharedLimit } from "../../../cluster/health/limit-findings.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { KeyMetadata, LockParty } from "../../../storage/commands/commands.ts";

/** Whether the operation was carried out. `unknown`: the node cannot tell. */
export type Applied = "no" | "yes" | "unknown";

interface ErrorDefinition {
  readonly status: number;
  readonly title: string;
  /** Whether the same request may succeed if the client sends it again later. */
  readonly retryable: boolean;
  readonly applied: Applied;
}

/**
 * All errors that clients can see. Each row defines the HTTP status, the message and what a client
 * may do. Codes are part of the API and are never renamed. docs/errors.md is generated from this
 * table.
 */
export const errorDefinitions = {
  bad_request: refusal(400, "The request is malformed"),
  unknown_parameter: refusal(400, "The query has an unknown parameter"),
  bad_key: refusal(400, "The key is malformed or missing"),
  bad_cursor: refusal(400, "The cursor does not belong to this query"),
  digest_mismatch: refusal(400, "The body does not match its digest"),
  unauthenticated: refusal(401, "The request needs a valid token"),
  forbidden: refusal(403, "The client lacks a permission that the request needs"),
  unknown_host: refusal(403, "The node does not have the name in the request's Host"),
  foreign_origin: refusal(403, "A web page of another origin may not change anything"),
  not_found: refusal(404, "There is no such key"),
  no_such_node: refusal(404, "The cluster has no such node"),
  no_such_shard: refusal(404, "The cluster has no such shard"),
  no_such_namespace: refusal(404, "The cluster has no such namespace"),
  no_such_user: refusal(404, "The cluster has no such user"),
  no_such_role: refusal(404, "The cluster has no such role"),
  no_such_job: refusal(404, "The cluster has no such job"),
  no_such_stream: refusal(404, "There is no such stream of watches"),
  no_ttl_group: refusal(404, "There is no such TTL group"),
  queue_empty: refusal(404, "The queue has no free key", "retryable"),
  no_such_route: refusal(404, "There is no such route"),
  method_not_allowed: refusal(405, "The route does not support this method"),
  request_timeout: refusal(408, "The request was not received in time", "retryable"),
  cluster_refuses: refusal(409, "The cluster cannot be changed in this way now"),
  wrong_cluster: refusal(409, "The request is meant for another cluster"),
  backup_running: refusal(409, "This node is taking another backup", "retryable"),
  answer_not_kept: {
    status: 410,
    title: "The request was applied before, but its answer was not kept",
    retryable: false,
    applied: "yes",
  },
  snapshot_expired: refusal(410, "The moment of this list can no longer be read"),
  precondition_failed: refusal(412, "The key does not meet the condition of the request"),
  lock_lost: refusal(412, "The lock is no longer held with this token"),
  value_too_large: refusal(413, "The value is too large for this node or for one answer"),
  body_too_large: refusal(413, "The body is larger than this node accepts"),
  key_too_long: refusal(414, "The key is longer than this node accepts"),
  unsupported_media_type: refusal(415, "The route does not support this content type or encoding"),
  range_not_satisfiable: refusal(416, "The value has none of the bytes in the requested range"),
  cross_shard: refusal(422, "The keys are on several shards"),
  not_a_number: refusal(422, "The value is not a decimal integer"),
  large_value: refusal(422, "The operation does not work on a large value"),
  ttl_group_full: refusal(422, "The TTL group takes no more keys"),
  expires_first: refusal(422, "The job would expire before its delay ends"),
  idempotency_mismatch: refusal(422, "The idempotency key was used for another request"),
  locked: refusal(423, "Another client holds the lock", "retryable"),
  client_limit: refusal(429, "The client has reached its limit on this node", "retryable"),
  rate_limited: refusal(429, "The user has exceeded its rate limit on this node", "retryable"),
  too_many_idempotency_keys: refusal(
    429,
    "The server keeps no more idempotency keys for this client",
    "retryable",
  ),
  headers_too_large: refusal(431, "The request's head is too large"),
  internal: mystery(500, "Internal error of the node", "final"),
  value_incomplete: mystery(500, "A part of a large value is lost", "final"),
  damaged: mystery(500, "The only copy of the data is damaged", "final"),
  no_leader: refusal(503, "The shard has no reachable leader", "retryable"),
  key_locked: refusal(503, "A transaction has locked the key", "retryable"),
  key_moving: refusal(503, "The key is moving to another shard", "retryable"),
  overloaded: refusal(503, "The node is overloaded", "retryable"),
  too_many_watchers: refusal(
    503,
    "This node has reached its maximum number of watches",
    "retryable",
  ),
  backup_failed: refusal(503, "The backup could not be completed", "retryable"),
  backup_target_failed: refusal(503, "The target of the backups cannot be read", "retryable"),
  upload_expired: refusal(503, "The upload was interrupted for too long", "retryable"),
  value_replaced: refusal(503, "This version of a large value is no longer stored", "retryable"),
  upgrade_pending: refusal(503, "Some nodes run a release that cannot do this yet", "retryable"),
  restoring: refusal(503, "The restore of a backup is not complete", "retryable"),
  writes_closed: refusal(503, "The cluster is closed, because another one takes over", "retryable"),
  login_unavailable: refusal(503, "The node cannot check a JWT at the moment", "retryable"),
  starting: refusal(503, "This node is starting", "retryable"),
  shutting_down: refusal(503, "This node is shutting down", "retryable"),
  disk_full: refusal(507, "The disks are nearly full, and the request would store more"),
  outcome_unknown: mystery(504, "The operation may or may not have been applied", "retryable"),
} as const satisfies Record<string, ErrorDefinition>;

/** Identifies an error for programs, such as `no_leader`. */
export type ErrorCode = keyof typeof errorDefinitions;

/** Details of one error. The answer leaves out details that are `undefined`. */
export interface ServiceErrorOptions {
  readonly cause?: unknown;
  readonly shard?: ShardId;
  readonly leader?: NodeId | null;
  /** Time after which the client may try again. Retry-After rounds it up to seconds. */
  readonly retryAfterMs?: number;
  /** The limit that was reached, if all clients share it. Lasting refusals become a finding. */
  readonly limit?: SharedLimit;
  /** The key whose condition has failed. Null if it does not exist. */
  readonly current?: KeyMetadata | null;
  /** The client that holds the lock instead. Null if the lock is free. */
  readonly holder?: LockParty | null;
  /** Members that the JSON answer has only for this error code. */
  readonly extra?: Readonly<Record<string, unknown>>;
  /** Replaces the table's `applied` when the code that throws the error knows more. */
  readonly applied?: Applied;
}

/** An error that is reported to a client. Any other error that reaches the HTTP server is a bug. */
export class ServiceError extends Error {
  override readonly name = "ServiceError";
  readonly code: ErrorCode;
  readonly options: ServiceErrorOptions;

  constructor(code: ErrorCode, detail: string, options: ServiceErrorOptions = {}) {
    super(detail, options.cause === undefined ? {} : { cause: options.cause });
    this.code = code;
    this.options = options;
  }

  get status(): number {
    return errorDefinitions[this.code].status;
  }
}

/** The part of a `ServiceError` that clients get. Without a stack, it is cheap to create. */
export type ErrorAnswer = Pick<ServiceError, "code" | "message" | "options">;

/** Converts any exception to the client's error. Only the log gets the details of a bug. */
export function errorForClient(thrown: unknown): ServiceError {
  const detail = "the log of this node has the reason: search it for the id of this request";
  return thrown instanceof ServiceError
    ? thrown
    : new ServiceError("internal", detail, { cause: thrown });
}

/** Returns null for an error that clients may receive. Throws any other error. */
export function ignoreServiceError(thrown: unknown): null {
  if (thrown instanceof ServiceError) {
    return null;
  }
  throw thrown;
}

/** Returns the error of a node that does not know its cluster yet. */
export function notStarted(): ServiceError {
  return new ServiceError("starting", "this node has no cluster map with which it can serve yet");
}

/** Returns the error of a request that the present state of the cluster does not allow. */
export function clusterRefuses(detail: string): ServiceError {
  return new ServiceError("cluster_refuses", detail);
}

/** Returns the error of a request that a stopping node ends. */
export function shuttingDown(): ServiceError {
  return new ServiceError("shutting_down", "this node is shutting down: ask another node");
}

/** Returns the answer to a read of a missing key. Reads often find no key, so it must be fast. */
export function missingKey(shard: ShardId): ErrorAnswer {
  return { code: "not_found", message: "there is no such key", options: { shard } };
}

/** Returns the error for a missing key. */
export function noSuchKey(shard: ShardId): ServiceError {
  const { code, message, options } = missingKey(shard);
  return new ServiceError(code, message, options);
}

/** Returns the error for something that needs the next feature level. */
export function upgradePending(what: string): ServiceError {
  const detail = `${what} works when all nodes run the new release; nothing was done`;
  return new ServiceError("upgrade_pending", detail, { retryAfterMs: 1000 });
}

function refusal(status: number, title: string, retryable?: "retryable"): ErrorDefinition {
  return { status, title, retryable: retryable !== undefined, applied: "no" };
}

function mystery(status: number, title: string, retryable: "retryable" | "final"): ErrorDefinition {
  return { status, title, retryable: retryable === "retryable", applied: "unknown" };
}

/** Returns the error for an Idempotency-Key that a shard knows from another request. */
export function idempotencyMismatch(shard: ShardId): ServiceError {
  const detail = "this Idempotency-Key was used with another request; take a new key";
  return new ServiceError("idempotency_mismatch", detail, { shard });
}

/** Returns whether an error says that its shard has halted. Waiting does not help then. */
export function isOfHalt(error: ServiceError): boolean {
  return error.options.extra?.["is_halted"] === true;
}

/** Returns whether an error names missing voters or a halt. No election can end it. */
export function isOfOutage(error: unknown): error is ServiceError {
  return (
    error instanceof ServiceError &&
    (isOfHalt(error) || error.options.extra?.["missing_voters"] !== undefined)
  );
}
