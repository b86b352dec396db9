import { messageOf } from "../../../cluster/errors.ts";
import { NotTextError } from "../../../cluster/text-file.ts";
import { FlotillaError } from "../../base/errors.ts";
import { TlsError } from "../../connection/transport/transport.ts";
import { UsageError } from "./input.ts";

/** Exit codes of the command. */
export const exitCodes = {
  ok: 0,
  error: 1,
  usage: 2,
  notFound: 3,
  preconditionFailed: 4,
  unavailable: 5,
} as const;

/** Ends a command with an exit code other than 0. */
export class Exit extends Error {
  override readonly name = "Exit";
  readonly code: number;
  /** Whether the command has changed nothing. Its last line then says so. */
  readonly isUnchanged: boolean;

  constructor(code: number, message = "", options: ErrorOptions & { isUnchanged?: boolean } = {}) {
    super(message, options);
    this.code = code;
    this.isUnchanged = options.isUnchanged ?? false;
  }
}

/** Returns the failure of a step that has changed nothing. */
export function refusal(message: string, code: number = exitCodes.error, cause?: unknown): Exit {
  return new Exit(code, message, { isUnchanged: true, cause });
}

/** Returns whether an error says that nothing was changed. */
export function isUnchanged(error: unknown): boolean {
  return error instanceof Exit && error.isUnchanged;
}

/** A transient failure of this machine, such as a lack of processes. A worker retries after it. */
export class TransientExit extends Exit {}

const codesByError: Readonly<Record<string, number>> = {
  not_found: exitCodes.notFound,
  precondition_failed: exitCodes.preconditionFailed,
  lock_lost: exitCodes.preconditionFailed,
  locked: exitCodes.preconditionFailed,
  unreachable: exitCodes.unavailable,
  timeout: exitCodes.unavailable,
  no_leader: exitCodes.unavailable,
  key_locked: exitCodes.unavailable,
  key_moving: exitCodes.unavailable,
  restoring: exitCodes.unavailable,
  writes_closed: exitCodes.unavailable,
  starting: exitCodes.unavailable,
  shutting_down: exitCodes.unavailable,
  overloaded: exitCodes.unavailable,
  rate_limited: exitCodes.unavailable,
  disk_full: exitCodes.unavailable,
  outcome_unknown: exitCodes.unavailable,
  answer_lost: exitCodes.unavailable,
};

/** Advice for the errors that users can do something about. */
const adviceByError: Readonly<Record<string, string>> = {
  unreachable:
    "Is a node running there? Start one with `flotilla start`, or give other addresses with --endpoints or FLOTILLA_ENDPOINTS. Nodes with TLS need --ca or FLOTILLA_CA.",
  timeout: "See `flotilla status`, or give it more time with --timeout.",
  no_leader: "`flotilla status` shows whether nodes are away or have lost their data.",
  disk_full:
    "Give the nodes more space, or delete keys. `flotilla doctor` names the disks and the commands.",
  key_locked:
    "The key is free when that transaction ends. Try again; if it stays locked, `flotilla status` shows which nodes are away.",
  key_moving:
    "The key is back when its move ends. Try again; if that lasts, `flotilla jobs` shows what the move waits for.",
  cross_shard: "Keys with the same {tag} share a shard, such as {user1}name and {user1}mail.",
  rate_limited: "Give it more time with --timeout, or ask for a higher `flotilla user limit`.",
  wrong_cluster:
    "An address has moved to another cluster during the command. Give the addresses of the nodes.",
  unauthenticated:
    "Give a valid token with --token or FLOTILLA_TOKEN, or save it: `flotilla context`.",
};

/** Returns the text and the exit code for an error. */
export function describeFailure(error: unknown): { readonly code: number; readonly text: string } {
  if (error instanceof Exit) {
    return { code: error.code, text: error.message };
  }
  if (error instanceof UsageError || error instanceof NotTextError) {
    return { code: exitCodes.usage, text: error.message };
  }
  if (error instanceof FlotillaError) {
    const unknown =
      error.applied === "unknown"
        ? "The change may have been made: check before you repeat it."
        : "";
    const cause = String(error.problem["unconfirmed"] ?? error.code);
    const advice = error.cause instanceof TlsError ? undefined : adviceByError[cause];
    const lines = [error.message, unknown, advice ?? ""];
    return {
      code: codesByError[error.code] ?? exitCodes.error,
      text: lines.filter((line) => line !== "").join("\n"),
    };
  }
  return { code: exitCodes.error, text: messageOf(error) };
}
