import type { KeyRange } from "../disk/database.ts";
import { keyAfter } from "../disk/key-ranges.ts";
import { statePrefixBytes } from "../disk/keys.ts";
import { DamagedRead, overlaps } from "../disk/lost-ranges.ts";
import { StateDigest } from "../disk/digest.ts";
import { type FrozenState, rangesBetween } from "./frozen-state.ts";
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
  /** The damaged parts of each table, and of the ranges between the named ones. */
  readonly #lost: ReadonlyMap<number, readonly KeyRange[]>;
  readonly #lostInOthers: ReadonlyMap<KeyRange, readonly KeyRange[]>;
  readonly #losses: string[];
  #keysLeftOut = 0;

  constructor(state: FrozenState) {
    this.state = state;
    const lostIn = (table: number): readonly KeyRange[] => state.lostIn(state.rangeOf(table));
    this.#lost = new Map(Object.values(stateTable).map((table) => [table, lostIn(table)]));
    this.#lostInOthers = new Map(state.otherRanges.map((range) => [range, state.lostIn(range)]));
    this.isWhole = [...this.#lost.values(), ...this.#lostInOthers.values()].flat().length === 0;
    this.#losses = [stateTable.keys, stateTable.namespaceHeads].flatMap((table) =>
      lostIn(table).map(({ gte, lt }) => {
        const to = lt[statePrefixBytes] === table ? `up to ${quoted(keyInTable(lt))}` : "on";
        return `the keys from ${quoted(keyInTable(gte))} ${to}`;
      }),
    );
  }

  /** Describes what is left out so far, or is null if nothing is. */
  get loss(): string | null {
    const more = this.#keysLeftOut - namedKeysMax;
    const losses = more > 0 ? [...this.#losses, `${more} more keys`] : this.#losses;
    return (
      losses.join(", ") || (this.isWhole ? null : "rows other than keys, such as kept answers")
    );
  }

  /** Adds the description of something that was left out to `loss`. */
  lose(what: string): void {
    this.#losses.push(what);
  }

  /** Adds a key to `loss` that keeps its old value, although a transaction has changed it. */
  loseWrite(key: Uint8Array): void {
    if (++this.#keysLeftOut <= namedKeysMax) {
      this.lose(`the last write of the key ${quoted(key)}`);
    }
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

  /** Resolves to the result of `read`, or to undefined if it meets damage in a state with some. */
  async attempt<T>(read: () => Promise<T>): Promise<T | undefined> {
    try {
      return await read();
    } catch (error) {
      if (this.isWhole || !(error instanceof DamagedRead)) {
        throw error;
      }
      return undefined;
    }
  }

  /** Yields the rows of a table that was named when the state was frozen. */
  async *of(
    table: number,
    isWanted: (row: StateRow) => boolean = () => true,
  ): AsyncGenerator<readonly StateRow[], void> {
    for await (const rows of this.#read(this.state.rangeOf(table), this.#lost.get(table) ?? [])) {
      yield rows.filter(isWanted);
    }
  }

  /** Like `of`, in steps of at most `count` rows, for a caller that has much work with each. */
  inSteps(table: number, count: number): AsyncGenerator<readonly StateRow[]> {
    return this.#read(this.state.rangeOf(table), this.#lost.get(table) ?? [], count);
  }

  /**
   * Reads the rows of all other tables, and yields after each step. Call it when the named tables
   * are read. Throws StoreFailure `corrupt` if a whole state does not have the digest `expected`.
   */
  async *verify(expected: string): AsyncGenerator<void, void> {
    for (const [range, lost] of this.#lostInOthers) {
      for await (const _rows of this.#read(range, lost)) {
        yield;
      }
    }
    if (this.isWhole) {
      this.state.compare(this.digest, expected);
    }
  }

  async *#read(
    whole: KeyRange,
    lost: readonly KeyRange[],
    count = rowsPerStep,
  ): AsyncGenerator<readonly StateRow[]> {
    for (const range of rangesBetween(whole, lost)) {
      const scan = this.state.scan(range, this.digest);
      let rows = await scan.next(count);
      for (; rows.length > 0; rows = await scan.next(count)) {
        yield rows;
      }
    }
  }
}

function quoted(key: Uint8Array): string {
  return JSON.stringify(Buffer.from(key).toString());
}
