import type { Backup } from "../../../storage/backup/read.ts";
import { explainingSignals } from "../base/advice.ts";
import type { Input } from "../base/input.ts";

/** The signals that end a restore. */
export const restoreSignals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/** Returns the advice to repeat a command. It fixes `--at`, because `latest` would move on. */
export function sameCommand(input: Input, { manifest }: Backup): string {
  const isFixed = [undefined, manifest.taken_at].includes(input.text("at"));
  const moment = isFixed ? "" : `, with ${manifest.taken_at} as its value of --at`;
  return `run the same command again${moment}`;
}

/** Runs steps that change the cluster. A signal prints the advice, and then ends the process. */
export function explainingInterruption<T>(
  advice: () => string,
  steps: () => Promise<T>,
): Promise<T> {
  const text = (): string => `flotilla: the restore was interrupted. ${advice()}`;
  return explainingSignals(restoreSignals, text, steps);
}

/** Like `explainingInterruption`, for the commands that load no backup. */
export function explainingSignal<T>(advice: string, steps: () => Promise<T>): Promise<T> {
  const text = (): string => `flotilla: the command was interrupted. ${advice}`;
  return explainingSignals(restoreSignals, text, steps);
}
