import { loadsSchema } from "../documents/cluster.ts";
import { type CamelCased, resultOf } from "../documents/schema.ts";
import type { ClusterBody, ReplicaBody, ShardBody } from "./cluster-body.ts";
import type {
  ClusterState,
  ReportedLoad,
  ReportedNode,
  NodeViewState,
  ShardState,
} from "./evidence.ts";

/** The cluster as one node sees it. */
export interface ReportedView {
  readonly url: string;
  readonly nodeId: string;
  readonly document: ClusterBody;
}

/** The answers of all nodes. */
export interface NodeAnswers {
  /** One view for each node of the cluster that has answered. */
  readonly views: readonly [ReportedView, ...ReportedView[]];
  /** Given addresses at which a node of another cluster has answered. */
  readonly foreignUrls: readonly string[];
  /** The reason for each address that has sent no view. */
  readonly silences: ReadonlyMap<string, string>;
}

/** A view, prepared for a look-up of each shard. */
interface IndexedView {
  readonly nodeId: string;
  readonly unreached: readonly string[];
  readonly shards: ReadonlyMap<number, ShardBody>;
}

/** Time without a known leader that no ordinary election explains. */
const electionMsMax = 3000;

/**
 * Combines the views of the nodes into one state, without loads. One view is not enough: a node
 * that is cut off considers all others dead, and a node knows only the lag of the shards it leads.
 */
export function combine({ views: all, foreignUrls, silences }: NodeAnswers): ClusterState {
  const [{ document } = all[0]] = bestFirst(all);
  const members = document.nodes.map((node) => node.node_id);
  const views = all.filter(({ nodeId }) => members.length === 0 || members.includes(nodeId));
  const nodes = nodesOf(document, views, silences);
  const isUp = (id: unknown): boolean => nodes.some((node) => node.id === id && node.isUp);
  const connected = views.filter(({ nodeId }) => isUp(nodeId));
  const indexed = (connected.length > 0 ? connected : views).map((view) => ({
    nodeId: view.nodeId,
    unreached: unreachedBy(view),
    shards: new Map(view.document.shards.map((each) => [each.shard, each])),
  }));
  const shards = document.shards.map((shard) => shardOf(shard, indexed, isUp));
  const { restoring_backup_id: restoring, replication_factor: factor } = document;
  const { leader_zones: leaderZones = [] } = document;
  return {
    clusterId: document.cluster_id,
    epoch: document.epoch,
    featureLevel: document.feature_level,
    ...(typeof factor === "number" ? { replicationFactor: factor } : {}),
    ...(leaderZones.length > 0 && { leaderZones }),
    nodes,
    shards,
    ...(typeof restoring === "string" ? { restoringBackupId: restoring } : {}),
    ...(document.standby && { standby: document.standby }),
    ...(document.switchover && { switchover: document.switchover }),
    ...recommendationOf(views, document.epoch),
    views: views.map((view) => viewStateOf(view, shards)),
    strangers: [...foreignUrls, ...all.filter((v) => !views.includes(v)).map(({ url }) => url)],
  };
}

/** Returns the largest recommendation, because each node knows only the sizes of its replicas. */
function recommendationOf(
  views: readonly ReportedView[],
  epoch: string,
): Pick<ClusterState, "recommendation"> {
  const [largest] = views
    .filter(({ document }) => document.epoch === epoch)
    .flatMap(({ document }) => document.recommendation ?? [])
    .sort((a, b) => b.add - a.add);
  return largest ? { recommendation: { detail: largest.detail, command: largest.command } } : {};
}

/** Sorts views: those with the newest cluster map first, and among them by their links. */
export function bestFirst(views: readonly ReportedView[]): readonly ReportedView[] {
  const epochOf = ({ document }: ReportedView): number => Number(document.epoch);
  const faults = badLinkCounts(views);
  const faultsOf = ({ nodeId }: ReportedView): number => faults.get(nodeId) ?? 0;
  return views.toSorted((a, b) => epochOf(b) - epochOf(a) || faultsOf(a) - faultsOf(b));
}

