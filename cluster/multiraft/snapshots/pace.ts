import type { Status } from "../../raft/status.ts";
import type { NodeId } from "../../types.ts";
import type { LeaderLoad } from "../interfaces/load.ts";

/** Utilization of the event loop from which transfers slow down, and at which they are slowest. */
const eventLoops = { calm: 0.5, busy: 0.85 };
/** Number of idle processors below which transfers slow down, and at which they are slowest. */
const idleProcessors = { calm: 0.7, busy: 0.3 };
/**
 * Part of the time of a busy node for moving replicas. It is small, because storing the data and
 * deleting the old replica take several times as long as sending it.
 */
const moveShare = 0.05;
/** Part of the time of a busy node for restoring replicas that their groups lack. */
const restoreShare = 0.2;
/** Longest pause after a chunk, so that copying always ends. */
const pauseMaxMs = 150;
/** A member that is behind should receive this many times as much as clients write meanwhile. */
export const catchUpGain = 3;

/**
 * Returns the part of its time that a busy leader uses for transfers like the one to `to`.
 *
 * @param heldShare how full the memory for held log entries is, from 0 to 1. A transfer must end
 *   before it is full, so the result rises to 1 while the first half fills.
 */
export function transferShare(
  { configuration: { voters }, progress }: Pick<Status, "configuration" | "progress">,
  to: NodeId,
  heldShare: number,
): number {
  // The number of voters is even if one of them has lost its log and has become a learner.
  const isComplete =
    voters.length % 2 === 1 &&
    voters.every((id) => id !== to && progress.get(id)?.isRecentlyActive !== false);
  return Math.max(isComplete ? moveShare : restoreShare, Math.min(1, 2 * heldShare) ** 2);
}

/**
 * Returns whether a transfer with this `share` must not pause: its group lacks a replica, and it
 * has sent too little for what clients have written in the same time.
 */
export function isOutrun(share: number, sentBytes: number, writtenBytes: number): boolean {
  return share >= restoreShare && sentBytes < catchUpGain * writtenBytes;
}

/**
 * Returns for how long a transfer pauses after a chunk that took `tookMs`. While both nodes have
 * time to spare, it does not pause. While one of them is busy, it uses only `share` of the time. A
 * load that is not known causes no pause.
 */
export function pauseAfterChunk(
  tookMs: number,
  loads: readonly (LeaderLoad | null)[],
  share: number,
): number {
  const strains = loads
    .filter((load) => load !== null)
    .flatMap((load) => [
      strainOf(load.eventLoop, eventLoops),
      strainOf(load.idleProcessors, idleProcessors),
    ]);
  const strain = Math.min(1, Math.max(0, ...strains));
  return Math.min(pauseMaxMs, (1 / share - 1) * strain * tookMs);
}

/** Returns 0 if the value is `calm`, 1 if it is `busy`, and other values in proportion. */
function strainOf(value: number, { calm, busy }: typeof eventLoops): number {
  return (value - calm) / (busy - calm);
}
