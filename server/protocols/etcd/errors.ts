import {
  namespaceLimits,
  type NamespaceRefusal,
  Refused,
} from "../../../storage/namespace/requests.ts";
import { type ErrorCode, errorDefinitions, isOfHalt, ServiceError } from "../../base/api/errors.ts";
import { notOpenText } from "../../base/api/restores.ts";
import { closedText } from "../../../storage/commands/closure.ts";

/** The status codes of gRPC that are used here, each with its status in the JSON gateway. */
export const codes = {
  OK: { grpc: 0, http: 200 },
  Canceled: { grpc: 1, http: 408 },
  Unknown: { grpc: 2, http: 500 },
  InvalidArgument: { grpc: 3, http: 400 },
  DeadlineExceeded: { grpc: 4, http: 504 },
  NotFound: { grpc: 5, http: 404 },
  PermissionDenied: { grpc: 7, http: 403 },
  ResourceExhausted: { grpc: 8, http: 429 },
  FailedPrecondition: { grpc: 9, http: 400 },
  OutOfRange: { grpc: 11, http: 400 },
  Unimplemented: { grpc: 12, http: 501 },
  Internal: { grpc: 13, http: 500 },
  Unavailable: { grpc: 14, http: 503 },
  Unauthenticated: { grpc: 16, http: 401 },
} as const;

/** The name of a status code. */
export type GrpcCode = keyof typeof codes;

/** An error as a client of etcd gets it. */
export class EtcdError extends Error {
  override readonly name = "EtcdError";
  readonly code: GrpcCode;

  constructor(code: GrpcCode, message: string) {
    super(message);
    this.code = code;
  }
}

function known(code: GrpcCode, text: string): EtcdError {
  return new EtcdError(code, `etcdserver: ${text}`);
}

/** The errors that etcd's clients recognise by their exact text. */
export const etcdErrors = {
  emptyKey: known("InvalidArgument", "key is not provided"),
  keyNotFound: known("InvalidArgument", "key not found"),
  valueProvided: known("InvalidArgument", "value is provided"),
  leaseProvided: known("InvalidArgument", "lease is provided"),
  tooManyOperations: known("InvalidArgument", "too many operations in txn request"),
  duplicateKey: known("InvalidArgument", "duplicate key given in txn request"),
  invalidSort: known("InvalidArgument", "invalid sort option"),
  tooLarge: known("InvalidArgument", "request is too large"),
  compacted: known("OutOfRange", "mvcc: required revision has been compacted"),
  noSpace: known("ResourceExhausted", "mvcc: database space exceeded"),
  noUser: known("InvalidArgument", "user name is empty"),
  wrongPassword: known("InvalidArgument", "authentication failed, invalid user ID or password"),
  accessIsOff: known("FailedPrecondition", "authentication is not enabled"),
  invalidToken: known("Unauthenticated", "invalid auth token"),
  denied: known("PermissionDenied", "permission denied"),
  noLeader: known("Unavailable", "no leader"),
  timedOut: known("Unavailable", "request timed out"),
  stopped: known("Unavailable", "server stopped"),
} as const;

/**
 * The error of a call that has waited for room in vain. The Go client would turn etcd's text "too
 * many requests" into `ResourceExhausted`, which it takes as final.
 */
export const noRoom = tooBusy(
  "see --inflight-requests-max, --memory-budget and the rate limit of the user",
);

/** The error of a call whose request has run. */
export const noRoomForAnswer = own(
  "Unavailable",
  "this node has no memory for the answer: see --memory-budget",
);

/** The error with which a closed cluster ends streams and connections. */
export const closedCluster = own("Unavailable", closedText);

/** The error with which a standby ends connections, and refuses the credentials of its source. */
export const notOpen = own("Unavailable", notOpenText);

const { keyBytes, touchedKeys, leases } = namespaceLimits;

const ofRefusal: Readonly<Record<NamespaceRefusal, EtcdError>> = {
  compacted: etcdErrors.compacted,
  future_revision: known("OutOfRange", "mvcc: required revision is a future revision"),
  key_not_found: etcdErrors.keyNotFound,
  lease_not_found: known("NotFound", "requested lease not found"),
  lease_exists: known("FailedPrecondition", "lease already exists"),
  ttl_too_large: known("OutOfRange", "too large lease TTL"),
  no_space: etcdErrors.noSpace,
  key_too_long: own("InvalidArgument", `a key may have ${keyBytes} bytes`),
  too_many_keys: own(
    "ResourceExhausted",
    `a request may compare ${touchedKeys} keys, with 32 MiB of values`,
  ),
  too_many_leases: own("ResourceExhausted", `a namespace may have ${leases} leases`),
  loading: own("Unavailable", "a restore or an import of this namespace is not complete"),
  busy: noRoom,
  writes_closed: own("FailedPrecondition", closedText),
};

