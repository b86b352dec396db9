import { randomName } from "../../base/encoding.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { holderOf, lockJson } from "../../connection/http/lock-documents.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import {
  pauseMsMin,
  releaseLater,
  releaseLock,
  releaseMsMin,
  renew,
  ttlOf,
  waitForLock,
  type OwnedLock,
  type RetryOptions,
} from "./lock-requests.ts";
import { callSafely } from "../../connection/connection-state.ts";
import { FlotillaError, hasCode, moreInformative, NotDoneError } from "../../base/errors.ts";
import { after, now, onAbort, type Timer } from "../../base/time.ts";
import { keyBytes } from "../../base/values.ts";
import { jsonBody, lockPath, text } from "../../connection/http/wire.ts";
import type { LockOptions } from "../../calls/shared/options.ts";

/** The current holder of a lock. */
export interface LockHolder {
  readonly owner: string;
  readonly token: string;
  /** The value that the holder has given, as text. */
  readonly value: string;
}

/**
 * A lock that this program holds. The client keeps it alive until it is released. Use it with
 * `await using`, and pass it to writes as `fence`: the cluster then refuses these writes after the
 * lock is lost.
 */
export class Lock implements OwnedLock, AsyncDisposable {
  readonly name: string;
  /** The exact name if it is not UTF-8, as the key of a job may be. */
  readonly nameBytes: Uint8Array | undefined;
  /** The prefix of the view that has acquired the lock. It is not part of `name`. */
  readonly viewPrefix: string = "";
  readonly owner: string;
  /** Fencing token: a number that grows with each new holder. */
  readonly token: string;
  /** Time to live. The client renews the lock after each third of it. */
  readonly ttlMs: number;
  /** Called after each renewal, when `remainingMs` has grown. */
  onRenewed: (() => unknown) | null = null;
  readonly #caller: Caller;
  readonly #lost = new AbortController();
  /** Time until which nobody else can hold the lock. */
  #validUntilMs: number;
  #renewal: Timer;
  /** Reports the loss in time, even if a renewal hangs. */
  #expiry: Timer;
  /** The error of the last renewal, if it has failed. */
  #failure: unknown;
  #isReleased = false;
  /** The signals of `stopWith`. */
  readonly #stops: AbortSignal[] = [];
  /** Each of these removes a listener from a signal. */
  readonly #listeners: (() => void)[] = [];

  /** Do not call this constructor. `Flotilla.lock` acquires a lock and returns it. */
  constructor(caller: Caller, lock: OwnedLock, ttlMs: number, validUntilMs: number) {
    this.#caller = caller;
    this.name = lock.name;
    this.nameBytes = lock.nameBytes;
    this.owner = lock.owner;
    this.token = lock.token;
    this.ttlMs = ttlMs;
    this.#validUntilMs = validUntilMs;
    this.#renewal = this.#renewLater();
    this.#expiry = this.#expireLater();
    this.#listeners.push(onAbort(caller.closing, () => this.#abandon()));
  }

  /** Time for which the lock cannot expire, even without a renewal. 0 after its end. */
  get remainingMs(): number {
    return this.#isReleased ? 0 : Math.max(0, this.#validUntilMs - now());
  }

  /**
   * Aborted when the lock is lost. Then stop the work that needs the lock. In `elect` and `work`,
   * the signal is also aborted when the caller asks to stop.
   */
  get signal(): AbortSignal {
    // The timer may be late, or may have vanished with its request.
    if (!this.#isReleased && this.remainingMs === 0) {
      this.#expire();
    }
    return this.#lost.signal;
  }

