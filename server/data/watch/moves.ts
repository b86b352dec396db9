import { type Arcs, containsKey, hashCount } from "../../../cluster/sharding/arcs.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { type Ownership, pastMovesMax } from "../../../storage/arcs/ownership.ts";
import type { WatchFilter } from "../../base/api/service.ts";
import { exactKeysOf } from "./filter.ts";

/** An arc move of one shard, and its effect on the keys of one watch. */
export interface WatchedMove {
  readonly id: number;
  readonly from: ShardId;
  readonly to: ShardId;
  /** Index of the release in the donor's log. */
  readonly released: number;
  /** Index of the release or the activation in the log of this shard. */
  readonly index: number;
  /** Whether the arcs can contain watched keys. */
  readonly isWatched: boolean;
  /** Whether the shard owned watched keys before the move, and whether it did afterwards. */
  readonly ownedBefore: boolean;
  readonly ownedAfter: boolean;
}

/** The moves that a shard remembers, the oldest first. */
export type ShardMoves = readonly WatchedMove[];

/** Returns the id of the last of these moves, or 0. */
export function lastMoveOf(moves: ShardMoves): number {
  return moves.at(-1)?.id ?? 0;
}

/** Returns whether the shard still remembers all of its moves after the move with this id. */
export function remembersSince(moves: ShardMoves, id: number): boolean {
  return moves.length < pastMovesMax || (moves[0]?.id ?? 0) <= id + 1;
}

/** The result of `movesOf` for prefixes, which all such watches share. */
const ofPrefixes = new WeakMap<Ownership, ShardMoves>();

/**
 * Returns the moves of a shard as they concern a filter. Every move concerns a prefix. The shard's
 * `lastMove` must not be 0.
 */
export function movesOf(shard: ShardId, ownership: Ownership, filter: WatchFilter): ShardMoves {
  const keys = exactKeysOf(filter);
  if (keys === null) {
    const moves = ofPrefixes.get(ownership) ?? traced(shard, ownership, hashCount);
    ofPrefixes.set(ownership, moves);
    return moves;
  }
  return traced(shard, ownership, (arcs) => keys.filter((key) => containsKey(arcs, key)).length);
}

/**
 * Undoes the moves one by one, to find out when the shard owned watched keys.
 *
 * @param count returns the number of watched keys or hashes in some arcs
 */
function traced(shard: ShardId, { row }: Ownership, count: (arcs: Arcs) => number): ShardMoves {
  let owned = count(row.arcs ?? []);
  if (row.past.length === 0) {
    // A recovery has replaced the arcs, and has emptied the history. Only the id matters.
    const marks = { id: row.lastMove, from: shard, to: shard, released: 0, index: 0 };
    return [{ ...marks, isWatched: false, ownedBefore: owned > 0, ownedAfter: owned > 0 }];
  }
  const newestFirst = row.past.toReversed().map(({ move, released, activated }) => {
    const [moved, ownedAfter] = [count(move.arcs), owned > 0];
    owned += activated === null ? moved : -moved;
    return {
      id: move.id,
      from: move.from,
      to: move.to,
      released: released.position,
      index: (activated ?? released).position,
      isWatched: moved > 0,
      ownedBefore: owned > 0,
      ownedAfter,
    };
  });
  return newestFirst.reverse();
}
