/**
 * Where a chain comes from, and what its writer has seen so far. The newest lineage of a chain
 * replaces all earlier ones. The properties have the names that they have in a manifest.
 */
export interface Lineage {
  /** Random. The cluster notes it before it stores the segment, and so recognises its own. */
  readonly stamp: string;
  /** The number of the first chain of its branch. */
  readonly branch: number;
  /** The last segment that its branch shares with an earlier one. */
  readonly fork: SegmentPosition | null;
  /**
   * The last segments of earlier chains whose changes the cluster had when this chain began. It may
   * not know which of them was stored. Absent below feature level 6, and if there are none.
   */
  readonly continues?: readonly (SegmentPosition & { readonly stamp: string })[];
  /** The ends that the other histories had when this one began; see `headFingerprint`. */
  readonly after: readonly string[];
  readonly interval_ms: number;
  /** The last time at which the cluster still had the state of the segment before. */
  readonly since_ms: number;
  /** Number of changes in the chain. Null if it has segments without a lineage. */
  readonly changes: number | null;
  /** The backups that the chain descends from. */
  readonly bases: readonly BaseReference[];
  readonly spans: readonly ClockSpan[];
  /** Segments that were found missing or damaged. Readers look at them again. */
  readonly lost: readonly number[];
  /** Number of the namespaces that the cluster has ever deleted. Release 0.5.0 does not count. */
  readonly deleted_namespaces?: number;
  /** Number of locks in this segment, if it has any. Only a switchover stores locks. */
  readonly locks?: number;
}

/** The place of a segment. Both numbers begin at 1. */
export interface SegmentPosition {
  readonly chain: number;
  readonly number: number;
}

/** A base, with the number and the time of the first segment that has named it. */
export interface BaseReference {
  readonly folder: string;
  readonly id: string;
  readonly segment: number;
  readonly at_ms: number;
}

/** A time in which the clock ran evenly. The chain ended at `first` then, and at last at `last`. */
export interface ClockSpan {
  readonly first: number;
  readonly last: number;
  readonly from_ms: number;
  readonly until_ms: number;
  /**
   * What precedes it: a `jump` of the clock, or a `pause` in which nobody watched the clock.
   * `unwatched` is a span of segments without a lineage, whose times need not be in order.
   */
  readonly kind: "jump" | "pause" | "unwatched";
}

/** The branch of a cluster's first chain, and of all chains without a lineage. */
export const firstBranch = 1;
/** The time of day may differ by this from the monotonic clock without having jumped. */
export const jumpMs = 1000;
/** The time of a change may lie this far outside its segment, through delays and other clocks. */
export const clockSlackMs = 10_000;

const spansMax = 64;

/** Returns a number below 0 if the first place precedes the second, and 0 if they are equal. */
export function comparePositions(a: SegmentPosition, b: SegmentPosition): number {
  return a.chain - b.chain || a.number - b.number;
}

/** A look of the writer at the cluster. */
export interface ClusterPoll {
  /** The segment that has the state which the look has found. */
  readonly segment: number;
  readonly atMs: number;
  /** The monotonic time since the end of the last span. Null if another process has seen that. */
  readonly elapsedMs: number | null;
  readonly intervalMs: number;
  /** The time for which moments must keep their times. */
  readonly keepMs: number;
}

/** Returns the spans after a look. The last one ends at the time that the look shall have. */
export function spansAfter(spans: readonly ClockSpan[], poll: ClusterPoll): readonly ClockSpan[] {
  const { segment, atMs, elapsedMs, intervalMs } = poll;
  const last = spans.at(-1);
  const passedMs = atMs - (last?.until_ms ?? Infinity);
  const isSteady =
    elapsedMs === null
      ? passedMs >= -jumpMs && passedMs <= 3 * intervalMs
      : Math.abs(passedMs - elapsedMs) <= jumpMs;
  if (last !== undefined && last.kind !== "unwatched" && isSteady) {
    const longer = { ...last, last: segment, until_ms: Math.max(atMs, last.until_ms) };
    return [...spans.slice(0, -1), longer];
  }
  const isWatched = elapsedMs !== null && last?.kind !== "unwatched";
  const kind = !isWatched && passedMs >= 0 ? "pause" : "jump";
  const next = { first: segment, last: segment, from_ms: atMs, until_ms: atMs, kind } as const;
  return shortened([...spans, next], poll);
}

/** Keeps the list short. The moments of a span that is left out have no time any more. */
function shortened(
  spans: readonly ClockSpan[],
  { intervalMs, keepMs }: ClusterPoll,
): readonly ClockSpan[] {
  if (spans.length <= spansMax) {
    return spans;
  }
  const rest = spans.slice(1);
  if (rest.reduce((sum, span) => sum + provenLengthMs(span, intervalMs), 0) > keepMs) {
    return rest;
  }
  const lengths = spans.slice(0, -1).map((span) => span.until_ms - span.from_ms);
  const shortest = lengths.indexOf(Math.min(...lengths));
  return spans
    .map((span, at): ClockSpan => (at === shortest + 1 ? { ...span, kind: "jump" } : span))
    .filter((_, at) => at !== shortest);
}

/** Joins spans over the pauses between them, unless another span has times of such a pause. */
export function joinedSpans(spans: readonly ClockSpan[]): ClockSpan[] {
  const joined: ClockSpan[] = [];
  for (const span of spans) {
    const before = joined.at(-1);
    const isPause =
      before !== undefined &&
      span.kind === "pause" &&
      !spans.some((it) => it.until_ms > before.until_ms && it.from_ms < span.from_ms);
    if (isPause) {
      joined[joined.length - 1] = { ...before, last: span.last, until_ms: span.until_ms };
    } else {
      joined.push(span);
    }
  }
  return joined;
}

/** Returns the least time that a span has really lasted. A wrong clock cannot lengthen it. */
export function provenLengthMs(span: ClockSpan, intervalMs: number): number {
  const labelledMs = Math.max(0, span.until_ms - span.from_ms);
  return span.kind === "unwatched"
    ? Math.min(labelledMs, (span.last - span.first) * intervalMs)
    : labelledMs;
}
