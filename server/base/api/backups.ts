import type { Inventory } from "../../../storage/backup/archive/inventory.ts";
import type {
  BackupAttempt,
  BackupFailure,
  RecordedBackup,
} from "../../../storage/commands/backup-ledger.ts";

/**
 * Time after which a backup whose blocks nobody takes is given up, because it holds disk space. It
 * exceeds the time for which a writer waits for its target.
 */
export const backupUnreadMs = 5 * 60_000;

/** The state of a cluster's backups, as one node knows it. */
export interface BackupHistory {
  status(): BackupStatus;
  /** Lists the target of this node, which is null without one. Throws a `ServiceError`. */
  stored(): Promise<Inventory & { readonly target: string | null }>;
  /** Records a backup that a client has stored. Throws a `ServiceError`. */
  report(backup: ReportedBackup): Promise<void>;
}

/** A client's description of a backup. */
export type ReportedBackup = Omit<RecordedBackup, "node">;

/** Something that has happened, with the time since then. */
export type WithAge<Event> = Event & { readonly ageMs: number };

/** A complete backup. Only a scheduled one is known to be verified. */
export type KnownBackup = WithAge<RecordedBackup & { readonly kind: "scheduled" | "manual" }>;

/** The state of backups. All nodes know the same, except for `schedule`. */
export interface BackupStatus {
  /** The settings of this node. Null if it takes no backups. */
  readonly schedule: {
    readonly target: string;
    readonly intervalMs: number;
    readonly keep: number;
    /** Why no backup can be taken now, or null. */
    readonly waiting: string | null;
  } | null;
  /** The newest backup, whether scheduled or manual. */
  readonly last: KnownBackup | null;
  /** The newest scheduled backup. */
  readonly verified: KnownBackup | null;
  readonly running: WithAge<BackupAttempt> | null;
  readonly failure: WithAge<BackupFailure> | null;
  /** Number of attempts that have failed since the last verified scheduled backup. */
  readonly failuresInRow: number;
  /** Null if continuous backup is off. */
  readonly continuous: ContinuousStatus | null;
}

/** The state of continuous backup, as the leader of the meta shard has last reported it. */
export interface ContinuousStatus {
  readonly days: number;
  readonly intervalMs: number;
  readonly isEncrypted: boolean;
  /** Whether the newest point is confirmed to be restorable. */
  readonly hasPoint: boolean;
  /** Age of the last confirmed point. Without any, the time since the start of this node. */
  readonly ageMs: number;
  /** Why that point does not advance, or null. */
  readonly obstacle: string | null;
  /** Number of gaps that this node has found since its start. */
  readonly gaps: number;
  /** The branch that the cluster writes, or null if it is not known. */
  readonly branch: number | null;
  /** A standby whose promotion has not closed this cluster, until an operator overrules that. */
  readonly promotedStandbyId: string | null;
}

/** The revisions up to which continuous backup has stored the changes. */
export interface ArchiveMarks {
  readonly revision: number;
  readonly namespaces: readonly { readonly shard: number; readonly revision: number }[];
}

/** The part of continuous backup that other features need. */
export interface ContinuousBackup {
  status(): ContinuousStatus | null;
  /** Returns whether this node waits for a backup, which the segments can continue. */
  needsBase(): boolean;
}
