/**
 * A recovery can take the meta shard back to before a restore or a switchover that the other shards
 * have seen. This file asks their replicas, so that the revived meta shard keeps the cluster
 * closed.
 */
import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { isDataShard } from "../../../cluster/sharding/shard-changes.ts";
import { metaShard, type NodeId, Revision, type ShardId } from "../../../cluster/types.ts";
import { type FoundGateCommand, isLaterGate } from "../../../storage/commands/closure.ts";
import { isRestoring, type RestoreMark } from "../../../storage/commands/restore-commands.ts";
import { unknownBackupId } from "../../base/api/restores.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { queryNamespaceReplica, queryReplica } from "../../routing/replica-reads.ts";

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
  return map !== null && (isRestoring(mark) || (await hasLaterAttempt(core, mark?.attempt ?? 0)));
}

/** Returns the latest gate of all reachable replicas, if the meta shard has missed its closing. */
export async function forgottenGate(core: NodeCore): Promise<FoundGateCommand | null> {
  const nodes = reachableNodes(core);
  const gateOf = async (node: NodeId, shard: ShardId) => {
    const answer = await (isNamespace(shard)
      ? queryNamespaceReplica(core, node, shard, { type: "gate" })
      : queryReplica(core, node, shard, { type: "restore_gate" }));
    return answer?.type === "gate" || answer?.type === "restore_gate" ? [answer] : [];
  };
  const shards = core.meta.map?.shards.filter(({ id }) => id !== metaShard) ?? [];
  const gates = await Promise.all(shards.flatMap(({ id }) => nodes.map((it) => gateOf(it, id))));
  const missed = gates.flat().filter(({ number }) => number > (core.meta.closure?.number ?? 0));
  if (missed.length === 0) {
    return null;
  }
  const { number, isClosed, standbyId } = missed.reduce((a, b) => (isLaterGate(b, a) ? b : a));
  return { type: "found_gate", number, isClosed, standbyId };
}

function reachableNodes({ env, meta, replicas }: NodeCore): readonly NodeId[] {
  const ids = meta.map?.nodes.map(({ id }) => id) ?? [];
  return ids.filter((id) => id === env.nodeId || replicas.multiRaft.peers.isReachable(id));
}

/** Returns whether a reachable replica of a data shard has seen a later attempt of a restore. */
async function hasLaterAttempt(core: NodeCore, attempt: number): Promise<boolean> {
  const { map } = core.meta;
  if (map === null) {
    return false;
  }
  const nodes = reachableNodes(core);
  const answers = await Promise.all(
    map.shards
      .filter(isDataShard)
      .flatMap((shard) =>
        nodes.map((id) => queryReplica(core, id, shard.id, { type: "restore_progress" })),
      ),
  );
  return answers.some((it) => it?.type === "restore_progress" && it.attempt > attempt);
}
