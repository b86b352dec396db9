/**
 * Decides whether a source cluster closes when it finds the record that its standby was promoted.
 *
 * The rule: the source closes if it was away during the promotion, because that was a failover, and
 * clients now write to the standby. If it was running, the promotion was a drill, and it stays
 * open. The record names the source's last sign of life at that time. So the signs after that one
 * show whether the source was running, and the clocks of the two clusters need not agree.
 */
import { comparePositions } from "../../../../storage/backup/files/lineage.ts";
import type {
  BranchSignOfLife,
  PromotionRecord,
  SignOfLife,
} from "../../../../storage/backup/archive/promotion-record.ts";
import { type Closure, isShut } from "../../../../storage/commands/closure.ts";
import type { Absence, KnownPromotion } from "../../../../storage/commands/promotion-notes.ts";

/** The facts that a source knows about itself when it finds the record of a promotion. */
interface SourceHistory {
  /** The absence that ends now, or null if the cluster has been running. */
  readonly absence: Absence | null;
  readonly earlierAbsences: readonly Absence[];
  /** The branch that the cluster writes, and the last sign of life in each chain of its id. */
  readonly branch: number | null;
  readonly signs: readonly BranchSignOfLife[];
  /** The last sign of life that this node remembers having stored. */
  readonly ownSign: SignOfLife | null;
  readonly closure: Closure | null;
  readonly nowMs: number;
  readonly intervalMs: number;
}

interface Evidence extends SourceHistory {
  readonly record: PromotionRecord & { readonly isProven: boolean };
  /**
   * The last sign of this cluster's branch according to the record, and in the target now. Signs
   * are compared only within a branch, because any copy of the cluster can begin another one.
   */
  readonly recordedSign: BranchSignOfLife;
  readonly storedSign: BranchSignOfLife | null;
}

interface Case {
  readonly name: string;
  readonly verdict: KnownPromotion["verdict"];
  readonly applies: (evidence: Evidence) => boolean;
}

/** The first case that applies decides. Only `away` closes the cluster. */
export const promotionCases: readonly Case[] = [
  { name: "already closed for this standby", verdict: "settled", applies: isClosedForStandby },
  { name: "a switchover that it knows", verdict: "settled", applies: isKnownSwitchover },
  { name: "the record lacks the key", verdict: "present", applies: (it) => !it.record.isProven },
  // A source that does not know of its own switchover runs from an older copy of its data.
  { name: "a switchover that it lacks", verdict: "away", applies: (it) => it.record.closing > 0 },
  { name: "the standby's branch ran on", verdict: "present", applies: hasOtherBranchRunOn },
  { name: "away at the time of a late record", verdict: "away", applies: wasAwayAtLateRecord },
  { name: "any other late record", verdict: "present", applies: (it) => it.record.late_ms !== 0 },
  { name: "away until now", verdict: "away", applies: wasAwayUntilNow },
  { name: "writing to another folder", verdict: "away", applies: wroteElsewhere },
  { name: "back before the record was readable", verdict: "away", applies: wasAwayEarlier },
];

const drill = { name: "running all the time", verdict: "present" } as const;

/** Returns the case that decides what a promotion means for its source. */
export function judgePromotion(
  record: Evidence["record"],
  history: SourceHistory,
): Pick<Case, "name" | "verdict"> {
  const recordedSign = record.others.find((it) => it.branch === history.branch) ?? record.seen;
  const storedSign = history.signs.findLast((it) => it.branch === recordedSign.branch) ?? null;
  const evidence = { ...history, record, recordedSign, storedSign };
  return promotionCases.find(({ applies }) => applies(evidence)) ?? drill;
}

function isClosedForStandby({ closure, record }: Evidence): boolean {
  return closure?.standbyId === record.successor_id && isShut(closure);
}

function isKnownSwitchover({ closure, record }: Evidence): boolean {
  return record.closing > 0 && record.closing <= (closure?.number ?? 0);
}

