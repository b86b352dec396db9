import type { MultiRaft } from "../../../../cluster/multiraft/multi-raft.ts";
import type { Replica } from "../../../../cluster/multiraft/replica/replica.ts";
import type { LogOutline } from "../../../../cluster/multiraft/interfaces/term-history.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { LogIndex, type NodeId, type ShardId } from "../../../../cluster/types.ts";
import { bool, checked, Field, list, struct, uint } from "../../../../storage/codec/fields.ts";
import { nodeIdField, shardIdField } from "../../../../storage/commands/reconfiguration-codec.ts";
import { outlineField } from "../../../../storage/commands/outline-codec.ts";
import { KvStateMachine } from "../../../../storage/machine/kv-state-machine.ts";
import { formOf } from "../../../routing/peer-calls.ts";

/** Actual members of a Raft group, reported by its leader. */
export interface GroupReport {
  readonly shard: ShardId;
  readonly term: number;
  readonly commitIndex: LogIndex;
  readonly voters: readonly NodeId[];
  readonly learners: readonly NodeId[];
  /** Whether the group is in the middle of a change of its voters. */
  readonly isJoint: boolean;
  /** Members that have answered the leader recently, and the leader. */
  readonly alive: readonly NodeId[];
  /** Members that receive entries from the leader, and the leader. */
  readonly following: readonly NodeId[];
  /** Cost of a replica of this shard for its node; see `ShardCosts`. */
  readonly cost: number;
}

/** A replica that its leader is copying to a node. */
export interface CopyReport {
  readonly shard: ShardId;
  readonly to: NodeId;
}

/** Answer of one node to the mover. */
export interface NodeReport {
  readonly epoch: number;
  /** All shards of which the node has a replica, even if the replica was removed from its group. */
  readonly held: readonly ShardId[];
  /** The groups that the node leads. */
  readonly led: readonly GroupReport[];
  /** The copies from this node that progress. */
  readonly copies: readonly CopyReport[];
  /** Retired shards that a transaction in one of the led groups still needs. */
  readonly needed: readonly ShardId[];
  /** The logs of the led groups, in their order. Only on request. */
  readonly outlines?: readonly LogOutline[];
}

/** Returns the report of this node. `costOf` returns the cost of a shard that it leads. */
export function reportOf(
  multiRaft: MultiRaft,
  map: ClusterMap | null,
  costOf: (replica: Replica) => number,
  withOutlines = false,
): NodeReport {
  const replicas = [...multiRaft.replicas()];
  return {
    epoch: map?.epoch ?? 0,
    copies: replicas.flatMap((replica) =>
      multiRaft.snapshots.progress.receivers(replica).map((to) => ({ shard: replica.shard, to })),
    ),
    needed: neededShards(replicas, map),
    held: replicas.map(({ shard }) => shard),
    ...(withOutlines && {
      outlines: replicas.filter(({ raft }) => raft.isLeader).map(({ terms }) => terms.outline),
    }),
    led: replicas.flatMap((replica) => {
      const { shard, raft } = replica;
      if (!raft.isLeader) {
        return [];
      }
      const { id, term, configuration, progress, commitIndex } = raft.status();
      const members = [...progress].filter(([, { isQuarantined }]) => !isQuarantined);
      const alive = members.filter(([, { isRecentlyActive }]) => isRecentlyActive);
      const following = alive.filter(([, { state }]) => state === "replicate");
      return {
        shard,
        term,
        commitIndex,
        voters: configuration.voters,
        learners: configuration.learners,
        isJoint: configuration.votersOutgoing.length > 0,
        alive: [id, ...alive.map(([member]) => member)],
        following: [id, ...following.map(([member]) => member)],
        cost: costOf(replica),
      };
    }),
  };
}

function neededShards(replicas: readonly Replica[], map: ClusterMap | null): readonly ShardId[] {
  const retired = map?.shards.filter((shard) => shard.retired === true) ?? [];
  const needed = new Set<ShardId>();
  if (retired.length > 0) {
    for (const { shard, raft, machine } of replicas) {
      if (raft.isLeader && machine instanceof KvStateMachine) {
        const { parts, decisions } = machine.ledger;
        parts.forEach(({ attempt }) => needed.add(attempt.home));
        if (parts.size + decisions.size > 0) {
          needed.add(shard);
        }
      }
    }
  }
  return retired.map(({ id }) => id).filter((id) => needed.has(id));
}

const nodeIds = list(nodeIdField);
const shardIds = list(shardIdField);
const copyList = list(struct<CopyReport>({ shard: shardIdField, to: nodeIdField }));
const outlineList = list(outlineField);

const group = struct<GroupReport>({
  shard: shardIdField,
  term: uint,
  commitIndex: checked(uint, LogIndex),
  cost: uint,
  isJoint: bool,
  voters: nodeIds,
  learners: nodeIds,
  alive: nodeIds,
  following: nodeIds,
});

const head = struct<Pick<NodeReport, "epoch" | "held" | "led">>({
  epoch: uint,
  held: shardIds,
  led: list(group),
});

const reportField = new Field<NodeReport>(
  (writer, report) => {
    const { copies, needed, outlines } = report;
    head.write(writer, report);
    copyList.write(writer, copies);
    shardIds.write(writer, needed);
    if (outlines !== undefined) {
      outlineList.write(writer, outlines);
    }
  },
  (reader) => ({
    ...head.read(reader),
    copies: reader.remaining === 0 ? [] : copyList.read(reader),
    needed: reader.remaining === 0 ? [] : shardIds.read(reader),
    ...(reader.remaining > 0 && { outlines: outlineList.read(reader) }),
  }),
);

/** Decoding throws a CodecError if the bytes are not a report. */
export const { encode: encodeNodeReport, decode: decodeNodeReport } = formOf(reportField);
