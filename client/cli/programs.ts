import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { resetPipes } from "../../cluster/daemon/exit.ts";
import { checkPassedPaths } from "./base/descriptors.ts";
import { Exit, exitCodes } from "./base/failure.ts";
import type { Program } from "./commands.ts";

const isClone = import.meta.url.endsWith(".ts");

/** Returns the version of this package. */
export function packageVersion(): string {
  // The compiled files are one level deeper, in dist/.
  const path = isClone ? "../../package.json" : "../../../package.json";
  return String(JSON.parse(readFileSync(new URL(path, import.meta.url), "utf8")).version);
}

/**
 * Replaces this process by another program of this package. The server is a separate program, so
 * that the client does not load the server's modules.
 */
export async function execProgram(program: Program, args: readonly string[]): Promise<void> {
  checkPassedPaths(args, program.readsSettings ? process.env : {});
  const file = isClone ? program.path : program.path.replace(/\.\w+$/, ".js");
  const path = fileURLToPath(new URL(`../../${file}`, import.meta.url));
  const command = ["--max-semi-space-size=16", path, ...args];
  if (process.platform !== "win32" && typeof process.execve === "function") {
    resetPipes([process.stdin, process.stdout, process.stderr]);
    process.execve(process.execPath, [process.execPath, ...command]);
  }
  const child = spawn(process.execPath, command, { stdio: "inherit" });
  const pass = (signal: NodeJS.Signals): void => void child.kill(signal);
  process.on("SIGINT", pass);
  process.on("SIGTERM", pass);
  const code = await new Promise<number | null>((resolve) => child.once("exit", resolve));
  throw new Exit(code ?? exitCodes.error);
}
