import { inspect } from "node:util";
import { sweep } from "../sweep.ts";
import type { SweepOptions } from "../sweep.ts";
import { Violation } from "../violation.ts";
import type { SeedResult } from "../worlds.ts";
import { drawOddScenario, drawScenario } from "./scenario.ts";
import type { Report } from "./report.ts";
import { runSecondFaults } from "./second-faults.ts";
import { Simulation } from "./simulation.ts";
import { Trace } from "./trace.ts";

/** The result of a run, in a form that can be sent to another process. */
export interface NodeResult extends SeedResult {
  readonly events: number;
  readonly done: number;
  readonly failed: number;
  readonly unknown: number;
  readonly undecided: number;
  readonly watched: number;
  readonly digests: number;
  readonly backups: number;
  readonly odd: Report["odd"];
  readonly faults: Readonly<Record<string, number>>;
  /** Hash of all events. Two runs of the same seed must have the same hash. */
  readonly traceHash: string;
}

/** The result of a sweep. */
export interface SweepSummary {
  readonly seeds: number;
  readonly failures: readonly NodeResult[];
  readonly events: number;
  readonly operations: { readonly done: number; readonly failed: number; readonly unknown: number };
  readonly undecided: number;
  readonly watched: number;
  readonly digests: number;
  readonly backups: number;
  readonly odd: Report["odd"];
  readonly faults: ReadonlyMap<string, number>;
}

/** Runs all seeds of a range in several processes. */
export async function sweepNodes(options: SweepOptions<NodeResult>): Promise<SweepSummary> {
  return summaryOf(await sweep("node", options));
}

/** Runs one seed in this process. */
export async function runSeed(
  seed: number,
  isOdd = false,
  onLine?: (line: string) => void,
): Promise<NodeResult> {
  const scenario = isOdd ? drawOddScenario(seed) : drawScenario(seed);
  const report = await new Simulation(scenario, onLine).run();
  const result = resultOf(report);
  return isOdd || result.failure !== null ? result : withSecondFaults(result, onLine);
}

/** Runs the second cluster of a seed, and adds its outcome to the result of the first. */
async function withSecondFaults(
  result: NodeResult,
  onLine: (line: string) => void = () => {},
): Promise<NodeResult> {
  const trace = new Trace(60, onLine);
  const faults = { ...result.faults };
  let failure: string | null = null;
  try {
    await runSecondFaults({
      seed: result.seed,
      note: (nowMs, what) => trace.note(nowMs, what),
      onFault: (kind) => (faults[`job:${kind}`] = (faults[`job:${kind}`] ?? 0) + 1),
    });
  } catch (error) {
    const violation =
      error instanceof Violation ? error : new Violation("no-surprise", inspect(error));
    failure = violation.stack ?? violation.message;
  }
  const traceHash = `${result.traceHash} ${trace.hash}`;
  return { ...result, faults, failure, traceHash, tail: failure === null ? [] : trace.tail };
}

function resultOf(report: Report): NodeResult {
  const { failure, tail, events, operations, undecided, watched, faults, scenario } = report;
  const { digests, backups, odd, traceHash } = report;
  return {
    seed: scenario.seed,
    failure: failure === null ? null : (failure.stack ?? failure.message),
    tail: failure === null ? [] : tail,
    events,
    ...operations,
    undecided,
    watched,
    digests,
    backups,
    odd,
    faults: Object.fromEntries(faults),
    traceHash,
  };
}

/** Implements `World.summarise` of ../worlds.ts. */
export function summarise(results: readonly NodeResult[]): readonly string[] {
  const summary = summaryOf(results);
  const { done, failed, unknown } = summary.operations;
  const faults = [...summary.faults].sort().map(([kind, times]) => `${kind} ${times}`);
  const [first] = results;
  return [
    `operations: ${done} done, ${failed} refused, ${unknown} unknown; ${summary.undecided} histories undecided`,
    `${summary.events} events; ${summary.watched} changes watched; ${summary.digests} digests told; ` +
      `${summary.odd.made} replicas made to differ, ${summary.odd.found} findings of who`,
    `${summary.backups} backups checked`,
    `faults: ${faults.join(", ")}`,
    ...(results.length === 1 ? [`trace ${first?.traceHash}`] : []),
  ];
}

function summaryOf(results: readonly NodeResult[]): SweepSummary {
  const operations = { done: 0, failed: 0, unknown: 0 };
  const faults = new Map<string, number>();
  for (const { done, failed, unknown, faults: counts } of results) {
    operations.done += done;
    operations.failed += failed;
    operations.unknown += unknown;
    for (const [kind, count] of Object.entries(counts)) {
      faults.set(kind, (faults.get(kind) ?? 0) + count);
    }
  }
  return {
    seeds: results.length,
    failures: results.filter(({ failure }) => failure !== null).sort((a, b) => a.seed - b.seed),
    events: results.reduce((sum, { events }) => sum + events, 0),
    operations,
    undecided: results.reduce((sum, { undecided }) => sum + undecided, 0),
    watched: results.reduce((sum, { watched }) => sum + watched, 0),
    digests: results.reduce((sum, { digests }) => sum + digests, 0),
    backups: results.reduce((sum, { backups }) => sum + backups, 0),
    odd: {
      made: results.reduce((sum, { odd }) => sum + odd.made, 0),
      found: results.reduce((sum, { odd }) => sum + odd.found, 0),
    },
    faults,
  };
}
