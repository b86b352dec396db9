import { Revision } from "../../../cluster/types.ts";
import { uint } from "../../codec/fields.ts";
import type { Fence, LockParty, Result, ResultOf } from "../../commands/commands.ts";
import {
  lockValueBytesMax,
  type LockAcquireCommand,
  type LockKeepAliveCommand,
  type LockReleaseCommand,
  type LockView,
} from "../../commands/lock-commands.ts";
import type { MovedLock } from "../../commands/moved-locks.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { checkpointed, type StoredTime } from "../deadlines/expiry-clock.ts";
import type { Deadlines } from "../deadlines/deadlines.ts";
import { LockQueue, type QueuePlace, type StoredParty } from "./lock-queue.ts";
import {
  type ClaimState,
  decodeHolder,
  type LockRowVersion,
  type OpenLock,
  openLock,
  type StoredLock,
  writeOpenLock,
} from "./lock-row.ts";
import type { ShardFeatures } from "../../state/shard-features.ts";
import { soleRow, stateTable } from "../../state/state-tables.ts";
import type { FoundRow, StateStore, TableOptions } from "../../state/state-store.ts";

/** Maximum number of clients in the queue of one lock. Must be equal on every replica. */
export const lockWaitersMax = 1000;

/**
 * Maximum total length of the owners and values in the queue of one lock. A lock and its queue are
 * one row, and any change writes the whole row again. Must be equal on every replica.
 */
export const lockQueueBytesMax = 256 * 1024;

/**
 * Time in which a request must claim a lock that has passed to it. Claiming takes milliseconds,
 * unless the request's node has failed. Must be equal on every replica.
 */
export const lockClaimMs = 5000;

/** A lock and its row, as the current command has read them. */
interface FoundLock {
  readonly name: Uint8Array;
  readonly row: FoundRow;
  readonly lock: OpenLock | null;
}

interface LockTableOptions extends TableOptions {
  readonly deadlines: Deadlines;
  readonly features: ShardFeatures;
  /** Called when a waiting owner gets the lock, or loses its place in the queue. */
  readonly onWakeup: (lock: Uint8Array, owner: string) => void;
  /** Called when the claim of a key ends, unless it ends because the key was deleted. */
  readonly onClaimLost: (key: Uint8Array) => void;
  /** Called before a claim with a state expires. Returns true if `onClaimLost` need not follow. */
  readonly onClaimExpired: (key: Uint8Array, claim: ClaimState) => boolean;
  /** Called when a holder finishes a job that it has postponed, before the claim ends. */
  readonly onPostponed: (key: Uint8Array, claim: ClaimState) => void;
}

/**
 * The locks of a shard. Each lock has a first-come, first-served queue. A token is the revision at
 * which the holder acquired the lock. Revisions of a shard only grow, so each holder has a higher
 * token than all holders before it.
 *
 * When a lock passes to a waiting request, the request must claim the lock. If it does not, its
 * node has failed. The lock then passes to the next client, and all requests of the failed node
 * leave the queue.
 *
 * A shard without the feature `lock_claims` behaves like the first release: an owner that
 * acquires a lock again keeps its token, and places in the queue do not belong to requests.
 */
export class LockTable {
  readonly ended: EndedLocks;
  readonly #options: LockTableOptions;
  /**
   * Locks that changed since the last `flush`, by name. Their rows are written once per turn,
   * however many commands changed them. Without the feature `lock_claims`, the map stays empty and
   * rows are written at once, because rows of version 1 lack some of the fields.
   */
  readonly #changed = new Map<string, FoundLock>();

  constructor(options: LockTableOptions) {
    this.#options = options;
    this.ended = new EndedLocks(options.store, () => this.flush());
  }

