import { isNamespace } from "../../../cluster/sharding/namespaces.ts";
import { metaShard, type NodeId, type ShardId } from "../../../cluster/types.ts";
import { decodeWith, encodeWith } from "../../../storage/codec/wire-codec.ts";
import {
  hasRecords,
  isRestoring,
  type RestoreMark,
  type RestoreProgress,
} from "../../../storage/commands/restore-commands.ts";
import { answerField, questionField } from "../../../storage/namespace/message-codec.ts";
import type { NamespaceStatus } from "../../../storage/namespace/requests.ts";
import type { LostShard } from "../../base/api/recovery.ts";
import { queryReplica, readRemote } from "../../routing/replica-reads.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { hasLoaded } from "./marks.ts";
import { fateOfIncomplete } from "./namespace-work.ts";

/** Adds to the shards of a recovery's plan what they lose of a restore or an import. */
export function withRestoreLosses(
  core: NodeCore,
  shards: readonly LostShard[],
): Promise<readonly LostShard[]> {
  const isMetaLost = shards.some(({ shard }) => shard === metaShard);
  const mark = core.meta.restore;
  const lossOf = async (lost: LostShard): Promise<string> => {
    const { shard, survivor, mayLose } = lost;
    if (shard === metaShard) {
      return ofMeta(mayLose, mark);
    }
    if (survivor === null) {
      return mayLose;
    }
    if (isNamespace(shard)) {
      return ofNamespace(
        lost,
        await statusOn(core, survivor.node, shard),
        core.meta.map?.shards.find(({ id }) => id === shard)?.namespace?.name,
      );
    }
    return ofData(lost, await progressOn(core, survivor.node, shard), mark, isMetaLost);
  };
  return Promise.all(shards.map(async (lost) => ({ ...lost, mayLose: await lossOf(lost) })));
}

function ofMeta(mayLose: string, mark: RestoreMark | null): string {
  return isRestoring(mark) && (mark.standby === undefined || mark.phase !== "loading")
    ? `${mayLose}, and the users and roles of the backup ${mark.backupId}: if it has any, its keys stay closed until you run \`flotilla restore\` again or create an administrator`
    : mayLose;
}

function ofData(
  { survivor, mayLose }: LostShard,
  progress: RestoreProgress | null,
  mark: RestoreMark | null,
  isMetaLost: boolean,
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
  if (isForgotten ? stage === "loading" : mark?.phase === "loading" && !hasOpened) {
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

function ofNamespace(
  { survivor, mayLose }: LostShard,
  status: NamespaceStatus | null,
  name: string | undefined,
): string {
  if (status?.isLoading !== true) {
    return mayLose;
  }
  const stopped = `on ${survivor?.node} stopped after ${status.keys} keys`;
  return `${mayLose}, and the namespace itself: it ${fateOfIncomplete(name)}, because its load ${stopped}`;
}

async function progressOn(core: NodeCore, node: NodeId, shard: ShardId) {
  const answer = await queryReplica(core, node, shard, { type: "restore_progress" });
  return answer?.type === "restore_progress" ? answer : null;
}

async function statusOn(core: NodeCore, node: NodeId, shard: ShardId) {
  if (node === core.env.nodeId) {
    return core.replicas.namespace(shard)?.status ?? null;
  }
  const terms = { isConfirmed: false, revisionMin: 0, waitMs: 0 };
  const question = encodeWith(questionField.write, { query: { type: "status" }, ...terms });
  const bytes = await readRemote(core, node, shard, question);
  const answer = bytes && decodeWith(answerField.read, bytes);
  return answer?.type === "status" ? answer : null;
}
