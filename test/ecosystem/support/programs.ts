import { type ChildProcess, spawn, type SpawnOptions } from "node:child_process";
import { existsSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathOf } from "../../../scripts/lib/ecosystem.ts";
import { endChild } from "../../../scripts/lib/end-child.ts";
import { eventually } from "../../support/eventually.ts";
import { limits } from "../../support/limits.ts";

export { pathOf };

/** Returns the reason to skip a test that needs a program, or false if the program is there. */
export function whyMissing(name: string, program = name): string | false {
  return !existsSync(pathOf(name, program)) && `run scripts/install-ecosystem.sh ${name}`;
}

/** A program that runs in the background. */
export interface Started {
  readonly child: ChildProcess;
  /** Returns the end of its standard output and standard error. */
  readonly output: () => string;
}

/** The programs of one test, and their directory. The end of the test kills and removes them. */
export class Programs {
  readonly directory: string;
  /** Environment of the programs. It has no proxies, credentials or endpoints of the user. */
  readonly env: NodeJS.ProcessEnv;
  readonly #started: Started[] = [];

  private constructor(directory: string) {
    this.directory = directory;
    this.env = { PATH: process.env["PATH"], HOME: directory, AWS_EC2_METADATA_DISABLED: "true" };
  }

  /** Creates the directory. `cleanUp` runs after the programs are killed, before its removal. */
  static async open(
    context: { after(run: () => Promise<void>): void },
    cleanUp?: () => Promise<void>,
  ): Promise<Programs> {
    const programs = new Programs(await mkdtemp(join(tmpdir(), "flotilla-ecosystem-")));
    context.after(async () => {
      await Promise.all(programs.#started.map(({ child }) => endChild(child, "SIGKILL")));
      await cleanUp?.();
      await rm(programs.directory, { recursive: true, force: true, maxRetries: 5 });
    });
    return programs;
  }

  start(program: string, args: readonly string[], options: SpawnOptions = {}): Started {
    const child = spawn(program, args, { cwd: this.directory, env: this.env, ...options });
    let output = "";
    const keep = (text: unknown): void => void (output = `${output}${String(text)}`.slice(-6000));
    child.stdout?.on("data", keep);
    child.stderr?.on("data", keep);
    child.on("error", keep);
    const started = { child, output: () => output };
    this.#started.push(started);
    return started;
  }

  /** Kills all programs without waiting, for a process that is about to exit. */
  kill(): void {
    this.#started.forEach(({ child }) => child.kill("SIGKILL"));
  }

  /** Waits until `holds` returns true. The error after the time limit has the programs' output. */
  async until(
    what: string,
    holds: () => boolean | Promise<boolean>,
    limitMs = limits.jobMs,
  ): Promise<void> {
    try {
      await eventually(what, limitMs, async () => ((await holds()) ? true : null));
    } catch (error) {
      const outputs = this.#started.map(({ child, output }) => `${child.spawnfile}:\n${output()}`);
      throw new Error([String(error), ...outputs].join("\n"), { cause: error });
    }
  }
}
