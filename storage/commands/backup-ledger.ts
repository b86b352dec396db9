import { unreachable } from "../../cluster/assert.ts";
import type { RuleChange } from "../../cluster/feature-level.ts";
import type { NodeId } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { nodeIdField } from "./reconfiguration-codec.ts";
import {
  changeNotes,
  noPromotions,
  notesField,
  type PromotionChange,
  promotionChangeForms,
  type PromotionNotes,
} from "./promotion-notes.ts";

/** The cluster's record of its backups. The meta shard stores it in one row. */
export interface BackupLedger {
  /** Grows with every change, except with a manual backup, a segment and `promotions`. */
  readonly step: number;
  /** The scheduled backup that a node has leased and not ended yet. */
  readonly running: BackupAttempt | null;
  /** The last scheduled backup that was verified. */
  readonly scheduled: RecordedBackup | null;
  /** The last backup that a client has stored and reported. */
  readonly manual: RecordedBackup | null;
  /** The last failure of the schedule. A later success does not remove it. */
  readonly failure: BackupFailure | null;
  /** Number of attempts that have failed since the last verified one. */
  readonly failuresInRow: number;
  /** Names of the latest attempts that have failed, oldest first. Their files may still exist. */
  readonly failedNames: readonly string[];
  /** Absent before the first segment with a lineage. */
  readonly segments?: SegmentReservations;
  /** Absent until the cluster has recorded an absence or a promotion. */
  readonly promotions?: PromotionNotes;
}

/** A segment of continuous backup that has only changes of this cluster. */
export interface SegmentReservation {
  readonly chain: number;
  readonly number: number;
  readonly branch: number;
  /** The stamp of the segment's lineage, or empty if it has none. */
  readonly stamp: string;
}

/** The last segment that is known to be stored, and the latest attempts to store one after it. */
export interface SegmentReservations {
  readonly stored: SegmentReservation | null;
  readonly pending: readonly SegmentReservation[];
}

/** One attempt to take a scheduled backup. */
export interface BackupAttempt {
  /** Name of the backup below the target of the schedule. No two attempts share a name. */
  readonly name: string;
  readonly node: NodeId;
  /** Tells the starts of the node apart. */
  readonly incarnation: string;
  /** Wall-clock time of the node when it took the lease. */
  readonly atMs: number;
}

/** A complete backup. */
export interface RecordedBackup {
  /** The text that names this backup in `flotilla restore`. */
  readonly target: string;
  /** The node that has taken the backup, or that has received its report. */
  readonly node: NodeId;
  /** Wall-clock time at which the backup was begun. */
  readonly atMs: number;
  readonly bytes: number;
  readonly keys: number;
}

/** A failed attempt, or a failure to delete old backups. */
export interface BackupFailure {
  readonly node: NodeId;
  /** Wall-clock time of the node that has noticed the failure. */
  readonly atMs: number;
  readonly reason: string;
}

/** A change of the ledger. */
export type BackupChange =
  /** Leases the next scheduled backup to one node. */
  | { readonly type: "claim"; readonly attempt: BackupAttempt }
  /** Shows the other nodes that the running attempt is alive. */
  | { readonly type: "renew" }
  /** Ends the running attempt. */
  | { readonly type: "verified"; readonly backup: RecordedBackup }
  /** Ends the running attempt, if there is one. */
  | { readonly type: "failed"; readonly failure: BackupFailure }
  | { readonly type: "manual"; readonly backup: RecordedBackup }
  /** Precedes the attempt to store a segment. */
  | {
      readonly type: "segment";
      readonly stored: SegmentReservation | null;
      readonly next: SegmentReservation;
    }
  | PromotionChange;

/**
 * Changes the ledger if it is at `ifStep`, so a repeated or late command has no effect. A manual
 * backup, a segment and a `PromotionChange` ignore the step. The result is a `MetaOutcome`.
 */
export interface BackupCommand {
  readonly type: "backup";
  readonly ifStep: number;
  readonly change: BackupChange;
}

/** The ledger of a cluster that knows of no backup. */
export const emptyLedger: BackupLedger = {
  step: 0,
  running: null,
  scheduled: null,
  manual: null,
  failure: null,
  failuresInRow: 0,
  failedNames: [],
};

/** The reservations of a cluster that has made none. */
export const noReservations: SegmentReservations = { stored: null, pending: [] };

const failedNamesMax = 64;
const pendingMax = 8;

/** Returns the branch of continuous backup that a cluster writes, or null without a reservation. */
export function branchIn({ segments }: BackupLedger): number | null {
  return (segments?.pending.at(-1) ?? segments?.stored)?.branch ?? null;
}

/** Returns whether the cluster has reserved a new branch, which the target need not show yet. */
export function isBranching(ledger: BackupLedger): boolean {
  return (branchIn(ledger) ?? 1) !== (ledger.segments?.stored?.branch ?? 1);
}

