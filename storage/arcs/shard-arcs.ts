import { assert } from "../../cluster/assert.ts";
import {
  type ArcMove,
  containsKey,
  difference,
  intersection,
} from "../../cluster/sharding/arcs.ts";
import { circle } from "../../cluster/sharding/tokens.ts";
import { versioned } from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import {
  afterTables,
  type ArcsAnswer,
  type ArcsQuery,
  type ArcStatus,
  firstCursor,
  type ArcHolding,
  type HoldingQuery,
  type PastMove,
  type RowPage,
  type ArcTransfer,
  transferField,
} from "../commands/arc-commands.ts";
import { keysOf } from "../commands/command-table.ts";
import type { Command, CommandOf } from "../commands/commands.ts";
import type { StateRow } from "../state/state-scan.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";
import type { TransactionLedger } from "../transactions/ledger.ts";
import { isPrepared } from "../transactions/transaction-steps.ts";
import { DonorChanges } from "./changes.ts";
import { type MovingTable, noRows, rowMoves } from "./moving-table.ts";
import { type Ownership, type OwnershipRow, ownershipOf, pastMovesMax } from "./ownership.ts";
import { changesPage, copyPage, heldPage, leftoversPage, type MovingRows } from "./pages.ts";

const rowField = versioned("the transfer of arcs", 1, transferField);

/** Number of changes at which a donor gives up a move, because its taker does not follow. */
const changesMax = 1_000_000;

type Stage = ArcTransfer["stage"] | "none";

/** The stages that may follow each stage. Nothing leads from a release back to the export. */
const nextStages: Readonly<Record<Stage, readonly Stage[]>> = {
  none: ["exporting", "importing", "purging"],
  exporting: ["exporting", "released", "cancelled"],
  released: ["purging", "none"],
  purging: ["purging", "none"],
  importing: ["importing", "active", "cancelled"],
  active: ["active", "none"],
  cancelled: ["cancelled", "none"],
};

/** The arcs of a shard and its part in a move. `ArcSteps` changes them. */
export class ShardArcs {
  readonly changes: DonorChanges;
  readonly #store: StateStore;
  readonly #tables: ReadonlyMap<number, MovingTable>;
  readonly #flushTables: () => void;
  #ownership: Ownership;
  #transfer: ArcTransfer | null = null;
  #isChanged = false;
  #obstacle: string | null = null;

  /** @param flushTables writes the rows that the moving tables have changed in memory */
  constructor(store: StateStore, tables: readonly MovingTable[], flushTables: () => void) {
    this.changes = new DonorChanges(store);
    this.#store = store;
    this.#tables = new Map(tables.map((table) => [table.table, table]));
    this.#flushTables = flushTables;
    this.#ownership = ownershipOf(store);
    this.reload();
  }

  get ownership(): Ownership {
    return this.#ownership;
  }

  get transfer(): ArcTransfer | null {
    return this.#transfer;
  }

  get status(): ArcStatus {
    const { arcs, newest, lastMove, past } = this.#ownership.row;
    return {
      knowsArcs: arcs !== null,
      newest,
      lastMove,
      last: past.at(-1) ?? null,
      transfer: this.#transfer,
    };
  }

  /** Returns a test for the names that readers see now. Returns undefined if they see all. */
  visible(): ((name: Uint8Array) => boolean) | undefined {
    const ownership = this.#ownership;
    return this.#transfer === null ? undefined : (name) => ownership.owns(name);
  }

  /** Returns whether the result of a command must be `moved`. */
  refuses(command: Command, ledger: Pick<TransactionLedger, "parts">): boolean {
    const wouldLock = command.type === "txn_prepare";
    return (
      this.#ownership.row.arcs !== null &&
      !keysOf(command).every((name) => this.mayChange(name, wouldLock)) &&
      // The release waits for prepared parts, so their transactions must be able to end.
      !isPrepared(ledger, command)
    );
  }

  /** Returns whether a command may change a name now, or lock it for a transaction. */
  mayChange(name: Uint8Array, wouldLock = false): boolean {
    const transfer = this.#transfer;
    if (transfer?.stage !== "exporting") {
      return this.#ownership.owns(name);
    }
    const { changedBytes, changedBytesMax, isDraining, move } = transfer;
    const isSpent = changedBytes + this.changes.notedBytes >= (changedBytesMax ?? Infinity);
    const isHeld = (isSpent || (isDraining && wouldLock)) && containsKey(move.arcs, name);
    return !isHeld && this.#ownership.owns(name);
  }

