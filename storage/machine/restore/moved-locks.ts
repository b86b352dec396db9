import { Revision } from "../../../cluster/types.ts";
import { text, versioned } from "../../codec/fields.ts";
import type { MovedLock, RestoreLocksCommand } from "../../commands/moved-locks.ts";
import { remainingAt } from "../deadlines/expiry-clock.ts";
import type { TableOptions } from "../../state/state-store.ts";
import { stateTable } from "../../state/state-tables.ts";
import { isRewritten } from "../locks/claims.ts";
import type { KeyTable } from "../keys/key-table.ts";
import type { StoredLock } from "../locks/lock-row.ts";
import type { LockTable } from "../locks/lock-table.ts";

/** The parts of a shard's state machine that moved locks need. */
export interface MovedLocksOptions extends TableOptions {
  readonly keys: KeyTable;
  readonly locks: LockTable;
}

const stampField = versioned("the stamp of moved locks", 1, text);
const stampRow = Uint8Array.of(2);
/** The revision in the claim of a rewritten job. No key has it. */
const rewritten = Revision(0);

/** Returns a lock as it moves. `clockMs` is the stored time of the shard's expiry clock. */
export function asMoved(
  name: Uint8Array,
  { holder, isClaim, claim }: StoredLock,
  keys: KeyTable,
  clockMs: number,
): MovedLock {
  const { owner, value, token, ttlMs } = holder;
  const lock = { name, owner, value, token, ttlMs, remainingMs: remainingAt(holder, clockMs) };
  if (claim === undefined) {
    return { ...lock, isClaim, terms: null };
  }
  const movedClaim = {
    policy: claim.policy,
    lane: claim.lane ?? null,
    isPostponed: claim.isPostponed === true,
    isRewritten: isRewritten(claim, keys.find(name, false).record),
  };
  return { ...lock, isClaim, terms: movedClaim };
}

/** The locks that a standby has got from its source. They all belong to one segment. */
export class MovedLocks {
  readonly #options: MovedLocksOptions;
  /** The stamp of that segment. Null if the shard has no such locks, or has opened with them. */
  #stamp: string | null = null;

  constructor(options: MovedLocksOptions) {
    this.#options = options;
  }

  /** Reads the stamp from the current state. */
  reload(): void {
    this.#stamp = this.#options.store.read(stateTable.restoreStage, stampRow, stampField.read);
  }

  load({ stamp, locks }: RestoreLocksCommand): void {
    if (stamp !== this.#stamp) {
      this.end();
      this.#setStamp(locks.length > 0 ? stamp : null);
    }
    locks.forEach((lock) => this.#adopt(lock));
  }

  /** Must be called when a key is loaded, because its claim may have arrived first. */
  loaded(key: Uint8Array, revision: Revision): void {
    const { locks } = this.#options;
    const claim = this.#stamp === null ? undefined : locks.claimOf(key);
    if (claim !== undefined && claim.revision !== rewritten) {
      locks.wrote(key, claim.revision, revision);
    }
  }

  /** Makes the locks ordinary ones, because the shard opens. */
  keep(): void {
    this.#setStamp(null);
  }

  /** Ends the locks, if the shard has any. */
  end(): void {
    if (this.#stamp !== null) {
      this.#options.locks.ended.endAll(this.#options.nextRevision());
      this.#setStamp(null);
    }
  }

  #adopt(lock: MovedLock): void {
    const { keys, locks, nextRevision } = this.#options;
    if (lock.terms === null) {
      return locks.adopt(lock, undefined);
    }
    const { policy, lane, isPostponed } = lock.terms;
    const revision = lock.terms.isRewritten
      ? rewritten
      : (keys.find(lock.name, false).record?.modRevision ?? nextRevision());
    locks.adopt(lock, { revision, policy, lane: lane ?? undefined, isPostponed });
  }

  #setStamp(stamp: string | null): void {
    if (stamp === this.#stamp) {
      return;
    }
    this.#options.store.set(stateTable.restoreStage, stampRow, stampField.write, stamp);
    this.#stamp = stamp;
  }
}
