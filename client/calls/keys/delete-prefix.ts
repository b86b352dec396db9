import {
  afterChange,
  badRequest,
  FlotillaError,
  NotDoneError,
  OutcomeUnknownError,
} from "../../base/errors.ts";
import { limit, now } from "../../base/time.ts";
import { type Entry, keyBytes } from "../../base/values.ts";
import { retryOnceIfRateLimited } from "../../connection/backoff.ts";
import { signalsOf, type Caller } from "../../connection/caller.ts";
import { answerWith, isWorthRepeating } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import type { DeletePrefixOptions, KeyOptions } from "../shared/options.ts";
import { postJson, runBatch } from "./batch.ts";
import { listEntries } from "./list.ts";

/** Keys in one request. The number is halved if a node has a lower limit. */
const keysPerBatch = 128;
/** Maximum number of batches at the same time. */
const batchesMax = 8;
/** A round of batches that takes longer has met a slow link, a busy cluster or the user's limit. */
const slowRoundMs = 1000;

/** Throws unless the bounds are keys of the prefix, in order. */
export function checkBounds(prefix: string, { start, end }: DeletePrefixOptions): void {
  for (const [name, bound] of Object.entries({ start, end })) {
    if (bound?.startsWith(prefix) === false) {
      throw badRequest(`${name} does not begin with the prefix; give it as a whole key`);
    }
  }
  const sortable = (key: string): string => String.fromCharCode(...keyBytes(key));
  if (start && end && sortable(start) > sortable(end)) {
    throw badRequest("start must not come after end");
  }
}

/**
 * Deletes the keys with a prefix, and returns their number. Unlike the signal of `options`, `stop`
 * lets the batches that are on their way end, so that `onDeleted` gets the exact number.
 */
export function deletePrefix(
  caller: Caller,
  prefix: string,
  options: DeletePrefixOptions,
  stop?: AbortSignal,
): Promise<number> {
  return options.idempotencyKey
    ? deleteOnce(caller, prefix, options)
    : new ListedDeletion(caller, prefix, options, stop).run();
}

/** Lets the nodes choose the keys. They keep their choice under the program's idempotency key. */
async function deleteOnce(
  caller: Caller,
  prefix: string,
  options: DeletePrefixOptions,
): Promise<number> {
  const { start, end } = options;
  const headers = wire.fenceHeaders(options.fence);
  const signals = signalsOf(caller, options);
  let count = 0;
  let cursor: string | undefined;
  try {
    do {
      const path = wire.pathWith(wire.paths.range, { prefix, start, end, cursor });
      const send = () => caller.call({ method: "DELETE", path, kind: "write", headers }, options);
      const answer =
        cursor === undefined ? await send() : await retryOnceIfRateLimited(signals, send);
      const page = answerWith(answer, "deleted_keys");
      count += Number(page["deleted_keys"]);
      options.onDeleted?.(count);
      cursor = wire.nextCursorOf(page);
    } while (cursor !== undefined);
    return count;
  } catch (error) {
    throw count > 0 ? afterChange(error, options.idempotencyKey) : error;
  }
}

/**
 * Lists keys, and deletes each at its listed revision. So an attempt that arrives late or twice
 * deletes nothing that was written since. Idempotency keys could do the same, but a large deletion
 * would use up the client's share of them. A header names the prefix, so that the cluster can
 * record the deletion.
 */
class ListedDeletion {
  readonly #caller: Caller;
  readonly #options: DeletePrefixOptions;
  readonly #prefix: string;
  /** They end the list and all pauses, and no batch begins after them. */
  readonly #signals: readonly AbortSignal[];
  #batchSize = keysPerBatch;
  /** The number of batches in the next round. It grows while the rounds are quick. */
  #batches = 1;
  #count = 0;

  constructor(caller: Caller, prefix: string, options: DeletePrefixOptions, stop?: AbortSignal) {
    this.#prefix = prefix;
    this.#caller = caller;
    this.#options = options;
    this.#signals = [options.signal, stop].filter((each) => each !== undefined && each !== null);
  }

