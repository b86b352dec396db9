/** The requests that wait for, renew and release a lock. The claim of a job is such a lock, too. */
import { lockKey } from "../../base/binary-keys.ts";
import { pause } from "../../base/cancellation.ts";
import {
  afterChange,
  FlotillaError,
  hasCode,
  isOfOutage,
  moreInformative,
  NotDoneError,
} from "../../base/errors.ts";
import type { Fence } from "../../base/operations.ts";
import {
  after,
  inBackground,
  milliseconds,
  now,
  unlessAborted,
  type Timer,
} from "../../base/time.ts";
import { decodeUtf8, keyBytes } from "../../base/values.ts";
import type { ClaimOptions } from "../../calls/shared/options.ts";
import { rateLimitPauseMs } from "../../connection/backoff.ts";
import { signalsOf, type Caller } from "../../connection/caller.ts";
import { checkMs, ConnectionReporter } from "../../connection/connection-state.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import { holderOf, lockJson } from "../../connection/http/lock-documents.ts";
import {
  jsonBody,
  keyOf,
  listOf,
  lockPath,
  nextCursorOf,
  parseDocument,
  paths,
  pathWith,
} from "../../connection/http/wire.ts";
import {
  isTransient,
  retryPauseMs,
  type ErrorReporter,
} from "../../connection/transient-errors.ts";

/** A lock with its owner. A job that was taken from a queue is a lock with the name of its key. */
export interface OwnedLock extends Fence {
  readonly owner: string;
}

/** The options with which a wait reports longer outages. */
export interface RetryOptions {
  /**
   * If set, the wait survives all transient errors, and reports them here. Otherwise only brief
   * ones.
   */
  readonly errorReporter?: ErrorReporter;
  /** Learns that the wait goes on although the shard of the lock has stopped. */
  readonly outageReporter?: ErrorReporter;
}

/** One request for a lock. */
export interface AcquireRequest {
  /** Time for which the request may wait. */
  readonly waitMs: number;
  /** Whether this is the last request, even if it does not get the lock. */
  readonly isLast: boolean;
  /** The end of the whole wait, on the clock of `now`. */
  readonly endMs: number;
  /** Options of the call. */
  readonly call: { readonly timeout: number; readonly signal: AbortSignal };
}

/** The answer to an `AcquireRequest`. */
export interface LockGrant {
  readonly lock: OwnedLock;
  /** When the request has left, if it has waited in the client. */
  readonly sentMs?: number;
}

/** Longest wait of one request. A longer wait needs several requests. */
const waitMsMax = 10_000;
/** Time for the answer to a request, beyond the time that the request waits. */
export const answerMsMax = 10_000;
/** Time that the client spends at least on releasing a lock or leaving its queue. */
export const releaseMsMin = 2000;
/** Shortest pause between two attempts while no node can be reached. */
export const pauseMsMin = 100;
/** Limits of the random pauses while the queue of a lock is full. A full one takes seconds. */
const fullPauseMsMin = 2000;
const fullPauseMsMax = 16_000;
/** Shortest time after which a renewal without an answer is sent to another node. */
const renewalAttemptMsMin = 250;

/** Error codes after which a later request may get the lock. */
const busyCodes = ["locked", "lock_lost", "queue_empty"];

/** Returns the time to live of a lock. */
export function ttlOf({ ttl = "10s" }: ClaimOptions): number {
  return milliseconds(ttl);
}

/**
 * Asks for a lock until `ask` succeeds or the wait is over. Returns the result with the time until
 * which nobody else can have the lock.
 *
 * @param undo runs after a failure. It gives back what may have been granted, and resolves to
 *   whether a node has confirmed that.
 */
export async function waitForLock<Result extends LockGrant>(
  caller: Caller,
  options: ClaimOptions,
  ask: (how: AcquireRequest) => Promise<Result>,
  undo: (error: unknown, mayHold: boolean) => Promise<boolean>,
): Promise<Result & { readonly validUntilMs: number }> {
  let mayHold = false;
  const tracked = async (how: AcquireRequest): Promise<Result> => {
    const before = mayHold;
    mayHold = true;
    return ask(how).catch((error: unknown) => {
      // `locked` also answers the earlier requests of this owner.
      mayHold = !hasCode(error, "locked") && (before || !(error instanceof NotDoneError));
      throw error;
    });
  };
  try {
    return await waitAndReport(caller, options, tracked);
  } catch (error) {
    if (!(await undo(error, mayHold)) && mayHold) {
      throw afterChange(error);
    }
    throw hasCode(error, "closed") ? new NotDoneError(error) : error;
  }
}

