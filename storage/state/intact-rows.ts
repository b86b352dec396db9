import type { KeyRange } from "../disk/database.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { DamagedRead, overlaps } from "../disk/lost-ranges.ts";
import { StateDigest } from "./digest.ts";
import type { FrozenState } from "./frozen-state.ts";
import { keyInTable, type StateRow } from "./state-scan.ts";
import { stateTable } from "./state-tables.ts";

/** Number of rows per read. Requests wait while the event loop handles them. */
const rowsPerStep = 500;

/** Number of single keys that `loss` names. It counts the others. */
const namedKeysMax = 20;

/** Reads the tables of a frozen state, except for the rows that are known to be damaged now. */
export class IntactRows {
  readonly state: FrozenState;
  /** The digest of the rows that were read. */
  readonly digest = new StateDigest();
  /** Whether no row is left out. */
  readonly isWhole: boolean;
  readonly #lost: ReadonlyMap<number, readonly KeyRange[]>;
  readonly #losses: string[];
  #keysLeftOut = 0;

  constructor(state: FrozenState) {
    this.state = state;
    this.#lost = new Map(Object.values(stateTable).map((table) => [table, state.lostIn(table)]));
    this.isWhole = [...this.#lost.values()].every((ranges) => ranges.length === 0);
    this.#losses = [stateTable.keys, stateTable.namespaceHeads].flatMap((table) =>
      state.lostIn(table).map(({ gte, lt }) => {
        const to = lt[statePrefixBytes] === table ? `up to ${quoted(keyInTable(lt))}` : "on";
        return `the keys from ${quoted(keyInTable(gte))} ${to}`;
      }),
    );
  }

  /** Describes what is left out so far, or is null if nothing is. */
  get loss(): string | null {
    const more = this.#keysLeftOut - namedKeysMax;
    const losses = more > 0 ? [...this.#losses, `${more} more keys`] : this.#losses;
    return this.isWhole ? null : losses.join(", ") || "rows other than keys, such as kept answers";
  }

  /** Adds to `loss`. */
  lose(what: string): void {
    this.#losses.push(what);
  }

  /** Adds a key to `loss` that is useless without a damaged row. */
  leaveOut(key: Uint8Array): void {
    if (++this.#keysLeftOut <= namedKeysMax) {
      this.lose(`the key ${quoted(key)}`);
    }
  }

  /** Returns whether a row is left out. Without `key`, returns whether any row of the table is. */
  lacks(table: number, key?: Uint8Array): boolean {
    const ranges = this.#lost.get(table) ?? [];
    if (key === undefined || ranges.length === 0) {
      return ranges.length > 0;
    }
    const gte = Buffer.concat([this.state.rangeOf(table).gte, key]);
    return ranges.some((range) => overlaps(range, { gte, lt: keyAfter(gte) }));
  }

  /** Returns the result of `read`, or undefined if it meets damage in a state that is not whole. */
  attempt<T>(read: () => T): T | undefined {
    try {
      return read();
    } catch (error) {
      if (this.isWhole || !(error instanceof DamagedRead)) {
        throw error;
      }
      return undefined;
    }
  }

  async *of(
    table: number,
    isWanted: (row: StateRow) => boolean = () => true,
  ): AsyncGenerator<readonly StateRow[], void> {
    const whole = this.state.rangeOf(table);
    let { gte } = whole;
    for (const gap of [...(this.#lost.get(table) ?? []), { gte: whole.lt, lt: whole.lt }]) {
      if (Buffer.compare(gte, gap.gte) < 0) {
        const scan = this.state.scan(table, this.digest, { gte, lt: gap.gte });
        try {
          let rows = await scan.next(rowsPerStep);
          for (; rows.length > 0; rows = await scan.next(rowsPerStep)) {
            yield rows.filter(isWanted);
          }
        } finally {
          await scan.close();
        }
      }
      gte = Buffer.compare(gte, gap.lt) < 0 ? gap.lt : gte;
    }
  }
}

function quoted(key: Uint8Array): string {
  return JSON.stringify(Buffer.from(key).toString());
}
