import type { NodeId, ShardId } from "../../../cluster/types.ts";
import type { Command, CommandResult } from "../../../storage/commands/commands.ts";
import type {
  TransactionAttempt,
  CommitDecision,
} from "../../../storage/commands/transaction-commands.ts";
import type { LedgerRecord, TransactionLedger } from "../../../storage/transactions/ledger.ts";
import type { PreparedPart } from "../../../storage/transactions/rows.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { ownContext } from "../../base/api/service.ts";
import type { Router } from "../../routing/router.ts";
import type { ResolutionReporter } from "./resolutions.ts";

/** The dependencies of a `TransactionFinisher`. */
export interface TransactionFinisherOptions {
  readonly router: Pick<Router, "executeShard">;
  /** `nodeId/incarnation/instanceId` of this process. */
  readonly origin: string;
  /** Returns the shards that this node leads, with their open transactions. */
  readonly ledgers: () => Iterable<readonly [ShardId, TransactionLedger]>;
  readonly isReachable: (peer: NodeId) => boolean;
  /**
   * Returns whether a shard that existed at a revision is gone for ever. It was deleted without
   * open transactions, or a recovery has lost it.
   */
  readonly isGone: (shard: ShardId, revision: number) => boolean;
  readonly resolutions: Pick<ResolutionReporter, "add" | "tick">;
  readonly clock: () => number;
}

/** Time that each step gets. After a failure, the leaders of the shards take over. */
const stepMs = 10_000;
/** Age from which a home shard carries out a decision itself. */
const decisionTakeoverMs = 1000;
/** Time after which a failed resolution is tried again. */
const retryMs = 500;
/** Maximum number of resolutions that a node runs at a time. */
const resolvingMax = 256;

/**
 * Completes transactions after their clients have an answer, and those that their coordinators have
 * left open. It acts as the node, so a revoked token cannot leave one half applied.
 */
export class TransactionFinisher {
  readonly #options: TransactionFinisherOptions;
  /** The decisions that all their shards have carried out, by home shard. */
  readonly #finished = new Map<ShardId, string[]>();
  /** For each record of a ledger, the time before which no resolution begins. */
  readonly #dueMs = new WeakMap<object, number>();
  #resolving = 0;
  readonly #stop = new AbortController();

  constructor(options: TransactionFinisherOptions) {
    this.#options = options;
  }

  /** Tells these shards the decision. Resolves to whether all have carried it out. */
  async finish(
    { id, home }: Pick<TransactionAttempt, "id" | "home">,
    shards: readonly ShardId[],
    commit: CommitDecision | null,
    trace = "",
  ): Promise<boolean> {
    const command = { type: "txn_finish", id, commit } as const;
    const results = await Promise.all(shards.map((shard) => this.#send(shard, command, trace)));
    const isDone = results.every((result) => result?.type === "done");
    if (isDone && commit !== null) {
      const ids = this.#finished.get(home) ?? [];
      this.#finished.set(home, ids);
      ids.push(id);
    }
    return isDone;
  }

  /**
   * Asks the home shard, which aborts an undecided attempt, and tells these shards. Resolves to the
   * decision, or to null if home has not answered. A shard that was not told asks again by itself.
   *
   * `false` does not prove that the attempt was aborted: home forgets a decision when all shards
   * have carried it out. So a client must never be told.
   *
   * @param isOpen returns false if the shards have finished meanwhile. The result is then null.
   */
  async inquire(
    attempt: TransactionAttempt,
    shards: readonly ShardId[],
    trace = "",
    isOpen = (): boolean => true,
  ): Promise<boolean | null> {
    const result = await this.#send(attempt.home, { type: "txn_inquire", attempt }, trace);
    if (result?.type !== "inquired" || !isOpen()) {
      return null;
    }
    // Other shards may still need the decision, so it must not be forgotten here.
    const command = { type: "txn_finish", id: attempt.id, commit: result.commit } as const;
    await Promise.all(shards.map((shard) => this.#send(shard, command, trace)));
    return result.commit !== null;
  }

  /** Removes finished decisions, and resolves transactions that have been left open. */
  tick(): void {
    for (const [home, ids] of this.#finished) {
      void this.#send(home, { type: "txn_forget", ids }, "");
    }
    this.#finished.clear();
    this.#options.resolutions.tick();
    const nowMs = this.#options.clock();
    for (const [shard, { parts, decisions }] of this.#options.ledgers()) {
      for (const part of parts.values()) {
        if (this.#isOrphan(part, nowMs)) {
          const { attempt } = part;
          const isOpen = (): boolean => parts.has(attempt.id);
          this.#resolve(part, attempt.id, () => this.inquire(attempt, [shard], "", isOpen));
        }
      }
      for (const decision of decisions.values()) {
        const { id, shards, commit, sinceMs } = decision;
        if (nowMs - sinceMs < decisionTakeoverMs) {
          break;
        }
        const attempt = { id, home: shard };
        const push = async () => (await this.finish(attempt, shards, commit)) || null;
        this.#resolve(decision, id, push);
      }
    }
  }

  stop(): void {
    this.#stop.abort();
  }

  /** Returns whether the coordinator of a part has given up, has restarted or cannot be reached. */
  #isOrphan(
    { attempt: { id }, sinceMs, patienceMs }: LedgerRecord<PreparedPart>,
    nowMs: number,
  ): boolean {
    const { origin, isReachable } = this.#options;
    const node = id.slice(0, id.indexOf("/")) as NodeId;
    const isGone = origin.startsWith(`${node}/`) ? !id.startsWith(origin) : !isReachable(node);
    return isGone || nowMs - sinceMs > patienceMs;
  }

  #resolve(record: object, id: string, run: () => Promise<boolean | null>): void {
    const { clock, resolutions } = this.#options;
    if (this.#resolving >= resolvingMax || clock() < (this.#dueMs.get(record) ?? -Infinity)) {
      return;
    }
    this.#resolving += 1;
    this.#dueMs.set(record, Infinity);
    void run().then((isCommitted) => {
      this.#resolving -= 1;
      this.#dueMs.set(record, clock() + retryMs);
      if (isCommitted !== null) {
        resolutions.add(id, isCommitted ? "committed" : "aborted");
      }
    });
  }

  /** Resolves to null if the shard has not answered. */
  async #send(shard: ShardId, command: Command, trace: string): Promise<CommandResult | null> {
    const { router, clock } = this.#options;
    if (this.#stop.signal.aborted) {
      return null;
    }
    if (this.#options.isGone(shard, revisionOf(command))) {
      return command.type === "txn_inquire" ? { type: "inquired", commit: null } : { type: "done" };
    }
    const context = ownContext(clock() + stepMs, { signal: this.#stop.signal, trace });
    try {
      return (await router.executeShard(shard, command, context)).value.result;
    } catch (error) {
      if (error instanceof ServiceError) {
        return null;
      }
      throw error;
    }
  }
}

/** Returns a revision of the transaction to which a step belongs, or Infinity. */
function revisionOf(command: Command): number {
  if (command.type === "txn_inquire") {
    return command.attempt.stamp;
  }
  return (command.type === "txn_finish" ? command.commit?.revision : null) ?? Infinity;
}
