import { limits } from "../../support/limits.ts";
import { run } from "../../support/run.ts";

/**
 * Returns the reason why a program cannot run on this machine, or null if it can. The program
 * counts as installed if it succeeds with `args`. `.ci/run` must install `debianPackage`.
 */
export async function whyNoProgram(
  program: string,
  debianPackage = program,
  args: readonly string[] = ["--version"],
): Promise<string | null> {
  const { code } = await run(program, args, { timeoutMs: limits.settleMs });
  return code === 0 ? null : `${program} needs Debian's package ${debianPackage}`;
}
