import { Refusal } from "./api.ts";

/** The clock and the output of a hook. */
export interface Pace {
  /** Time for which a hook waits without progress. */
  readonly stepMs: number;
  now(): number;
  pause(): Promise<void>;
  log(line: string): void;
}

/** The result of one look at the cluster. */
export type Step = "done" | { readonly did: string } | { readonly waitsFor: string };

/**
 * Calls `step` until it is done. Rejects after a `Refusal`, and if it does nothing for too long.
 * Other errors count as waiting, because servers restart during an upgrade.
 */
export async function repeat(pace: Pace, step: () => Promise<Step>): Promise<void> {
  let deadlineMs = pace.now() + pace.stepMs;
  let lastLine = "";
  for (;;) {
    const result = await step().catch((error: unknown): Step => {
      if (error instanceof Refusal) {
        throw error;
      }
      return { waitsFor: `an answer (${String(error)})` };
    });
    if (result === "done") {
      return;
    }
    const line = "did" in result ? result.did : `Waiting for ${result.waitsFor}`;
    if (line !== lastLine) {
      pace.log(line);
      lastLine = line;
    }
    if ("did" in result) {
      deadlineMs = pace.now() + pace.stepMs;
    } else if (pace.now() >= deadlineMs) {
      throw new Error(`Gave up waiting for ${result.waitsFor}`);
    }
    await pace.pause();
  }
}
