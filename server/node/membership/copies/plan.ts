import { lacks } from "../../../../cluster/multiraft/interfaces/term-history.ts";
import { eraOf } from "../../../../cluster/raft/force.ts";
import { isBanned } from "../../../../cluster/sharding/ban.ts";
import type { ClusterMap } from "../../../../cluster/sharding/cluster-map.ts";
import { metaShard, type NodeId, type ShardId } from "../../../../cluster/types.ts";
import type { CopyDecision } from "../../../../storage/directory/watermarks.ts";
import type { ReportedCopy, ReplicaReport } from "./report.ts";

/** The content of a decision. It can be made only if no shard is `lacking`. */
export interface DecisionPlan {
  readonly members: CopyDecision["members"];
  /** The shards that need the answers of more voters. */
  readonly lacking: readonly ShardId[];
}

/** A replica of one of the copies. */
interface Candidate extends ReplicaReport {
  readonly id: NodeId;
  /** The stamp of the decision that the replica belongs to. */
  readonly stamp: number;
}

/** The replica whose log the shard continues, and all replicas that stay. */
interface Choice {
  readonly best: Candidate | undefined;
  readonly kept: readonly Candidate[];
  readonly isLacking: boolean;
}

/**
 * Decides which replicas of some copies stay. Those of each shard must be a state that Raft could
 * have reached without a rollback. If there was none, they have every committed entry.
 */
export function planDecision(all: readonly ReportedCopy[]): DecisionPlan {
  const { best } = choose(metaShard, all, null);
  const map = all.find(({ id }) => id === best?.id)?.map ?? null;
  const copies = all.filter(
    ({ id, instanceId }) =>
      map?.nodes.some((node) => node.id === id && node.instanceId === instanceId) ?? true,
  );
  const shards = map?.shards.map(({ id }) => id) ?? [
    ...new Set(copies.flatMap(({ report }) => report.replicas.map(({ shard }) => shard))),
  ];
  const choices = new Map(shards.map((shard) => [shard, choose(shard, copies, map)]));
  // A replica that the map does not name stays or goes with the map on its own node.
  const stays = (id: NodeId, shard: ShardId): boolean =>
    (choices.get(shard) ?? choices.get(metaShard))?.kept.some((replica) => replica.id === id) ===
    true;
  return {
    members: copies.map(({ id, report }) => ({
      id,
      emptied: report.replicas.map(({ shard }) => shard).filter((shard) => !stays(id, shard)),
    })),
    lacking: shards.filter((shard) => choices.get(shard)?.isLacking),
  };
}

function choose(shard: ShardId, copies: readonly ReportedCopy[], map: ClusterMap | null): Choice {
  const newest = Math.max(...copies.map(({ stamp }) => stamp));
  const all = replicasOf(shard, copies, newest).toSorted((a, b) => compare(b, a));
  const current = all.filter(({ stamp }) => stamp === newest);
  const planned = { voters: map?.shards.find(({ id }) => id === shard)?.voters ?? [] };
  const candidates = all.filter(
    (replica) => !replica.isQuarantined && isVoterOf(replica, replica.id),
  );
  const [top] = candidates;
  const sure = top?.stamp === newest ? keptWith(top, current) : [];
  if (top !== undefined && isQuorum(top, sure)) {
    return { best: top, kept: sure, isLacking: false };
  }
  const mayAnswer = (id: NodeId): boolean =>
    !copies.some((copy) => copy.id === id) &&
    (map?.nodes.some((node) => node.id === id && !isBanned(node)) ?? true);
  const voters = [...planned.voters, ...(top?.voters ?? []), ...(top?.votersOutgoing ?? [])];
  // If all voters have answered, the copies belong to several histories. One with a majority wins.
  const mayWin = (replica: Candidate): boolean => {
    const kept = keptWith(replica, all);
    const isRival = top !== undefined && lacks(top.outline, replica.committed);
    const isBacked = isRival && (replica.stamp === newest || isQuorum(planned, kept));
    return (replica === top || isBacked) && isQuorum(replica, kept);
  };
  const best = candidates.find(mayWin) ?? top;
  const kept = best === undefined ? current : keptWith(best, all);
  return { best, kept, isLacking: voters.some(mayAnswer) };
}

/** A member that has waited since the newest decision belongs to it without knowing that. */
function replicasOf(
  shard: ShardId,
  copies: readonly ReportedCopy[],
  newest: number,
): readonly Candidate[] {
  const decision = copies.map(({ report }) => report.decision).find((it) => it?.stamp === newest);
  return copies.flatMap(({ id, stamp, report: { replicas, stillSince } }) => {
    const isKept = decision?.members.some((it) => it.id === id && !it.emptied.includes(shard));
    const belongs = isKept === true && stillSince > 0 && stillSince <= newest;
    return replicas
      .filter((replica) => replica.shard === shard)
      .map((replica) => ({ ...replica, id, stamp: belongs ? newest : stamp }));
  });
}

/**
 * Returns the replicas that can stay beside `best`. None may contradict it or win an election
 * against it. Those that are behind must be too few to elect a leader by themselves.
 */
function keptWith(best: Candidate, all: readonly Candidate[]): readonly Candidate[] {
  let kept = all.filter((replica) =>
    replica.isQuarantined
      ? eraOf(replica.term) <= eraOf(best.term)
      : eraOf(replica.term) === eraOf(best.term) &&
        replica.stamp <= best.stamp &&
        compareLogs(replica, best) <= 0 &&
        !lacks(best.outline, replica.committed),
  );
  const isBehind = ({ isQuarantined, outline, term }: Candidate): boolean =>
    !isQuarantined &&
    (term < best.outline.last.term || kept.some(({ committed }) => lacks(outline, committed)));
  for (;;) {
    const behind = kept.filter(isBehind);
    const rival = behind.find(
      (replica) => isVoterOf(replica, replica.id) && isQuorum(replica, behind),
    );
    if (rival === undefined) {
      return kept;
    }
    const weakest = behind.findLast(({ id }) => isVoterOf(rival, id));
    kept = kept.filter((replica) => replica !== weakest);
  }
}

type Voters = Pick<ReplicaReport, "voters"> & Partial<Pick<ReplicaReport, "votersOutgoing">>;

function isVoterOf({ voters, votersOutgoing = [] }: Voters, id: NodeId): boolean {
  return voters.includes(id) || votersOutgoing.includes(id);
}

function isQuorum(
  { voters, votersOutgoing = [] }: Voters,
  replicas: readonly Candidate[],
): boolean {
  const isMajorityOf = (ids: readonly NodeId[]): boolean =>
    2 * replicas.filter((replica) => !replica.isQuarantined && ids.includes(replica.id)).length >
    ids.length;
  return isMajorityOf(voters) && (votersOutgoing.length === 0 || isMajorityOf(votersOutgoing));
}

function compare(a: Candidate, b: Candidate): number {
  return a.stamp - b.stamp || compareLogs(a, b) || a.committed.index - b.committed.index;
}

function compareLogs(
  { outline: { last: a } }: Candidate,
  { outline: { last: b } }: Candidate,
): number {
  return a.term - b.term || a.index - b.index;
}
