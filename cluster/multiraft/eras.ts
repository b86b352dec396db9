import { eraOf } from "../raft/force.ts";
import type { Message } from "../raft/message.ts";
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
 * Returns whether a message of a newer era proves that the restarted group works, so that this
 * replica can give up its data. Only a leader proves that. Other messages may come from an empty
 * replica, while this replica is the last copy.
 */
export function endsOlderEra({ successors }: Replica, { type }: Message): boolean {
  // No leader writes to a removed replica. It has successors when a leader has reported them.
  return type === "AppendEntries" || type === "Heartbeat" || successors !== null;
}
