import { pause } from "../base/cancellation.ts";
import { randomName } from "../base/encoding.ts";
import {
  isFinal,
  moreInformative,
  NotDoneError,
  OutcomeUnknownError,
  type FailureDetails,
} from "../base/errors.ts";
import { isEdge } from "../base/runtime.ts";
import {
  after,
  milliseconds,
  now,
  onAbort,
  unlessAborted,
  type Duration,
  type Timer,
} from "../base/time.ts";
import { Backoff } from "./backoff.ts";
import { Cohorts, type Cohort } from "./cohort.ts";
import { ClusterTransport } from "./cluster-transport.ts";
import { AttemptTimeout, type CallBounds } from "./combining/attempt-limit.ts";
import type { Permit, PermitRequest } from "./combining/limiter.ts";
import { Credentials } from "./credentials.ts";
import { DirectRequests } from "./direct-requests.ts";
import {
  failureOf,
  foreignPage,
  notJoined,
  unanswered,
  type FailedAttempt,
} from "./failed-attempt.ts";
import { answerNames, headerNames, jsonBody, parseDocument, type Document } from "./http/wire.ts";
import type { Endpoint } from "./nodes/endpoint.ts";
import { Endpoints } from "./nodes/endpoints.ts";
import { OverdueAttempts } from "./overdue-attempts.ts";
import { SessionRevisions } from "./session.ts";
import type { HttpAnswer, Transport } from "./transport/transport.ts";

/** Options of a client. */
export interface FlotillaOptions {
  /** Addresses of one or more nodes, such as `http://localhost:8081`. */
  readonly endpoints: string | readonly string[];
  /**
   * Token that proves who the client is, if the cluster demands one. A function is called for every
   * request, so it can return a new token before the old one expires. See `tokenFile`.
   */
  readonly token?: string | (() => string | Promise<string>) | undefined;
  /** Time limit of a call, including its retries. The default is 10 s. */
  readonly timeout?: Duration | undefined;
  /** Whether concurrent calls for single keys share requests. The default is true. */
  readonly combine?: boolean | undefined;
  /**
   * The zone of this program. Watches, and reads with the consistency `stale` or `session`, then go
   * to a replica in this zone, if one answers.
   */
  readonly zone?: string | undefined;
  /** The default for the option `largeBytesMax` of calls. It is 256 MiB unless set. */
  readonly largeBytesMax?: number | undefined;
}

/** Options that every call has. */
export interface CallOptions {
  /** Time limit of the call, including its retries. */
  readonly timeout?: Duration;
  /** Ends the call. It then rejects with the signal's reason; a write may have been applied. */
  readonly signal?: AbortSignal | undefined;
}

/** Options of calls that change something. */
export interface WriteOptions extends CallOptions {
  /**
   * Name of this change. If the same change of a key arrives again with the same name, the cluster
   * does not apply it again. The cluster remembers the name for at least ten minutes. Set this name
   * if the program may repeat the call after a restart.
   */
  readonly idempotencyKey?: string;
}

/** A request to the API, without the address of a node. */
export interface ApiRequest {
  readonly method: "GET" | "PUT" | "POST" | "PATCH" | "DELETE";
  readonly path: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array;
  /** The key that the request is about. It decides which node is asked first. */
  readonly key?: Uint8Array;
  /** Whether any replica can answer by itself, without the leader. */
  readonly isLocal?: boolean;
  /**
   * Whether the request needs an idempotency key so that it can be repeated safely. A `write` does,
   * a `repeatable` request does not. A `read` is repeatable and changes nothing, like every GET.
   */
  readonly kind: "read" | "repeatable" | "write";
  /** The idempotency key of a write, unless the program gives one. The default is random. */
  readonly name?: string | undefined;
  /**
   * Time for which the node may delay its answer, for example until a lock is free. The timeout of
   * the call is added to this time.
   */
  readonly waitMs?: number;
  /** Time limit of the first attempt, if it must be shorter than usual. */
  readonly attemptMs?: number;
  /**
   * Lets a request for one key, which never waits, share an HTTP request with others. With
   * `if-busy`, it is sent at once if its node has no other. With `always`, it waits for its burst.
   */
  readonly combine?: "if-busy" | "always" | undefined;
  /**
   * An `urgent` request passes those that wait in the client, because a delay could cost a lock or
   * a time to live. So does every request with a `waitMs`. A `clean-up` is urgent, and is sent even
   * after `close`; see `Caller.beforeClose`.
   */
  readonly priority?: "urgent" | "clean-up" | undefined;
  /**
   * Whether the program does not wait for the answer yet. It may be too busy to receive it, or
   * never want it. So the request has one attempt, whose failure says nothing about the node.
   */
  readonly isAhead?: boolean;
  /** Whether a successful answer is a value. Only its revision shows that it comes from a node. */
  readonly isValue?: boolean;
  /** Returns whether a successful answer counts as the error `starting`. */
  readonly isTooEarly?: (body: Uint8Array) => boolean;
  /** Runs after each attempt whose outcome is unknown. Resolves to the request for the next one. */
  readonly afterLoss?: () => Promise<ApiRequest>;
}

