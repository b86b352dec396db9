import {
  type ArcMove,
  type Arcs,
  arcsOf,
  difference,
  intersection,
  union,
} from "../../cluster/sharding/arcs.ts";
import type { ClusterMap } from "../../cluster/sharding/cluster-map.ts";
import { isDataShard, lastMoveOf, nextShardId } from "../../cluster/sharding/shard-changes.ts";
import { metaShard, type ShardId } from "../../cluster/types.ts";
import {
  afterTables,
  type ArcStatus,
  type ArcHolding,
  type ArcMark,
  type PastMove,
  type ArcTransfer,
} from "../commands/arc-commands.ts";
import { pastMovesMax } from "./ownership.ts";

/* Finds the newest rows of each arc after a recovery; see README.md. */

/** The arcs that each data shard holds. Null stands for a shard that starts without rows. */
export type Holdings = ReadonlyMap<ShardId, ArcHolding | null>;

/** Arcs whose rows a shard holds, or may hold. */
export interface ArcSource {
  readonly shard: ShardId;
  readonly arcs: Arcs;
}

/**
 * Arcs that the map gives to `shard`, and that lose more than that shard's last writes. `keys`: no
 * shard holds their rows. `writes`: they go back to the time of a move.
 */
export interface LostArcs extends ArcSource {
  readonly kind: "keys" | "writes";
}

/** Returns the move that gives a shard the rows of any other shards. It is never activated. */
export function refillOf(id: number, to: ShardId, arcs: Arcs): ArcMove {
  return { id, from: metaShard, to, arcs };
}

/** Returns whether a transfer belongs to a move of `refillOf`. */
export function isRefill(transfer: ArcTransfer | null): boolean {
  return transfer?.move.from === metaShard;
}

/** Returns whether the arcs of a shard may differ from those in the map. */
export function mayDifferFromMap(
  map: Pick<ClusterMap, "shards">,
  id: ShardId,
  status: ArcStatus,
): boolean {
  return status.lastMove !== lastMoveOf(map, id) || isRefill(status.transfer);
}

/** Returns the arcs that a shard owns or has released, and whose rows it still has completely. */
export function heldArcs({ owned, status: { transfer } }: ArcHolding): Arcs {
  return union(owned ?? [], transfer?.stage === "released" ? transfer.move.arcs : []);
}

/** Returns the donor's release if a taker lacks only the last changes of that move, or null. */
export function missedRelease(
  { transfer }: ArcStatus,
  ofDonor: readonly PastMove[],
): ArcMark | null {
  const isCopied = transfer?.stage === "importing" && transfer.cursor.table >= afterTables;
  const past = isCopied ? ofDonor.find(({ move }) => move.id === transfer.move.id) : undefined;
  return past?.released ?? null;
}

/** Returns a number that is higher for the newer of two shards that hold the same arc. */
export function rankOf(holding: ArcHolding): number {
  const { lastMove, transfer } = holding.status;
  return isUnmoved(holding) ? -1 : lastMove - Number(transfer?.stage === "released");
}

/** Returns the shards with the newest rows of some arcs, in the order of their ids. */
export function sourcesOf(
  arcs: Arcs,
  holdings: ReadonlyMap<ShardId, ArcHolding>,
): readonly ArcSource[] {
  const sources: ArcSource[] = [];
  let open = arcs;
  for (const [shard, holding] of [...holdings].sort(([, a], [, b]) => rankOf(b) - rankOf(a))) {
    sources.push({
      shard,
      arcs: isUnmoved(holding) ? open : intersection(open, heldArcs(holding)),
    });
    open = difference(open, heldArcs(holding));
  }
  return sources.filter((source) => source.arcs.length > 0).sort((a, b) => a.shard - b.shard);
}

/** Returns what an alignment would lose. A shard that `holdings` lacks agrees with the map. */
export function lostArcs(
  map: ClusterMap,
  holdings: Holdings,
  wasAligned: boolean,
): readonly LostArcs[] {
  const living = [...holdings].flatMap(([id, holding]) => (holding ? [{ id, holding }] : []));
  const astray = living.filter(({ id, holding }) => mayDifferFromMap(map, id, holding.status));
  const held = joined(living.map(({ holding }) => heldArcs(holding)));
  const unheld = difference(joined(astray.map(({ id }) => arcsOf(map.shards, id))), held);
  // An earlier alignment has made the shards forget their moves.
  const lacking =
    wasAligned || unheld.length === 0 ? unheld : withoutFounding(unheld, map, holdings);
  const copied = joined(
    astray.map(({ holding: { status } }) => {
      const move = status.transfer?.move;
      return move && missedRelease(status, holdings.get(move.from)?.past ?? []) ? move.arcs : [];
    }),
  );
  const [gone, older] = [difference(lacking, copied), intersection(lacking, copied)];
  const ahead = joined(
    astray
      .filter(({ id, holding }) => holding.status.lastMove > lastMoveOf(map, id))
      .map(({ id, holding }) => difference(holding.owned ?? [], arcsOf(map.shards, id))),
  );
  const concerned = lacking.length + ahead.length === 0 ? [] : map.shards.filter(isDataShard);
  return concerned.flatMap(({ id: shard }) => {
    const wanted = arcsOf(map.shards, shard);
    // A shard's own rows win, because it already serves them before it is aligned.
    const own = astray.find(({ id }) => id === shard)?.holding;
    const kept = own === undefined ? wanted : intersection(wanted, heldArcs(own));
    const lost: LostArcs[] = [
      { shard, kind: "keys", arcs: intersection(wanted, gone) },
      {
        shard,
        kind: "writes",
        arcs: union(intersection(kept, ahead), intersection(wanted, older)),
      },
    ];
    return lost.filter(({ arcs }) => arcs.length > 0);
  });
}

/**
 * A shard that has never moved arcs holds those of the founding, which nobody stores. Removes the
 * arcs that such a shard certainly holds, according to the moves that the others remember.
 */
function withoutFounding(all: Arcs, map: ClusterMap, holdings: Holdings): Arcs {
  const shards = map.shards.filter(isDataShard).map(({ id }) => holdings.get(id));
  const isRemembered =
    shards.length === nextShardId(map) - 1 &&
    shards.every((holding) => holding !== undefined && (holding?.past.length ?? 0) < pastMovesMax);
  if (!isRemembered) {
    return all;
  }
  const moves = shards.flatMap((holding) => holding?.past.map(({ move }) => move) ?? []);
  let [gone, unmoved] = [[] as Arcs, all];
  for (const { from, arcs } of moves.sort((a, b) => a.id - b.id)) {
    const donor = holdings.get(from);
    gone = donor && isUnmoved(donor) ? gone : union(gone, intersection(arcs, unmoved));
    unmoved = difference(unmoved, arcs);
  }
  // A shard that starts empty may have given arcs away, and has lost the record of those moves.
  return shards.includes(null) ? union(gone, unmoved) : gone;
}

/** Returns whether a shard has the rows with which it was created, and knows no arcs for them. */
export function isUnmoved({ owned, status }: ArcHolding): boolean {
  return status.lastMove === 0 && (owned ?? []).length === 0;
}

function joined(sets: readonly Arcs[]): Arcs {
  return union(sets.flat(), []);
}
