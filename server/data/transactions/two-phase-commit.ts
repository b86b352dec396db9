import type { ShardId } from "../../../cluster/types.ts";
import type { CommandOutcome, IdempotencyKey } from "../../../storage/commands/commands.ts";
import { withoutRecord } from "../../../storage/commands/outcome-codec.ts";
import type {
  TransactionAttempt,
  CommitDecision,
  DecideCommand,
  OperationOwner,
  BranchResult,
  PartVerdict,
} from "../../../storage/commands/transaction-commands.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import { answerOf } from "../../../storage/transactions/answers.ts";
import { errorDefinitions, isOfOutage, ServiceError } from "../../base/api/errors.ts";
import type { RequestContext, Served } from "../../base/api/service.ts";
import { noLeader, tooManyTransactions, tooMuchQueued } from "../../routing/failures.ts";
import type { Router } from "../../routing/router.ts";
import { allOf, type EvaluatedPart } from "./consistent-read.ts";
import type { TransactionFinisher } from "./finisher.ts";
import type { ShardPart, TransactionPlan } from "./plan.ts";

/** The parts of a node that an attempt uses. */
export interface CommitParts {
  readonly router: Pick<Router, "executeShard">;
  readonly finisher: Pick<TransactionFinisher, "finish" | "inquire">;
  readonly clock: () => number;
}

/** An attempt that has changed nothing, and that another attempt may replace. */
export class AttemptConflict {
  /** The client's error if there is no other attempt. */
  readonly error: ServiceError;
  /** The lowest stamp that the home shard accepts, if that was the reason. */
  readonly horizon: number;

  constructor(error: ServiceError, horizon = 0) {
    this.error = error;
    this.horizon = horizon;
  }

  /** Whether the key stays locked until a shard works again. */
  get isFinal(): boolean {
    return isOfOutage(this.error);
  }
}

/** Time that the last steps of a coordinator may take after its deadline. */
const lateMs = 500;

/** One attempt of a transaction; see README.md. */
export class TwoPhaseCommit {
  /** Resolves when the shards have been told the end, or could not be told. */
  finished: Promise<unknown> = Promise.resolve();
  readonly #parts: CommitParts;
  readonly #plan: TransactionPlan;
  readonly #attempt: TransactionAttempt;
  readonly #context: RequestContext;
  /** The shards that may have locked keys for this attempt. */
  readonly #locked = new Set<ShardId>();

  constructor(
    parts: CommitParts,
    plan: TransactionPlan,
    attempt: TransactionAttempt,
    context: RequestContext,
  ) {
    this.#parts = parts;
    this.#plan = plan;
    this.#attempt = attempt;
    this.#context = context;
  }

