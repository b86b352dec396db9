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
  const { env, meta, replicas } = core;
  const { map, restore: mark } = meta;
  if (map === null || isRestoring(mark) || meta.access?.isOn === true) {
    return null;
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
  const { attempt = 0, step = 0 } = mark ?? {};
  return answers.some((it) => it?.type === "restore_progress" && it.attempt > attempt)
    ? { ...forgottenAfter(mark), phase: "checking", run: "", attempt, step: step + 1 }
    : null;
}
