import type { NodeId, ShardId } from "../../cluster/types.ts";
import { largeDescriptions, largeQueryForms } from "../../storage/commands/large-commands.ts";
import { stepDescriptions, stepQueryForms } from "../../storage/commands/transaction-commands.ts";
import type { HotKeys } from "./hot-keys.ts";
import type { Instruments } from "./instruments.ts";
import type { Metrics } from "./metrics.ts";
import { errorDefinitions } from "../base/api/errors.ts";
import type { LargeWork, TransactionOutcome, WorkObserver } from "../base/api/work-observer.ts";

const transactionSteps = new Set(Object.keys({ ...stepDescriptions, ...stepQueryForms }));
const largeSteps = new Set(Object.keys({ ...largeDescriptions, ...largeQueryForms }));
/** The results with which the cluster has failed. A missing key or a false condition is none. */
const failures: ReadonlySet<string> = new Set(
  Object.entries(errorDefinitions).flatMap(([code, { status }]) => (status >= 500 ? code : [])),
);

/** Records operations, proposals, forwarded requests and reads as metrics, and finds hot keys. */
export class WorkMetrics implements WorkObserver {
  readonly #into: Instruments;
  readonly #hotKeys: HotKeys;

  constructor(metrics: Metrics, hotKeys: HotKeys) {
    this.#hotKeys = hotKeys;
    this.#into = metrics.instruments;
    // Prometheus does not notice the first increase of a series that starts above zero.
    for (const outcome of ["committed", "aborted"]) {
      this.#into.transactions.inc({ outcome }, 0);
      this.#into.transactionResolutions.inc({ outcome }, 0);
    }
  }

  onOperation(op: string, consistency: string, result: string, durationMs: number): void {
    // A transaction counts as one operation, however many steps it takes.
    if (transactionSteps.has(op)) {
      this.#into.transactionSteps.inc({ step: op, result }, 1);
      return;
    }
    if (largeSteps.has(op)) {
      this.#into.largeSteps.inc({ step: op, result }, 1);
      return;
    }
    this.#into.operations.inc({ op, result }, 1);
    this.#into.operationSeconds.observe({ op, consistency }, durationMs / 1000);
    if (failures.has(result)) {
      this.#into.failedOperationSeconds.observe({ op }, durationMs / 1000);
    }
  }

  onValue(op: string, bytes: number): void {
    this.#into.valueBytes.observe({ op }, bytes);
  }

  onKey(shard: ShardId, key: Uint8Array): void {
    this.#hotKeys.note(shard, key);
  }

  onProposal(result: "applied" | "refused" | "dropped" | "unknown", durationMs: number): void {
    this.#into.proposals.inc({ result }, 1);
    if (result === "applied") {
      this.#into.commitSeconds.observe(durationMs / 1000);
    }
  }

  onForward(peer: NodeId, result: string): void {
    this.#into.forwardedRequests.inc({ peer, result }, 1);
  }

  onReadIndex(durationMs: number, failure: string | null): void {
    if (failure === null) {
      this.#into.readIndexSeconds.observe(durationMs / 1000);
    } else {
      this.#into.readIndexFailures.inc({ reason: failure }, 1);
    }
  }

  onTransaction(outcome: TransactionOutcome, shards: number): void {
    this.#into.transactions.inc({ outcome }, 1);
    this.#into.transactionShards.observe(shards);
  }

  onConflict(): void {
    this.#into.transactionConflicts.inc(1);
  }

  onResolved(outcome: "committed" | "aborted"): void {
    this.#into.transactionResolutions.inc({ outcome }, 1);
  }

  onJob(event: "taken" | "failed" | "dead_letter"): void {
    this.#into.queueEvents.inc({ event }, 1);
  }

  onBackup(result: "ok" | "failed"): void {
    this.#into.backupReads.inc({ result }, 1);
  }

  onLarge(work: LargeWork, amount: number): void {
    if (work === "uploaded" || work === "downloaded") {
      this.#into.largeBytes.inc({ direction: work === "uploaded" ? "in" : "out" }, amount);
    } else {
      const { largeCollected, largeSwept, largeLost } = this.#into;
      ({ collected: largeCollected, swept: largeSwept, lost: largeLost })[work].inc(amount);
    }
  }

  onArcMove(outcome: "done" | "cancelled" | "refused", keys: number, bytes: number): void {
    this.#into.arcMoves.inc({ outcome }, 1);
    if (outcome === "done") {
      this.#into.arcMovedKeys.inc(keys);
      this.#into.arcMovedBytes.inc(bytes);
    }
  }

  onArcPause(durationMs: number): void {
    this.#into.arcMovePauseSeconds.observe(durationMs / 1000);
  }

  onRevived(): void {
    this.#into.revivedShards.inc(1);
  }

  onBackupBytes(bytes: number): void {
    this.#into.backupReadBytes.inc(bytes);
  }

  onBackupPause(durationMs: number): void {
    this.#into.backupPauseSeconds.observe(durationMs / 1000);
  }

  onWrongMap(): void {
    this.#into.wrongShard.inc(1);
  }
}
