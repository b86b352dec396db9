import { difference, union } from "../../cluster/sharding/arcs.ts";
import { noRoutingRules } from "../../cluster/sharding/routing.ts";
import { CodecError } from "../codec/wire-codec.ts";
import {
  bytesOfRows,
  isSameCursor,
  type ArcMark,
  type MovedRow,
  type PastMove,
  type ArcTransfer,
} from "../commands/arc-commands.ts";
import type { CommandOf, Result } from "../commands/commands.ts";
import type { StateStore, TableOptions } from "../state/state-store.ts";
import { stateTable } from "../state/state-tables.ts";
import type { TransactionLedger } from "../transactions/ledger.ts";
import { added, type MovingTable, rowMoves, storeRow, sumOf } from "./moving-table.ts";
import { changesPage, hasForeignRows, type MovingRows, scratchTables } from "./pages.ts";
import type { ShardArcs } from "./shard-arcs.ts";

interface ArcStepsOptions extends TableOptions {
  readonly arcs: ShardArcs;
  readonly ledger: Pick<TransactionLedger, "parts">;
  /** Returns whether the shard has idempotency keys of feature level 1, which name no key. */
  readonly hasOldAnswers: () => boolean;
  /** Returns whether the present log entry has a time. */
  readonly hasTime: () => boolean;
  /** Called when a release or an activation has changed the arcs. Must not throw. */
  readonly onMoved: (past: PastMove) => void;
  /** Called when keys may have become visible without a move. */
  readonly onAligned: () => void;
  /** Returns monotonic milliseconds. */
  readonly clock: () => number;
}

/** Maximum size of the changes that a release returns. They always fit into one page. */
const releaseBytesMax = 128 * 1024;
/** Time after which a donor accepts all changes again, unless the mover renews the throttling. */
const throttleMs = 1000;

type Answer = Result<"arcs">;

/** Applies the commands of arc moves; see README.md. */
export class ArcSteps {
  readonly #options: ArcStepsOptions;
  /** When the mover has last renewed the throttling of changes, by this replica's clock. */
  #throttledMs = -Infinity;

  constructor(options: ArcStepsOptions) {
    this.#options = options;
  }

  open(command: CommandOf<"arcs_open">): Answer {
    const { arcs, store, hasOldAnswers } = this.#options;
    arcs.settle();
    if (command.routing.length > 0) {
      return this.#answer(noRoutingRules);
    }
    if (command.move.id <= arcs.status.newest) {
      return this.#answer();
    }
    return this.#answer(
      command.move.from === store.shard && hasOldAnswers()
        ? `shard ${store.shard} keeps idempotency keys from before an upgrade, until they expire`
        : arcs.open(command),
    );
  }

  store({ id, from, to, rows, released }: CommandOf<"arcs_store">): Answer {
    const { arcs, store, nextRevision } = this.#options;
    const target = this.#rowsAtStage(id, "importing");
    if (target === null || !isSameCursor(target.transfer.cursor, from)) {
      return this.#answer();
    }
    if (!rows.every((row) => isValid(target, row))) {
      return this.#answer(`shard ${store.shard} has received a row that is not part of the move`);
    }
    const needsTime = ({ table, body }: MovedRow): boolean =>
      body !== null && target.tables.get(table)?.needsTime?.(body) === true;
    if (!this.#options.hasTime() && rows.some(needsTime)) {
      // The donor has reached the next feature level first. The mover sends the page again.
      return this.#answer();
    }
    const transfer = rows.reduce((before, row) => imported(target, before, row), {
      ...target.transfer,
      cursor: { ...to, key: Buffer.from(to.key) },
    } as ArcTransfer);
    arcs.set(released === null ? transfer : { ...transfer, stage: "active" });
    if (released !== null) {
      // Revisions and tokens of the moved names must keep growing.
      if (nextRevision() <= released.revision) {
        store.nextRevision(released.revision);
      }
      const activated = { ...this.#mark(), rows: transfer.rows };
      this.#move(union, { move: transfer.move, released, activated });
    }
    return this.#answer();
  }

  pace({ id, bytes }: CommandOf<"arcs_pace">): Answer {
    const transfer = this.#rowsAtStage(id, "exporting")?.transfer;
    if (transfer !== undefined) {
      const changedBytesMax =
        bytes === null ? null : Math.min(Number.MAX_SAFE_INTEGER, transfer.changedBytes + bytes);
      this.#hold({
        ...transfer,
        changedBytesMax,
        isDraining: bytes !== null && transfer.isDraining,
      });
    }
    return this.#answer();
  }

  release({ id, change }: CommandOf<"arcs_release">): Answer {
    const { arcs, ledger, nextRevision } = this.#options;
    const source = this.#rowsAtStage(id, "exporting");
    if (source === null) {
      return this.#answer();
    }
    const { transfer, moves } = source;
    const isLocked = [...ledger.parts.values()].some(({ locks }) =>
      locks.some(({ name }) => moves(Buffer.from(name, "latin1"))),
    );
    if (isLocked) {
      this.#hold({ ...transfer, isDraining: true });
      return this.#answer("a transaction has locked keys of the arcs");
    }
    const bytesBefore = arcs.changes.at(change)?.bytesBefore ?? transfer.changedBytes;
    if (transfer.changedBytes - bytesBefore > releaseBytesMax) {
      return this.#answer();
    }
    const { rows } = changesPage(source, arcs.changes, change, false);
    nextRevision();
    arcs.set({ ...transfer, stage: "released", changedBytesMax: null, isDraining: false });
    this.#move(difference, { move: transfer.move, released: this.#mark(), activated: null });
    return { ...this.#answer(), rows };
  }

  /** The mover cancels the taker only after the donor has confirmed that it will never release. */
  cancel({ id }: CommandOf<"arcs_cancel">): Answer {
    const { arcs } = this.#options;
    const transfer = (this.#rowsAtStage(id, "exporting") ?? this.#rowsAtStage(id, "importing"))
      ?.transfer;
    if (transfer !== undefined) {
      arcs.set({ ...transfer, stage: "cancelled" });
    } else if (id > arcs.status.newest) {
      // The command that opens the move may still be on its way.
      arcs.own({ newest: id });
    }
    return this.#answer();
  }

  align(command: CommandOf<"arcs_align">): Answer {
    this.#options.arcs.settle();
    if (command.routing.length > 0) {
      return this.#answer(noRoutingRules);
    }
    this.#options.arcs.align(command);
    this.#options.onAligned();
    return this.#answer();
  }

  purge({ id, rows, isLast }: CommandOf<"arcs_purge">): Answer {
    const { arcs, store } = this.#options;
    arcs.settle();
    const source = arcs.rowsOf(id);
    const stage = source?.transfer.stage;
    if (source === null || stage === "exporting" || stage === "importing") {
      return this.#answer();
    }
    store.stored.readingOnce(() => rows.forEach((row) => purge(source, row)));
    const next = { ...source.transfer, ...(stage === "released" && { stage: "purging" as const }) };
    arcs.set(isLast ? null : next);
    return this.#answer();
  }

  /** Returns the command that ends the throttling when the mover has gone, or null. */
  due(): CommandOf<"arcs_pace"> | null {
    const { arcs, clock } = this.#options;
    const { transfer } = arcs;
    const holds =
      transfer?.stage === "exporting" && (transfer.isDraining || transfer.changedBytesMax !== null);
    if (!holds || clock() - this.#throttledMs < throttleMs) {
      return null;
    }
    this.#throttledMs = clock();
    return { type: "arcs_pace", id: transfer.move.id, bytes: null };
  }

  #hold(transfer: ArcTransfer): void {
    this.#options.arcs.set(transfer);
    this.#throttledMs = this.#options.clock();
  }

  /** Returns the rows of a move if the shard is at this stage of it, and null otherwise. */
  #rowsAtStage(id: number, stage: ArcTransfer["stage"]): MovingRows | null {
    const { arcs } = this.#options;
    arcs.settle();
    return arcs.transfer?.stage === stage ? arcs.rowsOf(id) : null;
  }

  #move(change: typeof difference, past: PastMove): void {
    const { arcs, onMoved } = this.#options;
    arcs.own(
      { arcs: change(arcs.ownership.row.arcs ?? [], past.move.arcs), lastMove: past.move.id },
      past,
    );
    onMoved(past);
  }

  #mark(): ArcMark {
    const { position, revision } = this.#options.store;
    return { position, revision };
  }

  #answer(refusal: string | null = null): Answer {
    return { type: "arcs", status: this.#options.arcs.status, refusal, rows: null };
  }
}

