import type { Caller, CallOptions } from "../caller.ts";
import { FlotillaError, NotDoneError } from "../errors.ts";
import { type Document, listOf, parseDocument, text } from "../wire.ts";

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
  /** Absent if the node that has answered lacks `--backup-continuous`. */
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
  const { target, backups, suggested, continuous } = await storedBackupsDocument(caller, options);
  const { periods, problems } = (continuous ?? {}) as Document;
  const numberOf = (value: unknown) => (typeof value === "number" ? value : null);
  return {
    target: text(target) || null,
    backups: listOf(backups).map((each) => ({
      target: text(each["target"]),
      state: text(each["state"]) as StoredBackup["state"],
      reason: text(each["reason"]) || null,
      takenAt: each["taken_at"] === null ? null : new Date(text(each["taken_at"])),
      clusterId: text(each["cluster_id"]) || null,
      keyCount: numberOf(each["key_count"]),
      sizeBytes: numberOf(each["size_bytes"]),
      isEncrypted: each["encrypted"] === null ? null : each["encrypted"] === true,
    })),
    suggested: Array.isArray(suggested) ? suggested.map(text) : [],
    ...(Array.isArray(problems) && {
      continuous: {
        periods: listOf(periods).map((each) => ({
          clusterId: text(each["cluster_id"]),
          history: text(each["history"]) || text(each["cluster_id"]),
          from: new Date(text(each["from"])),
          until: new Date(text(each["until"])),
        })),
        problems: problems.map(text),
      },
    }),
  };
}

/** Like `storedBackups`, but returns the JSON. */
export async function storedBackupsDocument(
  caller: Caller,
  options?: CallOptions,
): Promise<Document> {
  const request = { method: "GET", path: "/v1/backups/stored", kind: "repeatable" } as const;
  try {
    return parseDocument((await caller.call({ ...request, waitMs: listingMs }, options)).body);
  } catch (cause) {
    if (cause instanceof FlotillaError && cause.status === 404 && cause.code !== "bad_answer") {
      const message = "the node's release cannot list backups: use `flotilla backups TARGET`";
      throw new NotDoneError({ code: "upgrade_pending", message, cause });
    }
    throw cause;
  }
}

/** Asks a node for the state of backups. */
export async function backupStatus(caller: Caller, options?: CallOptions): Promise<BackupStatus> {
  const request = { method: "GET", path: "/v1/backups", kind: "repeatable" } as const;
  const document = parseDocument((await caller.call(request, options)).body);
  const member = <Value>(name: string, read: (part: Document) => Value): Value | null => {
    const part = document[name];
    return typeof part === "object" && part !== null ? read(part as Document) : null;
  };
  const continuous = member("continuous", (part) => ({
    pointAt: part["point_at"] === null ? null : new Date(text(part["point_at"])),
    ageMs: Number(part["age_ms"]),
    waiting: text(part["waiting"]) || null,
    days: Number(part["days"]),
    intervalMs: Number(part["interval_ms"]),
    isEncrypted: part["encrypted"] === true,
    now: new Date(text(part["now"])),
    branch: typeof part["branch_number"] === "number" ? part["branch_number"] : null,
  }));
  return {
    schedule: member("schedule", (part) => ({
      target: text(part["target"]),
      intervalMs: Number(part["interval_ms"]),
      keep: Number(part["keep"]),
      waiting: text(part["waiting"]) || null,
    })),
    lastBackup: member("last_backup", backupOf),
    lastVerified: member("last_verified", backupOf),
    running: member("running", eventOf),
    lastFailure: member("last_failure", (part) => ({
      ...eventOf(part),
      reason: text(part["reason"]),
    })),
    failuresInRow: Number(document["failures_in_row"]),
    ...(continuous && { continuous }),
  };
}

function backupOf(part: Document): KnownBackup {
  return {
    ...eventOf(part),
    kind: part["kind"] === "manual" ? "manual" : "scheduled",
    target: text(part["target"]),
    sizeBytes: Number(part["size_bytes"]),
    keyCount: Number(part["key_count"]),
  };
}

function eventOf(part: Document): BackupEvent {
  const at = new Date(text(part["at"]));
  return { nodeId: text(part["node_id"]), at, ageMs: Number(part["age_ms"]) };
}
