import type { KeyRange } from "../disk/database.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { StateDigest } from "../state/digest.ts";
import type { FrozenState } from "../state/frozen-state.ts";
import { keyInTable, type StateRow } from "../state/state-scan.ts";
import { stateTable } from "../state/state-tables.ts";

/** Number of rows per read. Requests wait while the event loop handles them. */
const rowsPerStep = 500;

/** Reads the tables of a frozen state, except for the rows that are known to be damaged now. */
export class IntactRows {
  readonly state: FrozenState;
  /** The digest of the rows that were read. */
  readonly digest = new StateDigest();
  /** Describes the rows that are left out, or is null if there are none. */
  readonly loss: string | null;
  readonly #lost: ReadonlyMap<number, readonly KeyRange[]>;

  constructor(state: FrozenState) {
    this.state = state;
    this.#lost = new Map(Object.values(stateTable).map((table) => [table, state.lostIn(table)]));
    const keys = state.lostIn(stateTable.keys).map(({ gte, lt }) => {
      const to = lt[statePrefixBytes] === stateTable.keys ? `up to ${textOf(lt)}` : "on";
      return `the keys from ${textOf(gte)} ${to}`;
    });
    const isWhole = [...this.#lost.values()].every((ranges) => ranges.length === 0);
    this.loss = isWhole ? null : keys.join(", ") || "rows other than keys, such as kept answers";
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

function textOf(key: Uint8Array): string {
  return JSON.stringify(Buffer.from(keyInTable(key)).toString());
}
