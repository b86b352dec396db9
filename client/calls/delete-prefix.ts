import type { ApiAnswer, Caller } from "../caller.ts";
import { NotDoneError, OutcomeUnknownError } from "../errors.ts";
import { keyBytes } from "../values.ts";
import * as wire from "../wire.ts";
import { batchAttemptsMax } from "./batch.ts";
import { countKeys } from "./list.ts";
import type { DeletePrefixOptions } from "./options.ts";

/** Keys in one request. The number is halved if a node has a lower limit. */
const keysPerBatch = 100;

type Listing = AsyncIterable<{ readonly keyBytes: Uint8Array }>;

/** Deletes the keys with a prefix, and returns their number. `list` lists these keys. */
export async function deletePrefix(
  caller: Caller,
  prefix: string,
  options: DeletePrefixOptions,
  list: () => Listing,
): Promise<number> {
  if (options.idempotencyKey) {
    return deletePages(caller, prefix, options, 0);
  }
  try {
    // The count of a page is lost with its answer. Idempotency keys would keep it, but a large
    // deletion would use up the client's share of them.
    const found = await countKeys(caller, { ...options, prefix }, true);
    if (found === 0) {
      return 0;
    }
    return await deletePages(caller, prefix, options, found);
  } catch (error) {
    if (error instanceof NotDoneError && needsNames.has(error.code)) {
      return new NamedDeletion(caller, prefix, options).run(list());
    }
    throw error;
  }
}

/** Release 0.4.0 cannot count, and a fenced page needs the lock's tag in the prefix itself. */
const needsNames: ReadonlySet<string> = new Set(["bad_request", "upgrade_pending", "cross_shard"]);

/** Lets the nodes delete page by page. If a count gets lost, the result is at least `found`. */
async function deletePages(
  caller: Caller,
  prefix: string,
  options: DeletePrefixOptions,
  found: number,
): Promise<number> {
  const request = {
    method: "DELETE",
    kind: options.idempotencyKey ? "write" : "repeatable",
    headers: wire.fenceHeaders(options.fence),
    key: keyBytes(prefix),
  } as const;
  let count = 0;
  let isExact = true;
  let cursor: string | undefined;
  try {
    do {
      const path = wire.pathWith(wire.paths.range, { prefix, cursor });
      const { body, followsLostAnswer } = await caller.call({ ...request, path }, options);
      const page = wire.parseDocument(body);
      cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
      isExact &&= followsLostAnswer !== true && page["at_least"] !== true;
      count += Number(page["deleted_keys"]);
      if (cursor === undefined && !isExact) {
        count = Math.max(count, found);
      }
      options.onDeleted?.(count);
    } while (cursor !== undefined);
    return count;
  } catch (error) {
    // Earlier pages are deleted, so the call has changed something.
    throw (count > 0 || !isExact) && error instanceof NotDoneError
      ? new OutcomeUnknownError(error, options.idempotencyKey ?? null)
      : error;
  }
}

/**
 * Deletes listed keys in batches, and counts them. A header names the prefix, so that the cluster
 * can record the deletion.
 */
class NamedDeletion {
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
  async run(entries: Listing): Promise<number> {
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
