import {
  hasRecords,
  isRestoring,
  type RestoreMark,
} from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { StandbyRequest } from "../../base/api/restores.ts";
import { summaryOf } from "./outline.ts";
import { superseded } from "./shard-work.ts";

/**
 * Returns the mark after a request of a follower or a promotion. Without a place, the request takes
 * the standby over at once: the higher attempt makes the shards refuse the earlier run.
 */
export function standbyMark(
  now: RestoreMark | null,
  request: StandbyRequest,
  { era, atMs }: { readonly era: number; readonly atMs: number },
): Omit<RestoreMark, "step"> {
  const { run, place } = request;
  if (place !== null) {
    if (now?.run !== run || now.phase !== "loading") {
      throw superseded();
    }
    const { backupId, revision, takenAtMs: pointMs } = summaryOf(request, atMs);
    const { applied = 0, applying = 0 } = now.standby ?? {};
    // A late copy of an earlier request must not take the place back.
    const isLate = place.applied < applied || place.applying < applying;
    const standby = { ...place, pointMs, seenMs: Math.floor(atMs) };
    return isLate ? now : { ...now, backupId, revision, standby };
  }
  if (now?.standby === undefined || !hasRecords(now)) {
    const detail =
      "this cluster is no standby; `flotilla restore TARGET --follow` makes an empty cluster one";
    throw new ServiceError("cluster_refuses", detail);
  }
  return now.run === run ? now : { ...now, run, attempt: Math.max(now.attempt, era) + 1 };
}

/** Returns the mark with which a restore is abandoned. `found` is the mark that has stood still. */
export function abandoned(
  now: RestoreMark | null,
  found: RestoreMark | null,
): Omit<RestoreMark, "step"> {
  if (now === null || now.phase === "done") {
    throw new ServiceError("cluster_refuses", "no restore is in progress; nothing was changed");
  }
  if (now.phase === "opening") {
    const detail = `all keys of the backup ${now.backupId} have arrived, and clients may have seen them: run \`flotilla restore\` again to complete it`;
    throw new ServiceError("cluster_refuses", detail);
  }
  if (now.phase !== "checking" && now.phase !== "loading") {
    return now;
  }
  if (now.step !== found?.step) {
    throw new ServiceError("cluster_refuses", "the restore is still running; stop it first");
  }
  // Keys are deleted only after `checking` has proved that none of them is a client's.
  const phase = now.phase === "loading" ? "discarding" : "withdrawing";
  return { ...now, phase, run: "", attempt: now.attempt + 1 };
}

/** Returns the mark with which a run begins. `found` is the mark that the request has checked. */
export function attemptAfter(
  now: RestoreMark | null,
  found: RestoreMark | null,
  summary: Pick<RestoreMark, "backupId" | "keys" | "revision" | "run">,
  era: number,
): Omit<RestoreMark, "step"> {
  const { run } = summary;
  const isOwn = isRestoring(now) && now.run === run && now.backupId === summary.backupId;
  if (isOwn && now.phase !== "withdrawing") {
    return now;
  }
  if (!isOwn && now?.step !== found?.step) {
    const detail = "another restore is running; see `flotilla status`";
    throw new ServiceError("cluster_refuses", detail);
  }
  // The other attempt may have begun to load while this request waited for its silence.
  refuseOtherRecords(now, summary.backupId);
  const phase = hasRecords(now) ? now.phase : "checking";
  // The shards may know attempts that a recovered meta shard has forgotten.
  const attempt = Math.max(now?.attempt ?? 0, era) + 1;
  const { backupId, keys, revision } = summary;
  return { backupId, keys, revision, run, phase, attempt, lineage: now?.lineage ?? "" };
}

/** Returns the present mark. Throws if it belongs to another attempt than `own`. */
export function ownOf(now: RestoreMark | null, own: RestoreMark): RestoreMark {
  if (now?.attempt !== own.attempt) {
    throw superseded();
  }
  return now;
}

/** Throws if the shards have records that a restore of this backup cannot continue. */
export function refuseOtherRecords(mark: RestoreMark | null, backupId: string): void {
  if (mark?.phase === "discarding") {
    const detail = `the restore of the backup ${mark.backupId} is half abandoned: run \`flotilla restore --abandon\` first`;
    throw new ServiceError("cluster_refuses", detail);
  }
  if (hasRecords(mark) && mark.backupId !== backupId) {
    const detail = `the cluster has a part of another backup, ${mark.backupId}: run \`flotilla restore\` with that backup, or delete that part with \`flotilla restore --abandon\``;
    throw new ServiceError("cluster_refuses", detail);
  }
}
