import { firstBranch } from "../../../../storage/backup/files/lineage.ts";
import {
  type BackupAttempt,
  type BackupChange,
  type BackupCommand,
  type BackupLedger,
  branchIn,
  isBranching,
  type RecordedBackup,
} from "../../../../storage/commands/backup-ledger.ts";
import type { ContinuousBackup } from "../../../base/api/backups.ts";
import type { NodeEnv } from "../../../routing/node-core.ts";
import { EarlyBackups, type EarlyBackupsOptions } from "./early-backups.ts";
import { backupName, backupNumber, expired, numberOf } from "./retention.ts";
import { SharingCheck } from "./sharing-check.ts";
import { type Work, PartlyStored } from "./store.ts";
import { Task } from "./task.ts";

/** The settings and dependencies of a schedule. */
export interface ScheduleOptions
  extends EarlyBackupsOptions, Pick<NodeEnv, "nodeId" | "log" | "clock" | "wallClock"> {
  readonly intervalMs: number;
  readonly keep: number;
  /** Continuous backup, which uses these backups as its bases, and its retention. */
  readonly continuous: ContinuousBackup;
  readonly continuousMs: number;
  /** Differs for each start of this node. */
  readonly incarnation: string;
  readonly clusterId: () => string;
  readonly epoch: () => number;
  /** Returns why no backup may be taken now, or null. */
  readonly obstacle: () => string | null;
  /** Returns the encoded records of the cluster at one moment. */
  readonly take: (signal: AbortSignal) => AsyncIterable<Uint8Array>;
  /** Sends a command to the meta shard. The schedule learns its effect from the ledger. */
  readonly propose: (command: BackupCommand) => Promise<unknown>;
  /** Returns the names of all namespaces, open or not. */
  readonly namespaces: () => readonly string[];
  /** Called for each namespace that a verified backup lacks, though it existed all the time. */
  readonly onOmitted: (namespace: string, target: string) => void;
}

/** A node acts only after this much continuous contact with the meta shard. */
const settleMs = 3000;
/** Head start of the preferred node: the others wait this long before they take a due backup. */
const headStartMs = 3000;
const renewMs = 10_000;
/** A lease expires if it is not renewed for this long, and its backup counts as failed. */
export const leaseMs = 60_000;
const retryMs = { first: 10_000, max: 15 * 60_000 };
/** Minimum time between two commands for the same step of the ledger. */
const repeatMs = 1000;

/**
 * Takes scheduled backups. The nodes coordinate through the ledger, the meta shard's record of
 * backups: a node takes one only while the ledger shows its lease. Each tick reconciles the ledger
 * with this node's work and proposes what is missing, so lost messages need no special handling.
 */
export class Schedule {
  readonly #options: ScheduleOptions;
  readonly #early: EarlyBackups;
  readonly #sharing: SharingCheck;
  #taking: { readonly attempt: BackupAttempt; readonly task: Task<RecordedBackup> } | null = null;
  #deleting: Task<void> | null = null;
  /** Running tasks. None starts while one hangs: a dead mount would exhaust the I/O thread pool. */
  #tasks = 0;
  #isProposing = false;
  #proposed = { step: -1, atMs: 0 };
  #isStopped = false;

  constructor(options: ScheduleOptions) {
    this.#options = options;
    this.#early = new EarlyBackups(options, (run) => this.#start(run));
    this.#sharing = new SharingCheck(options, (run) => this.#start(run));
  }

  /** Proposes the next change of the ledger, if one is due. Must be called with each tick. */
  tick(ledger: BackupLedger): void {
    if (this.#isStopped) {
      return;
    }
    this.#syncTasks(ledger);
    const change = this.#nextChange(ledger);
    const nowMs = this.#options.clock();
    const isRepeat = this.#proposed.step === ledger.step && nowMs - this.#proposed.atMs < repeatMs;
    if (change !== null && !this.#isProposing && !isRepeat) {
      this.#proposed = { step: ledger.step, atMs: nowMs };
      void this.#propose(ledger, change);
    }
  }

