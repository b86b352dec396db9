import type { ApiAnswer, Caller } from "../caller.ts";
import { NotDoneError, OutcomeUnknownError } from "../errors.ts";
import * as wire from "../wire.ts";
import { batchAttemptsMax } from "./batch.ts";
import type { DeletePrefixOptions } from "./options.ts";

/** Keys in one request. The number is halved if a node has a lower limit. */
const keysPerBatch = 100;

/** Deletes a prefix once for the program's idempotency key, and returns the number of its keys. */
export async function deletePrefixOnce(
  caller: Caller,
  prefix: string,
  options: DeletePrefixOptions,
): Promise<number> {
  const headers = wire.fenceHeaders(options.fence);
  let count = 0;
  let cursor: string | undefined;
  try {
    do {
      const path = wire.pathWith("/v1/kv", { prefix, cursor });
      const { body } = await caller.call(
        { method: "DELETE", path, kind: "write", headers },
        options,
      );
      const page = wire.parseDocument(body);
      count += Number(page["deleted_keys"]);
      options.onDeleted?.(count);
      cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
    } while (cursor !== undefined);
    return count;
  } catch (error) {
    throw count > 0 && error instanceof NotDoneError
      ? new OutcomeUnknownError(error, options.idempotencyKey ?? null)
      : error;
  }
}

/**
 * Deletes keys page by page, and counts them.
 *
 * It names each key instead of using `DELETE /v1/kv?prefix=`, whose count is lost with its answer.
 * It sends no idempotency keys, because a large deletion would use up the client's share of them.
 * A header names the prefix, so that the cluster can record the deletion.
 */
export class PrefixDeletion {
  readonly #caller: Caller;
  readonly #options: DeletePrefixOptions;
  readonly #prefix: string;
  #batchSize = keysPerBatch;
  #count = 0;

  constructor(caller: Caller, prefix: string, options: DeletePrefixOptions) {
    this.#prefix = prefix;
    this.#caller = caller;
    this.#options = options;
  }

  /** Deletes the keys of a listing, and returns their number. */
  async run(entries: AsyncIterable<{ readonly keyBytes: Uint8Array }>): Promise<number> {
    try {
      const keys: Uint8Array[] = [];
      for await (const { keyBytes } of entries) {
        // A full batch waits for the next key, so that the last batch is known as such.
        if (keys.length >= this.#batchSize) {
          await this.#delete(keys.splice(0), true);
        }
        keys.push(keyBytes);
      }
      await this.#delete(keys, false);
      return this.#count;
    } catch (error) {
      // Earlier pages are deleted, so the call has changed something.
      throw this.#count > 0 && error instanceof NotDoneError
        ? new OutcomeUnknownError(error, null)
        : error;
    }
  }

  async #delete(keys: readonly Uint8Array[], hasMore: boolean): Promise<void> {
    /** Listed keys that an attempt may have deleted. They count if they turn out to be gone. */
    const uncertain = new Set<Uint8Array>();
    for (let left = keys, attempt = 1; left.length > 0; attempt++) {
      const { body, followsLostAnswer } = await this.#send(left, uncertain.size > 0, hasMore);
      if (body === null) {
        await this.#delete(left.slice(0, this.#batchSize), true);
        return this.#delete(left.slice(this.#batchSize), hasMore);
      }
      const results = wire.listOf(wire.parseDocument(body)["results"]);
      const failed: wire.Document[] = [];
      left = left.filter((key, at) => {
        const result = results[at] ?? {};
        if (followsLostAnswer || result["applied"] === "unknown") {
          uncertain.add(key);
        }
        if (result["code"] !== undefined) {
          failed.push(uncertain.has(key) ? { ...result, applied: "unknown" } : result);
          return true;
        }
        this.#count += uncertain.delete(key) || result["deleted"] === true ? 1 : 0;
        return false;
      });
      this.#options.onDeleted?.(this.#count);
      const worst = failed.find((each) => each["applied"] === "unknown") ?? failed[0];
      const mayRetry = attempt < batchAttemptsMax && failed.every((each) => each["retryable"]);
      if (worst !== undefined && !mayRetry) {
        throw wire.errorOf(worst);
      }
    }
  }

  /** Sends one batch. The body of the answer is null if the batch must be smaller. */
  async #send(
    keys: readonly Uint8Array[],
    isUncertain: boolean,
    hasMore: boolean,
  ): Promise<Pick<ApiAnswer, "followsLostAnswer"> & { readonly body: Uint8Array | null }> {
    const operations = keys.map((key) => wire.operationJson({ op: "delete", key }));
    const { body, headers } = wire.jsonBody({ operations });
    const deletion = `prefix=${encodeURIComponent(this.#prefix)}&more=${hasMore}`;
    const all = {
      ...headers,
      ...wire.fenceHeaders(this.#options.fence),
      [wire.headerNames.deletion]: deletion,
    };
    const request = { method: "POST", path: wire.paths.batch, kind: "repeatable" } as const;
    try {
      return await this.#caller.call({ ...request, body, headers: all }, this.#options);
    } catch (error) {
      if (!(error instanceof NotDoneError)) {
        throw error;
      }
      if (!isUncertain && keys.length > 1 && (error.status === 400 || error.status === 413)) {
        this.#batchSize = Math.ceil(keys.length / 2);
        return { body: null };
      }
      throw isUncertain ? new OutcomeUnknownError(error, null) : error;
    }
  }
}
