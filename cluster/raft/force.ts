import { assert } from "../assert.ts";
import { type Configuration, LogIndex, type NodeId, Term } from "../types.ts";
import {
  becomeFollower,
  type Core,
  createCore,
  isBoundToLeader,
  isInstalling,
  isPromotable,
  send,
} from "./core.ts";
import { encodeConfiguration } from "./membership.ts";
import type { Message } from "./message.ts";
import { wakeUp } from "./quiesce.ts";

/**
 * The forced restart of a group that has lost its majority for good. It commits entries without a
 * quorum, so it breaks Raft's guarantees: entries that only the lost members had are gone, and
 * their indexes are used again.
 *
 * The history before and after the restart are two **eras**. The era is the high part of the term,
 * so every message and every entry names its era. A replica of a newer era refuses the leaders of
 * older eras like any leader of an old term. The host must not pass messages of a newer era to a
 * replica with a log, because that log may contradict the new one in committed entries.
 */

/** Number of terms in an era. No group has this many elections. */
const termsPerEra = 2 ** 32;

/** Returns the era of a term. It is 0 in a group that was never forced. */
export function eraOf(term: number): number {
  return Math.floor(term / termsPerEra);
}

/** Returns the first term of the era after that of `term`. */
export function nextEra(term: number): Term {
  return Term((eraOf(term) + 1) * termsPerEra);
}

/**
 * Makes this replica the only voter of its group. It commits its log up to `keptIndex`, followed by
 * the new configuration and by `command`, in the first term of a new era. All of this is in one
 * write, so a crash leaves the replica either unchanged or completely restarted. The replica then
 * elects itself as usual, and so serves nothing before that write is durable.
 *
 * Later entries go, even committed ones. The state of the host must not have their effects.
 */
export function forceAlone(core: Core, term: Term, command: Uint8Array, keptIndex: LogIndex): void {
  const { log, id } = core;
  assert(eraOf(term) > eraOf(core.term), "a forced restart begins a new era");
  assert(!core.isQuarantined && !isInstalling(core), "a forced restart needs a complete log");
  const alone: Configuration = {
    voters: [id],
    votersOutgoing: [],
    learners: [],
    learnersNext: [],
    autoLeave: false,
  };
  wakeUp(core);
  becomeFollower(core, term, null);
  if (keptIndex < log.lastIndex) {
    log.giveUpAfter(keptIndex);
    core.reportedCommit = LogIndex(0);
    core.writtenAtLeast = LogIndex(0);
  }
  const payload = encodeConfiguration(alone);
  log.append({ index: LogIndex(log.lastIndex + 1), term, type: "config", payload });
  log.append({ index: LogIndex(log.lastIndex + 1), term, type: "command", payload: command });
  log.commitTo(log.lastIndex);
}

/**
 * Makes the other one of two voters a learner without its consent, because it is quarantined and
 * cannot give it. Returns false, and changes nothing, in any other configuration.
 *
 * This loses nothing, so the era stays. Every quorum of two voters includes this replica: it has
 * all committed entries, and no term has had a leader without its vote.
 */
export function outlivePartner(core: Core, partner: NodeId): boolean {
  const { log, id, configuration } = core;
  const { voters, votersOutgoing, learners } = configuration;
  const isPair = voters.length === 2 && voters.includes(partner) && votersOutgoing.length === 0;
  if (!isPair || partner === id || !isPromotable(core)) {
    return false;
  }
  // The report may be old, and the partner may lead again and have a lease (R12).
  if (core.role.type !== "leader" && isBoundToLeader(core)) {
    return false;
  }
  // A later configuration may have a quorum without this replica.
  if (log.between(log.commitIndex + 1, log.lastIndex).some(({ type }) => type === "config")) {
    return false;
  }
  const term = Term(core.term + 1);
  wakeUp(core);
  becomeFollower(core, term, null);
  const alone = { ...configuration, voters: [id], learners: [...learners, partner].sort() };
  const payload = encodeConfiguration(alone);
  log.append({ index: LogIndex(log.lastIndex + 1), term, type: "config", payload });
  log.commitTo(log.lastIndex);
  return true;
}

/**
 * Answers the leader of a newer era as a quarantined replica would, so that it sends a snapshot.
 * The answer promises nothing, so the term and the log of this replica stay as they are.
 */
export function askForSnapshot(core: Core, { from, term }: Message): void {
  const result = { type: "quarantined" } as const;
  send(core, { type: "AppendEntriesResponse", from: core.id, to: from, term, result });
}

/** Returns the state of this replica in quarantine. The disk changes only with the next write. */
export function withoutPast({ options, term, vote, configuration, outstanding }: Core): Core {
  assert(outstanding === null, "a replica forgets its log only between two writes");
  const none = LogIndex(0);
  return createCore(options, {
    hardState: { term, vote, commit: none },
    compactedIndex: none,
    compactedTerm: Term(0),
    entries: [],
    appliedIndex: none,
    configuration,
    isQuarantined: true,
  });
}
