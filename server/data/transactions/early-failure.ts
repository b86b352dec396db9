import type { KeyRefusal, TransactionCommand } from "../../../storage/commands/commands.ts";
import type { QueryResultOf } from "../../../storage/commands/queries.ts";
import type { PartVerdict } from "../../../storage/commands/transaction-commands.ts";
import { stateLimits } from "../../../storage/state/state-limits.ts";
import { branchOf } from "../../../storage/transactions/answers.ts";
import { ServiceError } from "../../base/api/errors.ts";
import type { RequestContext } from "../../base/api/service.ts";
import type { LocalReads } from "../../routing/local-reads.ts";
import type { Router } from "../../routing/router.ts";
import { allOf, isOneMoment, type EvaluatedPart, judgeParts } from "./consistent-read.ts";
import type { ShardPart, TransactionPlan } from "./plan.ts";

/* Finds out without key locks that a transaction changes nothing; see README.md. */

/** The refusals that depend only on keys and locks, whose changes `isOneMoment` notices. */
const earlyRefusals: readonly KeyRefusal["type"][] = ["condition_failed", "lock_lost"];

/**
 * Returns whether the replicas on this node suggest that a transaction fails. They may lag, so that
 * proves nothing, but it costs no message.
 */
export async function seemsToFail(
  localReads: Pick<LocalReads, "hosts" | "read">,
  { home, others, writesOnFailure }: TransactionPlan,
  { deadlineMs, signal }: RequestContext,
): Promise<boolean> {
  // The verdicts are dropped at once, so they need no memory of the request.
  const readContext = { deadlineMs, signal, hold: () => null };
  const fails = async ({ shard, command }: ShardPart): Promise<boolean> => {
    const query = { type: "txn_judge", part: command } as const;
    const read = await localReads
      .read(shard, query, { type: "stale" }, readContext)
      .catch(asNoAnswer);
    if (read?.value.type !== "txn_judge" || isOutdated(read.value, command)) {
      return false;
    }
    const { holds, success } = read.value.verdict;
    return holds.includes(false) || isEarly(success.refusal?.result);
  };
  const parts = [home, ...others].filter(
    ({ shard, command }) => !writesOnFailure && isConditional(command) && localReads.hosts(shard),
  );
  return (await allOf(parts.map(fails))).includes(true);
}

/**
 * Resolves to the verdicts of a transaction if they prove that it fails, and changes nothing.
 * Resolves to `changed` if they say so but are not from one moment, and otherwise to `open`.
 */
export async function proveFailure(
  router: Pick<Router, "queryShard">,
  plan: TransactionPlan,
  context: RequestContext,
): Promise<readonly EvaluatedPart[] | "changed" | "open"> {
  const judged = await judgeParts(router, plan, context);
  const verdicts: readonly PartVerdict[] = judged.map(({ value }) => value.verdict);
  const branch = branchOf(plan.layout, verdicts, stateLimits.transactionAnswerBytesMax);
  const fails = typeof branch === "boolean" ? !branch && !plan.writesOnFailure : isEarly(branch);
  if (!fails) {
    return "open";
  }
  const isDecided = branch === false && judged.every(({ part }) => failsAlike(part.command));
  return isDecided || (await isOneMoment(router, judged, context)) ? judged : "changed";
}

/** The steps of the transaction may succeed although a replica on this node cannot be read. */
function asNoAnswer(error: unknown): null {
  if (error instanceof ServiceError) {
    return null;
  }
  throw error;
}

function isEarly(refusal: KeyRefusal | undefined): boolean {
  return refusal !== undefined && earlyRefusals.includes(refusal.type);
}

function isConditional({ compares, success }: TransactionCommand): boolean {
  return (
    compares.length > 0 ||
    success.some((each) => each.type !== "get" && (each.condition !== null || each.fence !== null))
  );
}

/** Returns whether the client may know a newer state than the replica, as after its own commit. */
function isOutdated(
  { isLocked, revision }: QueryResultOf<"txn_judge">,
  { compares }: TransactionCommand,
): boolean {
  return (
    isLocked || compares.some((each) => each.target === "mod_revision" && each.operand > revision)
  );
}

/**
 * Returns whether no state of a part changes the answer to a false comparison in another part. A
 * comparison of a value may end with an error.
 */
function failsAlike({ compares, failure }: TransactionCommand): boolean {
  return (
    failure.length === 0 &&
    compares.every(({ target }) => target !== "value" && target !== "number")
  );
}
