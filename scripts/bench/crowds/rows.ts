import { randomUUID } from "node:crypto";
import { setMaxListeners } from "node:events";
import { setTimeout as delay } from "node:timers/promises";
import type { Connect, CrowdClient } from "./clients.ts";

type Step = () => Promise<unknown>;

/** One thing that all tasks of a crowd want. */
export interface CrowdRow {
  readonly label: string;
  readonly hasOwnClients?: boolean;
  /** Returns the step that a task repeats. Each measurement has a new `name`. */
  readonly stepOf: (client: CrowdClient, name: string) => Step | Promise<Step>;
  /** Returns the key that counts the steps which have succeeded. */
  readonly counterOf?: (name: string) => string;
}

/** The result of one measurement. */
export interface CrowdSample {
  /** Steps per second that have succeeded. */
  readonly rate: number;
  /** The number of failed steps for each kind of error. */
  readonly errors: Readonly<Record<string, number>>;
  /** Number of steps whose callers have not learned whether they have succeeded. */
  readonly unknown: number;
}

/** The size of one measurement. */
export interface Crowd {
  readonly tasks: number;
  readonly clients: number;
  readonly seconds: number;
}

/** Returns transfers between two hash tags. In a cluster of 8 shards, `a` and `b` have two. */
function transfers(from: string, to: string): Pick<CrowdRow, "stepOf" | "counterOf"> {
  const counterOf = (name: string): string => `{${to}}${name}/to`;
  return {
    stepOf: (client, name) => () => client.transfer(`{${from}}${name}/from`, counterOf(name)),
    counterOf,
  };
}

/** The rows, by their names on the command line. */
export const rows: Readonly<Record<string, CrowdRow>> = {
  transfer: { label: "transfers between two keys of two shards", ...transfers("a", "b") },
  own: {
    label: "the same, each task with its own client",
    hasOwnClients: true,
    ...transfers("a", "b"),
  },
  tagged: { label: "transfers within one shard", ...transfers("a", "a") },
  lock: { label: "holders of one lock", stepOf: (client, name) => client.locker(name) },
  update: {
    label: "updates of one key",
    stepOf: (client, name) => () => client.update(name),
    counterOf: (name) => name,
  },
};

/**
 * Lets each task repeat its step. Steps that end after the time do not add to the rate. Throws if
 * the store has applied more or fewer steps than its answers say.
 */
export async function measureCrowd(
  connect: Connect,
  row: CrowdRow,
  crowd: Crowd,
): Promise<CrowdSample> {
  const name = randomUUID().slice(0, 8);
  const stop = new AbortController();
  setMaxListeners(0, stop.signal);
  const length = row.hasOwnClients === true ? crowd.tasks : Math.min(crowd.clients, crowd.tasks);
  const clients = Array.from({ length }, (_, number) => connect(number, stop.signal));
  try {
    const steps: Step[] = [];
    for (const [number, client] of clients.entries()) {
      await client.read(name);
      for (let task = number; task < crowd.tasks; task += length) {
        steps.push(await row.stepOf(client, name));
      }
    }
    const { done, ...sample } = await repeat(steps, crowd.seconds, stop);
    if (row.counterOf !== undefined) {
      const applied = (await clients[0]?.read(row.counterOf(name))) ?? NaN;
      if (!(applied >= done && applied <= done + sample.unknown)) {
        throw new Error(`${row.label}: ${done} have succeeded, but the store has ${applied}`);
      }
    }
    return sample;
  } finally {
    await Promise.all(clients.map(async (client) => client.close()));
  }
}

async function repeat(
  steps: readonly Step[],
  seconds: number,
  stop: AbortController,
): Promise<CrowdSample & { readonly done: number }> {
  const errors: Record<string, number> = {};
  let done = 0;
  let unknown = 0;
  const note = (error: unknown): void => {
    const { code, applied } = error as { code?: unknown; applied?: string };
    const { name } = (error as Error).constructor;
    const isRefusal = applied === "no" || name === "STMConflictError";
    const kind = typeof code === "string" ? code : name;
    if (!stop.signal.aborted) {
      errors[kind] = (errors[kind] ?? 0) + 1;
    }
    if (!isRefusal && error !== stop.signal.reason) {
      unknown += 1;
    }
  };
  const startedMs = performance.now();
  const tasks = steps.map(async (step) => {
    while (!stop.signal.aborted) {
      await step().then(() => (done += 1), note);
    }
  });
  await delay(1000 * seconds);
  const rate = (1000 * done) / (performance.now() - startedMs);
  stop.abort();
  await Promise.all(tasks);
  return { rate, errors, unknown, done };
}
