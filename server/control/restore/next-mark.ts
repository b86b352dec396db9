/**
 * The state machine of the mark, as pure functions. Each returns its argument if a request is a
 * repetition, and throws if another attempt has taken over. README.md has the table of its phases.
 */
import { jumpMin } from "../../../cluster/jumps.ts";
import { Revision } from "../../../cluster/types.ts";
import { standbyBackupId } from "../../../storage/backup/records/records.ts";
import {
  hasRecords,
  isRestoring,
  isWhole,
  type RestoreMark,
  type StandbyProgress,
} from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses } from "../../base/api/errors.ts";
import {
  lackOfUsersText,
  placeOf,
  type StandbyRequest,
  unknownBackupId,
} from "../../base/api/restores.ts";
import { summaryOf } from "./outline.ts";
import { superseded } from "./shard-work.ts";

/**
 * Returns the mark after a request of a replicator or a promotion. A new run gets a higher attempt,
 * which makes the shards refuse the earlier runs.
 */
export function standbyMark(
  now: RestoreMark | null,
  request: StandbyRequest,
  { era, atMs }: Readonly<{ era: number; atMs: number }>,
): Omit<RestoreMark, "step"> {
  const { run, previousRun, place } = request;
  const before = placeOf(now);
  if (now === null || (before === null && place === null)) {
    const detail =
      "this cluster is no standby; `flotilla restore TARGET --follow` makes an empty cluster one";
    throw clusterRefuses(detail);
  }
  const isNew = now.run !== run;
  const mayReplace = previousRun === (now.run || noRun);
  if ((isNew && !mayReplace) || (place !== null && now.phase !== "loading")) {
    throw superseded();
  }
  // Neither a repeated step nor a late report may take the place back.
  const { applied = 0, applying = 0 } = before ?? {};
  const isRepeated = previousRun !== run;
  const isLate = place !== null && (place.applied < applied || place.applying < applying);
  if (!isNew && (isRepeated || isLate)) {
    return now;
  }
  const summary = place && (before === null || isWhole(place)) ? summaryOf(request, atMs) : null;
  const pointMs = summary?.takenAtMs ?? before?.pointMs ?? 0;
  const kept = {
    ...(before as StandbyProgress),
    ...(request.hasDiverged && { hasDiverged: true as const }),
  };
  const standby = { ...(place ?? kept), pointMs, seenMs: Math.floor(atMs) };
  return {
    ...now,
    ...(summary && {
      backupId: summary.backupId,
      // A report reaches no shard, so they would open below a revision that it has raised.
      revision: previousRun === run ? now.revision : higher(now.revision, summary.revision),
    }),
    // A replicator takes over a standby that is half abandoned, and applies what it lacks.
    phase: now.phase === "discarding" ? "loading" : now.phase,
    attempt: isNew ? Math.max(now.attempt, era) + 1 : now.attempt,
    run,
    standby,
  };
}

/** The name by which requests know the run of a standby that has none. */
export const noRun = "none";

/** Returns the mark that abandons a restore. Throws if the mark has changed since `found`. */
export function abandoned(
  now: RestoreMark | null,
  found: RestoreMark | null,
): Omit<RestoreMark, "step"> {
  if (now === null || now.phase === "done") {
    throw clusterRefuses("no restore is in progress; nothing was changed");
  }
  if (now.phase === "opening" && now.run === "") {
    throw clusterRefuses(lackOfUsersText(now));
  }
  if (now.phase === "opening") {
    const detail = `all keys of the backup ${now.backupId} have arrived, and clients may have seen them: run \`flotilla restore\` again to complete it`;
    throw clusterRefuses(detail);
  }
  if (now.phase !== "checking" && now.phase !== "loading") {
    return now;
  }
  if (now.step !== found?.step) {
    throw clusterRefuses("the restore is still running; stop it first");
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
    throw clusterRefuses("another restore is running; see `flotilla status`");
  }
  // The other attempt may have begun to load while this request waited for its silence.
  refuseOtherRecords(now, summary.backupId);
  const phase = hasRecords(now) ? now.phase : "checking";
  // The shards may know attempts that a recovered meta shard has forgotten.
  const attempt = Math.max(now?.attempt ?? 0, era) + 1;
  const { backupId, keys } = summary;
  // Shards that may have opened raise their revisions no more.
  const revision =
    now?.phase === "opening" ? now.revision : higher(now?.revision ?? 0, summary.revision);
  return { backupId, keys, revision, run, phase, attempt, lineage: now?.lineage ?? "" };
}

/**
 * Returns the mark with which a loaded restore raises its shards once more. A standby may have
 * waited for long since its last step, and the clock may have been wrong at the beginning.
 */
export function raised(own: RestoreMark, ofClock: number, minRevision: number): RestoreMark {
  const isLow = ofClock > own.revision + jumpMin || minRevision > own.revision;
  return isLow && own.phase === "loading"
    ? { ...own, attempt: own.attempt + 1, revision: higher(ofClock, minRevision) }
    : own;
}

function higher(a: number, b: number): Revision {
  return Revision(Math.max(a, b));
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
    throw clusterRefuses(detail);
  }
  const isForgotten = mark?.phase === "opening" && mark.backupId === unknownBackupId;
  if (
    hasRecords(mark) &&
    mark.backupId !== backupId &&
    !(isForgotten && backupId !== standbyBackupId)
  ) {
    const detail = `the cluster has a part of another backup, ${mark.backupId}: run \`flotilla restore\` with that backup, or delete that part with \`flotilla restore --abandon\``;
    throw clusterRefuses(detail);
  }
}
