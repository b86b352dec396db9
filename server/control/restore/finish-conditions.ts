import { type BackupRecord, decodeBlock } from "../../../storage/backup/records/records.ts";
import { isWhole, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses, type ServiceError } from "../../base/api/errors.ts";
import type { RestoreRequest } from "../../base/api/restores.ts";
import { summaryOf } from "./outline.ts";

/** The conditions for opening a cluster. They differ between a whole restore and a promotion. */
export interface FinishConditions {
  /** The backup that the mark must name. */
  readonly backupId: string;
  /** The records with the users and roles. */
  readonly users: readonly BackupRecord[];
  /** The records with the namespaces to open. Null opens all that are loading. */
  readonly namespaces: readonly BackupRecord[] | null;
  /** The number of keys that the data shards must have. Null if no record says so. */
  readonly keys: number | null;
  /** Why the cluster must not open, or null. */
  readonly refusal: ServiceError | null;
}

/** Returns the conditions for the end of a restore, or for the promotion of a standby. */
export function finishConditions(
  mark: RestoreMark | null,
  request: RestoreRequest,
  standbyUsers: Uint8Array,
  nowMs: number,
): FinishConditions {
  if (mark?.standby === undefined) {
    return { ...ofOutline(request, nowMs), keys: mark?.keys ?? 0, refusal: null };
  }
  const source =
    request.outline.length > 0
      ? ofOutline(request, nowMs)
      : {
          backupId: mark.backupId,
          users: decodeBlock(Buffer.from(standbyUsers)),
          namespaces: null,
        };
  const promotion = (reason: string | null): FinishConditions => ({
    ...source,
    keys: null,
    refusal: reason === null ? null : clusterRefuses(reason),
  });
  if (mark.phase === "loading" && !isWhole(mark.standby)) {
    return promotion("the standby has no whole state");
  }
  if (source.users.length === 0 && request.administratorHash === null) {
    return promotion(
      "the standby does not keep the users of its state: add --recover-administrator to open it without them",
    );
  }
  return promotion(null);
}

function ofOutline(request: RestoreRequest, nowMs: number) {
  const { outline } = request;
  return { backupId: summaryOf(request, nowMs).backupId, users: outline, namespaces: outline };
}