const ofCode: Readonly<Partial<Record<ErrorCode, EtcdError>>> = {
  unauthenticated: etcdErrors.invalidToken,
  forbidden: etcdErrors.denied,
  no_leader: etcdErrors.noLeader,
  starting: etcdErrors.noLeader,
  outcome_unknown: etcdErrors.timedOut,
  shutting_down: etcdErrors.stopped,
  disk_full: etcdErrors.noSpace,
};

/** The refusals at a limit. Their texts name it. */
const fullCodes: readonly ErrorCode[] = [
  "overloaded",
  "client_limit",
  "too_many_watchers",
  "too_many_idempotency_keys",
];

const ofStatus: Readonly<Record<number, GrpcCode>> = {
  400: "InvalidArgument",
  403: "PermissionDenied",
  404: "NotFound",
  409: "FailedPrecondition",
  413: "ResourceExhausted",
  503: "Unavailable",
};

/** Returns an error that etcd does not have. */
export function own(code: GrpcCode, text: string): EtcdError {
  return new EtcdError(code, `flotilla: ${text}`);
}

function tooBusy(why: string): EtcdError {
  return own("Unavailable", `this node is too busy; nothing was done: ${why}`);
}

/** Returns the error that the client gets for an exception, or null if the exception is a bug. */
export function etcdErrorOf(thrown: unknown): EtcdError | null {
  if (thrown instanceof EtcdError) {
    return thrown;
  }
  if (thrown instanceof ServiceError && isOfHalt(thrown)) {
    // The error of etcd would not name the cause.
    return own("Unavailable", thrown.message);
  }
  if (thrown instanceof Refused) {
    return ofRefusal[thrown.reason];
  }
  if (!(thrown instanceof ServiceError) || thrown.code === "internal") {
    return null;
  }
  // The protocol has only this error for a request that may have changed something.
  if (thrown.options.applied === "unknown") {
    return etcdErrors.timedOut;
  }
  if (fullCodes.includes(thrown.code)) {
    return tooBusy(thrown.message);
  }
  const code = ofStatus[errorDefinitions[thrown.code].status] ?? "Internal";
  // Clients in Go end their watches at etcd's "no leader", although another node could serve them.
  const isOfThisNode = thrown.options.extra?.["unconfirmed"] !== undefined;
  return (isOfThisNode ? undefined : ofCode[thrown.code]) ?? own(code, thrown.message);
}

/**
 * Turns the loss of a right into an error after which clients resume the watches of a stream. They
 * are then checked one by one, so that those which are still allowed continue.
 */
export function resumable(thrown: unknown): unknown {
  const error = etcdErrorOf(thrown);
  return error === etcdErrors.denied || error === etcdErrors.invalidToken
    ? own("Unavailable", `the rights of the client have changed (${error.message})`)
    : thrown;
}

/** Patterns for the paths of gRPC and of the gateway, and Flotilla's way to do the same. */
const alternatives: readonly (readonly [RegExp, string])[] = [
  [/\.Cluster\/|\/cluster\//, "change nodes with `flotilla node` or /v1/nodes"],
  [/\.Auth\/|\/auth\//, "use `flotilla user` and `flotilla role`, or /v1/users and /v1/roles"],
  [/snapshot$/i, "use `flotilla backup`"],
  [/hash(kv)?$/i, "the nodes compare their replicas by themselves; see `flotilla status`"],
  [/leader(ship)?$/i, "the cluster places its leaders, and a node that stops hands them over"],
  [/downgrade$/i, "see --feature-level"],
  [/RangeStream$/, "use Range with a limit"],
  [/alarm$/i, "the alarm ends by itself when the quota and the disks have room again"],
];

/** Returns the error for a method that Flotilla does not have. */
export function unimplemented(path: string): EtcdError {
  const advice = alternatives.find(([pattern]) => pattern.test(path))?.[1] ?? "see docs/etcd.md";
  return own("Unimplemented", `${path.slice(0, 200)} is not supported: ${advice}`);
}
