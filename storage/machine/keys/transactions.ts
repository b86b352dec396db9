import { type FeatureLevel, predates } from "../../../cluster/feature-level.ts";
import { unreachable } from "../../../cluster/assert.ts";
import type { Revision, ShardId } from "../../../cluster/types.ts";
import {
  type Compare,
  type CompareTarget,
  isGroup,
  type ResultOf,
  type TransactionCommand,
  type TransactionOperation,
} from "../../commands/commands.ts";
import type {
  CommitDecision,
  CompareResult,
  BranchResult,
} from "../../commands/transaction-commands.ts";
import { latin1Of } from "../../disk/key-ranges.ts";
import { withRevision } from "../../transactions/answers.ts";
import { partOf, type PreparedPart } from "../../transactions/rows.ts";
import type { JudgedPart } from "../../transactions/transaction-steps.ts";
import { type BranchPlan, planBranch, planDecided, refused, write } from "./branch-plan.ts";
import {
  type BranchOperation,
  isByHolder,
  isSpared,
  postpones,
  withHolders,
} from "../locks/claims.ts";
import { type KeyCommandsOptions, refusalOf, type WriteConditions } from "./key-commands.ts";
import type { StoredRecord } from "./key-record.ts";
import type { FoundKey } from "./key-table.ts";
import { integerOf } from "./value-changes.ts";

interface TransactionsOptions extends KeyCommandsOptions {
  /** Maximum size of all values that a transaction returns or updates, in bytes. */
  readonly transactionAnswerBytesMax: number;
  /** Returns this shard if events name their transaction, otherwise null. */
  readonly home: () => ShardId | null;
}

type Plan = BranchPlan<FoundKey>;

const noPlan: Plan = { refusal: null, results: [], bytes: 0, branch: [], writes: [] };

/**
 * Applies transactions. A branch runs once, in memory, which gives its plan: a refusal, or the
 * answer and the writes. Applying the plan only stores these writes, and decides nothing.
 */
export class Transactions {
  readonly #options: TransactionsOptions;
  readonly #find: (key: Uint8Array) => FoundKey;

  constructor(options: TransactionsOptions) {
    this.#options = options;
    this.#find = (key) => options.keys.find(key);
  }

  run(command: TransactionCommand): ResultOf<"transaction"> {
    const { nextRevision, features, home } = this.#options;
    const last = this.#compare(command.compares).at(-1);
    if (last === null || last === "large") {
      return { type: last === null ? "not_a_number" : "large_value" };
    }
    const succeeded = last ?? true;
    const plan = this.#plan(succeeded ? command.success : command.failure, features.level);
    if (plan.refusal !== null) {
      return plan.refusal.result;
    }
    // A transaction without changes uses up no revision.
    const revision = plan.writes.length > 0 ? nextRevision() : null;
    this.#apply(plan, revision ?? this.#options.revision(), home(), features.level);
    const answered = revision ?? this.#options.revision();
    const results = plan.results.map((result) => withRevision(result, answered));
    return { type: "transaction", succeeded, revision: answered, results };
  }

  /** Finds out what a part would do by the rules of a level, without changing anything. */
  judge(
    part: TransactionCommand,
    revision: Revision,
    level: FeatureLevel = this.#options.features.level,
  ): JudgedPart {
    const holds = this.#compare(part.compares);
    const success = holds.every((each) => each === true) ? this.#plan(part.success, level) : noPlan;
    const failure = this.#plan(part.failure, level);
    return {
      verdict: { revision, holds, success: resultOfPlan(success), failure: resultOfPlan(failure) },
      commit: (commit, home) => {
        const plan = commit.succeeded ? success : failure;
        this.#apply(plan, commit.revision, home, level);
        return plan.results.map((result) => withRevision(result, commit.revision));
      },
    };
  }

  /** Applies a branch of a prepared part, whose verdict had no refusal. */
  finish(prepared: PreparedPart, { succeeded, revision }: CommitDecision): void {
    const { features, locks } = this.#options;
    const part = partOf(prepared);
    const level = prepared.level ?? features.level;
    const plan = planDecided(succeeded ? part.success : part.failure, level, {
      level: features.level,
      find: this.#find,
      claimOf: (key) => locks.claimOf(key),
      lastClaimOf: (key) => locks.lastClaimOf(key),
    });
    this.#apply(plan, revision, prepared.attempt.home, level);
  }

