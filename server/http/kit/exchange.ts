import type { IncomingMessage, ServerResponse } from "node:http";
import { type ErrorCode, problemOf, ServiceError } from "../../api/errors.ts";
import { anyone, type Principal } from "../../api/principal.ts";
import { parseTraceparent } from "../../tracing/trace-context.ts";
import type { Span, Tracer } from "../../tracing/tracing.ts";
import type { RequestObserver } from "../../telemetry/request-observer.ts";
import { type Account, Holding } from "../../budget/budget.ts";
import type { Slots } from "../../runtime/slots.ts";
import type { Admission } from "./admission.ts";
import { asServiceError } from "./problems.ts";
import type { BrokenRequests } from "./broken-requests.ts";
import type { Connections } from "./connections.ts";
import type { HeldPart, RequestContext } from "../../api/service.ts";

/** The parts of the HTTP server that every exchange uses. */
export interface ExchangeOptions {
  readonly admission: Admission;
  readonly observer: RequestObserver | null;
  readonly tracer: Tracer | null;
  readonly brokenRequests: BrokenRequests;
  readonly connections: Connections;
  /** Called when a request is over, and its connection is idle or closed. */
  readonly onFree: () => void;
}

const clientLeft = 499;

/**
 * Returns the header if it is a valid traceparent, otherwise an empty string. An invalid header
 * must not be logged or sent to clients and other nodes.
 */
function soundTraceparent(header: string): string {
  return header === "" || parseTraceparent(header) === null ? "" : header;
}

/**
 * One request and its answer. An exchange begins when the head of the request has arrived. It ends
 * when the answer is complete and the request's handler has finished.
 */
export class Exchange {
  readonly startedMs = performance.now();
  readonly timings = new Map<string, number>();
  /** The client that has made the request. */
  principal: Principal = anyone;
  readonly id: string;
  /** The traceparent for everything that is done for this request, or an empty string. */
  readonly trace: string;
  readonly #request: IncomingMessage;
  readonly #response: ServerResponse;
  readonly #options: ExchangeOptions;
  readonly #span: Span | null;
  readonly #account: Account;
  /**
   * The memory that the request uses. The first element is released at the end of the request. Each
   * further element belongs to a part of the request and can be released earlier.
   */
  readonly #holdings: [Holding, ...Holding[]];
  #isAdmitted = false;
  #hasBegun = false;
  #isHandled = true;
  /** Whether the answer is complete or the client has disconnected. */
  #isClosed = false;
  #failure: ErrorCode | null = null;
  #isWatching = false;
  #gone: AbortController | null = null;

