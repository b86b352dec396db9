import { hasFeature } from "../../../cluster/feature-level.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { type NamespaceLoadRequest, restoreIncomplete } from "../../base/api/restores.ts";
import { requireFeature } from "../../data/keyspace/shard-rules.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { readMark } from "./marks.ts";
import type { NamespaceWork } from "./namespace-work.ts";
import { type RestoreAttempts, refuseDrops } from "./attempts.ts";

/** Makes a step in the load of one namespace, in a whole restore or while clients work. */
export async function loadNamespace(
  core: NodeCore,
  attempts: RestoreAttempts,
  work: NamespaceWork,
  request: NamespaceLoadRequest,
): Promise<ShardId | null> {
  const { router, env } = core;
  const { run, step } = request;
  const [head] = request.records;
  requireFeature(router, "namespaces", "a namespace");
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
    // A namespace that is created has no attempt yet with which it could refuse a late request.
    if (step === "begin") {
      await readMark(core);
    }
    const mark = await attempts.continue(run, request.records);
    const isFenced = mark.standby && hasFeature(router.table.featureLevel, "standby_steps");
    attempt = isFenced ? mark.attempt : null;
  }
  const shard = await work.step(request, attempt);
  if (step === "end" && head?.type === "namespace") {
    const detail = `the namespace ${head.name} is loaded, with ${head.keys} keys`;
    env.onEvent({ kind: "restore_ended", detail, isShared: true });
  }
  return shard;
}
