import { execFile, spawn, type SpawnOptionsWithoutStdio } from "node:child_process";
import { once } from "node:events";
import type { TestContext } from "node:test";
import { eventually } from "./eventually.ts";
import { limits } from "./limits.ts";

/** The output and the exit code of a program. Without an exit code, -1, and `stderr` says why. */
export interface Ended {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

export interface RunOptions {
  readonly cwd?: string;
  readonly env?: NodeJS.ProcessEnv;
  readonly timeoutMs?: number;
}

/** Runs a program. Resolves to its output and exit code, even if the program fails. */
export function run(
  program: string,
  args: readonly string[],
  options: RunOptions = {},
): Promise<Ended> {
  const { cwd, env, timeoutMs } = options;
  return new Promise((resolve) => {
    execFile(
      program,
      args,
      { cwd, env, timeout: timeoutMs, maxBuffer: 64 * 2 ** 20 },
      (error, stdout, stderr) => {
        const code = error === null ? 0 : typeof error.code === "number" ? error.code : -1;
        const reason = error?.killed ? `no end after ${timeoutMs} ms\n` : "";
        resolve({ code, stdout, stderr: reason + (error && code < 0 ? error.message : stderr) });
      },
    );
  });
}

/** Runs a program and resolves to its output. Rejects if the program fails. */
export async function runWell(program: string, args: readonly string[], options?: RunOptions) {
  const { code, stdout, stderr } = await run(program, args, options);
  if (code !== 0) {
    throw new Error(`${program} ${args.join(" ")} ended with ${code}: ${stderr || stdout}`);
  }
  return stdout;
}

/** Starts a program, and kills it at the end of the test. `said` has both of its outputs. */
export function launch(
  context: TestContext,
  program: string,
  args: readonly string[],
  options?: SpawnOptionsWithoutStdio,
) {
  const child = spawn(program, args, options);
  const kill = () => child.kill("SIGKILL");
  context.after(kill);
  const says = (text: string, timeoutMs: number = limits.jobMs): Promise<true> =>
    eventually(
      text,
      timeoutMs,
      async () => launched.said.includes(text) || Promise.reject(new Error(launched.said)),
    );
  const launched = { child, kill, says, said: "", stderr: "", ended: once(child, "close") };
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => (launched.said += text));
  }
  child.stderr.on("data", (text: string) => (launched.stderr += text));
  return launched;
}
