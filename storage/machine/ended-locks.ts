import type { Revision } from "../../cluster/types.ts";
import { uint } from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { StoredParty } from "./lock-row.ts";

/**
 * The locks and claims that a recovery has ended. A command cannot read a range of rows, so the
 * shard stores one revision instead: a lock that was last renewed before it counts as free, and its
 * queue as empty. Its row is deleted when its time to live has passed.
 */
export class EndedLocks {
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
    this.#store.put(this.#store.find(stateTable.locksEnded, soleRow), uint.write, revision);
  }

  /** Reads the revision from the current state. */
  reload(): void {
    const body = this.#store.get(stateTable.locksEnded, soleRow);
    this.#before = body === null ? 0 : decodeWith(uint.read, body);
  }
}
