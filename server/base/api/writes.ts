import type { IdempotencyKey } from "../../../storage/commands/commands.ts";
import { errorDefinitions, ServiceError } from "./errors.ts";
import type { MetaDecision } from "./meta-changes.ts";
import type { RequestContext, Served } from "./service.ts";

/** Follows the text of a refusal, which may say that nothing was done. */
const partlyDone = "(that is about the last step: an earlier step may have been applied)";

/** The context of a request that makes several writes. */
export interface WritingContext extends RequestContext {
  readonly writes?: WriteTracker;
}

/**
 * Tracks whether a request with several writes may have changed anything. If a later step is
 * refused, the client must not be told "not applied", because an earlier step may have been.
 */
export class WriteTracker {
  #hasWritten = false;

  /**
   * Runs a request. If it is refused after a write, rethrows the error with `applied: "unknown"`.
   */
  static async during<T>(request: (writes: WriteTracker) => Promise<T>): Promise<T> {
    const writes = new WriteTracker();
    try {
      return await request(writes);
    } catch (cause) {
      throw writes.#hasWritten && isRefusal(cause)
        ? new ServiceError(cause.code, `${cause.message} ${partlyDone}`, {
            ...cause.options,
            applied: "unknown",
            cause,
          })
        : cause;
    }
  }

  markWritten(): void {
    this.#hasWritten = true;
  }

  /** Awaits a write, and records it unless it was refused or `hasChanged` returns false. */
  async track<T>(write: Promise<T>, hasChanged: (result: T) => boolean = () => true): Promise<T> {
    try {
      const result = await write;
      this.#hasWritten ||= hasChanged(result);
      return result;
    } catch (error) {
      this.#hasWritten ||= !isRefusal(error);
      throw error;
    }
  }

  /** Like `track`, for a proposal to the meta shard. An attempt without an answer counts too. */
  trackProposal(proposal: Promise<MetaDecision>): Promise<MetaDecision> {
    return this.track(proposal, (it) => it.type === "changed" || it.followsLostAnswer === true);
  }
}

/**
 * Returns the error to report when a step fails after an earlier step has changed data. A refusal
 * becomes `outcome_unknown`, because clients of the key API look only at the HTTP status.
 *
 * @param changed describes the effect of the earlier step, for the error message
 */
export function afterWrite(changed: string, cause: unknown): unknown {
  if (!isRefusal(cause)) {
    return cause;
  }
  const { shard } = cause.options;
  const detail = `${changed}, but the next step has failed with ${cause.code}`;
  return new ServiceError("outcome_unknown", detail, {
    cause,
    ...(shard !== undefined && { shard }),
  });
}

/** Returns whether an error says that nothing was applied. */
export function isRefusal(error: unknown): error is ServiceError {
  return (
    error instanceof ServiceError &&
    (error.options.applied ?? errorDefinitions[error.code].applied) === "no"
  );
}

/**
 * Returns whether an earlier request has certainly made a write. A shard also replays its answer to
 * a node that sends a command again.
 */
export function isOfEarlierRequest(
  { value, isResent }: Served<{ readonly replayed: boolean }>,
  idempotency: IdempotencyKey | null,
): boolean {
  return value.replayed && idempotency !== null && isResent !== true;
}