async function waitAndReport<Result extends LockGrant>(
  caller: Caller,
  options: ClaimOptions,
  ask: (how: AcquireRequest) => Promise<Result>,
): Promise<Result & { readonly validUntilMs: number }> {
  // The node that grants the lock may fail at once. Only another node can then renew the lock.
  await unlessAborted(caller.endpoints.discover(), signalsOf(caller, options));
  const reporter = new ConnectionReporter(options.onConnection);
  const checks = checkNodes(caller, options.onConnection === undefined ? null : reporter);
  try {
    const result = await askUntilGranted(caller, options, ask);
    options.signal?.throwIfAborted();
    caller.closing.throwIfAborted();
    reporter.connected();
    void caller.endpoints.discover();
    return result;
  } finally {
    reporter.end();
    checks.cancel();
  }
}

/** Reports whether any node works, until it is cancelled. A waiting request cannot tell. */
function checkNodes(caller: Caller, reporter: ConnectionReporter | null): Timer {
  const check = async (): Promise<void> => {
    void caller.endpoints.discover();
    if (reporter !== null) {
      const { urls } = caller.endpoints;
      if ((await Promise.all(urls.map((url) => caller.direct.isReady(url)))).includes(true)) {
        reporter.connected();
      } else {
        reporter.failed(`no node is ready at ${urls.join(", ")}`);
      }
    }
    timer &&= after(checkMs, () => void check());
  };
  let timer: Timer | null = after(checkMs, () => void check());
  return {
    cancel: () => {
      timer?.cancel();
      timer = null;
    },
  };
}

async function askUntilGranted<Result extends LockGrant>(
  caller: Caller,
  options: ClaimOptions & RetryOptions,
  ask: (how: AcquireRequest) => Promise<Result>,
): Promise<Result & { readonly validUntilMs: number }> {
  const { signal = caller.closing, errorReporter } = options;
  const ttlMs = ttlOf(options);
  const endMs = now() + (options.wait === undefined ? Infinity : milliseconds(options.wait));
  /** The most informative failure since a node has last served the request. */
  let best: FlotillaError | null = null;
  let failures = 0;
  /** Number of requests in a row that have found the queue of the lock full. */
  let refusals = 0;
  for (;;) {
    const sentMs = now();
    // If no node has answered yet, ask without waiting, so that a wrong address fails in time.
    const isFirstContact = !caller.endpoints.hasAnswered;
    const waitMs = Math.floor(
      Math.max(0, Math.min(endMs - sentMs, isFirstContact ? 0 : waitMsMax)),
    );
    const isLast = sentMs + waitMs >= endMs - 1;
    try {
      const call = { timeout: isFirstContact ? caller.timeoutMs : answerMsMax, signal };
      const result = await ask({ waitMs, isLast, endMs, call });
      // After a wait, the client does not know how long ago the lock was granted. Renew the lock,
      // so that its remaining time is known.
      const sinceMs = result.sentMs ?? sentMs;
      const hasWaited = now() - sinceMs > ttlMs / 3;
      const validUntilMs = hasWaited
        ? await renew(caller, result.lock, ttlMs, answerMsMax)
        : sinceMs + ttlMs;
      return { ...result, validUntilMs };
    } catch (error) {
      // The reason of a signal can be any error, also one that would be waited out.
      const isBusy = !signal.aborted && hasCode(error, ...busyCodes);
      const isTemporary =
        !signal.aborted &&
        !isBusy &&
        isTransient(caller, error) &&
        (errorReporter !== undefined || isBriefError(error));
      best = isTemporary ? moreInformative(best, error) : null;
      failures = isTemporary ? failures + 1 : 0;
      if (isLast || !(isTemporary || isBusy)) {
        // An earlier failure must not hide that the last attempt may have been applied.
        throw best === null || (error instanceof FlotillaError && error.applied !== best.applied)
          ? error
          : best;
      }
      if (isTemporary) {
        const isStopped = error instanceof FlotillaError && isOfOutage(error);
        (errorReporter ?? (isStopped ? options.outageReporter : undefined))?.report(error);
      }
      // A node at its limit of waiting requests answers at once.
      const isEarly = hasCode(error, "queue_empty") && now() - sentMs < waitMs / 2;
      const isQueueFull = hasCode(error, "locked") && error.problem["position"] === undefined;
      refusals = waitMs > 0 && isQueueFull ? refusals + 1 : 0;
      let pauseMs = isEarly ? pauseMsMin : 0;
      if (isTemporary) {
        pauseMs = pauseAfter(error, failures - 1, now() - sentMs);
      } else if (refusals > 0) {
        pauseMs = Math.min(fullPauseMsMax, fullPauseMsMin * 2 ** refusals) * Math.random();
      }
      await pause(Math.max(0, Math.min(pauseMs, endMs - now())), [signal, caller.closing]);
    }
  }
}

