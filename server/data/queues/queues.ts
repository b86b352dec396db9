import type { Revision } from "../../../cluster/types.ts";
import { groupTtlMs, type IdempotencyKey } from "../../../storage/commands/commands.ts";
import type { QueueJobState } from "../../../storage/commands/job-state.ts";
import type { FailCommand, FailurePlan } from "../../../storage/commands/lock-commands.ts";
import { authorizeQueue } from "../../base/access/authorize.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { TakenKey, TakeRequest, WaitSignals } from "../../base/api/service.ts";
import type { WorkObserver } from "../../base/api/work-observer.ts";
import { afterWrite, isOfEarlierRequest } from "../../base/api/writes.ts";
import type { Call } from "../keyspace/call.ts";
import type { WriteCoalescer } from "../keyspace/write-coalescer.ts";
import type { OperationRule } from "../keyspace/rights-checker.ts";
import { type Keyspace, signalsOf } from "../keyspace/keyspace.ts";
import { checkedKey } from "../keyspace/limits.ts";
import { judgement } from "../keyspace/operations.ts";
import type { CommandAnswer } from "../keyspace/results.ts";
import { moveToDeadLetter, type ExhaustedJob } from "./dead-letters.ts";
import { checkPolicy, checkQueue } from "./policy.ts";
import type { TakeRequests } from "./take-requests.ts";

interface QueueServiceOptions {
  readonly keyspace: Keyspace;
  readonly takes: Pick<TakeRequests, "take">;
  readonly work?: Pick<WorkObserver, "onJob"> | null;
}

/** The options of a take that its client chooses. */
type Wanted = Omit<TakeRequest, keyof WaitSignals | "choices" | "moveToDeadLetter">;

/** The report of a failed attempt. */
export type JobFailure = Omit<FailCommand, "plan"> & Partial<Omit<FailurePlan, "lifeMs">>;

/** The answer to such a report. */
export interface FailedJob {
  readonly job: QueueJobState;
  readonly replayed: boolean;
  /** Whether the job's time to live ends before its next attempt. */
  readonly expiresFirst: boolean;
}

/**
 * Adds, takes, finishes and fails jobs, for every protocol. The keyspace checks the rights for
 * each step. Like its methods, these throw a `ServiceError`.
 */
export class QueueService {
  readonly #keyspace: Keyspace;
  readonly #checks: Keyspace["checks"];
  readonly #takes: QueueServiceOptions["takes"];
  readonly #work: QueueServiceOptions["work"];

  constructor({ keyspace, takes, work }: QueueServiceOptions) {
    this.#keyspace = keyspace;
    this.#checks = keyspace.checks;
    this.#takes = takes;
    this.#work = work;
  }

