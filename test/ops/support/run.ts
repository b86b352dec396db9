import { execFile } from "node:child_process";

/** The output and the exit code of a program. */
export interface Ended {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs a program. Resolves to its output and exit code, even if the program fails. */
export function run(
  program: string,
  args: readonly string[],
  options: { readonly cwd?: string; readonly env?: NodeJS.ProcessEnv; readonly timeoutMs: number },
): Promise<Ended> {
  const { cwd, env, timeoutMs } = options;
  return new Promise((resolve) => {
    execFile(
      program,
      args,
      { cwd, env, timeout: timeoutMs, maxBuffer: 64 * 2 ** 20 },
      (error, stdout, stderr) => {
        const code = error === null ? 0 : typeof error.code === "number" ? error.code : 1;
        const reason = error?.killed ? `no end after ${timeoutMs} ms\n` : "";
        resolve({ code, stdout, stderr: reason + (stderr || (error?.message ?? "")) });
      },
    );
  });
}

/** Runs a program and resolves to its output. Rejects if the program fails. */
export async function runWell(
  program: string,
  args: readonly string[],
  options: { readonly cwd?: string; readonly env?: NodeJS.ProcessEnv; readonly timeoutMs: number },
): Promise<string> {
  const { code, stdout, stderr } = await run(program, args, options);
  if (code !== 0) {
    throw new Error(`${program} ${args.join(" ")} ended with ${code}: ${stderr || stdout}`);
  }
  return stdout;
}