  /** Returns the rows of the move with this id, or null if the shard has no part in it now. */
  rowsOf(id: number): MovingRows | null {
    const transfer = this.#transfer;
    if (transfer?.move.id !== id) {
      return null;
    }
    const moves = (name: Uint8Array): boolean => containsKey(transfer.move.arcs, name);
    return { store: this.#store, tables: this.#tables, transfer, moves };
  }

  async query(query: ArcsQuery): Promise<ArcsAnswer> {
    const { status } = this;
    const past = query.wanted === "past" ? this.#ownership.row.past : [];
    return { status, past, page: await this.#page(query) };
  }

  async holding(
    { arcs, from }: HoldingQuery,
    ledger: Pick<TransactionLedger, "parts">,
  ): Promise<ArcHolding> {
    const store = this.#store;
    const tables = this.#tables;
    const ownership = this.#ownership;
    const stamps = [...ledger.parts.values()].map(({ attempt }) => attempt.stamp);
    return {
      status: this.status,
      past: ownership.row.past,
      owned: ownership.row.arcs,
      oldestStamp: stamps.length === 0 ? null : Math.min(...stamps),
      page: await heldPage(
        { store, tables, moves: (name) => containsKey(arcs, name) },
        arcs.length === 0 ? { ...from, table: afterTables } : from,
      ),
    };
  }

  #page({ wanted, id, from }: ArcsQuery): RowPage | Promise<RowPage> | null {
    const source = this.rowsOf(id);
    const stage = source?.transfer.stage;
    if (
      source !== null &&
      wanted === "leftovers" &&
      stage !== "exporting" &&
      stage !== "importing"
    ) {
      return leftoversPage(source, from);
    }
    if (source === null || wanted !== "copy" || (stage !== "exporting" && stage !== "released")) {
      return null;
    }
    return from.table >= afterTables
      ? changesPage(source, this.changes, from.change, true)
      : copyPage(source, from, source.transfer.changedBytes);
  }

  /** Begins the shard's part in a move. Returns the reason why it cannot, or null. */
  open({ move, owned }: CommandOf<"arcs_open">): string | null {
    const { shard } = this.#store;
    const arcs = this.#ownership.row.arcs ?? owned;
    if (this.#transfer !== null) {
      return `shard ${shard} has not ended the arc move ${this.#transfer.move.id}`;
    }
    const isDonor = move.from === shard;
    const wrong = isDonor ? difference(move.arcs, arcs) : intersection(move.arcs, arcs);
    if (wrong.length > 0 || isDonor === (move.to === shard)) {
      return `the arcs of shard ${shard} differ from those in the cluster map`;
    }
    this.own({ arcs, newest: move.id });
    this.set(newTransfer(move, isDonor ? "exporting" : "importing"));
    return null;
  }

  /** Replaces the arcs. A transfer to the shard itself then purges the rows of all other arcs. */
  align({ seen, lastMove, owned }: CommandOf<"arcs_align">): void {
    const { row } = this.#ownership;
    if (row.lastMove === seen && (this.#transfer?.stage ?? "released") === "released") {
      const newest = Math.max(row.newest, lastMove);
      const { shard } = this.#store;
      const arcs = difference([{ first: 0, last: circle - 1 }], owned);
      this.own({ arcs: owned, newest, lastMove, past: [] });
      this.set(newTransfer({ id: newest, from: shard, to: shard, arcs }, "purging"));
    }
  }

  /** Changes the ownership. `past` is the move that has changed the arcs. */
  own(change: Partial<OwnershipRow>, past: PastMove | null = null): void {
    const all = [...this.#ownership.row.past, ...(past === null ? [] : [past])];
    this.#ownership = this.#ownership.change(this.#store, {
      past: all.slice(-pastMovesMax),
      ...change,
    });
  }

  /** Replaces the transfer. Null ends it. */
  set(transfer: ArcTransfer | null): void {
    const from = this.#transfer?.stage ?? "none";
    const to = transfer?.stage ?? "none";
    assert(
      nextStages[from].includes(to),
      `an arc move of shard ${this.#store.shard} goes from the stage ${from} to ${to}`,
    );
    this.#use(transfer);
    this.#isChanged = true;
  }

  #use(transfer: ArcTransfer | null): void {
    this.#transfer = transfer;
    this.#store.onChange =
      transfer?.stage === "exporting" ? (table, row) => this.#noteChange(table, row) : null;
  }

  /** Ends a log entry. Call after its last command. */
  endEntry(): void {
    if (this.#transfer?.stage === "exporting") {
      this.settle();
    }
  }

  /**
   * Writes all rows of the moving tables, and records their changes. Replicas otherwise write some
   * rows at different entries, and would number the changes differently.
   */
  settle(): void {
    this.#flushTables();
    const transfer = this.#transfer;
    if (
      transfer?.stage !== "exporting" ||
      (this.changes.notedBytes === 0 && this.#obstacle === null)
    ) {
      return;
    }
    const counters = this.changes.write(transfer);
    const tooMany = `shard ${transfer.move.to} is more than ${changesMax} changes behind`;
    const obstacle = this.#obstacle ?? (counters.changes > changesMax ? tooMany : null);
    this.#obstacle = null;
    this.set({
      ...transfer,
      ...counters,
      obstacle,
      stage: obstacle === null ? "exporting" : "cancelled",
    });
  }

  /** Writes the row of the transfer, if it has changed. */
  flush(): void {
    if (!this.#isChanged) {
      return;
    }
    this.#isChanged = false;
    this.#store.set(stateTable.transfer, soleRow, rowField.write, this.#transfer);
  }

  /** Reads everything from the current state. */
  reload(): void {
    this.#ownership = ownershipOf(this.#store);
    this.#use(transferOf(this.#store));
    this.#isChanged = false;
  }

  #noteChange(number: number, row: StateRow): void {
    const table = this.#tables.get(number);
    const arcs = this.#transfer?.move.arcs ?? [];
    const moves = (name: Uint8Array): boolean => containsKey(arcs, name);
    if (table !== undefined) {
      this.#obstacle ??= table.obstacle?.(row, moves) ?? null;
      if (rowMoves(table, row, moves)) {
        this.changes.note(number, row.key, row.body.length);
      }
    }
  }
}

function newTransfer(move: ArcMove, stage: ArcTransfer["stage"]): ArcTransfer {
  const ofDonor = { changes: 0, changedBytes: 0, changedBytesMax: null, isDraining: false };
  const ofTaker = { cursor: firstCursor, rows: noRows, keys: 0, bytes: 0 };
  return { move, stage, obstacle: null, ...ofDonor, ...ofTaker };
}

/** Returns the transfer in a state, or null. */
export function transferOf(state: Pick<StateStore, "get">): ArcTransfer | null {
  const body = state.get(stateTable.transfer, soleRow);
  return body === null ? null : decodeWith(rowField.read, Buffer.from(body));
}
