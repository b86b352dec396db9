import type { Backup } from "../../../storage/backup/read.ts";
import type { Input } from "../input.ts";
import { note } from "../output.ts";

/** The signals that end a restore. */
export const restoreSignals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/** Returns the words that ask for a repetition. `latest` or `15m ago` would name another moment. */
export function sameCommand(input: Input, { manifest }: Backup): string {
  const isFixed = [undefined, manifest.taken_at].includes(input.text("at"));
  const moment = isFixed ? "" : `, with ${manifest.taken_at} as its value of --at`;
  return `run the same command again${moment}`;
}

/** Runs steps that change the cluster. A signal prints the advice, and then ends the process. */
export async function explainingSignals<T>(
  advice: () => string,
  steps: () => Promise<T>,
): Promise<T> {
  const onSignal = (signal: NodeJS.Signals): void => {
    note(`\nflotilla: the restore was interrupted. ${advice()}`);
    process.kill(process.pid, signal);
  };
  restoreSignals.forEach((signal) => process.once(signal, onSignal));
  try {
    return await steps();
  } finally {
    restoreSignals.forEach((signal) => process.off(signal, onSignal));
  }
}
