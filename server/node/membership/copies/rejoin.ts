/**
 * An old copy may rejoin its cluster by itself only if that loses no acknowledged write: for each
 * of its shards, a majority of the other voters must have the entries that it has committed.
 */
import type { Replica } from "../../../../cluster/multiraft/replica/replica.ts";
import type { HelloResponse } from "../../../../cluster/multiraft/interfaces/transport.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import type { NodeId, ShardId } from "../../../../cluster/types.ts";
import { Census } from "../../../control/recovery/census/census.ts";
import type { ReportedCopy } from "./report.ts";

/** The reasons for which a directory waits, and the answers of the nodes that it may follow. */
interface RejoinFacts {
  /** Whether a peer has seen a later state of the directory. */
  readonly isOld: boolean;
  /** Whether the directory has missed a decision. It then keeps no replica. */
  readonly isLate: boolean;
  /** Returns whether an operator has given up the writes in a replica. */
  readonly isVoid: (shard: ShardId) => boolean;
  readonly map: ClusterMap | null;
  readonly answers: readonly HelloResponse[];
  readonly copies: readonly ReportedCopy[];
}

/**
 * The outcome for a replica if its node rejoins without a decision.
 *
 * - `kept`: it stays as it is.
 * - `restorable`: a majority of other voters has its committed entries.
 * - `void`: a majority of other voters exists, and the replica is of another history.
 * - `needed`: there is no such majority.
 * - `unique`: the majority lacks some of its committed entries.
 */
export type ReplicaOutcome = "kept" | "restorable" | "void" | "needed" | "unique";

/** Returns the shards of some replicas grouped by their outcomes. */
export function sortReplicas(
  replicas: Iterable<Replica>,
  facts: RejoinFacts,
): Record<ReplicaOutcome, ShardId[]> {
  const result: Record<ReplicaOutcome, ShardId[]> = {
    kept: [],
    restorable: [],
    void: [],
    needed: [],
    unique: [],
  };
  const census = new Census(facts.answers);
  for (const replica of replicas) {
    result[outcomeOf(replica, facts, census)].push(replica.shard);
  }
  return result;
}

function outcomeOf(
  { shard, raft, terms }: Replica,
  facts: RejoinFacts,
  census: Census,
): ReplicaOutcome {
  const { isOld, isLate, map, copies } = facts;
  const isVoid = facts.isVoid(shard);
  const record = map?.shards.find(({ id }) => id === shard);
  if (raft.isQuarantined) {
    return isVoid && raft.term > 0 ? "void" : "kept";
  }
  if (map !== null && record === undefined) {
    return isVoid ? "void" : isLate ? "unique" : "kept";
  }
  const voters = record?.voters ?? [];
  const complete = voters.filter(
    (id) => map !== null && id !== raft.id && census.copyOn(map, id, shard) === "complete",
  );
  // The other one of two voters has every acknowledged write, and every majority includes it.
  const isPair = (isVoid || isLate ? [voters] : [voters, raft.configuration.voters]).every(
    (ids) => ids.length === 2 && ids.every((id) => id === raft.id || complete.includes(id)),
  );
  const suffice = (ids: readonly NodeId[]): boolean =>
    isPair ? ids.length === complete.length : 2 * ids.length > voters.length;
  if (!suffice(complete)) {
    return "needed";
  }
  if (isVoid || !isOld) {
    return isVoid ? "void" : "kept";
  }
  const hasWrites = (id: NodeId): boolean => {
    const { replicas = [] } = copies.find((copy) => copy.id === id)?.report ?? {};
    return !replicas.some((it) => it.shard === shard && terms.wouldLoseTo(it.outline));
  };
  if (!suffice(complete.filter(hasWrites))) {
    return "unique";
  }
  if (isLate) {
    return "void";
  }
  return isPair && voters.includes(raft.id) ? "kept" : "restorable";
}
