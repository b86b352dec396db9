import type { Message } from "../../cluster/raft/message.ts";
import type { RaftOptions } from "../../cluster/raft/options.ts";
import { Raft } from "../../cluster/raft/raft.ts";
import { LogIndex, NodeId, Term } from "../../cluster/types.ts";
import type { Configuration, Entry } from "../../cluster/types.ts";
import { checkInvariants } from "./invariants.ts";
import { smallOptions } from "./options.ts";

export const [a, b, c] = [NodeId("a"), NodeId("b"), NodeId("c")];
export const nothing = new Uint8Array(0);

export const options: RaftOptions = { ...smallOptions, id: a, heartbeatTicks: 1, random: () => 0 };

export function members(
  voters: readonly NodeId[],
  learners: readonly NodeId[] = [],
): Configuration {
  return { voters, votersOutgoing: [], learners, learnersNext: [], autoLeave: false };
}

export function entry(index: number, term: number): Entry {
  return { index: LogIndex(index), term: Term(term), type: "command", payload: nothing };
}

export function open(
  configuration: Configuration,
  entries: readonly Entry[] = [],
  term = 0,
  isQuarantined = false,
): Raft {
  return new Raft(options, {
    hardState: { term: Term(term), vote: null, commit: LogIndex(0) },
    compactedIndex: LogIndex(0),
    compactedTerm: Term(0),
    entries,
    appliedIndex: LogIndex(0),
    configuration,
    isQuarantined,
  });
}

export function write(raft: Raft): readonly Message[] {
  const messages: Message[] = [];
  while (raft.hasReady) {
    const ready = raft.ready();
    messages.push(...ready.messages);
    if (ready.write !== null) {
      messages.push(...ready.write.messages);
      raft.advance();
    }
    checkInvariants(raft);
  }
  return messages;
}
