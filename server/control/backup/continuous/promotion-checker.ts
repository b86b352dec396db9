/**
 * Prevents split brain after a failover. A promoted standby leaves a record in the backup target.
 * The source looks for one at each interval, and first of all after an absence (it was down, or cut
 * off from the target). If the promotion happened during an absence, the source closes. The verdict
 * is stored in the meta shard first, so another node can finish the closing if this one dies.
 */
import { messageOf } from "../../../../cluster/errors.ts";
import { hasFeature } from "../../../../cluster/feature-level.ts";
import { BackupError } from "../../../../storage/backup/targets/backup-error.ts";
import type { SignOfLife } from "../../../../storage/backup/archive/promotion-record.ts";
import { branchIn } from "../../../../storage/commands/backup-ledger.ts";
import { isShut } from "../../../../storage/commands/closure.ts";
import {
  type KnownPromotion,
  noPromotions,
  type PromotionChange,
} from "../../../../storage/commands/promotion-notes.ts";
import {
  isPromoted,
  isRestoring,
  restoredRevisionOf,
} from "../../../../storage/commands/restore-commands.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Work } from "../schedule/store.ts";
import { Task } from "../schedule/task.ts";
import type { ChainWriter } from "./chain-writer.ts";
import { holdMs, type TargetContact } from "./target-contact.ts";
import type { FoundPromotion, TargetPromotions } from "./target-promotions.ts";
import { judgePromotion } from "./promotion-verdict.ts";

/** The dependencies of `PromotionChecker`. */
export interface PromotionCheckerOptions {
  readonly store: TargetPromotions;
  readonly contact: TargetContact;
  readonly writer: Pick<ChainWriter, "isIdle" | "spendRead" | "last">;
  /** Asks the other nodes when they last reached the target, and updates `contact`. */
  readonly askOthers: () => Promise<void>;
  /** Closes the cluster, unless another closure has begun since the verdict. */
  readonly close: (promotion: KnownPromotion) => Promise<unknown>;
}

/** An idle cluster checks only once in this many intervals. Its rounds still prove contact. */
const idleIntervals = 30;
/** How late a round may be before a check replaces it, and the first backoff after a failure. */
const lateMs = 1500;
const retryMs = 500;
/** The time for which a promoted cluster tries to store its record, and its longest pause. */
const ownRecordMs = { max: 30 * 86_400_000, pauseMax: 3_600_000 };

/** Returns the promotions of this cluster's standbys, without those before its own last restore. */
export function promotionsOf({ meta }: Pick<NodeCore, "meta">): readonly KnownPromotion[] {
  const known = meta.backups.promotions?.known ?? [];
  return known.filter(({ revision }) => revision >= restoredRevisionOf(meta.restore));
}

/** Runs these checks. It exists only while this node is the writer. */
export class PromotionChecker {
  readonly #core: NodeCore;
  readonly #options: PromotionCheckerOptions;
  #task: Task<void> | null = null;
  /** The running check. Only one runs at a time: a dead mount would exhaust the I/O thread pool. */
  #check: Promise<void> | null = null;
  #checkedMs = -Infinity;
  /** The start of the first check, and whether one has ended. */
  #first = { sinceMs: Infinity, isOver: false };
  #retry = { atMs: -Infinity, failures: 0 };
  #hasAsked = false;
  /** The last heartbeat that this node stored while the cluster had contact with the target. */
  #ownSign: SignOfLife | null = null;
  #warned = "";
  #ownRecord = { run: "", dueMs: -Infinity, pauseMs: 0 };

  constructor(core: NodeCore, options: PromotionCheckerOptions) {
    this.#core = core;
    this.#options = options;
  }

