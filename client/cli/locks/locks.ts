import { once } from "node:events";
import { hostname } from "node:os";
import type { FlotillaClient } from "../../api/flotilla.ts";
import { hasCode } from "../../base/errors.ts";
import { callJson } from "../../connection/caller.ts";
import { holderOf } from "../../connection/http/lock-documents.ts";
import { keyOf, listOf, paths, pathWith, text } from "../../connection/http/wire.ts";
import { ErrorReporter } from "../../connection/transient-errors.ts";
import type { RetryOptions } from "../../recipes/locks/lock-requests.ts";
import { acquire, type Lock } from "../../recipes/locks/lock.ts";
import { Exit, exitCodes } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { keyText, note, noteConnection, printList, write } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";
import { Interrupts } from "../watchdog/interrupts.ts";
import { Runner, type ProgramEnd } from "../watchdog/runner.ts";

/** Time limit of the check whether a lock is still held after its command. */
const confirmMs = 1000;

/** Holds a lock while a command runs, or until it is interrupted. */
export async function lock(input: Input, connection: Connection): Promise<void> {
  await holdAndRun(
    input,
    connection,
    { outageReporter: new ErrorReporter("the wait for the lock") },
    () => {},
    (name) => {
      throw new Exit(exitCodes.preconditionFailed, `the lock ${name} was lost`);
    },
  );
}

/**
 * Runs a command while this program is the leader. If it loses the leadership, waits until it is
 * elected again.
 */
export async function elect(input: Input, connection: Connection): Promise<void> {
  await holdAndRun(
    input,
    connection,
    { errorReporter: new ErrorReporter("the candidate") },
    (token) => note(`elected, token ${token}`),
    () => note("the leadership was lost; waiting for the next election"),
  );
}

/** Acquires a lock and runs the command. If the lock is lost and `onLost` returns, starts again. */
async function holdAndRun(
  input: Input,
  { client, caller }: Connection,
  retryOptions: RetryOptions,
  onHeld: (token: string) => void,
  onLost: (name: string) => void,
): Promise<void> {
  const name = input.argument(0);
  if (input.rest.length === 0) {
    input.refuse(["grace"], "needs a command to run");
  }
  const interrupts = new Interrupts();
  const options = {
    ...optionsOf(input),
    ...retryOptions,
    signal: interrupts.signal,
    onConnection: noteConnection,
  };
  const runner = input.rest.length > 0 ? await Runner.start(input) : null;
  interrupts.onSignal = (signal) => runner?.pass(signal);
  try {
    while (!interrupts.hasArrived()) {
      await using held = await acquire(caller, name, options).catch(interrupts.ignore);
      if (held === null || interrupts.hasArrived()) {
        break;
      }
      onHeld(held.token);
      const { code, wasCut } =
        runner === null
          ? await holdUntil(held, interrupts.signal)
          : await runner.run(held, { env: { FLOTILLA_LOCK: name } });
      if (!wasCut && !(await wasTaken(client, held))) {
        process.exitCode = code;
        return;
      }
      onLost(name);
    }
    interrupts.endBySignal();
  } finally {
    runner?.close();
  }
}

/** Prints the token, and waits until `stop` is aborted or the lock is lost. */
async function holdUntil(held: Lock, stop: AbortSignal): Promise<ProgramEnd> {
  await write(`${held.token}\n`);
  const over = AbortSignal.any([held.signal, stop]);
  if (!over.aborted) {
    await once(over, "abort");
  }
  return { code: exitCodes.ok, wasCut: held.signal.aborted };
}

/**
 * Returns whether somebody has released the lock by force since its last renewal. Returns false if
 * no node says so, because the lock has then not expired while the command ran.
 */
async function wasTaken(client: FlotillaClient, held: Lock): Promise<boolean> {
  const holder = await client.holder(held.name, { timeout: confirmMs }).catch(() => held);
  return holder?.token !== held.token && (held.remainingMs > 0 || isRefused(held));
}

/** Returns whether a node has refused to renew the lock. */
function isRefused({ signal }: Lock): boolean {
  return signal.reason instanceof Error && hasCode(signal.reason.cause, "lock_lost");
}

/** Lists the locks that are held. */
export async function locks(input: Input, { caller }: Connection): Promise<void> {
  const items = [];
  let cursor: string | undefined;
  do {
    const path = pathWith(paths.locks, { prefix: input.args[0], cursor });
    const { items: page, next_cursor: next } = await callJson(caller, "GET", path);
    items.push(...listOf(page));
    cursor = typeof next === "string" ? next : undefined;
  } while (cursor !== undefined);
  const held = items.map((item) => ({
    name: keyText(keyOf(item)),
    key64: item["key64"],
    holder: holderOf(item),
    waiting: listOf(item["waiters"]).length,
  }));
  await printList(
    input,
    held,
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
