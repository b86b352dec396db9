import { bytes, versioned } from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import { isRestoring, markField, type RestoreMark } from "../commands/restore-commands.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

const rowField = versioned("the mark of a restore", 1, markField);
const usersField = versioned("the users of a standby", 1, bytes);
const usersRow = Uint8Array.of(1);

/** The mark of the latest restore in the meta shard. */
export class MarkTable {
  readonly #rows: StateStore;
  #mark: RestoreMark | null = null;

  constructor(rows: StateStore) {
    this.#rows = rows;
    this.reload();
  }

  /** Null if no restore has ever begun. */
  get mark(): RestoreMark | null {
    return this.#mark;
  }

  /** See `RestoreMarkCommand.users`. */
  get users(): Uint8Array {
    const body = this.#rows.get(stateTable.restoreMark, usersRow);
    return body === null ? new Uint8Array(0) : decodeWith(usersField.read, body);
  }

  /** Reads the mark from the current state. */
  reload(): void {
    const body = this.#rows.get(stateTable.restoreMark, soleRow);
    this.#mark = body === null ? null : decodeWith(rowField.read, body);
  }

  /** Stores a mark. Returns false if it is not the successor of the stored mark. */
  replace(mark: RestoreMark, users?: Uint8Array): boolean {
    if (mark.step !== (this.#mark?.step ?? 0) + 1) {
      return false;
    }
    this.#mark = mark;
    this.#rows.put(this.#rows.find(stateTable.restoreMark, soleRow), rowField.write, mark);
    if (users !== undefined && users.length > 0) {
      this.#rows.put(this.#rows.find(stateTable.restoreMark, usersRow), usersField.write, users);
    } else if ((users !== undefined || !isRestoring(mark)) && this.users.length > 0) {
      this.#rows.delete(this.#rows.find(stateTable.restoreMark, usersRow));
    }
    return true;
  }
}
