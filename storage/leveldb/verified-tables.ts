import { setImmediate as nextPass } from "node:timers/promises";
import { type HeldTable, TableLevels } from "./table-levels.ts";

/*
 * A compaction verifies nothing, and gives its output valid checksums. So keys are read from its
 * inputs until these are verified, and only then from its output. Both have the same rows. A read
 * therefore looks at one table in each level, however many compactions wait here.
 */

/** Number of flushes and compactions that may wait. Beyond it, `add` verifies the oldest itself. */
export const waitingMax = 8;

/** One record of the manifest: a flush, a compaction, or the move of a table to another level. */
export interface TableChange {
  readonly added: readonly HeldTable[];
  /** The tables that a compaction has read. */
  readonly inputs: readonly HeldTable[];
  readonly isMove: boolean;
  /** The oldest log whose writes may be in no table after this change. */
  readonly firstLog: number;
}

/** The work for the inputs of a compaction. */
export interface InputChecks {
  /** Verifies them in steps of about a millisecond, and records the damage. Never throws. */
  verify(inputs: readonly HeldTable[]): Iterator<void>;
  /** Called when no key is read from them any more. Resolves when their space is free. */
  release(inputs: readonly HeldTable[]): Promise<unknown>;
}

interface Waiting {
  readonly change: TableChange;
  readonly steps: Iterator<void>;
}

/** The tables from which keys are read: those of the manifest, before unverified compactions. */
export class VerifiedTables {
  readonly levels = new TableLevels();
  readonly #checks: InputChecks;
  readonly #waiting: Waiting[] = [];
  #firstLog = 0;
  #isWorking = false;
  #released: Promise<unknown> = Promise.resolve();

  constructor(checks: InputChecks) {
    this.#checks = checks;
  }

  /** The writes of all earlier logs are in `levels`. */
  get firstLog(): number {
    return this.#firstLog;
  }

  /** Number of flushes and compactions that wait. */
  get waiting(): number {
    return this.#waiting.filter(({ change }) => !change.isMove).length;
  }

  /** Call with each record of the manifest, in their order. */
  add(change: TableChange): void {
    const { added, inputs, isMove } = change;
    this.#firstLog = change.firstLog;
    if (inputs.length === 0 && this.#waiting.length === 0) {
      this.#apply(change);
      return;
    }
    if (inputs.length === 0 && !isMove) {
      // A flush has the newest rows, so it can lie on top until its own level is ready for it.
      added.forEach((table) => this.levels.add({ ...table, level: 0 }));
    }
    this.#waiting.push({ change, steps: this.#checks.verify(inputs) });
    while (this.waiting > waitingMax) {
      this.#step();
    }
    if (!this.#isWorking) {
      void this.#work();
    }
  }

  /** Verifies all that waits, and blocks the event loop meanwhile. */
  catchUp(): void {
    while (this.#waiting.length > 0) {
      this.#step();
    }
  }

  /** Resolves when the compactions so far are verified, and the space of their inputs is free. */
  async idle(): Promise<void> {
    const last = this.#waiting.at(-1);
    while (last !== undefined && this.#waiting.includes(last)) {
      await nextPass();
    }
    await this.#released;
  }

  async #work(): Promise<void> {
    this.#isWorking = true;
    do {
      await nextPass();
      this.#step();
    } while (this.#waiting.length > 0);
    this.#isWorking = false;
  }

  #step(): void {
    while (this.#waiting[0]?.steps.next().done === true) {
      this.#apply(this.#waiting[0].change);
      this.#waiting.shift();
    }
  }

  #apply({ added, inputs }: TableChange): void {
    inputs.forEach(({ number }) => this.levels.remove(number));
    added.forEach((table) => this.levels.add(table));
    if (inputs.length > 0) {
      this.#released = Promise.all([this.#released, this.#checks.release(inputs)]).then(() => {});
    }
  }
}
