import { hash } from "node:crypto";
import { awaitedBackupId } from "../../cluster/sharding/cluster-map.ts";
import { Revision } from "../../cluster/types.ts";
import * as field from "../codec/fields.ts";
import { roleField, userField, wholeUserField } from "../access/access-codec.ts";
import { type AccessRole, hasSettings, type User } from "../access/access.ts";
import { contentTypeField } from "../codec/content-types.ts";
import { always, changed, type CommandDescriptions, empty, ofNodes } from "./description.ts";
import {
  type LargeValue,
  manifestField,
  type MaybeLarge,
  readManifest,
  withManifest,
  writeManifest,
} from "./large-manifest.ts";
import {
  isDelayed,
  jobWithRest,
  type MaybeJob,
  readJobState,
  withJob,
  writeJobState,
} from "./job-state.ts";
import { movedLockDescriptions, type RestoreLocksCommand } from "./moved-locks.ts";

/**
 * The stages of a data shard during one attempt of a restore, in their order.
 *
 * - `closed`: refuses the commands of clients, so that an empty shard stays empty.
 * - `loading`: also refuses reads, takes records, and lets nothing expire.
 * - `open`: serves clients again.
 */
export const restoreStages = ["closed", "loading", "open"] as const;

/** One of `restoreStages`. */
export type RestoreStage = (typeof restoreStages)[number];

/** The progress of a data shard in the latest attempt of a restore that it has seen. */
export interface RestoreProgress {
  readonly attempt: number;
  readonly stage: RestoreStage;
  /** Number of keys that were stored since loading began. */
  readonly keys: number;
}

/**
 * Moves a data shard to a stage. Does nothing if the shard has reached that stage, and returns
 * `restore_superseded` if it has seen a later attempt. So a late or repeated command is harmless.
 */
export interface RestoreStageCommand {
  readonly type: "restore_stage";
  readonly attempt: number;
  readonly stage: RestoreStage;
  /** When loading begins, the shard's revision rises above this one. */
  readonly revision: Revision;
}

/** A time to live, and the part of it that is left. */
export interface RestoredTime {
  readonly ttlMs: number;
  readonly remainingMs: number;
}

/** A key from a backup. */
export interface RestoredKey extends MaybeLarge, MaybeJob {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
  readonly contentType: string;
  readonly version: number;
  /** The time of the key, or of its TTL group. Null if the key does not expire. */
  readonly time: RestoredTime | null;
  /** The TTL group that the key joins. It is created if it does not exist. */
  readonly group: Uint8Array | null;
}

/** Length of the name of a kept answer. */
export const answerNameBytes = 16;

/** A kept answer from a backup. */
export interface RestoredAnswer {
  /** The key of the answer's row: a hash of the resource and the Idempotency-Key. */
  readonly name: Uint8Array;
  /** Decides the shard; see `resourceOf`. If it is empty, the answer may belong to any shard. */
  readonly resource: Uint8Array;
  readonly client: string;
  readonly fingerprint: string;
  /** The encoded outcome, with the revisions of the cluster that gave it. */
  readonly outcome: Uint8Array;
}

/**
 * Stores records from a backup. Repeating it changes nothing. Returns `restored`, or `upload_lost`
 * if it would write a large value whose upload is not open.
 */
export interface RestoreLoadCommand {
  readonly type: "restore_load";
  /** The attempt for which the shard must be `loading`. Null: the shard must serve clients. */
  readonly attempt: number | null;
  /** Whether a key replaces an existing key that differs from it. */
  readonly overwrites: boolean;
  readonly groups: readonly (RestoredTime & { readonly name: Uint8Array })[];
  /**
   * With an attempt, each replaces the answer of its name, and one with an empty outcome deletes
   * it. Otherwise an existing answer stays.
   */
  readonly answers: readonly RestoredAnswer[];
  readonly keys: readonly RestoredKey[];
  /**
   * The ids of large values that have lost a chunk. A key with the same content replaces such a
   * value, also without `overwrites`.
   */
  readonly incomplete?: readonly string[] | undefined;
}

/**
 * Opens the upload of a large value from a backup, if a load would need its chunks. Returns
 * `restored`, which counts the key as written exactly then.
 */
export interface RestoreUploadCommand extends Pick<
  RestoreLoadCommand,
  "attempt" | "overwrites" | "incomplete"
