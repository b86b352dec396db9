import type { Config } from "./config.ts";
import { planMemory } from "./memory-plan.ts";
import { memoryBudgetMin } from "./processes.ts";

const MiB = 2 ** 20;

/** Returns the budgets of each of `count` processes on a machine with `memoryBytes`. */
export function budgetsOf(machine: Config, count: number, memoryBytes: number): Partial<Config> {
  const { given, logDiskBytes, backupFeedBytes } = machine;
  const part = (bytes: number): number => Math.floor(bytes / count);
  const share = given.has("memoryBudget")
    ? part(machine.memoryBudget)
    : Math.min(machine.memoryBudget, part(memoryBytes));
  // Directories beyond `--processes` must start even if the budget has no room for them.
  const memoryBudget = Math.max(memoryBudgetMin, share);
  return {
    ...planMemory(memoryBudget),
    memoryBudget,
    logDiskBytes: part(logDiskBytes),
    backupFeedBytes: part(backupFeedBytes),
  };
}

/** Returns a warning if `count` processes plan with more memory than the machine has, or null. */
export function memoryWarning(machine: Config, count: number, memoryBytes: number): string | null {
  // The system rounds a limit down to whole pages.
  const limitMiB = Math.ceil(memoryBytes / MiB);
  const text = `too little memory: the limit is ${limitMiB}MiB, but`;
  if (count * memoryBudgetMin > limitMiB * MiB) {
    return `${text} each process needs 512MiB`;
  }
  return machine.given.has("memoryBudget") && machine.memoryBudget > limitMiB * MiB
    ? `${text} --memory-budget is higher, so load can get the node killed`
    : null;
}