  #plan(operations: readonly TransactionOperation[], level: FeatureLevel): Plan {
    if (operations.length === 0) {
      return noPlan;
    }
    const { keys, locks, transactionAnswerBytesMax: bytesMax } = this.#options;
    const branch = withHolders(operations, (key, isPostponed) =>
      isSpared(level, locks.claimOf(key), keys.find(key, false).record, isPostponed),
    );
    const refusal = this.#preconditionRefusal(branch);
    if (refusal !== null) {
      return refused(refusal, 0);
    }
    if (!predates(level, "job_starts") || !branch.some(({ spares }) => spares)) {
      return planBranch(branch, this.#find, bytesMax, (record) => keys.timed(record));
    }
    // The old rule adds up the sizes as if a spared key were deleted.
    const older = planBranch(operations, this.#find, bytesMax);
    return older.refusal
      ? older
      : { ...planBranch(branch, this.#find, Infinity), bytes: older.bytes };
  }

  #apply(plan: Plan, revision: Revision, home: ShardId | null, level: FeatureLevel): void {
    const { keys, locks } = this.#options;
    const mayPostpone = !predates(level, "job_starts");
    const run = (): void => {
      for (const planned of plan.writes) {
        const { operation } = planned;
        const found = planned.found ?? keys.find(operation.key);
        if (planned.value !== null && isByHolder(operation)) {
          const before = found.record?.modRevision;
          locks.wrote(operation.key, before, revision, mayPostpone && postpones(operation));
        }
        write(planned, found, revision, this.#options);
      }
    };
    if (home === null) {
      run();
    } else {
      keys.inTransaction(home, run);
    }
    this.#endClaims(plan.branch);
  }

  /** Returns whether each comparison holds, up to the first that does not; see `#holds`. */
  #compare(compares: readonly Compare[]): readonly CompareResult[] {
    const holds: CompareResult[] = [];
    for (const compare of compares) {
      holds.push(this.#holds(compare));
      if (holds.at(-1) !== true) {
        break;
      }
    }
    return holds;
  }

  #preconditionRefusal(branch: readonly BranchOperation[]): BranchResult["refusal"] {
    const { keys } = this.#options;
    // Check each fence only once, because the row of a lock can be large.
    const checked = new Set<string | null>();
    for (const [at, operation] of branch.entries()) {
      if (operation.type !== "get" && mayBeRefused(operation)) {
        const fence =
          operation.fence && `${operation.fence.token} ${latin1Of(operation.fence.lock)}`;
        const isChecked = checked.has(fence) && !isByHolder(operation);
        const unchecked = isChecked ? { ...operation, fence: null } : operation;
        checked.add(fence);
        const refusal = refusalOf(unchecked, keys.find(operation.key).record, this.#options);
        if (refusal !== null) {
          return { at, result: refusal };
        }
      }
    }
    return null;
  }

  /** Ends the claim of a deleted key, if an operation has the claim's token as its fence. */
  #endClaims(operations: readonly BranchOperation[]): void {
    const deletions = operations.filter(({ type }) => type === "delete");
    const deleted = new Set(deletions.map(({ key }) => latin1Of(key)));
    for (const operation of operations) {
      const fence = operation.type === "get" ? null : operation.fence;
      if (fence !== null && deleted.delete(latin1Of(fence.lock))) {
        const stays = deletions.some(({ key, spares }) => spares && isByHolder({ key, fence }));
        this.#options.locks.endClaim(fence.lock, fence, stays);
      }
    }
  }

  #holds(compare: Compare): CompareResult {
    const record = this.#options.keys.find(compare.key).record;
    const { target, operator, operand } = compare;
    if (record?.large !== undefined && (target === "value" || target === "number")) {
      return "large";
    }
    if (target === "value") {
      return record === null
        ? operator === "not_equal"
        : isOrdered(Buffer.compare(record.value, operand), operator);
    }
    if (target === "number") {
      const number = integerOf(record?.value ?? null);
      return number === null ? null : isOrdered(orderOf(number, operand), operator);
    }
    return isOrdered(numberOf(target, record) - operand, operator);
  }
}

function resultOfPlan({ refusal, results, bytes }: Plan): BranchResult {
  return { refusal, results, bytes };
}

function mayBeRefused({
  condition,
  fence,
  ttlMs = null,
  large,
  keepsDelay,
}: WriteConditions): boolean {
  return (
    condition !== null ||
    fence !== null ||
    isGroup(ttlMs) ||
    large !== undefined ||
    keepsDelay === true
  );
}

/** Returns the order of two numbers as -1, 0 or 1. */
function orderOf(a: bigint, b: bigint): number {
  return a === b ? 0 : a < b ? -1 : 1;
}

function numberOf(
  target: Exclude<CompareTarget, "value" | "number">,
  record: StoredRecord | null,
): number {
  switch (target) {
    case "version":
      return record?.version ?? 0;
    case "create_revision":
      return record?.createRevision ?? 0;
    case "mod_revision":
      return record?.modRevision ?? 0;
    case "exists":
      return record === null ? 0 : 1;
    default:
      return unreachable(target);
  }
}

/**
 * Returns whether a comparison holds.
 *
 * @param difference negative if the current value is less than the operand, 0 if they are equal,
 *   otherwise positive
 */
function isOrdered(difference: number, operator: Compare["operator"]): boolean {
  switch (operator) {
    case "equal":
      return difference === 0;
    case "not_equal":
      return difference !== 0;
    case "less":
      return difference < 0;
    case "greater":
      return difference > 0;
    case "at_most":
      return difference <= 0;
    case "at_least":
      return difference >= 0;
    default:
      return unreachable(operator);
  }
}
