import type { SpawnOptionsWithoutStdio } from "node:child_process";
import { join } from "node:path";
import type { TestContext } from "node:test";
import type { TestCluster } from "./cluster.ts";
import { limits } from "./limits.ts";
import { launch, run, type RunOptions } from "./run.ts";

/** The command `flotilla` as users start it. */
export const launcher = join(import.meta.dirname, "../../client/cli/flotilla.mjs");

/** The command without its launcher. */
export const commandSource = join(import.meta.dirname, "../../client/cli/main.ts");

/** Returns the variable that keeps the command's contexts in a folder. */
export const contextsIn = (folder: string) => ({
  FLOTILLA_CONTEXTS: join(folder, "contexts.json"),
});

/** Like `contextsIn`, with a time limit that suits a busy machine. */
export function environmentIn(folder: string) {
  return { ...contextsIn(folder), FLOTILLA_TIMEOUT: `${limits.settleMs}ms` };
}

/** Returns variables with which the command takes these four ports for 8080 to 8083. */
export function localPortsAt([usual, ...dev]: readonly number[]) {
  const source = import.meta.resolve("../../client/cli/connect/local-nodes.ts");
  const code = `import { devPorts } from "${source}"; devPorts.splice(0, 3, ${dev.join()});`;
  return {
    FLOTILLA_HTTP_PORT: String(usual),
    NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(code)}`,
  };
}

/** Runs the command to its end. */
export function runFlotilla(words: readonly string[], options?: RunOptions) {
  return run(process.execPath, [launcher, ...words], options);
}

/** Starts the command, and kills it at the end of the test. */
export function launchFlotilla(
  context: TestContext,
  words: readonly string[],
  options: SpawnOptionsWithoutStdio,
) {
  return launch(context, process.execPath, [launcher, ...words], options);
}

/** Runs the command with the addresses of all nodes of a cluster. */
export function runOn({ urls, directory }: TestCluster, words: readonly string[], variables = {}) {
  const env = { ...process.env, ...environmentIn(directory), FLOTILLA_ENDPOINTS: urls.join() };
  return runFlotilla(words, { env: { ...env, ...variables } });
}

/** Returns a function that runs the command in a folder, with no other variables than these. */
export function flotillaWith(cwd: string, variables: Readonly<Record<string, string>> = {}) {
  const env = { ...environmentIn(cwd), ...variables };
  return (...words: string[]) => runFlotilla(words, { cwd, env });
}