/**
 * Returns whether an error ends without an operator, so that even a plain call may wait for that.
 */
function isBriefError({ code, status = 503, problem }: FlotillaError): boolean {
  const isRetryable = problem["retryable"] ?? (status >= 500 || status === 429);
  return isRetryable === true && code !== "upgrade_pending";
}

/** A call that has failed slowly has already paused between its own attempts. */
function pauseAfter({ code, problem }: FlotillaError, earlier: number, tookMs: number): number {
  return code === "rate_limited"
    ? rateLimitPauseMs(problem["retry_after_ms"], Infinity)
    : Math.max(pauseMsMin, retryPauseMs(earlier) - tookMs);
}

/** Renews a lock. Returns the time until which nobody else can have it. */
export async function renew(
  caller: Caller,
  lock: OwnedLock,
  ttlMs: number,
  timeout: number,
): Promise<number> {
  const sentMs = now();
  const name = lockKey(lock);
  const body = jsonBody(lockJson({ owner: lock.owner, ttlMs, token: lock.token }));
  const request = { method: "PUT", path: lockPath(name), kind: "repeatable", ...body } as const;
  // A node that does not answer must not use up the time that the lock has left.
  const attemptMs = Math.max(renewalAttemptMsMin, ttlMs / 10);
  void caller.endpoints.discover();
  const how = { key: keyBytes(name), attemptMs, priority: "urgent" } as const;
  answerWith(await caller.call({ ...request, ...how }, { timeout }), "token");
  return sentMs + ttlMs;
}

/**
 * Releases a lock, or leaves the queue for it. Resolves to false if no node confirms that. The
 * lock then expires after its time to live.
 */
export async function releaseLock(
  caller: Caller,
  lock: Omit<OwnedLock, "token"> & { readonly token?: string },
  timeout: number,
): Promise<boolean> {
  const releasing = caller.call(
    { ...releaseRequest(lock, timeout), priority: "clean-up" },
    { timeout },
  );
  return caller.beforeClose(releasing).then(
    () => true,
    (error: unknown) => hasCode(error, "lock_lost"),
  );
}

/**
 * Repeats a release that no node has confirmed, until the lock has expired or the client is
 * closed. Otherwise an outage of seconds would keep a lock for its whole time to live. The token
 * keeps a late release from ending a later lock.
 */
export async function releaseLater(
  caller: Caller,
  lock: OwnedLock,
  untilMs: number,
): Promise<void> {
  for (let failures = 0; now() < untilMs; failures++) {
    await inBackground(retryPauseMs(failures));
    try {
      await caller.call(releaseRequest(lock, releaseMsMin), { timeout: releaseMsMin });
      return;
    } catch (error) {
      if (hasCode(error, "lock_lost") || !isTransient(caller, error)) {
        return;
      }
    }
  }
}

function releaseRequest(
  lock: Omit<OwnedLock, "token"> & { readonly token?: string },
  timeout: number,
) {
  const { owner, token } = lock;
  const name = lockKey(lock);
  const path = lockPath(name, { owner, token });
  // A token names one hold of the lock, so a repetition cannot end a later one.
  const kind = token === undefined ? "write" : "repeatable";
  const how = { key: keyBytes(name), attemptMs: timeout / 4, priority: "urgent" } as const;
  return { method: "DELETE", path, kind, ...how } as const;
}

/**
 * Releases the locks of some owners below a prefix, whose names were lost with their answers.
 * Resolves like `leave`.
 */
export async function releaseAll(
  caller: Caller,
  prefix: string,
  owners: ReadonlySet<string>,
): Promise<boolean> {
  const endMs = now() + releaseMsMin;
  const how = { kind: "repeatable", attemptMs: releaseMsMin / 4, priority: "clean-up" } as const;
  let cursor: string | undefined;
  let isConfirmed = true;
  do {
    const path = pathWith(paths.locks, { prefix, cursor });
    const page = await caller
      .call({ method: "GET", path, ...how }, { timeout: Math.max(0, endMs - now()) })
      .then(({ body }) => parseDocument(body))
      .catch((_error: unknown) => null);
    const left = await Promise.all(
      listOf(page?.["items"]).flatMap((item) => {
        const owner = holderOf(item)?.owner ?? "";
        const name = keyOf(item);
        const lock = { name: decodeUtf8(name), nameBytes: name, owner };
        return owners.has(owner) ? [releaseLock(caller, lock, releaseMsMin)] : [];
      }),
    );
    isConfirmed &&= page !== null && left.every(Boolean);
    cursor = nextCursorOf(page ?? {});
  } while (cursor !== undefined && now() < endMs);
  return isConfirmed && cursor === undefined;
}
