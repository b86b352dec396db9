import { misspelledVariables } from "../../cluster/daemon/unknown-names.ts";
import { type Input, UsageError } from "./base/input.ts";
import { commonOptions } from "./commands.ts";

/** Refuses a near miss of a variable that the command reads, unless an option takes its place. */
export function checkVariables(input: Input): void {
  const options = new Map([
    ...Object.keys(commonOptions).map((flags) => [variableOf(flags), nameOf(flags)] as const),
    ["FLOTILLA_CONTEXTS", ""],
    ["FLOTILLA_HTTP_PORT", "endpoints"],
    ["FLOTILLA_BACKUP_KEY_FILE", "keyFile"],
  ]);
  const hasOption = (variable: string): boolean => input.isTyped(options.get(variable) ?? "");
  const refusals = misspelledVariables(process.env, [...options.keys()], hasOption);
  if (refusals.length > 0) {
    throw new UsageError(refusals.join("\n"));
  }
}

function nameOf(flags: string): string {
  return /--([a-z]+)/.exec(flags)?.[1] ?? "";
}

/** Returns the variable of a common option. */
export function variableOf(flags: string): string {
  return `FLOTILLA_${nameOf(flags).toUpperCase()}`;
}
