/**
 * The final segment of a switchover contains the held locks. Each is encoded as an `answer` record:
 * the commands of older releases pass those on to a standby, but would treat a new type of record
 * as damage.
 */
import { hash } from "node:crypto";
import { Revision } from "../../../cluster/types.ts";
import { struct, text, versioned } from "../../codec/fields.ts";
import { decodeWith, encodeWith } from "../../codec/wire-codec.ts";
import { type MovedLock, movedLockField } from "../../commands/moved-locks.ts";
import { encodeOutcome } from "../../commands/outcome-codec.ts";
import { answerNameBytes, type RestoredAnswer } from "../../commands/restore-commands.ts";
import { answerOfChange } from "./segment-records.ts";

/** A lock, and the stamp of the segment that has it. */
export interface StampedLock {
  readonly stamp: string;
  readonly lock: MovedLock;
}

const stampedField = versioned(
  "a lock in a segment",
  1,
  struct<StampedLock>({ stamp: text, lock: movedLockField }),
);

/** Prefix of the fingerprint that marks a lock. A real fingerprint is a hash, and has no colon. */
const mark = "lock:";
/** A time in the far future: readers drop old answers, but a lock must stay at any age. */
const agelessMs = 2 ** 48;
/** With revision 0, that time does not affect which changes belong to a moment. */
const revision = Revision(0);
const outcome = encodeOutcome({
  result: { type: "done" },
  revision,
  replayed: false,
  isAbridged: false,
});

/** Returns the fields of the `answer` record by which a segment stores a lock. */
export function answerOfLock(stamped: StampedLock): RestoredAnswer {
  const content = Buffer.from(encodeWith(stampedField.write, stamped));
  const change = {
    type: "answer",
    key: hash("sha256", content, "buffer").subarray(0, answerNameBytes),
    revision,
    resource: stamped.lock.name,
    client: "",
    fingerprint: mark + content.toString("base64"),
    outcome,
  } as const;
  return answerOfChange(change, agelessMs);
}

/** Reverses `answerOfLock`, or returns null for a kept answer. Throws CodecError if malformed. */
export function lockOfAnswer({ fingerprint }: RestoredAnswer): StampedLock | null {
  return fingerprint.startsWith(mark)
    ? decodeWith(stampedField.read, Buffer.from(fingerprint.slice(mark.length), "base64"))
    : null;
}
