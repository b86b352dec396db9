import { shareClass } from "./package-copies.ts";

/** Error codes of the client itself. All other codes come from the server: see docs/errors.md. */
export type ClientCode =
  | "unreachable"
  | "timeout"
  | "closed"
  | "bad_answer"
  | "no_token"
  | "answer_lost"
  | "conflict"
  | "value_gone"
  | "value_not_loaded"
  | "job_timeout"
  | "aborted";

/** Details of a failed call. */
export interface FailureDetails {
  /** Stable name of the error, such as `lock_lost` or `unreachable`. */
  readonly code: ClientCode | (string & {});
  readonly message: string;
  /** Status of the HTTP answer. Undefined if no node has answered. */
  readonly status?: number | undefined;
  /** The whole error document that the node has sent. It can contain more members. */
  readonly problem?: Readonly<Record<string, unknown>> | undefined;
  readonly cause?: unknown;
}

/**
 * Base class of all errors of a call. It is either a `NotDoneError` or an `OutcomeUnknownError`.
 */
export abstract class FlotillaError extends Error {
  static {
    shareClass(this, "FlotillaError");
  }

  readonly code: FailureDetails["code"];
  readonly status: number | undefined;
  readonly problem: Readonly<Record<string, unknown>>;
  /**
   * Whether the call has changed anything. `unknown` means that the change may have been applied,
   * or may still be applied later.
   */
  abstract readonly applied: "no" | "unknown";

  constructor({ code, message, status, problem, cause }: FailureDetails) {
    super(message, cause === undefined ? {} : { cause });
    this.code = code;
    this.status = status;
    this.problem = problem ?? {};
  }
}

/** The call has changed nothing, and it will not change anything later. */
export class NotDoneError extends FlotillaError {
  static {
    shareClass(this, "NotDoneError");
  }

  override readonly name = "NotDoneError";
  readonly applied = "no";
}

/**
 * The call may have been applied: no node has confirmed the outcome in time. Read the key to find
 * out, or repeat the call with the same `idempotencyKey`, which applies it at most once.
 */
export class OutcomeUnknownError extends FlotillaError {
  static {
    shareClass(this, "OutcomeUnknownError");
  }

  override readonly name = "OutcomeUnknownError";
  readonly applied = "unknown";
  /** The idempotency key with which the call can be repeated. Null if the call had no key. */
  readonly idempotencyKey: string | null;

  /** @param earlier says what the call has done before the step that has failed */
  constructor(failure: FailureDetails, idempotencyKey: string | null, earlier?: string) {
    const { code, message, status, problem, cause } = failure;
    // A node's "nothing was done" is true only of the attempt that it has answered.
    const isRefused = problem?.["applied"] === "no";
    const attempts = isRefused
      ? "one attempt has an unknown outcome, and another was refused: "
      : "";
    const prefix = earlier === undefined ? attempts : `${earlier}: `;
    super({ code, message: `${prefix}${message}`, status, problem, cause });
    this.idempotencyKey = idempotencyKey;
  }
}

/** Returns whether an error is a `FlotillaError` with one of these codes. */
export function hasCode(error: unknown, ...codes: readonly string[]): error is FlotillaError {
  return error instanceof FlotillaError && codes.includes(error.code);
}

/** Returns whether a node has named missing voters or a halted shard as the cause of a failure. */
export function isOfOutage({ problem = {} }: FailureDetails): boolean {
  return "missing_voters" in problem || "is_halted" in problem;
}

/** Returns a handler for `catch`. It gives null for these codes, and throws any other error. */
export function nullOn(...codes: readonly string[]): (error: unknown) => null {
  return (error) => {
    if (!hasCode(error, ...codes)) {
      throw error;
    }
    return null;
  };
}

/**
 * Returns whether an error depends on the state of the key. The cluster gives the same answer to
 * all attempts with one idempotency key, so such an error is also the result of the earlier ones.
 * Any other error concerns only the attempt that it answers.
 */
export function isFinal({ code, problem }: Pick<FailureDetails, "code" | "problem">): boolean {
  const isOfKey = ["not_found", "precondition_failed", "lock_lost", "not_a_number"].includes(code);
  return isOfKey && (problem?.["applied"] ?? "no") === "no";
}

/**
 * Returns the error of a call whose step has failed after an earlier one has changed something.
 *
 * @param earlier says what has changed, if that is known
 */
export function afterChange(
  error: unknown,
  idempotencyKey: string | null = null,
  earlier?: string,
): unknown {
  if (error instanceof NotDoneError) {
    return new OutcomeUnknownError(error, idempotencyKey, earlier);
  }
  return error;
}

/** Returns the error for a request that the client refuses before it sends anything. */
export function badRequest(message: string): NotDoneError {
  return new NotDoneError({ code: "bad_request", message, status: 400 });
}

/** Errors that tell something about one node, but not why the cluster cannot serve the request. */
const nodeCodes = new Set(["starting", "shutting_down"]);

/**
 * Returns the failure that tells more about the cause, or the later one of two equal failures. The
 * explanation of a node tells more than a proxy's answer or a timeout, and these tell more than a
 * refused connection.
 */
export function moreInformative<Kind extends FailureDetails>(
  earlier: Kind | null,
  later: Kind,
): Kind {
  return earlier !== null && rankOf(earlier) > rankOf(later) ? earlier : later;
}

function rankOf({ code, status }: FailureDetails): number {
  if (status === undefined && (code === "unreachable" || code === "timeout")) {
    return code === "timeout" ? 1 : 0;
  }
  if (code === "too_many_idempotency_keys") {
    // The client avoids this error by itself, so it does not explain why later attempts fail.
    return 0;
  }
  if (code === "bad_answer") {
    return 2;
  }
  return nodeCodes.has(code) ? 3 : 4;
}
