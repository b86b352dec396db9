import { randomName } from "./encoding.ts";
import type { ApiAnswer, ApiRequest, Caller, CallOptions, WriteOptions } from "./caller.ts";
import { FlotillaError, hasCode, NotDoneError, OutcomeUnknownError } from "./errors.ts";
import { acquire, elect, holder, type Lock, type LockHolder, type LockOptions } from "./lock.ts";
import { announce, announceAll, type Announcement, type GroupTtl } from "./announce.ts";
import type { ClaimOptions } from "./claim.ts";
import { jobKey, take, work, type Job } from "./queue.ts";
import { Mirror, type MirrorOptions } from "./mirror.ts";
import type {
  DeleteResult,
  Fence,
  Operation,
  PutResult,
  ResultsOf,
  Transaction,
  TransactionResult,
  Ttl,
} from "./operations.ts";
import { milliseconds, type Duration } from "./time.ts";
import { keyBytes, type Entry, type Key, type Value } from "./values.ts";
import { watch, type WatchEvent, type WatchOptions } from "./watch.ts";
import * as wire from "./wire.ts";

/** Maximum number of attempts of a batch. Few are enough, because a node waits for a leader. */
const batchAttemptsMax = 5;

/** Options of reads. */
export interface ReadOptions extends CallOptions {
  /**
   * How recent the answer must be. `linearizable` (the default): the answer reflects every
   * acknowledged write. `lease`: the same, if the clocks of the nodes run at nearly the same speed.
   * `session`: the answer reflects everything that this client has seen. `stale`: the answer may be
   * old, because the node returns its own copy without a check.
   */
  readonly consistency?: "linearizable" | "lease" | "session" | "stale";
}

/** Options of writes to one key. */
export interface KeyOptions extends WriteOptions {
  /**
   * Applies the write only while this lock is held. Otherwise, the call fails with the code
   * `lock_lost`.
   */
  readonly fence?: Fence;
}

/** Options of a put. */
export interface PutOptions extends KeyOptions {
  /** Time to live. Without it, the key does not expire. */
  readonly ttl?: Ttl;
  /** Content type. The default depends on the type of the value. */
  readonly contentType?: string;
  /** Whether the result also contains the entry that the put has replaced. */
  readonly previous?: boolean;
}

/** Options of a delete. */
export interface DeleteOptions extends KeyOptions {
  /** Deletes the key only if it has this revision. */
  readonly ifRevision?: string;
  /** Whether the result also contains the deleted entry. */
  readonly previous?: boolean;
}

/** The result of a compare-and-set. */
export type CasResult =
  | { readonly swapped: true; readonly revision: string }
  /** The key had another revision. Nothing was changed. */
  | { readonly swapped: false };

/** Keys to list. */
export interface ListOptions extends ReadOptions {
  /** Lists keys that begin with this text. */
  readonly prefix?: string;
  /** Leaves out the values. */
  readonly keysOnly?: boolean;
}

/**
 * A client for a Flotilla cluster. It finds the other nodes and the leader of each key by itself,
 * repeats calls that fail, and makes sure that each change is applied once.
 *
 * All methods may be called at the same time. Close the client at the end, or use `await using`.
 */