/**
 * Counts the bad links of each node. A missing link weighs more than an unstable one. A report from
 * either end counts, because a link can fail in one direction.
 */
export function badLinkCounts(views: readonly ReportedView[]): ReadonlyMap<string, number> {
  const weights = new Map(views.map(({ nodeId }) => [nodeId, new Map<string, number>()]));
  const add = (a: string, b: string, weight: number): void =>
    void weights.get(a)?.set(b, Math.max(weight, weights.get(a)?.get(b) ?? 0));
  for (const view of views) {
    for (const [peers, weight] of [
      [unreachedBy(view), 1],
      [unstableOf(view), 0.5],
    ] as const) {
      for (const peer of peers) {
        add(view.nodeId, peer, weight);
        add(peer, view.nodeId, weight);
      }
    }
  }
  return new Map(
    [...weights].map(([id, links]) => [id, [...links.values()].reduce((a, b) => a + b, 0)]),
  );
}

function unstableOf({ document }: ReportedView): readonly string[] {
  return document.nodes.filter((node) => node.is_link_unstable).map((node) => node.node_id);
}

/** Returns the nodes to which the node of a view has no connection. */
export function unreachedBy({ document }: ReportedView): readonly string[] {
  return document.nodes.filter((node) => !node.is_connected).map((node) => node.node_id);
}

/**
 * A node runs if it has answered or another node hears it. It is cut off if it has a connection to
 * none of the other nodes that run.
 */
function nodesOf(
  map: ClusterBody,
  views: readonly ReportedView[],
  silences: NodeAnswers["silences"],
): readonly ReportedNode[] {
  const unreached = new Map(views.map((view) => [view.nodeId, unreachedBy(view)]));
  const isHeard = (id: string): boolean =>
    views.some(({ document }) => document.nodes.some((n) => n.node_id === id && n.is_connected));
  const running = map.nodes.map((node) => node.node_id).filter(isHeard);
  const areApart = (a: string, b: string): boolean =>
    unreached.get(a)?.includes(b) === true || unreached.get(b)?.includes(a) === true;
  return map.nodes.map((node): ReportedNode => {
    const { node_id: id, http_address: address } = node;
    const others = running.filter((other) => other !== id);
    const isCutOff =
      unreached.has(id) && others.length > 0 && others.every((other) => areApart(id, other));
    const silence = silences.get(`http://${address}`) ?? silences.get(`https://${address}`);
    return {
      id,
      address,
      isUp: running.includes(id) && !isCutOff,
      state: node.state,
      load: null,
      zone: node.zone,
      ...(node.machine !== undefined && node.machine !== id && { machine: node.machine }),
      role: node.role,
      isCutOff,
      ...(node.is_banned === true && { isBanned: true }),
      ...(views.some((view) => reportsOldCopy(view, id)) && { isOldCopy: true }),
      silence: unreached.has(id) ? null : (silence ?? null),
      featureLevel: levelOf(id, views),
    };
  });
}

function reportsOldCopy({ document }: ReportedView, id: string): boolean {
  return document.nodes.some((node) => node.node_id === id && node.is_old_copy);
}

/** Returns the feature level of a node from its own view, or else from that of a peer. */
function levelOf(id: string, views: readonly ReportedView[]): number | null {
  const known = [...views.filter(({ nodeId }) => nodeId === id), ...views]
    .flatMap(({ document }) => document.nodes)
    .find((node) => node.node_id === id && node.feature_level !== null);
  return known?.feature_level ?? null;
}

function viewStateOf(view: ReportedView, shards: readonly ShardState[]): NodeViewState {
  const led = new Set(shards.filter(({ leader }) => leader !== null).map(({ id }) => id));
  return {
    nodeId: view.nodeId,
    url: view.url,
    epoch: view.document.epoch,
    unreached: unreachedBy(view),
    ...(unstableOf(view).length > 0 && { unstable: unstableOf(view) }),
    unknownLeaders: view.document.shards
      .filter((each) => each.leader_unknown_ms > electionMsMax && led.has(each.shard))
      .map(({ shard }) => shard),
  };
}

