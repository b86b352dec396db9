import { type FeatureLevel, hasFeature } from "../../../cluster/feature-level.ts";
import { isActive, isRingJob } from "../../../cluster/sharding/jobs.ts";
import { revisionOfClock } from "../../../cluster/jumps.ts";
import type { ShardId } from "../../../cluster/types.ts";
import { type BackupRecord, blockOf, standbyBackupId } from "../../../storage/backup/records.ts";
import {
  hasRecords,
  isPromoted,
  isRestoring,
  type RestoredAccess,
  type RestoreMark,
} from "../../../storage/commands/restore-commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import {
  type ClosureRequest,
  type ContentsPage,
  type ContentsRequest,
  type NamespaceLoadRequest,
  type PrefixRestoreRequest,
  type RestoreBegun,
  type RestoreCounts,
  restoreIncomplete,
  type RestoreRequest,
  type Restores,
  type StandbyRequest,
  type StandbyState,
} from "../../base/api/restores.ts";
import type { RequestContext } from "../../base/api/service.ts";
import { Writes, type WritingContext } from "../../base/api/writes.ts";
import { requireFeature } from "../../data/keyspace/shard-rules.ts";
import type { LoadByNode } from "../../routing/node-loads.ts";
import type { NamespaceDirectory } from "../../data/namespaces/directory.ts";
import type { NodeCore } from "../../routing/node-core.ts";
import type { Router } from "../../routing/router.ts";
import { pause } from "../../base/runtime/timers.ts";
import { RestoreBatches } from "./batches.ts";
import { type FinishTerms, finishTerms } from "./finish-terms.ts";
import { eventOf, lineageOf, Marks } from "./marks.ts";
import { type NamespaceLoader, namespaceLoaderOf } from "./namespace-loader.ts";
import { NamespaceWork } from "./namespace-work.ts";
import { abandoned, attemptAfter, ownOf, raised, refuseOtherRecords } from "./next-mark.ts";
import { accessOf, levelOfJump, requireTerms, summaryOf } from "./outline.ts";
import { PrefixRestore, type PrefixRestoreOptions } from "./prefix-restore.ts";
import { checkRoom } from "./room.ts";
import { mustSettle, Settlement, type SettlementOptions } from "./settlement.ts";
import { ShardWork, superseded } from "./shard-work.ts";
import { StandbySteps } from "./standby-steps.ts";
import { Closures } from "./closures.ts";
import { followsSuccessor } from "./next-closure.ts";
import type { Closure } from "../../../storage/commands/closure.ts";
import { withoutUsers } from "../../../storage/meta/access-rules.ts";

interface RestorerOptions extends SettlementOptions, PrefixRestoreOptions {
  readonly router: Router;
  readonly jumpLevel: () => FeatureLevel;
  readonly closure: () => Closure | null;
  readonly loads: () => Promise<LoadByNode>;
  /** Memory of a node for the deadlines of keys. */
  readonly keyDeadlineBytesMax: number;
}

/** Interval at which a running attempt changes the mark. */
const beatMs = 1000;
/** Time without a change of the mark after which an attempt counts as interrupted. */
const silenceMs = 3000;
const lookMs = 250;

/** Restores backups. README.md describes the steps. */
export class Restorer implements Restores<RequestContext> {
  readonly settlement: Settlement;
  readonly closures: Closures;
  readonly #options: RestorerOptions;
  readonly #marks: Marks;
  readonly #steps: StandbySteps;
  readonly #prefixes: PrefixRestore;
  #beatAtMs = -Infinity;

