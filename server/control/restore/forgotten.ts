import { hasFeature } from "../../../cluster/feature-level.ts";
import { isDataShard } from "../../../cluster/sharding/shard-changes.ts";
import { Revision } from "../../../cluster/types.ts";
import { isRestoring, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { unknownBackupId } from "../../base/api/restores.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { queryReplica } from "../../routing/replica-reads.ts";

/** Describes a restore that the meta shard has forgotten. `mark` is an earlier one. */
export function forgottenAfter(
  mark: RestoreMark | null,
): Omit<RestoreMark, "phase" | "run" | "attempt" | "step"> {
  const revision = mark?.revision ?? Revision(0);
  return { backupId: unknownBackupId, keys: 0, revision, lineage: mark?.lineage ?? "" };
}

/**
 * Returns the mark with which this node must revive the meta shard, if a replica has seen a restore
 * that the node has missed. The mark keeps clients out until the settlement has decided.
 */
export async function closingMark(core: NodeCore): Promise<RestoreMark | null> {
  const { restore: mark, access } = core.meta;
  if (isRestoring(mark) || access?.isOn === true) {
    return null;
  }
  const { attempt = 0, step = 0 } = mark ?? {};
  return (await hasLaterAttempt(core, attempt))
    ? { ...forgottenAfter(mark), phase: "checking", run: "", attempt, step: step + 1 }
    : null;
}

/**
 * Returns whether a revived meta shard may have missed that a restore has loaded a namespace: it
 * has not seen the end of the restore, or only the data shards know of it.
 */
export async function mayHaveMissedLoads(core: NodeCore): Promise<boolean> {
  const { map, restore: mark } = core.meta;
  return (
    map !== null &&
    hasFeature(map.featureLevel, "noted_loads") &&
    (isRestoring(mark) || (await hasLaterAttempt(core, mark?.attempt ?? 0)))
  );
}

/** Returns whether a reachable replica of a data shard has seen a later attempt of a restore. */
async function hasLaterAttempt(core: NodeCore, attempt: number): Promise<boolean> {
  const { env, meta, replicas } = core;
  const { map } = meta;
  if (map === null) {
    return false;
  }
  const nodes = map.nodes.filter(
    ({ id }) => id === env.nodeId || replicas.multiRaft.isReachable(id),
  );
  const answers = await Promise.all(
    map.shards
      .filter(isDataShard)
      .flatMap((shard) =>
        nodes.map(({ id }) => queryReplica(core, id, shard.id, { type: "restore_progress" })),
      ),
  );
  return answers.some((it) => it?.type === "restore_progress" && it.attempt > attempt);
}
