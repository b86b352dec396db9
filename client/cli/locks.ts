import { spawn } from "node:child_process";
import { hostname } from "node:os";
import type { Lock } from "../lock.ts";
import { after } from "../time.ts";
import { holderOf, keyOf, listOf, parseDocument, pathWith, paths, text } from "../wire.ts";
import { textOf } from "../values.ts";
import { Exit, exitCodes } from "./failure.ts";
import type { Input } from "./input.ts";
import { formatOf, note, print, printJson, printTable } from "./output.ts";
import type { Connection } from "./settings.ts";

/** Time after which a command that ignores SIGTERM is killed. */
const endMs = 5000;

/** Holds a lock while a command runs, or until it is interrupted. */
export async function lock(input: Input, { client }: Connection): Promise<void> {
  const held = await client.lock(input.argument(0), optionsOf(input));
  const code = await runWith(held, input.rest);
  await held.release();
  if (held.signal.aborted) {
    throw new Exit(exitCodes.preconditionFailed, `the lock ${held.name} was lost`);
  }
  process.exitCode = code;
}

/**
 * Runs a command while this program is the leader. If it loses the leadership, waits until it is
 * elected again.
 */
export async function elect(input: Input, { client }: Connection): Promise<void> {
  const [name = ""] = input.args;
  await client.elect(name, optionsOf(input), async (leadership) => {
    note(`elected, token ${leadership.token}`);
    process.exitCode = await runWith(leadership, input.rest);
    if (leadership.signal.aborted) {
      note("the leadership was lost; waiting for the next election");
    }
  });
}

/** Lists the locks that are held. */
export async function locks(input: Input, { caller }: Connection): Promise<void> {
  const items = [];
  let cursor: string | undefined;
  do {
    const path = pathWith(paths.locks, { prefix: input.args[0], cursor });
    const { body } = await caller.call({ method: "GET", path, kind: "repeatable" });
    const { items: page, next_cursor: next } = parseDocument(body);
    items.push(...listOf(page));
    cursor = typeof next === "string" ? next : undefined;
  } while (cursor !== undefined);
  const held = items.map((item) => ({
    name: textOf(keyOf(item)),
    holder: holderOf(item),
    waiting: listOf(item["waiters"]).length,
  }));
  if (formatOf(input) === "json") {
    printJson(held);
    return;
  }
  await printTable(
    ["lock", "owner", "token", "value", "waiting"],
    held.map(({ name, holder, waiting }) => [
      name,
      text(holder?.owner),
      text(holder?.token),
      text(holder?.value),
      String(waiting),
    ]),
  );
}

function optionsOf(input: Input) {
  const wait = input.duration("wait");
  const value = input.text("value");
  return {
    owner: `${hostname()}-${process.pid}`,
    ttl: input.duration("ttl") ?? 10_000,
    ...(wait === undefined ? {} : { wait }),
    ...(value === undefined ? {} : { value }),
  };
}

/**
 * Runs a command and returns its exit code. Ends the command when the lock is lost, and forwards
 * SIGINT and SIGTERM to the command. Without a command, waits for one of these signals.
 */
async function runWith(held: Lock, [program, ...args]: readonly string[]): Promise<number> {
  if (program === undefined) {
    print(held.token);
    await new Promise<void>((resolve) => {
      process.once("SIGINT", () => resolve());
      process.once("SIGTERM", () => resolve());
      held.signal.addEventListener("abort", () => resolve());
    });
    return 0;
  }
  const env = { ...process.env, FLOTILLA_LOCK: held.name, FLOTILLA_LOCK_TOKEN: held.token };
  const child = spawn(program, args, { stdio: "inherit", env });
  const pass = (signal: NodeJS.Signals): void => void child.kill(signal);
  process.on("SIGINT", pass);
  process.on("SIGTERM", pass);
  held.signal.addEventListener("abort", () => {
    child.kill("SIGTERM");
    const timer = after(endMs, () => child.kill("SIGKILL"));
    child.once("exit", () => timer.cancel());
  });
  try {
    return await new Promise<number>((resolve, reject) => {
      child.once("error", () => reject(new Exit(exitCodes.usage, `${program} cannot be started`)));
      child.once("exit", (code) => resolve(code ?? exitCodes.error));
    });
  } catch (error) {
    await held.release();
    throw error;
  } finally {
    process.off("SIGINT", pass);
    process.off("SIGTERM", pass);
  }
}
