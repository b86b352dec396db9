import { lendKeepOpen, stoppable, stoppableBatches } from "../base/cancellation.ts";
import { badRequest, type FlotillaError } from "../base/errors.ts";
import type {
  DeleteResult,
  IncrementResult,
  Operation,
  PutResult,
  ResultsOf,
  Transaction,
  TransactionResult,
  Ttl,
} from "../base/operations.ts";
import { wholeEntry } from "../base/prefix-scope.ts";
import type { Duration } from "../base/time.ts";
import { Entry, fixedKey, jsonOf, jsonType, type Key, type Value } from "../base/values.ts";
import * as backups from "../calls/admin/backups.ts";
import { ClusterAdmin } from "../calls/admin/cluster-admin.ts";
import { compact, type Compaction } from "../calls/admin/compaction.ts";
import { NamespaceAdmin } from "../calls/admin/namespaces.ts";
import {
  applyRecovery,
  planRecovery,
  type RecoveryOptions,
  type RecoveryPlan,
  type RecoveryResult,
} from "../calls/admin/recovery.ts";
import { takeBackup } from "../calls/admin/take-backup.ts";
import { TerraformStates } from "../calls/admin/terraform.ts";
import { runBatch } from "../calls/keys/batch.ts";
import { checkBounds, deletePrefix } from "../calls/keys/delete-prefix.ts";
import { countKeys, listEntries, type Sizes } from "../calls/keys/list.ts";
import { putValue, replaceValue } from "../calls/keys/put.ts";
import { runTransaction } from "../calls/keys/txn.ts";
import { watch, type WatchEvent } from "../calls/keys/watch.ts";
import { append, deleteKey, increment, touch } from "../calls/keys/write.ts";
import { download, type Download, type DownloadOptions } from "../calls/large/download.ts";
import { getEntry } from "../calls/large/load.ts";
import type { StreamedValue } from "../calls/large/source.ts";
import {
  checkDeletionOptions,
  checkName,
  checkOperations,
  checkOptions,
  checkQueue,
  checkRun,
  checkTransaction,
  checkWatchOptions,
} from "../calls/shared/checks.ts";
import {
  callOptionsOf,
  type CasResult,
  type CompactOptions,
  type DeleteOptions,
  type DeletePrefixOptions,
  type IncrementOptions,
  type KeyOptions,
  type ListOptions,
  type LoadOptions,
  type LockOptions,
  type MirrorOptions,
  type PutOptions,
  type RangeOptions,
  type ReadOptions,
  type TouchOptions,
  type TransactionOptions,
  type UpdateJsonOptions,
  type WatchOptions,
} from "../calls/shared/options.ts";
import { orNull } from "../calls/shared/read.ts";
import type { Caller, CallOptions } from "../connection/caller.ts";
import * as wire from "../connection/http/wire.ts";
import { announce, announceAll, type Announcement, type GroupTtl } from "../recipes/announce.ts";
import { elect, type ElectOptions } from "../recipes/locks/elect.ts";
import { acquire, holder, type Lock, type LockHolder } from "../recipes/locks/lock.ts";
import { Mirror } from "../recipes/mirror.ts";
import { enqueue } from "../recipes/queues/enqueue.ts";
import type { Job } from "../recipes/queues/job.ts";
import {
  countJobs,
  listJobs,
  requeue,
  type JobInfo,
  type QueueCounts,
  type RequeueOptions,
} from "../recipes/queues/queue-admin.ts";
import { take, type TakeOptions } from "../recipes/queues/take.ts";
import { work, type WorkOptions } from "../recipes/queues/worker.ts";
import type { OpenTransaction } from "../recipes/transactions/open-transaction.ts";
import { TransactionCall } from "../recipes/transactions/transaction-call.ts";
import {
  parseEntry,
  replacementOf,
  updateJson,
  type JsonChange,
} from "../recipes/transactions/update-json.ts";
import { untilSwapped } from "../recipes/transactions/update.ts";
import { PrefixView, type View } from "./view.ts";

/**
 * A client for a Flotilla cluster. It finds the other nodes and the leader of each key by itself,
 * repeats calls that fail, and makes sure that each change is applied once.
 *
 * All methods may be called at the same time. Close the client at the end, or use `await using`.
 */
