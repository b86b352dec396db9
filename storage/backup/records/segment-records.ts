import { settingsField } from "../../access/access-codec.ts";
import type { User, UserSettings } from "../../access/access.ts";
import * as field from "../../codec/fields.ts";
import { decodeWith, encodeWith } from "../../codec/wire-codec.ts";
import { type QueueJobState, jobStateField } from "../../commands/job-state.ts";
import type { RestoredAnswer } from "../../commands/restore-commands.ts";
import { type FeedAnswer, type FeedChange, feedChangeField } from "../../feed/changes.ts";
import { type NamedSettings, settingsFields } from "./namespace-records.ts";

/** A change in a segment. That of a large value follows its `upload` and all its chunks. */
export interface ChangeRecord {
  readonly type: "change";
  /** The shard of its namespace, or 0 for native keys and TTL groups. */
  readonly namespace: number;
  /** The time of day at which its leader proposed it. */
  readonly atMs: number;
  readonly change: FeedChange;
}

/** A namespace at the end of a segment. */
export interface SegmentNamespace extends NamedSettings {
  /** Distinguishes it from an earlier namespace of the same name. */
  readonly shard: number;
  readonly revision: number;
  readonly keys: number;
  /** Whether it has been created since the previous segment, and so has all its changes here. */
  readonly isNew: boolean;
}

/** The record before the `end` of a segment. With it, any node can continue the chain. */
export interface SegmentRecord {
  readonly type: "segment";
  /** The segment has the changes above this revision, up to that of its `begin`. */
  readonly afterRevision: number;
  /** The revision at which its chain has begun. */
  readonly firstRevision: number;
  /** The term of the cluster's latest recovery, or 0. */
  readonly era: number;
  readonly accessEpoch: number;
  readonly lastMove: number;
  /** The data shards that may still make changes, and the id of the next new one. */
  readonly shards: readonly number[];
  readonly nextShard: number;
  /** The revision of the newest base, and the number of changes that the chain has had since. */
  readonly baseRevision: number;
  readonly changesSinceBase: number;
  readonly namespaces: readonly SegmentNamespace[];
}

/** Asks a standby to delete a key or a TTL group. No file has such a record. */
export interface DropRecord {
  readonly type: "drop";
  readonly isGroup: boolean;
  readonly name: Uint8Array;
}

const { bool, bytes, list, revision, struct, uint } = field;

const placedOutcome = struct<Pick<FeedAnswer, "revision" | "outcome"> & { atMs: number }>({
  atMs: uint,
  revision,
  outcome: bytes,
});

/**
 * Returns the fields of the `answer` record by which a segment stores a change of a kept answer.
 * Release 0.4.0 ignores that record, but would treat a new kind of `change` as damage.
 */
export function answerOfChange(change: FeedAnswer, atMs: number): RestoredAnswer {
  const { key: name, resource, client, fingerprint } = change;
  const outcome = encodeWith(placedOutcome.write, { ...change, atMs });
  return { name, resource, client, fingerprint, outcome };
}

/** Reverses `answerOfChange`. Throws CodecError if the outcome is malformed. */
export function changeOfAnswer(answer: RestoredAnswer): ChangeRecord {
  const { name: key, resource, client, fingerprint } = answer;
  const { atMs, ...rest } = decodeWith(placedOutcome.read, answer.outcome);
  const change = { type: "answer", key, resource, client, fingerprint, ...rest } as const;
  return { type: "change", namespace: 0, atMs, change };
}

/**
 * Returns the fields of the `answer` record that precedes a key with a job state, or its change,
 * for the same reason. It has an empty name, which no kept answer has.
 */
export function answerOfJob(key: Uint8Array, job: QueueJobState): RestoredAnswer {
  const outcome = encodeWith(jobStateField.write, job);
  return { name: new Uint8Array(0), resource: key, client: "", fingerprint: "", outcome };
}

/** Reverses `answerOfJob`, or returns undefined for a kept answer. Throws like `changeOfAnswer`. */
export function jobOfAnswer({ name, outcome }: RestoredAnswer): QueueJobState | undefined {
  return name.length === 0 ? decodeWith(jobStateField.read, outcome) : undefined;
}

/** Distinguishes the record of `answerOfSettings` from that of `answerOfJob`. */
const settingsClient = "user";

/** Returns the fields of the `answer` record that precedes a user with login rules or a limit. */
export function answerOfSettings(user: User): RestoredAnswer {
  const [resource, outcome] = [Buffer.from(user.name), encodeWith(settingsField.write, user)];
  return { name: new Uint8Array(0), resource, client: settingsClient, fingerprint: "", outcome };
}

/** Reverses `answerOfSettings`, or returns undefined for others. Throws like `jobOfAnswer`. */
export function settingsOfAnswer(answer: RestoredAnswer): UserSettings | undefined {
  const { name, client, outcome } = answer;
  return name.length === 0 && client === settingsClient
    ? decodeWith(settingsField.read, outcome)
    : undefined;
}

const namespace = struct<SegmentNamespace>({
  ...settingsFields,
  ...{ shard: uint, revision: uint, keys: uint, isNew: bool },
});

/** The binary forms of these records. */
export const segmentForms: field.Forms<ChangeRecord | SegmentRecord | DropRecord> = {
  change: { code: 14, fields: { namespace: uint, atMs: uint, change: feedChangeField } },
  segment: {
    code: 15,
    fields: {
      ...{ afterRevision: uint, firstRevision: uint, era: uint, accessEpoch: uint },
      ...{ lastMove: uint, shards: list(uint), nextShard: uint },
      ...{ baseRevision: uint, changesSinceBase: uint, namespaces: list(namespace) },
    },
  },
  drop: { code: 16, fields: { isGroup: bool, name: bytes } },
};
