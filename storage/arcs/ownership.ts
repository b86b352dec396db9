import { type Arcs, containsKey } from "../../cluster/sharding/arcs.ts";
import { noRoutingRules, type RoutingRule } from "../../cluster/sharding/routing.ts";
import * as field from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import { type PastMove, pastMoveField } from "../commands/arc-commands.ts";
import { arcsField, routingField } from "../commands/reconfiguration-codec.ts";
import { StoreFailure } from "../disk/failure.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

/** The row that says for which keys a shard answers. */
export interface OwnershipRow {
  /**
   * Null before the shard's first move. It then answers for every key, because no cluster map has
   * ever sent it a key that it does not have now.
   */
  readonly arcs: Arcs | null;
  /** Always empty. */
  readonly routing: readonly RoutingRule[];
  /** The highest id of a move that the shard has opened or cancelled. */
  readonly newest: number;
  readonly lastMove: number;
  /** The latest moves that changed the arcs, the oldest first. */
  readonly past: readonly PastMove[];
}

/** Number of moves that a shard remembers. Watches can resume across as many. */
export const pastMovesMax = 64;

const rowField = field.versioned(
  "the ownership of a shard",
  1,
  field.struct<OwnershipRow>({
    arcs: field.optional(arcsField),
    routing: routingField,
    newest: field.uint,
    lastMove: field.uint,
    past: field.list(pastMoveField),
  }),
);

/** The keys of a shard at one moment. It is immutable, so a scan can keep it. */
export class Ownership {
  readonly row: OwnershipRow;
  /** The id of the last move that changed the arcs, or 0; see `ShardRecord.lastMove`. */
  readonly lastMove: number;

  constructor(row: OwnershipRow) {
    this.row = row;
    this.lastMove = row.lastMove;
  }

  /** Returns whether the shard answers for a key, a lock or a TTL group with this name. */
  owns(name: Uint8Array): boolean {
    const { arcs } = this.row;
    return arcs === null || containsKey(arcs, name);
  }

  /** Stores a changed row, and returns the new ownership. */
  change(store: StateStore, change: Partial<OwnershipRow>): Ownership {
    const row = { ...this.row, ...change };
    store.write(stateTable.ownership, soleRow, rowField.write, row);
    return new Ownership(row);
  }
}

/** Returns the ownership in a state. Throws a StoreFailure if the row has routing rules. */
export function ownershipOf(state: Pick<StateStore, "get">): Ownership {
  const body = state.get(stateTable.ownership, soleRow);
  if (body === null) {
    return new Ownership({ arcs: null, routing: [], newest: 0, lastMove: 0, past: [] });
  }
  const row = decodeWith(rowField.read, body);
  if (row.routing.length > 0) {
    throw new StoreFailure("other_format", `the keys of a shard are unknown: ${noRoutingRules}`);
  }
  return new Ownership(row);
}
