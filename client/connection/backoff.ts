import { pause } from "../base/cancellation.ts";
import { hasCode, isOfOutage, NotDoneError, type FailureDetails } from "../base/errors.ts";
import { isEdge } from "../base/runtime.ts";
import { now } from "../base/time.ts";
import type { FailedAttempt } from "./failed-attempt.ts";
import type { Endpoint } from "./nodes/endpoint.ts";
import type { Endpoints } from "./nodes/endpoints.ts";
import { TlsError } from "./transport/transport.ts";

/** Limits of the pause between two rounds. A request to a Worker may make only 50 of its own. */
const pauseMsMin = isEdge ? 50 : 10;
const pauseMsMax = isEdge ? 2000 : 500;
/** Time for which `upgrade_pending` is retried. The level rises soon after the last upgrade. */
const upgradeMs = 2000;
/** A wait that is refused after this time had a valid token, which has expired. */
const acceptedMsMin = 1000;

/** The pauses of a watch or a waiting request while all nodes are at their limits. */
const fullPauseMs = { min: 500, max: 8000 };

/**
 * Returns between half and all of `ms`, so that clients that fail together do not retry together.
 */
export function withJitter(ms: number): number {
  return ms * (0.5 + Math.random() / 2);
}

/** Returns whether an error code says that a node works, but is at one of its limits. */
export function isAtCapacity(code: string): boolean {
  return code === "client_limit" || code === "too_many_watchers" || code === "overloaded";
}

/**
 * Returns the pause of a watch or a waiting request after `earlier` rounds in which all nodes were
 * at their limits. That may last for hours, and thousands may have been refused together.
 */
export function pauseWhileFullMs(earlier: number): number {
  return withJitter(Math.min(fullPauseMs.max, fullPauseMs.min * 2 ** earlier));
}

/**
 * Returns the pause after the error `rate_limited`. It grows with the number of `earlier` refusals,
 * because many waiting calls are told the same time.
 */
export function rateLimitPauseMs(retryAfterMs: unknown, earlier: number): number {
  const growingMs = withJitter(Math.min(pauseMsMax, pauseMsMin * 2 ** earlier));
  return Math.max(growingMs, (Number(retryAfterMs) || 0) * (1 + Math.random() / 5));
}

/**
 * Makes a request that continues a long call. The earlier ones may have used up the user's limit
 * for longer than a request may take, so it waits once for the time that a node names.
 */
export async function retryOnceIfRateLimited<T>(
  signals: readonly AbortSignal[],
  send: () => Promise<T>,
): Promise<T> {
  try {
    return await send();
  } catch (error) {
    if (!(error instanceof NotDoneError && hasCode(error, "rate_limited"))) {
      throw error;
    }
    await pause(rateLimitPauseMs(error.problem["retry_after_ms"], 0), signals);
    return send();
  }
}

/** Repeats a call while the rate limit refuses it, so that a job does not fail for that reason. */
export async function retryWhileRateLimited(
  signals: readonly AbortSignal[],
  call: () => Promise<unknown>,
) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const isOver = signals.some(({ aborted }) => aborted);
      if (isOver || !(error instanceof NotDoneError && hasCode(error, "rate_limited"))) {
        throw error;
      }
      // An administrator may raise the limit long before the time that the node has named.
      await pause(rateLimitPauseMs(0, Infinity), signals);
    }
  }
}

/** The failed attempts of one call. Decides when the next one begins, and whether it can help. */
export class Backoff {
  /** The nodes that have failed in this round. */
  readonly #tried = new Set<Endpoint>();
  readonly #endpoints: Endpoints;
  /** The end of the time for which the request may wait. Null if it does not wait. */
  readonly #waitEndMs: number | null;
  readonly #givesUp: ((failure: FailureDetails) => boolean) | null;
  /** Whether a node has said that the shard has stopped. */
  #hasMetOutage = false;
  /** Whether a failure of this round has been a reason to give up. */
  #isHopeless = false;
  /** The nodes to which the client cannot connect with its settings. */
  #tlsFailures: Set<Endpoint> | null = null;
  #upgradeEndMs: number | null = null;
  #rateLimitCount = 0;
  /** Whether a node was at its limit in this round, and the number of such rounds before it. */
  #wasFull = false;
  #fullRounds = 0;
  /** When the call last took a newer token. */
  #renewedMs: number | null = null;