  /** An empty idempotency key must not become the name of a batch. */
  get #requestOptions(): KeyOptions {
    const { idempotencyKey: _empty, ...options } = this.#options;
    return options;
  }

  async run(): Promise<number> {
    const { start, end, timeout = this.#caller.timeoutMs } = this.#options;
    const listing = limit(Infinity, this.#signals);
    const { signal } = listing;
    const range = { prefix: this.#prefix, start, end, keysOnly: true, timeout, signal };
    const listed: Entry[] = [];
    try {
      for await (const entries of listEntries(this.#caller, range)) {
        listed.push(...entries);
        // A full batch waits for the next key, so that the last batch is known as such.
        while (listed.length > this.#batches * this.#batchSize) {
          await this.#round(listed.splice(0, this.#batches * this.#batchSize), true);
        }
      }
      // The last batch ends the record of the deletion, so it follows all others.
      const last = listed.splice(-this.#batchSize);
      await this.#round(listed, true);
      await this.#round(last, false);
      return this.#count;
    } catch (error) {
      throw this.#count > 0 ? afterChange(error) : error;
    } finally {
      listing.end();
    }
  }

  /** Sends some batches at the same time, and waits for all of them. */
  async #round(listed: readonly Entry[], hasMore: boolean): Promise<void> {
    // A batch becomes one command for each of its shards.
    const entries = listed
      .map((entry) => ({ entry, shard: this.#caller.endpoints.shardOf(entry.keyBytes) ?? 0 }))
      .sort((one, other) => one.shard - other.shard)
      .map(({ entry }) => entry);
    const startMs = now();
    const running: Promise<void>[] = [];
    while (entries.length > 0) {
      running.push(this.#delete(entries.splice(0, this.#batchSize), hasMore));
    }
    if (running.length === 0) {
      return;
    }
    const settled = await Promise.allSettled(running);
    this.#batches = now() - startMs > slowRoundMs ? 1 : Math.min(batchesMax, this.#batches + 1);
    this.#options.onDeleted?.(this.#count);
    throwWorst(settled.flatMap((each) => (each.status === "rejected" ? [each.reason] : [])));
  }

  async #delete(entries: readonly Entry[], hasMore: boolean): Promise<void> {
    const deletion = `prefix=${encodeURIComponent(this.#prefix)}&more=${hasMore}`;
    const headers = { [wire.headerNames.deletion]: deletion };
    const answer = await this.#send(entries, headers);
    if (answer === null) {
      const half = Math.ceil(entries.length / 2);
      this.#batchSize = Math.min(this.#batchSize, half);
      await this.#delete(entries.slice(0, half), true);
      return this.#delete(entries.slice(half), hasMore);
    }
    const results = wire.listOf(wire.parseDocument(answer.body)["results"]);
    const left: RemainingKey[] = [];
    const errors: unknown[] = [];
    entries.forEach(({ keyBytes: key }, at) => {
      const result = results[at] ?? {};
      const isUncertain = answer.followsLostAnswer === true || result["applied"] === "unknown";
      const hasChanged = result["code"] === "precondition_failed";
      if (result["code"] === undefined || (hasChanged && result["current"] === null)) {
        this.#count += Number(isUncertain || result["deleted"] === true);
      } else if (hasChanged || isWorthRepeating(result)) {
        left.push({ key, isUncertain });
      } else {
        errors.push(wire.errorOf(isUncertain ? { ...result, applied: "unknown" } : result));
      }
    });
    throwWorst([...errors, ...(left.length > 0 ? await this.#deleteRemaining(left, headers) : [])]);
  }

  /** Sends one batch. Resolves to null if it must be smaller. */
  async #send(entries: readonly Entry[], headers: Readonly<Record<string, string>>) {
    const operations = entries.map(({ keyBytes: key, revision }) =>
      wire.operationJson({ op: "delete", key, ifRevision: revision }),
    );
    const options = this.#requestOptions;
    const how = { kind: "repeatable", headers } as const;
    const send = () => {
      this.#signals.forEach((signal) => signal.throwIfAborted());
      return postJson(this.#caller, wire.paths.batch, { operations }, options, undefined, how);
    };
    try {
      return await retryOnceIfRateLimited([...this.#signals, this.#caller.closing], send);
    } catch (error) {
      const isRefused = error instanceof NotDoneError && [400, 413].includes(error.status ?? 0);
      if (isRefused && entries.length > 1) {
        return null;
      }
      throw error;
    }
  }

  /**
   * Deletes keys at any revision, because a busy key would never keep one for long enough. The
   * idempotency key of the batch makes late attempts harmless. Returns the errors.
   */
  async #deleteRemaining(left: readonly RemainingKey[], headers: Readonly<Record<string, string>>) {
    const operations = left.map(({ key }) => ({ op: "delete", key }) as const);
    const send = () => runBatch(this.#caller, operations, this.#requestOptions, headers);
    const results = await retryOnceIfRateLimited(
      [...this.#signals, this.#caller.closing],
      send,
    ).catch((error: unknown) => {
      if (!(error instanceof FlotillaError)) {
        throw error;
      }
      return left.map(() => error);
    });
    return left.flatMap(({ isUncertain }, at) => {
      const result = results[at];
      if (result instanceof FlotillaError) {
        return [isUncertain ? afterChange(result) : result];
      }
      this.#count += Number(isUncertain || Object(result).deleted === true);
      return [];
    });
  }
}

/** A key that its batch has not deleted, unless an attempt without an answer has. */
interface RemainingKey {
  readonly key: Uint8Array;
  readonly isUncertain: boolean;
}

/** Throws an unknown outcome before any other error, which would say that the count is exact. */
export function throwWorst(errors: readonly unknown[]): void {
  if (errors.length > 0) {
    throw errors.find((error) => error instanceof OutcomeUnknownError) ?? errors[0];
  }
}
