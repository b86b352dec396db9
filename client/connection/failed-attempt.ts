import { connectionFault, http2Expected, isError } from "../../cluster/diagnosis/connection.ts";
import { OutcomeUnknownError, type FailureDetails } from "../base/errors.ts";
import { isEdge } from "../base/runtime.ts";
import { decodeUtf8 } from "../base/values.ts";
import { AttemptTimeout } from "./combining/attempt-limit.ts";
import { answerNames, documentOf, parseDocument, text, type Document } from "./http/wire.ts";
import { ConnectError, type HttpAnswer } from "./transport/transport.ts";

/** The result of one attempt that did not succeed. */
export interface FailedAttempt {
  readonly failure: FailureDetails;
  readonly applied: "no" | "unknown";
  /** Whether the same request may succeed later, or on another node. */
  readonly isRetryable: boolean;
  /** Time after which this node can be asked again. Other nodes can be asked earlier. */
  readonly retryAfterMs: number;
}

/** Codes for which a node may say `retryable`, although the call must end at once. */
const reportedCodes: readonly unknown[] = [
  // The program decides whether to ask again.
  "locked",
  "queue_empty",
];

/** Statuses of a proxy that depend on the request, and say that it has not passed it on. */
const unsupportedStatuses = [501, 505];

/** Returns whether the client should repeat a request that has got this error document. */
export function isWorthRepeating(problem: Document): boolean {
  return problem["retryable"] === true && !reportedCodes.includes(problem["code"]);
}

/** The errors with which a Worker refuses every request before it sends it, with advice. */
const runtimeRefusals: readonly (readonly [pattern: RegExp, advice: string])[] = [
  [/^Too many subrequests/, "Start calls together, so that they share requests."],
  [/^The 'cache' field .* not implemented/, "Set compatibility_date to 2024-11-11 or later."],
];

/** Describes an attempt that has ended with an error instead of an answer. */
export function unanswered(url: string, thrown: unknown): FailedAttempt {
  const isTimeout = thrown instanceof AttemptTimeout;
  const error = isTimeout ? thrown.cause : thrown;
  // `fetch` says only that it has failed.
  const { cause, advice } = http2Expected;
  const isPeerPort = connectionFault(error, { url, caSetting: "" })?.cause === cause;
  const said = reasonOf(error);
  const [, refusalAdvice] = runtimeRefusals.find(([pattern]) => pattern.test(said)) ?? [];
  const isBare = isEdge && (said === "fetch failed" || said === "Network connection lost.");
  const hint =
    refusalAdvice ?? (isBare ? "Check the address, its scheme and its certificate." : "");
  const reason = isPeerPort
    ? `${cause}. ${advice}`
    : hint === ""
      ? said
      : `${said.replace(/\.$/, "")}. ${hint}`;
  return {
    applied: error instanceof ConnectError || refusalAdvice !== undefined ? "no" : "unknown",
    isRetryable: refusalAdvice === undefined,
    retryAfterMs: 0,
    failure: {
      code: isTimeout ? "timeout" : "unreachable",
      message: `${url} ${isTimeout ? "has not answered in time" : "cannot be reached"}: ${reason}`,
      cause: error,
    },
  };
}

/** Describes the answer of a node that does not know its cluster yet. */
export function notJoined(url: string): FailedAttempt {
  const message = `${url} has not joined a cluster yet`;
  const failure = { code: "starting", status: 503, message };
  return { applied: "no", isRetryable: true, retryAfterMs: 0, failure };
}

/** Reads an error answer. Proxies send errors without the document of the API. */
export function failureOf(
  url: string,
  answer: Pick<HttpAnswer, "status" | "header">,
  bytes: Uint8Array,
): FailedAttempt {
  const { status } = answer;
  const problem = problemOf(bytes);
  const isServerError = status >= 500 && !unsupportedStatuses.includes(status);
  const retryable = (isServerError && status !== 507) || status === 429;
  return {
    applied:
      (problem?.["applied"] ?? (isServerError ? "unknown" : "no")) === "no" ? "no" : "unknown",
    isRetryable: isWorthRepeating({ retryable, ...problem }),
    retryAfterMs: retryAfterMsOf(problem, answer.header(answerNames.retryAfter) ?? ""),
    failure: {
      code: problem === null ? "bad_answer" : text(problem["code"]),
      message:
        problem === null
          ? proxyRefusal(url, status, bytes)
          : text(problem["detail"] ?? problem["title"]),
      status,
      problem: problem ?? undefined,
    },
  };
}

/** Reads the data of an event `error`. */
export function failureOfEvent(data: string): FailureDetails {
  const problem = documentOf(JSON.parse(data));
  const message = text(problem["detail"] ?? problem["title"]);
  return { code: text(problem["code"]), message, problem };
}

/** Returns the pause that an answer asks for, or 0. `Retry-After` has seconds or a date. */
function retryAfterMsOf(problem: Document | null, header: string): number {
  const named = [
    problem?.["retry_after_ms"],
    Number(header) * 1000,
    Date.parse(header) - Date.now(),
  ];
  return named.find((ms): ms is number => Number.isFinite(ms) && Number(ms) >= 0) ?? 0;
}

/**
 * Describes a successful answer that is the page of a web server, or that should be a value and has
 * no revision. Null for any other answer.
 */
export function foreignPage(
  url: string,
  answer: Pick<HttpAnswer, "header">,
  isValue = false,
): FailedAttempt | null {
  const isPage = answer.header("content-type")?.startsWith("text/html") === true;
  // A value can be a page, too.
  if (!(isPage || isValue) || answer.header("flotilla-revision") !== null) {
    return null;
  }
  const { code, message } = foreignAnswer(url);
  const advice = isValue ? ", or a proxy has removed its header Flotilla-Revision" : "";
  const failure = { code, message: message + advice };
  return { applied: "unknown", isRetryable: false, retryAfterMs: 0, failure };
}

/** Explains an answer that does not come from a node. */
function proxyRefusal(url: string, status: number, bytes: Uint8Array): string {
  if (status === 413) {
    return "a proxy has refused the request as too large (413): raise its limit, such as client_max_body_size of nginx";
  }
  if (status === 525 || status === 526) {
    return `Cloudflare has refused the TLS or the certificate of ${url} (${status})`;
  }
  const settings = { url: "", caSetting: "", certificateSetting: "the settings cert and key" };
  const fault =
    status === 400 ? connectionFault(decodeUtf8(bytes.subarray(0, 1024)), settings) : null;
  return fault?.isPermanent === true
    ? `${fault.cause}. ${fault.advice}`
    : `the answer from ${url} has the status ${status}, and does not come from a Flotilla node`;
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

/**
 * Returns the document of a successful answer. Throws if it lacks a member that a node always
 * sends, because a proxy can answer 200 with a page of its own.
 */
export function answerWith(
  { url, body }: { readonly url: string; readonly body: Uint8Array },
  member: string,
): Document {
  try {
    const document = parseDocument(body);
    // A key that is not UTF-8 is in `key64`.
    if (member in document || `${member}64` in document) {
      return document;
    }
  } catch {
    // The error below says more.
  }
  throw foreignAnswer(url);
}

/** Returns the error for an answer that reports success, but does not come from a node. */
export function foreignAnswer(url: string): OutcomeUnknownError {
  const message = `the answer from ${url} does not come from a Flotilla node`;
  return new OutcomeUnknownError({ code: "bad_answer", message }, null);
}

/** Returns the message of an error. */
export function reasonOf(error: unknown): string {
  return isError(error) ? error.message : String(error);
}