  acquire(command: LockAcquireCommand): ResultOf<"lock_acquire"> {
    const { owner, value, ttlMs, token } = command;
    if (value.length > lockValueBytesMax) {
      return { type: "value_too_large", bytesMax: lockValueBytesMax };
    }
    const found = this.#find(command.lock);
    const { lock } = found;
    if (lock !== null && lock.holder.owner !== owner) {
      return this.#queue(found, lock, command);
    }
    const isKept = lock !== null && (lock.holder.token === token || !this.#hasClaims);
    const holder = isKept
      ? this.#renewed(found.name, "lock_holder", { ...lock.holder, value, ttlMs, servedBy: "" })
      : this.#take(found.name, command);
    this.#put(found, { ...(lock ?? noQueue), holder });
    return { type: "lock_held", token: holder.token, ttlMs };
  }

  /**
   * Claims a key of a queue: acquires the lock with the name of the key. Returns the token, or null
   * if the lock is not free.
   */
  claim(key: Uint8Array, owner: string, ttlMs: number, claim?: ClaimState): Revision | null {
    const found = this.#find(key);
    if (found.lock !== null) {
      return null;
    }
    const holder = this.#take(key, { owner, value: noValue, ttlMs });
    this.#put(found, { ...noQueue, holder, isClaim: true, claim });
    return holder.token;
  }

  /** Gives a lock to its holder in another cluster, with the token that the holder knows. */
  adopt(lock: MovedLock, claim: ClaimState | undefined): void {
    const { name, owner, value, ttlMs, token, remainingMs, isClaim } = lock;
    const party = { owner, value, ttlMs, token, asked: token, servedBy: "" };
    const revision = this.#options.nextRevision();
    const holder = this.#started(name, "lock_holder", party, revision, remainingMs);
    this.#put(this.#find(name), { ...noQueue, holder, isClaim, claim });
  }

  /** Returns the state of the claim of a key, or undefined without one. */
  claimOf(key: Uint8Array): ClaimState | undefined {
    return this.#find(key).lock?.claim;
  }

  /** Like `claimOf`, but also for a claim that a recovery has ended. */
  lastClaimOf(key: Uint8Array): ClaimState | undefined {
    const { row, lock } = this.#find(key);
    if (lock !== null || this.#changed.has(latin1Of(key))) {
      return lock?.claim;
    }
    const body = this.#options.store.body(row);
    return body === null ? undefined : openLock(body).claim;
  }

  /**
   * Notes that the holder of a claim has written its key. A rewritten key stays rewritten.
   *
   * @param postpones the result of `postpones` for the write
   */
  wrote(
    key: Uint8Array,
    before: Revision | undefined,
    revision: Revision,
    postpones?: boolean,
  ): void {
    const found = this.#find(key);
    const claim = found.lock?.claim;
    if (found.lock && claim && claim.revision === (before ?? claim.revision)) {
      const mayPostpone = !this.#options.features.predates("job_starts");
      const isPostponed = mayPostpone && (postpones ?? claim.isPostponed);
      this.#put(found, { ...found.lock, claim: { ...claim, revision, isPostponed } });
    }
  }

  /**
   * Ends the claim of a key that was deleted, if the command that has deleted the key had the
   * claim's token as its fence. With `returns`, the key has stayed, and returns to its queue.
   */
  endClaim(key: Uint8Array, fence: Fence | null, returns = false): void {
    if (fence !== null && Buffer.compare(fence.lock, key) === 0) {
      const found = this.#find(key);
      if (found.lock?.isClaim === true) {
        if (returns && found.lock.claim?.isPostponed === true) {
          this.#options.onPostponed(key, found.lock.claim);
        }
        this.#nextHolder(found, { ...found.lock, isClaim: returns });
      }
    }
  }

  /**
   * Renews a lock. `token` may also be the revision at which an acquire request joined the queue.
   * If the lock has passed to this request, the command claims the lock. Otherwise, the command
   * renews the request's place in the queue.
   */
  keepAlive(command: LockKeepAliveCommand): ResultOf<"lock_keep_alive"> {
    const { owner, token, ttlMs } = command;
    const found = this.#find(command.lock);
    const { lock } = found;
    if (lock === null) {
      return lost(lock);
    }
    if (this.#isHolder(lock, owner, token)) {
      const party = { ...lock.holder, ttlMs, servedBy: "" };
      const holder = this.#renewed(found.name, "lock_holder", party);
      this.#put(found, { ...lock, holder });
      return { type: "lock_held", token: holder.token, ttlMs };
    }
    const place = this.#placeOf(lock, owner, token);
    if (place === null) {
      return lost(lock);
    }
    const waiter = place.party;
    if (waiter.servedBy === "") {
      const kept = this.#renewed(found.name, "lock_waiter", { ...waiter, ttlMs });
      this.#put(found, { ...lock, waiters: lock.waiters.with(place, kept) });
    }
    return { type: "lock_queued", position: place.index + 1, holder: viewOf(lock.holder) };
  }

  release(command: LockReleaseCommand): ResultOf<"lock_release"> {
    const { owner, token } = command;
    const found = this.#find(command.lock);
    const { lock } = found;
    if (lock === null) {
      return token === null ? { type: "lock_released" } : lost(lock);
    }
    if (token === null ? lock.holder.owner === owner : this.#isHolder(lock, owner, token)) {
      this.#nextHolder(found, lock);
    } else if (token === null || this.#placeOf(lock, owner, token) !== null) {
      this.#leaveQueue(found, lock, owner);
    } else {
      return lost(lock);
    }
    return { type: "lock_released" };
  }

  /** Ends a lock or a place in the queue, unless its time to live was restarted in the meantime. */
  expire(
    kind: "lock_holder" | "lock_waiter",
    name: Uint8Array,
    owner: string,
    revision: Revision,
  ): void {
    const found = this.#find(name);
    const party = partyOf(found.lock, kind, owner);
    if (found.lock === null && found.row.record !== null) {
      // A recovery may have ended the lock and left its row.
      this.#put(found, null);
    }
    if (found.lock === null || party?.deadlineRevision !== revision) {
      this.#options.deadlines.removeStale({ kind, key: name, owner }, revision);
    } else if (kind === "lock_holder") {
      const { claim } = found.lock;
      const hasReturned = claim !== undefined && this.#options.onClaimExpired(name, claim);
      const lock = this.#withoutFailedNode(name, found.lock);
      this.#nextHolder(
        found,
        hasReturned && lock.waiters.length === 0 ? { ...lock, isClaim: false } : lock,
      );
    } else {
      this.#leaveQueue(found, found.lock, owner);
    }
  }