  constructor(core: NodeCore, namespaces: NamespaceDirectory, admin: NamespaceLoader["admin"]) {
    const { env, meta, router, access, loads, replicas } = core;
    const options: RestorerOptions = {
      ...env,
      router,
      namespaces: namespaceLoaderOf(core, namespaces, admin),
      map: () => meta.map,
      recovery: () => meta.recovery,
      mark: () => meta.restore,
      closure: () => meta.closure,
      jumpLevel: () => levelOfJump(core, meta.map?.nodes.map(({ id }) => id) ?? []),
      jobs: () => meta.jobs,
      leadsMeta: meta.isLedHere,
      propose: meta.propose,
      catchUp: () => access.catchUp(),
      access: () => access.state,
      users: () => meta.standbyUsers,
      loads: () => loads.all(),
      keyDeadlineBytesMax: replicas.keyDeadlineBytesMax,
      limits: env.config,
    };
    core.signals.on("restore", (mark, before) => {
      const event = eventOf(mark, before);
      if (event !== null) {
        env.onEvent(event);
      }
    });
    this.#options = options;
    this.#marks = new Marks(options);
    this.closures = new Closures(core, options.namespaces);
    this.settlement = new Settlement(options);
    this.#steps = new StandbySteps({
      ...options,
      read: () => this.#marks.read(),
      change: (...words) => this.#change(...words),
      era: () => this.settlement.era,
      checkRoom: async (size) =>
        checkRoom(size, router.table, await loads.all(), options.keyDeadlineBytesMax),
    });
    this.#prefixes = new PrefixRestore(options, this.#marks);
  }

  /** Follows recoveries. Must be called with each tick. */
  tick(): void {
    const hasMap = this.#options.map() !== null;
    this.#prefixes.tick(hasMap ? this.settlement.era : null);
    if (hasMap) {
      this.settlement.tick();
      this.closures.tick();
    }
  }

  get mark(): RestoreMark | null {
    return this.#options.mark();
  }

  get closure(): Closure | null {
    return this.#options.closure();
  }

  readClosure(): Promise<Closure | null> {
    return this.closures.read();
  }

  changeClosure(request: ClosureRequest, context: RequestContext): Promise<Closure> {
    return writing(context, (it) => this.closures.change(request, it));
  }

  begin(request: RestoreRequest, context: RequestContext): Promise<RestoreBegun> {
    return writing(context, (it) => this.#begin(request, it));
  }

  load(
    run: string,
    records: readonly BackupRecord[],
    context: RequestContext,
  ): Promise<RestoreCounts> {
    return writing(context, (it) => this.#load(run, records, it));
  }

  loadNamespace(request: NamespaceLoadRequest, context: RequestContext): Promise<ShardId | null> {
    return writing(context, (it) => this.#loadNamespace(request, it));
  }

  loadPrefix(request: PrefixRestoreRequest, context: RequestContext): Promise<RestoreCounts> {
    return writing(context, (it) => this.#prefixes.load(request, it));
  }

  finish(request: RestoreRequest, context: RequestContext): Promise<void> {
    return writing(context, (it) => this.#finish(request, it));
  }

  abandon(context: RequestContext): Promise<boolean> {
    return writing(context, (it) => this.#abandon(it));
  }

  async #begin(request: RestoreRequest, context: WritingContext): Promise<RestoreBegun> {
    const { router, loads, keyDeadlineBytesMax, wallClock } = this.#options;
    requireFeature(router, "restore", "a restore");
    requireTerms(router, request.outline);
    const found = await this.#settledMark(context);
    const used = isRestoring(found) ? 0 : this.#options.namespaces.lastJump();
    const summary = summaryOf(request, wallClock(), this.#options.jumpLevel(), used);
    refuseLateMinimum(found, request);
    const present = this.#keptAccess();
    const { isOn, users, roles } = accessOf(request, present, context.principal, wallClock());
    const kept = {
      keptUsers: users.map(({ name }) => name).filter((name) => present.users.has(name)),
      keptRoles: roles.map(({ name }) => name).filter((name) => present.roles.has(name)),
    };
    refuseOtherRecords(found, summary.backupId);
    const keepsKeys =
      summary.backupId === standbyBackupId && followsSuccessor(this.closure, request);
    const isFollower =
      summary.backupId === standbyBackupId && !request.isAfterPromotion && !keepsKeys;
    if (isFollower && isPromoted(found) && hasFeature(router.table.featureLevel, "standby_steps")) {
      const detail =
        "this cluster has been promoted, and serves clients; nothing was changed. Stop the service that runs the follower. To make an empty cluster a standby again, add --after-promotion";
      throw new ServiceError("cluster_refuses", detail);
    }
    const job = this.#options.jobs().filter(isActive).find(isRingJob);
    if (job !== undefined && !isRestoring(found)) {
      const detail = `job ${job.id} is changing the shards; nothing was changed. Wait for it, or cancel it`;
      throw new ServiceError("cluster_refuses", detail);
    }
    // Look before closing, so that a restore into the wrong cluster does not disturb its clients.
    if (!isRestoring(found) && !keepsKeys) {
      const isSame = found?.phase === "done" && found.backupId === summary.backupId;
      const objection = await this.#objection(request, context, isSame);
      if (objection !== null) {
        throw objection;
      }
    }
    // A restore that continues has filled a part of the room itself.
    if (request.size !== undefined && !hasRecords(found) && !keepsKeys) {
      checkRoom(request.size, router.table, await loads(), keyDeadlineBytesMax);
    }
    if (request.isDryRun) {
      return { needsRecords: true, ...kept };
    }
    const { silent, later } = await this.#takeOver(found, request.run, context);
    const work = new ShardWork(router, later);
    let mark = await this.#change(
      (now) => attemptAfter(now, silent, { ...summary, run: request.run }, this.settlement.era),
      this.#noteOfUsers(summary.backupId, isOn || users.length > 0),
      context.writes,
    );
    if (mark.phase === "checking") {
      const look = async () => (keepsKeys ? null : this.#objection(request, later, false));
      mark = await this.#check(mark, later, look);
    }
    if (mark.phase === "loading") {
      await work.stage(mark, "loading");
    }
    return { needsRecords: mark.phase === "loading", ...kept };
  }

  /** Returns the users that stay. Those of a switchover's former source are out of date. */
  #keptAccess() {
    const present = this.#options.access();
    return this.closure?.phase === "switched" ? withoutUsers(present) : present;
  }

  /** Tells a settlement whether it may open the keys without the last request of the restore. */
  #noteOfUsers(backupId: string, isOn: boolean): { users?: Uint8Array } {
    const isKept = hasFeature(this.#options.router.table.featureLevel, "standby_steps");
    return isKept && backupId !== standbyBackupId
      ? { users: blockOf({ type: "access", isOn, epoch: 0 }) }
      : {};
  }

  async #abandon(context: WritingContext): Promise<boolean> {
    const { router, clock } = this.#options;
    const { silent, later } = await this.#takeOver(await this.#settledMark(context), "", context);
    const work = new ShardWork(router, later);
    let mark = await this.#change((now) => abandoned(now, silent), {}, context.writes);
    if (mark.phase === "discarding") {
      await work.stage(mark, "closed");
      const halfwayMs = (clock() + later.deadlineMs) / 2;
      const hasTime = () => clock() < halfwayMs;
      const namespaces = this.#namespaces(later);
      if (!(await work.discard(mark, hasTime)) || !(await namespaces.discard(hasTime))) {
        return false;
      }
      mark = await this.#advance(mark, "discarding", "withdrawing");
    }
    if (mark.phase === "withdrawing") {
      await this.#withdraw(mark, work);
    }
    return true;
  }

  /** Returns the mark after the settlement has ended a restore from before a recovery. */
  async #settledMark({ deadlineMs, writes }: WritingContext): Promise<RestoreMark | null> {
    if (!this.#isUnsettled(await this.#marks.read())) {
      return this.mark;
    }
    writes?.note();
    await this.settlement.settle(deadlineMs);
    return this.#settled(await this.#marks.read());
  }

  #isUnsettled(mark: RestoreMark | null): boolean {
    const recovery = this.#options.recovery();
    return recovery !== null && isRestoring(mark) && mustSettle(mark, recovery);
  }

  /** Returns its argument. Throws if only the settlement may act on this mark. */
  #settled(mark: RestoreMark | null): RestoreMark | null {
    if (this.#isUnsettled(mark)) {
      const detail =
        "a recovery has interrupted the restore, and the cluster is ending it; when `flotilla status` shows no restore, try again";
      throw new ServiceError("cluster_refuses", detail);
    }
    return mark;
  }

  #change(...[decide, ...rest]: Parameters<Marks["change"]>): Promise<RestoreMark> {
    return this.#marks.change((now) => decide(this.#settled(now)), ...rest);
  }

  /** Like `#awaitSilence`, but also returns a context whose deadline does not count the wait. */
  async #takeOver(found: RestoreMark | null, run: string, context: WritingContext) {
    const { clock } = this.#options;
    const startedMs = clock();
    const silent = await this.#awaitSilence(found, run);
    return { silent, later: { ...context, deadlineMs: context.deadlineMs + clock() - startedMs } };
  }

  /** Gives another attempt time to change the mark. Returns the mark that must have stayed. */
  async #awaitSilence(found: RestoreMark | null, run: string): Promise<RestoreMark | null> {
    const { clock, timers } = this.#options;
    if (!isRestoring(found) || found.run === run) {
      return found;
    }
    // The last requests of an interrupted attempt may still be on their way.
    await pause(timers, beatMs);
    const { mark } = this;
    const last = isRestoring(mark) && mark.attempt === found.attempt ? mark : found;
    const endMs = clock() + silenceMs;
    while (clock() < endMs && this.mark?.step === last.step) {
      await pause(timers, lookMs);
    }
    return last;
  }

  /** Resolves to the error for a cluster that is not empty, otherwise to null. */
  async #objection({ outline }: RestoreRequest, context: WritingContext, isSameBackup: boolean) {
    return (await new ShardWork(this.#options.router, context).isEmpty())
      ? this.#namespaces(context).objection(outline)
      : notEmpty(isSameBackup);
  }

  #namespaces(context: WritingContext): NamespaceWork {
    return new NamespaceWork(this.#options.namespaces, context);
  }

  /** Closes all shards. If they are not empty, opens them again and throws. */
  async #check(
    checking: RestoreMark,
    context: WritingContext,
    look: () => Promise<ServiceError | null>,
  ): Promise<RestoreMark> {
    const work = new ShardWork(this.#options.router, context);
    await work.stage(checking, "closed");
    const objection = await look();
    const phase = objection === null ? "loading" : "withdrawing";
    const mark = await this.#advance(checking, "checking", phase);
    if (mark.phase === "withdrawing" || mark.phase === "withdrawn") {
      await this.#withdraw(mark, work);
      throw objection ?? notEmpty(false);
    }
    return mark;
  }

  async #withdraw(mark: RestoreMark, work: ShardWork): Promise<void> {
    await work.stage(mark, "open");
    await this.#advance(mark, "withdrawing", "withdrawn");
  }

  async #load(run: string, records: readonly BackupRecord[], context: WritingContext) {
    const { router, limits } = this.#options;
    const mark = await this.#continue(run, records);
    const loads = new RestoreBatches(records, router.table, limits, mark.attempt, () => true);
    return new ShardWork(router, context).load(loads, { attempt: mark.attempt, overwrites: false });
  }

  async #loadNamespace(request: NamespaceLoadRequest, context: WritingContext) {
    const { router, onEvent } = this.#options;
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
      const mark = await this.#continue(run, request.records);
      const isFenced = mark.standby && hasFeature(router.table.featureLevel, "standby_steps");
      attempt = isFenced ? mark.attempt : null;
    }
    const shard = await this.#namespaces(context).step(request, attempt);
    if (step === "end" && head?.type === "namespace") {
      const detail = `the namespace ${head.name} is loaded, with ${head.keys} keys`;
      onEvent({ kind: "restore_ended", detail, isShared: true });
    }
    return shard;
  }

  /** Returns the mark, and shows that its attempt is alive. Throws unless `run` is loading. */
  async #continue(run: string, records: readonly BackupRecord[]): Promise<RestoreMark> {
    const { clock } = this.#options;
    const isOwn = (mark: RestoreMark | null) => mark?.run === run && mark.phase === "loading";
    const mark = this.#settled(isOwn(this.mark) ? this.mark : await this.#marks.read());
    if (mark === null || !isOwn(mark)) {
      throw superseded();
    }
    // This node may not know yet that the restore has become a standby.
    const isBehind = mark.standby === undefined && records.some(({ type }) => type === "drop");
    refuseDrops(isBehind ? await this.#marks.read() : mark, records);
    if (clock() - this.#beatAtMs >= beatMs) {
      this.#beatAtMs = clock();
      // The answer does not matter: if the mark has changed, another node has done the same.
      const next = { ...mark, step: mark.step + 1 };
      await this.#options.propose({ type: "restore", mark: next, access: null });
    }
    return mark;
  }

  async standby(): Promise<StandbyState | null> {
    return this.#steps.stateOf(await this.#marks.read());
  }

  follow(request: StandbyRequest, context: RequestContext): Promise<StandbyState> {
    return writing(context, (it) => this.#steps.make(request, it));
  }

  async contents(request: ContentsRequest, context: RequestContext): Promise<ContentsPage> {
    const { router } = this.#options;
    requireFeature(router, "standby_steps", "the difference of a standby");
    await this.#continue(request.run, []);
    // A recovery may have lost chunks of a value whose key it has kept.
    return request.namespace === null
      ? new ShardWork(router, context).contents(request, this.settlement.era === 0)
      : this.#namespaces(context).contents(request.namespace, request.cursor.start);
  }

  async #finish(request: RestoreRequest, context: WritingContext): Promise<void> {
    const { wallClock } = this.#options;
    const mark = this.#settled(await this.#marks.read());
    const terms = finishTerms(mark, request, () => this.#steps.users, wallClock());
    requireTerms(this.#options.router, terms.users);
    const users = { ...request, outline: terms.users };
    if (request.isDryRun) {
      return void accessOf(users, this.#keptAccess(), context.principal, wallClock());
    }
    if (mark?.run !== request.run || mark.backupId !== terms.backupId) {
      throw superseded();
    }
    if (mark.phase === "done") {
      return;
    }
    if (!hasRecords(mark)) {
      throw superseded();
    }
    refuseLateMinimum(mark, request);
    if (terms.refusal !== null) {
      throw terms.refusal;
    }
    const restored = accessOf(users, this.#keptAccess(), context.principal, wallClock());
    const opening =
      mark.phase === "loading" ? await this.#endLoading(mark, request, terms, context) : mark;
    await this.#open(opening, terms, restored, context);
  }

  /** Checks that all keys have arrived, and gives the shards their final revision. */
  async #endLoading(
    loading: RestoreMark,
    request: RestoreRequest,
    terms: FinishTerms,
    context: WritingContext,
  ) {
    const { router, wallClock } = this.#options;
    const work = new ShardWork(router, context);
    const keys = await work.stage(loading, "loading");
    if (terms.keys !== null && keys !== terms.keys) {
      const detail = `the cluster has ${keys} of the backup's ${terms.keys} keys; run \`flotilla restore\` again`;
      throw new ServiceError("cluster_refuses", detail);
    }
    await this.#namespaces(context).checkAll(request.outline);
    const ofClock = revisionOfClock(wallClock(), this.#options.jumpLevel());
    const mark = await this.#change((now) =>
      raised(ownOf(now, loading), ofClock, request.minRevision ?? 0),
    );
    if (mark.attempt !== loading.attempt) {
      await work.stage(mark, "loading");
    }
    return this.#advance(mark, "loading", "opening");
  }

  /** Opens the namespaces and the shards, and then adds the users. */
  async #open(
    mark: RestoreMark,
    terms: FinishTerms,
    access: RestoredAccess,
    context: WritingContext,
  ): Promise<void> {
    const { router, wallClock } = this.#options;
    const closed = await this.#namespaces(context).openAll(terms.namespaces, mark, wallClock());
    const keys = await new ShardWork(router, context).stage(mark, "open");
    const lineage = lineageOf(mark);
    await this.#change(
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
    if (terms.keys !== null && keys < terms.keys) {
      losses.unshift(
        `up to ${terms.keys - keys} keys of the backup: bring them back with \`flotilla restore --prefix "" --on-conflict skip\``,
      );
    }
    if (losses.length > 0) {
      const detail = `the cluster is open, but a recovery has lost ${losses.join("; and ")}`;
      throw new ServiceError("cluster_refuses", detail);
    }
  }

  /** Moves an attempt to the next phase, unless a repetition of the request has moved it on. */
  #advance(mark: RestoreMark, from: RestoreMark["phase"], phase: RestoreMark["phase"]) {
    return this.#change((now) => {
      const own = ownOf(now, mark);
      return own.phase === from ? { ...own, phase } : own;
    });
  }
}

function writing<T>(context: RequestContext, work: (context: WritingContext) => Promise<T>) {
  return Writes.during((writes) => work({ ...context, writes }));
}

function refuseLateMinimum(mark: RestoreMark | null, { minRevision = 0 }: RestoreRequest): void {
  if (mark?.phase === "opening" && minRevision > mark.revision) {
    const detail =
      "the shards have begun to open, so it is too late for a higher --min-revision: run the command without it";
    throw new ServiceError("cluster_refuses", detail);
  }
}

function refuseDrops(mark: RestoreMark | null, records: readonly BackupRecord[]): void {
  if (mark?.standby === undefined && records.some(({ type }) => type === "drop")) {
    throw new ServiceError("bad_request", "only a standby takes records of the type drop");
  }
}

function notEmpty(isSameBackup: boolean): ServiceError {
  const why = isSameBackup ? "this backup was already restored completely, so " : "";
  return new ServiceError(
    "cluster_refuses",
    `${why}the cluster has keys or locks; nothing was changed. Restore into a new cluster, or bring keys back into this one with \`flotilla restore --prefix\``,
  );
}