/** Returns whether a row can be read, and belongs to the moving arcs. */
function isValid({ tables, moves }: MovingRows, { table, key, body }: MovedRow): boolean {
  const moving = tables.get(table);
  if (moving === undefined || body === null) {
    return moving !== undefined;
  }
  try {
    moving.comparedBytes?.({ key, body });
    return rowMoves(moving, { key, body }, moves);
  } catch (error) {
    if (error instanceof CodecError) {
      return false;
    }
    throw error;
  }
}

/** Stores one row in the taker, and returns the transfer with its new counters. */
function imported(
  target: MovingRows,
  before: ArcTransfer,
  { table, key, body }: MovedRow,
): ArcTransfer {
  const moving = target.tables.get(table);
  const old = target.store.get(table, key);
  if (
    moving === undefined ||
    (old !== null && !rowMoves(moving, { key, body: old }, target.moves))
  ) {
    return before;
  }
  const without =
    old === null ? before.rows : added(before.rows, sumOf(moving, { key, body: old }), -1);
  const keys = table === stateTable.keys ? Number(body !== null) - Number(old !== null) : 0;
  write(target.store, moving, key, body);
  return {
    ...before,
    rows: body === null ? without : added(without, sumOf(moving, { key, body })),
    keys: before.keys + keys,
    bytes: before.bytes + bytesOfRows([{ key, body }]),
  };
}

/** Deletes a row, unless the shard still needs it. */
function purge(source: MovingRows, { table, key }: MovedRow): void {
  const { store, tables, transfer, moves } = source;
  const moving = hasForeignRows(transfer, source) ? tables.get(table) : undefined;
  const body = moving === undefined ? null : store.get(table, key);
  if (moving !== undefined && body !== null && rowMoves(moving, { key, body }, moves)) {
    write(store, moving, key, null);
  } else if (body !== null && moving?.shared?.is(body) === true) {
    moving.shared.purge({ key, body }, moves);
  } else if (scratchTables.includes(table)) {
    storeRow(store, table, key, null);
  }
}

function write(
  store: StateStore,
  moving: MovingTable,
  key: Uint8Array,
  body: Uint8Array | null,
): void {
  if (moving.store === undefined) {
    storeRow(store, moving.table, key, body);
  } else {
    moving.store(key, body);
  }
}
