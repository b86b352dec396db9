import { describeFailure, Exit } from "./failure.ts";
import { note } from "./output.ts";

/** Returns a failure with the same exit code, whose last line says how to go on. */
export function advised(error: unknown, advice: string): Exit {
  const { code, text } = describeFailure(error);
  return new Exit(code, `${text}\n${advice}`);
}

/** Runs steps. Meanwhile, each of these signals prints a text, and then ends the process. */
export async function explainingSignals<T>(
  signals: readonly NodeJS.Signals[],
  text: () => string,
  steps: () => Promise<T>,
): Promise<T> {
  const stopListening = (): void => signals.forEach((each) => process.off(each, onSignal));
  const onSignal = (signal: NodeJS.Signals): void => {
    note(`\n${text()}`);
    stopListening();
    process.kill(process.pid, signal);
  };
  signals.forEach((each) => process.on(each, onSignal));
  try {
    return await steps();
  } finally {
    stopListening();
  }
}
