import { errorDefinitions, ServiceError } from "./errors.ts";
import type { MetaDecision } from "./meta-changes.ts";
import type { RequestContext } from "./service.ts";

/** The context of a request that makes several writes. */
export interface WritingContext extends RequestContext {
  readonly writes?: WriteTracker;
}

/** Remembers whether a request of several steps may have changed something. */
export class WriteTracker {
  #hasWritten = false;

  /** Runs such a request. After its first write, its error no longer says "not applied". */
  static async during<T>(request: (writes: WriteTracker) => Promise<T>): Promise<T> {
    const writes = new WriteTracker();
    try {
      return await request(writes);
    } catch (cause) {
      throw writes.#hasWritten && isRefusal(cause)
        ? new ServiceError(cause.code, cause.message, {
            ...cause.options,
            applied: "unknown",
            cause,
          })
        : cause;
    }
  }

  /** Records that something may have changed. */
  note(): void {
    this.#hasWritten = true;
  }

  /** Awaits a write, and records it unless it is certainly refused. */
  async of<T>(write: Promise<T>, hasChanged: (result: T) => boolean = () => true): Promise<T> {
    try {
      const result = await write;
      this.#hasWritten ||= hasChanged(result);
      return result;
    } catch (error) {
      this.#hasWritten ||= !isRefusal(error);
      throw error;
    }
  }

  /** Like `of`, for a proposal to the meta shard. */
  ofProposal(proposal: Promise<MetaDecision>): Promise<MetaDecision> {
    return this.of(proposal, (it) => it.type === "changed" || it.followsLostAnswer === true);
  }
}

/**
 * Returns the error of a request whose step has failed after an earlier one has changed something.
 * A refusal becomes `outcome_unknown`, because clients of keys rely on the status alone.
 *
 * @param changed says what the earlier step has left behind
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
