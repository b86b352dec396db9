import { eraOf } from "../../raft/force.ts";
import { isLearner } from "../../raft/membership.ts";
import type { Message } from "../../raft/message.ts";
import type { SnapshotMetadata } from "../../types.ts";
import type { Replica } from "./replica.ts";

/**
 * Returns whether a replica has a log from before the forced restart that `term` belongs to (see
 * raft/force.ts). Such a replica must not enter that term: its log may contradict the new one in
 * committed entries, which Raft never compares.
 */
export function isOfOlderEra({ raft }: Replica, term: number): boolean {
  return eraOf(term) > eraOf(raft.term) && !raft.isQuarantined;
}

/**
 * Returns whether a replica of an older era can give up its data at once: because its state is
 * wrong, or because a leader has reported that the group continues without it.
 */
export function isObsolete({ isOutOfService, successors }: Replica, message: Message): boolean {
  return successors !== null || (isOutOfService && isFromLeader(message));
}

/**
 * Asks the leader of a newer era for a snapshot, and ignores other messages of that era. The
 * replica stops serving, but keeps its log and its state: they are the last copy if that leader is
 * lost before the snapshot has arrived.
 */
export function answerNewerEra(replica: Replica, message: Message): void {
  if (isFromLeader(message)) {
    replica.isSuperseded = true;
    replica.raft.askForSnapshot(message);
  }
}

/**
 * Prepares a replica of an older era for a snapshot that is complete on disk. The caller must offer
 * the snapshot at once, so that one batch replaces the log, the term and the state. Throws if the
 * snapshot cannot be installed now. The leader then sends another one.
 */
export function leaveOlderEra(replica: Replica, snapshot: SnapshotMetadata): void {
  const { raft } = replica;
  if (!isLearner(snapshot.configuration, raft.id)) {
    throw new Error("the snapshot is older than the membership of its receiver");
  }
  replica.applyCommitted();
  if (replica.hasWrite) {
    throw new Error("the receiver still writes to its replica from before the recovery");
  }
  raft.forgetLog();
  replica.isSuperseded = false;
}

function isFromLeader({ type }: Message): boolean {
  return type === "AppendEntries" || type === "Heartbeat";
}
