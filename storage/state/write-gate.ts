import { struct, versioned } from "../codec/fields.ts";
import { type GateState, gateFields, isLaterGate } from "../commands/closure.ts";
import type { StateStore } from "./state-store.ts";
import { stateTable } from "./state-tables.ts";

const gateField = versioned("the gate for writes", 1, struct<GateState>(gateFields));
const gateRow = Uint8Array.of(1);
const neverClosed: GateState = { number: 0, isClosed: false, standbyId: "" };

/** Stores whether a switchover has closed a data shard or a namespace for writes. */
export class WriteGate {
  readonly #store: StateStore;
  #gate = neverClosed;

  constructor(store: StateStore) {
    this.#store = store;
    this.reload();
  }

  get state(): GateState {
    return this.#gate;
  }

  get isClosed(): boolean {
    return this.#gate.isClosed;
  }

  /** Reads the gate from the current state. */
  reload(): void {
    this.#gate = this.#store.read(stateTable.restoreStage, gateRow, gateField.read) ?? neverClosed;
  }

  /** Ignores a lower number. A gate that has opened closes again only with a higher number. */
  set({ number, isClosed, standbyId }: GateState): void {
    const gate = { number, isClosed, standbyId };
    if (isLaterGate(gate, this.#gate)) {
      this.#gate = gate;
      this.#store.write(stateTable.restoreStage, gateRow, gateField.write, this.#gate);
    }
  }

  open(): void {
    this.set({ ...this.#gate, isClosed: false });
  }
}
