import type { Revision } from "../../../cluster/types.ts";
import { bool, optional, revision, struct, text } from "../../codec/fields.ts";
import { ByteReader, type ByteWriter, CodecError, decodeWith } from "../../codec/wire-codec.ts";
import { policyField, type RetryPolicy } from "../../commands/job-state.ts";
import { LockQueue, type PartyForm, partyForms, type StoredParty } from "./lock-queue.ts";

/** The stored record of a lock that is held. A free lock has no row. */
export interface StoredLock {
  readonly holder: StoredParty;
  readonly waiters: readonly StoredParty[];
  /**
   * Whether the lock began as the claim of a key in a queue. When such a lock becomes free, the key
   * returns to the queue.
   */
  readonly isClaim: boolean;
  /** Present while the taker holds a claim, unless that predates `job_states`. */
  readonly claim?: ClaimState | undefined;
}

/** A lock whose queue is not decoded, so that a change costs little more than a copy of its row. */
export type OpenLock = Omit<StoredLock, "waiters"> & { readonly waiters: LockQueue };

/** A claim's record of the take of its job, and of later writes by the holder. */
export interface ClaimState {
  /** The revision of the key when it was taken, or after its holder has last written it. */
  readonly revision: Revision;
  readonly policy: RetryPolicy | null;
  /** Set if the job was taken as a suspect. */
  readonly lane?: string | undefined;
  /** Whether the holder has put the job again for a later run. */
  readonly isPostponed?: boolean | undefined;
}

/**
 * Version of the format of a lock's row. Only shards with the feature `lock_claims` write version
 * 2. Version 3 has the same fields as version 2, and means that `isClaim` is true.
 */
export type LockRowVersion = 1 | 2;
const claimVersion = 3;
/** Versions 4 and 5 are versions 2 and 3 of a row in which a party follows the expiry clock. */
const clockVersion = 4;
const clockClaimVersion = 5;
/** Version 6 is version 5, followed by the state of the claim. */
const claimStateVersion = 6;
const claimField = struct<Pick<ClaimState, "revision" | "policy">>({
  revision,
  policy: optional(policyField),
});
/** Version 7 is version 6, followed by `lane` and `isPostponed`. */
const laneVersion = 7;
const laneField = struct({ lane: optional(text), isPostponed: bool });

/**
 * Writes version u8, holder, and the list of waiting clients. The holder and each client have
 * owner, value, ttl, token, deadline revision and remaining milliseconds. Version 2 adds `asked`
 * and `servedBy`, and version 4 adds `clockMs`.
 */
export function writeOpenLock(
  writer: ByteWriter,
  { lock, version }: { readonly lock: OpenLock; readonly version: LockRowVersion },
): void {
  const { claim } = lock;
  const hasClock = claim !== undefined || lock.holder.clockMs !== null || lock.waiters.hasClock();
  const isLatest = claim?.lane !== undefined || claim?.isPostponed === true;
  let written: number = lock.isClaim ? claimVersion : version;
  if (isLatest) {
    written = laneVersion;
  } else if (hasClock) {
    written = claim ? claimStateVersion : lock.isClaim ? clockClaimVersion : clockVersion;
  }
  const form = formOf(written);
  writer.u8(written);
  form.write(writer, lock.holder);
  lock.waiters.write(writer, form);
  if (claim !== undefined) {
    claimField.write(writer, claim);
  }
  if (isLatest) {
    laneField.write(writer, { lane: claim.lane ?? null, isPostponed: claim.isPostponed === true });
  }
}

/** Like `writeOpenLock`. */
export function writeStoredLock(
  writer: ByteWriter,
  { lock, version }: { readonly lock: StoredLock; readonly version: LockRowVersion },
): void {
  writeOpenLock(writer, { lock: { ...lock, waiters: LockQueue.of(lock.waiters) }, version });
}

/** Decodes a row of the table of locks, except for its queue. Values are views of `body`. */
export function openLock(body: Uint8Array): OpenLock {
  return decodeWith((reader) => {
    const version = reader.u8();
    const form = formOf(version);
    const isClaim = version === claimVersion || version >= clockClaimVersion;
    const holder = form.read(reader);
    const waiters = LockQueue.read(reader, form, version < claimStateVersion);
    const lock = { holder, waiters, isClaim };
    if (version < claimStateVersion) {
      return lock;
    }
    const claim = claimField.read(reader);
    if (version === claimStateVersion) {
      return { ...lock, claim };
    }
    const { lane, isPostponed } = laneField.read(reader);
    return { ...lock, claim: { ...claim, lane: lane ?? undefined, isPostponed } };
  }, body);
}

/** Decodes a whole row of the table of locks. Values are views of `body`. */
export function decodeStoredLock(body: Uint8Array): StoredLock {
  const lock = openLock(body);
  return { ...lock, waiters: lock.waiters.all() };
}

/** Decodes only the holder. The cost does not depend on the length of the queue. */
export function decodeHolder(body: Uint8Array): StoredParty {
  const reader = new ByteReader(body);
  return formOf(reader.u8()).read(reader);
}

function formOf(version: number): PartyForm {
  switch (version) {
    case 1:
      return partyForms.first;
    case 2:
    case claimVersion:
      return partyForms.plain;
    case clockVersion:
    case clockClaimVersion:
    case claimStateVersion:
    case laneVersion:
      return partyForms.clock;
    default:
      throw new CodecError("unsupported_version", `the record of a lock has version ${version}`);
  }
}
