import { Buffer } from "node:buffer";
import { performance } from "node:perf_hooks";
import type { IncomingMessage, ServerResponse } from "node:http";
import { type ErrorCode, ServiceError } from "../../../base/api/errors.ts";
import { Call, type ListenerParts } from "../../../data/keyspace/call.ts";
import { soon } from "../../../base/runtime/timers.ts";
import { parseTraceparent } from "../../../base/tracing/trace-context.ts";
import type { Span, Tracer } from "../../../base/tracing/tracing.ts";
import type { RequestObserver } from "../../../telemetry/request-observer.ts";
import type { Account } from "../../../base/budget/budget.ts";
import { problemOf } from "../forms/problem.ts";
import { asServiceError } from "./problems.ts";
import type { BrokenRequests } from "./broken-requests.ts";
import { admissionKindOf } from "./charges.ts";
import type { Connections } from "./connections.ts";

/** The parts of the HTTP server that every exchange uses. */
export interface ExchangeOptions extends ListenerParts {
  readonly observer: RequestObserver | null;
  readonly tracer: Tracer | null;
  readonly brokenRequests: BrokenRequests;
  readonly connections: Connections;
  /** Called when a request is over, and its connection is idle or closed. */
  readonly onFree: () => void;
}

/** A body that the handler of its request reads. `BodyStream` implements this interface. */
interface StreamedBody {
  readonly isRead: boolean;
  fail(error: ServiceError): void;
}

const clientLeft = 499;

/**
 * Returns the header if it is a valid traceparent, otherwise an empty string. An invalid header
 * must not be logged or sent to clients and other nodes.
 */
function validTraceparent(header: string): string {
  return header === "" || parseTraceparent(header) === null ? "" : header;
}

/**
 * A call over HTTP, with its answer. An exchange begins when the head of the request has arrived.
 * It ends when the answer is complete and the request's handler has finished.
 */
export class Exchange extends Call {
  readonly startedMs = performance.now();
  /** Set if the handler begins before the body has arrived. */
  streamedBody: StreamedBody | null = null;
  readonly #request: IncomingMessage;
  readonly #response: ServerResponse;
  readonly #options: ExchangeOptions;
  readonly #span: Span | null;
  readonly #account: Account;
  #hasBegun = false;
  #isHandled = true;
  #failure: ErrorCode | null = null;

  constructor(
    id: string,
    request: IncomingMessage,
    response: ServerResponse,
    route: string,
    options: ExchangeOptions,
  ) {
    const header = request.headers["traceparent"];
    const traceparent = typeof header === "string" ? header : "";
    const span = options.tracer?.beginRequest(`HTTP ${request.method}`, traceparent) ?? null;
    const trace = span?.traceparent ?? validTraceparent(traceparent);
    const forwarded = options.connections.accounts.openForwarded(request);
    const account = forwarded?.account ?? options.connections.accountOf(request);
    const client = forwarded?.address ?? request.socket.remoteAddress ?? "";
    const connection = options.connections.lastingOf(request);
    super({ id, client, account, connection, trace }, options);
    this.admissionKind = admissionKindOf(request, route);
    if (forwarded !== null) {
      response.once("close", () => account.close());
    }
    this.allowsClosed = request.headers["flotilla-allow-closed"] === "true";
    this.#request = request;
    this.#response = response;
    this.#options = options;
    this.#span = span;
    this.#account = account;
    options.observer?.onRequest();
    options.brokenRequests.received(request.socket, this);
    response.on("close", () => this.#close(request.method ?? "", route));
  }

  override admit(announcedBytes: number): ServiceError | null {
    const refusal = super.admit(announcedBytes);
    if (refusal !== null && this.admissionKind === "waiting") {
      this.#closeAfterAnswer();
    }
    return refusal;
  }

  override becomeWatcher(isCounted = true): void {
    try {
      super.becomeWatcher(isCounted);
    } catch (error) {
      this.#closeAfterAnswer();
      throw error;
    }
  }

  /** The idle connections of refused watches and waits would fill the headroom. */
  #closeAfterAnswer(): void {
    if (!this.#response.headersSent) {
      this.#response.setHeader("connection", "close");
    }
  }

