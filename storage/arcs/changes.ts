import * as field from "../codec/fields.ts";
import type { ArcTransfer } from "../commands/arc-commands.ts";
import { latin1Of } from "../disk/key-ranges.ts";
import { keyOfNumber } from "../disk/keys.ts";
import type { StateStore } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";

/** A row that has changed during a move. The taker later receives its current content. */
export interface RowChange {
  readonly table: number;
  readonly key: Uint8Array;
  /** Size of all earlier changes. */
  readonly bytesBefore: number;
}

const changeField = field.versioned(
  "a change of a moving row",
  1,
  field.struct<RowChange>({ table: field.uint, key: field.bytes, bytesBefore: field.uint }),
);

/** Cost of a change in addition to its row. So a limit of bytes also limits their number. */
const changeBytesMin = 256;

/** The numbered changes that a donor has made to moving rows since it opened the move. */
export class DonorChanges {
  readonly #store: StateStore;
  /** The changes that have no row yet. A row that has changed twice counts once. */
  readonly #noted = new Map<string, { table: number; key: Uint8Array; bytes: number }>();
  #notedBytes = 0;

  constructor(store: StateStore) {
    this.#store = store;
  }

  /** Size of the changes since the last `write`. */
  get notedBytes(): number {
    return this.#notedBytes;
  }

  /** Remembers a change. Does not write, so it may be called while another row is written. */
  note(table: number, key: Uint8Array, bodyBytes: number): void {
    const id = `${table} ${latin1Of(key)}`;
    const bytes = changeBytesMin + key.length + bodyBytes;
    this.#notedBytes += bytes - (this.#noted.get(id)?.bytes ?? 0);
    this.#noted.set(id, { table, key: Buffer.from(key), bytes });
  }

  /** Gives each noted change a row. Returns the new counters. */
  write(before: ArcTransfer): Pick<ArcTransfer, "changes" | "changedBytes"> {
    let { changes, changedBytes } = before;
    // The tables write their rows in an order that depends only on the log.
    for (const { table, key, bytes } of this.#noted.values()) {
      const row = this.#store.find(stateTable.movingChanges, keyOfNumber(changes));
      this.#store.put(row, changeField.write, { table, key, bytesBefore: changedBytes });
      changes += 1;
      changedBytes += bytes;
    }
    this.clear();
    return { changes, changedBytes };
  }

  clear(): void {
    this.#noted.clear();
    this.#notedBytes = 0;
  }

  /** Returns the change with this number, or null if there is none yet. */
  at(number: number): RowChange | null {
    return this.#store.read(stateTable.movingChanges, keyOfNumber(number), changeField.read);
  }
}
