import {
  firstCursor,
  type MovedRow,
  type RowPage,
  type RowSum,
} from "../../../../storage/commands/arc-commands.ts";
import { added, noRows } from "../../../../storage/arcs/moving-table.ts";
import type { MovePeer } from "./move-peer.ts";

/** Memory for the names of compared rows. If they fit, the purge need not read them again. */
const rememberedBytesMax = 8 * 1024 * 1024;
const rowBytes = 200;

/** The rows that a donor has released: their sum, and their names unless these are too many. */
export interface ReleasedRows {
  readonly sum: RowSum;
  readonly pages: readonly (readonly MovedRow[])[] | null;
}

/** Reads the rows that a move has left in a shard. Resolves to null if the move has ended there. */
export async function findLeftovers(
  peer: MovePeer,
  signal: AbortSignal,
): Promise<ReleasedRows | null> {
  let [sum, bytes] = [noRows, 0];
  const pages: (readonly MovedRow[])[] = [];
  for await (const { rows, sum: part, isLast } of pagesOf(peer, signal)) {
    sum = added(sum, part);
    bytes += rows.reduce((all, { key }) => all + rowBytes + key.length, 0);
    if (bytes <= rememberedBytesMax) {
      // A key can be a view of a large buffer.
      pages.push(rows.map((row) => ({ ...row, key: Buffer.from(row.key) })));
    }
    if (isLast) {
      return { sum, pages: bytes <= rememberedBytesMax ? pages : null };
    }
  }
  return null;
}

/** Deletes the rows that a move has left in a shard, and ends the move there. */
export async function purge(
  peer: MovePeer,
  signal: AbortSignal,
  known: ReleasedRows["pages"] = null,
): Promise<void> {
  const pages = known?.map((rows, at) => ({ rows, isLast: at === known.length - 1 }));
  for await (const { rows, isLast } of pages ?? pagesOf(peer, signal)) {
    signal.throwIfAborted();
    if (rows.length > 0 || isLast) {
      await peer.send({ type: "arcs_purge", id: peer.moveId, rows, isLast });
    }
  }
}

async function* pagesOf(peer: MovePeer, signal: AbortSignal): AsyncGenerator<RowPage> {
  for (let from = firstCursor; ;) {
    signal.throwIfAborted();
    const { page } = await peer.read("leftovers", from);
    if (page === null) {
      return;
    }
    yield page;
    if (page.isLast) {
      return;
    }
    from = page.next;
  }
}
