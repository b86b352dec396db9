import { followsClock, revisionOfClock } from "../../../../cluster/jumps.ts";
import type { Watermark, Hello } from "../../../../cluster/multiraft/interfaces/transport.ts";
import type { StartHistory } from "../../../../storage/directory/watermarks.ts";

/*
 * The stamp of a directory's latest decision is the high part of its `rewinds`. So a decision voids
 * all watermarks from before it.
 */
const rewindsPerStamp = 2 ** 16;

/** Number of starts that a directory remembers. Earlier watermarks are taken on trust. */
export const startsMax = 1000;

/** Returns the stamp of the latest decision that a directory has followed, or 0. */
export function stampOf({ rewinds = 0 }: Pick<Hello, "rewinds">): number {
  return Math.floor(rewinds / rewindsPerStamp);
}

/** Returns a new stamp. The clock puts it above those of decisions that the copies lack. */
export function nextStamp(highest: number, nowMs: number): number {
  return Math.max(highest + 1, Math.floor(revisionOfClock(nowMs) / rewindsPerStamp));
}

/** Returns whether a revision stands for a time of day between that of a stamp and now. */
export function isBetween(revision: number, stamp: number, nowMs: number): boolean {
  const ofStamp = stamp * rewindsPerStamp;
  return followsClock(ofStamp) && revision > ofStamp && revision <= revisionOfClock(nowMs);
}

/** Returns a watermark that a directory has passed exactly if it has followed a decision. */
export function watermarkOf(stamp: number, instanceId: string): Watermark {
  return { instanceId, rewinds: stamp * rewindsPerStamp, incarnation: 0, turn: 0 };
}

/** Returns whether a directory has reached a watermark, or has rejoined since it missed it. */
export function hasPassed(starts: StartHistory, turn: number, seen: Watermark): boolean {
  const { instanceId, rewinds, list } = starts;
  if (seen.instanceId !== instanceId || seen.rewinds !== rewinds) {
    return seen.instanceId !== instanceId || seen.rewinds < rewinds;
  }
  const at = list.findIndex(([incarnation]) => incarnation === seen.incarnation);
  return at < 0
    ? list.length === startsMax && seen.incarnation < (list[0]?.[0] ?? 0)
    : seen.turn <= (list[at + 1]?.[1] ?? turn);
}
