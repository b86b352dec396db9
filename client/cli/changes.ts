import { readFileSync } from "node:fs";
import type { Comparison, Operation } from "../operations.ts";
import { Entry } from "../values.ts";
import { Exit, exitCodes } from "./failure.ts";
import { UsageError, type Input } from "./input.ts";
import { entryJson } from "./keys.ts";
import { printJson } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Runs a transaction that is written in JSON. */
export async function txn(input: Input, { client }: Connection): Promise<void> {
  const text = readFileSync(input.args[0] === undefined ? 0 : input.args[0], "utf8");
  const { compare = [], success, failure = [] } = transactionOf(text);
  const result = await client.txn({ compare, success, failure });
  printJson({
    succeeded: result.succeeded,
    revision: result.revision,
    results: result.results.map((each) => (each instanceof Entry ? entryJson(each) : each)),
  });
  if (!result.succeeded) {
    throw new Exit(exitCodes.preconditionFailed);
  }
}

interface TransactionText {
  readonly compare?: readonly Comparison[];
  readonly success: readonly Operation[];
  readonly failure?: readonly Operation[];
}

function transactionOf(text: string): TransactionText {
  let document: unknown;
  try {
    document = JSON.parse(text);
  } catch (error) {
    throw new UsageError(`the transaction is not valid JSON: ${String(error)}`);
  }
  if (typeof document !== "object" || document === null || !("success" in document)) {
    throw new UsageError("the transaction has no `success`, the operations to run");
  }
  // The server checks the members of the operations.
  return document as TransactionText;
}