  /** Cancels this node's work and releases its lease, so that others need not await its expiry. */
  async stop(ledger: BackupLedger): Promise<void> {
    this.#isStopped = true;
    this.#deleting?.cancel("the node was stopped");
    this.#early.stop();
    this.#sharing.stop();
    this.#taking?.task.cancel("the node was stopped");
    const change = this.#isOwn(ledger.running) ? this.#nextChange(ledger) : null;
    if (change !== null) {
      await this.#propose(ledger, change);
    }
  }

  /** Starts and ends the work that the ledger asks of this node. */
  #syncTasks(ledger: BackupLedger): void {
    const { running, scheduled } = ledger;
    const { store } = this.#options;
    if (this.#taking !== null && this.#taking.attempt.name !== running?.name) {
      const { attempt, task } = this.#taking;
      this.#taking = null;
      task.cancel("another node has ended the attempt");
      if (scheduled?.target === store.targetOf(attempt.name)) {
        this.#deleting = this.#start((work) => this.#deleteOld(attempt.name, ledger, work));
      }
    }
    if (this.#taking === null && running !== null && this.#isOwn(running)) {
      this.#early.onAttempt(scheduled);
      this.#taking = {
        attempt: running,
        task: this.#start((work) => this.#take(running, ledger, work)),
      };
    }
  }

  #nextChange(ledger: BackupLedger): BackupChange | null {
    const { observer, timeoutMs, nodeId } = this.#options;
    const { running } = ledger;
    if (this.#taking !== null) {
      const obstacle = this.#options.obstacle();
      if (obstacle !== null) {
        this.#taking.task.cancel(obstacle);
      }
      const result = this.#taking.task.poll(timeoutMs);
      if (result === null) {
        return observer.unchangedMs >= renewMs ? { type: "renew" } : null;
      }
      return result.type === "done"
        ? { type: "verified", backup: result.value }
        : this.#failureOf(result.reason);
    }
    const deleted = this.#deleting?.poll(timeoutMs);
    if (observer.inContactMs < settleMs) {
      return null;
    }
    if (running !== null) {
      if (running.node === nodeId) {
        return this.#failureOf("the node was stopped");
      }
      const isSilent = observer.unchangedMs >= leaseMs;
      return isSilent ? this.#failureOf("the node does not answer", running.node) : null;
    }
    if (deleted?.type === "failed") {
      this.#deleting = null;
      return this.#failureOf(`old backups could not be deleted: ${deleted.reason}`);
    }
    const stall = this.#tasks > 0 ? this.#early.stall() : null;
    if (stall !== null) {
      return this.#failureOf(`the target could not be read: ${stall}`);
    }
    if (this.#isDue(ledger)) {
      return this.#takeLease(ledger);
    }
    const { scheduled, failuresInRow } = ledger;
    const isForeign = scheduled !== null && scheduled.node !== nodeId && failuresInRow === 0;
    const problem = isForeign && this.#tasks === 0 ? this.#sharing.problemOf(scheduled) : null;
    return problem === null ? null : this.#failureOf(problem);
  }

  /**
   * The node of the last success goes first, so backups stay together if the nodes do not share
   * their target. After a failure that node goes last, because the fault may be its own.
   */
  #isDue(ledger: BackupLedger): boolean {
    const { scheduled, failure, failuresInRow } = ledger;
    const { observer, intervalMs, nodeId, obstacle, continuous } = this.#options;
    // A backup that precedes the first segment of its branch looks like one of the old branch.
    const isEarly = isBranching(ledger) && continuous.status() !== null && !continuous.needsBase();
    if (this.#tasks > 0 || obstacle() !== null || isEarly) {
      return false;
    }
    if (failure !== null && failuresInRow > 0) {
      const pauseMs = Math.min(retryMs.first * 2 ** (failuresInRow - 1), retryMs.max, intervalMs);
      return observer.ageMs(failure) >= pauseMs + (failure.node === nodeId ? headStartMs : 0);
    }
    if (scheduled === null || continuous.needsBase()) {
      return true;
    }
    const isPreferred = scheduled.node === nodeId;
    const isLate = observer.ageMs(scheduled) >= intervalMs + (isPreferred ? 0 : headStartMs);
    return (
      (isPreferred || observer.unchangedMs >= headStartMs) &&
      (isLate || this.#early.isDue(scheduled))
    );
  }

  #takeLease({ step }: BackupLedger): BackupChange {
    const { nodeId: node, incarnation, clusterId, epoch, wallClock } = this.#options;
    const atMs = Math.round(wallClock());
    const name = backupName(clusterId(), backupNumber(epoch(), step), atMs);
    return { type: "claim", attempt: { name, node, incarnation, atMs } };
  }

  #failureOf(reason: string, node = this.#options.nodeId): BackupChange {
    return {
      type: "failed",
      failure: { node, atMs: Math.round(this.#options.wallClock()), reason },
    };
  }

  #isOwn(attempt: BackupAttempt | null): boolean {
    const { nodeId, incarnation } = this.#options;
    return attempt?.node === nodeId && attempt.incarnation === incarnation;
  }

  async #propose({ step }: BackupLedger, change: BackupChange): Promise<void> {
    this.#isProposing = true;
    try {
      await this.#options.propose({ type: "backup", ifStep: step, change });
    } catch (error) {
      this.#options.log.debug({ error }, "the ledger of backups could not be changed");
    } finally {
      this.#isProposing = false;
    }
  }

  #start<Value>(run: (work: Work) => Promise<Value>): Task<Value> {
    const task = new Task(this.#options.clock, run);
    this.#tasks += 1;
    void task.returned.then(() => (this.#tasks -= 1));
    return task;
  }

  async #take(
    { name, node, atMs }: BackupAttempt,
    ledger: BackupLedger,
    work: Work,
  ): Promise<RecordedBackup> {
    const { store, log, namespaces, onOmitted } = this.#options;
    const expected = namespaces();
    const stored = await store
      .write(name, this.#options.take(work.signal), work)
      .catch(async (error: unknown) => {
        // Each further attempt stores the intact keys again, which would fill the target.
        if (error instanceof PartlyStored) {
          await this.#deleteFailed(ledger, work);
        }
        throw error;
      });
    try {
      const { bytes, keys } = await store.verify(name, work);
      const target = store.targetOf(name);
      namespaces()
        .filter((each) => expected.includes(each) && !stored.includes(each))
        .forEach((each) => onOmitted(each, target));
      return { target, node, atMs, bytes, keys };
    } catch (error) {
      // It has a manifest, so it looks like a good backup. If this fails, retention deletes it.
      await store
        .delete(name, { ...work, signal: new AbortController().signal })
        .catch((error: unknown) => log.warn({ name, error }, "a failed backup was not deleted"));
      throw error;
    }
  }

  /** Deletes the earlier attempts that have no manifest. If that fails, retention does it later. */
  async #deleteFailed({ failedNames }: BackupLedger, work: Work): Promise<void> {
    const { store, log } = this.#options;
    try {
      for (const { name, state } of await store.list((it) => failedNames.includes(it), work)) {
        if (state === "incomplete") {
          await store.delete(name, work);
        }
      }
    } catch (error) {
      log.warn({ error }, "a failed backup was not deleted");
    }
  }

  async #deleteOld(newest: string, ledger: BackupLedger, work: Work): Promise<void> {
    const { store, keep, continuous, continuousMs: keepMs, log } = this.#options;
    const clusterId = this.#options.clusterId();
    const stored = await store.list((name) => numberOf(name, clusterId) !== null, work);
    const branch = branchIn(ledger) ?? firstBranch;
    const intervalMs = continuous.status()?.intervalMs ?? 0;
    const { needed, foreign, refusal } = await store.expireChains(
      { clusterId, branch, keepMs, intervalMs },
      work,
    );
    const errors: unknown[] = refusal ? [refusal] : [];
    const own = stored.filter(({ name }) => !foreign.includes(name));
    const old = expired(own, { clusterId, newest, failedNames: ledger.failedNames, keep });
    for (const name of old.filter((each) => !needed.includes(each))) {
      work.signal.throwIfAborted();
      // Continue after a failure, so that one undeletable backup does not block retention.
      await store.delete(name, work).then(
        () => log.info({ target: store.targetOf(name) }, "deleted an old backup"),
        (error: unknown) => errors.push(error),
      );
      work.onProgress();
    }
    if (errors.length > 0) {
      throw errors[0];
    }
  }
}
