// This file is plain JavaScript, because npm runs it with the user's version of Node.js.
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";

/** The top folder of the repository. */
export const root = resolve(fileURLToPath(new URL("../..", import.meta.url)));

/** Runs a program in the top folder. Ends this process if the program fails. */
export function runOrExit(program, args) {
  // Standard output belongs to npm: `npm pack` prints the name of the tarball there.
  const { status, error } = spawnSync(program, args, { cwd: root, stdio: ["ignore", 2, 2] });
  if (status !== 0) {
    console.error(`${[program, ...args].join(" ")} failed${error ? `: ${error.message}` : ""}`);
    process.exit(status ?? 1);
  }
}

/** Compiles a TypeScript project. Installs the compiler first if it is missing. */
export function compile(project, ...options) {
  const compiler = join(root, "node_modules/typescript/bin/tsc");
  if (!existsSync(compiler)) {
    // The npm that runs this script passes its options on, such as --global and --omit=dev.
    const here = ["--global=false", "--location=project", `--prefix=${root}`, "--dry-run=false"];
    const quiet = ["--no-audit", "--no-fund", "--loglevel=error"];
    // The binary of esbuild is an optional dependency.
    const kinds = ["--include=dev", "--include=optional"];
    runOrExit("npm", ["ci", ...kinds, "--ignore-scripts", ...here, ...quiet]);
  }
  runOrExit(process.execPath, [compiler, "-p", join(root, project), ...options]);
}
