import type { Configuration, ShardId } from "../../cluster/types.ts";
import { isNodeId, LogIndex, NodeId, Revision, Term } from "../../cluster/types.ts";
import { FixedReader, FixedWriter } from "../codec/fixed-codec.ts";
import { openRecord, sealRecord } from "../disk/checksum.ts";
import { StoreFailure } from "../disk/failure.ts";
import { appliedKey, type Generation } from "../disk/keys.ts";

/**
 * Says up to which log entry a shard's state has been applied. The state machine writes this record
 * in the same batch as the changes of the state. So the state never contains half of an entry, and
 * no entry is applied twice.
 */
export interface AppliedRecord {
  /** The generation in the keys of this state. */
  readonly generation: Generation;
  /** Index of the last applied entry. `term` is the term of this entry. */
  readonly index: LogIndex;
  readonly term: Term;
  readonly revision: Revision;
  /** Membership at `index`. */
  readonly configuration: Configuration;
  /** Data of the state machine: the digest of the state. Empty before the first entry. */
  readonly extra: Uint8Array;
}

const appliedRecordVersion = 1;

/** Encodes and seals the record, to be stored under `appliedKey(shard)`. */
export function encodeAppliedRecord(shard: ShardId, record: AppliedRecord): Uint8Array {
  const writer = new FixedWriter(160 + record.extra.length)
    .u8(appliedRecordVersion)
    .u32(record.generation);
  writeAppliedState(writer, record);
  return sealRecord(appliedKey(shard), writer.finish());
}

/**
 * Decodes a sealed record. Throws StoreFailure `corrupt` if it is damaged, and `other_format` if
 * another version of Flotilla wrote it.
 */
export function decodeAppliedRecord(shard: ShardId, bytes: Uint8Array): AppliedRecord {
  const what = `the applied record of shard ${shard}`;
  const reader = new FixedReader(openRecord(appliedKey(shard), bytes), what);
  const version = reader.u8();
  if (version !== appliedRecordVersion) {
    throw new StoreFailure(
      "other_format",
      `${what} has format ${version}, this version of Flotilla reads ${appliedRecordVersion}: start the version that wrote it`,
    );
  }
  const record = { generation: reader.generation(), ...readAppliedState(reader) };
  reader.end();
  return record;
}

/** An applied record without its generation. Snapshots contain this part. */
export type AppliedState = Omit<AppliedRecord, "generation">;

/** Writes an applied record without its version and generation. */
export function writeAppliedState(writer: FixedWriter, state: AppliedState): void {
  writer.u64(state.index).u64(state.term).u64(state.revision);
  writeConfiguration(writer, state.configuration);
  writer.bytes(state.extra);
}

/** Reverses `writeAppliedState`. Throws StoreFailure `corrupt` if the fields are damaged. */
export function readAppliedState(reader: FixedReader): AppliedState {
  return {
    index: LogIndex(reader.u64()),
    term: Term(reader.u64()),
    revision: Revision(reader.u64()),
    configuration: readConfiguration(reader),
    extra: reader.bytes(),
  };
}

function writeConfiguration(writer: FixedWriter, configuration: Configuration): void {
  writeNodes(writer, configuration.voters);
  writeNodes(writer, configuration.votersOutgoing);
  writeNodes(writer, configuration.learners);
  writeNodes(writer, configuration.learnersNext);
  writer.u8(configuration.autoLeave ? 1 : 0);
}

function readConfiguration(reader: FixedReader): Configuration {
  return {
    voters: readNodes(reader),
    votersOutgoing: readNodes(reader),
    learners: readNodes(reader),
    learnersNext: readNodes(reader),
    autoLeave: reader.u8() === 1,
  };
}

function writeNodes(writer: FixedWriter, nodes: readonly NodeId[]): void {
  writer.u32(nodes.length);
  for (const node of nodes) {
    writer.text(node);
  }
}

function readNodes(reader: FixedReader): NodeId[] {
  const nodes: NodeId[] = [];
  for (let left = reader.u32(); left > 0; left--) {
    nodes.push(readNode(reader));
  }
  return nodes;
}

function readNode(reader: FixedReader): NodeId {
  const text = reader.text();
  if (!isNodeId(text)) {
    throw new StoreFailure(
      "corrupt",
      `a stored membership contains the invalid node id ${JSON.stringify(text)}`,
    );
  }
  return NodeId(text);
}