function shardOf(
  shard: ShardBody,
  views: readonly IndexedView[],
  isUp: (node: unknown) => boolean,
): ShardState {
  const { shard: id, namespace } = shard;
  const seen = views.flatMap((view) => {
    const each = view.shards.get(id);
    return each ? [{ view, each, local: each.local }] : [];
  });
  // A leader without a majority keeps its role for a moment, while the others may have a new one.
  const selfDeclared = seen.filter(({ local }) => local?.role === "leader");
  const [led] = selfDeclared
    .filter(({ view, each: { voters } }) => {
      const lost = voters.filter((voter) => view.unreached.includes(voter));
      return 2 * lost.length < voters.length;
    })
    .sort((a, b) => Number(b.local?.term) - Number(a.local?.term));
  // Other nodes may remember a leader that has stepped down, so its own answer decides.
  const denies = (node: unknown): boolean =>
    views.some(({ nodeId }) => nodeId === node) &&
    !seen.some(({ view, each }) => view.nodeId === node && each.leader === node);
  const named = seen
    .map(({ each }) => each.leader)
    .find(
      (node) =>
        isUp(node) && !denies(node) && !selfDeclared.some(({ view }) => view.nodeId === node),
    );
  const { voters, learners } = led?.each ?? shard;
  return {
    id,
    leader: led?.view.nodeId ?? named ?? null,
    voters,
    learners,
    emptyVoters: [...new Set(seen.flatMap(({ each }) => each.empty_voters))].sort(),
    applied: Math.max(0, ...seen.map(({ local }) => Number(local?.applied_index ?? 0))),
    lag: new Map(Object.entries(led?.local?.lag_entries ?? {})),
    ...(led?.local?.lag_bytes && { lagBytes: led.local.lag_bytes }),
    ...usageOf(seen.flatMap(({ local }) => local ?? [])),
    ...(namespace !== undefined && { namespace }),
  };
}

/** Returns the usage of a namespace according to the replica that has applied most. */
function usageOf(replicas: readonly ReplicaBody[]): Pick<ShardState, "usage"> {
  const [newest] = replicas
    .filter((local) => local.used_bytes !== undefined)
    .sort((a, b) => Number(b.applied_index) - Number(a.applied_index));
  if (newest === undefined) {
    return {};
  }
  const [usedBytes, quotaBytes] = [Number(newest.used_bytes), Number(newest.quota_bytes)];
  return { usage: { usedBytes, quotaBytes, isLoading: newest.is_loading === true } };
}

/** Reads the answer to GET /v1/nodes. It omits the nodes that have not sent their load. */
export function loadsOf(document: object): ReadonlyMap<string, ReportedLoad> {
  const { nodes } = resultOf(loadsSchema, document);
  return new Map(nodes.flatMap(({ nodeId, load }) => (load ? [[nodeId, loadOf(load)]] : [])));
}

/** Returns the state with the loads of its nodes. */
export function withLoads(
  state: ClusterState,
  loads: ReadonlyMap<string, ReportedLoad>,
): ClusterState {
  const nodes = state.nodes.map((node) => ({ ...node, load: loads.get(node.id) ?? null }));
  return { ...state, nodes };
}

function loadOf(
  load: NonNullable<CamelCased<typeof loadsSchema>["nodes"][number]["load"]>,
): ReportedLoad {
  const { majorityMs, disk } = load;
  return {
    uptimeMs: load.uptimeMs,
    busyMs: load.eventLoopBusyMs,
    processorMs: load.processorMs,
    memoryBytes: load.memoryBytes,
    ...(typeof majorityMs === "number" && { majorityMs }),
    freeBytes: disk && disk.freeBytes,
    sizeBytes: disk && disk.sizeBytes,
    ...(disk?.isLow === true && { isDiskLow: true }),
    ...(disk?.neededBytes !== undefined && { neededBytes: disk.neededBytes }),
    // The last bucket counts all operations.
    reads: load.reads.latencyBuckets.at(-1) ?? 0,
    writes: load.writes.latencyBuckets.at(-1) ?? 0,
    failed: load.failed.latencyBuckets.at(-1) ?? 0,
  };
}
