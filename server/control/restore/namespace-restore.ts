import type { ShardId } from "../../../cluster/types.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { type NamespaceLoadRequest, restoreIncomplete } from "../../base/api/restores.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { readMark } from "./marks.ts";
import type { NamespaceWork } from "./namespace-work.ts";
import { type RestoreAttempts, refuseDrops } from "./attempts.ts";

/**
 * Runs one step (`check`, `begin`, `load` or `end`) of loading a namespace, and resolves to its
 * shard. `request.run` names the restore of the whole cluster to which the load belongs. If it is
 * null, the namespace is loaded alone, and the restore mark must show no whole restore in progress.
 */
export async function loadNamespace(
  core: NodeCore,
  attempts: RestoreAttempts,
  work: NamespaceWork,
  request: NamespaceLoadRequest,
): Promise<ShardId | null> {
  const { run, step } = request;
  const [head] = request.records;
  let attempt: number | null = null;
  if (run === null) {
    const mark = await readMark(core);
    if (isRestoring(mark)) {
      throw restoreIncomplete(mark);
    }
    refuseDrops(null, request.records);
  } else if (step === "end") {
    throw new ServiceError("bad_request", "the finish of a restore opens its namespaces");
  } else {
    // A new namespace has no fencing token yet with which to refuse a superseded attempt. So catch
    // up with the meta shard first, and let `continue` check against the current mark.
    if (step === "begin") {
      await readMark(core);
    }
    const mark = await attempts.continue(run, request.records);
    // A standby passes its attempt number as a fencing token: namespaces refuse lower ones.
    attempt = mark.standby ? mark.attempt : null;
  }
  const shard = await work.step(request, attempt);
  if (step === "end" && head?.type === "namespace") {
    const detail = `the namespace ${head.name} is loaded, with ${head.keys} keys`;
    core.env.onEvent({ kind: "restore_ended", detail, isShared: true });
  }
  return shard;
}
