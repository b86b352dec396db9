/*
 * The one rule by which restores, promotions and recoveries raise revisions. Each jump lands on the
 * time of day in microseconds. No cluster makes a revision per microsecond, so a jump passes all
 * earlier revisions, even those of jumps that it knows nothing about.
 *
 * That holds only while no jump lands far ahead of the clock. So a jump adds its large gap only if
 * the clock is of no use.
 */

/** Clocks before 2020 have never been set. Those after 2099 would use up the safe integers. */
const earliestMs = Date.UTC(2020, 0);
const latestMs = Date.UTC(2100, 0);
const revisionsPerMs = 1000;
/** Distance by which a clock may be behind the one of an earlier jump, and still be used. */
const skewMax = 10_000 * revisionsPerMs;

/** Distance of the shortest jump. */
export const jumpMin: number = 2000 * revisionsPerMs;

/** Highest minimum that an operator can ask for. Backups above 2 ** 52 cannot be restored. */
export const minRevisionMax: number = 2 ** 52 - 2 ** 48;

/** Returns the revision for a time of day, or 0 if that time cannot be right. */
export function revisionOfClock(nowMs: number): number {
  return nowMs >= earliestMs && nowMs < latestMs ? revisionsPerMs * Math.floor(nowMs) : 0;
}

/** Returns whether only a jump to the clock can have led to a revision. */
export function followsClock(revision: number): boolean {
  return revision >= revisionOfClock(earliestMs);
}

/*
 * Some clients of etcd write numbers with 14 digits, as Lua's cjson does, and a plain restart must
 * not break them. So a namespace skips to the time since 2020, in steps of 10 microseconds, until
 * an operator's jump has made its revisions longer.
 */
const shortRevisionsEnd = 10 ** 14;
const clockPerShortRevision = 10;

/** Returns whether a revision has at most 14 digits. */
export function isShort(revision: number): boolean {
  return revision < shortRevisionsEnd;
}

/** Returns the short revision for a result of `revisionOfClock` that is not 0. */
export function shortRevisionOf(ofClock: number): number {
  return (ofClock - revisionOfClock(earliestMs)) / clockPerShortRevision;
}

/** Returns the result of `revisionOfClock` for which a revision of a namespace stands. */
export function clockOfNamespace(revision: number): number {
  return isShort(revision)
    ? revisionOfClock(earliestMs) + revision * clockPerShortRevision
    : revision;
}

/**
 * Returns the revision above which a history continues.
 *
 * @param known the highest revision that is known to be used
 * @param ofClock the result of `revisionOfClock`
 * @param gap the distance from `known` if the clock is wrong, or behind it
 */
export function jumped(known: number, ofClock: number, gap: number): number {
  const isOfUse = followsClock(ofClock) && ofClock > known - skewMax;
  return Math.max(ofClock, known + (isOfUse ? jumpMin : gap));
}
