import type { NamespaceHistory } from "./history.ts";
import type { NamespaceCounters } from "./rows.ts";

/** Maximum size of the versions that one step of a sweep reads. */
const stepBytesMax = 2 * 1024 * 1024;

/** Returns whether the present sweep has changes left to look at. */
export function hasSweep({ sweep, swept }: NamespaceCounters): boolean {
  return sweep.revision <= swept;
}

/** Begins to sweep up to a compacted revision, unless another sweep is in progress. */
export function beginSweep(counters: NamespaceCounters, upTo: number): void {
  if (!hasSweep(counters) && upTo > counters.swept && upTo <= counters.compacted) {
    // The last sweep has left the deletions of its last revision.
    counters.sweep = { revision: counters.swept, sub: 0 };
    counters.swept = upTo;
  }
}

/**
 * Looks at the next `count` changes of the present sweep. It removes the version that each has
 * replaced, and deletions themselves. All changes of the last revision stay, because a watch may
 * begin there.
 */
export function sweep(history: NamespaceHistory, count: number): void {
  if (hasSweep(history.counters)) {
    history.readingOnce(() => sweepChanges(history, count));
  }
}

function sweepChanges(history: NamespaceHistory, count: number): void {
  const { counters } = history;
  for (let [left, bytes] = [count, 0]; left > 0 && bytes < stepBytesMax; left--) {
    if (!hasSweep(counters)) {
      return;
    }
    const at = counters.sweep;
    const { change = null, valueBytes = 0 } = history.withoutValue(at) ?? {};
    counters.sweep = history.next(at, change);
    bytes += valueBytes;
    if (change?.previous && change.previous.revision < counters.swept) {
      bytes += history.forget(change.previous);
    }
    if (change?.version === 0 && at.revision < counters.swept) {
      history.forget(at);
    }
  }
}
