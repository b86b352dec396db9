import { Revision, type ShardId } from "../../../cluster/types.ts";
import { keysOf } from "../../../storage/commands/command-table.ts";
import type {
  Command,
  CommandOutcome,
  IdempotencyKey,
} from "../../../storage/commands/commands.ts";
import { ServiceError } from "../../base/api/errors.ts";
import { limitText } from "../../base/api/limits.ts";
import type { RequestContext, Served } from "../../base/api/service.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import type { Timers } from "../../base/runtime/timers.ts";
import { isKeyMoving, keyLocked, lockWaitMs } from "../../routing/failures.ts";
import type { LocalReads } from "../../routing/local-reads.ts";
import type { Router } from "../../routing/router.ts";
import type { CoordinatedRun } from "../keyspace/gatekeeper.ts";
import type { ShardMap } from "../keyspace/shard-rules.ts";
import { answerFrom, readConsistently } from "./consistent-read.ts";
import { proveFailure, seemsToFail } from "./early-failure.ts";
import type { TransactionFinisher } from "./finisher.ts";
import { onlyReads, type TransactionPlan, planOf, type MultiShardCommand } from "./plan.ts";
import { Rivals, contestedKeysOf } from "./rivals.ts";
import { AttemptConflict, TwoPhaseCommit } from "./two-phase-commit.ts";

/** The dependencies of a `TransactionCoordinator`. */
export interface TransactionCoordinatorOptions {
  readonly router: ShardMap & Pick<Router, "executeShard" | "queryShard">;
  readonly localReads: Pick<LocalReads, "hosts" | "read">;
  readonly finisher: Pick<TransactionFinisher, "finish" | "inquire">;
  /** `nodeId/incarnation/instanceId` of this process. */
  readonly origin: string;
  /** Returns the newest revision that this node has heard of. */
  readonly floor: () => Revision;
  /** Returns the error for a shard that has lost its majority, otherwise null. */
  readonly lossOf: (shard: ShardId) => ServiceError | null;
  /** Returns the time that a sync of a shard's majority takes. */
  readonly syncMsOf: (shard: ShardId) => number;
  readonly clock: () => number;
  readonly timers: Timers;
  readonly work: Pick<
    WorkObserver,
    "onKey" | "onOperation" | "onTransaction" | "onConflict"
  > | null;
}

/** Maximum time for which one attempt keeps keys locked, unless a shard has no majority. */
const attemptMsMax = 10_000;
/** Number of syncs that an attempt gets in addition. Each of its rounds takes up to three. */
const attemptSyncs = 9;
/** Maximum number of attempts with locks that a node has not finished. */
const openAttemptsMax = 2048;
/** Maximum number of transactions with locks that one client runs on a node. */
const clientTransactionsMax = 512;
/** Number of times that a transaction without writes tries to read without locks. */
const unlockedReadsMax = 4;
/** Time that must be left for another attempt. */
const attemptMsMin = 200;
/** Maximum number of attempts. A leader with full queues refuses each of them at once. */
const attemptsMax = 16;
/** Number of checks without a proof of failure, after which a transaction takes locks anyway. */
const checksMax = 4;

/** Runs transactions over several shards, on the node that the client has asked. */
export class TransactionCoordinator {
  readonly #options: TransactionCoordinatorOptions;
  /** The number of transactions in progress of each client. */
  readonly #running = new Map<string, number>();
  readonly #rivals: Rivals;
  #open = 0;
  #attempts = 0;
  #horizon = Revision(0);

  constructor(options: TransactionCoordinatorOptions) {
    this.#options = options;
    this.#rivals = new Rivals(options.timers);
  }

  /** See `GatekeeperOptions.coordinate`. */
  readonly coordinate = (command: Command, hasIdempotencyKey: boolean): CoordinatedRun | null => {
    if (!maySpread(command)) {
      return null;
    }
    const { router } = this.#options;
    // Only the log can keep an answer.
    const isRead = command.type === "transaction" && !hasIdempotencyKey && onlyReads(command);
    if (!isRead && new Set(keysOf(command).map((key) => router.shardOf(key))).size < 2) {
      return null;
    }
    const plan = planOf(command, router);
    return (context, idempotency) => this.#run({ command, isRead }, plan, context, idempotency);
  };

  /** Resolves to the outcome that the command would have on one shard with all its keys. */
  async #run(
    { command, isRead }: { readonly command: MultiShardCommand; readonly isRead: boolean },
    first: TransactionPlan,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    const { router, clock, work } = this.#options;
    const startedMs = clock();
    const patientUntilMs = startedMs + lockWaitMs(context.deadlineMs - startedMs);
    let [plan, result] = [first, "internal"];
    work?.onKey(plan.home.shard, plan.resource);
    try {
      for (let moves = 0; ; moves++) {
        try {
          const read = isRead ? await this.#read(plan, context) : null;
          const served = read ?? (await this.#limited(plan, context, idempotency));
          const shards = [plan.home, ...plan.others].map(({ shard }) => shard);
          result = served.value.result.type;
          work?.onTransaction(read === null ? outcomeOf(served.value) : "read", shards.length);
          return { ...served, shards, ...(router.lastMove > 0 && { lastMove: router.lastMove }) };
        } catch (error) {
          if (
            !isKeyMoving(error) ||
            clock() >= patientUntilMs ||
            context.signal?.aborted === true
          ) {
            throw error;
          }
        }
        await router.pauseForMove(moves);
        plan = planOf(command, router);
      }
    } catch (error) {
      result = error instanceof ServiceError ? error.code : result;
      const isUnknown = !(error instanceof ServiceError) || error.code === "outcome_unknown";
      work?.onTransaction(isUnknown ? "unknown" : "aborted", plan.others.length + 1);
      throw error;
    } finally {
      work?.onOperation(command.type, "linearizable", result, clock() - startedMs);
    }
  }

