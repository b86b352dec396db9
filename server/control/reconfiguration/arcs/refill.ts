import { type Arcs, difference } from "../../../../cluster/sharding/arcs.ts";
import type { ShardId } from "../../../../cluster/types.ts";
import { isRefill, refillOf, type ArcSource } from "../../../../storage/arcs/holdings.ts";
import {
  afterTables,
  type ArcStatus,
  firstCursor,
  isSameCursor,
  type ArcTransfer,
} from "../../../../storage/commands/arc-commands.ts";
import { purge } from "./released-rows.ts";
import type { MovePeer } from "./move-peer.ts";

/** The arcs that a shard lacks, and the shards that have their rows. */
export interface Refill {
  readonly arcs: Arcs;
  /** Those of the arcs in which the shard may have old rows that the sources replace. */
  readonly outdated: Arcs;
  readonly sources: readonly ArcSource[];
  readonly peerOf: (shard: ShardId, id?: number) => MovePeer;
  /** Resolves to an id that no move has. */
  readonly newId: () => Promise<number>;
  readonly signal: AbortSignal;
}

/**
 * Copies rows to a shard that does not own them yet. No client reaches them in the sources, so they
 * do not change. The cursor names the source in place of a change, and any node can continue at it.
 *
 * Resolves to false if the shard has refused a step, because another node was faster.
 */
export async function refill(taker: MovePeer, before: ArcStatus, work: Refill): Promise<boolean> {
  const { arcs, sources, peerOf } = work;
  let { transfer } = before;
  // A refill without any page may be one that only purges.
  const hasBegun = transfer?.stage === "importing" && !isSameCursor(transfer.cursor, firstCursor);
  if (transfer === null || !hasBegun || !isSame(transfer.move.arcs, arcs)) {
    await endRefill(taker, before);
    transfer = (await purgeOutdated(taker, work)) ? await open(taker, arcs, work) : null;
  }
  if (transfer === null) {
    return false;
  }
  const { id } = transfer.move;
  let from = transfer.cursor;
  for (const source of sources) {
    const change = source.shard;
    while (from.change < change || (from.change === change && from.table < afterTables)) {
      const start = from.change < change ? firstCursor : from;
      const { page } = await peerOf(source.shard).holding(source.arcs, start);
      const to = { ...page.next, change };
      const command = {
        type: "arcs_store",
        id,
        from,
        to,
        rows: page.rows,
        released: null,
      } as const;
      const stored = (await taker.send(command)).status.transfer;
      if (stored?.move.id !== id || !isSameCursor(stored.cursor, to)) {
        return false;
      }
      from = to;
    }
  }
  return true;
}

/** Ends the refill of a shard, if it has one. Unlike after a cancelled move, the rows stay. */
export async function endRefill(taker: MovePeer, { transfer }: ArcStatus): Promise<void> {
  if (transfer !== null && isRefill(transfer)) {
    const { id } = transfer.move;
    await taker.send({ type: "arcs_cancel", id });
    await taker.send({ type: "arcs_purge", id, rows: [], isLast: true });
  }
}

async function open(taker: MovePeer, arcs: Arcs, work: Refill): Promise<ArcTransfer | null> {
  const move = refillOf(await work.newId(), taker.shard, arcs);
  const command = { type: "arcs_open", move, owned: [], routing: [] } as const;
  const { transfer } = (await taker.send(command)).status;
  return transfer?.move.id === move.id ? transfer : null;
}

/** Only a cancelled move can delete rows, so this opens one. Resolves to false if it is refused. */
async function purgeOutdated(taker: MovePeer, work: Refill): Promise<boolean> {
  const id = work.outdated.length === 0 ? 0 : (await open(taker, work.outdated, work))?.move.id;
  if (id !== undefined && id > 0) {
    await taker.send({ type: "arcs_cancel", id });
    await purge(work.peerOf(taker.shard, id), work.signal);
  }
  return id !== undefined;
}

function isSame(a: Arcs, b: Arcs): boolean {
  return difference(a, b).length + difference(b, a).length === 0;
}
