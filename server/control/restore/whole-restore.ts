/**
 * A whole restore closes an empty cluster, loads a backup, and opens it. Each phase is written to
 * the mark (the meta shard's record of the restore) before the shards enter it, so any node can
 * retry any request. Users and roles come last, in the entry that ends the restore. See README.md.
 */
import { isActive, isRingChange } from "../../../cluster/sharding/reconfiguration.ts";
import { revisionOfClock } from "../../../cluster/jumps.ts";
import {
  type BackupRecord,
  blockOf,
  standbyBackupId,
} from "../../../storage/backup/records/records.ts";
import {
  hasRecords,
  isPromoted,
  isRestoring,
  type RestoredAccess,
  type RestoreMark,
} from "../../../storage/commands/restore-commands.ts";
import { clusterRefuses, type ServiceError } from "../../base/api/errors.ts";
import type { RestoreBegun, RestoreCounts, RestoreRequest } from "../../base/api/restores.ts";
import type { WritingContext } from "../../base/api/writes.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import { RestoreBatches } from "./batches.ts";
import { type FinishConditions, finishConditions } from "./finish-conditions.ts";
import { lineageOf, recoveryEra } from "./marks.ts";
import type { NamespaceLoader } from "./namespace-loader.ts";
import { NamespaceWork } from "./namespace-work.ts";
import { abandoned, attemptAfter, ownOf, raised, refuseOtherRecords } from "./next-mark.ts";
import { accessOf, summaryOf } from "./outline.ts";
import { checkCapacityOf } from "./capacity.ts";
import { ShardWork, superseded } from "./shard-work.ts";
import { followsSuccessor } from "./next-closure.ts";
import { withoutUsers } from "../../../storage/meta/access-rules.ts";
import type { RestoreAttempts } from "./attempts.ts";

/** Fills a closed cluster, and opens it. `Restores` describes the methods. */
export class WholeRestore {
  readonly #core: NodeCore;
  readonly #loader: NamespaceLoader;
  readonly #attempts: RestoreAttempts;

  constructor(core: NodeCore, loader: NamespaceLoader, attempts: RestoreAttempts) {
    this.#core = core;
    this.#loader = loader;
    this.#attempts = attempts;
  }

