import { comparePositions } from "../../../../storage/backup/files/lineage.ts";
import type {
  BranchSignOfLife,
  PromotionRecord,
  SignOfLife,
} from "../../../../storage/backup/archive/promotion-record.ts";
import { type Closure, isShut } from "../../../../storage/commands/closure.ts";
import type { Absence, KnownPromotion } from "../../../../storage/commands/promotion-notes.ts";

/** The knowledge of a source when it finds the record of a promotion. */
export interface Return {
  /** The absence that ends with this look, or null if the cluster has been present. */
  readonly absence: Absence | null;
  readonly earlier: readonly Absence[];
  /** The branch that the cluster writes, and the last sign of life in each chain of its id. */
  readonly branch: number | null;
  readonly signs: readonly BranchSignOfLife[];
  /** The last sign that this node has given. */
  readonly own: SignOfLife | null;
  readonly closure: Closure | null;
  readonly nowMs: number;
  readonly intervalMs: number;
}

/** Decides what a promotion means for its source; see README.md. */
export function verdictOn(
  record: PromotionRecord & { readonly isProven: boolean },
  known: Return,
): KnownPromotion["verdict"] {
  const { closure } = known;
  const isClosedForIt = closure?.standbyId === record.successor_id && isShut(closure);
  if (isClosedForIt || (record.closing > 0 && record.closing <= (closure?.number ?? 0))) {
    return "settled";
  }
  // A source that does not know of its own switchover runs from an older copy.
  return record.isProven && (record.closing > 0 || wasAway(record, known)) ? "away" : "present";
}

function wasAway(record: PromotionRecord, known: Return): boolean {
  const { absence, own, nowMs, intervalMs } = known;
  const { state, late_ms: lateMs } = record;
  const lastAfter = ({ branch }: BranchSignOfLife) =>
    known.signs.findLast((it) => it.branch === branch) ?? null;
  // Signs are compared only within a branch, because any copy can begin or leave another one.
  const seen = record.others.find(({ branch }) => branch === known.branch) ?? record.seen;
  const stored = lastAfter(seen);
  const isFollowed = seen === record.seen;
  const followed = lastAfter(record.seen);
  if (!isFollowed && followed !== null && goesOn(followed, record.seen, intervalMs)) {
    return false;
  }
  const isSilent = (sign: SignOfLife | null) => sign === null || !goesOn(sign, seen, intervalMs);
  // A node that has lost the mount of its target stores a new chain in the empty folder.
  const isElsewhere = own !== null && own.chain > (stored?.chain ?? 0);
  const hasMissedRecord =
    absence === null
      ? isSilent(stored) && isElsewhere
      : isSilent(stored) || (own !== null && isSilent(own));
  if (lateMs === 0) {
    // A target may refuse the record at first, or get it by replication. Without a newer sign, the
    // record may be of a promotion that has followed the return.
    const hasNewerSign = stored !== null && stored.at_ms !== seen.at_ms;
    const isLastBefore = (it: Absence) =>
      comparePositions(seen, it) >= 0 &&
      !goesOn(seen, { ...it, at_ms: it.fromMs }, intervalMs) &&
      it.fromMs <= seen.at_ms &&
      seen.at_ms < it.untilMs;
    return hasMissedRecord || (hasNewerSign && known.earlier.some(isLastBefore));
  }
  // The record was written after the sign that it names. Its age tells when the promotion was.
  const writtenMs = absence === null || hasMissedRecord ? nowMs : seen.at_ms + intervalMs;
  const earliestMs = Math.max(state.at_ms, seen.at_ms - lateMs);
  return [...known.earlier, ...(absence ? [absence] : [])].some((it) => {
    const isEarlier = comparePositions(it, state) < 0;
    const followsState = !isEarlier && !goesOn({ ...it, at_ms: it.fromMs }, state, intervalMs);
    const hasBegun = followsState || it.fromMs <= writtenMs - lateMs;
    // A clock that was set back meanwhile tells nothing about the end.
    const hasLasted = it.untilMs > earliestMs || (followsState && it.untilMs < it.fromMs);
    return !(isFollowed && isEarlier) && hasBegun && hasLasted;
  });
}

/** Returns whether a sign follows another by more than the round that may have been on its way. */
function goesOn(sign: SignOfLife, before: SignOfLife, intervalMs: number): boolean {
  if (comparePositions(sign, before) < 0) {
    return false;
  }
  const isFar = sign.chain > before.chain || sign.number > before.number + 1;
  // A clock that is set back begins a new segment, so only then can the later sign be the lower.
  const passedMs = sign.at_ms - before.at_ms;
  return isFar || (sign.number > before.number ? Math.abs(passedMs) : passedMs) > 2 * intervalMs;
}
