import type { Revision } from "../../cluster/types.ts";
import type { ChangeEvent, ResultOf } from "../commands/commands.ts";
import type { FailCommand, TakeCommand } from "../commands/lock-commands.ts";
import { afterFailure, isDelayed, type QueueJobState, newJob } from "../commands/job-state.ts";
import { endOfPrefix, keyAfter, latin1Of } from "../disk/key-ranges.ts";
import { PrefixTree } from "../disk/prefix-tree.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import type { ShardFeatures } from "../state/shard-features.ts";
import { isRewritten } from "./claims.ts";
import { decodeStoredRecord, type FoundKey, type KeyTable } from "./key-table.ts";
import type { ClaimTerms } from "./lock-row.ts";
import { QueueStart } from "./queue-start.ts";
import type { LockTable } from "./lock-table.ts";

/** The parts of a shard's state machine that queues use. */
export interface QueuesOptions {
  readonly store: StateStore;
  readonly keys: KeyTable;
  readonly locks: LockTable;
  readonly features: ShardFeatures;
  /** Returns whether the shard answers for a key. */
  readonly owns: (key: Uint8Array) => boolean;
  /** Returns a new revision for a change by the current command. */
  readonly nextRevision: () => Revision;
}

/** A key that can be taken, and its revision when the search found it. */
export interface FreeKey {
  readonly key: Uint8Array;
  readonly revision: Revision;
}

/** Maximum number of queues for which a replica remembers where to begin a search. */
const startsMax = 1000;

/**
 * Number of locked keys that the first step of a search for free keys expects. Each further step
 * reads twice as many rows as the step before, up to `rowsMax`.
 */
const lockedMin = 16;
const rowsMax = 1000;

/**
 * Queues of keys. A queue is a prefix, and its keys are taken in byte order. The claim of a key is
 * the lock with the same name; see `TakeCommand`.
 *
 * LevelDB removes deleted keys from its files only after some time, and until then a scan must skip
 * them. It would also have to skip delayed keys. So each replica remembers the start of the queues
 * that it searches, which is not part of the state.
 */
export class Queues {
  readonly #options: QueuesOptions;
  #starts = new PrefixTree<QueueStart>();
  /** The prefixes in `#starts`. The queue that was searched last comes last. */
  readonly #names = new Set<string>();

  constructor(options: QueuesOptions) {
    this.#options = options;
  }

  take({ key, owner, ttlMs, policy }: TakeCommand): ResultOf<"take"> {
    const { keys, locks, features } = this.#options;
    const { record } = keys.find(key);
    if (record === null || isDelayed(record)) {
      return { type: "take_missed" };
    }
    const terms = { revision: record.modRevision, policy: policy ?? null };
    const token = locks.claim(key, owner, ttlMs, features.has("job_states") ? terms : undefined);
    return token === null ? { type: "take_missed" } : { type: "taken", token, ttlMs, record };
  }

  fail({ key, token, error }: FailCommand): ResultOf<"fail"> {
    const { keys, locks, store } = this.#options;
    const fence = { lock: key, token };
    const refusal = locks.refusal(fence);
    if (refusal !== null) {
      return refusal;
    }
    const found = keys.find(key);
    const { record } = found;
    if (record === null) {
      locks.endClaim(key, fence);
      return { type: "not_found" };
    }
    const failed = this.#failed(found, error, locks.termsOf(key));
    const job = failed ?? record.job ?? newJob;
    if (failed !== null) {
      this.#rewrite(found, failed);
      locks.wrote(key, record.modRevision, store.revision);
    }
    if (job.deadLetter === null) {
      locks.endClaim(key, fence, failed === null);
    }
    return { type: "failed", job, createRevision: record.createRevision };
  }

  /** Counts the attempt of a claim that expires, if the claim has a policy. */
  expired(key: Uint8Array, terms: ClaimTerms): void {
    const found = terms.policy && this.#options.keys.find(key);
    const failed = found && this.#failed(found, "the claim expired", terms);
    if (found && failed) {
      this.#rewrite(found, failed);
    }
  }

  /** Gives a key a new revision, because its claim has ended and it can be taken again. */
  returned(key: Uint8Array): void {
    const found = this.#options.keys.find(key);
    // The end of its delay will report a delayed key.
    if (!isDelayed(found.record)) {
      this.#rewrite(found, found.record?.job);
    }
  }

  /** Ends the delay that began at a revision. The key gets a new revision, for watches. */
  due(key: Uint8Array, revision: Revision): void {
    const { keys, locks, store } = this.#options;
    if (keys.hasDelay(key, revision)) {
      const found = keys.find(key);
      const job = found.record?.job;
      this.#rewrite(found, job?.attempts ? { ...job, delayMs: 0 } : undefined);
      // The holder of a claim may have set the delay. Its end is no write by somebody else.
      locks.wrote(key, found.record?.modRevision, store.revision);
    }
  }