/** A successful answer. */
export interface ApiAnswer {
  /** Address of the node that has answered. */
  readonly url: string;
  readonly body: Uint8Array;
  /** Whether an earlier attempt of this call may have been applied. */
  readonly followsLostAnswer?: boolean;
  header(name: string): string | null;
}

/** An option that only the adapters set. It is like `Caller.onRetry`, for one call. */
export const onRetryOption: unique symbol = Symbol.for("flotilla.onRetry");

type AllOptions = WriteOptions & { readonly [onRetryOption]?: (failure: FailureDetails) => void };

/** The facts about a call that outlast its attempts. */
interface CallState {
  readonly idempotencyKey: string | null;
  /** Whether the latest attempt had the idempotency key. */
  hasKey: boolean;
  /** Whether an attempt may have been applied. */
  isUnknown: boolean;
  overdue: OverdueAttempts<ApiAnswer> | null;
}

interface AttemptOptions {
  readonly cohort: Cohort;
  readonly signal: AbortSignal | undefined;
  readonly closing: AbortSignal;
  readonly idempotencyKey: string | null;
  /** The end of the whole call. */
  readonly deadlineMs: number;
  /** Number of earlier attempts. */
  readonly attempt: number;
  readonly mayCombine: boolean;
}

/**
 * Time limit of the first attempt. Then the client asks another node. Each further attempt has
 * twice the limit of the previous attempt.
 */
const attemptMsMin = 2000;
/**
 * The client starts no further attempt in the last 500 ms of a call, or in the last quarter if that
 * is shorter. If a later attempt got no answer in time, the client would not know whether the write
 * was applied, even if it knows that all earlier attempts have failed.
 */
const answerMsMin = 500;
const answerShareMax = 0.25;
/**
 * After the server has refused to store another idempotency key, the client sends writes without
 * idempotency keys for this time.
 */
const keylessMs = 30_000;
/** An answer that takes this long tells the client that the cluster is busy. */
const slowAnswerMs = 250;
const closed: FailureDetails = { code: "closed", message: "the client was closed" };
const unsent: FailureDetails = {
  code: "timeout",
  message:
    "the call was not sent, because it has waited too long behind other calls of this client: make fewer calls at a time, or raise the timeout",
};

/**
 * Sends a request to one node after another, until a node answers or the time limit of the call has
 * passed. A write carries an idempotency key, so that repeating it does no harm.
 */
export class Caller {
  readonly endpoints: Endpoints;
  readonly transport: ClusterTransport;
  readonly credentials: Credentials;
  /** Sends requests to particular nodes, without retries. */
  readonly direct: DirectRequests;
  readonly session = new SessionRevisions();
  readonly largeBytesMax: number;
  /** Whether concurrent calls may share requests. */
  readonly combines: boolean;
  /** Receives the failure after which a call or a transfer tries again. */
  onRetry: ((failure: FailureDetails) => void) | null = null;
  /**
   * If set, returns whether a failure ends a call early, once all nodes have been asked. In an
   * outage, the call then also leaves out the addresses that have never answered.
   */
  givesUp: ((failure: FailureDetails) => boolean) | null = null;
  /** If set, the nodes of any other cluster refuse the requests with `wrong_cluster`. */
  clusterId: string | null = null;
  /** Whether the program has chosen the time limit of its calls. */
  readonly hasTimeout: boolean;
  /** Time limit of a call that has none of its own. */
  readonly timeoutMs: number;
  readonly #cohorts: Cohorts;
  #keylessUntilMs = 0;

