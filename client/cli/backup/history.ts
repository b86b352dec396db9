import { counted } from "../../../cluster/plural.ts";
import type { Caller, CallOptions } from "../../connection/caller.ts";
import { backupStatus, type BackupStatus } from "../../calls/admin/backups.ts";
import { FlotillaError } from "../../base/errors.ts";
import { print, sizeText, timeText } from "../base/output.ts";

/** Returns the state of backups, or null if no node tells it. */
export function readBackups(caller: Caller, options?: CallOptions): Promise<BackupStatus | null> {
  return backupStatus(caller, options).catch((error: unknown) => {
    if (error instanceof FlotillaError) {
      return null;
    }
    throw error;
  });
}

/** Prints the lines of `status` about the last backup and the running one. */
export function printBackups(backups: BackupStatus | null): void {
  const { schedule, lastBackup: last, lastVerified: verified, running } = backups ?? {};
  if (last) {
    const content = `${counted(last.keyCount, "key")}, ${sizeText(last.sizeBytes)}`;
    const kind = last.kind === "manual" ? "manual" : "verified";
    print(`Last backup: ${timeText(last.ageMs)} ago, ${kind}, ${content}, in ${last.target}`);
    if (last.kind === "manual" && schedule) {
      const when = verified && `${timeText(verified.ageMs)} ago, in ${verified.target}`;
      print(`Last verified backup: ${when ?? "none yet"}`);
    }
  }
  if (backups?.continuous) {
    const { pointAt, ageMs, waiting } = backups.continuous;
    const point = pointAt
      ? `any moment up to ${timeText(ageMs)} ago can be restored`
      : "no recent moment is known to be restorable";
    print(`Continuous backup: ${point}${waiting === null ? "" : `; ${waiting}`}`);
  }
  if (running) {
    print(`${running.nodeId} has been taking a backup for ${timeText(running.ageMs)}.`);
  }
}
