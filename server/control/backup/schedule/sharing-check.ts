import { basename } from "node:path";
import type { RecordedBackup } from "../../../../storage/commands/backup-ledger.ts";
import type { EarlyBackupsOptions } from "./early-backups.ts";
import type { Work } from "./store.ts";
import type { Task } from "./task.ts";

type SharingOptions = Pick<EarlyBackupsOptions, "timeoutMs" | "store"> & { clock: () => number };

const pollMs = 10_000;
/** Network file systems may show a new folder only after a minute. */
const giveUpMs = 65_000;

/** Checks whether the target of this node has the backups that other nodes take. */
export class SharingCheck {
  readonly #options: SharingOptions;
  readonly #start: (run: (work: Work) => Promise<boolean>) => Task<boolean>;
  #check: { readonly target: string; readonly task: Task<boolean> } | null = null;
  /** The last backup that this node has found, or has reported as missing. */
  #settled = "";
  #dueMs = -Infinity;
  /** The time since which every check has missed its backup. */
  #missedMs = Infinity;

  /** `start` runs work on the target. */
  constructor(
    options: SharingOptions,
    start: (run: (work: Work) => Promise<boolean>) => Task<boolean>,
  ) {
    this.#options = options;
    this.#start = start;
  }

  /** Returns, once for each backup, why this node lacks it. Call it only while no work runs. */
  problemOf({ target, node }: RecordedBackup): string | null {
    const { store, clock, timeoutMs } = this.#options;
    const result = this.#check?.target === target ? this.#check.task.poll(timeoutMs) : null;
    this.#check = null;
    if (result?.type === "done") {
      this.#missedMs = result.value ? Infinity : Math.min(this.#missedMs, clock());
      const isLacking = clock() - this.#missedMs >= giveUpMs;
      this.#settled = result.value || isLacking ? target : this.#settled;
      return isLacking
        ? `its target lacks ${target}, which ${node} has written. If the nodes do not share their target, the backups are lost with their machines`
        : null;
    }
    if (target !== this.#settled && clock() >= this.#dueMs) {
      this.#dueMs = clock() + pollMs;
      const isIt = (name: string): boolean => name === basename(target);
      const task = this.#start(async (work) => (await store.list(isIt, work)).length > 0);
      this.#check = { target, task };
    }
    return null;
  }

  stop(): void {
    this.#check?.task.cancel("the node was stopped");
  }
}
