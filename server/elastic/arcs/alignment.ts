import { type ArcMove, arcsOf } from "../../../cluster/sharding/arcs.ts";
import { isDataShard } from "../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../cluster/types.ts";
import type { ArcStatus, Transfer } from "../../../storage/commands/arc-commands.ts";
import { type ArcMoverOptions, runArcMove } from "./arc-mover.ts";
import { purge } from "./leftovers.ts";
import { MovePeer } from "./move-peer.ts";

/** The parts of a node that align the shards with the map. */
export interface AlignmentOptions extends ArcMoverOptions {
  /** Gives arcs to their taker in the map. Resolves to false if the map cannot take the move. */
  readonly publish: (move: ArcMove) => Promise<boolean>;
}

/**
 * Makes the shards and the map agree on all arcs again, after a recovery has made some of them
 * forget arc moves. The map learns the moves that the shards remember. Then each shard that still
 * differs gets the arcs that the map gives it, and loses its other rows.
 *
 * Resolves to true if nothing was left to do. Otherwise, call it again. It is safe beside a mover.
 */
export async function alignArcs(options: AlignmentOptions, signal: AbortSignal): Promise<boolean> {
  const { router, clock, publish } = options;
  const peerOf = (shard: ShardId, id = 0): MovePeer => new MovePeer(shard, id, router, clock);
  // The map is read first, so each of its moves was released before the shards answer.
  const map = options.map();
  const shards = [];
  for (const { id, lastMove = 0 } of map.shards.filter(isDataShard)) {
    const { status, past } = await peerOf(id).read("past");
    shards.push({ id, lastMove, status, past });
  }
  const lost = shards
    .flatMap(({ lastMove, past }) => past.filter(({ move }) => move.id > lastMove))
    .sort((a, b) => a.move.id - b.move.id);
  let hasLearned = false;
  for (const { move } of lost) {
    // A later move may build on one that the map cannot take.
    if (!(await publish(move))) {
      break;
    }
    hasLearned = true;
  }
  if (hasLearned || options.map() !== map) {
    return false;
  }
  const statuses = new Map(shards.map(({ id, status }) => [id, status]));
  const wrong = shards.filter(
    ({ lastMove, status }) => status.lastMove !== lastMove && !canActivate(status, statuses),
  );
  for (const { id, lastMove, status } of wrong) {
    if (status.transfer !== null && status.transfer.stage !== "released") {
      await abandon(peerOf(id, status.transfer.move.id), status.transfer, signal);
    }
    const [owned, seen] = [arcsOf(map.shards, id), status.lastMove];
    await peerOf(id).send({ type: "arcs_align", seen, lastMove, owned, routing: map.routing });
  }
  const open = shards.flatMap(({ id, status: { transfer } }) => (transfer ? { id, transfer } : []));
  for (const { id, transfer } of wrong.length > 0 ? [] : open) {
    const { move } = transfer;
    if (move.from === move.to || !statuses.has(move.from) || !statuses.has(move.to)) {
      await abandon(peerOf(id, move.id), transfer, signal);
    } else {
      // The map may have forgotten the job of this move. If not, the job makes another attempt.
      const control = { onProgress: () => {}, isCancelled: () => true, signal };
      await runArcMove(options, move, { ...control, publish: () => publish(move) });
    }
  }
  return wrong.length === 0;
}

/** Returns whether a taker lacks only rows that its donor still has. */
function canActivate({ transfer }: ArcStatus, statuses: ReadonlyMap<ShardId, ArcStatus>): boolean {
  const donor = transfer?.stage === "importing" ? statuses.get(transfer.move.from)?.transfer : null;
  return donor?.stage === "released" && donor.move.id === transfer?.move.id;
}

async function abandon(peer: MovePeer, { move }: Transfer, signal: AbortSignal): Promise<void> {
  await peer.send({ type: "arcs_cancel", id: move.id });
  await purge(peer, signal);
}
