import type { ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import type { PlacementHealth } from "../../../../cluster/sharding/group-sizes.ts";
import type {
  Reconfiguration,
  TrackedMove,
  ReplicaMove,
} from "../../../../cluster/sharding/reconfiguration.ts";
import type { NodeId } from "../../../../cluster/types.ts";
import type { GroupReport } from "./node-report.ts";
import type { GroupReports } from "./group-reports.ts";

/** Reason why a move does not progress. */
export interface Obstacle {
  /** The reason for users. Null if the move only waits for another move of the same plan. */
  readonly text: string | null;
  /** Whether healthy moves meet this obstacle for a moment. Users see it only if it lasts. */
  readonly isBrief: boolean;
}

/** A move in progress, with the id of its reconfiguration. */
export interface RunningMove {
  readonly reconfiguration: number;
  readonly move: TrackedMove;
}

/** The state of the cluster on which obstacles depend. */
export interface ObstacleInputs {
  readonly reports: GroupReports;
  /** Returns for how long the leader of the meta shard has had no connection to a node. */
  readonly silentMs: (id: NodeId) => number;
}

/** Maximum number of replicas that one node receives at a time. */
const incomingMax = 2;

const lasting = (text: string): Obstacle => ({ text, isBrief: false });
const brief = (text: string | null): Obstacle => ({ text, isBrief: true });
const changingVoters = brief("the shard is changing its voters, and waits for their answers");

/** Returns why a planned move cannot begin now, or null. `running` are all moves in progress. */
export function obstacleToBegin(
  around: ObstacleInputs,
  shard: ShardRecord,
  { from, to }: ReplicaMove,
  reconfiguration: number,
  running: readonly RunningMove[],
): Obstacle | null {
  const group = around.reports.group(shard.id);
  const behind = (other: RunningMove, what: string): Obstacle =>
    brief(
      other.reconfiguration === reconfiguration
        ? null
        : `job ${other.reconfiguration} ${what} first`,
    );
  // Replacing a replica without a vote cannot weaken its group, and other moves of the shard may
  // wait for it. So it waits only for the move that has created this replica.
  const isVoteless = from.length > 0 && from.every((id) => group?.voters.includes(id) === false);
  const rival = running.find(
    ({ move }) =>
      move.shard === shard.id && (!isVoteless || move.to.some((id) => from.includes(id))),
  );
  if (rival !== undefined) {
    return behind(rival, "moves another replica of the shard");
  }
  for (const id of to) {
    const incoming = running.filter(({ move }) => isIncoming(around.reports, move, id));
    const [first] = incoming;
    if (first !== undefined && incoming.length >= incomingMax) {
      return behind(first, `copies other replicas to ${id}`);
    }
  }
  if (group === null) {
    return withoutGroup(around.reports, shard);
  }
  if (group.isJoint) {
    return changingVoters;
  }
  // Dead voters leave before live voters. Otherwise the group could lose its majority.
  const isDead = (id: NodeId): boolean => !group.alive.includes(id);
  const isRescue = isVoteless || (from.length > 0 && from.every(isDead));
  return unconnected(around, to) ?? (isRescue ? null : weakMember(around, shard, group, from));
}

/** Returns why a move that has begun does not progress, or null while its copy progresses. */
export function obstacleToEnd(
  around: ObstacleInputs,
  shard: ShardRecord,
  { to }: ReplicaMove,
): Obstacle | null {
  const { reports } = around;
  const group = reports.group(shard.id);
  if (group === null) {
    return withoutGroup(reports, shard);
  }
  if (group.isJoint) {
    return changingVoters;
  }
  const empty = to.filter((id) => !group.following.includes(id));
  const failing = empty.find((id) => !reports.isCopying(shard.id, id));
  const away = unconnected(around, to);
  if (away !== null || (empty.length > 0 && failing === undefined)) {
    return away;
  }
  if (failing !== undefined) {
    return brief(`the copy to ${failing} does not progress: check its log and its free disk space`);
  }
  const late = to.find((id) => !group.voters.includes(id));
  return (
    weakMember(around, shard, group, to) ??
    brief(
      late === undefined
        ? "the leader has not changed the voters yet"
        : `${late} has not caught up yet`,
    )
  );
}

/** Returns the state of the nodes for plans. */
export function healthOf({ reports, silentMs }: ObstacleInputs): PlacementHealth {
  return {
    mayTake: (id) => silentMs(id) === 0,
    isDown: (shard, id) => silentMs(id) > 0 || reports.group(shard)?.alive.includes(id) === false,
  };
}

/** Returns what these moves wait for. Null if one of them progresses. */
export function reasonOf(moves: Reconfiguration["moves"]): string | null {
  const moving = moves.filter(({ state }) => state === "moving");
  const planned = moves.filter(({ state }) => state === "planned");
  const first = [...moving, ...planned].find(({ waiting }) => waiting !== null);
  return first === undefined || moving.some(({ waiting }) => waiting === null)
    ? null
    : `shard ${first.shard}: ${first.waiting}`;
}

/** Returns whether a move uses one of the places that a node has for incoming replicas. */
function isIncoming(
  reports: GroupReports,
  { shard, to, waiting }: TrackedMove,
  id: NodeId,
): boolean {
  // A move that waits for something other than its copy must not hold up the moves of other shards.
  return (
    to.includes(id) && (waiting === null || reports.group(shard)?.following.includes(id) === false)
  );
}

function withoutGroup(reports: GroupReports, { id }: ShardRecord): Obstacle {
  return reports.hasLeader(id)
    ? brief("the leader of the shard has not received the newest cluster map")
    : lasting("the shard has no leader, or its leader does not answer");
}

function unconnected({ silentMs }: ObstacleInputs, ids: readonly NodeId[]): Obstacle | null {
  const away = ids.find((id) => silentMs(id) > 0);
  return away === undefined ? null : lasting(`${away} is not connected`);
}

/** Names a voter of the map, other than `except`, that is down or has no vote. Null if none is. */
function weakMember(
  { reports, silentMs }: ObstacleInputs,
  shard: ShardRecord,
  { voters, alive }: GroupReport,
  except: readonly NodeId[],
): Obstacle | null {
  const weak = shard.voters.find(
    (id) => !except.includes(id) && !(voters.includes(id) && alive.includes(id)),
  );
  if (weak === undefined) {
    return null;
  }
  if (voters.includes(weak) || silentMs(weak) > 0) {
    return lasting(`${weak} is down: start it, or remove it from the cluster first`);
  }
  return reports.isCopying(shard.id, weak)
    ? brief(`${weak} receives a copy of the shard first`)
    : brief(`the replica on ${weak} does not work: wait for its repair, or drain ${weak}`);
}