  /** Releases the lock. The next program in the queue gets it at once. */
  async release(): Promise<void> {
    if (!this.#isReleased) {
      // After its remaining time, the lock is free without a release.
      const timeoutMs = Math.min(this.#caller.timeoutMs, Math.max(this.remainingMs, releaseMsMin));
      this.end();
      if (!(await releaseLock(this.#caller, this, timeoutMs))) {
        void releaseLater(this.#caller, this, this.#validUntilMs);
      }
    }
  }

  /**
   * Aborts `signal` when another signal is aborted. The lock is still held until it is released.
   */
  stopWith(stop: AbortSignal): void {
    const abort = (): void => this.#lost.abort(stop.reason);
    if (stop.aborted) {
      abort();
    } else if (!this.#isReleased) {
      this.#stops.push(stop);
      this.#listeners.push(onAbort(stop, abort));
    }
  }

  /** Stops renewing the lock, without releasing it. */
  protected end(): void {
    this.#isReleased = true;
    this.#free();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  #free(): void {
    this.#renewal.cancel();
    this.#expiry.cancel();
    this.#listeners.splice(0).forEach((remove) => remove());
  }

  /** Reports the loss, because a closed client renews nothing. `release` still works. */
  #abandon(): void {
    this.#free();
    const stop = this.#stops.find(({ aborted }) => aborted);
    this.#lost.abort(stop?.reason ?? this.#lossOf(this.#caller.closing.reason));
  }

  #renewLater(): Timer {
    return after(this.remainingMs - (2 * this.ttlMs) / 3, () => void this.#renew());
  }

  #expireLater(): Timer {
    return after(this.remainingMs, () => this.#expire());
  }

  #expire(): void {
    this.#lose(new Error("no node has renewed the lock in time", { cause: this.#failure }));
  }

  async #renew(): Promise<void> {
    if (this.remainingMs === 0) {
      return;
    }
    try {
      this.#validUntilMs = await renew(this.#caller, this, this.ttlMs, this.remainingMs);
    } catch (error) {
      const earlier = this.#failure instanceof FlotillaError ? this.#failure : null;
      this.#failure = error instanceof FlotillaError ? moreInformative(earlier, error) : error;
      if (hasCode(error, "lock_lost", "closed")) {
        this.#lose(error);
      } else if (!this.#isReleased) {
        this.#renewal = after(Math.max(pauseMsMin, this.ttlMs / 30), () => void this.#renew());
      }
      return;
    }
    if (!this.#isReleased) {
      this.#failure = undefined;
      this.#expiry.cancel();
      this.#expiry = this.#expireLater();
      this.#renewal = this.#renewLater();
      callSafely(() => this.onRenewed?.());
    }
  }

  #lose(cause: unknown): void {
    if (!this.#isReleased) {
      this.end();
      this.#lost.abort(this.#lossOf(cause));
    }
  }

  #lossOf(cause: unknown): NotDoneError {
    const message = `the lock ${this.name} is lost: another program may hold it now`;
    return new NotDoneError({ code: "lock_lost", message, cause });
  }
}

/**
 * Acquires a lock. Rejects with the code `locked` if another program holds it until `wait` is over.
 */
export function acquire(
  caller: Caller,
  name: string,
  options: LockOptions & RetryOptions,
): Promise<Lock> {
  return caller.beforeClose(acquireOrRelease(caller, name, options));
}

async function acquireOrRelease(caller: Caller, name: string, options: LockOptions): Promise<Lock> {
  caller.closing.throwIfAborted();
  const { owner = `client-${randomName()}`, value } = options;
  const ttlMs = ttlOf(options);
  const body = jsonBody(lockJson({ owner, ttlMs, value }));
  const key = keyBytes(name);
  const { lock, validUntilMs } = await waitForLock(
    caller,
    options,
    async ({ waitMs, isLast, call }) => {
      // `stay` keeps the place in the queue until the next request.
      const path = lockPath(name, { wait: `${waitMs}ms`, stay: !isLast });
      const request = { method: "POST", path, kind: "write", key, waitMs, ...body } as const;
      const send = () => caller.call({ ...request, priority: "urgent" }, call);
      // An attempt whose answer was lost has got the lock, and the lock has expired since.
      const answer = await send().catch((error: unknown) =>
        hasCode(error, "lock_lost") ? send() : Promise.reject(error),
      );
      return { lock: { name, owner, token: text(answerWith(answer, "token")["token"]) } };
    },
    // The place in the queue may remain, or the lock was granted and the answer was lost. Wait
    // for the result, because the program may end as soon as this call has.
    async (error) =>
      (caller.endpoints.hasAnswered || !hasCode(error, "unreachable")) &&
      releaseLock(caller, { name, owner }, releaseMsMin),
  );
  return new Lock(caller, lock, ttlMs, validUntilMs);
}

/** Returns the holder of a lock, or null if it is free. */
export async function holder(
  caller: Caller,
  name: string,
  options: CallOptions,
): Promise<LockHolder | null> {
  const answer = await caller.call(
    { method: "GET", path: lockPath(name), kind: "repeatable", key: keyBytes(name) },
    options,
  );
  return holderOf(answerWith(answer, "holder"));
}
