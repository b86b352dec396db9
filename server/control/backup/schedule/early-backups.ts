import { basename } from "node:path";
import type { RecordedBackup } from "../../../../storage/commands/backup-ledger.ts";
import type { LedgerObserver } from "./ledger-observer.ts";
import type { BackupStore, Work } from "./store.ts";
import type { Task } from "./task.ts";

/** The dependencies of `EarlyBackups`. */
export interface EarlyBackupsOptions {
  readonly timeoutMs: number;
  /** Returns a revision that only backups after the last whole restore reach. 0 without one. */
  readonly restoredRevision: () => number;
  /** Returns whether clients have written to a shard of this node. */
  readonly isWritten: () => boolean;
  readonly store: BackupStore;
  readonly observer: LedgerObserver;
}

/** Age from which an empty backup of a cluster with data is followed by another one. */
const emptyMs = 30_000;

/**
 * Decides whether a backup is due before its interval has passed. After its start and after a
 * restore, a node checks whether its target has the last backup, with the present data. Each reason
 * gives a node one attempt, so nodes with different or broken targets cannot take turns for ever.
 */
export class EarlyBackups {
  readonly #options: EarlyBackupsOptions;
  readonly #start: (run: (work: Work) => Promise<boolean>) => Task<boolean>;
  /** The `restoredRevision` for which this node has found a backup, or has leased one. */
  #settledRevision = -1;
  #check: { readonly subject: string; readonly task: Task<boolean> } | null = null;
  #hasFollowedEmpty = false;

  /** `start` runs work on the target. */
  constructor(
    options: EarlyBackupsOptions,
    start: (run: (work: Work) => Promise<boolean>) => Task<boolean>,
  ) {
    this.#options = options;
    this.#start = start;
  }

  /** Returns whether a backup should follow `last` now. Call it only while no work runs. */
  isDue(last: RecordedBackup): boolean {
    const revision = this.#options.restoredRevision();
    if (revision === this.#settledRevision) {
      return this.#followsEmpty(last);
    }
    const subject = `${revision} ${last.target}`;
    if (this.#check?.subject !== subject) {
      this.#check = { subject, task: this.#start((work) => this.#isCovered(last, revision, work)) };
    }
    const result = this.#check.task.poll(this.#options.timeoutMs);
    if (result?.type === "done" && result.value) {
      this.#settledRevision = revision;
      return false;
    }
    // If the target cannot be read, the attempt reports why.
    return result !== null;
  }

  /** Returns why the check of the target has been given up, once. Call it while work runs. */
  stall(): string | null {
    const result = this.#check?.task.poll(this.#options.timeoutMs);
    if (result?.type !== "failed") {
      return null;
    }
    this.#check = null;
    return result.reason;
  }

  /** Must be called when this node begins the backup after `last`. */
  onAttempt(last: RecordedBackup | null): void {
    this.#settledRevision = this.#options.restoredRevision();
    this.#hasFollowedEmpty ||= last !== null && this.#followsEmpty(last);
    this.#check = null;
  }

  stop(): void {
    this.#check?.task.cancel("the node was stopped");
  }

  /** A new cluster saves its empty store before an import or the first clients fill it. */
  #followsEmpty(last: RecordedBackup): boolean {
    const { observer, isWritten } = this.#options;
    return (
      last.keys === 0 && !this.#hasFollowedEmpty && observer.ageMs(last) >= emptyMs && isWritten()
    );
  }

  async #isCovered(last: RecordedBackup, revision: number, work: Work): Promise<boolean> {
    const { store } = this.#options;
    const stored = await store.list((name) => name === basename(last.target), work);
    return stored.some((each) => each.state === "complete" && each.revision >= revision);
  }
}