  /** Records the remaining time of a holder or a waiting client; see `checkpointed`. */
  checkpoint(options: {
    readonly kind: "lock_holder" | "lock_waiter";
    readonly name: Uint8Array;
    readonly owner: string;
    readonly revision: Revision;
    readonly time: StoredTime;
  }): void {
    const { kind, name, owner, revision } = options;
    const found = this.#find(name);
    const { lock } = found;
    const party = partyOf(lock, kind, owner);
    const time = party?.deadlineRevision === revision ? checkpointed(party, options.time) : null;
    if (lock === null || party === null || time === null) {
      return;
    }
    const changed = { ...party, ...time };
    const next =
      kind === "lock_holder"
        ? { ...lock, holder: changed }
        : { ...lock, waiters: lock.waiters.with(lock.waiters.find(owner), changed) };
    this.#put(found, next);
    this.#options.deadlines.checkpoint({ kind, key: name, owner }, party.ttlMs, time, revision);
  }

  /** Returns the result of a command that its fence refuses, or null if the fence holds. */
  refusal(fence: Fence | null): Result<"lock_lost"> | null {
    if (fence === null) {
      return null;
    }
    const holder = this.holder(fence.lock);
    return holder?.token === fence.token
      ? null
      : { type: "lock_lost", holder: holder === null ? null : viewOf(holder) };
  }

  /** Returns the holder, or null if the lock is free. Does not decode its queue. */
  holder(name: Uint8Array): LockParty | null {
    const { store } = this.#options;
    const changed = this.#changed.get(latin1Of(name));
    if (changed !== undefined) {
      return changed.lock?.holder ?? null;
    }
    const body = store.get(stateTable.locks, name);
    const holder = body === null ? null : decodeHolder(body);
    return holder === null || this.ended.has(holder) ? null : holder;
  }

  view(name: Uint8Array): LockView {
    const { lock } = this.#find(name);
    return lockView(lock && { ...lock, waiters: lock.waiters.all() });
  }

  /** Writes the rows of the locks that have changed. */
  flush(): void {
    for (const { row, lock } of this.#changed.values()) {
      this.#write(row, lock, 2);
    }
    this.#changed.clear();
  }

  /** Drops the unwritten changes, because a snapshot has replaced the state. */
  reload(): void {
    this.#changed.clear();
    this.ended.reload();
  }

