import { type Arcs, contains, hashOf } from "../../cluster/sharding/arcs.ts";
import {
  type CompiledRule,
  compileRules,
  type RoutingRule,
} from "../../cluster/sharding/routing.ts";
import * as field from "../codec/fields.ts";
import { decodeWith } from "../codec/wire-codec.ts";
import { type PastMove, pastMoveField } from "../commands/arc-commands.ts";
import { arcsField, routingRuleField } from "../commands/job-codec.ts";
import type { StateStore } from "../state/state-store.ts";
import { soleRow, stateTable } from "../state/state-tables.ts";

/** The row that says for which keys a shard answers. */
export interface OwnershipRow {
  /**
   * Null before the shard's first move. It then answers for every key, because no cluster map has
   * ever sent it a key that it does not have now.
   */
  readonly arcs: Arcs | null;
  /** A copy of the routing rules, because applying a command must not read the node's map. */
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
    routing: field.list(routingRuleField, 2),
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
  readonly #rules: readonly CompiledRule[];

  constructor(row: OwnershipRow) {
    this.row = row;
    this.lastMove = row.lastMove;
    this.#rules = compileRules(row.routing);
  }

  /** Returns whether the shard answers for a key, a lock or a TTL group with this name. */
  owns(name: Uint8Array): boolean {
    const { arcs } = this.row;
    const hash = arcs === null ? null : hashOf(name, this.#rules);
    return arcs === null || hash === null || contains(arcs, hash);
  }

  /** Returns whether a name is in these arcs. One that a rule assigns to a shard is in none. */
  isIn(arcs: Arcs, name: Uint8Array): boolean {
    const hash = hashOf(name, this.#rules);
    return hash !== null && contains(arcs, hash);
  }

  /** Stores a changed row, and returns the new ownership. */
  change(store: StateStore, change: Partial<OwnershipRow>): Ownership {
    const row = { ...this.row, ...change };
    store.put(store.find(stateTable.ownership, soleRow), rowField.write, row);
    return new Ownership(row);
  }
}

/** Returns the ownership in a state. */
export function ownershipOf(state: Pick<StateStore, "get">): Ownership {
  const body = state.get(stateTable.ownership, soleRow);
  return new Ownership(
    body === null
      ? { arcs: null, routing: [], newest: 0, lastMove: 0, past: [] }
      : decodeWith(rowField.read, body),
  );
}