  async #read(
    plan: TransactionPlan,
    context: RequestContext,
  ): Promise<Served<CommandOutcome> | null> {
    for (let tries = 0; tries < unlockedReadsMax; tries++) {
      const served = await readConsistently(this.#options.router, plan, context);
      if (served !== null) {
        return served;
      }
      this.#options.work?.onConflict();
    }
    return null;
  }

  async #limited(
    plan: TransactionPlan,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    const client = context.principal.user ?? context.client ?? "";
    const running = this.#running.get(client) ?? 0;
    if (running >= clientTransactionsMax) {
      const detail = `this client is at its limit: ${limitText("clientTransactions", clientTransactionsMax)}`;
      throw new ServiceError("client_limit", detail, { retryAfterMs: 1000 });
    }
    this.#running.set(client, running + 1);
    try {
      return await this.#failOrCommit(plan, context, idempotency);
    } finally {
      const left = (this.#running.get(client) ?? 1) - 1;
      if (left === 0) {
        this.#running.delete(client);
      } else {
        this.#running.set(client, left);
      }
    }
  }

  /** Takes key locks only if no rival is running, and nothing proves that the transaction fails. */
  async #failOrCommit(
    plan: TransactionPlan,
    context: RequestContext,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome>> {
    const { router, localReads, clock } = this.#options;
    const patientUntilMs = clock() + lockWaitMs(context.deadlineMs - clock());
    const contested = contestedKeysOf(plan);
    let isInDoubt = await seemsToFail(localReads, plan, context);
    for (let checks = 0; checks < checksMax;) {
      const rival = isInDoubt ? null : this.#rivals.wait(contested);
      if (!isInDoubt && rival === null) {
        break;
      }
      if (rival !== null && (clock() >= patientUntilMs || context.signal?.aborted === true)) {
        throw keyLocked(plan.home.shard, null);
      }
      // A rival that hangs does not count, or a slow cluster would let a whole crowd take locks.
      if (rival === null || (await rival)) {
        checks += 1;
      }
      const proof = await proveFailure(router, plan, context);
      if (typeof proof !== "string") {
        return idempotency === null
          ? answerFrom(plan, proof)
          : this.#attempt(plan, context, (commit) => commit.keepFailure(proof, idempotency));
      }
      isInDoubt = proof === "changed";
    }
    const remove = this.#rivals.add(contested);
    try {
      return await this.#attempt(plan, context, (it, inOrder) => it.run(inOrder, idempotency));
    } finally {
      remove();
    }
  }

  /** Makes attempts until one ends without a conflict, or the time is over. */
  async #attempt(
    plan: TransactionPlan,
    context: RequestContext,
    run: (
      commit: TwoPhaseCommit,
      inOrder: boolean,
    ) => Promise<Served<CommandOutcome> | AttemptConflict>,
  ): Promise<Served<CommandOutcome>> {
    const { clock, work } = this.#options;
    for (let attempts = 1; ; attempts++) {
      const inOrder = attempts > 1;
      const commit = this.#begin(plan, context);
      const ended = await run(commit, inOrder).finally(() => {
        void commit.finished.then(() => (this.#open -= 1));
      });
      if (!(ended instanceof AttemptConflict)) {
        return ended;
      }
      work?.onConflict();
      this.#horizon = Revision(Math.max(this.#horizon, ended.horizon));
      const isOver = context.deadlineMs - clock() < attemptMsMin && inOrder;
      if (isOver || attempts === attemptsMax || ended.isFinal || context.signal?.aborted === true) {
        throw ended.error;
      }
    }
  }

  #begin(plan: TransactionPlan, context: RequestContext): TwoPhaseCommit {
    const { router, finisher, origin, floor, lossOf, clock } = this.#options;
    // Locking keys for a transaction that cannot end would only keep others from them.
    for (const { shard } of [plan.home, ...plan.others]) {
      const loss = lossOf(shard);
      if (loss !== null) {
        throw loss;
      }
    }
    if (this.#open >= openAttemptsMax) {
      const detail = `this node is at its limit: ${limitText("transactions", openAttemptsMax)}; nothing was done`;
      throw new ServiceError("overloaded", detail, { retryAfterMs: 1000, limit: "transactions" });
    }
    this.#open += 1;
    this.#attempts += 1;
    const stamp = Revision(Math.max(floor(), this.#horizon));
    const attempt = { id: `${origin}/${this.#attempts}`, stamp, home: plan.home.shard };
    const shards = [plan.home, ...plan.others].map(({ shard }) => shard);
    const limitMs = attemptMsMax + attemptSyncs * Math.max(...shards.map(this.#options.syncMsOf));
    const deadlineMs = Math.min(context.deadlineMs, clock() + limitMs);
    const parts = { router, finisher, clock };
    return new TwoPhaseCommit(parts, plan, attempt, { ...context, deadlineMs });
  }
}

function maySpread(command: Command): command is MultiShardCommand {
  switch (command.type) {
    case "transaction":
      return true;
    case "put":
    case "delete":
    case "increment":
    case "append":
      return command.fence !== null;
    default:
      return false;
  }
}

function outcomeOf({ result, replayed }: CommandOutcome): "committed" | "refused" | "replayed" {
  const isApplied = ["transaction", "put", "delete", "update"].includes(result.type);
  return replayed ? "replayed" : isApplied ? "committed" : "refused";
}
