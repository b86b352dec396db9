/**
 * Runs continuous backup. At any time one node is the writer: the leader of the meta shard, or its
 * deputy. The writer runs a round at each interval. Every other node asks it for a report every
 * second, and so learns which changes are stored, and whether a promotion may close the cluster.
 */
import type { ArchiverRecord } from "../../../../cluster/sharding/cluster-map.ts";
import { metaShard } from "../../../../cluster/types.ts";
import { jumpMs } from "../../../../storage/backup/files/lineage.ts";
import { branchIn } from "../../../../storage/commands/backup-ledger.ts";
import { awaitsFinal, isReplaced, isShut } from "../../../../storage/commands/closure.ts";
import { isRestoring } from "../../../../storage/commands/restore-commands.ts";
import { isDrill } from "../../../base/api/restores.ts";
import type {
  ArchiveMarks,
  ContinuousBackup,
  ContinuousStatus,
} from "../../../base/api/backups.ts";
import { archiverOf } from "../../../base/config/backups.ts";
import { pause } from "../../../base/runtime/timers.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import { Task } from "../schedule/task.ts";
import { type ArchiveReport, reportCall, requestFlags } from "./archive-report.ts";
import { ChainWriter } from "./chain-writer.ts";
import { Deputy } from "./deputy.ts";
import { FeedSource, Gap } from "./feed-reader.ts";
import { TargetContact } from "./target-contact.ts";
import {
  promotionsOf,
  PromotionChecker,
  type PromotionCheckerOptions,
} from "./promotion-checker.ts";
import type { TargetArchive } from "./target-archive.ts";

/** The dependencies of `Archiver`. */
export interface ArchiverOptions extends Pick<PromotionCheckerOptions, "close"> {
  /** Null if this node has no target. */
  readonly storeOf: ((clusterId: string) => TargetArchive) | null;
  readonly onArchived: (marks: ArchiveMarks) => void;
}

/** Interval at which the other nodes ask for the report, and the first pause after a failure. */
const askMs = 1000;
/** Maximum backoff after repeated gaps. Each gap starts a new chain, which costs a full backup. */
const gapBackoffMsMax = 10 * 60_000;
/** The longest time for which a replaced large value is kept so that a segment can store it. */
const holdMsMax = 3_600_000;
/** The longest wait of a stopping node for its last segment, and the pause between two polls. */
const finishMs = { max: 5000, poll: 20 };

/** The part of one node in continuous backup, as the writer or as a node that asks the writer. */
export class Archiver implements ContinuousBackup {
  readonly #core: NodeCore;
  readonly #options: ArchiverOptions;
  readonly #feeds: FeedSource;
  readonly #startedMs: number;
  readonly #own: ArchiverRecord | null;
  readonly #deputy: Deputy;
  readonly #contact: TargetContact;
  #writer: ChainWriter | null = null;
  /** Exists together with the writer. */
  #checker: PromotionChecker | null = null;
  #round: Task<void> | null = null;
  /** Prevents a new round while one hangs: a dead mount would exhaust the I/O thread pool. */
  #isBusy = false;
  /** Whether the next request to the writer asks for a round at once. */
  #wantsRound = false;
  #dueMs = -Infinity;
  #marks: ArchiveMarks = { revision: 0, namespaces: [] };
  /** The local times up to which all changes are stored, and up to which they are restorable. */
  #storedMs = -Infinity;
  #pointMs = -Infinity;
  /** Whether the state at `#pointMs` is still known to be restorable. */
  #hasPoint = false;
  /** Wall clock minus monotonic clock at the start of the last round, to detect clock jumps. */
  #offsetMs = 0;
  #obstacle: string | null = null;
  #failures = 0;
  #gaps = { count: 0, pauseMs: 0, atMs: -Infinity };

  constructor(core: NodeCore, options: ArchiverOptions, feeds = new FeedSource(core)) {
    this.#core = core;
    this.#options = options;
    this.#feeds = feeds;
    this.#startedMs = core.env.clock();
    this.#own = archiverOf(core.env.config);
    this.#deputy = new Deputy(core);
    this.#contact = new TargetContact(core, this.#own !== null && options.storeOf !== null);
    core.peers.serve(reportCall, (request, from) => {
      if (request.includes(requestFlags.appoint)) {
        this.#deputy.accept(from);
      }
      const mayWrite = this.#writer !== null || core.meta.isLedHere();
      if (request.includes(requestFlags.expedite) && mayWrite) {
        this.expedite();
      }
      return this.#report(request.includes(requestFlags.contact));
    });
  }