  async begin(request: RestoreRequest, context: WritingContext): Promise<RestoreBegun> {
    const { router, meta, env } = this.#core;
    const found = await this.#attempts.settledMark(context);
    const used = isRestoring(found) ? 0 : this.#loader.lastJump();
    const summary = summaryOf(request, env.wallClock(), used);
    refuseLateMinimum(found, request);
    const present = this.#keptAccess();
    const { isOn, users, roles } = this.#accessOf(request, context);
    const kept = {
      keptUsers: users.map(({ name }) => name).filter((name) => present.users.has(name)),
      keptRoles: roles.map(({ name }) => name).filter((name) => present.roles.has(name)),
    };
    refuseOtherRecords(found, summary.backupId);
    const keepsKeys =
      summary.backupId === standbyBackupId &&
      followsSuccessor(meta.closure, request, meta.backups.promotions?.known ?? []);
    const isReplicator =
      summary.backupId === standbyBackupId && !request.isAfterPromotion && !keepsKeys;
    if (isReplicator && isPromoted(found)) {
      const detail =
        "this cluster has been promoted, and serves clients; nothing was changed. Stop the service that runs the replicator. To make an empty cluster a standby again, add --after-promotion";
      throw clusterRefuses(detail);
    }
    const reconfiguration = meta.reconfigurations.filter(isActive).find(isRingChange);
    if (reconfiguration !== undefined && !isRestoring(found)) {
      const detail = `job ${reconfiguration.id} is changing the shards; nothing was changed. Wait for it, or cancel it`;
      throw clusterRefuses(detail);
    }
    // Check before closing, so that a restore into the wrong cluster does not disturb its clients.
    if (!isRestoring(found) && !keepsKeys) {
      const isSame = found?.phase === "done" && found.backupId === summary.backupId;
      const objection = await this.#objection(request, context, isSame);
      if (objection !== null) {
        throw objection;
      }
    }
    // A restore that continues has already used a part of the space that it needs.
    if (request.size !== undefined && !hasRecords(found) && !keepsKeys) {
      await checkCapacityOf(this.#core, request.size);
    }
    if (request.isDryRun) {
      return { needsRecords: true, ...kept };
    }
    const { silent, later } = await this.#attempts.takeOver(found, request.run, context);
    const work = new ShardWork(router, later);
    let mark = await this.#attempts.change(
      (now) => attemptAfter(now, silent, { ...summary, run: request.run }, recoveryEra(this.#core)),
      this.#usersRecordOf(summary.backupId, isOn || users.length > 0),
      context.writes,
    );
    if (mark.phase === "checking") {
      const findObjection = async () => (keepsKeys ? null : this.#objection(request, later, false));
      mark = await this.#closeIfEmpty(mark, later, findObjection);
    }
    if (mark.phase === "loading") {
      await work.stage(mark, "loading");
    }
    return { needsRecords: mark.phase === "loading", ...kept };
  }

  /** Returns the existing users and roles to keep. A switchover's former source keeps no users. */
  #keptAccess() {
    const present = this.#core.access.state;
    return this.#core.meta.closure?.phase === "switched" ? withoutUsers(present) : present;
  }

  #accessOf(request: RestoreRequest, { principal }: WritingContext): RestoredAccess {
    const now = { atMs: this.#core.env.wallClock(), level: this.#core.router.featureLevel };
    return accessOf(request, this.#keptAccess(), principal, now);
  }

  /** Records whether the backup has users, so that a recovery does not open keys without them. */
  #usersRecordOf(backupId: string, isOn: boolean): { users?: Uint8Array } {
    return backupId !== standbyBackupId
      ? { users: blockOf({ type: "access", isOn, epoch: 0 }) }
      : {};
  }

  async abandon(context: WritingContext): Promise<boolean> {
    const { router, env } = this.#core;
    const { silent, later } = await this.#attempts.takeOver(
      await this.#attempts.settledMark(context),
      "",
      context,
    );
    const work = new ShardWork(router, later);
    let mark = await this.#attempts.change((now) => abandoned(now, silent), {}, context.writes);
    if (mark.phase === "discarding") {
      await work.stage(mark, "closed");
      const halfwayMs = (env.clock() + later.deadlineMs) / 2;
      const hasTime = () => env.clock() < halfwayMs;
      const namespaces = this.#namespaces(later);
      if (!(await work.discard(mark, hasTime)) || !(await namespaces.discard(hasTime))) {
        return false;
      }
      mark = await this.#attempts.advance(mark, "discarding", "withdrawing");
    }
    if (mark.phase === "withdrawing") {
      await this.#withdraw(mark, work);
    }
    return true;
  }

  /** Resolves to the error for a cluster that is not empty, otherwise to null. */
  async #objection({ outline }: RestoreRequest, context: WritingContext, isSameBackup: boolean) {
    return (await new ShardWork(this.#core.router, context).isEmpty())
      ? this.#namespaces(context).objection(outline)
      : notEmpty(isSameBackup);
  }

  #namespaces(context: WritingContext): NamespaceWork {
    return new NamespaceWork(this.#loader, context);
  }

  /** Closes all shards. If they are not empty, opens them again and throws. */
  async #closeIfEmpty(
    checking: RestoreMark,
    context: WritingContext,
    findObjection: () => Promise<ServiceError | null>,
  ): Promise<RestoreMark> {
    const work = new ShardWork(this.#core.router, context);
    await work.stage(checking, "closed");
    const objection = await findObjection();
    const phase = objection === null ? "loading" : "withdrawing";
    const mark = await this.#attempts.advance(checking, "checking", phase);
    if (mark.phase === "withdrawing" || mark.phase === "withdrawn") {
      await this.#withdraw(mark, work);
      throw objection ?? notEmpty(false);
    }
    return mark;
  }

  async #withdraw(mark: RestoreMark, work: ShardWork): Promise<void> {
    await work.stage(mark, "open");
    await this.#attempts.advance(mark, "withdrawing", "withdrawn");
  }

  async load(
    run: string,
    records: readonly BackupRecord[],
    context: WritingContext,
  ): Promise<RestoreCounts> {
    const { router, env } = this.#core;
    const mark = await this.#attempts.continue(run, records);
    const loads = new RestoreBatches(records, router.table, env.config, mark.attempt, () => true);
    const work = new ShardWork(router, context);
    const stamp = this.#stampOfLocks(mark);
    if (stamp !== null) {
      await work.loadLocks(loads, mark.attempt, stamp);
    }
    return work.load(loads, { attempt: mark.attempt, overwrites: false });
  }

  /** Returns the stamp of the segment whose locks count, or null if the cluster takes no locks. */
  #stampOfLocks({ standby }: RestoreMark): string | null {
    return standby ? (standby.stamp ?? "") : null;
  }

