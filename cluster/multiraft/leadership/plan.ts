import type { NodeId, ShardId } from "../../types.ts";
import type { LeadershipPlan } from "../interfaces/events.ts";
import type { LeaderLoad } from "../interfaces/load.ts";
import { majorityMs } from "../peers/distances.ts";

/** A group that this node leads. */
export interface LedGroup {
  readonly shard: ShardId;
  readonly voters: readonly NodeId[];
  /**
   * Followers that can take over now. The first is the one that the cluster map prefers. Read only
   * if a transfer is possible.
   */
  readonly successors: readonly NodeId[];
  /** Number of commands and reads since the last plan. */
  readonly requests: number;
}

/** Input of `planLeaderships`. */
export interface LeadershipView {
  readonly nodeId: NodeId;
  /** The leaders of all groups of which this node is a member. */
  readonly leaders: ReadonlySet<NodeId>;
  /** Returns null if the load is not known. */
  readonly loadOf: (node: NodeId) => LeaderLoad | null;
  /** Returns the place of a node's zone among the leader zones. Lower is better, and 0 is best. */
  readonly zoneRankOf: (node: NodeId) => number;
  /** Returns the groups that this node leads. Called only if a transfer is possible. */
  readonly led: () => readonly LedGroup[];
}

/**
 * Leaderships gather while the utilizations of all leaders' event loops add up to less than this.
 * It is far below `saturatedLoad`, so gathered leaderships do not spread at once.
 */
const gatherLoadMax = 0.5;
/** Utilization of the event loop from which a node hands over leaderships. */
const saturatedLoad = 0.85;
/** Utilization of the event loop up to which a node can take over any group. */
const takeOverLoadMax = 0.6;
/** Part of a leader's work for a group that a follower does not have, as an estimate. */
const leadingShare = 0.5;
/** A busier node takes over a group if it then stays this far below the present leader's load. */
const loadMargin = 0.1;
/**
 * Number of idle processors that a machine must have for its node to take over leaderships. Fewer
 * are enough if they cover `usableShare` of the time that the node's event loop has left. Under a
 * quota, both are the same.
 */
const spareProcessors = 0.5;
const usableShare = 0.9;
/** Number of idle processors below which a machine has too much work. */
const crowded = 0.1;
/**
 * Number of idle processors that a machine must have to take a hot shard from a crowded machine.
 * The leader of a hot shard uses fewer than two processors, so the machine does not become crowded,
 * and the shard stays there.
 */
const hotShardProcessors = 2;
/** Part of the requests that a saturated node hands over at a time. */
const handedOverShare = 0.25;
/** Longest delay of every answer on a node that is busy, but not saturated. */
const busyWaitMs = 25;
/** A leader is too far away if another voter reaches a majority sooner by both of these. */
const margin = { ms: 5, share: 0.25 };

/**
 * Decides which leaderships this node hands over. Every node decides for the groups that it leads.
 *
 * - **Near.** A group moves to a better leader zone, or to a voter that reaches a majority much
 *   sooner. The other two reasons choose only among the best placed voters, so they do not undo it.
 * - **Gather.** One leader for many groups needs less processor time than several leaders, because
 *   the groups of one leader share its frames and its syncs to disk. So while one node can do the
 *   work of all leaders, groups move to the member that leads most groups already. All nodes rank
 *   the leaders in the same strict order, so two leaders never hand their groups to each other.
 * - **Spread.** If the event loop of this node is saturated, or is busy on a crowded machine, and
 *   the machine of a follower has idle processor time, this node hands over some groups. Nodes that
 *   share a busy machine would gain nothing.
 *
 * Returns null if nothing should change.
 */
export function planLeaderships(view: LeadershipView): LeadershipPlan | null {
  const own = view.leaders.has(view.nodeId) ? view.loadOf(view.nodeId) : null;
  if (own === null) {
    return null;
  }
  const isStrained =
    hasSaturatedLoop(own) || (own.idleProcessors < crowded && own.eventLoop > takeOverLoadMax);
  return near(view, own) ?? (isStrained ? spread(view, own) : gather(view, own));
}

