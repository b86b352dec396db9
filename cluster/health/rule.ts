import type { FindingText } from "./advice.ts";
import type { Situation } from "./situation.ts";

/** A row of the table of findings. */
export interface FindingRule {
  /**
   * - `outage`: keys cannot be used or trusted. Its severity is `problem`.
   * - `problem`: something is wrong now.
   * - `notice`: the cluster is changing, or a part of it is not known.
   * - `risk`: something can become wrong.
   */
  readonly level: "outage" | "problem" | "notice" | "risk";
  /** The description for the docs. */
  readonly meaning: string;
  /** The alert in deploy/prometheus that fires if the finding lasts. */
  readonly alert?: string;
  readonly find: (situation: Situation) => readonly FindingText[];
}

/** Returns one finding if its condition holds. */
export function when(isTrue: boolean, words: FindingText): readonly FindingText[] {
  return isTrue ? [words] : [];
}
