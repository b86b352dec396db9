import { spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { resetPipes } from "../../cluster/daemon/exit.ts";
import { checkPassedPaths } from "./base/descriptors.ts";
import { Exit, exitCodes } from "./base/failure.ts";
import type { Program } from "./commands.ts";

/** Oldest major version of Node.js that can run a node. It is supported from 22.18 on. */
const nodeVersionMin = 22;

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
  if (Number.parseInt(process.versions.node, 10) < nodeVersionMin) {
    const text =
      `this command needs Node.js ${nodeVersionMin}.18 or newer, and this is ${process.version}. ` +
      "Upgrade Node.js, or put this before the command: npx --package node@24 --";
    throw new Exit(exitCodes.error, text);
  }
  if (/^22\.(\d|1[0-7])\./.test(process.versions.node)) {
    console.error(
      `warning: this command needs Node.js 22.18 or newer, and this is ${process.version}`,
    );
  }
  checkPassedPaths(args, program.readsSettings ? process.env : {});
  const file = isClone ? program.path : program.path.replace(/\.\w+$/, ".js");
  const path = fileURLToPath(new URL(`../../${file}`, import.meta.url));
  const command = ["--max-semi-space-size=16", "--use-largepages=silent", path, ...args];
  if (process.platform !== "win32" && typeof process.execve === "function") {
    resetPipes([process.stdin, process.stdout, process.stderr]);
    // Node.js 22.18 would pass an empty environment by default.
    process.execve(process.execPath, [process.execPath, ...command], process.env);
  }
  const child = spawn(process.execPath, command, { stdio: "inherit" });
  const pass = (signal: NodeJS.Signals): void => void child.kill(signal);
  process.on("SIGINT", pass);
  process.on("SIGTERM", pass);
  const code = await new Promise<number | null>((resolve) => child.once("exit", resolve));
  throw new Exit(code ?? exitCodes.error);
}