  /** Returns the key for a job: `prefix` and `name`, or the first key of this Idempotency-Key. */
  async keyOfNewJob(
    prefix: Uint8Array,
    name: Uint8Array,
    call: Call,
    idempotency: IdempotencyKey | null,
  ): Promise<Uint8Array> {
    checkQueue(prefix, this.#keyspace.limits);
    const key = checkedKey(Buffer.concat([prefix, name]), this.#keyspace.limits);
    if (idempotency === null) {
      return key;
    }
    const context = call.context();
    await this.#checks.readiness.wait(context);
    // A client that may not write the key must not fill the kept answers.
    await this.#checks.check({ ...judgement, key, fence: null }, context);
    const kept = await this.#keyspace.choicesOf(prefix, idempotency)?.keep([key], context);
    return kept?.choice[0] ?? key;
  }

  /** Takes the next key of a queue. Returns null if none has become free within `waitMs`. */
  async take(
    request: Omit<Wanted, "count">,
    call: Call,
    idempotency: IdempotencyKey | null = null,
  ): Promise<TakenKey | null> {
    const [taken = null] = await this.#take({ ...request, count: 1 }, call, idempotency);
    return taken;
  }

  /** Like `take`, for up to `count` keys. Each counts as an operation toward the user's limit. */
  async takeSeveral(request: Wanted, call: Call): Promise<readonly TakenKey[]> {
    const count = Math.min(request.count, call.meter?.operationsMax ?? Infinity);
    const taken = await this.#take({ ...request, count }, call, null);
    call.meter?.countOperations(Math.max(0, taken.length - 1));
    return taken;
  }

  async #take(
    request: Wanted,
    call: Call,
    idempotency: IdempotencyKey | null,
  ): Promise<readonly TakenKey[]> {
    checkQueue(request.prefix, this.#keyspace.limits);
    await this.#checks.readiness.wait(call.context());
    if (request.policy !== undefined) {
      checkedKey(request.policy.limit?.failed ?? request.prefix, this.#keyspace.limits);
      checkPolicy(request.prefix, request.policy);
    }
    const choices = this.#keyspace.choicesOf(request.prefix, idempotency);
    const moveExhausted = (taken: TakenKey): Promise<void> => this.#moveExhausted(taken, call);
    const waiting = { ...request, ...signalsOf(call), choices, moveToDeadLetter: moveExhausted };
    const taken = await this.#checks.checker.runWaiting(
      ruleOfTake(request),
      call.context(),
      waiting,
      (gone, present) => this.#takes.take({ ...waiting, gone }, present),
    );
    if (request.waitMs > 0 && taken.length === 0) {
      call.waitedInVain();
    }
    const { map } = this.#checks;
    for (const { key, token, record } of taken) {
      const revision = token > record.modRevision ? token : record.modRevision;
      call.saw({ shard: map.shardOf(key), lastMove: map.lastMove, value: { revision } });
      this.#work?.onJob("taken");
    }
    return taken;
  }

  /** Counts a failed attempt. After the last one, `job.deadLetter` is the new name of the job. */
  async fail(
    { isFinal = false, start = null, ...command }: JobFailure,
    call: Call,
    idempotency: IdempotencyKey | null = null,
  ): Promise<FailedJob> {
    const lifeMs = await this.#lifeOf(command.key, call);
    const hasPlan = isFinal || start !== null || lifeMs !== null;
    const planned = hasPlan ? { ...command, plan: { isFinal, start, lifeMs } } : command;
    const served = await this.#keyspace.execute(planned, call, idempotency);
    const { result, replayed } = served.value;
    const { job, createRevision } = result;
    if (!isOfEarlierRequest(served, idempotency)) {
      this.#work?.onJob("failed");
    }
    if (job.deadLetter === null) {
      return { job, replayed, expiresFirst: lifeMs !== null && job.delayMs >= lifeMs };
    }
    const exhausted = { ...command, createRevision, deadLetter: job.deadLetter };
    const deadLetter = await this.#moveToDeadLetter(exhausted, call).catch((error: unknown) => {
      throw afterWrite("the job has no attempt left, and a later take will move it", error);
    });
    // The failure has counted even if a write has replaced the job since, and a repetition says so.
    return { job: { ...job, deadLetter }, replayed, expiresFirst: false };
  }

  /** Returns the rest of a job's own time to live. That of a TTL group is usually renewed. */
  async #lifeOf(key: Uint8Array, call: Call): Promise<number | null> {
    const query = { type: "get", key } as const;
    const { record } = (
      await call.asNode((own) => this.#keyspace.query(query, { type: "linearizable" }, own))
    ).value;
    const lifeMs = record?.ttlMs === groupTtlMs ? null : (record?.expiresInMs ?? null);
    return lifeMs === null ? null : Math.floor(lifeMs);
  }

  /** Deletes a job if its claim still has this token. */
  finish(
    key: Uint8Array,
    token: Revision,
    call: Call,
    idempotency: IdempotencyKey | null = null,
    coalescer?: WriteCoalescer,
  ): Promise<CommandAnswer<"delete">> {
    const fence = { lock: key, token };
    const request = { type: "delete", key, condition: null, fence, wantPrevious: false } as const;
    return (coalescer ?? this.#keyspace).execute(request, call, idempotency);
  }

  async #moveExhausted({ key, token, record }: TakenKey, call: Call): Promise<void> {
    const { createRevision, job } = record;
    try {
      await this.#moveToDeadLetter(
        { key, token, createRevision, deadLetter: job?.deadLetter ?? key },
        call,
      );
    } catch (error) {
      // The job returns when its claim expires. Until then, takes get the other jobs.
      if (!(error instanceof ServiceError)) {
        throw error;
      }
    }
  }

  /** Moves a job to its dead letter as the node. The rights were checked when it was taken. */
  #moveToDeadLetter(job: ExhaustedJob, call: Call): Promise<Uint8Array | null> {
    return call.asNode((own) =>
      moveToDeadLetter(this.#keyspace, job, own, () => this.#work?.onJob("dead_letter")),
    );
  }
}

function ruleOfTake({ prefix, policy }: Pick<TakeRequest, "prefix" | "policy">): OperationRule {
  return {
    name: "take",
    targets: () => [{ type: "prefix", name: prefix }],
    check: (principal) => authorizeQueue(principal, prefix, policy?.limit?.failed),
  };
}
