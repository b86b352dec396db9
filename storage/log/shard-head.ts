import type { Configuration, HardState } from "../../cluster/types.ts";
import { isNodeId, LogIndex, NodeId, Term } from "../../cluster/types.ts";
import { CodecError, type ByteReader, type ByteWriter } from "../codec/wire-codec.ts";

/**
 * The durable data of one replica besides its entries: its hard state and the bounds of its log.
 * The head is written in the same journal record as the entries of a turn, so the recorded end
 * always matches the log.
 */
export interface ShardHead {
  readonly hardState: HardState;
  /** Index of the last entry that compaction has removed. `compactedTerm` is its term. */
  readonly compactedIndex: LogIndex;
  readonly compactedTerm: Term;
  /** Index of the last entry in the log, or `compactedIndex` if the log is empty. */
  readonly lastIndex: LogIndex;
  readonly isQuarantined: boolean;
}

/** Returns the head of a new replica. */
export function newShardHead(isQuarantined: boolean): ShardHead {
  return {
    hardState: { term: Term(0), vote: null, commit: LogIndex(0) },
    compactedIndex: LogIndex(0),
    compactedTerm: Term(0),
    lastIndex: LogIndex(0),
    isQuarantined,
  };
}

/** A configuration without members, for a replica that waits for a snapshot. */
export const emptyConfiguration: Configuration = {
  voters: [],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  autoLeave: false,
};

/**
 * Writes quarantined, compacted index, compacted term, last index, term, commit index and vote
 * (empty: none).
 */
export function writeShardHead(writer: ByteWriter, head: ShardHead): void {
  const { term, vote, commit } = head.hardState;
  writer.bool(head.isQuarantined);
  writer.varuint(head.compactedIndex);
  writer.varuint(head.compactedTerm);
  writer.varuint(head.lastIndex);
  writer.varuint(term);
  writer.varuint(commit);
  writer.string(vote ?? "");
}

/** Reads a head. Throws CodecError if it is malformed. */
export function readShardHead(reader: ByteReader): ShardHead {
  const isQuarantined = reader.bool();
  const compactedIndex = LogIndex(reader.varuint());
  const compactedTerm = Term(reader.varuint());
  const lastIndex = LogIndex(reader.varuint());
  const term = Term(reader.varuint());
  const commit = LogIndex(reader.varuint());
  const vote = reader.string();
  if (vote !== "" && !isNodeId(vote)) {
    throw new CodecError("malformed", `a vote for ${JSON.stringify(vote.slice(0, 80))}`);
  }
  return {
    hardState: { term, vote: vote === "" ? null : NodeId(vote), commit },
    compactedIndex,
    compactedTerm,
    lastIndex,
    isQuarantined,
  };
}