/** Adds what a writer of segments knows. A late or repeated call takes nothing back. */
export function withReservations(
  reservations: SegmentReservations,
  known: SegmentReservation | null,
  added: readonly SegmentReservation[],
): SegmentReservations {
  const isAfter = (a: SegmentReservation, b: SegmentReservation | null): boolean =>
    b === null || (a.chain - b.chain || a.number - b.number) > 0;
  const stored =
    known !== null && isAfter(known, reservations.stored) ? known : reservations.stored;
  const fresh = added.filter(({ stamp }) => !reservations.pending.some((it) => it.stamp === stamp));
  const pending = [...reservations.pending, ...fresh].filter((it) => isAfter(it, stored));
  return { stored, pending: pending.slice(-pendingMax) };
}

/** Returns the feature that a change needs. */
export function featureOfBackupChange(change: BackupChange): RuleChange {
  if (isOfPromotions(change)) {
    return "promotion_records";
  }
  return change.type === "segment" ? "lineages" : "backup_ledger";
}

function isOfPromotions(change: BackupChange): change is PromotionChange {
  return change.type in promotionChangeForms;
}

/** Returns the ledger after a command, or null if the command is out of date. */
export function changeLedger(
  ledger: BackupLedger,
  { ifStep, change }: BackupCommand,
): BackupLedger | null {
  if (change.type === "manual") {
    return { ...ledger, manual: change.backup };
  }
  if (change.type === "segment") {
    const segments = withReservations(ledger.segments ?? noReservations, change.stored, [
      change.next,
    ]);
    return { ...ledger, segments };
  }
  if (isOfPromotions(change)) {
    const { segments = noReservations, promotions = noPromotions } = ledger;
    return { ...ledger, segments, promotions: changeNotes(promotions, change) };
  }
  if (ifStep !== ledger.step) {
    return null;
  }
  const { running } = ledger;
  const next = { ...ledger, step: ledger.step + 1 };
  switch (change.type) {
    case "claim":
      return running === null ? { ...next, running: change.attempt } : null;
    case "renew":
      return running === null ? null : next;
    case "verified":
      return running && { ...next, running: null, scheduled: change.backup, failuresInRow: 0 };
    case "failed": {
      const ended = running && {
        running: null,
        failuresInRow: ledger.failuresInRow + 1,
        failedNames: [...ledger.failedNames, running.name].slice(-failedNamesMax),
      };
      return { ...next, ...ended, failure: change.failure };
    }
    default:
      return unreachable(change);
  }
}

const { list, optional, struct, text, uint } = field;
const event = { node: nodeIdField, atMs: uint };
const attempt = struct<BackupAttempt>({ ...event, name: text, incarnation: text });
const backup = struct<RecordedBackup>({ ...event, target: text, bytes: uint, keys: uint });
const failure = struct<BackupFailure>({ ...event, reason: text });
const reservation = struct<SegmentReservation>({
  chain: uint,
  number: uint,
  branch: uint,
  stamp: text,
});
const reservations = struct<SegmentReservations>({
  stored: optional(reservation),
  pending: list(reservation),
});

/** The binary form of a change, in the log. */
export const backupChangeField: field.Field<BackupChange> = field.union<BackupChange>(
  "change of the backup ledger",
  {
    claim: { code: 1, fields: { attempt } },
    renew: { code: 2, fields: {} },
    verified: { code: 3, fields: { backup } },
    failed: { code: 4, fields: { failure } },
    manual: { code: 5, fields: { backup } },
    segment: { code: 6, fields: { stored: optional(reservation), next: reservation } },
    ...promotionChangeForms,
  },
);

const withoutSegments = field.versioned(
  "the backup ledger",
  1,
  struct<Omit<BackupLedger, "segments" | "promotions">>({
    step: uint,
    running: optional(attempt),
    scheduled: optional(backup),
    manual: optional(backup),
    failure: optional(failure),
    failuresInRow: uint,
    failedNames: list(text),
  }),
);

/** The binary form of the ledger, in its row. Its optional parts follow if it has them. */
export const ledgerField = new field.Field<BackupLedger>(
  (writer, ledger) => {
    withoutSegments.write(writer, ledger);
    if (ledger.segments !== undefined) {
      reservations.write(writer, ledger.segments);
    }
    if (ledger.promotions !== undefined) {
      notesField.write(writer, ledger.promotions);
    }
  },
  (reader) => {
    const ledger = withoutSegments.read(reader);
    const segments = reader.remaining > 0 && { segments: reservations.read(reader) };
    const promotions = reader.remaining > 0 && { promotions: notesField.read(reader) };
    return { ...ledger, ...segments, ...promotions };
  },
);
