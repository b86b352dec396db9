import { assert } from "../assert.ts";
import type { ShardMessage } from "../multiraft/interfaces/transport.ts";
import { payloadSlabs, uncopiedBytesMin } from "../multiraft/replica/slabs.ts";
import type { AppendEntries, AppendEntriesResponse, Message } from "../raft/message.ts";
import {
  LogIndex,
  Term,
  type Entry,
  type EntryType,
  type NodeId,
  type ShardId,
  type SnapshotMetadata,
} from "../types.ts";
import {
  required,
  toBytes,
  toNodeId,
  toNumber,
  WireError,
  type Decoded,
  type Uint64,
} from "./wire.ts";

/** Sender and receiver of all Raft messages on a stream. The messages do not repeat these ids. */
export interface MessageRoute {
  readonly from: NodeId;
  readonly to: NodeId;
}

type AppendResult = AppendEntriesResponse["result"];

/** The decoded body of a Raft message, if it has the same fields as the message. */
type Body<Type> = Decoded<Extract<Message, { type: Type }>>;

/** The decoded fields of a `oneof`. The field `Name` says which of them is present. */
type OneOf<Name extends string, Fields> =
  | { [Field in keyof Fields]: Record<Name, Field> & Pick<Fields, Field> }[keyof Fields]
  | Record<Name, undefined>;

interface WireBodies {
  requestPreVote: Body<"RequestPreVote">;
  requestPreVoteResponse: Body<"RequestPreVoteResponse">;
  requestVote: Body<"RequestVote">;
  requestVoteResponse: Body<"RequestVoteResponse">;
  appendEntries: Decoded<Omit<AppendEntries, "entries">> & { entries: readonly WireEntry[] };
  appendEntriesResponse: {
    [Type in AppendResult["type"]]: Decoded<Extract<AppendResult, { type: Type }>> | null;
  };
  heartbeat: Body<"Heartbeat">;
  heartbeatResponse: Body<"HeartbeatResponse">;
  installSnapshot: { snapshot: WireSnapshot | null };
  timeoutNow: object;
  readIndex: Body<"ReadIndex">;
  readIndexResponse: { context: Uint64; index: Uint64 };
  commitNotice: Body<"CommitNotice">;
}

interface WireEntry {
  readonly term: Uint64;
  readonly type: number;
  readonly payload: Uint8Array;
}

/** A decoded `ShardMessage`. */
export type WireShardMessage = { shard: ShardId; term: Uint64; awaitsCommit: boolean } & OneOf<
  "body",
  WireBodies
>;

/** A decoded `SnapshotMetadata`. */
export type WireSnapshot = Decoded<Omit<SnapshotMetadata, "configuration">> & {
  readonly configuration: SnapshotMetadata["configuration"] | null;
};

/** The field of `ShardMessage` for each type of Raft message. */
const bodyFields = {
  RequestPreVote: "requestPreVote",
  RequestPreVoteResponse: "requestPreVoteResponse",
  RequestVote: "requestVote",
  RequestVoteResponse: "requestVoteResponse",
  AppendEntries: "appendEntries",
  AppendEntriesResponse: "appendEntriesResponse",
  Heartbeat: "heartbeat",
  HeartbeatResponse: "heartbeatResponse",
  InstallSnapshot: "installSnapshot",
  TimeoutNow: "timeoutNow",
  ReadIndex: "readIndex",
  ReadIndexResponse: "readIndexResponse",
  CommitNotice: "commitNotice",
} as const satisfies { [Type in Message["type"]]: Uncapitalize<Type> & keyof WireBodies };

const entryTypes = ["command", "noop", "config"] as const satisfies readonly EntryType[];

/** Returns the fields of a `ShardMessage`. Most Raft messages are their own body. */
export function fromShardMessage(sent: ShardMessage, route: MessageRoute): object {
  const { shard, message, awaitsCommit } = sent;
  assert(message.from === route.from, "a message leaves the node that it is from");
  assert(message.to === route.to, "a message goes to the node that it is for");
  const { term } = message;
  if (message.type === "AppendEntries") {
    return { shard, term, appendEntries: fromAppendEntries(message) };
  }
  if (message.type === "AppendEntriesResponse") {
    const appendEntriesResponse = { [message.result.type]: message.result };
    return { shard, term, appendEntriesResponse, awaitsCommit };
  }
  return { shard, term, [bodyFields[message.type]]: message };
}

function fromAppendEntries({ prevIndex, prevTerm, commit, entries }: AppendEntries): object {
  const fromEntry = ({ index, term, type, payload }: Entry, at: number): object => {
    assert(index === prevIndex + 1 + at, "AppendEntries has consecutive entries after prevIndex");
    return { term, type: entryTypes.indexOf(type), payload };
  };
  return { prevIndex, prevTerm, commit, entries: entries.map(fromEntry) };
}

const toIndex = (value: Uint64): LogIndex => LogIndex(toNumber(value));
const toTerm = (value: Uint64): Term => Term(toNumber(value));

/** Returns the size of those entries of a message that are large enough to stay in their frame. */
export function largeBytesOf(wire: WireShardMessage): number {
  let bytes = 0;
  if (wire.body === "appendEntries") {
    for (const { payload } of wire.appendEntries.entries) {
      bytes += payload.length >= uncopiedBytesMin ? payload.length : 0;
    }
  }
  return bytes;
}

