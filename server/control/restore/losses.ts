/**
 * Tells the operator what a recovery would lose of a restore or an import. A shard is half loaded
 * if its surviving replica has missed the end of a restore that other shards have completed.
 */
import { isNamespace, type NamespaceRecord } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import {
  hasRecords,
  isRestoring,
  type RestoreMark,
  type RestoreProgress,
} from "../../../storage/commands/restore-commands.ts";
import type { NamespaceStatus } from "../../../storage/namespace/requests.ts";
import type { LostShard } from "../../base/api/recovery.ts";
import { queryNamespaceReplica, queryReplica } from "../../routing/replica-reads.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { mayHaveMissedLoads } from "./forgotten.ts";
import { hasLoaded } from "./marks.ts";
import { fateOfIncomplete, isUsed } from "./namespace-work.ts";
import { isOpenWithKeys, mayBeBehind, phaseAfterRecovery } from "./settlement.ts";

/**
 * Adds to the shards of a recovery's plan what they lose of a restore or an import.
 *
 * @param holders the node with the most recent replica of each shard
 */
export async function withRestoreLosses(
  core: NodeCore,
  shards: readonly LostShard[],
  holders: ReadonlyMap<ShardId, NodeId>,
): Promise<readonly LostShard[]> {
  const isMetaLost = shards.some(({ shard }) => shard === metaShard);
  const mark = core.meta.restore;
  const found = await askReplicas(core, shards.length > 0 ? [...holders] : []);
  const isHalfLoaded = halfLoadedTest(found, mark, isMetaLost);
  const mayMissLoads = isMetaLost && (await mayHaveMissedLoads(core));
  const lossOf = (lost: LostShard): string => {
    const { shard, survivor, mayLose } = lost;
    if (shard === metaShard) {
      return metaLoss(mayLose, mark);
    }
    if (survivor === null) {
      return mayLose;
    }
    if (isNamespace(shard)) {
      const record = core.meta.map?.shards.find(({ id }) => id === shard)?.namespace;
      return namespaceLoss(lost, found.namespaces.get(shard) ?? null, record, mayMissLoads);
    }
    return dataLoss(lost, found.data.get(shard) ?? null, mark, isMetaLost, isHalfLoaded(lost));
  };
  return shards.map((lost) => ({
    ...lost,
    mayLose: lossOf(lost),
    ...(isHalfLoaded(lost) && { isHalfLoaded: true }),
  }));
}

/** The states of the most recent replicas that have answered. */
interface ReplicaStates {
  readonly data: Map<ShardId, RestoreProgress>;
  readonly namespaces: Map<ShardId, NamespaceStatus>;
}

async function askReplicas(
  core: NodeCore,
  holders: readonly [ShardId, NodeId][],
): Promise<ReplicaStates> {
  const found: ReplicaStates = { data: new Map(), namespaces: new Map() };
  const ask = async ([shard, node]: [ShardId, NodeId]): Promise<void> => {
    if (isNamespace(shard)) {
      const answer = await queryNamespaceReplica(core, node, shard, { type: "status" });
      if (answer?.type === "status") {
        found.namespaces.set(shard, answer);
      }
    } else if (shard !== metaShard) {
      const answer = await queryReplica(core, node, shard, { type: "restore_progress" });
      if (answer?.type === "restore_progress") {
        found.data.set(shard, answer);
      }
    }
  };
  await Promise.all(holders.map(ask));
  return found;
}

/** Returns the test whether a data shard would open without all keys of a restore. */
function halfLoadedTest(
  { data, namespaces }: ReplicaStates,
  mark: RestoreMark | null,
  isMetaLost: boolean,
) {
  const all = [...data.values()];
  const mayHaveEnded = isMetaLost && mayBeBehind(mark, all);
  const hasOpenKeys = mayHaveEnded && [...namespaces.values()].some(isOpenWithKeys);
  const phase = phaseAfterRecovery(mark, all, isMetaLost, hasOpenKeys) ?? mark?.phase;
  const newest = Math.max(0, ...all.map(({ attempt }) => attempt));
  const isForgotten = isMetaLost && newest > (mark?.attempt ?? 0);
  const loaded = all.reduce((sum, { keys }) => sum + keys, 0);
  // The last request may add one attempt. No record says how many keys a standby should have.
  const isCounted = isRestoring(mark) ? newest <= mark.attempt + 1 : !isForgotten;
  const isWhole = mark !== null && isCounted && !mark.standby && loaded >= mark.keys;
  return ({ shard, survivor }: LostShard): boolean => {
    const own = data.get(shard);
    const isOfData = survivor !== null && shard !== metaShard && !isNamespace(shard);
    if (!isOfData || isWhole || (phase !== "opening" && phase !== "done")) {
      return false;
    }
    if (own === undefined) {
      // The survivor has not answered. Each loaded key has taken one revision.
      return isForgotten || survivor.revision <= (mark?.revision ?? 0) + (mark?.keys ?? 0);
    }
    // A shard that was added after the restore has no attempt either, but a higher revision.
    const isBefore = isForgotten || survivor.revision <= (mark?.revision ?? 0);
    return own.stage !== "open" || (isBefore && own.attempt < Math.max(newest, mark?.attempt ?? 0));
  };
}

