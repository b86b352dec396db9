import { Revision } from "../../cluster/types.ts";
import type {
  CommandOutcome,
  CommandResult,
  KeyRecord,
  KeyRefusal,
  TransactionOperationResult,
} from "../commands/commands.ts";
import { asAbridged } from "../commands/outcome-codec.ts";
import type {
  CommitDecision,
  DecideCommand,
  TransactionLayout,
  BranchResult,
  PartVerdict,
} from "../commands/transaction-commands.ts";

/* Joins the verdicts of parts to the answer that one shard with all keys would give. */

type Results = readonly TransactionOperationResult[];

const aboutValues: readonly string[] = ["not_a_number", "value_too_large", "large_value"];

/** Returns the result that a part would have in one branch. */
export function branchResultOf(
  { success, failure }: PartVerdict,
  succeeded: boolean,
): BranchResult {
  return succeeded ? success : failure;
}

/** Returns whether all comparisons hold, or the reason why the transaction changes nothing. */
export function branchOf(
  layout: TransactionLayout,
  verdicts: readonly PartVerdict[],
  bytesMax: number,
): boolean | KeyRefusal {
  const next = counter();
  const holds = layout.compares.map((part) => verdicts[part]?.holds[next(part)]);
  const first = holds.findIndex((each) => each !== true);
  if (holds[first] === null || holds[first] === "large") {
    return { type: holds[first] === null ? "not_a_number" : "large_value" };
  }
  const succeeded = first < 0;
  const trials = verdicts.map((verdict) => branchResultOf(verdict, succeeded));
  const position = counter();
  const refusals = (succeeded ? layout.success : layout.failure).flatMap(({ part }) => {
    const refusal = trials[part]?.refusal;
    return position(part) === refusal?.at ? [refusal.result] : [];
  });
  const isTooLarge = trials.reduce((sum, { bytes }) => sum + bytes, 0) > bytesMax;
  // All conditions and fences are checked before any value.
  return (
    refusals.find(({ type }) => !aboutValues.includes(type)) ??
    refusals[0] ??
    (isTooLarge ? { type: "value_too_large", bytesMax } : succeeded)
  );
}

/** Returns the result of a transaction from the results of the chosen branch in each part. */
export function resultOf(
  layout: TransactionLayout,
  parts: readonly Results[],
  commit: CommitDecision,
): CommandResult {
  const { succeeded, revision } = commit;
  const next = counter();
  const results = (succeeded ? layout.success : layout.failure).flatMap(({ part, answers }) => {
    const result = parts[part]?.[next(part)];
    return answers && result !== undefined ? [withRevision(result, revision)] : [];
  });
  const [only] = results;
  return layout.isSingle && only !== undefined && only.type !== "get" && only.type !== "not_found"
    ? { ...only, revision }
    : { type: "transaction", succeeded, revision, results };
}

/** Returns the client's answer from the outcome of a decision. */
export function answerOf(
  { layout, others, isAbridged }: Pick<DecideCommand, "layout" | "others" | "isAbridged">,
  outcome: CommandOutcome,
): CommandOutcome {
  const { result } = outcome;
  if (result.type !== "decided") {
    return outcome;
  }
  const parts = others.map(({ verdict }) => branchResultOf(verdict, result.succeeded).results);
  const answer = { ...outcome, result: resultOf(layout, [result.results, ...parts], result) };
  return isAbridged || outcome.isAbridged ? asAbridged(answer) : answer;
}

/** Returns the newest revision of these verdicts. */
export function newestOf(verdicts: readonly PartVerdict[]): Revision {
  return Revision(verdicts.reduce((newest, { revision }) => Math.max(newest, revision), 0));
}

/** Puts the revision into a record that an earlier operation of the transaction has written. */
export function withRevision(
  result: TransactionOperationResult,
  revision: Revision,
): TransactionOperationResult {
  const filled = (record: KeyRecord): KeyRecord =>
    record.modRevision > 0
      ? record
      : {
          ...record,
          modRevision: revision,
          createRevision: record.createRevision > 0 ? record.createRevision : revision,
        };
  if (result.type === "get") {
    return { ...result, record: result.record && filled(result.record) };
  }
  if (result.type === "touch") {
    const touched = result.revision > 0 ? result : { ...result, revision };
    return result.record === undefined ? touched : { ...touched, record: filled(result.record) };
  }
  return "previous" in result && result.previous !== null
    ? { ...result, previous: filled(result.previous) }
    : result;
}

/** Returns a function that counts 0, 1, 2 for each part. */
function counter(): (part: number) => number {
  const counts: number[] = [];
  return (part) => {
    const count = counts[part] ?? 0;
    counts[part] = count + 1;
    return count;
  };
}