> {
  readonly type: "restore_upload";
  readonly key: Uint8Array;
  readonly large: LargeValue;
  readonly contentType: string;
}

/**
 * Deletes keys of an abandoned restore, and some kept answers. The shard must be `closed` for this
 * attempt. Returns `restore_staged`, whose `keys` counts both. See `restoreReadBytesMax`. A
 * command without keys also works on a shard that is `loading`.
 */
export interface RestoreDiscardCommand {
  readonly type: "restore_discard";
  readonly attempt: number;
  readonly keys: readonly Uint8Array[];
}

/**
 * Deletes keys that this attempt has loaded, and then TTL groups. Returns `restore_staged`, whose
 * `keys` is the number of both that it has handled; see `restoreReadBytesMax`.
 */
export interface RestoreDropCommand extends Omit<RestoreDiscardCommand, "type"> {
  readonly type: "restore_drop";
  readonly groups: readonly Uint8Array[];
}

/** The commands that restore a data shard. */
export type RestoreCommand =
  | RestoreStageCommand
  | RestoreLoadCommand
  | RestoreUploadCommand
  | RestoreDiscardCommand
  | RestoreDropCommand
  | RestoreLocksCommand;

/** The types of the results that each of them can have. */
export interface RestoreResultTypes {
  restore_stage: "restore_staged" | "restore_superseded";
  restore_load: "restored" | "restore_superseded" | "restoring" | "upload_lost";
  restore_upload: "restored" | "restore_superseded" | "restoring";
  restore_discard: "restore_staged" | "restore_superseded";
  restore_drop: "restore_staged" | "restore_superseded" | "restoring";
  restore_locks: "done" | "restore_superseded" | "restoring";
}

/** The results of these commands, and the refusal that clients get during a restore. */
export type RestoreResult =
  | { readonly type: "restore_staged"; readonly keys: number }
  /**
   * The three first counts add up to the number of keys that were handled. The sender must repeat
   * the command with the other keys; see `restoreReadBytesMax`.
   */
  | {
      readonly type: "restored";
      readonly written: number;
      readonly unchanged: number;
      readonly conflicts: number;
      /** Written keys that got a time to live of their own, because their group took no key. */
      readonly ungrouped: number;
    }
  | { readonly type: "restore_superseded" }
  | { readonly type: "restoring" }
  /** A switchover has closed the shard for writes. */
  | { readonly type: "writes_closed" };

/**
 * Size of the existing values after which a command of a restore handles no further key. Must be
 * equal on every replica.
 */
export const restoreReadBytesMax = 2 * 1024 * 1024;

/** Lists the keys or the TTL groups of a loading shard. */
export interface ContentsQuery {
  readonly type: "restore_contents";
  readonly ofGroups: boolean;
  readonly start: Uint8Array;
}

/** Some names in byte order, and the name with which the next page begins. */
export interface ShardContents {
  readonly items: readonly ContentsItem[];
  readonly next: Uint8Array | null;
}

/** A key with the `digestOfKey` of its record, or a TTL group with the digest 0. */
export interface ContentsItem {
  readonly name: Uint8Array;
  readonly digest: number;
  readonly isLarge: boolean;
}

/** Returns a number from 1 to 2 ** 52 that tells one content from another. */
export function digestOf(facts: readonly unknown[], value: Uint8Array): number {
  const text = JSON.stringify([...facts, hash("sha256", value)]);
  return 1 + Number.parseInt(hash("sha256", text).slice(0, 13), 16);
}

/** Returns the digest of all that a restore keeps of a key, except for its remaining time. */
export function digestOfKey(
  key: Omit<RestoredKey, "key" | "time"> & { readonly ttlMs: number | null },
): number {
  const { contentType, version, large, group } = key;
  const expiry = group === null ? key.ttlMs : Buffer.from(group).toString("hex");
  const facts = [contentType, version, expiry, large !== undefined, ...factsOfJob(key)];
  return digestOf(facts, large?.sha256 ?? key.value);
}

/** Returns the parts of a job's state that its digest covers: all but the remaining time. */
export function factsOfJob(record: MaybeJob): readonly unknown[] {
  const job = jobWithRest(record, () => 1);
  if (job === undefined) {
    return [];
  }
  const facts = [job.attempts, job.error, job.delayMs > 0, [...(job.deadLetter ?? [])]];
  return job.atMs === undefined ? facts : [...facts, job.atMs];
}