  /** Whether clients must wait, because the first check after an absence may close the cluster. */
  get isChecking(): boolean {
    const { sinceMs, isOver } = this.#first;
    const isSlow = this.#core.env.clock() - sinceMs >= holdMs;
    return (this.#options.contact.isAway || this.#isClosingDue) && !isOver && !isSlow;
  }

  /** Must be called with each tick. */
  tick(): void {
    const { clock, config } = this.#core.env;
    const { writer, contact } = this.#options;
    const intervalMs = config.backupSegmentInterval;
    this.#task?.poll(config.backupTimeout);
    const isDue =
      clock() - this.#checkedMs >= intervalMs * (writer.isIdle ? idleIntervals : 1) ||
      (contact.contactAgeMs >= intervalMs + lateMs && contact.isServing) ||
      this.#isClosingDue;
    if (isDue && clock() >= this.#retry.atMs) {
      this.#startCheck().catch(() => {});
    }
  }

  /** Makes the next check due now, so that a stopping cluster records a drill as such. */
  expedite(): void {
    this.#checkedMs = -Infinity;
  }

  stop(): void {
    this.#task?.cancel("this node no longer holds the chain");
  }

  /** Checks for a promotion after an absence, before a new heartbeat can hide that absence. */
  async beforeRound(): Promise<void> {
    if (this.#options.contact.isAway || this.#isClosingDue) {
      await this.#startCheck();
    }
  }

  /** Records the contact and the sign of life of a successful round. */
  afterRound(startedMs: number): void {
    const { contact, writer } = this.#options;
    const atMs = writer.last?.manifest.lineage?.spans.at(-1)?.until_ms;
    if (!contact.isAway && writer.last !== null && atMs !== undefined) {
      contact.markReached(startedMs);
      this.#ownSign = { chain: writer.last.chain, number: writer.last.number, at_ms: atMs };
    }
  }

  get #isClosingDue(): boolean {
    return this.#closingDue() !== undefined;
  }

  #closingDue(): KnownPromotion | undefined {
    const { closure } = this.#core.meta;
    const isDue = ({ verdict, closing }: KnownPromotion) =>
      verdict === "away" && closing === (closure?.number ?? 0) && !isShut(closure);
    return promotionsOf(this.#core).findLast(isDue);
  }

  #startCheck(): Promise<void> {
    const { clock, config } = this.#core.env;
    if (this.#check !== null) {
      return this.#check;
    }
    this.#checkedMs = clock();
    this.#first.sinceMs = Math.min(this.#first.sinceMs, clock());
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    this.#task = new Task(clock, (work) => this.#checkOnce(work).then(resolve, reject));
    this.#check = promise
      .then(
        () => void (this.#retry = { atMs: -Infinity, failures: 0 }),
        (error: unknown) => {
          const { failures } = this.#retry;
          const pauseMs = Math.min(config.backupSegmentInterval, retryMs * 2 ** failures);
          this.#retry = { atMs: clock() + pauseMs, failures: failures + 1 };
          this.#checkedMs = -Infinity;
          if (error instanceof BackupError) {
            this.#options.contact.markUnreachable();
          }
          throw error;
        },
      )
      .finally(() => {
        this.#check = null;
        // The next absence, such as a pause of this process, lets clients wait again.
        this.#first = { sinceMs: Infinity, isOver: this.#options.contact.isAway };
      });
    return this.#check;
  }