  constructor(transport: Transport, options: FlotillaOptions) {
    const { endpoints, token, timeout = "10s", combine = true } = options;
    this.largeBytesMax = options.largeBytesMax ?? 256 * 1024 * 1024;
    this.hasTimeout = options.timeout !== undefined;
    this.timeoutMs = milliseconds(timeout);
    this.combines = combine;
    const urls = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
    const ask = (url: string, path: string) => this.direct.askAnyCluster(url, path);
    this.endpoints = new Endpoints(urls, ask, options.zone);
    this.transport = new ClusterTransport(transport, this.endpoints);
    this.credentials = new Credentials(token, () => this.clusterId);
    this.#cohorts = new Cohorts(this.transport);
    this.direct = new DirectRequests(this.transport, this.endpoints, this.credentials, this);
  }

  /** The calls with which one that begins now may share its work. */
  get cohort(): Cohort {
    return this.#cohorts.current;
  }

  /** Aborted when the client is closed. */
  get closing(): AbortSignal {
    return this.cohort.closing;
  }

  /** Lets the changes in progress end. Then ends all calls, and closes all connections. */
  async close(): Promise<void> {
    await this.#cohorts.close(new NotDoneError(closed), this.timeoutMs);
    this.transport.close();
  }

  /**
   * Keeps the client open until a change has ended, with all its further requests. Every method
   * that changes something must call this before it first awaits.
   */
  keepOpenFor<Result>(change: Promise<Result>): Promise<Result> {
    const { cohort } = this;
    const forget = (): boolean => cohort.changes.delete(change);
    cohort.changes.add(change);
    void change.then(forget, forget);
    return change;
  }

  /**
   * Limits a wait within a change that has no time limit: `close` gives it the timeout of the call.
   * `signals` has those of the call, too. `end` frees the timer.
   */
  limitAtClose(options: CallOptions): { signals: readonly AbortSignal[]; end: () => void } {
    const { draining } = this.cohort;
    const timeoutMs = milliseconds(options.timeout ?? this.timeoutMs);
    const over = new AbortController();
    let timer: Timer | undefined;
    const startTimer = (): void => {
      timer = after(timeoutMs, () => over.abort(new NotDoneError(closed)));
    };
    const forget = onAbort(draining, startTimer);
    if (draining.aborted) {
      startTimer();
    }
    const end = (): void => {
      timer?.cancel();
      forget();
    };
    return { signals: [...signalsOf(this, options), over.signal], end };
  }

  /** Waits for code of the program within a change, such as the source of an upload. */
  async waitForProgram<Result>(work: Promise<Result>, options: CallOptions = {}): Promise<Result> {
    const { signals, end } = this.limitAtClose(options);
    try {
      return await unlessAborted(work, signals);
    } finally {
      end();
    }
  }

  /** Makes `close` wait for `work`, which must end soon after `closing` is aborted. */
  beforeClose<Result>(work: Promise<Result>): Promise<Result> {
    const { unfinished } = this.cohort;
    unfinished.add(work);
    return work.finally(() => unfinished.delete(work));
  }

  /**
   * Returns the answer to a request. Rejects with a `NotDoneError` or an `OutcomeUnknownError` if
   * the request does not succeed, or with the reason of the caller's signal. The error describes
   * the most informative of all attempts.
   */
  async call(request: ApiRequest, options: WriteOptions = {}): Promise<ApiAnswer> {
    const call: CallState = {
      idempotencyKey: request.kind === "write" ? idempotencyKeyOf(request, options) : null,
      hasKey: false,
      isUnknown: false,
      overdue: null,
    };
    try {
      return await this.#tryNodes(request, options, call);
    } catch (error) {
      const late = (await call.overdue?.decisionAfter(error)) ?? null;
      if (late === null) {
        throw call.overdue !== null && options.signal?.aborted ? options.signal.reason : error;
      }
      if ("body" in late) {
        return { ...late, followsLostAnswer: true };
      }
      throw errorOf(call, late.failure);
    } finally {
      call.overdue?.end();
    }
  }