  /**
   * Prepares and decides. A step waits for locked keys only while the attempt holds no locks in a
   * higher shard, so waits never form a cycle. `inOrder` prepares one shard after the other, and
   * lets every step wait.
   */
  async run(
    inOrder: boolean,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome> | AttemptConflict> {
    const { home, others } = this.#plan;
    const isHomeLast = others.every(({ shard }) => shard < home.shard);
    let verdicts: ReadonlyMap<ShardPart, PartVerdict>;
    try {
      verdicts = inOrder
        ? await this.#prepareInOrder(isHomeLast && others.length > 0 ? others : [home, ...others])
        : new Map(await allOf(others.map((part) => this.#prepare(part, others.length === 1))));
    } catch (error) {
      this.#finish(null);
      return conflictOf(error);
    }
    const command: DecideCommand = {
      type: "txn_decide",
      attempt: this.#attempt,
      part: home.command,
      waits: isHomeLast,
      resource: this.#plan.resource,
      layout: this.#plan.layout,
      others: others.flatMap((part) => {
        const verdict = verdicts.get(part);
        return verdict === undefined ? [] : { shard: part.shard, verdict };
      }),
      isAbridged: false,
    };
    return this.#decide(command, idempotency);
  }

  /**
   * Lets the home keep the answer to a transaction that has failed without locks, or return the
   * answer that it has kept already. The decision has an empty part, and takes the home's verdict
   * like that of another shard. So it waits for no key, and can change none.
   */
  keepFailure(
    judged: readonly EvaluatedPart[],
    idempotency: IdempotencyKey,
  ): Promise<Served<CommandOutcome> | AttemptConflict> {
    const { layout, resource } = this.#plan;
    const shifted = (place: OperationOwner): OperationOwner => ({ ...place, part: place.part + 1 });
    const command: DecideCommand = {
      type: "txn_decide",
      attempt: this.#attempt,
      part: { type: "transaction", compares: [], success: [], failure: [] },
      waits: false,
      resource,
      layout: {
        ...layout,
        compares: layout.compares.map((part) => part + 1),
        success: layout.success.map(shifted),
        failure: layout.failure.map(shifted),
      },
      others: judged.map(({ part, value }) => ({ shard: part.shard, verdict: value.verdict })),
      isAbridged: false,
    };
    return this.#decide(command, idempotency);
  }

  async #prepareInOrder(parts: readonly ShardPart[]): Promise<ReadonlyMap<ShardPart, PartVerdict>> {
    const verdicts = new Map<ShardPart, PartVerdict>();
    for (const part of parts.toSorted((a, b) => a.shard - b.shard)) {
      verdicts.set(...(await this.#prepare(part, true)));
    }
    return verdicts;
  }

  async #prepare(part: ShardPart, waits: boolean): Promise<readonly [ShardPart, PartVerdict]> {
    const { router, clock } = this.#parts;
    const { shard } = part;
    const context = this.#context;
    // A retry between nodes gets no large answer. But a new command gets the same verdict again.
    for (let isRepeated = false; clock() < context.deadlineMs; isRepeated = true) {
      const patienceMs = Math.ceil(Math.max(0, context.deadlineMs - clock())) + lateMs;
      const step = { attempt: this.#attempt, part: part.command, waits, patienceMs };
      this.#locked.add(shard);
      const { value } = await router
        .executeShard(shard, { type: "txn_prepare", ...step }, context)
        .catch((error: unknown) => {
          if (!isRepeated && isRefusal(error)) {
            this.#locked.delete(shard);
          }
          throw error;
        });
      if (value.result.type === "prepared") {
        const { verdict } = value.result;
        const refusal = context.hold(verdict.success.bytes + verdict.failure.bytes);
        if (refusal !== null) {
          throw refusal;
        }
        return [part, verdict];
      }
      if (value.result.type !== "answer_not_kept") {
        throw tooManyTransactions(shard);
      }
    }
    throw noLeader(shard, null);
  }

  async #decide(
    command: DecideCommand,
    idempotency: IdempotencyKey | null,
  ): Promise<Served<CommandOutcome> | AttemptConflict> {
    const { home } = this.#attempt;
    let served: Served<CommandOutcome>;
    try {
      const sent = shortened(command, idempotency !== null);
      served = await this.#parts.router.executeShard(home, sent, this.#context, idempotency);
    } catch (error) {
      if (isRefusal(error)) {
        this.#finish(null);
        return conflictOf(error);
      }
      this.#inquire();
      throw error;
    }
    const { result } = served.value;
    if (result.type === "decided") {
      // The decision has unlocked the part of the home shard.
      this.#locked.delete(home);
      this.#finish({ succeeded: result.succeeded, revision: result.revision });
    } else if (result.type === "answer_not_kept") {
      // This attempt or an earlier request with the same Idempotency-Key has committed.
      this.#inquire();
    } else {
      this.#finish(null);
    }
    if (result.type === "too_many_transactions") {
      throw tooManyTransactions(home);
    }
    return result.type === "too_late"
      ? new AttemptConflict(tooMuchQueued(home), result.horizon)
      : { ...served, value: answerOf(command, served.value) };
  }

  #finish(commit: CommitDecision | null): void {
    const { trace } = this.#context;
    this.finished = this.#parts.finisher.finish(this.#attempt, [...this.#locked], commit, trace);
  }

  #inquire(): void {
    const { trace } = this.#context;
    this.finished = this.#parts.finisher.inquire(this.#attempt, [...this.#locked], trace);
  }
}

/** Returns whether an error of the router means that its command will never be applied. */
function isRefusal(error: unknown): boolean {
  return error instanceof ServiceError && errorDefinitions[error.code].applied === "no";
}

/** Returns the conflict that an error before the decision means. Throws any other error. */
function conflictOf(error: unknown): AttemptConflict {
  if (!(error instanceof ServiceError)) {
    throw error;
  }
  const { shard, leader = null } = error.options;
  // A shard applies nothing without a decision, even if it has prepared its part.
  if (error.code === "outcome_unknown" && shard !== undefined) {
    return new AttemptConflict(noLeader(shard, leader));
  }
  if (error.code === "key_locked") {
    return new AttemptConflict(error);
  }
  throw error;
}

/** Leaves out the results that the home shard would not keep, so that they do not enter its log. */
function shortened(command: DecideCommand, isKept: boolean): DecideCommand {
  const bytes = command.others.reduce(
    (sum, { verdict }) => sum + Math.max(verdict.success.bytes, verdict.failure.bytes),
    0,
  );
  if (isKept && bytes <= stateLimits.answerBytesMax) {
    return command;
  }
  const short = (trial: BranchResult): BranchResult => ({
    ...trial,
    results: isKept ? trial.results.map(withoutRecord) : [],
  });
  const others = command.others.map(({ shard, verdict }) => ({
    shard,
    verdict: { ...verdict, success: short(verdict.success), failure: short(verdict.failure) },
  }));
  return { ...command, others, isAbridged: true };
}
