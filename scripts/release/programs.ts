import { execFile, spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { endChild } from "../lib/end-child.ts";

/** Variables by which `npm run` and the user's own cluster would reach into a check. */
const inherited =
  /^(npm_(command|lifecycle_.*|package_.*|config_(loglevel|.*prefix))|INIT_CWD|FLOTILLA_.*|HELM_KUBE.*)$/;

const env = {
  ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !inherited.test(name))),
  // From npm 12 on, an installation from a git URL needs this.
  npm_config_allow_git: "all",
  npm_config_audit: "false",
  npm_config_fund: "false",
};

const programMs = 30 * 60_000;
const waitMs = 180_000;

/** Runs a program in a folder, and resolves to its output. Rejects with its errors if it fails. */
export async function run(cwd: string, program: string, ...args: string[]): Promise<string> {
  const options = { cwd, env, timeout: programMs, maxBuffer: 64 * 2 ** 20 };
  try {
    return (await promisify(execFile)(program, args, options)).stdout.trim();
  } catch (error) {
    const { message, stdout = "" } = error as Error & { readonly stdout?: string };
    throw new Error(`${message}\n${stdout.slice(-4000)}`.trim(), { cause: error });
  }
}

/** A program that runs in the background until it is disposed of, or until this process ends. */
export interface Background extends AsyncDisposable {
  /** Waits until `check` resolves to true. Rejects if the program ends or takes too long. */
  until(check: (output: string) => boolean | Promise<boolean>): Promise<void>;
}

/** Starts a program in a folder. */
export function start(cwd: string, program: string, ...args: string[]): Background {
  const child = spawn(program, args, { cwd, env, stdio: ["ignore", "pipe", "pipe"] });
  let output = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.setEncoding("utf8").on("data", (text: string) => (output += text));
  }
  child.on("error", (error) => (output += error.message));
  process.once("exit", () => child.kill());
  return {
    async until(check) {
      const deadline = performance.now() + waitMs;
      while (!(await check(output))) {
        if (child.exitCode !== null || child.signalCode !== null || performance.now() > deadline) {
          throw new Error(`${program} has not become ready:\n${output.slice(-4000)}`);
        }
        await sleep(500);
      }
    },
    [Symbol.asyncDispose]: () => endChild(child, "SIGTERM"),
  };
}

/** Resolves to whether a promise is fulfilled. */
export function succeeds(work: Promise<unknown>): Promise<boolean> {
  return work.then(
    () => true,
    () => false,
  );
}

/** Throws unless a check has found what it expects. */
export function expectEqual(what: string, found: unknown, expected: string): void {
  if (found !== expected) {
    throw new Error(`${what} is ${JSON.stringify(found)}, but must be ${expected}`);
  }
}
