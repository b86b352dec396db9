import { NotDoneError } from "../base/errors.ts";
import { limit, now, unlessAborted } from "../base/time.ts";
import { reasonOf, type FailedAttempt } from "./failed-attempt.ts";
import { headerText } from "./http/header-text.ts";
import { headerNames } from "./http/wire.ts";

/** A token, or a function that returns the current one. */
export type TokenSource = string | (() => string | Promise<string>);

/** The headers that name the client and its cluster, and the renewal of a refused token. */
export class Credentials {
  /** Whether any request was answered without a refusal of its token. */
  wasAccepted = false;
  readonly #token: TokenSource | undefined;
  readonly #clusterId: () => string | null;

  constructor(token: TokenSource | undefined, clusterId: () => string | null) {
    this.#token = token;
    this.#clusterId = clusterId;
  }

  /** Whether the token comes from a function that has returned an accepted one before. */
  get mayGetValidToken(): boolean {
    return typeof this.#token === "function" && this.wasAccepted;
  }

  /** Returns the headers for a request. The arguments limit the wait for the token. */
  async headers(
    signals: readonly AbortSignal[] = [],
    deadlineMs = Infinity,
  ): Promise<Readonly<Record<string, string>>> {
    const id = this.#clusterId();
    const cluster = id === null ? {} : { [headerNames.clusterId]: id };
    if (this.#token === undefined) {
      return cluster;
    }
    let token: string;
    try {
      const given = typeof this.#token === "string" ? this.#token : this.#token();
      token = (typeof given === "string" ? given : await inTime(given, signals, deadlineMs)).trim();
    } catch (cause) {
      const message = `the function for the token has failed: ${reasonOf(cause)}`;
      throw new NotDoneError({ code: "no_token", message, problem: { retryable: false }, cause });
    }
    return { ...cluster, [headerNames.authorization]: `Bearer ${headerText("the token", token)}` };
  }

  /** Makes the refusal of a token retryable if the client has another one by now. */
  async retryIfRenewed(
    failed: FailedAttempt,
    sent: Readonly<Record<string, string>>,
    signals: readonly AbortSignal[],
    deadlineMs = Infinity,
  ): Promise<FailedAttempt> {
    if (failed.failure.code !== "unauthenticated") {
      return failed;
    }
    const current = await this.headers(signals, deadlineMs).catch(() => sent);
    const name = headerNames.authorization;
    return { ...failed, isRetryable: current[name] !== sent[name] };
  }
}

async function inTime<T>(work: Promise<T>, signals: readonly AbortSignal[], deadlineMs: number) {
  const time = limit(deadlineMs - now(), signals);
  return unlessAborted(Promise.resolve(work), [time.signal]).finally(() => time.end());
}
