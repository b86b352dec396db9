import { runTrial, type TransactionsRun } from "../transactions/run.ts";
import { Trial } from "./trial.ts";

export { summarise } from "../transactions/run.ts";

/** Runs one seed in this process. */
export function runSeed(
  seed: number,
  _isOdd = false,
  onLine: (line: string) => void = () => {},
): Promise<TransactionsRun> {
  return runTrial(seed, (observer) => Trial.start(seed, observer), onLine);
}