  async #tryNodes(request: ApiRequest, options: AllOptions, call: CallState): Promise<ApiAnswer> {
    const { deadlineMs, lastStartMs } = timesOf(request, options.timeout ?? this.timeoutMs);
    const isWrite = request.kind === "write";
    const { cohort } = this;
    const closing = request.priority === "clean-up" ? new AbortController().signal : cohort.closing;
    let signal = options.signal ?? undefined;
    const signals = (): AbortSignal[] => (signal === undefined ? [closing] : [signal, closing]);
    const waitEndMs = request.waitMs ? now() + request.waitMs : null;
    const backoff = new Backoff(this.endpoints, waitEndMs, this.givesUp);
    const choose = () => backoff.choose(request.key ?? null, request.isLocal);
    let mayCombine = this.combines && request.combine !== undefined;
    let failure: FailureDetails | null = null;
    const throwIfEnded = (): void => {
      signal?.throwIfAborted();
      if (closing.aborted) {
        throw errorOf(call, closed);
      }
    };
    for (let attempt = 0; ;) {
      const permit = await cohort.limiters.acquire(choose, {
        kind: permitKindOf(request, attempt),
        bytes: request.body?.length ?? 0,
        isAlone: !mayCombine,
        lastStartMs,
        signals: signals(),
      });
      if (permit === null) {
        throwIfEnded();
        throw errorOf(call, failure ?? unsent);
      }
      call.hasKey = isWrite && this.#mayHaveKey(options, call.isUnknown);
      const idempotencyKey = call.hasKey ? call.idempotencyKey : null;
      const how = { cohort, signal, closing, mayCombine, idempotencyKey, deadlineMs, attempt };
      const rest: ApiRequest =
        failure === null || waitEndMs === null ? request : restOf(request, waitEndMs);
      const outcome = await (mayStayOpen(request)
        ? this.#attemptThatStays(permit, rest, how, call)
        : this.#attempt(permit, rest, how));
      if (outcome === null) {
        mayCombine = false;
        continue;
      }
      if ("body" in outcome) {
        return call.isUnknown ? { ...outcome, followsLostAnswer: true } : outcome;
      }
      signal = call.overdue?.signal ?? signal;
      call.isUnknown ||= outcome.applied === "unknown" && mayChange(request);
      request = outcome.applied === "no" ? request : ((await request.afterLoss?.()) ?? request);
      throwIfEnded();
      // A proxy may have kept the answer until a slower part of the request was answered.
      mayCombine &&= outcome.failure.code !== "timeout";
      const pauseMs = backoff.pauseAfter(permit.endpoint, attempt, outcome);
      attempt += Number(outcome.failure.code !== "rate_limited");
      failure = outcome.isRetryable ? moreInformative(failure, outcome.failure) : outcome.failure;
      const mayRetry = !request.isAhead && (!isWrite || call.hasKey || !call.isUnknown);
      if (!outcome.isRetryable || !mayRetry || now() + pauseMs >= lastStartMs(0)) {
        throw errorOf(call, failure);
      }
      this.onRetry?.(failure);
      options[onRetryOption]?.(failure);
      await pause(pauseMs, signals());
      // In a busy program, the pause can last much longer.
      if (now() >= lastStartMs(0)) {
        throwIfEnded();
        throw errorOf(call, failure);
      }
    }
  }

  /**
   * Waits until another stream may be opened on the node that `choose` returns. The caller must
   * release the permit when the node has answered. Resolves to null if `signal` is aborted first.
   */
  permitToOpen(choose: () => Endpoint, signal: AbortSignal): Promise<Permit | null> {
    const wanted = { bytes: 0, isAlone: true, lastStartMs: () => Infinity, signals: [signal] };
    return this.cohort.limiters.acquire(choose, { kind: "opening", ...wanted });
  }