export class FlotillaClient implements AsyncDisposable {
  readonly #caller: Caller;

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Returns an entry, or null if there is no such key. */
  async get(
    key: Key,
    options: ReadOptions & {
      /** Maximum time to wait for a key that does not exist yet, at most one minute. */
      readonly wait?: Duration;
    } = {},
  ): Promise<Entry | null> {
    const { consistency, wait } = options;
    const waitMs = wait === undefined ? 0 : milliseconds(wait);
    const path = wire.keyPath(key, { consistency, ...wire.waitQuery(waitMs) });
    const headers = this.#sessionHeaders(options);
    const answer = await this.#orNull(
      this.#read({ path, key: keyBytes(key), headers, waitMs }, options),
    );
    return answer && wire.entryOfAnswer(key, answer.body, (name) => answer.header(name));
  }

  /** Stores a value, whether or not the key exists. */
  async put(key: Key, value: Value, options: PutOptions = {}): Promise<PutResult> {
    const { body, headers } = wire.valueBody(value, options.contentType);
    const query = { ...wire.ttlQuery(options.ttl), previous: options.previous };
    const answer = await this.#write("PUT", key, query, { body, headers }, options);
    return wire.putResultOf(key, wire.parseDocument(answer.body));
  }

  /**
   * Stores a value if the key still has the revision that an earlier read returned. A revision of
   * null means that the key must not exist.
   */
  async cas(
    key: Key,
    revision: string | null,
    value: Value,
    options: PutOptions = {},
  ): Promise<CasResult> {
    const { body, headers } = wire.valueBody(value, options.contentType);
    const conditional = { body, headers: { ...headers, ...wire.conditionHeaders(revision) } };
    const answer = await this.#orNull(
      this.#write("PUT", key, wire.ttlQuery(options.ttl), conditional, options),
    );
    return answer === null
      ? { swapped: false }
      : {
          swapped: true,
          revision: wire.putResultOf(key, wire.parseDocument(answer.body)).revision,
        };
  }

  /**
   * Replaces a value with the value that `change` computes from the current entry. If another
   * program changes the key in the meantime, calls `change` again with the new entry.
   */
  async update(
    key: Key,
    change: (entry: Entry | null) => Value | Promise<Value>,
    options: PutOptions = {},
  ): Promise<{ readonly revision: string }> {
    for (;;) {
      const entry = await this.get(key, options);
      const result = await this.cas(key, entry?.revision ?? null, await change(entry), options);
      if (result.swapped) {
        return { revision: result.revision };
      }
    }
  }

  /** Deletes a key. Succeeds even if there is no such key. */
  async delete(key: Key, options: DeleteOptions = {}): Promise<DeleteResult> {
    const { ifRevision, previous } = options;
    const headers = ifRevision === undefined ? {} : wire.conditionHeaders(ifRevision);
    const answer = await this.#orNull(
      this.#write("DELETE", key, { previous }, { headers }, options),
    );
    return answer === null
      ? { deleted: false }
      : wire.deleteResultOf(key, wire.parseDocument(answer.body));
  }

  /**
   * Deletes all keys that begin with a text, and returns their number. Keys that are created at the
   * same time may remain.
   */
  async deletePrefix(prefix: string, options: CallOptions = {}): Promise<number> {
    let count = 0;
    let cursor: string | undefined;
    do {
      const path = wire.pathWith(wire.paths.range, { prefix, cursor });
      const request = { method: "DELETE", path, kind: "repeatable" } as const;
      const answer = await this.#caller.call(request, options).catch((error: unknown) => {
        // Earlier pages are deleted, so the call has changed something.
        throw count > 0 && error instanceof NotDoneError
          ? new OutcomeUnknownError(error, null)
          : error;
      });
      const page = wire.parseDocument(answer.body);
      count += Number(page["deleted_keys"]);
      cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
    } while (cursor !== undefined);
    return count;
  }

  /** Adds `by` (default 1) to a decimal number, and returns the sum. A missing key counts as 0. */
  async increment(
    key: Key,
    options: KeyOptions & { readonly by?: number | bigint; readonly ttl?: Ttl } = {},
  ): Promise<bigint> {
    const query = { op: "increment", by: String(options.by ?? 1), ...wire.ttlQuery(options.ttl) };
    const answer = await this.#write("POST", key, query, {}, options);
    return BigInt(wire.text(wire.parseDocument(answer.body)["value"]));
  }

  /** Adds text or bytes at the end of a value. */
  async append(
    key: Key,
    value: string | Uint8Array,
    options: KeyOptions & { readonly ttl?: Ttl } = {},
  ): Promise<{ readonly revision: string }> {
    const query = { op: "append", ...wire.ttlQuery(options.ttl) };
    const answer = await this.#write("POST", key, query, wire.valueBody(value), options);
    return { revision: wire.text(wire.parseDocument(answer.body)["revision"]) };
  }

  /** Sets a new time to live. Returns false if there is no such key. */
  async touch(key: Key, ttl: Duration | "none", options: KeyOptions = {}): Promise<boolean> {
    const query = { op: "touch", ...wire.ttlQuery(ttl) };
    return (await this.#orNull(this.#write("POST", key, query, {}, options))) !== null;
  }

  /** Lists entries in the order of their keys. Reads them in pages, while the loop runs. */
  async *list(options: ListOptions = {}): AsyncGenerator<Entry> {
    const { prefix, keysOnly, consistency } = options;
    const headers = this.#sessionHeaders(options);
    let cursor: string | undefined;
    do {
      const query = { prefix, keys_only: keysOnly, consistency, cursor };
      const path = wire.pathWith(wire.paths.range, query);
      const { body } = await this.#read({ path, headers }, options);
      const page = wire.parseDocument(body);
      yield* wire.listOf(page["items"]).map((item) => wire.entryOf(item));
      cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
    } while (cursor !== undefined);
  }

  /**
   * Reports changes as they happen. Continues by itself when a node fails, without losing or
   * repeating a change. The first event is `synced`, unless `initial` or `after` is set.
   */
  watch(options: WatchOptions = {}): AsyncGenerator<WatchEvent> {
    return watch(this.#caller, options);
  }

  /** Returns a copy of some keys in memory. The client applies every change to the copy. */
  mirror(options: MirrorOptions = {}): Promise<Mirror> {
    return Mirror.open(this.#caller, options);
  }

  /**
   * Compares and writes several keys in one atomic step. All keys must share a shard: give them the
   * same `{tag}`.
   */
  async txn<
    const Success extends readonly Operation[],
    const Failure extends readonly Operation[] = [],
  >(
    transaction: Transaction<Success, Failure>,
    options: KeyOptions = {},
  ): Promise<TransactionResult<Success, Failure>> {
    const { success, failure = [] } = transaction;
    const first = transaction.compare?.[0] ?? success[0] ?? failure[0];
    const answer = await this.#post(
      wire.paths.transaction,
      wire.transactionJson(transaction),
      options,
      first?.key,
    );
    const document = wire.parseDocument(answer.body);
    const succeeded = document["succeeded"] === true;
    const results = wire.listOf(document["results"]);
    const operations: readonly Operation[] = succeeded ? success : failure;
    return {
      succeeded,
      revision: wire.text(document["revision"]),
      results: operations.map((each, at) => wire.operationResultOf(each, results[at] ?? {})),
    } as unknown as TransactionResult<Success, Failure>;
  }

  /**
   * Runs independent operations with one request. They are not atomic and have no order. The result
   * of an operation that fails is its error.
   */
  async batch<const Operations extends readonly Operation[]>(
    operations: Operations,
    options: KeyOptions = {},
  ): Promise<{ readonly [At in keyof Operations]: ResultsOf<Operations>[At] | FlotillaError }> {
    const body = { operations: operations.map(wire.operationJson) };
    const { idempotencyKey = randomName() } = options;
    let results: readonly wire.Document[] = [];
    /** Operations that an earlier attempt may have applied. */
    const uncertain = new Set<number>();
    // Send the same request again. The server applies only the operations that have not succeeded
    // yet.
    for (let attempt = 0; attempt < batchAttemptsMax; attempt++) {
      const how = { ...options, idempotencyKey };
      let answer: ApiAnswer;
      try {
        answer = await this.#post(wire.paths.batch, body, how, operations[0]?.key);
      } catch (error) {
        if (attempt === 0 || !(error instanceof FlotillaError)) {
          throw error;
        }
        // Return the results of the previous attempt. But if this attempt may have been applied,
        // the outcome of the operations that it has repeated is unknown.
        if (error.applied === "unknown") {
          results.forEach((each, at) => each["retryable"] === true && uncertain.add(at));
        }
        break;
      }
      results = wire.listOf(wire.parseDocument(answer.body)["results"]);
      results.forEach((each, at) => each["applied"] === "unknown" && uncertain.add(at));
      if (!results.some((result) => result["retryable"] === true)) {
        break;
      }
    }
    return operations.map((operation, at) => {
      const result = results[at] ?? {};
      const isOpen = uncertain.has(at) && result["retryable"] === true;
      return resultOrError(operation, isOpen ? { ...result, applied: "unknown" } : result);
    }) as unknown as Awaited<ReturnType<typeof this.batch<Operations>>>;
  }

  /**
   * Acquires a lock, and keeps it alive until it is released. Waits while another program holds it.
   *
   *     await using lock = await client.lock("nightly", { ttl: "10s" });
   */
  lock(name: string, options: LockOptions = {}): Promise<Lock> {
    return acquire(this.#caller, name, options);
  }

  /**
   * Runs `lead` while this program is the leader, one program at a time. When it loses the
   * leadership, the signal of `leadership` is aborted; `lead` must then end. It runs again when
   * this program is elected again. Resolves when `lead` has ended by itself, or when `signal` is
   * aborted.
   */
  elect(
    name: string,
    options: LockOptions,
    lead: (leadership: Lock) => Promise<void>,
  ): Promise<void> {
    return elect(this.#caller, name, options, lead);
  }

  /**
   * Adds a job to the end of a queue. All keys with the same prefix form a queue. Returns the key
   * of the new job.
   */
  async enqueue(prefix: string, value: Value, options: PutOptions = {}): Promise<string> {
    const key = jobKey(prefix);
    await this.put(key, value, options);
    return key;
  }

  /**
   * Takes the first job of a queue, or waits until there is a job. No other worker gets the job
   * while this program works on it. Call `finish` at the end: a job that is not finished goes to
   * another worker.
   *
   *     await using job = await client.take("{mail}jobs/", { ttl: "1m" });
   */
  take(prefix: string, options: ClaimOptions = {}): Promise<Job> {
    return take(this.#caller, prefix, options);
  }

  /**
   * Takes jobs one at a time, and calls `run` with each job. A job is finished when `run` resolves.
   * If `run` rejects, the job goes to another worker, and this call rejects. Resolves when `signal`
   * is aborted and the current job has ended.
   */
  work(prefix: string, options: ClaimOptions, run: (job: Job) => Promise<void>): Promise<void> {
    return work(this.#caller, prefix, options, run);
  }

  /**
   * Stores a key that exists as long as this program runs: for lists of services, machines or
   * people that are present. Delete it with `end`, or use `await using`.
   */
  announce(key: string, value: Value, ttl: Duration = "15s"): Promise<Announcement> {
    return announce(this, key, value, ttl);
  }

  /**
   * Announces several keys that disappear together. `store` must put the keys with the time to live
   * that it receives. The client calls `store` again if the keys have expired, for example while
   * this machine was asleep. The name and the keys must have the same `{tag}`.
   */
  announceAll(
    name: string,
    ttl: Duration,
    store: (ttl: GroupTtl) => Promise<void>,
  ): Promise<Announcement> {
    return announceAll(this.#caller, name, ttl, store);
  }

  /** Returns the program that holds a lock or leads an election, or null if there is none. */
  holder(name: string, options: CallOptions = {}): Promise<LockHolder | null> {
    return holder(this.#caller, name, options);
  }

  /**
   * Ends all calls and watches, and closes the connections. Locks that are still held expire after
   * their time to live.
   */
  async close(): Promise<void> {
    await this.#caller.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #read(
    request: Pick<ApiRequest, "path" | "key" | "headers" | "waitMs">,
    options: CallOptions,
  ): Promise<ApiAnswer> {
    return this.#caller.call({ method: "GET", kind: "repeatable", ...request }, options);
  }

  #write(
    method: "PUT" | "POST" | "DELETE",
    key: Key,
    query: wire.Query,
    content: Pick<ApiRequest, "body" | "headers">,
    options: KeyOptions,
  ): Promise<ApiAnswer> {
    const headers = { ...content.headers, ...wire.fenceHeaders(options.fence) };
    const path = wire.keyPath(key, query);
    return this.#caller.call(
      { method, path, kind: "write", key: keyBytes(key), ...content, headers },
      options,
    );
  }

  #post(
    path: string,
    document: object,
    options: KeyOptions,
    key: Key | undefined,
  ): Promise<ApiAnswer> {
    const { body, headers } = wire.jsonBody(document);
    return this.#caller.call(
      {
        method: "POST",
        path,
        kind: "write",
        body,
        headers: { ...headers, ...wire.fenceHeaders(options.fence) },
        ...(key === undefined ? {} : { key: keyBytes(key) }),
      },
      options,
    );
  }

  #sessionHeaders({ consistency }: ReadOptions): Readonly<Record<string, string>> {
    const token = consistency === "session" ? this.#caller.session : null;
    return token === null ? {} : { [wire.headerNames.session]: token };
  }

  /** Returns null if there is no such key, or if it does not meet the condition. */
  async #orNull(answer: Promise<ApiAnswer>): Promise<ApiAnswer | null> {
    try {
      return await answer;
    } catch (error) {
      if (hasCode(error, "not_found", "precondition_failed")) {
        return null;
      }
      throw error;
    }
  }
}

function resultOrError(operation: Operation, result: wire.Document) {
  if (result["code"] === undefined) {
    return wire.operationResultOf(operation, result);
  }
  return result["code"] === "not_found" ? null : wire.errorOf(result);
}
