/**
 * Prevents split brain after a failover. A promoted standby leaves a record in the backup target.
 * The source looks for one at each interval, and first of all after an absence (it was down, or cut
 * off from the target). Then it closes. The verdict is stored in the meta shard first, so another
 * node can finish the closing if this one dies.
 */
import { messageOf } from "../../../../cluster/errors.ts";
import { BackupError } from "../../../../storage/backup/targets/backup-error.ts";
import { failover } from "../../../../storage/backup/archive/promotion-record.ts";
import { type Closure, isShut } from "../../../../storage/commands/closure.ts";
import type { KnownPromotion } from "../../../../storage/commands/promotion-notes.ts";
import {
  isPromoted,
  isRestoring,
  restoredRevisionOf,
} from "../../../../storage/commands/restore-commands.ts";
import type { NodeCore } from "../../../routing/node-core.ts";
import type { Work } from "../schedule/store.ts";
import { Task } from "../schedule/task.ts";
import { holdMs, type TargetContact } from "./target-contact.ts";
import type { FoundPromotion, TargetPromotions } from "./target-promotions.ts";

/** The dependencies of `PromotionChecker`. */
export interface PromotionCheckerOptions {
  readonly store: TargetPromotions;
  readonly contact: TargetContact;
  /** Closes the cluster, unless another closure has begun since the verdict. */
  readonly close: (promotion: KnownPromotion) => Promise<unknown>;
}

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
    const { contact } = this.#options;
    const intervalMs = config.backupSegmentInterval;
    this.#task?.poll(config.backupTimeout);
    const isDue =
      clock() - this.#checkedMs >= intervalMs ||
      (contact.contactAgeMs >= intervalMs + lateMs && contact.isServing) ||
      this.#isClosingDue;
    if (isDue && clock() >= this.#retry.atMs) {
      this.#startCheck().catch(() => {});
    }
  }

  stop(): void {
    this.#task?.cancel("this node no longer holds the chain");
  }

  /** Checks for a promotion after an absence, so that a replaced cluster stores nothing. */
  async beforeRound(): Promise<void> {
    if (this.#options.contact.isAway || this.#isClosingDue) {
      await this.#startCheck();
    }
  }

  /** Records the contact of a successful round. */
  afterRound(startedMs: number): void {
    const { contact } = this.#options;
    if (!contact.isAway) {
      contact.markReached(startedMs);
    }
  }

  get #isClosingDue(): boolean {
    return this.#closingDue() !== undefined;
  }

  #closingDue(): KnownPromotion | undefined {
    const { closure } = this.#core.meta;
    const isDue = ({ verdict, closing }: KnownPromotion) =>
      verdict === "replaced" && closing === (closure?.number ?? 0) && !isShut(closure);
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
    const { store, contact, close } = this.#options;
    const startedMs = env.clock();
    const record = await store.read(work, (problem) =>
      this.#warn(`the record of a promotion is unusable, and closes nothing: ${problem.message}`),
    );
    const { isAway, isServing } = contact;
    // A node that has just returned may not know of an earlier verdict yet.
    if ((isAway || this.#isNew(record)) && !(await meta.confirm())) {
      throw new Error("shard 0 has no majority");
    }
    if (this.#isNew(record)) {
      await this.#storeVerdict(record);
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
      !isRestoring(meta.restore) &&
      record.revision >= restoredRevisionOf(meta.restore) &&
      !promotionsOf(this.#core).some(({ id }) => id === record.id)
    );
  }

  async #storeVerdict(record: FoundPromotion): Promise<void> {
    const { meta } = this.#core;
    const { id, successor_id: successorId, revision } = record;
    const verdict = verdictOn(record, meta.closure);
    const promotion = { id, successorId, revision, verdict, closing: meta.closure?.number ?? 0 };
    const change = { type: "promotion", promotion } as const;
    const outcome = await meta.propose({ type: "backup", ifStep: 0, change });
    // A deputy may not have applied the change yet.
    if (outcome.type !== "changed" || !(await meta.confirm())) {
      throw new Error("shard 0 has not noted the promotion");
    }
    if (verdict !== "settled") {
      const result = verdict === "replaced" ? "closes" : "stays open: the record lacks its key";
      this.#warn(`the standby ${successorId} has been promoted. This cluster ${result}`);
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
    const ageMs = env.wallClock() - seenMs;
    const retry =
      this.#ownRecord.run === mark.run ? this.#ownRecord : { dueMs: -Infinity, pauseMs: 0 };
    if (ageMs > ownRecordMs.max || env.clock() < retry.dueMs) {
      return;
    }
    const pauseMs = Math.min(ownRecordMs.pauseMax, Math.max(retryMs, 1.1 * retry.pauseMs));
    this.#ownRecord = { run: mark.run, dueMs: env.clock() + pauseMs, pauseMs };
    const names = { id: mark.run, successor_id: map.clusterId, closing: failover };
    const facts = { ...names, chain, applied, revision, pointMs };
    await this.#options.store.storeUnlessKnown(facts, work);
    this.#ownRecord.dueMs = Infinity;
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

function verdictOn(record: FoundPromotion, closure: Closure | null): KnownPromotion["verdict"] {
  // A source that does not know of its own switchover runs from an older copy of its data.
  const isKnownSwitchover = record.closing > 0 && record.closing <= (closure?.number ?? 0);
  if (isKnownSwitchover || (closure?.standbyId === record.successor_id && isShut(closure))) {
    return "settled";
  }
  return record.isProven ? "replaced" : "reported";
}
