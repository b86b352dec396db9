/** Fails calls quickly during an outage, for a program that can work without the cluster. */
import type { FlotillaClient } from "../api/flotilla.ts";
import { afterChange, FlotillaError } from "../base/errors.ts";
import { after, now, type Timer } from "../base/time.ts";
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
export const silenceMsDefault = 3000;
/** Time for which one failure counts as evidence of an outage. */
export const outageMs = 2000;

/**
 * Fails calls early while the cluster does not answer. A short `timeout` would also fail large
 * values and long queues, so a small probing read decides instead. A call that fails here keeps
 * running in the client, so a deletion still arrives after a short outage.
 */
export class CircuitBreaker {
  readonly #client: Pick<FlotillaClient, "get">;
  readonly #silenceMs: number | undefined;
  readonly #waits = new Set<Wait>();
  #timer: Timer | null = null;
  #isProbing = false;
  #answerMs = -Infinity;
  #outage: { readonly error: FlotillaError; readonly endMs: number } | null = null;

  /** Without `silenceMs`, an outage also begins as soon as no node accepts a connection. */
  constructor(client: Pick<FlotillaClient, "get">, silenceMs?: number) {
    this.#client = client;
    this.#silenceMs = silenceMs;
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

  #answered(): void {
    this.#answerMs = now();
    this.#outage = null;
  }

  #check(): void {
    this.#timer = after(checkMs, () => this.#check());
    for (const wait of this.#waits) {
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
