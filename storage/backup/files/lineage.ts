/**
 * The part of a segment's manifest that describes its chain: its descent, its bases, and the
 * behaviour of the clock. Only the newest lineage of a chain counts. Properties are named as in
 * JSON.
 */
export interface Lineage {
  /** A random id. The cluster records it first, and so can recognise its own segment later. */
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
  /** The heads of the other histories when this one began; see `headFingerprint`. */
  readonly after: readonly string[];
  readonly interval_ms: number;
  /** The last time at which the cluster still had the state of the segment before. */
  readonly since_ms: number;
  /** Number of changes in the chain. Null if it has segments without a lineage. */
  readonly changes: number | null;
  /** The backups that the chain descends from. */
  readonly bases: readonly BaseReference[];
  readonly spans: readonly ClockSpan[];
  /** Segments that the writer has found missing or damaged. Readers verify them again. */
  readonly lost: readonly number[];
  /** Number of the namespaces that the cluster has ever deleted. Release 0.5.0 does not count. */
  readonly deleted_namespaces?: number;
  /** Number of locks in this segment, if it has any. Only a switchover stores locks. */
  readonly locks?: number;
}

/** The number of a chain, and of a segment in it. Both begin at 1. */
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

/**
 * A period in which the wall clock did not jump. The newest segment was `first` at `from_ms`, and
 * `last` at `until_ms`.
 */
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
/** The wall clock has jumped if it differs from the monotonic clock by more than this. */
export const jumpMs = 1000;
/** Delays and clock skew may put the timestamp of a change this far outside its segment. */
export const clockSlackMs = 10_000;

const spansMax = 64;

/** Orders positions by chain, and then by segment. */
export function comparePositions(a: SegmentPosition, b: SegmentPosition): number {
  return a.chain - b.chain || a.number - b.number;
}

/** One poll in which the writer of a chain has asked the cluster for changes. */
export interface ClusterPoll {
  /** The newest segment after this poll. */
  readonly segment: number;
  readonly atMs: number;
  /** Monotonic time since the end of the last span. Null if another process wrote that span. */
  readonly elapsedMs: number | null;
  readonly intervalMs: number;
  /** The retention period. Spans within it should not be dropped. */
  readonly keepMs: number;
}

/** Adds a poll to the spans: extends the last one, or begins a new one after a jump or a pause. */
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

/** Drops a span if there are too many. Its moments can then no longer be found by their time. */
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

/** Merges spans that only a pause separates, unless another span overlaps that pause. */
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

/** Returns a lower bound of the real duration of a span. A wrong clock cannot raise it. */
export function provenLengthMs(span: ClockSpan, intervalMs: number): number {
  const labelledMs = Math.max(0, span.until_ms - span.from_ms);
  return span.kind === "unwatched"
    ? Math.min(labelledMs, (span.last - span.first) * intervalMs)
    : labelledMs;
}
