import { spawn } from "node:child_process";
import type { Job } from "../queue.ts";
import { Exit, exitCodes } from "./failure.ts";
import type { Input } from "./input.ts";
import { valueOf } from "./keys.ts";
import { note, print } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Adds a job to a queue and prints its key. */
export async function enqueue(input: Input, { client }: Connection): Promise<void> {
  print(await client.enqueue(input.argument(0), await valueOf(input.args[1])));
}

/** Runs a command for each job of a queue, until it is interrupted. */
export async function work(input: Input, { client }: Connection): Promise<void> {
  const [program = "", ...args] = input.rest;
  const max = input.count("count", Number.MAX_SAFE_INTEGER);
  const stop = new AbortController();
  process.on("SIGINT", () => stop.abort());
  process.on("SIGTERM", () => stop.abort());
  const options = { ttl: input.duration("ttl") ?? 10_000, signal: stop.signal };
  let count = 0;
  await client.work(input.argument(0), options, async (job) => {
    const code = await runFor(job, program, args);
    if (code !== 0) {
      throw new Exit(
        exitCodes.error,
        `the command ended with ${code}, so ${job.name} returns to the queue`,
      );
    }
    if (++count >= max) {
      stop.abort();
    }
  });
  note(`${count} ${count === 1 ? "job" : "jobs"} done`);
}

/** Runs a command with the value of a job as its standard input, and returns its exit code. */
function runFor(job: Job, program: string, args: readonly string[]): Promise<number> {
  const env = { ...process.env, FLOTILLA_JOB: job.name, FLOTILLA_LOCK_TOKEN: job.token };
  const child = spawn(program, args, { stdio: ["pipe", "inherit", "inherit"], env });
  // Ignore the error that occurs if the command ends without reading its input.
  child.stdin.on("error", () => {});
  child.stdin.end(job.entry.value);
  return new Promise((resolve, reject) => {
    child.once("error", () => reject(new Exit(exitCodes.usage, `${program} cannot be started`)));
    child.once("exit", (code) => resolve(code ?? exitCodes.error));
  });
}
