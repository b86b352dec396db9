import { changedKey } from "../base/binary-keys.ts";
import { interruptible, lendKeepOpen, stoppable } from "../base/cancellation.ts";
import type { FlotillaError } from "../base/errors.ts";
import type {
  Comparison,
  DeleteResult,
  IncrementResult,
  Operation,
  PutResult,
  ResultsOf,
  Transaction,
  TransactionResult,
  Ttl,
} from "../base/operations.ts";
import { PrefixScope, wholeEntry } from "../base/prefix-scope.ts";
import type { Duration } from "../base/time.ts";
import { decodeUtf8, Entry, type Key, type Value } from "../base/values.ts";
import type { Sizes } from "../calls/keys/list.ts";
import type { WatchEvent } from "../calls/keys/watch.ts";
import type { Download, DownloadOptions } from "../calls/large/download.ts";
import type { StreamedValue } from "../calls/large/source.ts";
import {
  checkDeletionOptions,
  checkName,
  checkOperations,
  checkOptions,
  checkRun,
  checkTransaction,
  checkWatchOptions,
  lacksSeparator,
} from "../calls/shared/checks.ts";
import type * as calls from "../calls/shared/options.ts";
import type { LockOptions, MirrorOptions, WatchOptions } from "../calls/shared/options.ts";
import type { Caller, CallOptions } from "../connection/caller.ts";
import { keysOf } from "../connection/http/wire.ts";
import type { Announcement, GroupTtl } from "../recipes/announce.ts";
import type { ElectOptions } from "../recipes/locks/elect.ts";
import type { Lock, LockHolder } from "../recipes/locks/lock.ts";
import { Mirror } from "../recipes/mirror.ts";
import type { Job } from "../recipes/queues/job.ts";
import type { JobInfo, QueueCounts, RequeueOptions } from "../recipes/queues/queue-admin.ts";
import type { TakeOptions } from "../recipes/queues/take.ts";
import type { WorkOptions } from "../recipes/queues/worker.ts";
import type { OpenTransaction } from "../recipes/transactions/open-transaction.ts";
import { TransactionCall } from "../recipes/transactions/transaction-call.ts";
import type { JsonChange } from "../recipes/transactions/update-json.ts";

/** The methods for keys, locks and queues. Both a client and the result of `within` have them. */
export interface View extends Pick<PrefixView, keyof PrefixView> {}

/**
 * The methods of a client for the names with one prefix. Each translates its arguments, calls the
 * method of the client, and translates the result. `FlotillaClient` describes the methods.
 */
export class PrefixView {
  readonly #client: View;
  readonly #caller: Caller;
  readonly #scope: PrefixScope;

  /** Do not call this constructor. `Flotilla.within` returns views. */
  constructor(client: View, caller: Caller, prefix: string) {
    // A key's first "{" begins its hash tag, which selects the shard. An empty or unclosed tag in
    // the prefix would override the tags in the view's keys, and scatter them over shards.
    if (/^[^{]*\{(\}|[^}]*$)/.test(checkName("the prefix of a view", prefix))) {
      throw new TypeError(`the first "{" in the prefix ${prefix} must begin a whole {tag}`);
    }
    if (lacksSeparator(prefix)) {
      throw new TypeError(
        `the view "${prefix}" would include the keys of "${prefix}0": end it with a separator, as in "${prefix}/", and move its old keys there as the changelog says`,
      );
    }
    lendKeepOpen(this, caller);
    this.#client = client;
    this.#caller = caller;
    this.#scope = new PrefixScope(prefix);
  }