/**
 * The phases of the restore of a whole cluster. It passes `checking`, `loading` and `opening`, and
 * ends as `done`. If the cluster is not empty, `withdrawing` and `withdrawn` follow `checking`.
 * A restore that is abandoned while `loading` reaches them through `discarding`.
 */
export const restorePhases = [
  "checking",
  "loading",
  "opening",
  "done",
  "withdrawing",
  "withdrawn",
  "discarding",
] as const;

/** The latest restore of the whole cluster, as the meta shard stores it. */
export interface RestoreMark {
  /** Grows by one with each change of the mark. */
  readonly step: number;
  readonly phase: (typeof restorePhases)[number];
  readonly backupId: string;
  /** The name that the client has given to its attempt. */
  readonly run: string;
  /** Number of the attempt, which jumps after a recovery. Shards refuse earlier attempts. */
  readonly attempt: number;
  /** Number of keys in the backup. */
  readonly keys: number;
  /** All new revisions are higher than this one. */
  readonly revision: Revision;
  /** Random text that is new after each complete restore, and empty before the first. */
  readonly lineage: string;
  /** Present if the restore follows a continuous backup. */
  readonly standby?: StandbyProgress | undefined;
}

/** The progress of a standby. */
export interface StandbyProgress {
  /** The target, as the replicator has named it, and the folder of the chain in it. */
  readonly target: string;
  readonly chain: string;
  /** The last segment that the cluster has completely. 0 while a difference is being applied. */
  readonly applied: number;
  /** The last segment of which the cluster may have a part. */
  readonly applying: number;
  /** The revision of the source in the state `applied`. A stored mark may lack it. */
  readonly revision?: number;
  /** The stamp of the segment `applying`. */
  readonly stamp?: string;
  /** Present while the source lacks changes that the standby has. */
  readonly hasDiverged?: true;
  /** The moment of the segment `applied`, and the time of the replicator's last request. */
  readonly pointMs: number;
  readonly seenMs: number;
}

/** Returns whether a standby has a consistent state of its source: no segment is half applied. */
export function isWhole({ applied, applying }: Pick<StandbyProgress, "applied" | "applying">) {
  return applied > 0 && applying === applied;
}

/** Returns whether the cluster must refuse clients because of a restore. */
export function isRestoring(
  mark: RestoreMark | null,
): mark is RestoreMark & { phase: Exclude<RestoreMark["phase"], "done" | "withdrawn"> } {
  return mark !== null && mark.phase !== "done" && mark.phase !== "withdrawn";
}

/** The mark of a cluster that is founded closed. Any restore or replicator replaces it. */
export const awaitingMark: RestoreMark = {
  step: 1,
  phase: "checking",
  backupId: awaitedBackupId,
  run: "",
  attempt: 0,
  keys: 0,
  revision: Revision(0),
  lineage: "",
};

/** Returns whether the cluster is closed for a restore that has not begun. */
export function awaitsRestore(mark: RestoreMark | null): boolean {
  return mark?.phase === "checking" && mark.backupId === awaitedBackupId;
}

/** Returns whether the cluster was a standby, and has been opened with its keys. */
export function isPromoted(mark: RestoreMark | null): boolean {
  return mark?.phase === "done" && mark.standby !== undefined;
}

/** Returns the revision above which the latest restore has continued, or 0 without a restore. */
export function restoredRevisionOf(mark: RestoreMark | null): Revision {
  return mark?.phase === "done" ? mark.revision : Revision(0);
}

/** Returns whether a restore has stored records that it still wants to complete. */
export function hasRecords(
  mark: RestoreMark | null,
): mark is RestoreMark & { phase: "loading" | "opening" } {
  return mark?.phase === "loading" || mark?.phase === "opening";
}

/** Users and roles from a backup. */
export interface RestoredAccess {
  readonly isOn: boolean;
  readonly roles: readonly AccessRole[];
  readonly users: readonly User[];
}

/**
 * Replaces the mark in the meta shard if `mark.step` follows the stored step, and otherwise returns
 * `stale`. Adds the users and roles of `access` in the same entry.
 */
export interface RestoreMarkCommand {
  readonly type: "restore";
  readonly mark: RestoreMark;
  readonly access: RestoredAccess | null;
  /**
   * The records with the users and roles of a standby's state. They are kept, without any effect,
   * until the restore ends. Empty: they are unknown.
   */
  readonly users?: Uint8Array | undefined;
}