export class FlotillaClient implements AsyncDisposable {
  /** Changes the shards and the replication factor, and follows jobs. */
  readonly cluster: ClusterAdmin;
  /** Creates, lists and deletes the namespaces that etcd clients use. */
  readonly namespaces: NamespaceAdmin;
  /** Lists the versions of Terraform states, and brings one back. */
  readonly terraform: TerraformStates;
  readonly #caller: Caller;

  constructor(caller: Caller) {
    this.#caller = caller;
    lendKeepOpen(this, caller);
    this.cluster = new ClusterAdmin(caller);
    this.namespaces = new NamespaceAdmin(caller);
    this.terraform = new TerraformStates(caller);
  }

  /**
   * Returns a view of the keys, locks, queues and TTL groups whose names begin with `prefix`. Its
   * methods take and return names without the prefix, which must end with a separator. It ends when
   * this client is closed.
   */
  within(prefix: string): View {
    return new PrefixView(this, this.#caller, prefix);
  }

  /** Returns an entry, or null if there is no such key. */
  async get(
    key: Key,
    options: ReadOptions & {
      /** Maximum time to wait for a key that does not exist yet, at most one minute. */
      readonly wait?: Duration;
    } = {},
  ): Promise<Entry | null> {
    return getEntry(this.#caller, fixedKey(key), checkOptions("get", options));
  }

  /**
   * Returns a value that is stored as JSON, or undefined if there is no such key. The type `T` is
   * only an assumption. Rejects with a SyntaxError if the value is not JSON.
   */
  async getJson<T = unknown>(
    key: Key,
    options: ReadOptions & { readonly wait?: Duration } = {},
  ): Promise<T | undefined> {
    const fixed = fixedKey(key);
    return parseEntry<T>(await getEntry(this.#caller, fixed, checkOptions("getJson", options)));
  }

  /**
   * Reads a value of any size as a stream, or returns null if there is no such key. For an entry,
   * reads exactly its value, or rejects with `value_gone`.
   */
  async download(what: Key | Entry, options: DownloadOptions = {}): Promise<Download | null> {
    const fixed = what instanceof Entry ? wholeEntry(what) : fixedKey(what);
    return download(this.#caller, fixed, checkOptions("download", options));
  }

  /** Stores a value, whether or not the key exists. A stream or a Blob is read as it is sent. */
  async put<T = Value>(
    key: Key,
    value: T | Value | StreamedValue,
    options: PutOptions = {},
  ): Promise<PutResult> {
    return this.#caller.keepOpenFor(
      putValue(this.#caller, key, value as Value, checkOptions("put", options)),
    );
  }

  /** Stores a value as JSON, also a string. A value that JSON cannot hold is a TypeError. */
  async putJson<T>(key: Key, value: T, given: PutOptions = {}): Promise<PutResult> {
    const options = checkOptions("putJson", given);
    const contentType = options.contentType ?? jsonType;
    return this.#caller.keepOpenFor(
      putValue(this.#caller, key, jsonOf(value), { ...options, contentType }),
    );
  }

  /**
   * Stores a value if the key still has the revision that an earlier read returned. A revision of
   * null means that the key must not exist. A delayed job stays delayed, unless `delay` is set.
   */
  async cas(
    key: Key,
    revision: string | null,
    value: Value | StreamedValue,
    given: PutOptions = {},
  ): Promise<CasResult> {
    const options = checkOptions("cas", given);
    const storing = replaceValue(this.#caller, key, revision, value, options);
    const stored = await orNull(this.#caller.keepOpenFor(storing));
    if (stored === null) {
      return { swapped: false };
    }
    const { created: _, ...result } = stored;
    return { swapped: true, ...result };
  }

  /**
   * Replaces a value with the value that `change` computes from the current entry. If another
   * program changes the key in the meantime, calls `change` again with the new entry, unless
   * the call has a `timeout` that is over. The key keeps its time to live, unless `ttl` is set.
   */
  async update(
    key: Key,
    change: (entry: Entry | null) => Value | Promise<Value>,
    given: PutOptions & LoadOptions = {},
  ): Promise<Omit<PutResult, "created">> {
    const options = checkOptions("update", given);
    const { largeBytesMax } = options;
    const fixed = fixedKey(key);
    return this.#caller.keepOpenFor(
      untilSwapped(this.#caller, fixed, options, {
        read: () => this.get(fixed, { ...callOptionsOf(options), largeBytesMax }),
        change,
        swap: (entry, value) =>
          this.cas(fixed, entry?.revision ?? null, ...replacementOf(entry, value, options)),
      }),
    );
  }

  /**
   * Replaces a JSON value with the value that `change` computes from it, and returns that value.
   * After a conflict, calls `change` again, so it should have no other effects. Fails like
   * `transaction`. The key keeps its time to live, unless `ttl` is set.
   */
  async updateJson<T>(
    key: Key,
    change: JsonChange<T>,
    options: UpdateJsonOptions = {},
  ): Promise<T> {
    return this.#caller.keepOpenFor(
      updateJson(this.#caller, fixedKey(key), change, checkOptions("updateJson", options)),
    );
  }

  /** Deletes a key. Succeeds even if there is no such key. */
  async delete(key: Key, given: DeleteOptions = {}): Promise<DeleteResult> {
    return this.#caller.keepOpenFor(deleteKey(this.#caller, key, checkOptions("delete", given)));
  }

  /**
   * Deletes all keys that begin with a text, or those from `start` to before `end`, and returns
   * their number. Keys that are created at the same time may remain.
   */
  async deletePrefix(prefix: string, given: DeletePrefixOptions = {}): Promise<number> {
    const options = checkDeletionOptions(given, prefix);
    checkName("the prefix", prefix);
    if (prefix === "") {
      throw badRequest("the prefix must not be empty, because that would delete all keys");
    }
    checkBounds(prefix, options);
    return this.#caller.keepOpenFor(deletePrefix(this.#caller, prefix, options));
  }

  /** Adds to a decimal number, and returns the sum with the time until the key expires. */
  increment(key: Key, options: IncrementOptions & { withExpiry: true }): Promise<IncrementResult>;
  /** Adds `by` (default 1) to a decimal number, and returns the sum. A missing key counts as 0. */
  increment(key: Key, options?: IncrementOptions<false>): Promise<bigint>;
  async increment(key: Key, given: IncrementOptions = {}): Promise<unknown> {
    return this.#caller.keepOpenFor(increment(this.#caller, key, checkOptions("increment", given)));
  }

  /** Adds text or bytes at the end of a value. */
  async append(
    key: Key,
    value: string | Uint8Array,
    given: KeyOptions & { readonly ttl?: Ttl } = {},
  ): Promise<{ readonly revision: string }> {
    return this.#caller.keepOpenFor(
      append(this.#caller, key, value, checkOptions("append", given)),
    );
  }

  /** Sets a new time to live, and returns the entry, or null if there is no such key. */
  touch(
    key: Key,
    ttl: Duration | "none",
    options: TouchOptions & { record: true },
  ): Promise<Entry | null>;
  /** Sets a new time to live. Returns false if there is no such key. */
  touch(key: Key, ttl: Duration | "none", options?: TouchOptions<false>): Promise<boolean>;
  async touch(key: Key, ttl: Duration | "none", options: TouchOptions = {}): Promise<unknown> {
    return this.#caller.keepOpenFor(touch(this.#caller, key, ttl, checkOptions("touch", options)));
  }

  /** Lists entries in the order of their keys. Reads them in pages, while the loop runs. */
  list(given: ListOptions = {}): AsyncGenerator<Entry> {
    return stoppableBatches(
      given?.signal ? [given.signal] : [],
      (signal) => listEntries(this.#caller, { ...checkOptions("list", given), signal }),
      (signal) => signal.throwIfAborted(),
    );
  }

  /** Returns the number of keys that `list` would yield, without reading them. */
  async count(options: RangeOptions = {}): Promise<number> {
    return (await countKeys(this.#caller, checkOptions("count", options))).count;
  }

  /**
   * Returns the number of keys, and the size of these keys and their values. With a `delimiter`,
   * also returns both for each folder. No value is transferred.
   */
  async sizes(options: RangeOptions = {}): Promise<Sizes> {
    return countKeys(this.#caller, checkOptions("sizes", options), true);
  }

  /**
   * Reports changes as they happen. Continues by itself when a node fails, without losing or
   * repeating a change. The first event is `synced`, unless `initial` or `after` is set.
   */
  watch(options: WatchOptions = {}): AsyncGenerator<WatchEvent> {
    return watch(this.#caller, checkWatchOptions("watch", options));
  }

  /** Returns a copy of some keys in memory. The client applies every change to the copy. */
  async mirror(options: MirrorOptions = {}): Promise<Mirror> {
    return Mirror.open(this.#caller, checkWatchOptions("mirror", options));
  }

  /**
   * Runs `body`, and commits its writes in one atomic step if nothing that it has read has changed.
   * Otherwise runs it again, so it should have no other effects. Resolves to its value.
   *
   *     await client.transaction(async (tx) => {
   *       tx.put("copy", (await tx.get("original"))?.value ?? "");
   *     });
   */
  async transaction<Result>(
    body: (tx: OpenTransaction) => Result | Promise<Result>,
    options: TransactionOptions = {},
  ): Promise<Result> {
    const call = new TransactionCall(this.#caller, body, checkOptions("transaction", options));
    return this.#caller.keepOpenFor(call.run());
  }

  /** Compares and writes several keys in one atomic step, with one request. */
  async txn<
    const Success extends readonly Operation[],
    const Failure extends readonly Operation[] = [],
  >(
    transaction: Transaction<Success, Failure>,
    given: KeyOptions & LoadOptions = {},
  ): Promise<TransactionResult<Success, Failure>> {
    const options = checkOptions("txn", given);
    checkTransaction(transaction);
    const json = wire.transactionJson(transaction);
    const result = await this.#caller.keepOpenFor(runTransaction(this.#caller, json, options));
    return result as unknown as TransactionResult<Success, Failure>;
  }

  /**
   * Runs independent operations with one request. They are not atomic and have no order. The result
   * of an operation that fails is its error.
   */
  async batch<const Operations extends readonly Operation[]>(
    operations: Operations,
    given: KeyOptions & LoadOptions = {},
  ): Promise<{ readonly [At in keyof Operations]: ResultsOf<Operations>[At] | FlotillaError }> {
    const options = checkOptions("batch", given);
    checkOperations("operations", operations);
    const results = await this.#caller.keepOpenFor(runBatch(this.#caller, operations, options));
    return results as Awaited<ReturnType<typeof this.batch<Operations>>>;
  }

  /**
   * Acquires a lock, and keeps it alive until it is released. Waits while another program holds it.
   *
   *     await using lock = await client.lock("nightly", { ttl: "10s" });
   */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkName("the name of a lock", name);
    return acquire(this.#caller, name, checkOptions("lock", options));
  }

  /**
   * Runs `lead` while this program is the leader, one program at a time. When it loses the
   * leadership, the signal of `leadership` is aborted; `lead` must then end. It runs again when
   * this program is elected again. Resolves when `lead` has ended by itself, or when `signal` is
   * aborted.
   */
  async elect(
    name: string,
    options: ElectOptions,
    lead: (leadership: Lock) => Promise<void>,
  ): Promise<void> {
    checkName("the name of an election", name);
    return elect(this.#caller, name, checkOptions("elect", options), lead);
  }

  /**
   * Adds a job to the end of a queue. A queue is all keys with a prefix that ends with a separator.
   * Returns the key of the new job. Calls with the same `idempotencyKey` add only one job.
   */
  async enqueue(
    prefix: string,
    value: Value | StreamedValue,
    given: PutOptions = {},
  ): Promise<string> {
    const options = checkOptions("enqueue", given);
    checkQueue(prefix);
    return this.#caller.keepOpenFor(enqueue(this.#caller, prefix, value, options));
  }

  /**
   * Takes the first job of a queue, or waits until there is a job. No other worker gets the job
   * while this program works on it. Call `finish` at the end: a job that is not finished goes to
   * another worker.
   *
   *     await using job = await client.take("{mail}jobs/", { ttl: "1m" });
   */
  async take(prefix: string, options: TakeOptions = {}): Promise<Job> {
    checkQueue(prefix);
    return take(this.#caller, prefix, checkOptions("take", options));
  }

  /**
   * Takes jobs, and calls `run` with each job. A job is finished when `run` resolves, unless `run`
   * has read `job.signal` and that is aborted. If `run` rejects, the job is retried according to
   * `attempts` and `backoff`. Without these, it goes to another worker, and this call rejects.
   * Resolves after `signal`, when all jobs have ended.
   */
  async work(
    prefix: string,
    options: WorkOptions,
    run: (job: Job) => Promise<void>,
  ): Promise<void> {
    checkQueue(prefix);
    checkRun(run);
    return work(this.#caller, prefix, checkOptions("work", options), run);
  }

  /** Counts the jobs of a queue that are waiting, delayed and taken. */
  async queue(prefix: string, options: CallOptions = {}): Promise<QueueCounts> {
    checkQueue(prefix);
    return countJobs(this.#caller, prefix, checkOptions("queue", options));
  }

  /** Lists the jobs or dead letters with a prefix: their states, attempts and last errors. */
  jobs(prefix: string, given: CallOptions = {}): AsyncGenerator<JobInfo> {
    return stoppable(given?.signal ? [given.signal] : [], (signal) =>
      listJobs(this.#caller, checkName("the prefix of a queue", prefix), {
        ...checkOptions("jobs", given),
        signal,
      }),
    );
  }

  /**
   * Moves dead letters or other jobs to a queue, with fresh attempts. Returns their number. If
   * `from` has no final separator, only `key` moves, or the jobs that `enqueue` has added there.
   */
  async requeue(from: string, to: string, options: RequeueOptions = {}): Promise<number> {
    checkName("the prefix of a queue", from);
    checkQueue(to);
    const checked = checkOptions("requeue", options, from);
    // A key that is undefined by mistake must not move all jobs.
    if ("key" in checked) {
      checkName("the key of the job", checked.key);
    }
    return this.#caller.keepOpenFor(requeue(this.#caller, from, to, checked));
  }

  /**
   * Stores a key that exists as long as this program runs: for lists of services, machines or
   * people that are present. Delete it with `end`, or use `await using`.
   */
  async announce(key: string, value: Value, ttl: Duration = "15s"): Promise<Announcement> {
    return this.#caller.keepOpenFor(announce(this.#caller, key, value, ttl));
  }

  /**
   * Announces several keys that disappear together. `store` must put the keys with the time to live
   * that it receives. The client calls `store` again if the keys have expired, for example while
   * this machine was asleep, or if a key that `store` has written with this client was deleted. The
   * name and the keys must have the same `{tag}`.
   */
  async announceAll(
    name: string,
    ttl: Duration,
    store: (ttl: GroupTtl) => Promise<void>,
  ): Promise<Announcement> {
    return this.#caller.keepOpenFor(announceAll(this.#caller, name, ttl, store));
  }

  /** Returns the program that holds a lock or leads an election, or null if there is none. */
  async holder(name: string, options: CallOptions = {}): Promise<LockHolder | null> {
    checkOptions("holder", options);
    return holder(this.#caller, name, options);
  }

  /** Returns the last backup and the last failure. Needs the permission `metrics`. */
  async backupStatus(options: CallOptions = {}): Promise<backups.BackupStatus> {
    checkOptions("backupStatus", options);
    return backups.backupStatus(this.#caller, options);
  }

  /** Lists the backups in the target of the schedule. Needs the permission `metrics`. */
  async storedBackups(options: CallOptions = {}): Promise<backups.StoredBackups> {
    checkOptions("storedBackups", options);
    return backups.storedBackups(this.#caller, options);
  }

  /**
   * Removes deleted data from the disks now, on one node after the other. Resolves to one result
   * for each node, also for those that have failed. Needs the permission `admin`.
   */
  async compact(options: CompactOptions = {}): Promise<Compaction[]> {
    checkOptions("compact", options);
    return compact(this.#caller, options);
  }

  /**
   * Reads the whole cluster as it is at one moment, and yields the bytes of its records as they
   * arrive. They are complete only if the loop ends without an error. Needs the permission `admin`.
   */
  backup(options: Pick<CallOptions, "signal"> = {}): AsyncIterable<Uint8Array> & AsyncDisposable {
    checkOptions("backup", options);
    return takeBackup(this.#caller, options.signal);
  }

  /**
   * Returns the shards without a majority, and what a recovery may lose. Changes nothing.
   * Needs the permission `admin`.
   */
  async planRecovery(options: CallOptions = {}): Promise<RecoveryPlan> {
    checkOptions("planRecovery", options);
    return planRecovery(this.#caller, options);
  }

  /**
   * Bans the lost nodes of a plan, and restarts its shards from their survivors. Acknowledged
   * writes can be lost. Repeat the call if its outcome is unknown. Needs the permission `admin`.
   */
  async applyRecovery(planId: string, options: RecoveryOptions = {}): Promise<RecoveryResult> {
    checkOptions("applyRecovery", options);
    return this.#caller.keepOpenFor(applyRecovery(this.#caller, planId, options));
  }

  /**
   * Lets each change that has begun end, within its timeout. Then ends all other calls and watches,
   * and closes the connections. Locks that are still held expire after their time to live.
   */
  async close(): Promise<void> {
    await this.#caller.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
