import type { Revision } from "../../cluster/types.ts";
import type { Commit } from "../commands/step-commands.ts";
import { StoreFailure } from "../disk/failure.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { type BranchOperation, isRewritten, withHolders } from "../machine/claims.ts";
import { decodeStoredRecord, type StoredRecord } from "../machine/key-table.ts";
import { decodeStoredLock } from "../machine/lock-row.ts";
import { recordAfterAll } from "../machine/transactions.ts";
import { decodeStoredGroup } from "../machine/ttl-groups.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { stateTable } from "../state/state-tables.ts";
import { isLateCopy, partOf, readLedger } from "../transactions/rows.ts";

/** Returns the commit that the home shard had for an attempt at the moment of a backup, or null. */
export type CommitOf = (id: string) => Commit | null;

/** The writes of one transaction to one key. Its key lock has kept all others away. */
export interface DecidedKey {
  readonly key: Uint8Array;
  readonly revision: Revision;
  readonly operations: BranchOperation[];
}

/**
 * The writes that a frozen shard still owes to committed transactions, in the order of their keys.
 * New values are computed one at a time, so appends to large values need no memory before that.
 */
export class DecidedWrites {
  readonly #state: Pick<FrozenState, "get">;
  /** The lowest key is the last. */
  readonly #keys: DecidedKey[];

  constructor(state: Pick<FrozenState, "get">, commitOf: CommitOf) {
    this.#state = state;
    const keys = new Map<string, DecidedKey>();
    for (const part of readLedger(state).prepared) {
      const commit = commitOf(part.attempt.id);
      if (commit === null || isLateCopy(part, commit)) {
        continue;
      }
      const { revision, succeeded } = commit;
      const branch = withHolders(partOf(part)[succeeded ? "success" : "failure"], (key) => {
        const [lock, row] = [state.get(stateTable.locks, key), state.get(stateTable.keys, key)];
        return (
          lock !== null && isRewritten(decodeStoredLock(lock).terms, row && decodeStoredRecord(row))
        );
      });
      for (const operation of branch.filter(({ type }) => type !== "get")) {
        const { key } = operation;
        const decided = keys.get(latin1Of(key)) ?? { key, revision, operations: [] };
        decided.operations.push(operation);
        keys.set(latin1Of(key), decided);
      }
    }
    this.#keys = [...keys.values()].sort((a, b) => Buffer.compare(b.key, a.key));
  }

  /** Removes and returns the lowest key if it is below `end`. Null stands for no limit. */
  takeBelow(end: Uint8Array | null): DecidedKey | undefined {
    const next = this.#keys.at(-1);
    return next && (end === null || Buffer.compare(next.key, end) < 0)
      ? this.#keys.pop()
      : undefined;
  }

  /** Removes and returns the lowest key if it is this one. */
  take(key: Uint8Array): DecidedKey | undefined {
    const next = this.#keys.at(-1);
    return next && Buffer.compare(next.key, key) === 0 ? this.#keys.pop() : undefined;
  }

  /** Returns the record that `txn_finish` will leave, or null if the key will not exist. */
  recordAfter(stored: StoredRecord | null, decided: DecidedKey): StoredRecord | null {
    return recordAfterAll(stored, decided.operations, decided.revision, { join: this.#groupId });
  }

  readonly #groupId = (name: Uint8Array): Revision => {
    const body = this.#state.get(stateTable.groups, name);
    if (body === null) {
      throw new StoreFailure("corrupt", "a transaction has locked a TTL group that does not exist");
    }
    return decodeStoredGroup(body).id;
  };
}