const { bool, bytes, list, optional, revision, struct, text, uint } = field;
const timeFields = { ttlMs: uint, remainingMs: uint };
const optionalTime = optional(struct<RestoredTime>(timeFields));
const optionalBytes = optional(bytes);

/** Written out, because that is faster; see README.md. */
const keyField = new field.Field<RestoredKey>(
  (writer, each) => {
    writer.bytes(each.key);
    writer.bytes(each.value);
    writeJobState(writer, each);
    writeManifest(writer, each);
    contentTypeField.write(writer, each.contentType);
    writer.varuint(each.version);
    optionalTime.write(writer, each.time);
    optionalBytes.write(writer, each.group);
  },
  (reader) => {
    const key = reader.bytes();
    const value = reader.bytes();
    return withJob(
      readJobState(reader),
      withManifest(readManifest(reader), {
        key,
        value,
        contentType: contentTypeField.read(reader),
        version: reader.varuint(),
        time: optionalTime.read(reader),
        group: optionalBytes.read(reader),
      }),
    );
  },
);

const stageField = field.oneOf("stage", restoreStages);

/** The binary form of `RestoreProgress`. */
export const progressFields: field.Fields<RestoreProgress> = {
  attempt: uint,
  stage: stageField,
  keys: uint,
};

const name = field.checked(bytes, (it) =>
  it.length === answerNameBytes ? it : field.refuse("malformed", "not the name of an answer"),
);
const answer = struct({ name, resource: bytes, client: text, fingerprint: text, outcome: bytes });
const mode = { attempt: field.nullable, overwrites: bool };
const loadFields = {
  ...mode,
  groups: list(struct({ name: bytes, ...timeFields })),
  answers: list(answer),
  keys: list(keyField),
};
const uploadFields = { ...mode, key: bytes, large: manifestField, contentType: contentTypeField };
const incomplete = list(text) as field.Field<RestoreLoadCommand["incomplete"]>;
const mends = (command: Pick<RestoreLoadCommand, "incomplete">) => command.incomplete !== undefined;

/** The descriptions of the commands of data shards, for the command table. */
export const restoreDescriptions: CommandDescriptions<RestoreCommand> = {
  ...movedLockDescriptions,
  restore_stage: {
    ...ofNodes,
    code: 20,
    fields: { attempt: uint, stage: stageField, revision: field.floor },
  },
  restore_load: {
    ...ofNodes,
    code: 21,
    fields: loadFields as field.Fields<Omit<RestoreLoadCommand, "type">>,
    later: { code: 80, isNeeded: mends, fields: { ...loadFields, incomplete } },
    // More targets would change results. So the sender lists the groups of the keys in `groups`.
    targets: ({ groups, keys }) => [
      ...groups.map(({ name }) => name),
      ...keys.map(({ key }) => key),
    ],
    // A small load would otherwise slow down its own restore.
    share: () => "heavy",
    grows: always,
    deadline: ({ groups, keys }, shard) =>
      groups.some(({ name }) => !shard.hasGroup(name))
        ? "group"
        : keys.some((each) => (each.time !== null || isDelayed(each)) && !shard.hasKey(each.key))
          ? "key"
          : null,
    uses: ({ groups, keys }) =>
      [
        ...groups.map(({ name }) => name),
        ...keys.flatMap(({ key, group }) => [key, group ?? key]),
      ].map(changed),
    // A loading shard has a key only if the command is a repetition, which brings the same bytes.
    reads: ({ attempt, keys }, sizes) =>
      (attempt === null ? keys : empty).reduce(
        (sum, { key }) => (sum < restoreReadBytesMax ? sum + sizes.ofKey(key) : sum),
        0,
      ),
  },
  restore_upload: {
    ...ofNodes,
    code: 57,
    fields: uploadFields as field.Fields<Omit<RestoreUploadCommand, "type">>,
    later: { code: 81, isNeeded: mends, fields: { ...uploadFields, incomplete } },
    targets: ({ key }) => [key],
    grows: always,
    reads: ({ key }, sizes) => sizes.ofKey(key),
  },
  restore_discard: {
    ...ofNodes,
    code: 22,
    fields: { attempt: uint, keys: list(bytes) },
    reads: () => restoreReadBytesMax,
  },
  restore_drop: {
    ...ofNodes,
    code: 59,
    fields: { attempt: uint, keys: list(bytes), groups: list(bytes) },
    share: () => "heavy",
    reads: ({ keys }, sizes) =>
      keys.reduce((sum, key) => (sum < restoreReadBytesMax ? sum + sizes.ofKey(key) : sum), 0),
  },
};

