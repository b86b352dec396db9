import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { freePorts } from "../lib/free-ports.ts";
import type { Store } from "./store.ts";

/** A command as a user types it, and the folder in which it runs. */
export interface Command {
  readonly words: readonly string[];
  readonly cwd: string;
}

/** Returns `npm start` in a checkout. Its nodes get that checkout's Node.js, options and bundle. */
export function npmStart(checkout: string): Command {
  return { words: ["npm", "start", "--"], cwd: checkout };
}

/**
 * Runs a command until it has printed `count` lines that match `ready`, and calls `use` with the
 * matches and the time until then. Afterwards, ends the command with the line "quit".
 */
export async function whileRunning<T>(
  { words: [program = "", ...args], cwd }: Command,
  { ready, count }: { readonly ready: RegExp; readonly count: number },
  use: (matches: readonly RegExpExecArray[], startMs: number) => Promise<T>,
): Promise<T> {
  const beganMs = performance.now();
  const child = spawn(program, args, { cwd, stdio: ["pipe", "pipe", "inherit"] });
  const ended = once(child, "close");
  const stop = (): void => void child.kill();
  process.once("exit", stop);
  const matches: RegExpExecArray[] = [];
  await new Promise<void>((resolve, reject) => {
    createInterface(child.stdout).on("line", (line) => {
      const match = ready.exec(line);
      if (match !== null && matches.push(match) === count) {
        resolve();
      }
    });
    ended.then(() => reject(new Error(`${program} ended before it was ready`)), reject);
  });
  try {
    return await use(matches, performance.now() - beganMs);
  } finally {
    child.stdin.end("quit\n");
    await ended;
    process.off("exit", stop);
  }
}

/** Starts three new nodes with `npm start` or `flotilla dev`, and stops them after `use`. */
export async function withStarted<T>(
  { words, cwd }: Command,
  directory: string,
  use: (store: Store, startMs: number) => Promise<T>,
): Promise<T> {
  const data = await mkdtemp(join(directory, "data-"));
  const port = await freePorts(6);
  const flags = [`--data=${data}`, `--base-port=${port}`, `--peer-base-port=${port + 3}`];
  return whileRunning(
    { words: [...words, ...flags], cwd },
    { ready: /^n\d +(http\S+) +pid (\d+)/, count: 3 },
    (nodes, startMs) => {
      const urls = nodes.map(([, url = ""]) => url);
      const pids = nodes.map(([, , pid]) => Number(pid));
      return use({ dialect: "flotilla", urls, pids: () => pids }, startMs);
    },
  ).finally(() => rm(data, { recursive: true, force: true }));
}