  get #hasClaims(): boolean {
    return !this.#options.features.predates("lock_claims");
  }

  #find(name: Uint8Array): FoundLock {
    const changed = this.#changed.get(latin1Of(name));
    if (changed !== undefined) {
      return changed;
    }
    const { store } = this.#options;
    const row = store.find(stateTable.locks, name);
    const body = store.body(row);
    const lock = body === null ? null : openLock(body);
    return { name, row, lock: lock === null || this.ended.has(lock.holder) ? null : lock };
  }

  /** Stores a changed lock. If `lock` is null, the lock is free and its row is deleted. */
  #put(found: FoundLock, lock: OpenLock | null): void {
    if (this.#hasClaims) {
      this.#changed.set(latin1Of(found.name), { ...found, lock });
    } else {
      this.#write(found.row, lock, 1);
    }
  }

  #write(row: FoundRow, lock: OpenLock | null, version: LockRowVersion): void {
    const { store } = this.#options;
    if (lock === null) {
      store.delete(row);
    } else {
      store.put(row, writeOpenLock, { lock, version });
    }
  }

  /** Adds the owner to the queue of a lock that another owner holds. */
  #queue(found: FoundLock, lock: OpenLock, command: LockAcquireCommand): ResultOf<"lock_acquire"> {
    const { owner, value, ttlMs, wait, served } = command;
    const place = lock.waiters.find(owner);
    const mayQueue = wait || (place !== null && !this.#hasClaims);
    const isFull =
      (place === null && lock.waiters.length >= lockWaitersMax) ||
      (this.#hasClaims && exceedsBytes(lock, command));
    if (!mayQueue || isFull) {
      return { type: "lock_busy", holder: viewOf(lock.holder), waiters: lock.waiters.length };
    }
    const revision = this.#options.nextRevision();
    const party = {
      owner,
      value,
      ttlMs,
      token: noToken,
      asked: revision,
      servedBy: served?.by ?? "",
    };
    const forMs = served?.forMs ?? ttlMs;
    const waiter = this.#started(found.name, "lock_waiter", party, revision, forMs);
    const waiters = lock.waiters.with(place, waiter);
    this.#put(found, { ...lock, waiters });
    if (place !== null) {
      // The new request has replaced an earlier request of the same owner. Notify the earlier
      // request, so that it ends.
      this.#options.onWakeup(found.name, owner);
    }
    const position = place === null ? waiters.length : place.index + 1;
    return { type: "lock_queued", position, holder: viewOf(lock.holder) };
  }

  /** Makes the owner the holder, with a new token. */
  #take(
    name: Uint8Array,
    { owner, value, ttlMs }: Pick<LockAcquireCommand, "owner" | "value" | "ttlMs">,
  ): StoredParty {
    const token = this.#options.nextRevision();
    const party = { owner, value, ttlMs, token, asked: token, servedBy: "" };
    return this.#started(name, "lock_holder", party, token);
  }

  /** Restarts the time to live of a holder or a waiting client. */
  #renewed(name: Uint8Array, kind: PartyKind, party: StoredParty): StoredParty {
    return this.#started(name, kind, party, this.#options.nextRevision());
  }

  #started(
    name: Uint8Array,
    kind: PartyKind,
    party: Omit<StoredParty, "deadlineRevision" | keyof StoredTime>,
    deadlineRevision: Revision,
    remainingMs = party.ttlMs,
  ): StoredParty {
    const of = { kind, key: name, owner: party.owner };
    const time = this.#options.deadlines.start(of, deadlineRevision, remainingMs);
    return { ...party, deadlineRevision, ...time };
  }

  /** Passes the lock to the next client in the queue, or frees it. */
  #nextHolder(found: FoundLock, lock: OpenLock): void {
    const { deadlines, nextRevision, onWakeup } = this.#options;
    const { name } = found;
    deadlines.remove({ kind: "lock_holder", key: name, owner: lock.holder.owner });
    const token = nextRevision();
    const place = lock.waiters.first();
    if (place === null) {
      this.#put(found, null);
      if (lock.isClaim) {
        this.#options.onClaimLost(name);
      }
      return;
    }
    const next = place.party;
    const waiters = lock.waiters.without(place);
    deadlines.remove({ kind: "lock_waiter", key: name, owner: next.owner });
    const { ttlMs, servedBy } = next;
    const forMs = servedBy === "" ? ttlMs : Math.min(ttlMs, lockClaimMs);
    const holder = this.#started(name, "lock_holder", { ...next, token }, token, forMs);
    this.#put(found, { ...lock, holder, waiters, claim: undefined });
    onWakeup(name, next.owner);
  }

  /**
   * If a waiting request has not claimed the lock in time, removes all requests of its node from
   * the queue.
   */
  #withoutFailedNode(name: Uint8Array, lock: OpenLock): OpenLock {
    const { servedBy } = lock.holder;
    if (servedBy === "") {
      return lock;
    }
    const isSilent = (waiter: StoredParty): boolean => waiter.servedBy === servedBy;
    const waiters = lock.waiters.all();
    waiters.filter(isSilent).forEach(({ owner }) => this.#lostPlace(name, owner));
    return { ...lock, waiters: LockQueue.of(waiters.filter((waiter) => !isSilent(waiter))) };
  }

  #leaveQueue(found: FoundLock, lock: OpenLock, owner: string): void {
    const place = lock.waiters.find(owner);
    if (place !== null) {
      this.#options.nextRevision();
      this.#lostPlace(found.name, owner);
      this.#put(found, { ...lock, waiters: lock.waiters.without(place) });
    }
  }

  #lostPlace(name: Uint8Array, owner: string): void {
    this.#options.deadlines.remove({ kind: "lock_waiter", key: name, owner });
    this.#options.onWakeup(name, owner);
  }

  #isHolder({ holder }: OpenLock, owner: string, token: Revision): boolean {
    const isAsked = this.#hasClaims && holder.asked === token;
    return holder.owner === owner && (holder.token === token || isAsked);
  }

  /** Returns the place of the owner's request that joined the queue at revision `asked`. */
  #placeOf({ waiters }: OpenLock, owner: string, asked: Revision): QueuePlace | null {
    const place = this.#hasClaims ? waiters.find(owner) : null;
    return place?.party.asked === asked ? place : null;
  }
}

