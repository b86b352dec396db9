import type { Experience } from "./honest-client.ts";
import type { TrialResult } from "./trial.ts";

/** Limits that must hold during every attack. */
export const promises = {
  peakMiB: 900,
  p99Ms: 250,
} as const;

/** The results of a case. */
export interface Judged {
  readonly name: string;
  readonly result: TrialResult;
}

/**
 * Returns a phrase for each broken promise. `isAlone` must be false if other programs use the
 * machine, too. Late answers, failed writes and elections are then ignored, because a busy machine
 * can cause them.
 */
export function brokenPromises(
  result: TrialResult,
  { isAlone }: { readonly isAlone: boolean },
): readonly string[] {
  const { peakMiB, lostNodes, lostKeys, elections, throughOther } = result;
  const rules: readonly (readonly [isBroken: boolean, what: string])[] = [
    [lostNodes.length > 0, `lost ${lostNodes.join(", ")}`],
    [lostKeys.length > 0, `lost acknowledged writes of ${lostKeys.join(", ")}`],
    [peakMiB > promises.peakMiB, `${peakMiB.toFixed(0)} MiB`],
    [isAlone && elections > 0, `${elections} elections`],
    [isAlone && throughOther.failures.size > 0, `failed writes: ${listOf(throughOther.failures)}`],
    [hasOnlyFailures(throughOther), "no writes through the other node"],
    [hasOnlyFailures(result.throughTarget), "no writes through the attacked node"],
    [
      isAlone && throughOther.p99Ms > promises.p99Ms,
      `p99 of writes ${throughOther.p99Ms.toFixed(0)} ms`,
    ],
  ];
  return rules.filter(([isBroken]) => isBroken).map(([, what]) => what);
}

/** Returns the results of all cases as a Markdown table. */
export function verdictTable(runs: readonly Judged[]): string {
  const rows = runs.map(({ name, result }) => {
    const { throughOther, throughTarget } = result;
    const broken = brokenPromises(result, { isAlone: true });
    return [
      name,
      result.peakMiB.toFixed(0),
      `${result.elections} / ${result.transfers}`,
      `${failuresOf(throughOther.failures)} of ${throughOther.writes}`,
      throughOther.p99Ms.toFixed(0),
      `${failuresOf(throughTarget.failures)} of ${throughTarget.writes}, ${throughTarget.p99Ms.toFixed(0)} ms`,
      listOf(new Map(Object.entries(result.answers))),
      broken.length === 0 ? "kept" : broken.join("; "),
    ];
  });
  return [columns, columns.map(() => "---"), ...rows]
    .map((cells) => `| ${cells.join(" | ")} |`)
    .join("\n");
}

const columns = [
  "case",
  "peak MiB",
  "elections / transfers",
  "failed writes",
  "p99, ms",
  "through the attacked node",
  "the attacker was answered",
  "promises",
];

function hasOnlyFailures({ writes, failures }: Experience): boolean {
  return failuresOf(failures) === writes;
}

function failuresOf(failures: ReadonlyMap<string, number>): number {
  return [...failures.values()].reduce((sum, count) => sum + count, 0);
}

function listOf(counts: ReadonlyMap<string, number>): string {
  const list = [...counts].map(([what, count]) => `${count} x ${what}`);
  return list.length === 0 ? "-" : list.join(", ");
}
