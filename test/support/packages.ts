import { existsSync } from "node:fs";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { delimiter, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { limits } from "./limits.ts";
import { runWell } from "./run.ts";

export const root = fileURLToPath(new URL("../..", import.meta.url));

/**
 * Time limit of one program. An installation from a git URL is three jobs: it installs the tools,
 * compiles the package, and installs that.
 */
export const timeoutMs = 3 * limits.jobMs;

/** Whether to try every way of installing. */
export const triesAll = process.env["FLOTILLA_TEST_INSTALLS"] === "all";

/** Variables by which npm, the test runner and the user's settings would reach into a test. */
const inherited =
  /^(npm_(command|lifecycle_.*|package_.*|config_(loglevel|.*prefix))|INIT_CWD|NODE_(TEST_.*|COMPILE_CACHE)|FLOTILLA_.*)$/;

/** Returns the environment of a user's shell, in which `node` is the given program. */
export function shellWith(node = process.execPath): NodeJS.ProcessEnv {
  const own = Object.entries(process.env).filter(([name]) => !inherited.test(name));
  const path = (process.env["PATH"] ?? "").split(delimiter).filter((at) => !at.startsWith(root));
  return { ...Object.fromEntries(own), PATH: [dirname(node), ...path].join(delimiter) };
}

/** Runs npm in a folder, and resolves to its output. */
export function npm(cwd: string, ...args: readonly string[]): Promise<string> {
  const settings = {
    npm_config_allow_git: "all",
    npm_config_audit: "false",
    npm_config_prefer_offline: "true",
  };
  return runWell("npm", args, { cwd, env: { ...shellWith(), ...settings }, timeoutMs });
}

/** Creates an empty project in a new folder, and returns the folder. */
export async function emptyProject(folder: string, manifest: object = {}): Promise<string> {
  await mkdir(folder, { recursive: true });
  await writeFile(join(folder, "package.json"), JSON.stringify({ type: "module", ...manifest }));
  return folder;
}

/** Returns the files that an installed package lacks, of those that its README or `help` names. */
export async function missingPages(installed: string, help = ""): Promise<readonly string[]> {
  const readme = await readFile(join(installed, "README.md"), "utf8");
  const links = readme.match(/(?<=\]\(|src=")(?!https?:)[^)#"]+/g) ?? [];
  const pages = [...links, ...(help.match(/\bdocs\/[\w-]+\.md/g) ?? [])];
  return pages.filter((page) => !existsSync(join(installed, page)));
}

/** Returns the program of a version of Node.js. Installs it below `folder` if necessary. */
export async function nodeOfVersion(version: number | string, folder: string): Promise<string> {
  if (process.version.startsWith(`v${version}.`)) {
    return process.execPath;
  }
  const project = await emptyProject(join(folder, `node-${version}`), {
    allowScripts: { node: true },
  });
  await npm(project, "install", `node@${version}`);
  return join(project, "node_modules/node/bin/node");
}
