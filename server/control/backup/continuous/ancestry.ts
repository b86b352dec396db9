/**
 * Several clusters with one id can write to a target: the original, and copies of its directories.
 * A cluster's state descends from a segment only if its ledger has reserved that segment's stamp.
 * If its branch has a later segment that it has not reserved, the cluster is a copy, and must begin
 * a new branch.
 */
import { isArchived } from "../../../../storage/backup/targets/backup-error.ts";
import { comparePositions, firstBranch } from "../../../../storage/backup/files/lineage.ts";
import type {
  SegmentReservation,
  SegmentReservations,
} from "../../../../storage/commands/backup-ledger.ts";
import type { Work } from "../schedule/store.ts";
import type { ChainEnd, StoredSegment, TargetArchive } from "./target-archive.ts";

/** The position of a cluster among the chains that have its id. */
export interface Ancestry {
  /** The last segment that the cluster's state descends from. Null if it knows none. */
  readonly ancestor: SegmentReservation | null;
  /** The end of a chain, if that is the ancestor. */
  readonly end: ChainEnd | null;
  /** Whether the branch has gone on without this cluster, which therefore is a copy. */
  readonly isOvertaken: boolean;
  /** The highest revision of all chains. */
  readonly revision: number;
}

/** Returns the reservation that names a stored segment. */
export function reservationOf({
  chain,
  number,
  manifest: { lineage },
}: Omit<StoredSegment, "state">): SegmentReservation {
  return { chain, number, branch: lineage?.branch ?? firstBranch, stamp: lineage?.stamp ?? "" };
}

/** Compares the segments that a cluster has reserved with those in its target. */
export async function findAncestry(
  store: TargetArchive,
  { stored, pending }: SegmentReservations,
  work: Work,
): Promise<Ancestry> {
  // A segment of the previous writer can arrive at any time. The ends are read last, so that they
  // include each segment that has been found.
  const found = new Set<SegmentReservation>();
  for (const reservation of pending) {
    if ((await store.manifestAt(reservation, work))?.lineage?.stamp === reservation.stamp) {
      found.add(reservation);
    }
  }
  // Only the chains from the reserved one on tell whether another cluster has gone on. If one
  // is archived, nobody writes it any more, and a new branch is safe whatever it has.
  let isUnknown = false;
  const ends = await store.ends(work, (chain, refusal) => {
    const isNeeded = chain >= Math.max(stored?.chain ?? 0, ...[...found].map((it) => it.chain));
    if (isNeeded && !isArchived(refusal)) {
      throw refusal;
    }
    isUnknown ||= isNeeded;
  });
  const isAt = (it: SegmentReservation | null, end: ChainEnd): boolean =>
    it !== null && comparePositions(it, end) === 0 && it.stamp === reservationOf(end).stamp;
  let ancestor =
    pending
      .toSorted(comparePositions)
      .findLast((it) => found.has(it) || ends.some((end) => isAt(it, end))) ?? stored;
  const newest = ends.at(-1);
  // A segment without a lineage has no stamp. Only its revision can show that it is foreign.
  if (!ancestor?.stamp && newest !== undefined && newest.manifest.lineage === undefined) {
    ancestor =
      ancestor && comparePositions(ancestor, newest) > 0 ? ancestor : reservationOf(newest);
  }
  const isOvertaken =
    isUnknown ||
    ends.some(
      (end) =>
        ancestor === null ||
        (end.branch === ancestor.branch &&
          comparePositions(end, ancestor) >= 0 &&
          !isAt(ancestor, end)),
    );
  const revision = Math.max(0, ...ends.map(({ manifest }) => manifest.revision));
  return { ancestor, end: ends.find((end) => isAt(ancestor, end)) ?? null, isOvertaken, revision };
}
