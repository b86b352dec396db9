import { randomInt } from "node:crypto";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import type * as library from "../../../client/index.ts";
import { EtcdClient } from "../etcd-client.ts";

/** The calls of the suite, as the users of one store make them. */
export interface CrowdClient {
  /** Resolves to a number, which is 0 if there is no such key. */
  readonly read: (key: string) => Promise<number>;
  /** Moves 1 from one key to another, in a transaction that reads both first. */
  readonly transfer: (from: string, to: string) => Promise<unknown>;
  /** Reads a number, and raises it if it is unchanged. */
  readonly update: (key: string) => Promise<unknown>;
  /** Resolves to a function with which one task acquires a lock and releases it. */
  readonly locker: (name: string) => Promise<() => Promise<unknown>>;
  readonly close: () => Promise<void> | void;
}

/** Opens the client with this number. Clients begin at different nodes. `stop` may end waits. */
export type Connect = (number: number, stop: AbortSignal) => CrowdClient;

/** etcd's client has no pauses after conflicts, so the suite adds some like those of Flotilla. */
const conflictsMs = 10_000;
const pauseMsMax = 2000;
const leaseSeconds = 600;

/** Loads the client of a checkout. */
export async function flotillaClients(urls: readonly string[], checkout: string): Promise<Connect> {
  const module = pathToFileURL(join(checkout, "client", "index.ts")).href;
  const { Flotilla } = (await import(module)) as typeof library;
  const numberOf = (entry: library.Entry | null): number => entry?.json<number>() ?? 0;
  return (number, signal) => {
    const client = new Flotilla({ endpoints: rotated(urls, number) });
    return {
      read: async (key) => numberOf(await client.get(key)),
      transfer: (from, to) =>
        client.transaction(async (tx) => {
          const [source, target] = await tx.get([from, to]);
          tx.put(from, numberOf(source) - 1);
          tx.put(to, numberOf(target) + 1);
        }),
      update: (key) => client.update(key, (entry) => numberOf(entry) + 1, { timeout: conflictsMs }),
      locker: async (name) => async () => (await client.lock(name, { signal })).release(),
      close: () => client.close(),
    };
  };
}

/** Loads the package `etcd3`. Locks use etcd's lock service, because those of `etcd3` poll. */
export async function etcdClients(urls: readonly string[]): Promise<Connect> {
  const { Etcd3, STMConflictError } = await import("etcd3");
  const isConflict = (error: unknown): boolean => error instanceof STMConflictError;
  return (number) => {
    const [url = ""] = rotated(urls, number);
    const client = new Etcd3({ hosts: url });
    const locks = new EtcdClient(url);
    const add = (amounts: Readonly<Record<string, number>>): Promise<unknown> =>
      client.stm({ retries: 0, prefetch: Object.keys(amounts) }).transact(async (tx) => {
        for (const [key, amount] of Object.entries(amounts)) {
          await tx.put(key).value(((await tx.get(key).number()) ?? 0) + amount);
        }
      });
    return {
      read: async (key) => (await client.get(key).number()) ?? 0,
      transfer: (from, to) => withPauses(() => add({ [from]: -1, [to]: 1 }), isConflict),
      update: (key) => withPauses(() => add({ [key]: 1 }), isConflict),
      locker: async (name) => {
        // etcd chooses ids that are too large for a number.
        const lease = randomInt(1, 2 ** 48);
        await locks.call("Lease/LeaseGrant", { ID: lease, TTL: leaseSeconds });
        return async () => {
          // A wait is never cancelled: after a thousand cancellations, etcd passed on no lock.
          const { key } = await locks.call("Lock/Lock", { name: Buffer.from(name), lease });
          await locks.call("Lock/Unlock", { key });
        };
      },
      close: () => {
        locks.close();
        client.close();
      },
    };
  };
}

async function withPauses(
  attempt: () => Promise<unknown>,
  isConflict: (error: unknown) => boolean,
): Promise<unknown> {
  const endMs = performance.now() + conflictsMs;
  for (let conflicts = 1; ; conflicts++) {
    const startedMs = performance.now();
    try {
      return await attempt();
    } catch (error) {
      if (!isConflict(error) || performance.now() > endMs) {
        throw error;
      }
    }
    const attemptMs = performance.now() - startedMs;
    await delay(Math.random() * Math.min(pauseMsMax, attemptMs * 4 ** conflicts));
  }
}

function rotated(urls: readonly string[], by: number): string[] {
  const first = by % urls.length;
  return [...urls.slice(first), ...urls.slice(0, first)];
}