function metaLoss(mayLose: string, mark: RestoreMark | null): string {
  return isRestoring(mark) && (mark.standby === undefined || mark.phase !== "loading")
    ? `${mayLose}, and the users and roles of the backup ${mark.backupId}: if it has any, its keys stay closed until you run \`flotilla restore\` again or create an administrator`
    : mayLose;
}

function dataLoss(
  { survivor, mayLose }: LostShard,
  progress: RestoreProgress | null,
  mark: RestoreMark | null,
  isMetaLost: boolean,
  isHalfLoaded: boolean,
): string {
  const { attempt = 0, stage = "open", keys = 0 } = progress ?? {};
  const isForgotten = isMetaLost && attempt > (mark?.attempt ?? 0);
  const hasOpened = stage === "open" && attempt >= (mark?.attempt ?? 0);
  if (mark?.standby !== undefined && progress !== null && !isForgotten) {
    // The revision of its mark grows with time, so it says nothing about the keys of a replica.
    if (mark.phase === "loading" && !hasOpened) {
      return "keys of the standby, which `flotilla restore --follow` loads again";
    }
    if (hasLoaded(mark) && hasOpened) {
      return mayLose;
    }
    if (hasLoaded(mark) && stage === "loading") {
      return `the last changes of the standby, whose replica on ${survivor?.node} stopped with ${keys} keys before the promotion, and ${mayLose}`;
    }
  }
  if (isHalfLoaded && (isForgotten || mark === null || mark.phase === "checking")) {
    return `the rest of the last restore, which on ${survivor?.node} stopped after ${keys} keys, and ${mayLose}`;
  }
  const isLoading = isForgotten ? stage === "loading" : mark?.phase === "loading" && !hasOpened;
  if (isLoading && !isHalfLoaded) {
    return "all of its keys, because the unfinished restore is abandoned";
  }
  const isComplete = mark?.phase === "done" || hasRecords(mark);
  const hasPart = stage === "loading" && keys > 0;
  if (isComplete && !hasPart && (survivor?.revision ?? 0) <= mark.revision) {
    return `all keys of the backup ${mark.backupId}, and ${mayLose}`;
  }
  if (stage === "loading" && isComplete) {
    return `the rest of the backup ${mark.backupId}, whose restore on ${survivor?.node} stopped after ${keys} keys, and ${mayLose}`;
  }
  return stage === "open" || isForgotten
    ? mayLose
    : `${mayLose}; keys of an abandoned restore may return`;
}

function namespaceLoss(
  { survivor, mayLose }: LostShard,
  status: NamespaceStatus | null,
  record: NamespaceRecord | undefined,
  mayMissLoads: boolean,
): string {
  // A replica that the map no longer wants does not answer.
  if (status === null && (record?.hasLoad === true || mayMissLoads)) {
    return `${mayLose}. If ${survivor?.node} has missed the end of its load, it ${fateOfIncomplete(record?.name)}`;
  }
  if (status === null || (!status.isLoading && isUsed(status))) {
    return mayLose;
  }
  if (!status.isLoading && record?.hasLoad !== true) {
    return mayMissLoads
      ? `${mayLose}, and the namespace itself: it ${fateOfIncomplete(record?.name)}, because it is empty on ${survivor?.node} and a restore may have filled it`
      : `all ${mayLose}, even a restore or an import: it is empty on ${survivor?.node}`;
  }
  const stopped = `on ${survivor?.node} stopped after ${status.keys} keys`;
  return `${mayLose}, and the namespace itself: it ${fateOfIncomplete(record?.name)}, because its load ${stopped}`;
}
