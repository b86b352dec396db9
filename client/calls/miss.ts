import { AttemptTimeout } from "../combining/flight.ts";
import type { Failure } from "../errors.ts";
import { ConnectError, type HttpAnswer } from "../transport.ts";
import { answerNames, parseDocument, text, type Document } from "../wire.ts";

/** The result of one attempt that did not succeed. */
export interface Miss {
  readonly failure: Failure;
  readonly applied: "no" | "unknown";
  /** Whether the same request may succeed later, or on another node. */
  readonly isRetryable: boolean;
  /** Time after which this node can be asked again. Other nodes can be asked earlier. */
  readonly retryAfterMs: number;
}

/** Describes an attempt that has ended with an error instead of an answer. */
export function unanswered(url: string, thrown: unknown): Miss {
  const isTimeout = thrown instanceof AttemptTimeout;
  const error = isTimeout ? thrown.cause : thrown;
  return {
    applied: error instanceof ConnectError ? "no" : "unknown",
    isRetryable: true,
    retryAfterMs: 0,
    failure: {
      code: isTimeout ? "timeout" : "unreachable",
      message: `${url} ${isTimeout ? "has not answered in time" : "cannot be reached"}: ${reasonOf(error)}`,
      cause: error,
    },
  };
}

/** Reads an error answer. Proxies send errors without the document of the API. */
export function failureOf(answer: Pick<HttpAnswer, "status" | "header">, bytes: Uint8Array): Miss {
  const { status } = answer;
  const problem = problemOf(bytes);
  const isServerError = status >= 500;
  const isRetryable = problem?.["retryable"] ?? (isServerError || status === 429);
  const retryAfterMs =
    problem?.["retry_after_ms"] ?? Number(answer.header(answerNames.retryAfter) ?? 0) * 1000;
  return {
    applied:
      (problem?.["applied"] ?? (isServerError ? "unknown" : "no")) === "no" ? "no" : "unknown",
    // Do not retry if another client holds the lock. The caller decides whether to ask again.
    isRetryable: isRetryable === true && problem?.["code"] !== "locked",
    retryAfterMs: Number(retryAfterMs),
    failure: {
      code: problem === null ? "bad_answer" : text(problem["code"]),
      message:
        problem === null
          ? `the answer has the status ${status} and no explanation`
          : text(problem["detail"] ?? problem["title"]),
      status,
      problem: problem ?? undefined,
    },
  };
}

/** Returns the error document in a body, or null if it has none. */
export function problemOf(bytes: Uint8Array): Document | null {
  try {
    const document = parseDocument(bytes);
    return typeof document["code"] === "string" ? document : null;
  } catch {
    return null;
  }
}

/** Returns the message of an error. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
