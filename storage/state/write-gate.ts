import { struct, versioned } from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import { type GateCommand, gateFields } from "../commands/closure.ts";
import type { StateStore } from "./state-store.ts";
import { stateTable } from "./state-tables.ts";

type Gate = Omit<GateCommand, "type">;

const gateField = versioned("the gate for writes", 1, struct<Gate>(gateFields));
const gateRow = Uint8Array.of(1);

/** Stores whether a switchover has closed a data shard or a namespace for writes. */
export class WriteGate {
  readonly #store: StateStore;
  #gate: Gate = { number: 0, isClosed: false };

  constructor(store: StateStore) {
    this.#store = store;
    this.reload();
  }

  get isClosed(): boolean {
    return this.#gate.isClosed;
  }

  /** Reads the gate from the current state. */
  reload(): void {
    const body = this.#store.get(stateTable.restoreStage, gateRow);
    this.#gate = body === null ? { number: 0, isClosed: false } : decodeWith(gateField.read, body);
  }

  /** Ignores a lower number. A gate that has opened closes only with a higher one. */
  set({ number, isClosed }: Gate): void {
    if (number > this.#gate.number || (number === this.#gate.number && !isClosed)) {
      this.#gate = { number, isClosed };
      const row = this.#store.find(stateTable.restoreStage, gateRow);
      this.#store.put(row, gateField.write, this.#gate);
    }
  }

  open(): void {
    this.set({ number: this.#gate.number, isClosed: false });
  }
}
