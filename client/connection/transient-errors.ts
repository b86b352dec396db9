/** Tells permanent errors, which end a worker, an election or a mirror, from transient ones. */
import { pause } from "../base/cancellation.ts";
import { FlotillaError } from "../base/errors.ts";
import { now } from "../base/time.ts";
import type { Caller } from "./caller.ts";
import { callSafely } from "./connection-state.ts";

/**
 * The permanent errors: the request is wrong, or the client may not make it. Every other error is
 * transient, including codes that this release does not know and all answers of proxies.
 */
const permanentCodes: readonly string[] = [
  "closed",
  "bad_request",
  "unknown_parameter",
  "bad_key",
  "key_too_long",
  "headers_too_large",
  "body_too_large",
  "value_too_large",
  "unsupported_media_type",
  "method_not_allowed",
  "no_such_route",
  "no_such_namespace",
  "unknown_host",
  "foreign_origin",
  "forbidden",
];

const pauseMsMin = 100;
const pauseMsMax = 2000;
/** Time after which an error that lasts is reported again. */
const reminderMs = 60_000;

/** Returns whether a request that has failed with this error may succeed later. */
export function isTransient(caller: Caller, error: unknown): error is FlotillaError {
  if (!(error instanceof FlotillaError)) {
    return false;
  }
  if (error.code === "unauthenticated") {
    return caller.credentials.mayGetValidToken;
  }
  if (error.code === "unreachable" || error.code === "timeout") {
    // Until something has answered, the address may be wrong.
    return caller.endpoints.hasAnswered;
  }
  return !permanentCodes.includes(error.code);
}

/** Returns the pause after a failure that follows `earlier` ones. */
export function retryPauseMs(earlier: number): number {
  return Math.min(pauseMsMax, pauseMsMin * 2 ** earlier);
}

/** Prints one line for a program that has no listener for errors. */
export function warn(text: string): void {
  // The text may have a key or an error from anywhere, and must not control the terminal.
  console.warn(`flotilla: ${text.replace(/[\s\p{Cc}]+/gu, " ")}`);
}

/** Reports the transient errors of one long-running task, without flooding the log. */
export class ErrorReporter {
  readonly #task: string;
  readonly #listener: ((error: unknown) => unknown) | undefined;
  /** The codes that were reported since `#sinceMs`. */
  readonly #reported = new Set<string>();
  #sinceMs = -Infinity;

  /** @param task begins each printed line, as in "the worker of mail/". */
  constructor(task: string, listener?: (error: unknown) => unknown) {
    this.#task = task;
    this.#listener = listener;
  }

  /** Reports an error, unless one with its code was reported in the current minute. */
  report(error: unknown): void {
    if (now() - this.#sinceMs >= reminderMs) {
      this.#sinceMs = now();
      this.#reported.clear();
    }
    const kind = error instanceof FlotillaError ? `${error.code} ${error.status}` : "";
    if (this.#reported.has(kind)) {
      return;
    }
    this.#reported.add(kind);
    if (this.#listener !== undefined) {
      callSafely(() => this.#listener?.(error));
    } else {
      const text = error instanceof FlotillaError ? `${error.code}: ${error.message}` : error;
      warn(`${this.#task} keeps trying after ${String(text)}`);
    }
  }

  /** Throws a permanent error. Reports a transient one, and pauses before the retry. */
  async waitOut(caller: Caller, error: unknown, earlier: number, stop: AbortSignal): Promise<void> {
    if (!isTransient(caller, error)) {
      throw error;
    }
    this.report(error);
    await pause(retryPauseMs(earlier), [stop, caller.closing]);
  }
}
