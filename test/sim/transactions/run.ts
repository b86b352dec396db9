import { Violation } from "../violation.ts";
import type { SeedResult } from "../worlds.ts";
import { type Observer, Trial } from "./trial.ts";

/** The result of a run, in a form that can be sent to another process. */
export interface TransactionsRun extends SeedResult {
  /** Numbers of faults and answers, by `group: kind`. */
  readonly counts: Readonly<Record<string, number>>;
}

const tailEvents = 40;

/** Runs one seed in this process. */
export function runSeed(
  seed: number,
  _isOdd = false,
  onLine: (line: string) => void = () => {},
): Promise<TransactionsRun> {
  return runTrial(seed, (observer) => Trial.start(seed, observer), onLine);
}

/** Runs the trial of a seed, and collects its events and counts. */
export async function runTrial(
  seed: number,
  start: (observer: Observer) => Promise<Pick<Trial, "run" | "fail">>,
  onLine: (line: string) => void,
): Promise<TransactionsRun> {
  const counts: Record<string, number> = {};
  const lines: string[] = [];
  const note = (atMs: number, what: string): void => {
    lines.push(`${atMs.toFixed(1)} ${what}`);
    onLine(lines.at(-1) ?? "");
  };
  const count = (group: string, kind: string): void => {
    counts[`${group}: ${kind}`] = (counts[`${group}: ${kind}`] ?? 0) + 1;
  };
  const trial = await start({ count, note });
  process.on("unhandledRejection", trial.fail);
  const failure = await trial.run().then(() => null, describe);
  process.off("unhandledRejection", trial.fail);
  return { seed, failure, tail: failure === null ? [] : lines.slice(-tailEvents), counts };
}

function describe(error: unknown): string {
  const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
  const detail = cause instanceof Error ? cause.stack : String(cause);
  return `Violation: ${cause instanceof Violation ? cause.message : `no surprise: ${detail}`}`;
}

/** Implements `World.summarise` of ../worlds.ts. */
export function summarise(results: readonly TransactionsRun[]): readonly string[] {
  const totals = new Map<string, number>();
  for (const [name, count] of results.flatMap(({ counts }) => Object.entries(counts))) {
    totals.set(name, (totals.get(name) ?? 0) + count);
  }
  const groups = Map.groupBy([...totals.keys()].sort(), (name) => name.split(": ")[0]);
  return [...groups].map(([group, names]) => {
    const kinds = names.map((name) => `${name.split(": ")[1]} ${totals.get(name)}`);
    return `${group}: ${kinds.join(", ")}`;
  });
}
