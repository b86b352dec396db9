import type { ArcMove, Arcs } from "../../cluster/sharding/arcs.ts";
import type { RoutingRule } from "../../cluster/sharding/routing.ts";
import { LogIndex, type Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { keyDeadlinesTable, userKeysTable } from "../disk/keys.ts";
import { type CommandDescriptions, ofNodes } from "./description.ts";
import { arcMoveField, arcsField, routingField } from "./reconfiguration-codec.ts";

/*
 * The steps of an arc move, from its donor to its taker. storage/arcs/README.md explains them. A
 * step that does not fit the shard's stage changes nothing, so any step can be repeated or late.
 */

/** A row on its way to the taker. A null body means that the row does not exist. */
export interface MovedRow {
  readonly table: number;
  readonly key: Uint8Array;
  readonly body: Uint8Array | null;
}

/** Returns the size of the keys and bodies of rows. */
export function bytesOfRows(rows: readonly Pick<MovedRow, "key" | "body">[]): number {
  return rows.reduce((sum, { key, body }) => sum + key.length + (body?.length ?? 0), 0);
}

/** A position in the rows of a move: first the tables in ascending order, then the changes. */
export interface RowCursor {
  /** `afterTables` when all tables are read. */
  readonly table: number;
  readonly key: Uint8Array;
  /** Number of the next change. */
  readonly change: number;
}

/** Higher than the number of any table. */
export const afterTables = 256;
/** The cursor before the first row. */
export const firstCursor: RowCursor = { table: 0, key: new Uint8Array(0), change: 0 };

/** Returns whether two cursors are at the same position. */
export function isSameCursor(a: RowCursor, b: RowCursor): boolean {
  return a.table === b.table && a.change === b.change && Buffer.compare(a.key, b.key) === 0;
}

/** The number of some rows, and the sum of their checksums. */
export interface RowSum {
  readonly count: number;
  readonly sum: number;
}

/** The entry of a shard's log at which its arcs changed. */
export interface ArcMark {
  /** See `StateStore.position`. */
  readonly position: LogIndex;
  readonly revision: Revision;
}

/** A move that has changed the arcs of a shard. */
export interface PastMove {
  readonly move: ArcMove;
  /** The donor's release. */
  readonly released: ArcMark;
  /** The taker's activation, and the rows that it had then. Null in the donor. */
  readonly activated: (ArcMark & { readonly rows: RowSum }) | null;
}

/**
 * A donor goes from `exporting` to `released` and `purging`, a taker from `importing` to `active`.
 * In their first stage, both can become `cancelled`.
 */
export const transferStages = [
  "exporting",
  "released",
  "purging",
  "importing",
  "active",
  "cancelled",
] as const;

/** A shard's part in a move that has not ended there. */
export interface ArcTransfer {
  readonly move: ArcMove;
  readonly stage: (typeof transferStages)[number];
  /** The reason why the donor has cancelled the move by itself, or null. */
  readonly obstacle: string | null;
  /** Donor: number and size of the changes to rows of the arcs. */
  readonly changes: number;
  readonly changedBytes: number;
  /** Donor: the `changedBytes` from which it refuses changes. Null: it refuses none. */
  readonly changedBytesMax: number | null;
  /** Donor: whether it refuses new key locks on the arcs. */
  readonly isDraining: boolean;
  /** Taker: the cursor up to which it has the rows, and their sum. */
  readonly cursor: RowCursor;
  readonly rows: RowSum;
  /** Taker: number of keys that it has, and size of all rows that it has received. */
  readonly keys: number;
  readonly bytes: number;
}

/** The current and the past moves of a shard. */
export interface ArcStatus {
  /** Whether the shard has stored its arcs. Before its first move, it has not. */
  readonly knowsArcs: boolean;
  /** The highest id of a move that the shard has opened or cancelled. */
  readonly newest: number;
  /** See `Ownership.lastMove`. Only a recovery makes it differ from the id of `last`. */
  readonly lastMove: number;
  readonly last: PastMove | null;
  readonly transfer: ArcTransfer | null;
}

/** The commands of a move. `id` is that of the move. */
export type ArcCommand =
  /**
   * Opens the move in the taker, then in the donor. `owned` counts only in a shard's first move.
   */
  | {
      readonly type: "arcs_open";
      readonly move: ArcMove;
      readonly owned: Arcs;
      readonly routing: readonly RoutingRule[];
    }
  /** Gives the taker the rows between two cursors. With `released`, it also activates the arcs. */
  | {
      readonly type: "arcs_store";
      readonly id: number;
      readonly from: RowCursor;
      readonly to: RowCursor;
      readonly rows: readonly MovedRow[];
      readonly released: ArcMark | null;
    }
  /** Lets the donor accept this many more bytes of changes. Null ends all refusals. */
  | { readonly type: "arcs_pace"; readonly id: number; readonly bytes: number | null }
  /** The point of no return. Returns the rows that have changed from the number `change` on. */
  | { readonly type: "arcs_release"; readonly id: number; readonly change: number }
  | { readonly type: "arcs_cancel"; readonly id: number }
  /**
   * After a recovery, gives a shard the arcs that the map says, if its last move is still `seen`.
   * Its other rows must then be purged.
   */
  | {
      readonly type: "arcs_align";
      readonly seen: number;
      readonly lastMove: number;
      readonly owned: Arcs;
      readonly routing: readonly RoutingRule[];
    }
  /** Deletes rows that the move has left behind. The last command ends the shard's part. */
  | {
      readonly type: "arcs_purge";
      readonly id: number;
      readonly rows: readonly MovedRow[];
      readonly isLast: boolean;
    };

/** Every command of a move has the same type of result. */
export type ArcResultTypes = Record<ArcCommand["type"], "arcs">;

/** The results that only exist because arcs move. */
export type ArcResult =
  | {
      readonly type: "arcs";
      readonly status: ArcStatus;
      /** The reason why the step has changed nothing, if the status does not tell it. */
      readonly refusal: string | null;
      /** The last changes, if this step has released the arcs. */
      readonly rows: readonly MovedRow[] | null;
    }
  /**
   * Any command can have this result: one of its names is moving, or belongs to another shard. The
   * command has changed nothing, and its Idempotency-Key is unused.
   */
  | { readonly type: "moved" };

/** Reads the status of a shard, and the next rows of a move. */
export interface ArcsQuery {
  readonly type: "arcs";
  /** `copy`: rows for the taker. `leftovers`: rows to purge, without their bodies. */
  readonly wanted: "status" | "copy" | "leftovers" | "past";
  readonly id: number;
  readonly from: RowCursor;
}

/** Reads what a shard holds, and its next rows in `arcs`, whether it owns them or not. */
export interface HoldingQuery {
  readonly type: "holding";
  readonly arcs: Arcs;
  readonly from: RowCursor;
}

/** The arcs of a shard, as an alignment needs them. */
export interface ArcHolding {
  readonly status: ArcStatus;
  readonly past: readonly PastMove[];
  /** Null if the shard has not stored its arcs. */
  readonly owned: Arcs | null;
  /** The lowest stamp of a transaction that has locked names, or null. */
  readonly oldestStamp: number | null;
  readonly page: RowPage;
}

/** Some rows of a move. */
export interface RowPage {
  readonly rows: readonly MovedRow[];
  readonly next: RowCursor;
  /** Whether nothing follows now. */
  readonly isLast: boolean;
  /** Size of the changes that follow. */
  readonly behindBytes: number;
  /** The sum of leftovers. */
  readonly sum: RowSum;
  /** The reason why these rows cannot move, or null. */
  readonly obstacle: string | null;
}

const { bool, bytes, list, optional, struct, text, uint } = field;
const cursor = struct<RowCursor>({ table: uint, key: bytes, change: uint });
const rows = list(struct<MovedRow>({ table: uint, key: bytes, body: optional(bytes) }));
const sum = struct<RowSum>({ count: uint, sum: uint });
const markFields = { position: field.checked(uint, LogIndex), revision: field.floor };
const mark = struct<ArcMark>(markFields);

/** The binary form of a past move. */
export const pastMoveField: field.Field<PastMove> = struct<PastMove>({
  move: arcMoveField,
  released: mark,
  activated: optional(struct({ ...markFields, rows: sum })),
});

/** The binary form of a transfer. */
export const transferField: field.Field<ArcTransfer> = struct<ArcTransfer>({
  move: arcMoveField,
  stage: field.oneOf("stage of a move", transferStages),
  obstacle: optional(text),
  changes: uint,
  changedBytes: uint,
  changedBytesMax: optional(uint),
  isDraining: bool,
  cursor,
  rows: sum,
  keys: uint,
  bytes: uint,
});

const page = struct<RowPage>({
  rows,
  next: cursor,
  isLast: bool,
  behindBytes: uint,
  sum,
  obstacle: optional(text),
});

const status = struct<ArcStatus>({
  knowsArcs: bool,
  newest: uint,
  lastMove: uint,
  last: optional(pastMoveField),
  transfer: optional(transferField),
});

/** Clients wait for these steps, so they are never throttled, nor refused for lack of resources. */
const ofMoves = { ...ofNodes, share: () => "light" as const };

/** The descriptions of these commands, for the command table. */
export const arcDescriptions: CommandDescriptions<ArcCommand> = {
  arcs_open: {
    ...ofMoves,
    code: 40,
    fields: { move: arcMoveField, owned: arcsField, routing: routingField },
  },
  arcs_store: {
    ...ofMoves,
    code: 41,
    fields: { id: uint, from: cursor, to: cursor, rows, released: optional(mark) },
    grows: ({ released }) => released === null,
    deadline: ({ rows, released }) =>
      released === null &&
      rows.some(({ table, body }) => table === keyDeadlinesTable && body !== null)
        ? "key"
        : null,
    share: ({ from }) => (from.table < afterTables ? "heavy" : "light"),
  },
  arcs_pace: { ...ofMoves, code: 42, fields: { id: uint, bytes: optional(uint) } },
  arcs_release: { ...ofMoves, code: 43, fields: { id: uint, change: uint } },
  arcs_cancel: { ...ofMoves, code: 44, fields: { id: uint } },
  arcs_align: {
    ...ofMoves,
    code: 46,
    fields: { seen: uint, lastMove: uint, owned: arcsField, routing: routingField },
  },
  arcs_purge: {
    ...ofMoves,
    code: 45,
    fields: { id: uint, rows, isLast: bool },
    reads: ({ rows }, sizes) =>
      rows.reduce(
        (sum, { table, key }) => sum + (table === userKeysTable ? sizes.ofKey(key) : 0),
        0,
      ),
    share: ({ rows }) => (rows.length === 0 ? "light" : "heavy"),
  },
};

/** The forms of the results. */
export const arcResultForms: field.Forms<ArcResult> = {
  moved: { code: 50, fields: {} },
  arcs: { code: 51, fields: { status, refusal: optional(text), rows: optional(rows) } },
};

const wanted = field.oneOf("kind of rows", ["status", "copy", "leftovers", "past"] as const);

/** The forms of the queries. */
export const arcQueryForms: field.Forms<ArcsQuery | HoldingQuery> = {
  arcs: { code: 11, fields: { wanted, id: uint, from: cursor } },
  holding: { code: 17, fields: { arcs: arcsField, from: cursor } },
};

/** The answer to an `ArcsQuery`. It has no page if the move is not at the right stage. */
export interface ArcsAnswer {
  readonly status: ArcStatus;
  readonly page: RowPage | null;
  /** The moves that the shard remembers, if the query has asked for them. */
  readonly past: readonly PastMove[];
}

/** The fields of the answer. */
export const arcsAnswerFields: field.Fields<ArcsAnswer> = {
  status,
  past: list(pastMoveField),
  page: optional(page),
};

/** The fields of a holding. */
export const holdingFields: field.Fields<ArcHolding> = {
  status,
  past: list(pastMoveField),
  owned: optional(arcsField),
  oldestStamp: optional(uint),
  page,
};
