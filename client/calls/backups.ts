import type { Caller, CallOptions } from "../caller.ts";
import { type Document, parseDocument, text } from "../wire.ts";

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
}

/** Asks a node for the state of backups. */
export async function backupStatus(caller: Caller, options?: CallOptions): Promise<BackupStatus> {
  const request = { method: "GET", path: "/v1/backups", kind: "repeatable" } as const;
  const document = parseDocument((await caller.call(request, options)).body);
  const member = <Value>(name: string, read: (part: Document) => Value): Value | null => {
    const part = document[name];
    return typeof part === "object" && part !== null ? read(part as Document) : null;
  };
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
