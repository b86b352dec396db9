/** The locks that a switchover takes along; see server/control/restore/README.md. */
import * as field from "../codec/fields.ts";
import { type CommandDescriptions, ofNodes } from "./description.ts";
import { policyField, type RetryPolicy } from "./job-state.ts";
import type { LockParty } from "./key-commands.ts";

/** A lock or a claim with its holder, in a form that fits any shard. It has no queue. */
export interface MovedLock extends LockParty {
  readonly name: Uint8Array;
  /** Never less than the true remaining time. */
  readonly remainingMs: number;
  readonly isClaim: boolean;
  /** The state of a claim, or null if it has none. */
  readonly terms: MovedClaim | null;
}

/** The `ClaimState` of a claim, without the revision, which differs in the next cluster. */
export interface MovedClaim {
  readonly policy: RetryPolicy | null;
  readonly lane: string | null;
  readonly isPostponed: boolean;
  readonly isRewritten: boolean;
}

/** Reads the held locks from the name `start` on. */
export interface HeldLocksQuery {
  readonly type: "held_locks";
  readonly start: Uint8Array;
}

/** Some locks in byte order, and the name with which the next page begins. */
export interface HeldLocks {
  readonly locks: readonly MovedLock[];
  readonly next: Uint8Array | null;
}

/**
 * Gives a standby locks of the segment with this stamp, and ends those of any other segment. The
 * shard must be `loading` for this attempt. Repeating it changes nothing that clients can see.
 */
export interface RestoreLocksCommand {
  readonly type: "restore_locks";
  readonly attempt: number;
  readonly stamp: string;
  readonly locks: readonly MovedLock[];
}

const { bool, bytes, list, optional, revision, struct, text, uint } = field;

const claimField = struct<MovedClaim>({
  policy: optional(policyField),
  lane: optional(text),
  isPostponed: bool,
  isRewritten: bool,
});

/** The binary form of a `MovedLock`. */
export const movedLockField: field.Field<MovedLock> = struct<MovedLock>({
  name: bytes,
  owner: text,
  value: bytes,
  token: revision,
  ttlMs: uint,
  remainingMs: uint,
  isClaim: bool,
  terms: optional(claimField),
});

/** The binary form of `HeldLocks`. */
export const heldLocksFields: field.Fields<HeldLocks> = {
  locks: list(movedLockField),
  next: optional(bytes),
};

/** Returns the approximate size of a lock in a message. */
export function movedLockBytes({ name, owner, value, terms }: MovedLock): number {
  const deadLetterBytes = terms?.policy?.limit?.deadLetter.length ?? 0;
  return name.length + owner.length + value.length + deadLetterBytes + (terms?.lane?.length ?? 0);
}

/**
 * The description of the command. It reserves no memory for deadlines, because the source cluster
 * has already admitted each lock.
 */
export const movedLockDescriptions: CommandDescriptions<RestoreLocksCommand> = {
  restore_locks: {
    ...ofNodes,
    code: 96,
    fields: { attempt: uint, stamp: text, locks: list(movedLockField) },
    targets: ({ locks }) => locks.map(({ name }) => name),
    reads: ({ locks }, sizes) => locks.reduce((sum, { name }) => sum + sizes.ofLock(name), 0),
  },
};