  constructor(
    id: string,
    request: IncomingMessage,
    response: ServerResponse,
    route: string,
    options: ExchangeOptions,
  ) {
    this.id = id;
    this.#request = request;
    this.#response = response;
    this.#options = options;
    const header = request.headers["traceparent"];
    const traceparent = typeof header === "string" ? header : "";
    this.#span = options.tracer?.beginRequest(`HTTP ${request.method}`, traceparent) ?? null;
    this.trace = this.#span?.traceparent ?? soundTraceparent(traceparent);
    this.#account = options.connections.accountOf(request);
    this.#holdings = [new Holding(this.#account)];
    options.observer?.onRequest();
    options.brokenRequests.received(request.socket, this);
    response.on("close", () => this.#close(request.method ?? "", route));
  }

  /**
   * Counts the request as in progress, before its body is read. Returns an error when a limit is
   * reached.
   */
  admit(): ServiceError | null {
    const { admission } = this.#options;
    const announcedBytes = Number(this.#request.headers["content-length"] ?? 0);
    const refusal = admission.enter(this.#account, this.#holdings[0], announcedBytes);
    this.#isAdmitted = refusal === null;
    return refusal;
  }

  /**
   * Counts `bytes` as memory that the node holds until the request is over. Returns an error when a
   * limit is reached.
   */
  readonly hold = (bytes: number): ServiceError | null => this.#hold(this.#holdings[0], bytes);

  #hold(holding: Holding, bytes: number): ServiceError | null {
    return this.#hasEnded ? null : this.#options.admission.hold(holding, bytes);
  }

  /**
   * Whether the memory of the request has been released. Queries to other shards can still finish
   * afterwards. Their bytes must not be counted, because nothing would release them.
   */
  get #hasEnded(): boolean {
    return this.#isClosed && this.#isHandled;
  }

  /**
   * Makes sure that at least `bytes` are counted for the answer, which can be several times larger
   * as JSON than its values. Throws if the answer must be discarded.
   */
  holdAnswer(bytes: number): void {
    const { admission } = this.#options;
    const refusal = this.#hasEnded ? null : admission.holdAnswer(this.#holdings[0], bytes);
    if (refusal === null) {
      return;
    }
    const { method } = this.#request;
    throw method === "GET" || method === "HEAD"
      ? refusal
      : new ServiceError(
          "outcome_unknown",
          `the request was executed, but its answer was discarded: ${refusal.message}`,
        );
  }

  /**
   * Begins a part of the request. The memory of the part can be released before the request is
   * over.
   */
  part(): HeldPart {
    const holding = new Holding(this.#account);
    this.#holdings.push(holding);
    return {
      hold: (bytes) => this.#hold(holding, bytes),
      release: () => holding.release(),
    };
  }

  /**
   * Must be called and awaited before each part of an answer that needs much processor time, such
   * as a stream. Returns null if the next part may be sent at once; see `RequestTurns.next`.
   */
  nextTurn(): Promise<void> | null {
    return this.#options.connections.nextTurn(this.#account);
  }

  /** Pauses the body of the request until the next turn of its client. */
  pauseBody(): void {
    this.#options.connections.pauseBody(this.#request);
  }

  /** Runs the writes of the client's batches; see `Account.batchWrites`. */
  get batchWrites(): Slots {
    return this.#account.batchWrites;
  }

  /** Whether the answer is not complete yet and the client is still connected. */
  get isOpen(): boolean {
    return !this.#isClosed;
  }

  /** IP address from which the request has come. */
  get client(): string {
    return this.#request.socket.remoteAddress ?? "";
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

  /** Whether the request's handler can still be called. */
  get mayBegin(): boolean {
    return !this.#hasBegun && !this.#response.headersSent;
  }

  /**
   * Answers the request with an error instead of calling its handler, and closes the connection.
   * `mayBegin` must be true.
   */
  refuse(refusal: ServiceError): void {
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
    const settled = (): void => {
      this.#isHandled = true;
      if (this.#isClosed) {
        this.#leave();
      }
    };
    handling.then(settled, (error: unknown) => {
      this.#failure = asServiceError(error).code;
      settled();
    });
  }

  /**
   * Counts the request as a watcher instead of as a request in progress, because from now on it
   * only waits. Throws when the node has reached its limit of watchers.
   */
  becomeWatcher(): void {
    if (this.#isWatching) {
      return;
    }
    this.#options.admission.enterWatcher();
    this.#isWatching = true;
    this.#leaveWork();
  }

  /**
   * Returns the context with which the node serves this request. `signal` is only needed for
   * requests that can be cancelled while they wait.
   */
  context(timeoutMs: number, signal: AbortSignal | null = null): RequestContext {
    return {
      requestId: this.id,
      principal: this.principal,
      client: this.client,
      deadlineMs: performance.now() + timeoutMs,
      signal,
      trace: this.trace,
      timings: this.timings,
      hold: this.hold,
    };
  }

  /** Aborted when the answer is complete or the client has disconnected. */
  get gone(): AbortSignal {
    this.#gone ??= new AbortController();
    if (this.#isClosed) {
      this.#gone.abort();
    }
    return this.#gone.signal;
  }

  /**
   * Returns the value of the Server-Timing header, such as `route;dur=0.1, total;dur=1.3`. Returns
   * an empty string if no stage was measured.
   */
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

  #leave(): void {
    this.#leaveWork();
    this.#holdings.forEach((holding) => holding.release());
    if (this.#isWatching) {
      this.#options.admission.leaveWatcher();
    }
  }

  #leaveWork(): void {
    if (this.#isAdmitted) {
      this.#options.admission.leave(this.#account);
      this.#isAdmitted = false;
    }
  }

  #close(method: string, route: string): void {
    if (this.#isClosed) {
      // The event can come twice if the client has disconnected.
      return;
    }
    this.#isClosed = true;
    if (this.#isHandled) {
      this.#leave();
    }
    this.#gone?.abort();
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
    });
  }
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