/** Returns the longest delay of every round trip that the load of a node can explain. */
export function waitMsOf(load: LeaderLoad | null): number {
  if (load === null) {
    return 0;
  }
  // A node that waits for a processor looks idle.
  const isSlowed = load.eventLoop > takeOverLoadMax || load.idleProcessors < spareProcessors;
  return hasSaturatedLoop(load) ? Infinity : isSlowed ? busyWaitMs : 0;
}

/** Returns whether the event loop of a node has no time left. False if the load is not known. */
function hasSaturatedLoop(load: LeaderLoad | null): boolean {
  return load !== null && load.eventLoop >= saturatedLoad;
}

/**
 * Returns the nodes in the best leader zone whose times are close to the shortest one there. Close
 * is half the margin, so `near` does not move a group away from any of them.
 */
export function bestPlaced(
  nodes: readonly NodeId[],
  zoneRankOf: (node: NodeId) => number,
  timeOf: (node: NodeId) => number,
): readonly NodeId[] {
  const rank = Math.min(...nodes.map(zoneRankOf));
  const inZone = nodes.filter((id) => zoneRankOf(id) === rank);
  const bestMs = Math.min(...inZone.map(timeOf));
  return inZone.filter((id) => timeOf(id) <= bestMs + marginOver(bestMs) / 2);
}

function marginOver(bestMs: number): number {
  return Math.max(margin.ms, margin.share * bestMs);
}

/** Returns a function that gives the majority time of a group's voter. */
function timesIn({ voters }: LedGroup, { loadOf }: LeadershipView): (id: NodeId) => number {
  return (id) => majorityMs(id, voters, (node) => loadOf(node)?.roundTripsMs);
}

/** Returns the followers to which a group may move because of loads. */
function peersOf(group: LedGroup, view: LeadershipView): readonly NodeId[] {
  const { nodeId, zoneRankOf } = view;
  const best = bestPlaced([nodeId, ...group.successors], zoneRankOf, timesIn(group, view));
  return best.filter((id) => id !== nodeId);
}

/** Needs no loads of other nodes while this node is in the best zone and close to a majority. */
function near(view: LeadershipView, { roundTripsMs = {} }: LeaderLoad): LeadershipPlan | null {
  const { nodeId, zoneRankOf } = view;
  const rank = zoneRankOf(nodeId);
  if (rank === 0 && Object.values(roundTripsMs).every((ms) => ms <= margin.ms)) {
    return null;
  }
  const transfers = view.led().flatMap((group) => {
    const { shard, voters } = group;
    const ownMs = majorityMs(nodeId, voters, (id) => (id === nodeId ? roundTripsMs : undefined));
    const isFar = ownMs > margin.ms && ownMs < Infinity;
    const mayGain = isFar || voters.some((id) => zoneRankOf(id) < rank);
    const to = mayGain ? nearer(group, view) : undefined;
    return to === undefined ? [] : [{ shard, to }];
  });
  return planOf("near", transfers, view);
}

/** Returns a follower that is much better placed than this node. Prefers one that leads already. */
function nearer(group: LedGroup, view: LeadershipView): NodeId | undefined {
  const { nodeId, zoneRankOf, loadOf } = view;
  const [rank, timeOf] = [zoneRankOf(nodeId), timesIn(group, view)];
  const known = group.successors.filter(
    (id) =>
      zoneRankOf(id) <= rank && loadOf(id)?.roundTripsMs !== undefined && timeOf(id) < Infinity,
  );
  const best = bestPlaced(known, zoneRankOf, timeOf);
  const [to] = byLeaderships(best, view);
  const [ownMs, bestMs] = [timeOf(nodeId), Math.min(...best.map(timeOf))];
  const isFar = ownMs < Infinity && ownMs > bestMs + marginOver(bestMs);
  return to !== undefined && (isFar || zoneRankOf(to) < rank) ? to : undefined;
}

/** Sorts nodes in a strict order, in which the node with most leaderships is first. */
function byLeaderships(nodes: readonly NodeId[], { loadOf }: LeadershipView): readonly NodeId[] {
  const countOf = (id: NodeId): number => loadOf(id)?.leaderships ?? 0;
  return nodes.toSorted((a, b) => countOf(b) - countOf(a) || (a < b ? -1 : 1));
}

