import { hasFeature } from "../../../cluster/feature-level.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { isRestoring } from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { type NamespaceLoadRequest, restoreIncomplete } from "../../base/api/restores.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import { requireFeature } from "../../data/keyspace/shard-rules.ts";
import type { Router } from "../../routing/router.ts";
import type { RestoreMarks } from "./marks.ts";
import { NamespaceWork } from "./namespace-work.ts";
import type { SettlementOptions } from "./settlement.ts";
import { type RestoreAttempts, refuseDrops } from "./attempts.ts";

interface NamespaceRestoreOptions extends Pick<SettlementOptions, "namespaces" | "onEvent"> {
  readonly router: Router;
}

/** Fills one namespace, either as a part of a whole restore or while clients work. */
export class NamespaceRestore {
  readonly #options: NamespaceRestoreOptions;
  readonly #marks: RestoreMarks;
  readonly #attempts: RestoreAttempts;

  constructor(options: NamespaceRestoreOptions, marks: RestoreMarks, attempts: RestoreAttempts) {
    this.#options = options;
    this.#marks = marks;
    this.#attempts = attempts;
  }

  async step(request: NamespaceLoadRequest, context: WritingContext): Promise<ShardId | null> {
    const { router, namespaces, onEvent } = this.#options;
    const {
      run,
      step,
      records: [head],
    } = request;
    requireFeature(router, "namespaces", "a namespace");
    let attempt: number | null = null;
    if (run === null) {
      const mark = await this.#marks.read();
      if (isRestoring(mark)) {
        throw restoreIncomplete(mark);
      }
      refuseDrops(null, request.records);
    } else if (step === "end") {
      throw new ServiceError("bad_request", "the finish of a restore opens its namespaces");
    } else {
      // A namespace that is created has no attempt yet with which it could refuse a late request.
      if (step === "begin") {
        await this.#marks.read();
      }
      const mark = await this.#attempts.continue(run, request.records);
      const isFenced = mark.standby && hasFeature(router.table.featureLevel, "standby_steps");
      attempt = isFenced ? mark.attempt : null;
    }
    const shard = await new NamespaceWork(namespaces, context).step(request, attempt);
    if (step === "end" && head?.type === "namespace") {
      const detail = `the namespace ${head.name} is loaded, with ${head.keys} keys`;
      onEvent({ kind: "restore_ended", detail, isShared: true });
    }
    return shard;
  }
}
