import { assert } from "../../../cluster/assert.ts";
import type { CommandOutcome } from "../../../storage/commands/commands.ts";
import type { Query, QueryResultOf } from "../../../storage/commands/queries.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import {
  branchOf,
  newestOf,
  resultOf,
  branchResultOf,
} from "../../../storage/transactions/answers.ts";
import type { RequestContext, Served } from "../../base/api/service.ts";
import type { Router } from "../../routing/router.ts";
import type { ShardPart, TransactionPlan } from "./plan.ts";

/** The result that one shard's part of a transaction would have, found without locking keys. */
export interface EvaluatedPart extends Served<QueryResultOf<"txn_judge">> {
  readonly part: ShardPart;
}

/**
 * Runs a transaction that only reads, without a log entry. It reads every part, and then asks every
 * shard whether its part has changed. If none has, all were true between the two rounds. Resolves
 * to null if one has.
 */
export async function readConsistently(
  router: Pick<Router, "queryShard">,
  plan: TransactionPlan,
  context: RequestContext,
): Promise<Served<CommandOutcome> | null> {
  const judged = await judgeParts(router, plan, context);
  return (await isOneMoment(router, judged, context)) ? answerFrom(plan, judged) : null;
}

/** Asks each shard what its part would do now. The home comes first. */
export function judgeParts(
  router: Pick<Router, "queryShard">,
  { home, others }: TransactionPlan,
  context: RequestContext,
): Promise<readonly EvaluatedPart[]> {
  const judge = async (part: ShardPart): Promise<EvaluatedPart> => ({
    part,
    ...(await ask(router, part, { type: "txn_judge", part: part.command }, context)),
  });
  return allOf([home, ...others].map(judge));
}

/** Resolves to whether there was a moment at which all these verdicts were true. */
export async function isOneMoment(
  router: Pick<Router, "queryShard">,
  judged: readonly EvaluatedPart[],
  context: RequestContext,
): Promise<boolean> {
  // One state of one shard is one moment, unless a transaction is about to change it.
  if (judged.length > 1 || judged[0]?.value.isLocked === true) {
    const checks = await allOf(
      judged.map(({ part, value: { marks, appliedIndex: since } }) =>
        ask(router, part, { type: "txn_recheck", part: part.command, marks, since }, context),
      ),
    );
    if (!checks.every(({ value }) => value.isUnchanged)) {
      return false;
    }
  }
  return true;
}

/** Returns the answer to a transaction whose verdicts choose a branch without writes. */
export function answerFrom(
  { home, layout }: TransactionPlan,
  judged: readonly EvaluatedPart[],
): Served<CommandOutcome> {
  const [first] = judged;
  assert(first !== undefined, "a transaction has a home");
  const verdicts = judged.map(({ value }) => value.verdict);
  const revision = newestOf(verdicts);
  const succeeded = branchOf(layout, verdicts, stateLimits.transactionAnswerBytesMax);
  const result =
    typeof succeeded === "boolean"
      ? resultOf(
          layout,
          verdicts.map((verdict) => branchResultOf(verdict, succeeded).results),
          { succeeded, revision },
        )
      : succeeded;
  const value = { result, revision, replayed: false, isAbridged: false };
  return { value, shard: home.shard, servedBy: first.servedBy, stalenessMs: 0 };
}

function ask<Type extends Query["type"]>(
  router: Pick<Router, "queryShard">,
  { shard }: ShardPart,
  query: Query & { type: Type },
  context: RequestContext,
): Promise<Served<QueryResultOf<Type>>> {
  const served = router.queryShard(shard, query, { type: "linearizable" }, context);
  // A shard answers each query with a result of the same type.
  return served as Promise<Served<QueryResultOf<Type>>>;
}

/** Like `Promise.all`, but rejects only when nothing is left running. */
export async function allOf<T>(promises: readonly Promise<T>[]): Promise<readonly T[]> {
  return (await Promise.allSettled(promises)).map((each) => {
    if (each.status === "rejected") {
      throw each.reason;
    }
    return each.value;
  });
}