function gather(view: LeadershipView, own: LeaderLoad): LeadershipPlan | null {
  const { nodeId, leaders, loadOf } = view;
  const others = [...leaders].filter((id) => id !== nodeId);
  // If the load of a leader is not known, leaderships do not gather.
  const busy = others.reduce((sum, id) => sum + (loadOf(id)?.eventLoop ?? Infinity), own.eventLoop);
  if (others.length === 0 || busy > gatherLoadMax) {
    return null;
  }
  const order = byLeaderships([...leaders], view);
  const better = order.slice(0, order.indexOf(nodeId));
  const groups = better.length === 0 ? [] : view.led();
  const transfers = groups.flatMap((group) => {
    const peers = peersOf(group, view);
    const to = better.find((id) => peers.includes(id));
    return to === undefined ? [] : [{ shard: group.shard, to }];
  });
  return planOf("gather", transfers, view);
}

/**
 * Hands over a part of the work to the least busy nodes. The busiest group stays: if it alone
 * saturates a node, it would saturate the next one, too. So a hot shard gets a node for itself. But
 * if nothing else can leave and the machine is crowded, the hot shard moves to a machine that is
 * not crowded.
 */
function spread(view: LeadershipView, own: LeaderLoad): LeadershipPlan | null {
  const groups = view.led().toSorted((a, b) => b.requests - a.requests || a.shard - b.shard);
  const total = groups.reduce((sum, { requests }) => sum + requests, 0);
  const costOf = ({ requests }: LedGroup): number =>
    (leadingShare * own.eventLoop * requests) / total;
  const taken = new Map<NodeId, number>();
  /**
   * Returns the least busy follower that can take more work and whose machine has enough idle
   * processors. Counts the work that this plan has already given to each follower.
   */
  const calmest = (group: LedGroup, needed: (load: LeaderLoad) => number): NodeId | undefined => {
    const candidates = peersOf(group, view).flatMap((id) => {
      const load = view.loadOf(id);
      if (load === null || load.idleProcessors < needed(load)) {
        return [];
      }
      const busyness = load.eventLoop + (taken.get(id) ?? 0);
      const staysCalmer = busyness + costOf(group) + loadMargin <= own.eventLoop;
      return load.eventLoop <= takeOverLoadMax || staysCalmer ? [{ id, busyness }] : [];
    });
    return candidates.toSorted((a, b) => a.busyness - b.busyness)[0]?.id;
  };
  const spare = ({ eventLoop }: LeaderLoad): number =>
    Math.min(spareProcessors, usableShare * (1 - eventLoop));
  let left = total * handedOverShare;
  const transfers: { shard: ShardId; to: NodeId }[] = [];
  const [hottest, ...others] = groups;
  for (const group of others) {
    const { shard, requests } = group;
    const to = left > 0 && requests > 0 ? calmest(group, spare) : undefined;
    if (to !== undefined) {
      transfers.push({ shard, to });
      left -= requests;
      taken.set(to, (taken.get(to) ?? 0) + costOf(group));
    }
  }
  const isCrowded = own.idleProcessors < crowded;
  if (isCrowded && transfers.length === 0 && hottest !== undefined && hottest.requests > 0) {
    const to = calmest(hottest, () => hotShardProcessors);
    if (to !== undefined) {
      transfers.push({ shard: hottest.shard, to });
    }
  }
  return planOf("spread", transfers, view);
}

function planOf(
  reason: LeadershipPlan["reason"],
  transfers: LeadershipPlan["transfers"],
  { nodeId, loadOf }: LeadershipView,
): LeadershipPlan | null {
  const involved = new Set([nodeId, ...transfers.map(({ to }) => to)]);
  const loads = [...involved].flatMap((id) => {
    const load = loadOf(id);
    return load === null ? [] : [[id, load] as const];
  });
  return transfers.length === 0 ? null : { reason, transfers, loads: Object.fromEntries(loads) };
}
