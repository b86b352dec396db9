import { bytes, versioned } from "../codec/fields.ts";
import { isRestoring, markField, type RestoreMark } from "../commands/restore-commands.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import { type Closure, closureField } from "../commands/closure.ts";

const rowField = versioned("the mark of a restore", 1, markField);
const usersField = versioned("the users of a standby", 1, bytes);
const usersRow = Uint8Array.of(1);
const closureRowField = versioned("the record of a switchover", 1, closureField);
const closureRow = Uint8Array.of(2);

/** The mark of the latest restore, and the record of the latest switchover, in the meta shard. */
export class MarkTable {
  readonly #rows: StateStore;
  #mark: RestoreMark | null = null;
  #closure: Closure | null = null;

  constructor(rows: StateStore) {
    this.#rows = rows;
    this.reload();
  }

  /** Null if no restore has ever begun. */
  get mark(): RestoreMark | null {
    return this.#mark;
  }

  /** Null if the cluster has never been closed for writes. */
  get closure(): Closure | null {
    return this.#closure;
  }

  /** See `RestoreMarkCommand.users`. */
  get users(): Uint8Array {
    return this.#rows.read(stateTable.restoreMark, usersRow, usersField.read) ?? new Uint8Array(0);
  }

  /** Reads the mark from the current state. */
  reload(): void {
    this.#mark = this.#rows.read(stateTable.restoreMark, soleRow, rowField.read);
    this.#closure = this.#rows.read(stateTable.restoreMark, closureRow, closureRowField.read);
  }

  putClosure(closure: Closure): void {
    this.#closure = closure;
    this.#rows.write(stateTable.restoreMark, closureRow, closureRowField.write, closure);
  }

  /** Stores a mark. Returns false if it is not the successor of the stored mark. */
  replace(mark: RestoreMark, users?: Uint8Array): boolean {
    if (mark.step !== (this.#mark?.step ?? 0) + 1) {
      return false;
    }
    this.#mark = mark;
    this.#rows.write(stateTable.restoreMark, soleRow, rowField.write, mark);
    if (users !== undefined && users.length > 0) {
      this.#rows.write(stateTable.restoreMark, usersRow, usersField.write, users);
    } else if ((users !== undefined || !isRestoring(mark)) && this.users.length > 0) {
      this.#rows.delete(this.#rows.find(stateTable.restoreMark, usersRow));
    }
    return true;
  }
}