  /** See `TargetContact.hold`. */
  get hold(): Promise<void> | null {
    // After a pause or a partition, requests arrive before the next tick.
    if (this.#contact.isStale) {
      this.#tickContact();
    }
    return this.#contact.hold;
  }

  /** The settings of this node, or else of another. Null if continuous backup is off. */
  get #settings(): ArchiverRecord | null {
    const { restore, newestMap } = this.#core.meta;
    return isDrill(restore) ? null : (this.#own ?? newestMap?.archivers?.[0] ?? null);
  }

  readonly #isWriter = (): boolean =>
    this.#own !== null && (this.#core.meta.isLedHere() || this.#deputy.isAppointed);

  status(): ContinuousStatus | null {
    const { clock } = this.#core.env;
    const settings = this.#settings;
    if (settings === null) {
      return null;
    }
    const ageMs = clock() - (this.#pointMs > -Infinity ? this.#pointMs : this.#startedMs);
    const { keepMs, intervalMs, isEncrypted } = settings;
    const state = { hasPoint: this.#hasPoint, ageMs, obstacle: this.#obstacle };
    const counts = { gaps: this.#gaps.count, branch: branchIn(this.#core.meta.backups) };
    const retention = { days: keepMs / 86_400_000, intervalMs, isEncrypted };
    return { ...retention, ...state, ...counts, promotedStandbyId: this.#promotedStandbyId() };
  }

  #promotedStandbyId(): string | null {
    const { closure, restore } = this.#core.meta;
    const found = promotionsOf(this.#core).findLast(({ verdict }) => verdict === "reported");
    return found && !isShut(closure) && !isRestoring(restore) ? found.successorId : null;
  }

  needsBase(): boolean {
    return this.#writer?.needsBase ?? false;
  }

  /** Returns whether a segment may still need a large value that was replaced at this time. */
  needsValueOf(replacedMs: number): boolean {
    const { clock } = this.#core.env;
    return (
      this.#settings !== null && this.#storedMs < replacedMs && clock() - replacedMs < holdMsMax
    );
  }

  /** Must be called with each tick. */
  tick(): void {
    const { env, meta } = this.#core;
    const { map } = meta;
    const { storeOf } = this.#options;
    this.#tickContact();
    if (this.#settings === null || map === null || (this.#own !== null && storeOf === null)) {
      return;
    }
    if (this.#isWriter() !== (this.#writer !== null)) {
      this.#changeWriter(this.#isWriter() ? (storeOf?.(map.clusterId) ?? null) : null);
    }
    if (!isRestoring(meta.restore)) {
      this.#checker?.tick();
    }
    const result = this.#round?.poll(env.config.backupTimeout);
    if (result?.type === "failed") {
      this.#recordFailure(result.reason);
    }
    this.#round = result ? null : this.#round;
    if (this.#writer !== null && awaitsFinal(meta.closure)) {
      this.expedite();
    }
    // Start a round at once after a clock jump, because changes until then get no reliable time.
    const hasJumped = Math.abs(env.wallClock() - env.clock() - this.#offsetMs) > jumpMs;
    const isDue = env.clock() >= this.#dueMs || (this.#writer === null && this.hold !== null);
    if (isDue && this.#writer === null) {
      void this.#askWriter();
    } else if ((isDue || hasJumped) && this.#writer !== null && !this.#isBusy) {
      this.#startRound(this.#writer);
    }
  }

  #tickContact(): void {
    const isStarting = this.#contact.hold !== null && this.#core.meta.map === null;
    // The gates of a cluster that has just been replaced may not be closed yet.
    const isOn = this.#isOn || isStarting || isReplaced(this.#core.meta);
    if (isOn) {
      this.#contact.tick();
    }
    if (!isOn || this.#checker?.isChecking === false) {
      this.#contact.admitClients();
    }
  }

  #changeWriter(store: TargetArchive | null): void {
    this.stop();
    const writer = store && new ChainWriter(this.#core, this.#feeds, store, this.#isWriter);
    this.#writer = writer;
    this.#checker =
      writer &&
      new PromotionChecker(this.#core, {
        store: store.promotions,
        contact: this.#contact,
        close: this.#options.close,
      });
    this.#dueMs = -Infinity;
  }

  /**
   * Waits a few seconds at most for the chain to store all changes acknowledged before the call.
   * Every stopping node does this, which preserves the majority that the last segment needs.
   */
  async finish(deadlineMs: number): Promise<void> {
    const { clock, timers, log } = this.#core.env;
    const sinceMs = clock();
    while (this.#storedMs < sinceMs && this.#mayAdvance()) {
      if (clock() >= Math.min(deadlineMs, sinceMs + finishMs.max)) {
        const reason = this.#obstacle ?? "the time is up";
        return log.warn({ reason }, "this node stops before continuous backup has its last writes");
      }
      this.expedite();
      await pause(timers, finishMs.poll);
    }
  }

  /**
   * Waits until the target restores all changes acknowledged before the call. Resolves to null
   * then, or if continuous backup is off. At the deadline, it resolves to the obstacle.
   */
  async flush(deadlineMs: number): Promise<string | null> {
    const { clock, timers } = this.#core.env;
    const sinceMs = clock();
    while (this.#pointMs < sinceMs && this.#isOn) {
      if (clock() >= deadlineMs) {
        return this.#obstacle ?? "the target is slow";
      }
      this.expedite();
      await pause(timers, finishMs.poll);
    }
    return null;
  }

  /** Whether the cluster should be storing segments now. */
  get #isOn(): boolean {
    const { meta } = this.#core;
    return (
      this.#settings !== null &&
      (this.#own === null || this.#options.storeOf !== null) &&
      !isRestoring(meta.restore) &&
      !isReplaced(this.#core.meta)
    );
  }

  /** Returns whether enough nodes are left to store a segment while this one stops. */
  #mayAdvance(): boolean {
    const { env, meta, router, replicas, leaderOf } = this.#core;
    const { multiRaft } = replicas;
    // After a failed start, the node has a stored map, but no routes.
    const isMember = router.hasTable && meta.map?.nodes.some(({ id }) => id === env.nodeId);
    if (!this.#isOn || !isMember) {
      return false;
    }
    const voters = router.table.voters.get(metaShard) ?? [];
    const up = voters.filter((node) => node === env.nodeId || multiRaft.peers.isReachable(node));
    const mayElect = !multiRaft.peers.areAllLeaving(voters.filter((node) => node !== env.nodeId));
    return (
      2 * up.length > voters.length && (mayElect || up.some((it) => it === leaderOf(metaShard)))
    );
  }

  /** Makes the next round or request due now, unless it is backing off after a failure or a gap. */
  expedite(): void {
    this.#wantsRound = this.#writer === null;
    if (this.#writer === null || this.#obstacle === null) {
      this.#dueMs = -Infinity;
    }
  }

  /** Cancels the round and the promotion check that are in progress. */
  stop(): void {
    this.#round?.cancel("this node no longer holds the chain");
    this.#round = null;
    this.#checker?.stop();
  }

  #startRound(writer: ChainWriter): void {
    const { clock, wallClock, config } = this.#core.env;
    const startedMs = clock();
    this.#dueMs = startedMs + config.backupSegmentInterval;
    this.#offsetMs = wallClock() - startedMs;
    this.#isBusy = true;
    this.#round = new Task(clock, async (work) => {
      const { damage } = writer;
      const checker = isRestoring(this.#core.meta.restore) ? null : this.#checker;
      try {
        await checker?.beforeRound();
        if (isReplaced(this.#core.meta)) {
          // Further heartbeats would make this cluster look alive beside its promoted standby.
          this.#obstacle = "a promotion has closed this cluster";
          return;
        }
        await writer.advance(work);
        checker?.afterRound(startedMs);
        this.#recordSuccess(writer, startedMs);
        this.#failures = 0;
        if (writer.damage !== null && damage === null) {
          this.#announce(`continuous backup is damaged, and takes a new base: ${writer.damage}`);
        }
        const cause = writer.damage === null ? "" : `, because ${writer.damage}`;
        this.#obstacle = writer.isRestorable ? null : `a base is being taken${cause}`;
        // A chain without a base restores nothing, so the next round checks for one soon.
        this.#dueMs = writer.isRestorable ? this.#dueMs : Math.min(this.#dueMs, clock() + askMs);
      } catch (error) {
        // A chain that has ended is no longer inspected.
        this.#hasPoint &&= !(error instanceof Gap);
        return error instanceof Gap ? this.#recordGap(error) : Promise.reject(error);
      }
    });
    void this.#round.returned.then(() => (this.#isBusy = false));
  }

  #recordSuccess({ last, isRestorable }: ChainWriter, atMs: number): void {
    if (last !== null) {
      this.#recordStored(
        { revision: last.manifest.revision, namespaces: last.state.namespaces },
        atMs,
      );
    }
    this.#hasPoint = isRestorable;
    this.#pointMs = isRestorable ? atMs : this.#pointMs;
  }

