import type { HeldTable, TableRun } from "./table-levels.ts";

/** Frees each table that a compaction has replaced as soon as no scan has it any more. */
export class TablePins {
  readonly #release: (table: HeldTable) => Promise<void>;
  /** The open scans, each with those of its tables that were replaced. */
  readonly #scans = new Set<{ readonly runs: readonly TableRun[]; readonly kept: HeldTable[] }>();
  /** The number of scans that keep a replaced table, by its number. */
  readonly #keepers = new Map<number, number>();

  constructor(release: (table: HeldTable) => Promise<void>) {
    this.#release = release;
  }

  /** Keeps tables that are in use now, until the returned function is called. */
  pin(runs: readonly TableRun[]): () => void {
    const scan = { runs, kept: [] as HeldTable[] };
    this.#scans.add(scan);
    return () => {
      this.#scans.delete(scan);
      scan.kept.splice(0).forEach((table) => void this.#count(table, -1));
    };
  }

  /** Call when no new scan gets these tables. Resolves when those that no scan has are free. */
  replace(inputs: readonly HeldTable[]): Promise<unknown> {
    const numbers = new Set(inputs.map(({ number }) => number));
    for (const { runs, kept } of this.#scans) {
      for (const table of runs.flat().filter(({ number }) => numbers.has(number))) {
        kept.push(table);
        void this.#count(table, 1);
      }
    }
    return Promise.all(inputs.map((table) => this.#count(table, 0)));
  }

  async #count(table: HeldTable, change: number): Promise<void> {
    const keepers = (this.#keepers.get(table.number) ?? 0) + change;
    this.#keepers.set(table.number, keepers);
    if (keepers === 0) {
      this.#keepers.delete(table.number);
      await this.#release(table);
    }
  }
}