/** The standby followed another copy of this cluster, and that copy ran during the promotion. */
function hasOtherBranchRunOn({ record, recordedSign, signs, intervalMs }: Evidence): boolean {
  const last = signs.findLast((it) => it.branch === record.seen.branch) ?? null;
  return recordedSign !== record.seen && isRoundsAfter(last, record.seen, intervalMs);
}

/** The cluster has just returned, and had stored nothing after the recorded sign. */
function wasAwayUntilNow(evidence: Evidence): boolean {
  const { absence, ownSign, recordedSign, storedSign, intervalMs } = evidence;
  const hasRunOn = (sign: SignOfLife | null) => isRoundsAfter(sign, recordedSign, intervalMs);
  return absence !== null && (!hasRunOn(storedSign) || (ownSign !== null && !hasRunOn(ownSign)));
}

/** A node that has lost the mount of its target stores a new chain in the empty folder. */
function wroteElsewhere({ ownSign, recordedSign, storedSign, intervalMs }: Evidence): boolean {
  const hasNewerChain = ownSign !== null && ownSign.chain > (storedSign?.chain ?? 0);
  return hasNewerChain && !isRoundsAfter(storedSign, recordedSign, intervalMs);
}

/**
 * The recorded sign is the last one before an earlier absence. The target may have refused the
 * record when the cluster returned, or may have received it by replication since.
 */
function wasAwayEarlier(evidence: Evidence): boolean {
  const { earlierAbsences, recordedSign, storedSign, intervalMs } = evidence;
  // Without a newer sign, the promotion may have followed the return.
  const hasNewerSign = storedSign !== null && storedSign.at_ms !== recordedSign.at_ms;
  const followsRecordedSign = (absence: Absence) =>
    comparePositions(recordedSign, absence) >= 0 &&
    !isRoundsAfter(recordedSign, signBefore(absence), intervalMs) &&
    absence.fromMs <= recordedSign.at_ms &&
    recordedSign.at_ms < absence.untilMs;
  return hasNewerSign && earlierAbsences.some(followsRecordedSign);
}

/**
 * The promoted cluster has stored the record some time after the promotion, so the recorded sign
 * may be later than that. The record's age dates the promotion, and an absence must cover it.
 */
function wasAwayAtLateRecord(evidence: Evidence): boolean {
  const { record, recordedSign, absence, earlierAbsences, nowMs, intervalMs } = evidence;
  if (record.late_ms === 0) {
    return false;
  }
  const mayBeRecent = absence === null || wasAwayUntilNow(evidence);
  const latestMs = (mayBeRecent ? nowMs : recordedSign.at_ms + intervalMs) - record.late_ms;
  const earliestMs = Math.max(record.state.at_ms, recordedSign.at_ms - record.late_ms);
  const isStandbysBranch = recordedSign === record.seen;
  return [...earlierAbsences, ...(absence ? [absence] : [])].some((it) => {
    const precedesState = comparePositions(it, record.state) < 0;
    const startsAtState =
      !precedesState && !isRoundsAfter(signBefore(it), record.state, intervalMs);
    const hasBegun = startsAtState || it.fromMs <= latestMs;
    // If the clock was set back during the absence, its end is unknown.
    const hasLasted = it.untilMs > earliestMs || (startsAtState && it.untilMs < it.fromMs);
    return hasBegun && hasLasted && !(isStandbysBranch && precedesState);
  });
}

function signBefore({ chain, number, fromMs }: Absence): SignOfLife {
  return { chain, number, at_ms: fromMs };
}

/** Returns whether a sign follows another by more than the round that may have been in flight. */
function isRoundsAfter(sign: SignOfLife | null, before: SignOfLife, intervalMs: number): boolean {
  if (sign === null || comparePositions(sign, before) < 0) {
    return false;
  }
  const isFar = sign.chain > before.chain || sign.number > before.number + 1;
  // A clock that is set back begins a new segment, so only then can the later sign be the lower.
  const passedMs = sign.at_ms - before.at_ms;
  return isFar || (sign.number > before.number ? Math.abs(passedMs) : passedMs) > 2 * intervalMs;
}
