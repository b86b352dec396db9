import type { Caller } from "../../caller.ts";
import { backupStatus, type BackupStatus } from "../../calls/backups.ts";
import { FlotillaError } from "../../errors.ts";
import { mark, print, sizeText, timeText } from "../output.ts";

/** Returns the state of backups, or null if no node tells it, as in an older release. */
export function readBackups(caller: Caller): Promise<BackupStatus | null> {
  return backupStatus(caller).catch((error: unknown) => {
    if (error instanceof FlotillaError) {
      return null;
    }
    throw error;
  });
}

/** Prints the lines of `status` about backups. They do not change its exit code. */
export function printBackups(backups: BackupStatus | null): void {
  if (backups === null) {
    return;
  }
  const { schedule, lastBackup: last, running, lastFailure: failure, failuresInRow } = backups;
  if (last === null) {
    const advice =
      schedule === null ? ": run `flotilla backup TARGET`, or give the nodes --backup-target" : "";
    print(mark(`No backup yet${advice}.`, "warning"));
  } else {
    const content = `${last.keyCount} ${last.keyCount === 1 ? "key" : "keys"}, ${sizeText(last.sizeBytes)}`;
    const kind = last.kind === "manual" ? "manual" : "verified";
    const line = `Last backup: ${timeText(last.ageMs)} ago, ${kind}, ${content}, in ${last.target}`;
    const { lastVerified: verified } = backups;
    const lines = [line];
    if (last.kind === "manual" && schedule !== null) {
      const when = verified && `${timeText(verified.ageMs)} ago, in ${verified.target}`;
      lines.push(`Last verified backup: ${when ?? "none yet"}`);
    }
    const isLate = schedule !== null && (verified?.ageMs ?? Infinity) > 1.5 * schedule.intervalMs;
    lines.forEach((each) => print(isLate ? mark(each, "warning") : each));
  }
  if (running !== null) {
    print(`${running.nodeId} has been taking a backup for ${timeText(running.ageMs)}.`);
  }
  if (schedule?.waiting) {
    print(mark(`Scheduled backups wait: ${schedule.waiting}`, "warning"));
  }
  if (failure !== null && (failuresInRow > 0 || failure.ageMs < (last?.ageMs ?? 0))) {
    const when = `on ${failure.nodeId}, ${timeText(failure.ageMs)} ago`;
    print(mark(`The schedule of backups failed ${when}: ${failure.reason}`, "warning"));
  }
}
