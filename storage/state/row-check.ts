import { assert } from "../../cluster/assert.ts";
import type { RowVerdict } from "../../cluster/multiraft/interfaces/state-machine.ts";
import type { Database } from "../disk/database.ts";
import { StateDigest } from "../disk/digest.ts";
import { prefixRange } from "../disk/keys.ts";
import { openRow } from "../disk/sealed-row.ts";
import { type Overlay, sealedPartOf } from "./overlay.ts";
import { stateRowId } from "./state-scan.ts";

/** The state that a `RowCheck` reads. */
export interface CheckedState {
  readonly database: Database;
  readonly prefix: Uint8Array;
  readonly overlay: Overlay;
  /** Returns the digest that the state has kept up to date. */
  readonly digest: () => StateDigest;
  /** Replaces that digest, and this check. Returns the new check. */
  readonly adopt: (digest: StateDigest) => RowCheck;
}

/** The work of one step of a pass. */
export interface RowStep {
  readonly rows: number;
  readonly bytes: number;
  /** Whether the pass has ended, and has updated the verdict. */
  readonly isLast: boolean;
}

/** One reading of all rows. It must be stepped to its end, or be cancelled. */
export interface RowPass {
  /** Reads at most `count` rows from the disk. Steps must not overlap. */
  step(count: number): Promise<RowStep>;
  cancel(): void;
}

/** The progress of a pass. */
interface Reading {
  /** The digest of the rows before the id `next`, as they are now. */
  readonly digest: StateDigest;
  next: string;
  /** Changes of later rows during a step, which does not see them. Null between steps. */
  missed: (readonly [id: string, before: number | null, after: number | null])[] | null;
}

const afterAllRows = "\uffff";

/**
 * Compares the rows of a state with its digest. The digest follows the log, so it shows a row that
 * the store has lost, or has brought back with a valid seal. A pass reads each row once, and
 * follows the changes of the rows that it has passed. So it keeps no iterator between two steps.
 */
export class RowCheck implements RowVerdict {
  readonly #state: CheckedState;
  #readings: readonly Reading[] = [];
  /** The digest of the rows minus that of the state, or null if it is unknown. */
  #difference: StateDigest | null;
  /** The difference that an operator has accepted. */
  #accepted: StateDigest | null = null;

  constructor(state: CheckedState, isVerified: boolean) {
    this.#state = state;
    this.#difference = isVerified ? new StateDigest() : null;
  }

  get isVerified(): boolean {
    return this.#difference?.isZero === true;
  }

  get mismatch(): string | null {
    return this.#difference?.isZero === false ? this.#difference.toString() : null;
  }

  /** Records the result of another reader of all rows. */
  readonly found = (difference: StateDigest): void => {
    this.#difference = difference;
  };

  /** Takes the `mismatch` that an earlier process has found, unless the rows are new. */
  recall(mismatch: string): void {
    this.#difference ??= digestOf(mismatch);
  }

  /** Accepts the rows as they are, by replacing the state's digest with theirs. */
  accept(): void {
    const { digest, adopt } = this.#state;
    assert(this.#difference !== null, "only a known difference is accepted");
    const next = adopt(digest().minus(new StateDigest().minus(this.#difference)));
    next.#accepted = this.#difference;
  }

  explains(own: string, other: string): boolean {
    return this.#accepted !== null && digestOf(own).minus(this.#accepted).toString() === other;
  }

  /** Must be called for each change, with the seals of the row. A missing row has null. */
  changed(id: string, before: number | null, after: number | null): void {
    for (const reading of this.#readings) {
      if (id < reading.next) {
        reading.digest.replace(before, after);
      } else {
        reading.missed?.push([id, before, after]);
      }
    }
  }

  begin(): RowPass {
    const reading: Reading = { digest: new StateDigest(), next: "", missed: null };
    this.#readings = [...this.#readings, reading];
    return { step: (count) => this.#step(reading, count), cancel: () => this.#end(reading) };
  }

  async #step(reading: Reading, count: number): Promise<RowStep> {
    const { database, prefix, overlay } = this.#state;
    assert(reading.missed === null, "the steps of a pass do not overlap");
    reading.missed = [];
    const gte = Buffer.concat([prefix, Buffer.from(reading.next, "latin1")]);
    const unwritten = new Map(overlay.range(reading.next, afterAllRows).map((it) => [it.id, it]));
    const iterator = database.iterate({ gte, lt: prefixRange(prefix).lt });
    const pairs = await iterator.next(count).finally(() => iterator.close());
    const last = pairs.at(-1);
    const next = last === undefined ? afterAllRows : `${stateRowId(last[0])}\0`;
    let bytes = 0;
    for (const [key, record] of pairs) {
      bytes += key.length + record.length;
      if (unwritten.size === 0 || !unwritten.has(stateRowId(key))) {
        openRow(database, key, record);
        reading.digest.add(record);
      }
    }
    for (const row of unwritten.values()) {
      const record = row.id < next ? sealedPartOf(row) : null;
      if (record !== null) {
        reading.digest.add(record);
      }
    }
    for (const [, before, after] of reading.missed.filter(([id]) => id < next)) {
      reading.digest.replace(before, after);
    }
    reading.missed = null;
    reading.next = next;
    if (last === undefined && this.#readings.includes(reading)) {
      this.#end(reading);
      this.found(reading.digest.minus(this.#state.digest()));
    }
    return { rows: pairs.length, bytes, isLast: last === undefined };
  }

  #end(reading: Reading): void {
    this.#readings = this.#readings.filter((each) => each !== reading);
  }
}

function digestOf(text: string): StateDigest {
  return new StateDigest(Buffer.from(text, "hex"));
}