  /**
   * Makes sure that at least `bytes` are counted for the answer, which can be several times larger
   * as JSON than its values. Throws if the answer must be discarded.
   */
  holdAnswer(bytes: number): void {
    const refusal = this.countAnswer(bytes);
    if (refusal !== null) {
      throw discardedAnswer(this.#request.method ?? "", refusal);
    }
  }

  /**
   * Returns the call for a part of a combined request. It has the same client, and is not admitted
   * yet. `reportPart` must follow when it has an answer.
   */
  beginPart(index: number): Call {
    const { client, trace } = this;
    const caller = { id: `${this.id}/${index}`, client, account: this.#account, trace };
    const call = new Call(caller, this.#options);
    call.principal = this.principal;
    call.allowsClosed = this.allowsClosed;
    this.#options.observer?.onRequest();
    return call;
  }

  /** Records the answer to a part in the metrics, as if the part had been a request of its own. */
  reportPart(part: Call, method: string, route: string, status: number): void {
    const { id, trace, timings, isLasting } = part;
    this.#options.observer?.onAnswer({
      method,
      route,
      code: this.isOpen ? status : clientLeft,
      durationMs: performance.now() - this.startedMs,
      requestId: id,
      trace,
      timings,
      isLasting,
    });
  }

  /** See `FairScheduler.next`. */
  override nextSlice(): Promise<void> | null {
    return this.#options.connections.nextSlice(this.#account);
  }

  override nextIteration(): Promise<void> {
    return new Promise((resolve) => soon(resolve));
  }

  /** Pauses the body of the request until the next slice of its client. */
  pauseBody(): void {
    this.#options.connections.pauseBody(this.#request, this.#account);
  }

  /** Sends `100 Continue`. Call it if the request has `Expect`, before its body is read. */
  askForBody(): void {
    // HTTP/1.0 has no interim answers.
    if (this.#request.httpVersion === "1.1" && !this.#response.headersSent) {
      this.#response.writeContinue();
    }
  }

  /** How the request has ended. Valid after the answer. */
  get outcome(): "ok" | ErrorCode {
    const { headersSent, statusCode } = this.#response;
    if (!headersSent) {
      return "outcome_unknown";
    }
    return this.#failure ?? (statusCode < 400 ? "ok" : "bad_request");
  }

  /** Whether the whole body of the request has arrived. */
  get isReceived(): boolean {
    return this.#request.complete;
  }

  /** Whether the request can still be refused: its handler has not got the whole body. */
  get mayRefuse(): boolean {
    const isPending = this.streamedBody === null ? !this.#hasBegun : !this.streamedBody.isRead;
    return isPending && !this.#response.headersSent;
  }

  /**
   * Returns whether the request may take longer than the time limit for a whole request. A body
   * that is still arriving as a stream may, and counts as a transfer from then on.
   */
  extend(): boolean {
    const isStreaming = this.streamedBody !== null && !this.isReceived && this.mayRefuse;
    return isStreaming && this.becomeTransfer() === null;
  }

  /**
   * Answers the request with an error instead of its handler, and closes the connection. Does
   * nothing if an answer has begun.
   */
  refuse(refusal: ServiceError): void {
    this.streamedBody?.fail(refusal);
    if (this.#response.headersSent) {
      return;
    }
    const body = Buffer.from(JSON.stringify(problemOf(refusal, this.id)));
    this.#response.writeHead(refusal.status, {
      "content-type": "application/problem+json",
      "content-length": body.length,
      "cache-control": "no-store",
      "x-request-id": this.id,
      connection: "close",
    });
    this.#response.end(body);
  }

  /** Calls `run` when the answer is complete or the client has disconnected. */
  afterAnswer(run: () => void): void {
    this.#response.once("close", run);
  }

  /**
   * Records that the handler was called and has returned `handling`. If `handling` is a promise,
   * the request counts as in progress until the promise settles, even if the client disconnects
   * earlier. So clients that disconnect cannot make the node exceed its limit of requests.
   */
  handle(handling: unknown): void {
    this.#hasBegun = true;
    if (!(handling instanceof Promise)) {
      return;
    }
    this.#isHandled = false;
    // The call has ended already if its client has disconnected before the handler began.
    this.resume();
    const settled = (): void => {
      this.#isHandled = true;
      if (!this.isOpen) {
        this.end();
      }
    };
    handling.then(settled, (error: unknown) => {
      this.#failure = asServiceError(error).code;
      settled();
    });
  }

  /** Returns Server-Timing, such as `route;dur=0.1, total;dur=1.3`, or "" without stages. */
  serverTiming(): string {
    if (this.timings.size === 0) {
      return "";
    }
    let stages = "";
    for (const [stage, ms] of this.timings) {
      stages += `${stage};dur=${durationText(ms)}, `;
    }
    return `${stages}total;dur=${durationText(performance.now() - this.startedMs)}`;
  }

  #close(method: string, route: string): void {
    if (!this.isOpen) {
      // The event can come twice if the client has disconnected.
      return;
    }
    this.close();
    if (this.#isHandled) {
      this.end();
    }
    this.#options.onFree();
    const code = this.#response.headersSent ? this.#response.statusCode : clientLeft;
    if (this.#span !== null) {
      this.#span.set({ "http.route": route, "http.response.status_code": code });
      this.#span.end(code >= 500 ? `answered ${code}` : null);
    }
    this.#options.observer?.onAnswer({
      method,
      route,
      code,
      durationMs: performance.now() - this.startedMs,
      requestId: this.id,
      trace: this.trace,
      timings: this.timings,
      isLasting: this.isLasting,
    });
  }
}

/** Returns the error of a request whose finished answer does not fit into the memory limits. */
export function discardedAnswer(method: string, refusal: ServiceError): ServiceError {
  return method === "GET" || method === "HEAD"
    ? refusal
    : new ServiceError(
        "outcome_unknown",
        `the request was executed, but its answer was discarded: ${refusal.message}`,
      );
}

const fractions = Array.from({ length: 1000 }, (_, at) => `.${String(at).padStart(3, "0")}`);

/** Returns milliseconds with three decimals. It is several times faster than `toFixed`. */
function durationText(ms: number): string {
  const microseconds = Math.max(0, Math.round(ms * 1000));
  return `${Math.floor(microseconds / 1000)}${fractions[microseconds % 1000]}`;
}

const acceptedId = /^[A-Za-z0-9._:/+=-]{1,128}$/;

/**
 * Returns a function that gives each request its id. The id is the client's `X-Request-Id` if that
 * is short and has only harmless characters, otherwise a unique id that begins with `prefix`.
 */
export function requestIds(prefix: string): (request: IncomingMessage) => string {
  let count = 0;
  return (request) => {
    const given = request.headers["x-request-id"];
    if (typeof given === "string" && acceptedId.test(given)) {
      return given;
    }
    count += 1;
    return `${prefix}-${count.toString(36)}`;
  };
}
