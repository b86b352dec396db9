import { assert } from "../../cluster/assert.ts";
import type { FeatureLevel } from "../../cluster/feature-level.ts";
import { Revision } from "../../cluster/types.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import type { StateLimits } from "../state/state-limits.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import { type KeyLock, KeyLocks } from "./key-locks.ts";
import {
  type StoredDecision,
  ledgerField,
  type PostponedExpiration,
  partField,
  type PreparedPart,
  readLedger,
} from "./rows.ts";

/** A record, and the time on this replica's clock at which it appeared here. */
export type LedgerRecord<T> = T & { readonly sinceMs: number };

/**
 * The open transactions of a shard: the parts that it has prepared, and the decisions that it has
 * made as their home. All are in memory. Most end before `flush`, and so never become rows.
 */
export class TransactionLedger {
  readonly locks = new KeyLocks<LedgerRecord<PreparedPart>>();
  readonly #store: StateStore;
  readonly #limits: StateLimits;
  readonly #clock: () => number;
  readonly #parts = new Map<string, LedgerRecord<PreparedPart>>();
  readonly #decisions = new Map<string, LedgerRecord<StoredDecision>>();
  /** By the name that is locked. */
  readonly #postponed = new Map<string, readonly PostponedExpiration[]>();
  /** The parts that have rows. Some of them may have ended. */
  readonly #stored = new Map<string, PreparedPart>();
  #horizon = Revision(0);
  #partBytes = 0;
  #isChanged = false;

  constructor(store: StateStore, limits: StateLimits, clock: () => number) {
    this.#store = store;
    this.#limits = limits;
    this.#clock = clock;
    this.reload();
  }

  /** The prepared parts by id, the oldest first. */
  get parts(): ReadonlyMap<string, LedgerRecord<PreparedPart>> {
    return this.#parts;
  }

  /** The decisions by id, the oldest first. */
  get decisions(): ReadonlyMap<string, LedgerRecord<StoredDecision>> {
    return this.#decisions;
  }

  /** Attempts with a lower stamp and without a decision are aborted. */
  get horizon(): Revision {
    return this.#horizon;
  }

  get hasRoomForPart(): boolean {
    const { openTransactionsMax, preparedBytesMax } = this.#limits;
    return this.#parts.size < openTransactionsMax && this.#partBytes < preparedBytesMax;
  }

  get hasRoomForDecision(): boolean {
    return this.#decisions.size < this.#limits.openTransactionsMax;
  }

  /**
   * Returns a prepared part that conflicts with a use of these names, or null. Nobody may lock a
   * name whose expiration waits, because shared locks could otherwise delay it for ever.
   */
  conflictWith(locks: readonly KeyLock[], wouldLock: boolean): PreparedPart | null {
    for (const lock of locks) {
      const hasPostponed = wouldLock && this.#postponed.has(lock.name);
      const conflict = this.locks.conflictWith(hasPostponed ? { ...lock, changes: true } : lock);
      if (conflict !== null) {
        return conflict;
      }
    }
    return null;
  }

  addPart(part: PreparedPart): void {
    assert(!this.#parts.has(part.attempt.id), "an attempt has one prepared part in a shard");
    const aged = { ...part, sinceMs: this.#clock() };
    this.#parts.set(part.attempt.id, aged);
    this.locks.add(aged);
    this.#partBytes += part.bytes.length;
    this.#isChanged = true;
  }

  /**
   * Must be called before the shard's feature level rises. Stores the old level in the parts that
   * were prepared at it, so that they finish by the same rules.
   */
  leaveLevel(level: FeatureLevel): void {
    for (const [id, part] of this.#parts) {
      const marked = { level, ...part };
      this.#parts.set(id, marked);
      this.locks.remove(part);
      this.locks.add(marked);
      this.#isChanged = true;
    }
  }

  /** Unlocks the names of a part. Returns the expirations that need wait no longer. */
  removePart(part: LedgerRecord<PreparedPart>): readonly PostponedExpiration[] {
    assert(this.#parts.get(part.attempt.id) === part, "only a prepared part gives up its locks");
    this.#parts.delete(part.attempt.id);
    this.locks.remove(part);
    this.#partBytes -= part.bytes.length;
    this.#isChanged = true;
    return part.locks.flatMap(({ name }) => {
      const due = this.#postponed.get(name);
      if (due === undefined || this.locks.conflictWith({ name, changes: true }) !== null) {
        return [];
      }
      this.#postponed.delete(name);
      return due;
    });
  }

  /** Keeps an expiration if its name is locked. Returns false if it can be applied now. */
  postpones({ kind, key, owner, deadlineRevision }: PostponedExpiration): boolean {
    const name = this.#parts.size === 0 || kind === "lock_waiter" ? null : latin1Of(key);
    if (name === null || this.locks.conflictWith({ name, changes: true }) === null) {
      return false;
    }
    const others = (this.#postponed.get(name) ?? []).filter((each) => each.kind !== kind);
    this.#postponed.set(name, [
      ...others,
      { kind, key: Buffer.from(key), owner, deadlineRevision },
    ]);
    this.#isChanged = true;
    return true;
  }

  addDecision(decision: StoredDecision): void {
    this.#decisions.set(decision.id, { ...decision, sinceMs: this.#clock() });
    this.#isChanged = true;
  }

  forget(id: string): void {
    this.#isChanged = this.#decisions.delete(id) || this.#isChanged;
  }

  raiseHorizon(horizon: Revision): void {
    this.#horizon = Revision(Math.max(this.#horizon, horizon));
    this.#isChanged = true;
  }

  /** Writes the rows that have changed since the last call. */
  flush(): void {
    if (!this.#isChanged) {
      return;
    }
    this.#isChanged = false;
    this.#flushParts();
    const store = this.#store;
    const row = store.find(stateTable.transactionLedger, soleRow);
    if (this.#horizon + this.#parts.size + this.#decisions.size === 0) {
      store.delete(row);
    } else {
      store.put(row, ledgerField.write, {
        horizon: this.#horizon,
        prepared: [...this.#parts.keys()],
        decisions: [...this.#decisions.values()],
        overdue: [...this.#postponed.values()].flat(),
      });
    }
  }

  #flushParts(): void {
    const store = this.#store;
    const rowOf = (id: string) => store.find(stateTable.preparedParts, Buffer.from(id));
    for (const id of this.#stored.keys()) {
      if (!this.#parts.has(id)) {
        this.#stored.delete(id);
        store.delete(rowOf(id));
      }
    }
    for (const [id, part] of this.#parts) {
      if (this.#stored.get(id) !== part) {
        this.#stored.set(id, part);
        store.put(rowOf(id), partField.write, part);
      }
    }
  }

  /** Reads everything from the current state. */
  reload(): void {
    const { horizon, prepared, decisions, overdue } = readLedger(this.#store);
    const all = [this.#parts, this.#decisions, this.#postponed, this.#stored, this.locks];
    all.forEach((each) => each.clear());
    this.#horizon = horizon;
    this.#partBytes = 0;
    prepared.forEach((part) => this.addPart({ ...part, bytes: Buffer.from(part.bytes) }));
    this.#parts.forEach((part, id) => this.#stored.set(id, part));
    decisions.forEach((decision) => this.addDecision(decision));
    overdue.forEach((each) => this.postpones(each));
    this.#isChanged = false;
  }
}
