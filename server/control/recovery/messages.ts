import type { Halt } from "../../../cluster/halt.ts";
import type { NodeId, ShardId } from "../../../cluster/types.ts";
import * as field from "../../../storage/codec/fields.ts";
import { nodeIdField, shardIdField } from "../../../storage/commands/reconfiguration-codec.ts";
import { type Recovery, recoveryField } from "../../../storage/commands/recovery.ts";
import { type CallForm, formOf, type PeerCall } from "../../routing/peer-calls.ts";

/** The state of one replica, as far as a recovery depends on it. */
export interface ReplicaState {
  readonly shard: ShardId;
  /** False if the replica is in quarantine, or its state is known to be wrong. */
  readonly isIntact: boolean;
  readonly isLeader: boolean;
  readonly term: number;
  /** The last entry that a recovery would keep; see `Replica.keptIndex`. */
  readonly lastTerm: number;
  readonly lastIndex: number;
  /** Revision of the last change that the replica has applied. */
  readonly revision: number;
  readonly voters: readonly NodeId[];
  readonly votersOutgoing: readonly NodeId[];
  /** Its open transactions in which one of the request's lost shards takes part. */
  readonly transactions: readonly OpenTransaction[];
  /** Null unless the replica has halted. */
  readonly halt: ReportedHalt | null;
}

/** The entry at which a replica has halted, and what depends on it. */
export interface ReportedHalt extends Halt {
  /** See `HaltedEntry.mayHaveAnswered`. */
  readonly mayHaveAnswered: boolean;
  /** See `FailedCommand.transaction`. */
  readonly transaction: string | null;
}

/** A prepared part or a decision. */
export interface OpenTransaction {
  readonly id: string;
  /** The stamp of a part. Null for a decision, which locks no key. */
  readonly stamp: number | null;
}

/** The answer of a node to every request of a recovery. */
export interface SurvivorState {
  readonly instanceId: string;
  /** Epoch of its cluster map, or 0. */
  readonly epoch: number;
  /** Id of the latest recovery that it has applied, or empty. */
  readonly recoveryId: string;
  /** The revision above which it would continue, by its own clock; see `floorAfter`. */
  readonly floor: number;
  /** Always true. It stays in the message, because release 0.8.0 reads it. */
  readonly mayStartEmpty: boolean;
  /** The peers from which it receives frames. */
  readonly reachable: readonly NodeId[];
  readonly replicas: readonly ReplicaState[];
  /** Why it has not revived a shard that the request asked for, or empty. */
  readonly objection: string;
}

/** A request to a node. With a recovery, it first revives those of `shards` that it can. */
export interface RecoveryRequest {
  readonly recovery: Recovery | null;
  readonly shards: readonly ShardId[];
  /** The shards whose open transactions the answer lists. */
  readonly lost: readonly ShardId[];
}

const { bool, list, struct, text, uint } = field;
const nodeIds = list(nodeIdField);

const request = field.versioned(
  "a request of a recovery",
  1,
  struct<RecoveryRequest>({
    recovery: field.optional(recoveryField),
    shards: list(shardIdField),
    lost: list(shardIdField),
  }),
);

const haltField = struct<ReportedHalt>({
  index: uint,
  command: text,
  error: text,
  mayHaveAnswered: bool,
  transaction: field.optional(text),
});

function stateField(
  version: number,
  halt: field.Field<ReportedHalt | null>,
): field.Field<SurvivorState> {
  const replica = struct<ReplicaState>({
    shard: shardIdField,
    isIntact: bool,
    isLeader: bool,
    term: uint,
    lastTerm: uint,
    lastIndex: uint,
    revision: uint,
    voters: nodeIds,
    votersOutgoing: nodeIds,
    transactions: list(struct<OpenTransaction>({ id: text, stamp: field.nullable })),
    halt,
  });
  const fields = struct<SurvivorState>({
    instanceId: text,
    epoch: uint,
    recoveryId: text,
    floor: uint,
    mayStartEmpty: bool,
    reachable: nodeIds,
    replicas: list(replica),
    objection: text,
  });
  return field.versioned("the state of a node", version, fields);
}

/** Version 2 has the halts. Release 0.8.0 sends version 1 while it has none. */
const [plainState, haltedState] = [
  stateField(1, field.absent()),
  stateField(2, field.optional(haltField)),
];
const state: CallForm<SurvivorState> = {
  encode: formOf(haltedState).encode,
  decode: (bytes) => formOf(bytes[0] === 2 ? haltedState : plainState).decode(bytes),
};

/** The call with which a coordinator asks a node for its state, and lets it force shards. */
export const recoverCall: PeerCall<RecoveryRequest, SurvivorState> = {
  kind: "recover",
  request: formOf(request),
  answer: state,
};

/** Asks for the key at which a replica has halted. */
export const haltedKeyCall: PeerCall<ShardId, Uint8Array | null> = {
  kind: "recover",
  request: formOf(field.versioned("a request for the key of a halt", 2, shardIdField)),
  answer: formOf(field.optional(field.bytes)),
};
