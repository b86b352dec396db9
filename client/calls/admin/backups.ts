import { backupStatusSchema, storedBackupsSchema } from "../../../cluster/documents/backups.ts";
import { resultOf } from "../../../cluster/documents/schema.ts";
import { type Caller, type CallOptions } from "../../connection/caller.ts";
import { answerWith } from "../../connection/failed-attempt.ts";
import { paths, type Document } from "../../connection/http/wire.ts";

/** Time for which a node waits for its target. */
const listingMs = 8000;

/** Something that a node has done for a backup. */
export interface BackupEvent {
  readonly nodeId: string;
  readonly at: Date;
  readonly ageMs: number;
}

/** A complete backup. Only a scheduled one is known to be verified. */
interface KnownBackup extends BackupEvent {
  readonly kind: "scheduled" | "manual";
  readonly target: string;
  readonly sizeBytes: number;
  readonly keyCount: number;
}

/** The state of the backups of a cluster. */
export interface BackupStatus {
  /** The settings of the node that has answered. Null if it takes no backups. */
  readonly schedule: {
    readonly target: string;
    readonly intervalMs: number;
    readonly keep: number;
    /** Why no backup can be taken now, or null. */
    readonly waiting: string | null;
  } | null;
  /** The newest backup: a scheduled one that is verified, or one that `flotilla backup` stored. */
  readonly lastBackup: KnownBackup | null;
  /** The newest scheduled backup. */
  readonly lastVerified: KnownBackup | null;
  /** The scheduled backup in progress. */
  readonly running: BackupEvent | null;
  /** The last failure of the schedule, even if a backup has succeeded since. */
  readonly lastFailure: (BackupEvent & { readonly reason: string }) | null;
  /** Number of attempts that have failed since the last success of the schedule. */
  readonly failuresInRow: number;
  /** Absent if continuous backup is off. */
  readonly continuous?: {
    /** The newest moment whose state can be restored. Null while none is confirmed. */
    readonly pointAt: Date | null;
    /** Its age, or else the time since the start of the node. */
    readonly ageMs: number;
    /** Why that moment does not advance, or null. */
    readonly waiting: string | null;
    /** The retention, and the time between two segments. */
    readonly days: number;
    readonly intervalMs: number;
    readonly isEncrypted: boolean;
    /** The time of day on that node. */
    readonly now: Date;
    /** The branch of its history that the cluster writes. Null if the node does not know it. */
    readonly branch: number | null;
  };
}

/** A backup in the target of the schedule. Without a readable manifest, its figures are null. */
export interface StoredBackup {
  /** The text that names this backup in `flotilla restore`. */
  readonly target: string;
  /** `complete`: all files are there, with their sizes. `flotilla verify` checks their content. */
  readonly state: "complete" | "unfinished" | "damaged" | "unreadable";
  /** Why the backup is not complete, or null. */
  readonly reason: string | null;
  readonly takenAt: Date | null;
  readonly clusterId: string | null;
  readonly keyCount: number | null;
  readonly sizeBytes: number | null;
  readonly isEncrypted: boolean | null;
}

/** The backups of all clusters in the target of the schedule. */
export interface StoredBackups {
  /** Null if the node that has answered takes no backups. */
  readonly target: string | null;
  /** Oldest first. */
  readonly backups: readonly StoredBackup[];
  /** The newest complete backup with keys, then the newest one with more than twice as many. */
  readonly suggested: readonly string[];
  /** Absent if the target has no continuous backup. */
  readonly continuous?: {
    /** The times in which any moment can be restored, oldest first. */
    readonly periods: readonly {
      readonly clusterId: string;
      /** The text that names its cluster and branch in `--cluster`. */
      readonly history: string;
      readonly from: Date;
      readonly until: Date;
    }[];
    /** The segments that are missing or unreadable. */
    readonly problems: readonly string[];
  };
}

/** Asks a node for the backups in its target. */
export async function storedBackups(caller: Caller, options?: CallOptions): Promise<StoredBackups> {
  const document = await storedBackupsDocument(caller, options);
  const { backups, continuous, ...rest } = resultOf(storedBackupsSchema, document);
  const periods = (continuous?.periods ?? []).map(({ clusterId, history, from, until }) => {
    return { clusterId, history, from, until };
  });
  return {
    ...rest,
    backups: backups.map(({ encrypted, ...backup }) => ({ ...backup, isEncrypted: encrypted })),
    ...(continuous && { continuous: { ...continuous, periods } }),
  };
}

/** Like `storedBackups`, but returns the JSON. */
export async function storedBackupsDocument(
  caller: Caller,
  options?: CallOptions,
): Promise<Document> {
  const request = { method: "GET", path: "/v1/backups/stored", kind: "repeatable" } as const;
  return answerWith(await caller.call({ ...request, waitMs: listingMs }, options), "backups");
}

/** Asks a node for the state of backups. */
export async function backupStatus(caller: Caller, options?: CallOptions): Promise<BackupStatus> {
  const request = { method: "GET", path: paths.backups, kind: "repeatable" } as const;
  const document = answerWith(await caller.call(request, options), "schedule");
  const { continuous, ...status } = resultOf(backupStatusSchema, document);
  if (continuous === undefined) {
    return status;
  }
  const { pointAt, ageMs, waiting, days, intervalMs, encrypted: isEncrypted, now } = continuous;
  const branch = continuous.branchNumber ?? null;
  return {
    ...status,
    continuous: { pointAt, ageMs, waiting, days, intervalMs, isEncrypted, now, branch },
  };
}
