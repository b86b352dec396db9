import { drillRunPrefix } from "../../../storage/backup/archive/promotion-record.ts";
import type { BackupRecord } from "../../../storage/backup/records/records.ts";
import {
  awaitsRestore,
  type ContentsItem,
  hasRecords,
  isPromoted,
  type RestoreMark,
  type StandbyProgress,
} from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "./errors.ts";
import { type Closure, closedText } from "../../../storage/commands/closure.ts";

/** A request that begins or finishes the restore of a whole cluster. */
export interface RestoreRequest {
  /** A name that the client has chosen for this attempt. */
  readonly run: string;
  /** The records of the backup without its TTL groups, leases, keys and kept answers. */
  readonly outline: readonly BackupRecord[];
  readonly keepsTokens: boolean;
  /** SHA-256 of the token of a new administrator, or null. */
  readonly administratorHash: Uint8Array | null;
  /** Whether the request only checks that it could succeed. */
  readonly isDryRun: boolean;
  /** If given, `begin` refuses a backup that does not fit. */
  readonly size?: RestoreSize;
  /** All new revisions are above this one. */
  readonly minRevision?: number;
  /** Whether `begin` may make a promoted cluster a standby again. */
  readonly isAfterPromotion?: boolean;
}

/** The requests that `flotilla switchover` makes of its source. */
export const closureActions = [
  "close",
  "complete",
  "undo",
  "open",
  "force_open",
  "overrule",
] as const;

/** One of these requests. `complete`, `undo` and `open` name the number of the closure. */
export interface ClosureRequest {
  readonly action: (typeof closureActions)[number];
  readonly standbyId: string;
  readonly number: number;
}

/** A request of the command that follows or promotes a standby; see control/restore. */
export interface StandbyRequest extends Pick<RestoreRequest, "run" | "outline" | "size"> {
  /** The run that `run` replaces. */
  readonly previousRun: string;
  /** Null keeps the place. */
  readonly place: Omit<StandbyProgress, "pointMs" | "seenMs"> | null;
  /** Whether a request without a place reports that the source lacks changes of the standby. */
  readonly hasDiverged?: boolean;
}

/** A standby, with all changes that were made before it was read. */
export interface StandbyState extends StandbyProgress {
  readonly run: string;
  /** False if a promotion has begun to open the shards. */
  readonly needsRecords: boolean;
  /** Whether the cluster keeps the users and roles of its state. */
  readonly hasUsers: boolean;
}

/** Asks for a page of the keys or TTL groups of a standby. */
export interface ContentsRequest {
  readonly run: string;
  readonly ofGroups: boolean;
  /** Null for the data shards. */
  readonly namespace: string | null;
  readonly cursor: ContentsCursor;
}

/** The shard and the name with which a page begins. */
export interface ContentsCursor {
  readonly shard: number;
  readonly start: Uint8Array;
}

/** The answer to a `ContentsRequest`. A key with the digest 0 must be loaded again. */
export interface ContentsPage {
  readonly items: readonly Pick<ContentsItem, "name" | "digest">[];
  readonly next: ContentsCursor | null;
}

/** The space that one copy of a backup needs. */
export interface RestoreSize {
  readonly diskBytes: number;
  /** Number of TTL groups, and the size of their names. */
  readonly deadlines: number;
  readonly deadlineKeyBytes: number;
}

/** The form of the id of a backup, and of the name of an attempt. Both appear in messages. */
export const restoreNames = {
  pattern: /^[\x21-\x7e]{1,128}$/,
  rule: "1 to 128 printable ASCII characters without spaces",
} as const;

/** Stands for the id of a backup whose restore the meta shard has lost in a recovery. */
export const unknownBackupId = "(unknown)";

/** A request that brings some records back into a cluster that serves clients. */
export interface PrefixRestoreRequest {
  readonly backupId: string;
  readonly prefix: Uint8Array;
  readonly records: readonly BackupRecord[];
  readonly overwrites: boolean;
  readonly isDryRun: boolean;
}

/** The steps of the load of a namespace, in their order. `check` changes nothing. */
export const namespaceSteps = ["check", "begin", "load", "end"] as const;

/** One step of the load of a namespace, from a backup or from etcd. */
export interface NamespaceLoadRequest {
  readonly step: (typeof namespaceSteps)[number];
  /** The restore of the whole cluster that is in progress, or null while clients work. */
  readonly run: string | null;
  /** For `load` and `end`, the result of `begin`. */
  readonly shard: number;
  /**
   * The epoch of the cluster map after `check`, which numbers a load without `run`. Such a load
   * replaces an unfinished one.
   */
  readonly attempt?: number | null;
  /** The record `namespace`. For `load`, leases and keys follow. */
  readonly records: readonly BackupRecord[];
}

/** The outcome for the keys of one request. */
export interface RestoreCounts {
  written: number;
  /** Keys that exist with the same content. */
  unchanged: number;
  /** Keys that exist with other content, and were left alone. */
  conflicts: number;
  /** Keys that expire by themselves, because they cannot join their TTL group. */
  ungrouped: number;
}

/** The state of a restore after `begin`. */
export interface RestoreBegun {
  /** False if all records have arrived, and only `finish` is left. */
  readonly needsRecords: boolean;
  /** Users and roles that the cluster has already. They stay as they are. */
  readonly keptUsers: readonly string[];
  readonly keptRoles: readonly string[];
}

/**
 * Restores backups; see control/restore. Any node accepts each request, and each request
 * can be repeated. The methods throw a `ServiceError`.
 */