/** The forms of their results. */
export const restoreResultForms: field.Forms<RestoreResult> = {
  restoring: { code: 30, fields: {} },
  writes_closed: { code: 60, fields: {} },
  restore_superseded: { code: 31, fields: {} },
  restore_staged: { code: 32, fields: { keys: uint } },
  restored: {
    code: 33,
    fields: { written: uint, unchanged: uint, conflicts: uint, ungrouped: uint },
  },
};

const plainMark: field.Field<RestoreMark> = struct<Omit<RestoreMark, "standby">>({
  step: uint,
  phase: field.oneOf("phase of a restore", restorePhases, "unsupported_version"),
  backupId: text,
  run: text,
  attempt: uint,
  keys: uint,
  revision,
  lineage: text,
});

const standbyField = struct<Omit<StandbyProgress, "revision" | "stamp" | "hasDiverged">>({
  ...{ target: text, chain: text, applied: uint, applying: uint },
  ...{ pointMs: uint, seenMs: uint },
});

const descentField = struct({ stamp: text, hasDiverged: bool });

/**
 * The binary form of a mark. That of a standby begins with 0, which is the step of no mark. A
 * second 0, which is the length of no target, precedes the revision of its source. A third one
 * precedes the stamp and `hasDiverged`.
 */
export const markField: field.Field<RestoreMark> = new field.Field<RestoreMark>(
  (writer, mark) => {
    if (mark.standby !== undefined) {
      writer.u8(0);
      const { revision: reached, stamp = "", hasDiverged = false } = mark.standby;
      const hasDescent = stamp !== "" || hasDiverged;
      if (reached !== undefined || hasDescent) {
        writer.u8(0);
        uint.write(writer, reached ?? 0);
      }
      if (hasDescent) {
        writer.u8(0);
        descentField.write(writer, { stamp, hasDiverged });
      }
      standbyField.write(writer, mark.standby);
    }
    plainMark.write(writer, mark);
  },
  (reader) => {
    const isStandby = reader.skipsZero();
    const source = isStandby && reader.skipsZero() && { revision: uint.read(reader) };
    const { stamp, hasDiverged } =
      source && reader.skipsZero() ? descentField.read(reader) : { stamp: "", hasDiverged: false };
    const later = {
      ...source,
      ...(stamp !== "" && { stamp }),
      ...(hasDiverged && { hasDiverged }),
    };
    const standby = isStandby && { standby: { ...standbyField.read(reader), ...later } };
    return { ...plainMark.read(reader), ...standby };
  },
);

const markCommand = {
  mark: markField,
  access: optional(struct({ isOn: bool, roles: list(roleField), users: list(userField) })),
};

/** The form of a command that adds users with login rules or limits. */
const settingsMarkForm = {
  code: 72,
  isNeeded: ({ access }: RestoreMarkCommand) => access?.users.some(hasSettings) === true,
  fields: {
    mark: markField,
    access: optional(struct({ isOn: bool, roles: list(roleField), users: list(wholeUserField) })),
    users: new field.Field<Uint8Array | undefined>(
      (writer, users) => optionalBytes.write(writer, users ?? null),
      (reader) => optionalBytes.read(reader) ?? undefined,
    ),
  },
};

/** The binary form of `RestoreMarkCommand`. */
export const markCommandForm: field.Form<RestoreMarkCommand> = {
  code: 8,
  fields: markCommand as field.Fields<Omit<RestoreMarkCommand, "type">>,
  later: {
    code: 20,
    isNeeded: (command) => command.users !== undefined || settingsMarkForm.isNeeded(command),
    fields: { ...markCommand, users: bytes as field.Field<Uint8Array | undefined> },
    later: settingsMarkForm,
  },
};

/** The binary form of `ShardContents`. */
export const contentsFields: field.Fields<ShardContents> = {
  items: list(struct({ name: bytes, digest: uint, isLarge: bool })),
  next: optionalBytes,
};
