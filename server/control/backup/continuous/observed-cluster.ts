import { predates } from "../../../../cluster/feature-level.ts";
import type { ClusterMap, ShardRecord } from "../../../../cluster/sharding/cluster-map.ts";
import { namespacesOf } from "../../../../cluster/sharding/namespace-changes.ts";
import { firstNamespaceShard } from "../../../../cluster/sharding/namespaces.ts";
import {
  isDataShard,
  isUnfilled,
  nextShardId,
} from "../../../../cluster/sharding/shard-changes.ts";
import type { ShardId } from "../../../../cluster/types.ts";
import type { AccessState } from "../../../../storage/access/access.ts";
import type {
  SegmentNamespace,
  SegmentRecord,
} from "../../../../storage/backup/records/segment-records.ts";
import { Semaphore } from "../../../base/runtime/semaphore.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import { type FeedSource, type FeedState, Gap, gapIn } from "./feed-reader.ts";
import type { StoredSegment } from "./target-archive.ts";

/** The state of the cluster that a round has observed. The next segment ends with it. */
export interface ObservedCluster {
  /** The time of day, and the monotonic time, before the shards were asked. */
  readonly takenAtMs: number;
  readonly clockMs: number;
  readonly map: ClusterMap;
  readonly access: AccessState;
  readonly era: number;
  /** The data shards that have keys, or have had some. */
  readonly shards: readonly (ShardRecord & { readonly state: FeedState })[];
  /** The namespaces that serve clients. */
  readonly namespaces: readonly (Omit<SegmentNamespace, "isNew"> &
    FeedState & { shard: ShardId })[];
}

const shardsAtOnce = 16;

/** Runs some work for each shard, for a few at a time. */
export function eachShard<Shard, T>(
  shards: readonly Shard[],
  work: (shard: Shard) => Promise<T>,
): Promise<T[]> {
  const slots = new Semaphore(shardsAtOnce);
  return Promise.all(shards.map((shard) => slots.run(() => work(shard))));
}

/** Asks all shards. The data shards come last; see storage/backup/continuous/README.md. */
export async function observeCluster(
  { env, meta }: NodeCore,
  feeds: FeedSource,
  signal: AbortSignal,
): Promise<ObservedCluster> {
  const { map, access } = meta;
  if (map === null || access === null) {
    throw new Error("this node is starting");
  }
  const takenAtMs = Math.floor(env.wallClock());
  const era = meta.recovery?.term ?? 0;
  const clockMs = env.clock();
  const open = namespacesOf(map).filter(({ namespace }) => namespace.isOpen);
  const all = await eachShard(open, async ({ id, namespace: { name, quotaBytes, historyMs } }) => {
    return { ...(await feeds.stateOf(id, signal)), shard: id, name, quotaBytes, historyMs };
  });
  const filled = map.shards.filter((shard) => isDataShard(shard) && !isUnfilled(shard));
  const shards = await eachShard(filled, async (shard) => {
    return { ...shard, state: await feeds.stateOf(shard.id, signal) };
  });
  const namespaces = all.filter((it) => !it.isLoading);
  return { takenAtMs, clockMs, map, access, era, shards, namespaces };
}

/** Returns the part of a segment's state that describes the cluster. */
export function stateOf(
  { map, access, era, namespaces }: ObservedCluster,
  last: StoredSegment | null,
) {
  return {
    era,
    accessEpoch: access.epoch,
    lastMove: Math.max(0, ...map.shards.map(({ lastMove = 0 }) => lastMove)),
    shards: map.shards.filter((it) => isDataShard(it) && it.retired !== true).map(({ id }) => id),
    nextShard: nextShardId(map),
    namespaces: namespaces.map(({ name, quotaBytes, historyMs, shard, revision, keys }) => {
      const isNew = last !== null && !last.state.namespaces.some((it) => it.shard === shard);
      return { name, quotaBytes, historyMs, shard, revision, keys, isNew };
    }),
  } satisfies Partial<SegmentRecord>;
}

/** Counts the deleted namespaces, also those that existed only between two segments. */
export function deletedNamespaces(map: ClusterMap): number {
  const created = (map.lastNamespaceId ?? firstNamespaceShard - 1) - firstNamespaceShard + 1;
  return created - namespacesOf(map).length;
}

/** Returns the revision of a namespace after a segment. A new namespace begins at 1. */
export function revisionIn({ state }: StoredSegment, shard: number): number {
  return state.namespaces.find((each) => each.shard === shard)?.revision ?? 1;
}

/** Returns the gap of a cluster that lacks changes which its chain has. */
export function forkGap(): Gap {
  return new Gap(
    "the target has changes that this cluster has never had, so it runs from an older copy of its data, or a clone writes to the same target. A new branch begins, and both stay restorable",
    { isFork: true },
  );
}

/** Returns why no segment can follow `last`, or null. */
export function gapAfter(last: StoredSegment, observed: ObservedCluster): Gap | null {
  const before = last.state;
  const now = stateOf(observed, last);
  if (now.era !== before.era) {
    return new Gap("the cluster has been recovered from a lost majority", { isFork: true });
  }
  // Each shard has closed the revision of the segment, unless it has got its first keys since.
  const { revision } = last.manifest;
  const behind = observed.shards.filter(({ state }) => state.revision < revision).length;
  if (behind > 0 && (behind === observed.shards.length || now.lastMove === before.lastMove)) {
    return forkGap();
  }
  const created = Array.from(
    { length: now.nextShard - before.nextShard },
    (_, at) => before.nextShard + at,
  );
  const ids = new Set<number>(observed.map.shards.map(({ id }) => id));
  const deleted = [...before.shards, ...created].find((id) => !ids.has(id));
  if (deleted !== undefined && now.lastMove !== before.lastMove) {
    return new Gap(`shard ${deleted} has been deleted before its last changes were stored`);
  }
  const shard =
    observed.shards.find(({ state }) => state.gone > revision)?.id ??
    observed.namespaces.find((each) => each.gone > revisionIn(last, each.shard))?.shard;
  return shard === undefined ? null : gapIn(shard);
}

/** Returns whether `last` still shows the present state, so that no segment is needed. */
export function isUnchanged(last: StoredSegment, observed: ObservedCluster): boolean {
  const { state } = last;
  const now = stateOf(observed, last);
  const isQuiet = ({ newest, closed, revision }: FeedState): boolean =>
    newest <= last.manifest.revision && closed === revision;
  const summaryOf = ({ accessEpoch, lastMove, shards, namespaces }: typeof state | typeof now) =>
    JSON.stringify([
      accessEpoch,
      lastMove,
      shards,
      namespaces.map((it) => [it.shard, it.revision, it.quotaBytes, it.historyMs]),
    ]);
  const deleted = deletedNamespaces(observed.map);
  // `promote` learns from the last segment whether the source will close itself.
  const closes = (level: number) => !predates(level, "promotion_records");
  return (
    closes(last.manifest.feature_level) === closes(observed.map.featureLevel) &&
    observed.shards.every((shard) => isQuiet(shard.state)) &&
    summaryOf(state) === summaryOf(now) &&
    (last.manifest.lineage?.deleted_namespaces ?? deleted) === deleted
  );
}