export interface Restores<Context> {
  /** The latest restore of the whole cluster that this node knows, or null. */
  readonly mark: RestoreMark | null;
  /** The latest closing for writes that this node knows, or null. */
  readonly closure: Closure | null;
  /** Resolves to the same, with all changes that were made before the call. */
  readClosure(): Promise<Closure | null>;
  /** Makes a step of the source of a switchover. */
  changeClosure(request: ClosureRequest, context: Context): Promise<Closure>;
  /** Closes an empty cluster to clients, or continues an interrupted restore of the backup. */
  begin(request: RestoreRequest, context: Context): Promise<RestoreBegun>;
  /** Stores TTL groups, keys and kept answers. The groups of all keys must be among the records. */
  load(run: string, records: readonly BackupRecord[], context: Context): Promise<RestoreCounts>;
  /** Resolves to null if the cluster is no standby. */
  standby(): Promise<StandbyState | null>;
  /** Keeps a restore open as a standby, and makes its steps. */
  follow(request: StandbyRequest, context: Context): Promise<StandbyState>;
  /** Lists what a standby has. */
  contents(request: ContentsRequest, context: Context): Promise<ContentsPage>;
  /** Checks that all keys have arrived, adds users and roles, and opens the cluster. */
  finish(request: RestoreRequest, context: Context): Promise<void>;
  /**
   * Deletes the records of an interrupted restore, and opens the cluster. Resolves to false if it
   * must be called again, because records are left.
   */
  abandon(context: Context): Promise<boolean>;
  /** Like `load`, but while clients work. */
  loadPrefix(request: PrefixRestoreRequest, context: Context): Promise<RestoreCounts>;
  /**
   * Fills a new or empty namespace. Resolves to its shard, or to null if there is none yet, or if
   * `begin` must be repeated, because records of an earlier load are left.
   */
  loadNamespace(request: NamespaceLoadRequest, context: Context): Promise<number | null>;
}

/** Returns the place of a standby, or null. One that is half abandoned has no whole state. */
export function placeOf(mark: RestoreMark | null): StandbyProgress | null {
  if (mark?.phase === "discarding" && mark.standby !== undefined) {
    return { ...mark.standby, applied: 0 };
  }
  return (hasRecords(mark) && mark.standby) || null;
}

/**
 * Returns whether the cluster was promoted as a drill. It must store nothing in its backup target,
 * which its source may share: a record would close the source, and backups would rival its own.
 */
export function isDrill(mark: RestoreMark | null): boolean {
  return isPromoted(mark) && mark?.run.startsWith(drillRunPrefix) === true;
}

/** Returns whether a recovery keeps the restored keys closed, because their users are missing. */
export function lacksUsers(mark: RestoreMark | null): mark is RestoreMark & { phase: "opening" } {
  return mark?.phase === "opening" && mark.run === "";
}

/** Says why such a cluster is closed, and how to open it. */
export function lackOfUsersText({ backupId, standby }: RestoreMark): string {
  const backup =
    backupId === unknownBackupId ? "the backup that was restored last" : `the backup ${backupId}`;
  const again =
    standby === undefined
      ? `\`flotilla restore\` again with ${backup}`
      : "`flotilla promote` again";
  return `a recovery has lost the end of a restore, which brings the users, so the keys stay closed. Run ${again}, which changes no key, or create an administrator with \`flotilla user put NAME admin\` and \`flotilla token create NAME\``;
}

/** Returns the error for a request that arrives before a restore is complete. */
export function restoreIncomplete(mark: RestoreMark | null = null): ServiceError {
  if (lacksUsers(mark)) {
    return new ServiceError("restoring", lackOfUsersText(mark));
  }
  if (awaitsRestore(mark)) {
    const detail =
      "this cluster was founded with --await-restore, or with keys in its backup target, and serves none until `flotilla restore` has filled it. `flotilla restore --abandon` opens it empty";
    return new ServiceError("restoring", detail);
  }
  if (hasRecords(mark) && mark.standby !== undefined) {
    const detail =
      "this cluster is a standby, and serves no keys until `flotilla promote` opens it";
    return new ServiceError("restoring", detail);
  }
  const backup = mark === null ? "a backup" : `the backup ${mark.backupId}`;
  const next =
    mark?.phase === "discarding"
      ? "it is being abandoned, and if that was interrupted, run `flotilla restore --abandon` again"
      : "wait for it, or if it was interrupted, run `flotilla restore` again with the same backup, or give up with `flotilla restore --abandon`";
  return new ServiceError("restoring", `the restore of ${backup} is not complete; ${next}`);
}

/** Returns the error for each request that a closed cluster refuses, also for reads. */
export function clusterClosed(): ServiceError {
  return new ServiceError("writes_closed", closedText);
}

/** Tells a client why it must go on, without the details that only users of the cluster may see. */
export const notOpenText =
  "this cluster is a standby or is being restored; it serves no keys, and does not have the users of its source yet";

/** Returns whether an error is that of `clusterClosed`. */
export function isOfClosedCluster(error: unknown): error is ServiceError {
  return error instanceof ServiceError && error.code === "writes_closed";
}

/** Throws if a key or a value of a backup is above the limit of this node. */
export function checkLargest(
  bytes: number,
  bytesMax: number,
  what: "key" | "value" | "large value",
): void {
  if (bytes > bytesMax) {
    throw new ServiceError(
      "cluster_refuses",
      `the backup has a ${what} of ${bytes} bytes, and this node accepts ${bytesMax}: start the nodes with a higher --${what.replace(" ", "-")}-bytes-max`,
    );
  }
}