/**
 * Converts a decoded Raft message. Returns null if this release does not know its type. For Raft,
 * such a message is lost. With `keepsFrame`, large entries are views of the frame, not copies.
 */
export function toMessage(
  wire: WireShardMessage,
  { from, to }: MessageRoute,
  keepsFrame: boolean,
): Message | null {
  const term = toTerm(wire.term);
  switch (wire.body) {
    case "requestPreVote":
      return { type: "RequestPreVote", from, to, term, ...toLastEntry(wire.requestPreVote) };
    case "requestPreVoteResponse": {
      const { granted, commit, commitTerm } = wire.requestPreVoteResponse;
      const known = { commit: toIndex(commit), commitTerm: toTerm(commitTerm) };
      return { type: "RequestPreVoteResponse", from, to, term, granted, ...known };
    }
    case "requestVote": {
      const { isTransfer } = wire.requestVote;
      return { type: "RequestVote", from, to, term, ...toLastEntry(wire.requestVote), isTransfer };
    }
    case "requestVoteResponse": {
      const { granted } = wire.requestVoteResponse;
      return { type: "RequestVoteResponse", from, to, term, granted };
    }
    case "appendEntries": {
      const body = wire.appendEntries;
      const prevIndex = toIndex(body.prevIndex);
      const prevTerm = toTerm(body.prevTerm);
      const commit = toIndex(body.commit);
      const entries = body.entries.map((entry, at) =>
        toEntry(entry, prevIndex + 1 + at, keepsFrame),
      );
      return { type: "AppendEntries", from, to, term, prevIndex, prevTerm, entries, commit };
    }
    case "appendEntriesResponse": {
      const result = toAppendResult(wire.appendEntriesResponse);
      return { type: "AppendEntriesResponse", from, to, term, result };
    }
    case "heartbeat": {
      const { quiesce, takesLease } = wire.heartbeat;
      const commit = toIndex(wire.heartbeat.commit);
      const ahead = toNumber(wire.heartbeat.ahead);
      const round = toNumber(wire.heartbeat.round);
      const beat = { type: "Heartbeat", from, to, term, commit, ahead, round, quiesce } as const;
      return takesLease === true ? { ...beat, takesLease } : beat;
    }
    case "heartbeatResponse": {
      const round = toNumber(wire.heartbeatResponse.round);
      return { type: "HeartbeatResponse", from, to, term, round };
    }
    case "commitNotice":
      return { type: "CommitNotice", from, to, term, commit: toIndex(wire.commitNotice.commit) };
    case "installSnapshot": {
      const snapshot = toSnapshot(wire.installSnapshot.snapshot);
      return { type: "InstallSnapshot", from, to, term, snapshot };
    }
    case "timeoutNow":
      return { type: "TimeoutNow", from, to, term };
    case "readIndex":
      return { type: "ReadIndex", from, to, term, context: toNumber(wire.readIndex.context) };
    case "readIndexResponse": {
      const body = wire.readIndexResponse;
      const context = toNumber(body.context);
      // An absent index means that the read is not confirmed. It must not become 0.
      const index = Object.hasOwn(body, "index") ? toIndex(body.index) : null;
      return { type: "ReadIndexResponse", from, to, term, context, index };
    }
    case undefined:
      return null;
  }
}

function toLastEntry({ lastIndex, lastTerm }: Record<"lastIndex" | "lastTerm", Uint64>) {
  return { lastIndex: toIndex(lastIndex), lastTerm: toTerm(lastTerm) };
}

function toEntry({ term, type, payload }: WireEntry, index: number, keepsFrame: boolean): Entry {
  if (!Number.isSafeInteger(index)) {
    throw new WireError("an entry's index is too large");
  }
  const bytes = toBytes(payload);
  return {
    index: LogIndex(index),
    term: toTerm(term),
    type: required(entryTypes[type], "an entry has an unknown type"),
    payload: keepsFrame && bytes.length >= uncopiedBytesMin ? bytes : payloadSlabs.keep(bytes),
  };
}

function toAppendResult(wire: WireBodies["appendEntriesResponse"]): AppendResult {
  const { accepted, rejected, quarantined } = wire;
  if (accepted !== null) {
    return { type: "accepted", matchIndex: toIndex(accepted.matchIndex) };
  }
  if (rejected !== null) {
    return {
      type: "rejected",
      rejectedIndex: toIndex(rejected.rejectedIndex),
      hintIndex: toIndex(rejected.hintIndex),
      hintTerm: toTerm(rejected.hintTerm),
    };
  }
  required(quarantined, "AppendEntriesResponse has no known result");
  return { type: "quarantined" };
}

/** Converts and checks decoded `SnapshotMetadata`. */
export function toSnapshot(wire: WireSnapshot | null): SnapshotMetadata {
  const { index, term, configuration } = required(wire, "a snapshot has no metadata");
  const members = required(configuration, "snapshot metadata has no configuration");
  return {
    index: toIndex(index),
    term: toTerm(term),
    configuration: {
      voters: toMembers(members.voters),
      votersOutgoing: toMembers(members.votersOutgoing),
      learners: toMembers(members.learners),
      learnersNext: toMembers(members.learnersNext),
      autoLeave: members.autoLeave,
    },
  };
}

function toMembers(names: readonly string[]): readonly NodeId[] {
  const nodes = names.map(toNodeId);
  if (nodes.some((node, at) => node <= (nodes[at - 1] ?? ""))) {
    throw new WireError("a list of members is not sorted");
  }
  return nodes;
}
