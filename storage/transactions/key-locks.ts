import { assert } from "../../cluster/assert.ts";
import type { NameUse } from "../commands/description.ts";
import { latin1Of } from "../disk/key-ranges.ts";

/** A `NameUse` whose name has one character for each byte. Such names compare like their bytes. */
export interface KeyLock {
  readonly name: string;
  /** Whether the lock is exclusive. Otherwise it is shared with others that change nothing. */
  readonly changes: boolean;
}

/** Returns one lock for each name of these uses. */
export function locksFor(uses: readonly NameUse[]): readonly KeyLock[] {
  const names = new Map<string, boolean>();
  for (const use of uses) {
    const name = latin1Of(use.name);
    names.set(name, use.changes || names.get(name) === true);
  }
  return [...names].map(([name, changes]) => ({ name, changes }));
}

interface KeyLockHolder {
  readonly locks: readonly KeyLock[];
}

/** An index from the locked names of a shard to their holders. */
export class KeyLocks<Holder extends KeyLockHolder> {
  readonly #writers = new Map<string, Holder>();
  readonly #readers = new Map<string, Set<Holder>>();

  add(holder: Holder): void {
    assert(
      holder.locks.every((lock) => this.conflictWith(lock) === null),
      "a name that one transaction may change is locked by no other",
    );
    for (const { name, changes } of holder.locks) {
      if (changes) {
        this.#writers.set(name, holder);
      } else {
        this.#readers.set(name, (this.#readers.get(name) ?? new Set<Holder>()).add(holder));
      }
    }
  }

  remove(holder: Holder): void {
    for (const { name, changes } of holder.locks) {
      const readers = this.#readers.get(name);
      if (changes) {
        this.#writers.delete(name);
      } else if (readers?.delete(holder) === true && readers.size === 0) {
        this.#readers.delete(name);
      }
    }
  }

  clear(): void {
    this.#writers.clear();
    this.#readers.clear();
  }

  /** Returns a holder whose lock conflicts with this one, or null. */
  conflictWith({ name, changes }: KeyLock): Holder | null {
    const reader = changes ? this.#readers.get(name)?.values().next().value : undefined;
    return this.#writers.get(name) ?? reader ?? null;
  }

  /** Returns the holders that may change one of these names. */
  writersOf(names: readonly Uint8Array[]): readonly Holder[] {
    return names.flatMap((name) => this.#writers.get(latin1Of(name)) ?? []);
  }

  /** Returns the holders that may change a name with `start <= name < end` that `counts`. */
  writersIn(
    start: Uint8Array,
    end: Uint8Array | null,
    counts: (name: string) => boolean = () => true,
  ): readonly Holder[] {
    const [from, to] = [latin1Of(start), end && latin1Of(end)];
    const inRange = ([name]: readonly [string, Holder]): boolean =>
      name >= from && (to === null || name < to) && counts(name);
    return [...this.#writers].filter(inRange).map(([, holder]) => holder);
  }
}