  /**
   * Returns whether to send an idempotency key. The cluster stores a limited number of idempotency
   * keys for each client. When it refuses to store more, writes are sent without one, and are not
   * repeated after an attempt with an unknown outcome. That needs a transport that does not repeat
   * them, either.
   */
  #mayHaveKey(options: WriteOptions, isUnknown: boolean): boolean {
    return options.idempotencyKey !== undefined || isUnknown || now() >= this.#keylessUntilMs;
  }

  /** Like `#attempt`, but at its time limit the attempt fails only for the loop, and stays open. */
  #attemptThatStays(
    permit: Permit,
    request: ApiRequest,
    how: AttemptOptions,
    call: CallState,
  ): Promise<ApiAnswer | FailedAttempt | null> {
    const startMs = now();
    return new Promise((resolve, reject) => {
      const attempt = this.#attempt(permit, request, how, (reason) => {
        call.overdue ??= new OverdueAttempts(how.signal);
        call.overdue.add(attempt);
        // Otherwise, the open attempts could leave no permit for the next ones.
        permit.release();
        this.endpoints.failed(permit.endpoint, true);
        this.transport.dropIdle(startMs);
        resolve(unanswered(permit.endpoint.url, new AttemptTimeout(reason)));
        return { deadlineMs: how.deadlineMs, signal: call.overdue.signal };
      });
      attempt.then(resolve, reject);
    });
  }

  /** Makes one attempt, and releases its permit. Resolves to null like `Combiner.send`. */
  async #attempt(
    { endpoint, limiter, release }: Permit,
    request: ApiRequest,
    how: AttemptOptions,
    extend?: CallBounds["extend"],
  ): Promise<ApiAnswer | FailedAttempt | null> {
    const { url } = endpoint;
    const headers: Record<string, string> = { ...request.headers };
    if (how.idempotencyKey !== null) {
      headers[headerNames.idempotencyKey] = how.idempotencyKey;
    }
    try {
      const { signal, closing } = how;
      const signals = signal ? [signal, closing] : [closing];
      const identity = await this.credentials.headers(signals, how.deadlineMs);
      const startMs = now();
      const deadlineMs = Math.min(how.deadlineMs, startMs + limitMsOf(request, how.attempt));
      const mayTakeLong = (request.waitMs ?? 0) > 0;
      const attempt = {
        url,
        identity,
        limiter,
        deadlineMs,
        signal,
        extend: deadlineMs < how.deadlineMs ? extend : undefined,
        mayTakeLong,
        isInBurst: request.combine === "always",
      };
      const { method, path, body = null } = request;
      const sent = { method, path, headers, body };
      const answer = how.mayCombine
        ? await how.cohort.combiner.send(sent, attempt)
        : await how.cohort.combiner.sendAlone(sent, attempt, how.closing);
      if (answer === null) {
        return null;
      }
      if (!mayTakeLong && now() - startMs >= slowAnswerMs) {
        this.endpoints.answeredSlowly();
      }
      this.recordAnswer(endpoint, request, answer);
      this.credentials.wasAccepted ||= answer.status !== 401;
      if (answer.status < 300 && request.isTooEarly?.(answer.body) === true) {
        return this.#recordRefusal(endpoint, notJoined(url));
      }
      if (answer.status < 300) {
        return this.#unlessForeign(endpoint, request, answer);
      }
      const failed = this.#recordRefusal(endpoint, failureOf(url, answer, answer.body));
      return await this.credentials.retryIfRenewed(failed, identity, signals, how.deadlineMs);
    } catch (error) {
      // The reason of `closing` ends requests that were sent.
      if (error instanceof NotDoneError && error !== how.closing.reason) {
        return { applied: "no", isRetryable: false, retryAfterMs: 0, failure: error };
      }
      if (!how.closing.aborted && !request.isAhead) {
        this.endpoints.failed(endpoint, error instanceof AttemptTimeout);
      }
      return unanswered(url, error);
    } finally {
      release();
    }
  }

  #unlessForeign(
    endpoint: Endpoint,
    { isValue }: ApiRequest,
    answer: Pick<ApiAnswer, "body" | "header">,
  ): ApiAnswer | FailedAttempt {
    const { url } = endpoint;
    const page = foreignPage(url, answer, isValue);
    if (page !== null) {
      return this.#recordRefusal(endpoint, page);
    }
    return { url, body: answer.body, header: (name) => answer.header(name) };
  }

  #recordRefusal(endpoint: Endpoint, failed: FailedAttempt): FailedAttempt {
    const { code, status } = failed.failure;
    if (code === "too_many_idempotency_keys" && !this.transport.mayResend) {
      this.#keylessUntilMs = now() + keylessMs;
      return { ...failed, retryAfterMs: 0 };
    }
    // Do not avoid this node if the cause is in the shard: the other nodes cannot serve the
    // request, either.
    const isUnavailable =
      status === 503 && !["no_leader", "key_locked", "key_moving"].includes(code);
    if (isUnavailable || code === "bad_answer") {
      this.endpoints.failed(endpoint);
    }
    return failed;
  }

  /** Learns the session and the leader from an answer. */
  recordAnswer(
    endpoint: Endpoint,
    { key, kind }: Pick<ApiRequest, "key" | "kind">,
    answer: Pick<HttpAnswer, "header">,
  ): void {
    const session = answer.header(answerNames.session);
    const shard = answer.header(answerNames.shard);
    if (session !== null) {
      this.session.add(session);
    }
    this.endpoints.answered(endpoint, {
      key: key ?? null,
      isWrite: kind === "write",
      shard: shard === null ? null : Number(shard),
      servedBy: answer.header(answerNames.servedBy),
    });
  }
}