  async #checkOnce(work: Work): Promise<void> {
    const { env, meta } = this.#core;
    const { store, contact, writer, askOthers, close } = this.#options;
    if (contact.isAway && !this.#hasAsked) {
      await askOthers();
    }
    this.#hasAsked = true;
    const startedMs = env.clock();
    writer.spendRead();
    const record = await store.read(work, (problem) =>
      this.#warn(`the record of a promotion is unusable, and closes nothing: ${problem.message}`),
    );
    if (record !== null) {
      // The read has also probed for a further record.
      writer.spendRead();
    }
    const { isAway, isServing } = contact;
    if (isAway || this.#isNew(record)) {
      if (!(await meta.confirm())) {
        throw new Error("shard 0 has no majority");
      }
      await this.#storeFindings(record, { isAway, isBack: isServing }, work);
    }
    const due = this.#closingDue();
    if (due !== undefined) {
      await close(due);
    }
    if (isServing) {
      contact.markReached(startedMs);
    }
    await this.#storeOwnRecord(work).catch((error: unknown) =>
      env.log.debug({ reason: messageOf(error) }, "the record of this promotion is not stored yet"),
    );
  }

  #isNew(record: FoundPromotion | null): record is FoundPromotion {
    const { meta } = this.#core;
    return (
      record !== null &&
      record.revision >= restoredRevisionOf(meta.restore) &&
      !promotionsOf(this.#core).some(({ id }) => id === record.id)
    );
  }

  /** Stores the verdict on a new record, and the absence that has ended. */
  async #storeFindings(
    record: FoundPromotion | null,
    { isAway, isBack }: Readonly<Record<"isAway" | "isBack", boolean>>,
    work: Work,
  ): Promise<void> {
    const { env, meta } = this.#core;
    // No standby can follow a cluster that has never stored a segment.
    if (meta.backups.segments === undefined || isRestoring(meta.restore)) {
      return;
    }
    if (!hasFeature(meta.map?.featureLevel ?? 0, "promotion_records")) {
      const advice = "Below feature level 7, this one stays open: stop it, unless that was a drill";
      if (this.#isNew(record) && !isShut(meta.closure) && record.closing === 0) {
        this.#warn(`${promotedText(record)}. ${advice}`);
      }
      return;
    }
    const signs = await this.#options.store.readLastSigns(work);
    const branch = branchIn(meta.backups);
    const stored = signs.findLast((it) => it.branch === branch) ?? signs.at(-1);
    const nowMs = Math.floor(env.wallClock());
    const { chain = 0, number = 0, at_ms: fromMs = 0 } = this.#ownSign ?? stored ?? {};
    const absence = isAway ? { chain, number, fromMs, untilMs: nowMs } : null;
    if (this.#isNew(record)) {
      const { closure, backups } = meta;
      const { absences: earlierAbsences } = backups.promotions ?? noPromotions;
      const intervalMs = env.config.backupSegmentInterval;
      const history = { absence, earlierAbsences, branch, signs, closure, nowMs, intervalMs };
      const { verdict } = judgePromotion(record, { ...history, ownSign: this.#ownSign });
      const { id, successor_id: successorId, revision } = record;
      const promotion = { id, successorId, revision, verdict, closing: closure?.number ?? 0 };
      await this.#proposeChange({ type: "promotion", promotion });
      if (verdict !== "settled") {
        const result = verdict === "away" ? "This one was away, and closes" : "This one stays open";
        const doubt = record.isProven ? "" : ", because the record lacks its key";
        this.#warn(`${promotedText(record)}. ${result}${doubt}`);
      }
    }
    if (absence !== null && isBack) {
      await this.#proposeChange({ type: "absence", absence });
    }
  }

  async #proposeChange(change: PromotionChange): Promise<void> {
    const { meta } = this.#core;
    const outcome = await meta.propose({ type: "backup", ifStep: 0, change });
    // A deputy may not have applied the change yet.
    if (outcome.type !== "changed" || !(await meta.confirm())) {
      throw new Error("shard 0 has not noted the look at the target");
    }
  }

  /** Stores the record of this cluster's own promotion, if its command could not. */
  async #storeOwnRecord(work: Work): Promise<void> {
    const { env, meta } = this.#core;
    const { restore: mark, map } = meta;
    if (!isPromoted(mark) || !mark?.standby || mark.run === "" || map === null) {
      return;
    }
    const { chain, applied, revision = 0, pointMs, seenMs } = mark.standby;
    const ageMs = Math.max(1, Math.floor(env.wallClock()) - seenMs);
    const retry =
      this.#ownRecord.run === mark.run ? this.#ownRecord : { dueMs: -Infinity, pauseMs: 0 };
    if (ageMs > ownRecordMs.max || env.clock() < retry.dueMs) {
      return;
    }
    const pauseMs = Math.min(ownRecordMs.pauseMax, Math.max(retryMs, 1.1 * retry.pauseMs));
    this.#ownRecord = { run: mark.run, dueMs: env.clock() + pauseMs, pauseMs };
    const names = { id: mark.run, successor_id: map.clusterId, closing: 0 };
    const facts = { ...names, late_ms: ageMs, chain, applied, revision, pointMs };
    if (await this.#options.store.storeUnlessKnown(facts, work)) {
      this.#ownRecord.dueMs = Infinity;
    }
  }

  #warn(detail: string): void {
    const { log, onEvent, nodeId } = this.#core.env;
    if (detail !== this.#warned) {
      this.#warned = detail;
      log.warn({}, detail);
      onEvent({ kind: "standby_promoted", detail, nodeId });
    }
  }
}

function promotedText({ successor_id: id }: FoundPromotion): string {
  return `the standby ${id} of this cluster has been promoted`;
}
