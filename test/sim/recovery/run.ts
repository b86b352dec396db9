import type { SeedResult } from "../worlds.ts";
import { Disaster } from "./disaster.ts";

/** The result of a run, in a form that can be sent to another process. */
export interface RecoveryRun extends SeedResult {
  readonly notes: readonly string[];
}

/** Runs one seed in this process. */
export async function runSeed(seed: number): Promise<RecoveryRun> {
  const disaster = await Disaster.start(seed);
  const failure = await disaster.run().then(
    () => null,
    (error: unknown) => {
      const cause = error instanceof Error && error.cause instanceof Error ? error.cause : error;
      return cause instanceof Error ? (cause.stack ?? cause.message) : String(cause);
    },
  );
  const { notes } = disaster;
  return { seed, failure, tail: failure === null ? [] : notes, notes };
}

/** Implements `World.summarise` of ../worlds.ts. */
export function summarise(results: readonly RecoveryRun[]): readonly string[] {
  const counts = Map.groupBy(
    results.flatMap(({ notes }) => notes),
    (note) => note,
  );
  return [...counts].map(([note, { length }]) => `${note}: ${length}`).sort();
}