/** Returns the end of a call that begins now, and the last start of an attempt. */
function timesOf({ waitMs = 0 }: ApiRequest, timeout: Duration) {
  const timeoutMs = milliseconds(timeout);
  const deadlineMs = now() + waitMs + timeoutMs;
  const lastStartMs = (answerMs: number): number =>
    deadlineMs - Math.min(Math.max(answerMsMin, 2 * answerMs), answerShareMax * timeoutMs);
  return { deadlineMs, lastStartMs };
}

/** A final answer to a repeated write is also the answer to the earlier attempts. */
function errorOf({ idempotencyKey, hasKey, isUnknown }: CallState, last: FailureDetails): Error {
  return isUnknown && !(hasKey && isFinal(last))
    ? new OutcomeUnknownError(last, hasKey ? idempotencyKey : null)
    : new NotDoneError(last);
}

function limitMsOf({ waitMs = 0, attemptMs = attemptMsMin }: ApiRequest, attempt: number): number {
  return Math.min(attemptMs, attemptMsMin) * 2 ** attempt + waitMs;
}

/**
 * Returns whether an attempt stays open after its time limit. The next one may then arrive after
 * the call has ended. That is harmless with an idempotency key, and for renewals and releases.
 * An edge runtime allows only six open requests, so those attempts would block the next ones.
 */
function mayStayOpen(request: ApiRequest): boolean {
  const isHarmless = request.kind === "write" || request.priority !== undefined;
  const isShort = !request.waitMs && request.afterLoss === undefined;
  return !isEdge && isHarmless && isShort && mayChange(request);
}

/** A repeated request waits only for the rest of its time. Otherwise, the call would time out. */
function restOf(request: ApiRequest, waitEndMs: number): ApiRequest {
  const leftMs = Math.max(1, Math.ceil(waitEndMs - now()));
  return { ...request, path: request.path.replace(/(?<=[?&]wait=)\d+(?=ms)/, String(leftMs)) };
}

function idempotencyKeyOf({ name }: ApiRequest, { idempotencyKey }: WriteOptions): string {
  return idempotencyKey ?? name ?? randomName();
}

function permitKindOf(
  { priority, waitMs = 0 }: ApiRequest,
  attempt: number,
): PermitRequest["kind"] {
  if (priority !== undefined || waitMs > 0) {
    return "urgent";
  }
  return attempt === 0 ? "first" : "repeated";
}

function mayChange({ method, kind }: ApiRequest): boolean {
  return method !== "GET" && kind !== "read";
}

/** Makes a request with `sent` as its JSON, and returns that of the answer. */
export async function callJson(
  caller: Caller,
  method: ApiRequest["method"],
  path: string,
  options?: CallOptions,
  sent?: object,
): Promise<Document> {
  const kind = method === "GET" ? "repeatable" : "write";
  const request = { method, path, kind, ...(sent && jsonBody(sent)) } as const;
  return parseDocument((await caller.call(request, options)).body);
}

/** Returns the signals that end a call. */
export function signalsOf(caller: Caller, { signal }: CallOptions): readonly AbortSignal[] {
  return signal ? [signal, caller.closing] : [caller.closing];
}