  /** @param givesUp see `Caller.givesUp` */
  constructor(
    endpoints: Endpoints,
    waitEndMs: number | null = null,
    givesUp: ((failure: FailureDetails) => boolean) | null = null,
  ) {
    this.#givesUp = givesUp;
    this.#endpoints = endpoints;
    this.#waitEndMs = waitEndMs;
  }

  /** Returns the node for the next attempt; see `Endpoints.choose`. */
  choose(key: Uint8Array | null, isLocal = false): Endpoint {
    const silent = this.#silent();
    if (silent.length === 0) {
      return this.#endpoints.choose(key, this.#tried, isLocal);
    }
    const untried = this.#endpoints.choose(key, new Set([...this.#tried, ...silent]), isLocal);
    return silent.includes(untried)
      ? this.#endpoints.choose(key, new Set(silent), isLocal)
      : untried;
  }

  /**
   * Returns the addresses that the call leaves out. In an outage, one that has never answered may
   * be a frozen node, which would use up the time and make the outcome of a write unknown.
   */
  #silent(): readonly Endpoint[] {
    return this.#hasMetOutage ? this.#endpoints.unheard : [];
  }

  /**
   * Records a failed attempt, and returns the pause before the next one, or Infinity if a retry
   * cannot help. There is no pause while some nodes have not been asked. After all nodes have
   * failed, the pause grows with each round. A node that refuses the user has not failed.
   */
  pauseAfter(
    endpoint: Endpoint,
    attempt: number,
    { failure, retryAfterMs }: FailedAttempt,
  ): number {
    if (failure.code === "rate_limited") {
      return rateLimitPauseMs(retryAfterMs, this.#rateLimitCount++);
    }
    if (failure.code === "unauthenticated") {
      // A function may return another wrong token each time.
      const lastMs = this.#renewedMs;
      this.#renewedMs = now();
      const isWait = this.#waitEndMs !== null;
      return lastMs === null || (isWait && now() - lastMs >= acceptedMsMin) ? 0 : Infinity;
    }
    const count = this.#endpoints.urls.length;
    if (
      failure.cause instanceof TlsError &&
      (this.#tlsFailures ??= new Set()).add(endpoint).size >= count
    ) {
      return Infinity;
    }
    if (failure.code === "upgrade_pending" && now() >= (this.#upgradeEndMs ??= now() + upgradeMs)) {
      return Infinity;
    }
    this.#wasFull ||= isAtCapacity(failure.code);
    this.#isHopeless ||= this.#givesUp?.(failure) === true;
    if (this.#givesUp !== null && isOfOutage(failure) && this.#endpoints.unheard.length > 0) {
      this.#hasMetOutage = true;
      // This asks all addresses, in case the node is only cut off from the others.
      this.#endpoints.discoverSoon();
    }
    if (new Set([...this.#tried.add(endpoint), ...this.#silent()]).size < count) {
      return 0;
    }
    if (this.#isHopeless) {
      return Infinity;
    }
    this.#tried.clear();
    this.#tried.add(endpoint);
    const pauseMs = Math.min(pauseMsMax, pauseMsMin * 2 ** attempt);
    const usualMs = Math.max(pauseMs, Math.min(retryAfterMs, pauseMsMax));
    // An earlier request could prolong the rate limit of a proxy.
    const owedMs = failure.code === "bad_answer" && failure.status === 429 ? retryAfterMs : 0;
    return Math.max(withJitter(usualMs), owedMs, this.#pauseOfWait());
  }

  /** Ends a round. Returns the pause of a waiting request if a node was at its limit, or else 0. */
  #pauseOfWait(): number {
    const wasFull = this.#wasFull;
    this.#wasFull = false;
    if (!wasFull || this.#waitEndMs === null) {
      return 0;
    }
    return Math.min(pauseWhileFullMs(this.#fullRounds++), this.#waitEndMs - now());
  }
}