  /** Records how far the chain has stored the changes, which lets the feeds drop them. */
  #recordStored({ revision, namespaces }: ArchiveMarks, storedMs: number): void {
    this.#marks = { revision, namespaces };
    this.#options.onArchived(this.#marks);
    this.#storedMs = Math.max(this.#storedMs, storedMs);
  }

  #announce(detail: string): void {
    const { log, onEvent, nodeId } = this.#core.env;
    log.warn({}, detail);
    onEvent({ kind: "backup_gap", detail, nodeId });
  }

  #recordFailure(reason: string): void {
    const { clock, config, log } = this.#core.env;
    // An election or an arc move fails one round now and then.
    log[++this.#failures === 3 ? "warn" : "debug"](
      { reason },
      "continuous backup does not advance",
    );
    const pauseMs = Math.min(config.backupSegmentInterval, (askMs / 4) * 2 ** this.#failures);
    this.#dueMs = clock() + pauseMs;
    this.#obstacle = reason;
  }

  #recordGap({ message: reason, isFork }: Gap): void {
    const { clock, config, log, onEvent, nodeId } = this.#core.env;
    const { count, pauseMs, atMs } = this.#gaps;
    const intervalMs = config.backupSegmentInterval;
    // Until a copy has reserved its own branch, an undo would read the one that it has left.
    const isRepeated = !isFork && clock() - atMs < 2 * pauseMs + 6 * intervalMs;
    const nextMs = isRepeated ? Math.min(gapBackoffMsMax, Math.max(intervalMs, 2 * pauseMs)) : 0;
    this.#gaps = { count: count + 1, pauseMs: nextMs, atMs: clock() };
    this.#dueMs = clock() + nextMs;
    this.#obstacle = `it has a gap: ${reason}`;
    log.warn({ reason }, "continuous backup has a gap, and begins anew with a base");
    onEvent({ kind: "backup_gap", detail: `continuous backup has a gap: ${reason}`, nodeId });
  }

  #report(withContact: boolean): ArchiveReport {
    const { clock, nodeId } = this.#core.env;
    const ageOf = (atMs: number) => (atMs > -Infinity ? Math.ceil(clock() - atMs) : null);
    const obstacle =
      this.#settings !== null
        ? this.#obstacle
        : `${nodeId} leads shard 0, and lacks --backup-continuous`;
    const contact = {
      contactAgeMs: ageOf(clock() - this.#contact.contactAgeMs),
      isChecking: this.#checker?.isChecking ?? this.hold !== null,
    };
    return {
      ...this.#marks,
      storedAgeMs: ageOf(this.#storedMs),
      pointAgeMs: this.#hasPoint ? ageOf(this.#pointMs) : null,
      obstacle,
      ...(withContact && { contact }),
    };
  }

  async #askWriter(): Promise<void> {
    const { env, meta, peers, leaderOf } = this.#core;
    const appoints = meta.isLedHere();
    const askedMs = env.clock();
    const node = appoints ? this.#deputy.choose() : leaderOf(metaShard);
    this.#dueMs = askedMs + Math.min(askMs, this.#settings?.intervalMs ?? askMs);
    const request = Uint8Array.from([
      requestFlags.contact,
      ...(this.#wantsRound ? [requestFlags.expedite] : []),
      ...(appoints ? [requestFlags.appoint] : []),
    ]);
    this.#wantsRound = false;
    const report = node ? await peers.ask(reportCall, node, request, { timeoutMs: askMs }) : null;
    if (this.#writer === null) {
      const silence = appoints
        ? "no node with --backup-continuous answers"
        : "the leader of shard 0 does not answer";
      this.#obstacle = report ? report.obstacle : silence;
    }
    // The check may have closed the cluster, which this node must know before it lets clients in.
    const mayRelease = this.#contact.hold !== null && report?.contact?.isChecking === false;
    if (node && report && (!mayRelease || (await meta.confirm()))) {
      this.#deputy.heard(node);
      const { storedAgeMs, pointAgeMs } = report;
      if (this.#writer === null) {
        this.#contact.adopt(report.contact, askedMs);
      }
      this.#recordStored(report, askedMs - (storedAgeMs ?? Infinity));
      this.#hasPoint = pointAgeMs !== null;
      this.#pointMs = pointAgeMs === null ? this.#pointMs : askedMs - pointAgeMs;
    }
  }
}