/** Returns whether the queue would be above `lockQueueBytesMax` with the new request. */
function exceedsBytes({ waiters }: OpenLock, { owner, value }: LockAcquireCommand): boolean {
  const roomBytes = lockQueueBytesMax - owner.length - value.length;
  return waiters.byteLength > roomBytes && waiters.contentLength(owner) > roomBytes;
}

type PartyKind = "lock_holder" | "lock_waiter";

const noToken = Revision(0);
const noValue = new Uint8Array(0);
const noQueue = { waiters: LockQueue.empty, isClaim: false } as const;

function lost(lock: OpenLock | null): Result<"lock_lost"> {
  return { type: "lock_lost", holder: lock === null ? null : viewOf(lock.holder) };
}

function partyOf(lock: OpenLock | null, kind: PartyKind, owner: string): StoredParty | null {
  if (lock === null) {
    return null;
  }
  if (kind === "lock_holder") {
    return lock.holder.owner === owner ? lock.holder : null;
  }
  return lock.waiters.find(owner)?.party ?? null;
}

function viewOf({ owner, value, ttlMs, token }: LockParty): LockParty {
  return { owner, value, ttlMs, token };
}

/** Returns the part of a lock's state that clients may see. */
export function lockView(lock: StoredLock | null): LockView {
  return lock === null
    ? { holder: null, waiters: [] }
    : { holder: viewOf(lock.holder), waiters: lock.waiters.map(viewOf) };
}

/**
 * The locks and claims that a recovery has ended. A command cannot read a range of rows, so the
 * shard stores one revision instead: a lock that was last renewed before it counts as free, and its
 * queue as empty. Its row is deleted when its time to live has passed.
 */
class EndedLocks {
  readonly #store: StateStore;
  readonly #flush: () => void;
  #before = 0;

  /** `flush` writes the locks that have changed in memory to their rows. */
  constructor(store: StateStore, flush: () => void) {
    this.#store = store;
    this.#flush = flush;
    this.reload();
  }

  /** Returns whether the lock of this holder has ended. */
  has({ deadlineRevision }: StoredParty): boolean {
    return deadlineRevision < this.#before;
  }

  /** Ends all present locks. `revision` must be new. */
  endAll(revision: Revision): void {
    this.#flush();
    this.#before = revision;
    this.#store.write(stateTable.locksEnded, soleRow, uint.write, revision);
  }

  /** Reads the revision from the current state. */
  reload(): void {
    this.#before = this.#store.read(stateTable.locksEnded, soleRow, uint.read) ?? 0;
  }
}