  async finish(request: RestoreRequest, context: WritingContext): Promise<void> {
    const { meta, env } = this.#core;
    const mark = await this.#attempts.read();
    const conditions = finishConditions(mark, request, meta.standbyUsers, env.wallClock());
    const users = { ...request, outline: conditions.users };
    if (request.isDryRun) {
      return void this.#accessOf(users, context);
    }
    if (mark?.run !== request.run || mark.backupId !== conditions.backupId) {
      throw superseded();
    }
    if (mark.phase === "done") {
      return;
    }
    if (!hasRecords(mark)) {
      throw superseded();
    }
    refuseLateMinimum(mark, request);
    if (conditions.refusal !== null) {
      throw conditions.refusal;
    }
    const restored = this.#accessOf(users, context);
    const opening =
      mark.phase === "loading" ? await this.#endLoading(mark, request, conditions, context) : mark;
    await this.#open(opening, conditions, restored, context);
  }

  /** Checks that all keys have arrived, and gives the shards their final revision. */
  async #endLoading(
    loading: RestoreMark,
    request: RestoreRequest,
    conditions: FinishConditions,
    context: WritingContext,
  ) {
    const { router, env } = this.#core;
    const work = new ShardWork(router, context);
    const keys = await work.stage(loading, "loading");
    if (conditions.keys !== null && keys !== conditions.keys) {
      const detail = `the cluster has ${keys} of the backup's ${conditions.keys} keys; run \`flotilla restore\` again`;
      throw clusterRefuses(detail);
    }
    await this.#namespaces(context).checkAll(request.outline);
    const stamp = this.#stampOfLocks(loading);
    if (stamp !== null) {
      await work.endOtherLocks(loading.attempt, stamp);
    }
    const ofClock = revisionOfClock(env.wallClock());
    const mark = await this.#attempts.change((now) =>
      raised(ownOf(now, loading), ofClock, request.minRevision ?? 0),
    );
    if (mark.attempt !== loading.attempt) {
      await work.stage(mark, "loading");
    }
    return this.#attempts.advance(mark, "loading", "opening");
  }

  /** Opens the namespaces and the shards, and then adds the users. */
  async #open(
    mark: RestoreMark,
    conditions: FinishConditions,
    access: RestoredAccess,
    context: WritingContext,
  ): Promise<void> {
    const { router, env } = this.#core;
    const closed = await this.#namespaces(context).openAll(
      conditions.namespaces,
      mark,
      env.wallClock(),
    );
    const keys = await new ShardWork(router, context).stage(mark, "open");
    const lineage = lineageOf(mark);
    await this.#attempts.change(
      (now) => {
        const own = ownOf(now, mark);
        return own.phase === "done"
          ? own
          : { ...own, phase: "done", lineage, ...(own.standby && { keys }) };
      },
      { access },
    );
    const losses = closed.map(
      (name) =>
        `the namespace ${name}: delete it if it exists, and bring it back with \`flotilla restore --namespace ${name}\``,
    );
    if (conditions.keys !== null && keys < conditions.keys) {
      losses.unshift(
        `up to ${conditions.keys - keys} keys of the backup: bring them back with \`flotilla restore --prefix "" --on-conflict skip\``,
      );
    }
    if (losses.length > 0) {
      const detail = `the cluster is open, but a recovery has lost ${losses.join("; and ")}`;
      throw clusterRefuses(detail);
    }
  }
}

function refuseLateMinimum(mark: RestoreMark | null, { minRevision = 0 }: RestoreRequest): void {
  if (mark?.phase === "opening" && minRevision > mark.revision) {
    const detail =
      "the shards have begun to open, so it is too late for a higher --min-revision: run the command without it";
    throw clusterRefuses(detail);
  }
}

function notEmpty(isSameBackup: boolean): ServiceError {
  const why = isSameBackup ? "this backup was already restored completely, so " : "";
  return clusterRefuses(
    `${why}the cluster has keys or locks; nothing was changed. Restore into a new cluster, or bring keys back into this one with \`flotilla restore --prefix\``,
  );
}
