import { execFile } from "node:child_process";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { limits } from "../support/limits.ts";

const launcher = fileURLToPath(new URL("../../client/cli/flotilla.mjs", import.meta.url));

/** Returns a function that runs the command in a folder, with no other variables than these. */
export function flotillaWith(cwd: string, variables: Readonly<Record<string, string>> = {}) {
  const env = {
    FLOTILLA_CONTEXTS: join(cwd, "contexts.json"),
    FLOTILLA_TIMEOUT: `${limits.settleMs}ms`,
    ...variables,
  };
  return (...words: string[]) =>
    new Promise<{ code: number; stdout: string; stderr: string }>((resolve) => {
      execFile(process.execPath, [launcher, ...words], { cwd, env }, (error, stdout, stderr) =>
        resolve({ code: error === null ? 0 : Number(error.code ?? -1), stdout, stderr }),
      );
    });
}
