/** Fails calls quickly during an outage, for a program that can work without the cluster. */
import type { FlotillaClient } from "../api/flotilla.ts";
import { afterChange, type FailureDetails, FlotillaError, NotDoneError } from "../base/errors.ts";
import { after, now, type Timer } from "../base/time.ts";
import { onRetryOption } from "../connection/caller.ts";
import { isOutage } from "./flights.ts";

interface Wait {
  readonly key: string;
  readonly startMs: number;
  fail(error: FlotillaError): void;
}

/** The time between two checks, and the least that a call may take during an outage. */
const checkMs = 100;
const probeMs = 500;
/** Long enough for an election, and for the client to give up on one node. */
const silenceMsDefault = 3000;
/** Time for which one failed probe or one refusal counts as evidence of an outage. */
const outageMs = 2000;
/** The position of the options in the methods that the adapters call. */
const optionsAt: Readonly<Record<string, number>> = {
  get: 1,
  increment: 1,
  delete: 1,
  txn: 1,
  put: 2,
};

/**
 * Fails calls early while the cluster does not answer, or keeps answering `overloaded`. A short
 * `timeout` would also fail large values and long queues, so a small probing read decides instead.
 * A call that fails here keeps running in the client, so a write can still arrive.
 */
export class CircuitBreaker {
  readonly #client: Pick<FlotillaClient, "get">;
  readonly #silenceMs: number | undefined;
  readonly #waits = new Set<Wait>();
  #timer: Timer | null = null;
  #isProbing = false;
  #answerMs = -Infinity;
  #outage: { readonly error: FlotillaError; readonly endMs: number } | null = null;
  /** The latest refusal, and the beginning of its series. */
  #overload: Readonly<{ failure: FailureDetails; sinceMs: number; lastMs: number }> | null = null;

  /** Without `silenceMs`, an outage also begins as soon as no node accepts a connection. */
  constructor(client: Pick<FlotillaClient, "get">, silenceMs?: number) {
    this.#client = client;
    this.#silenceMs = silenceMs;
  }

  /** Returns a client that tells this breaker of the refusals after which it repeats a call. */
  observing<Client extends object>(client: Client): Client {
    const get = (_: Client, name: string): unknown => {
      const member: unknown = Reflect.get(client, name);
      const at = optionsAt[name];
      const call = (...given: unknown[]): unknown => {
        if (at !== undefined) {
          given[at] = { ...(given[at] as object), [onRetryOption]: this.#refused };
        }
        return Reflect.apply(member as () => unknown, client, given);
      };
      return typeof member === "function" ? call : member;
    };
    return new Proxy(client, { get });
  }

  /** Returns the outcome of `work`, which is about `key`, or the error of an outage. */
  wait<Result>(key: string, kind: "read" | "write", work: Promise<Result>): Promise<Result> {
    return new Promise<Result>((resolve, reject) => {
      const end = (): void => {
        this.#waits.delete(wait);
        if (this.#waits.size === 0) {
          this.#timer?.cancel();
          this.#timer = null;
        }
      };
      const fail = (error: FlotillaError): void => {
        end();
        reject(kind === "write" ? afterChange(error) : error);
      };
      const wait = { key, startMs: now(), fail };
      this.#waits.add(wait);
      this.#timer ??= after(checkMs, () => this.#check());
      void work.finally(end).then((result) => {
        this.#answered();
        resolve(result);
      }, reject);
    });
  }

  readonly #refused = (failure: FailureDetails): void => {
    if (failure.code === "overloaded") {
      const last = this.#overload;
      const sinceMs = last !== null && now() - last.lastMs <= outageMs ? last.sinceMs : now();
      this.#overload = { failure, sinceMs, lastMs: now() };
    }
  };

  #answered(): void {
    this.#answerMs = now();
    this.#outage = null;
  }

  #check(): void {
    this.#timer = after(checkMs, () => this.#check());
    const { failure, sinceMs = 0, lastMs = -Infinity } = this.#overload ?? {};
    const isLasting = lastMs - sinceMs >= (this.#silenceMs ?? silenceMsDefault);
    for (const wait of this.#waits) {
      if (failure && isLasting && now() - lastMs <= outageMs && now() - wait.startMs >= checkMs) {
        wait.fail(new NotDoneError(failure));
        continue;
      }
      const silentSinceMs = Math.max(wait.startMs, this.#answerMs);
      if (now() - silentSinceMs < checkMs) {
        return;
      }
      if (!this.#isProbing) {
        void this.#probe(wait.key, silentSinceMs);
      }
      if (this.#outage === null || now() > this.#outage.endMs) {
        return;
      }
      wait.fail(this.#outage.error);
    }
  }

  async #probe(key: string, silentSinceMs: number): Promise<void> {
    const limitMs = this.#silenceMs ?? silenceMsDefault;
    this.#isProbing = true;
    try {
      await this.#client.get(key, { largeBytesMax: 0, timeout: Math.min(probeMs, limitMs) });
      this.#answered();
    } catch (error) {
      if (error instanceof FlotillaError && isOutage(error) && this.#answerMs <= silentSinceMs) {
        const isOngoing = this.#outage !== null && now() <= this.#outage.endMs;
        const isRefused = this.#silenceMs === undefined && error.code === "unreachable";
        if (isOngoing || isRefused || now() - silentSinceMs >= limitMs) {
          this.#outage = { error, endMs: now() + outageMs };
        }
      }
    } finally {
      this.#isProbing = false;
    }
  }
}
