import type { Revision } from "../../../cluster/types.ts";
import type { ChangeEvent, ResultOf } from "../../commands/commands.ts";
import type { FailCommand, TakeCommand } from "../../commands/lock-commands.ts";
import {
  isDelayed,
  type QueueJobState,
  newJob,
  unlessNew,
  withStart,
} from "../../commands/job-state.ts";
import { endOfPrefix, keyAfter, latin1Of } from "../../disk/key-ranges.ts";
import { PrefixTree } from "../../disk/prefix-tree.ts";
import type { TableOptions } from "../../state/state-store.ts";
import { stateTable } from "../../state/state-tables.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";
import { isRewritten } from "../locks/claims.ts";
import { afterExpiry, afterReport, expiryError } from "./failures.ts";
import { decodeStoredRecord } from "../keys/key-record.ts";
import type { FoundKey, KeyTable } from "../keys/key-table.ts";
import type { ClaimState } from "../locks/lock-row.ts";
import { QueueStart } from "./queue-start.ts";
import type { LockTable } from "../locks/lock-table.ts";

interface QueuesOptions extends TableOptions {
  readonly keys: KeyTable;
  readonly locks: LockTable;
  readonly features: ShardFeatures;
  /** Returns whether the shard answers for a key. */
  readonly owns: (key: Uint8Array) => boolean;
  /** Returns monotonic milliseconds. Only searches use it. */
  readonly clock: () => number;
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
 * While a suspect has run for less than this, searches offer no other one. Its lane is probably
 * busy, and an offer that fails costs a command.
 */
const nextSuspectMs = 2000;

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

  take({ key, owner, ttlMs, policy, lane }: TakeCommand): ResultOf<"take"> {
    const { keys, locks, features } = this.#options;
    const { record } = keys.find(key);
    if (record === null || isDelayed(record)) {
      return { type: "take_missed" };
    }
    const { job } = record;
    if (job?.isSuspect && lane === undefined && locks.holder(key) === null) {
      const isLast = job.attempts + 1 >= (policy?.limit?.attempts ?? Infinity);
      return { type: "take_apart", isLast };
    }
    const claim = { revision: record.modRevision, policy: policy ?? null, lane };
    const stored = features.predates("job_states") ? undefined : claim;
    const token = locks.claim(key, owner, ttlMs, stored);
    return token === null
      ? { type: "take_missed" }
      : { type: "taken", token, ttlMs, record: keys.timed(record) };
  }

  fail({ key, token, error, plan }: FailCommand): ResultOf<"fail"> {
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
    const claim = locks.claimOf(key);
    const policy = claim?.policy ?? null;
    const before = stateToCount(found, claim);
    if (before !== null && plan?.isFinal === true && !policy?.limit) {
      return { type: "no_dead_letter" };
    }
    const failed = before && afterReport(before, error, policy, plan);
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

  /** Updates a job whose claim has expired. Returns true if watches have seen its return. */
  expired(key: Uint8Array, claim: ClaimState): boolean {
    const { keys, features } = this.#options;
    const found = keys.find(key);
    const before = stateToCount(found, claim);
    if (before === null) {
      return false;
    }
    if (features.predates("suspects")) {
      if (claim.policy !== null) {
        this.#rewrite(found, afterReport(before, expiryError, claim.policy));
      }
      return false;
    }
    const after = afterExpiry(before, claim, keys.storedRestOf(key, found.record, "key"));
    this.#rewrite(found, after, after.attempts === before.attempts);
    return true;
  }

  /** Gives a job all its attempts again, because its holder has postponed it, and has succeeded. */
  postponed(key: Uint8Array, claim: ClaimState): void {
    const found = this.#options.keys.find(key);
    const job = stateToCount(found, claim);
    if (job !== null && (job.attempts > 0 || job.isSuspect)) {
      this.#rewrite(found, unlessNew(withStart(newJob, job)), true);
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
    const found = keys.find(key);
    if (keys.hasDelay(found, revision)) {
      const job = found.record?.job;
      this.#rewrite(found, unlessNew(job && withStart(job)));
      // The holder of a claim may have set the delay. Its end is no write by somebody else.
      locks.wrote(key, found.record?.modRevision, store.revision);
    }
  }

  #rewrite(found: FoundKey, job: QueueJobState | undefined, keepsDelay = false): void {
    const { keys, nextRevision } = this.#options;
    if (found.record !== null) {
      const { value, contentType, large } = found.record;
      const revision = nextRevision();
      keys.put(found, { value, contentType, large, job, keepsDelay, ttlMs: "keep", revision });
    }
  }

  /**
   * Returns the first keys with a prefix that are neither locked nor delayed and that `isWanted`
   * accepts, in byte order. Takes into account all changes that were applied before the call. At
   * most one of them is a suspect: the one that has waited longest, so that none can starve others.
   * If no other key is free, `isWanted` cannot reject it: its last taker may have found no lane.
   *
   * @param onLocked called for a key that can become free without a write that watches report
   */
  async freeKeys(
    prefix: Uint8Array,
    limit: number,
    isWanted: (key: FreeKey) => boolean,
    onLocked: () => void = () => {},
  ): Promise<readonly FreeKey[]> {
    const { keys, locks, owns, clock } = this.#options;
    const start = this.#startOf(prefix);
    const free: FreeKey[] = [];
    const suspects: FreeKey[] = [];
    /** Returns false if the key has been deleted or delayed. */
    const offer = (key: Uint8Array): boolean => {
      const holder = locks.holder(key);
      if (holder !== null) {
        const claim = locks.claimOf(key);
        if (claim === undefined) {
          onLocked();
        } else if (claim.lane !== undefined && holder.token > start.lastSuspect.token) {
          start.lastSuspect = { key, token: holder.token, seenMs: clock() };
        }
        return true;
      }
      const { record } = keys.find(key, false);
      const found = record && !isDelayed(record) ? { key, revision: record.modRevision } : null;
      if (found !== null && owns(key)) {
        if (record?.job?.isSuspect) {
          suspects.push(found);
        } else if (isWanted(found)) {
          free.push(found);
        }
      }
      return found !== null;
    };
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
    if (suspects.length === 0) {
      return free;
    }
    onLocked();
    const next = suspects.reduce((a, b) => (b.revision < a.revision ? b : a));
    const { key, token, seenMs } = start.lastSuspect;
    const isEarly = clock() - seenMs < nextSuspectMs && locks.holder(key)?.token === token;
    return isEarly || (free.length > 0 && !isWanted(next))
      ? free
      : [...free, next].sort((a, b) => Buffer.compare(a.key, b.key)).slice(0, limit);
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

/** Returns the state of a claimed job, or null if the end of this claim does not count for it. */
function stateToCount({ record }: FoundKey, claim: ClaimState | undefined): QueueJobState | null {
  const job = record?.job ?? newJob;
  return record === null || job.deadLetter !== null || isRewritten(claim, record) ? null : job;
}
