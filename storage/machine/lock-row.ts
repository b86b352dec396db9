import { Revision } from "../../cluster/types.ts";
import { bool, nullable, optional, revision, struct, text } from "../codec/fields.ts";
import {
  ByteReader,
  type ByteWriter,
  CodecError,
  decodeWith,
  readList,
  writeList,
} from "../codec/wire-codec.ts";
import type { LockParty } from "../commands/commands.ts";
import type { StoredTime } from "../state/expiry-clock.ts";
import { policyField, type RetryPolicy } from "../commands/job-state.ts";

/** The stored record of a lock's holder or of a waiting client. */
export interface StoredParty extends LockParty, StoredTime {
  /**
   * Revision at which an acquire request created this record. The request uses this revision as its
   * token while it waits, and to claim the lock.
   */
  readonly asked: Revision;
  /**
   * The node on which a request waits for the lock. Empty if no request waits, or if the request
   * has claimed the lock.
   */
  readonly servedBy: string;
  /** Revision of the command that last restarted the time to live. */
  readonly deadlineRevision: Revision;
}

/** The stored record of a lock that is held. A free lock has no row. */
export interface StoredLock {
  readonly holder: StoredParty;
  readonly waiters: readonly StoredParty[];
  /**
   * Whether the lock began as the claim of a key in a queue. When such a lock becomes free, the key
   * returns to the queue.
   */
  readonly isClaim: boolean;
  /** Present while the taker holds a claim that was made with the feature `job_states`. */
  readonly terms?: ClaimTerms | undefined;
}

/** The terms on which a key was taken. */
export interface ClaimTerms {
  /** The revision of the key when it was taken, or after its holder has last written it. */
  readonly revision: Revision;
  readonly policy: RetryPolicy | null;
  /** Set if the job was taken as a suspect. Needs the feature `suspects`. */
  readonly lane?: string | undefined;
  /** Whether the holder has put the job again for a later run. Needs the feature `job_starts`. */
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
/** Version 6 is version 5, followed by the terms. */
const termsVersion = 6;
const termsField = struct<Pick<ClaimTerms, "revision" | "policy">>({
  revision,
  policy: optional(policyField),
});
/** Version 7 is version 6, followed by the terms of level 7. */
const laneVersion = 7;
const laneField = struct({ lane: optional(text), isPostponed: bool });

/**
 * Writes version u8, holder, and the list of waiting clients. The holder and each client have
 * owner, value, ttl, token, deadline revision and remaining milliseconds. Version 2 adds `asked`
 * and `servedBy`, and version 4 adds `clockMs`.
 */
export function writeStoredLock(
  writer: ByteWriter,
  { lock, version }: { readonly lock: StoredLock; readonly version: LockRowVersion },
): void {
  const { terms } = lock;
  const hasClock =
    terms !== undefined || [lock.holder, ...lock.waiters].some(({ clockMs }) => clockMs !== null);
  const writePlain = version === 1 && !lock.isClaim ? writeFirstParty : writeStoredParty;
  const writeParty = hasClock ? writeClockParty : writePlain;
  const isLatest = terms?.lane !== undefined || terms?.isPostponed === true;
  if (isLatest) {
    writer.u8(laneVersion);
  } else if (hasClock) {
    writer.u8(terms ? termsVersion : lock.isClaim ? clockClaimVersion : clockVersion);
  } else {
    writer.u8(lock.isClaim ? claimVersion : version);
  }
  writeParty(writer, lock.holder);
  writeList(writer, lock.waiters, writeParty);
  if (terms !== undefined) {
    termsField.write(writer, terms);
  }
  if (isLatest) {
    laneField.write(writer, { lane: terms.lane ?? null, isPostponed: terms.isPostponed === true });
  }
}

/** Decodes a row of the table of locks. Values are views of `body`. */
export function decodeStoredLock(body: Uint8Array): StoredLock {
  return decodeWith((reader) => {
    const version = reader.u8();
    const readParty = partyReader(version);
    const isClaim = version === claimVersion || version >= clockClaimVersion;
    const lock = { holder: readParty(reader), waiters: readList(reader, readParty), isClaim };
    if (version < termsVersion) {
      return lock;
    }
    const terms = termsField.read(reader);
    if (version === termsVersion) {
      return { ...lock, terms };
    }
    const { lane, isPostponed } = laneField.read(reader);
    return { ...lock, terms: { ...terms, lane: lane ?? undefined, isPostponed } };
  }, body);
}

/** Decodes only the holder. The cost does not depend on the length of the queue. */
export function decodeHolder(body: Uint8Array): StoredParty {
  const reader = new ByteReader(body);
  return partyReader(reader.u8())(reader);
}

function partyReader(version: number): (reader: ByteReader) => StoredParty {
  switch (version) {
    case 1:
      return readFirstParty;
    case 2:
    case claimVersion:
      return readStoredParty;
    case clockVersion:
    case clockClaimVersion:
    case termsVersion:
    case laneVersion:
      return readClockParty;
    default:
      throw new CodecError("unsupported_version", `the record of a lock has version ${version}`);
  }
}

function writeFirstParty(writer: ByteWriter, party: StoredParty): void {
  writer.string(party.owner);
  writer.bytes(party.value);
  writer.varuint(party.ttlMs);
  writer.varuint(party.token);
  writer.varuint(party.deadlineRevision);
  writer.varuint(party.remainingMs);
}

/**
 * Reads the fields of version 1, which has no `asked`. There, a waiting request is identified by
 * its deadline revision.
 */
function readFirstParty(reader: ByteReader): StoredParty {
  const owner = reader.string();
  const value = reader.bytes();
  const ttlMs = reader.varuint();
  const token = Revision(reader.varuint());
  const deadlineRevision = Revision(reader.varuint());
  const remainingMs = reader.varuint();
  const asked = token === 0 ? deadlineRevision : token;
  return {
    owner,
    value,
    ttlMs,
    token,
    deadlineRevision,
    remainingMs,
    clockMs: null,
    asked,
    servedBy: "",
  };
}

function writeStoredParty(writer: ByteWriter, party: StoredParty): void {
  writeFirstParty(writer, party);
  writer.varuint(party.asked);
  writer.string(party.servedBy);
}

function readStoredParty(reader: ByteReader): StoredParty {
  const party = readFirstParty(reader);
  return { ...party, asked: Revision(reader.varuint()), servedBy: reader.string() };
}

function writeClockParty(writer: ByteWriter, party: StoredParty): void {
  writeStoredParty(writer, party);
  nullable.write(writer, party.clockMs);
}

function readClockParty(reader: ByteReader): StoredParty {
  return { ...readStoredParty(reader), clockMs: nullable.read(reader) };
}