  /** Returns the state of a job after a failure, or null if the failure does not count. */
  #failed(
    { record }: FoundKey,
    error: string,
    terms: ClaimTerms | undefined,
  ): QueueJobState | null {
    const job = record?.job ?? newJob;
    if (record === null || job.deadLetter !== null || isRewritten(terms, record)) {
      return null;
    }
    const failed = afterFailure(job, error, terms?.policy ?? null);
    // The holder may have given the key a delay of its own.
    return failed.deadLetter
      ? failed
      : { ...failed, delayMs: Math.max(failed.delayMs, job.delayMs) };
  }

  #rewrite(found: FoundKey, job: QueueJobState | undefined): void {
    const { keys, nextRevision } = this.#options;
    if (found.record !== null) {
      const { value, contentType, large } = found.record;
      keys.put(found, { value, contentType, large, job, ttlMs: "keep", revision: nextRevision() });
    }
  }

  /**
   * Returns the first keys with a prefix that are neither locked nor delayed and that `isWanted`
   * accepts, in byte order. Takes into account all changes that were applied before the call.
   *
   * @param onLocked called for a key with a lock that is no claim, whose end no watch will report
   */
  async freeKeys(
    prefix: Uint8Array,
    limit: number,
    isWanted: (key: FreeKey) => boolean,
    onLocked: () => void = () => {},
  ): Promise<readonly FreeKey[]> {
    const { keys, locks, owns } = this.#options;
    const free: FreeKey[] = [];
    /** Returns false if the key has been deleted or delayed. */
    const offer = (key: Uint8Array): boolean => {
      if (locks.holder(key) !== null) {
        if (locks.termsOf(key) === undefined) {
          onLocked();
        }
        return true;
      }
      const { record } = keys.find(key, false);
      const found = record && !isDelayed(record) ? { key, revision: record.modRevision } : null;
      if (found !== null && owns(key) && isWanted(found)) {
        free.push(found);
      }
      return found !== null;
    };
    const start = this.#startOf(prefix);
    for (let at = 0; at < start.keys.length && free.length < limit; at++) {
      if (!offer(Buffer.from(start.keys[at] ?? "", "latin1"))) {
        start.remove(at--);
      }
    }
    if (free.length < limit) {
      await this.#search(start, endOfPrefix(prefix), limit + lockedMin, (found) =>
        found.some((key) => offer(key) && free.length === limit),
      );
    }
    return free;
  }

  /** Passes the keys without a delay from the frontier on to `isDone`, until it returns true. */
  async #search(
    start: QueueStart,
    end: Uint8Array | null,
    firstCount: number,
    isDone: (keys: readonly Uint8Array[]) => boolean,
  ): Promise<void> {
    const search = { position: start.frontier, written: [] };
    const from = Buffer.from(start.frontier, "latin1");
    const scan = this.#options.store.scan(stateTable.keys, from, end);
    start.searches.add(search);
    try {
      for (let count = firstCount; ; count = Math.min(rowsMax, 2 * count)) {
        const rows = await scan.next(count);
        const last = rows.at(-1)?.key;
        const keys = rows.flatMap(({ key, body }) =>
          isDelayed(decodeStoredRecord(body)) ? [] : [key],
        );
        const next = last === undefined ? end : keyAfter(last);
        if (next !== null) {
          start.passed(
            search,
            keys.map((key) => latin1Of(key)),
            latin1Of(next),
          );
        }
        if (last === undefined || isDone(keys)) {
          return;
        }
      }
    } finally {
      start.searches.delete(search);
      await scan.close();
    }
  }

  /** Updates the remembered starts of the queues. Must be called for every change of keys. */
  changed(events: readonly ChangeEvent[]): void {
    if (this.#names.size === 0) {
      return;
    }
    for (const { kind, key, record } of events) {
      if (kind === "put" && !isDelayed(record)) {
        const name = latin1Of(key);
        this.#starts.forPrefixesOf(name, (start) => start.written(name));
      }
    }
  }

  /** Forgets where the queues begin, because keys have appeared without events. */
  reload(): void {
    this.#starts = new PrefixTree();
    this.#names.clear();
  }

  #startOf(prefix: Uint8Array): QueueStart {
    const name = latin1Of(prefix);
    const start = this.#starts.get(name) ?? new QueueStart(name);
    this.#starts.set(name, start);
    this.#names.delete(name);
    this.#names.add(name);
    const [oldest] = this.#names;
    if (this.#names.size > startsMax && oldest !== undefined) {
      this.#names.delete(oldest);
      this.#starts.delete(oldest);
    }
    return start;
  }
}
