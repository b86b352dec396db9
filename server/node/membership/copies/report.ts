import type { Replica } from "../../../../cluster/multiraft/replica/replica.ts";
import type { EntryId, LogOutline } from "../../../../cluster/multiraft/interfaces/term-history.ts";
import type { HelloResponse } from "../../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { decodeMap } from "../../../../cluster/sharding/map-json.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import { bool, list, optional, struct, uint } from "../../../../storage/codec/fields.ts";
import { decodeWith, encodeWith, unlessMalformed } from "../../../../storage/codec/wire-codec.ts";
import { nodeIdField, shardIdField } from "../../../../storage/commands/reconfiguration-codec.ts";
import { entryIdField, outlineField } from "../../../../storage/commands/outline-codec.ts";
import type { CopyDecision } from "../../../../storage/directory/watermarks.ts";
import { stampOf } from "./rewinds.ts";

/** The log and the members of one replica. */
export interface ReplicaReport {
  readonly shard: ShardId;
  readonly isQuarantined: boolean;
  readonly term: number;
  readonly voters: readonly NodeId[];
  readonly votersOutgoing: readonly NodeId[];
  readonly committed: EntryId;
  readonly outline: LogOutline;
}

/** The contents of a data directory, as its node reports them to a node that is an old copy. */
export interface DirectoryReport {
  /** Whether the node waits, and an operator has allowed a decision. */
  readonly mayDecide: boolean;
  /** The highest stamp that the node has heard of. */
  readonly highest: number;
  /** The first stamp for which the node has promised to wait since it last took part, or 0. */
  readonly stillSince: number;
  /** Whether the node has made the promise that the request has asked for. */
  readonly hasPromised: boolean;
  readonly decision: CopyDecision | null;
  readonly replicas: readonly ReplicaReport[];
}

/** A data directory whose node has answered. */
export interface ReportedCopy {
  readonly id: NodeId;
  readonly instanceId: string;
  /** See `stampOf`. */
  readonly stamp: number;
  readonly map: ClusterMap | null;
  readonly report: DirectoryReport;
}

const ids = list(nodeIdField);
const member = struct<CopyDecision["members"][number]>({
  id: nodeIdField,
  emptied: list(shardIdField),
});
const replica = struct<ReplicaReport>({
  shard: shardIdField,
  isQuarantined: bool,
  term: uint,
  voters: ids,
  votersOutgoing: ids,
  committed: entryIdField,
  outline: outlineField,
});
const reportField = struct<DirectoryReport>({
  mayDecide: bool,
  highest: uint,
  stillSince: uint,
  hasPromised: bool,
  decision: optional(struct<CopyDecision>({ stamp: uint, members: list(member) })),
  replicas: list(replica),
});

/** Describes a replica on this node. */
export function reportOfReplica({ shard, raft, terms }: Replica): ReplicaReport {
  const { isQuarantined, term, configuration } = raft;
  const { voters, votersOutgoing } = configuration;
  const { committed, outline } = terms;
  return { shard, isQuarantined, term, voters, votersOutgoing, committed, outline };
}

/** Encodes a report for the answer to a hello. */
export function encodeReport(report: DirectoryReport): Uint8Array {
  return encodeWith(reportField.write, report);
}

/** Returns the cluster map in an answer, or null. */
export function mapIn({ map }: HelloResponse): ClusterMap | null {
  const decoded = map === undefined ? null : decodeMap(map);
  return decoded?.type === "ok" ? decoded.map : null;
}

/** Returns the directories that some answers describe. */
export function copiesIn(answers: readonly HelloResponse[]): readonly ReportedCopy[] {
  // A node that has two addresses answers twice.
  const byNode = new Map(answers.map((answer) => [answer.hello.nodeId, answer]));
  return [...byNode.values()].flatMap((answer) => {
    const { hello, copy } = answer;
    const report = copy && unlessMalformed(() => decodeWith(reportField.read, copy));
    const { nodeId: id, instanceId } = hello;
    return report ? [{ id, instanceId, stamp: stampOf(hello), map: mapIn(answer), report }] : [];
  });
}