  within(prefix: string): View {
    return new PrefixView(this.#client, this.#caller, this.#prefixed(prefix));
  }

  async get(
    key: Key,
    options: calls.ReadOptions & { readonly wait?: Duration } = {},
  ): Promise<Entry | null> {
    return this.#scope.result(await this.#client.get(this.#scope.key(key), options));
  }

  async getJson<T = unknown>(
    key: Key,
    options: calls.ReadOptions & { readonly wait?: Duration } = {},
  ): Promise<T | undefined> {
    return this.#client.getJson<T>(this.#scope.key(key), options);
  }

  async download(what: Key | Entry, options: DownloadOptions = {}): Promise<Download | null> {
    const prefixed = what instanceof Entry ? wholeEntry(what) : this.#scope.key(what);
    const keyBytes = this.#scope.shortKey(prefixed instanceof Entry ? prefixed.keyBytes : prefixed);
    const download = await this.#client.download(prefixed, options);
    return download && { ...download, key: decodeUtf8(keyBytes), keyBytes };
  }

  async put<T = Value>(
    key: Key,
    value: T | Value | StreamedValue,
    given: calls.PutOptions = {},
  ): Promise<PutResult> {
    const options = this.#options("put", given);
    return this.#scope.result(await this.#client.put(this.#scope.key(key), value, options));
  }

  async putJson<T>(key: Key, value: T, given: calls.PutOptions = {}): Promise<PutResult> {
    const options = this.#options("putJson", given);
    return this.#scope.result(await this.#client.putJson(this.#scope.key(key), value, options));
  }

  async cas(
    key: Key,
    revision: string | null,
    value: Value | StreamedValue,
    given: calls.PutOptions = {},
  ): Promise<calls.CasResult> {
    const options = this.#options("cas", given);
    const result = await this.#client.cas(this.#scope.key(key), revision, value, options);
    return this.#scope.result(result);
  }

  async update(
    key: Key,
    change: (entry: Entry | null) => Value | Promise<Value>,
    given: calls.PutOptions & calls.LoadOptions = {},
  ): Promise<Omit<PutResult, "created">> {
    const scope = this.#scope;
    const changeUnprefixed = (entry: Entry | null) => change(scope.result(entry));
    const options = this.#options("update", given);
    return scope.result(await this.#client.update(scope.key(key), changeUnprefixed, options));
  }

  async updateJson<T>(
    key: Key,
    change: JsonChange<T>,
    given: calls.UpdateJsonOptions = {},
  ): Promise<T> {
    const options = this.#options("updateJson", given);
    return this.#client.updateJson(this.#scope.key(key), change, options);
  }

  async delete(key: Key, given: calls.DeleteOptions = {}): Promise<DeleteResult> {
    const options = this.#options("delete", given);
    return this.#scope.result(await this.#client.delete(this.#scope.key(key), options));
  }

  async deletePrefix(prefix: string, given: calls.DeletePrefixOptions = {}): Promise<number> {
    const options = this.#scope.options(checkDeletionOptions(given, prefix));
    const own = this.#prefixed("");
    // With the prefix twice, such a bound would select other keys.
    if (own !== "" && [options.start, options.end].some((bound) => bound?.startsWith(own))) {
      throw new TypeError(`in a view, give start and end of deletePrefix without "${own}"`);
    }
    return this.#client.deletePrefix(this.#prefixed(prefix), this.#withBounds(options));
  }

  increment(
    key: Key,
    options: calls.IncrementOptions & { withExpiry: true },
  ): Promise<IncrementResult>;
  increment(key: Key, options?: calls.IncrementOptions<false>): Promise<bigint>;
  async increment(key: Key, given: object = {}): Promise<unknown> {
    return this.#client.increment(this.#scope.key(key), this.#options("increment", given));
  }

  async append(
    key: Key,
    value: string | Uint8Array,
    given: calls.KeyOptions & { readonly ttl?: Ttl } = {},
  ): Promise<{ readonly revision: string }> {
    return this.#client.append(this.#scope.key(key), value, this.#options("append", given));
  }

  touch(
    key: Key,
    ttl: Duration | "none",
    options: calls.TouchOptions & { record: true },
  ): Promise<Entry | null>;
  touch(key: Key, ttl: Duration | "none", options?: calls.TouchOptions<false>): Promise<boolean>;
  async touch(key: Key, ttl: Duration | "none", given: object = {}): Promise<unknown> {
    const options = this.#options("touch", given);
    return this.#scope.result(await this.#client.touch(this.#scope.key(key), ttl, options));
  }

  list(given: calls.ListOptions = {}): AsyncGenerator<Entry> {
    return stoppable(given?.signal ? [given.signal] : [], (signal) => this.#entries(given, signal));
  }

  async count(given: calls.RangeOptions = {}): Promise<number> {
    return this.#client.count(this.#rangeOptions(checkOptions("count", given)));
  }

  async sizes(given: calls.RangeOptions = {}): Promise<Sizes> {
    const sizes = await this.#client.sizes(this.#rangeOptions(checkOptions("sizes", given)));
    return { ...sizes, folders: sizes.folders.map((each) => this.#unprefixed(each)) };
  }

  watch(given: WatchOptions = {}): AsyncGenerator<WatchEvent> {
    const events = this.#client.watch(this.#watchOptions(checkWatchOptions("watch", given)));
    return interruptible(this.#events(events), () => void events.return(undefined));
  }

  async mirror(given: MirrorOptions = {}): Promise<Mirror> {
    return Mirror.open(
      this.#caller,
      this.#watchOptions(checkWatchOptions("mirror", given)),
      this.#scope,
    );
  }

  async transaction<Result>(
    body: (tx: OpenTransaction) => Result | Promise<Result>,
    given: calls.TransactionOptions = {},
  ): Promise<Result> {
    const options = this.#options("transaction", given);
    const call = new TransactionCall(this.#caller, body, options, this.#scope);
    return this.#caller.keepOpenFor(call.run());
  }

  async txn<
    const Success extends readonly Operation[],
    const Failure extends readonly Operation[] = [],
  >(
    transaction: Transaction<Success, Failure>,
    given: calls.KeyOptions & calls.LoadOptions = {},
  ): Promise<TransactionResult<Success, Failure>> {
    checkTransaction(transaction);
    const scope = this.#scope;
    const { compare, success, failure } = transaction;
    const prefixed = {
      compare: (compare ?? []).map((each): Comparison => ({ ...each, key: scope.key(each.key) })),
      success: scope.operations<readonly Operation[]>(success),
      failure: scope.operations<readonly Operation[]>(failure ?? []),
    };
    const result = await this.#client.txn(prefixed, this.#options("txn", given));
    const results = result.results.map((each) => scope.result(each));
    return { ...result, results } as unknown as TransactionResult<Success, Failure>;
  }

  async batch<const Operations extends readonly Operation[]>(
    operations: Operations,
    given: calls.KeyOptions & calls.LoadOptions = {},
  ): Promise<{ readonly [At in keyof Operations]: ResultsOf<Operations>[At] | FlotillaError }> {
    checkOperations("operations", operations);
    const prefixed = this.#scope.operations<readonly Operation[]>(operations);
    const results = await this.#client.batch(prefixed, this.#options("batch", given));
    return results.map((each) => this.#scope.result(each)) as never;
  }

  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    return this.#scope.lock(await this.#client.lock(this.#nonEmpty(name), options));
  }

  async elect(
    name: string,
    options: ElectOptions,
    lead: (leadership: Lock) => Promise<void>,
  ): Promise<void> {
    return this.#client.elect(this.#nonEmpty(name), options, (lock) =>
      lead(this.#scope.lock(lock)),
    );
  }

  async holder(name: string, options: CallOptions = {}): Promise<LockHolder | null> {
    return this.#client.holder(this.#nonEmpty(name), options);
  }

  async enqueue(
    prefix: string,
    value: Value | StreamedValue,
    given: calls.PutOptions = {},
  ): Promise<string> {
    const options = this.#options("enqueue", given);
    const key = await this.#client.enqueue(this.#nonEmpty(prefix), value, options);
    return key.slice(this.#scope.prefix.length);
  }

  async take(prefix: string, given: TakeOptions = {}): Promise<Job> {
    const options = this.#takeOptions("take", given);
    return this.#scope.lock(await this.#client.take(this.#nonEmpty(prefix), options));
  }

  async work(
    prefix: string,
    options: WorkOptions,
    run: (job: Job) => Promise<void>,
  ): Promise<void> {
    checkRun(run);
    return this.#client.work(this.#nonEmpty(prefix), this.#takeOptions("work", options), (job) =>
      run(this.#scope.lock(job)),
    );
  }

  async queue(prefix: string, options: CallOptions = {}): Promise<QueueCounts> {
    return this.#client.queue(this.#nonEmpty(prefix), options);
  }

  async *jobs(prefix: string, options: CallOptions = {}): AsyncGenerator<JobInfo> {
    for await (const job of this.#client.jobs(this.#nonEmpty(prefix), options)) {
      yield this.#unprefixed(job);
    }
  }

  async requeue(from: string, to: string, given: RequeueOptions = {}): Promise<number> {
    const options = { ...checkOptions("requeue", given, from) };
    if (options.key !== undefined) {
      options.key = this.#nonEmpty(options.key);
    }
    return this.#client.requeue(this.#nonEmpty(from), this.#nonEmpty(to), options);
  }

  async announce(key: string, value: Value, ttl?: Duration): Promise<Announcement> {
    return this.#client.announce(this.#scope.key(key) as string, value, ttl);
  }

  async announceAll(
    name: string,
    ttl: Duration,
    store: (ttl: GroupTtl) => Promise<void>,
  ): Promise<Announcement> {
    return this.#client.announceAll(this.#nonEmpty(name), ttl, () => store(`group:${name}`));
  }

  #prefixed(name: string): string {
    return this.#scope.prefix + checkName("a name or a prefix", name);
  }

  #unprefixed<Named extends Pick<Entry, "key" | "keyBytes">>(named: Named): Named {
    const keyBytes = this.#scope.shortKey(named.keyBytes);
    return { ...named, key: decodeUtf8(keyBytes), keyBytes };
  }

  /** Prefixes a name, but rejects an empty one, which as a queue would span the whole view. */
  #nonEmpty(name: string): string {
    if (name === "") {
      throw new TypeError("the name of a queue, a lock or a TTL group must not be empty");
    }
    return this.#prefixed(name);
  }

  #options<Given extends object>(method: Parameters<typeof checkOptions>[0], given: Given): Given {
    return this.#scope.options(checkOptions(method, given));
  }

  #takeOptions<Given extends TakeOptions>(method: "take" | "work", given: Given): Given {
    const options = checkOptions(method, given);
    const { failed } = options;
    return failed === undefined ? options : { ...options, failed: this.#nonEmpty(failed) };
  }

  /** Prefixes the keys of a watch or a mirror. Without any, it covers all keys of the view. */
  #watchOptions<Given extends Pick<WatchOptions, "prefix" | "key">>(options: Given): Given {
    const key = keysOf(options.key).map((each) => this.#scope.key(each));
    const prefix = [options.prefix ?? []].flat().map((each) => this.#prefixed(each));
    return {
      ...options,
      key,
      prefix: key.length + prefix.length > 0 ? prefix : this.#prefixed(""),
    };
  }

  #rangeOptions<Given extends calls.RangeOptions>(options: Given): Given {
    return { ...this.#withBounds(options), prefix: this.#prefixed(options.prefix ?? "") };
  }

  #withBounds<Given extends Pick<calls.RangeOptions, "start" | "end">>(options: Given): Given {
    const { start, end } = options;
    return {
      ...options,
      ...(start !== undefined && { start: this.#prefixed(start) }),
      ...(end !== undefined && { end: this.#prefixed(end) }),
    };
  }

  async *#entries(given: calls.ListOptions, signal: AbortSignal): AsyncGenerator<Entry> {
    const options = this.#rangeOptions(checkOptions("list", given));
    for await (const entry of this.#client.list({ ...options, signal })) {
      yield this.#scope.entry(entry);
    }
  }

  async *#events(events: AsyncGenerator<WatchEvent>): AsyncGenerator<WatchEvent> {
    for await (const whole of events) {
      const event = this.#scope.result(whole);
      if (event.type === "put") {
        const entry = this.#scope.entry(event.entry);
        yield { ...event, key: entry.key, entry };
      } else if ("key" in event) {
        const keyBytes = this.#scope.shortKey(changedKey(event));
        yield { ...event, key: decodeUtf8(keyBytes), ...(event.keyBytes && { keyBytes }) };
      } else {
        yield event;
      }
    }
  }
}
