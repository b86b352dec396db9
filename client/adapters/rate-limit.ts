/** The entry point `flotilla/rate-limit`. */
import type { FlotillaClient } from "../flotilla.ts";
import {
  checkArguments,
  prefixOf,
  report,
  segmentOf,
  ttlOf,
  type AdapterOptions,
  type Callback,
} from "./shared.ts";

type Client = Pick<FlotillaClient, "get" | "increment" | "txn">;

/** The requests of a window, and the milliseconds until it ends. */
export interface Count {
  current: number;
  ttl: number;
}

/** The functions that `@fastify/rate-limit` calls. */
export interface RateLimitStore {
  /** Counts a request once. The first request begins the window. */
  incr(key: string, callback: Callback<Count>, windowMs: number, max: number): void;
  /** Returns the count without changing it. */
  read(key: string, callback: Callback<Count>): void;
  /** Takes a request back. The count stays at 0 or above, and the window goes on. */
  decr(key: string, callback: Callback<Count>): void;
  /** Returns the store of a route that has a limit of its own. */
  child(settings: object): RateLimitStore;
}

/** The settings of the plugin or of a route, as far as the store needs them. */
interface Settings {
  readonly continueExceeding?: boolean;
  readonly exponentialBackoff?: boolean;
  readonly groupId?: string;
  readonly max?: unknown;
  readonly timeWindow?: unknown;
  readonly routeInfo?: {
    readonly method?: string | string[];
    readonly url?: string;
    readonly constraints?: object;
  };
}

/**
 * Returns a class for the option `store` of `@fastify/rate-limit`. The default prefix is
 * `rate-limits/`.
 */
export function rateLimitStore(
  client: Client,
  options: AdapterOptions = {},
): new (settings: object) => RateLimitStore {
  checkArguments(client, ["get", "increment", "txn"], options);
  const prefix = prefixOf(options, "rate-limits/");
  const names = new Set<string>();
  return class Store implements RateLimitStore {
    readonly #settings: Settings;
    readonly #name: string;
    readonly #scope: string;

    constructor(settings: Settings, parent?: string) {
      const name = limitNameOf(settings);
      this.#settings = settings;
      this.#name = parent === undefined ? name : `${parent}, ${name}`;
      this.#scope = `${prefix}${segmentOf(this.#name)}|`;
      // A group shares its count on purpose, and Fastify keeps routes apart.
      if (names.has(this.#name) && !settings.groupId && settings.routeInfo?.url === undefined) {
        const advice =
          parent === undefined
            ? "give each registration a rateLimitStore with its own prefix"
            : "give each its own groupId, or the same one to share a count";
        throw new TypeError(`two rate limits of ${name} ms cannot be told apart: ${advice}`);
      }
      names.add(this.#name);
    }

    incr(key: string, callback: Callback<Count>, windowMs: number, max: number): void {
      report(count(client, this.#keyOf(key), this.#settings, windowMs, max), callback);
    }

    read(key: string, callback: Callback<Count>): void {
      report(read(client, this.#keyOf(key)), callback);
    }

    decr(key: string, callback: Callback<Count>): void {
      report(refund(client, this.#keyOf(key)), callback);
    }

    child(settings: Settings): RateLimitStore {
      return new Store(settings, this.#name);
    }

    /** A `keyGenerator` may also return a number. */
    #keyOf(key: string | number): string {
      return this.#scope + segmentOf(String(key));
    }
  };
}

/** Returns a name of a limit that is the same in all processes, in whatever order they start. */
function limitNameOf({ routeInfo, groupId, max, timeWindow }: Settings): string {
  if (groupId) {
    return `group ${groupId}`;
  }
  if (routeInfo?.url !== undefined) {
    const constraints = Object.entries(routeInfo.constraints ?? {}).map(([name, value]) =>
      JSON.stringify([name, value instanceof RegExp ? String(value) : value]),
    );
    return [String(routeInfo.method), routeInfo.url, ...constraints.sort()].join(" ");
  }
  // Other limits have only their numbers, or the source text of their functions.
  return `${String(max)} in ${String(timeWindow)}`;
}

async function count(
  client: Client,
  key: string,
  { continueExceeding, exponentialBackoff, timeWindow }: Settings,
  windowMs: number,
  max: number,
): Promise<Count> {
  // Version 9 passes the limit in the place of the window.
  if (typeof timeWindow === "number" && timeWindow !== windowMs) {
    throw new TypeError("this store needs @fastify/rate-limit 10 or later");
  }
  const ttl = ttlOf(windowMs);
  // Only a read tells when the window ends. If it fails, the request is counted all the same.
  const reading = client.get(key).catch(() => null);
  const inWindow = async (sum: bigint): Promise<Count> => {
    const leftMs = (await reading)?.expiresInMs ?? ttl;
    // The read can see the end of the previous window.
    return { current: Number(sum), ttl: sum === 1n && leftMs === 0 ? ttl : leftMs };
  };
  if (!(continueExceeding || exponentialBackoff) || !Number.isFinite(max)) {
    return inWindow(await client.increment(key, { ttl: `new:${ttl}ms` }));
  }
  const allowed = Math.floor(max);
  const { succeeded: isExceeded, results } = await client.txn({
    compare: [{ key, is: ">=", number: allowed }],
    success: [{ op: "increment", key, ttl }],
    failure: [{ op: "increment", key, ttl: `new:${ttl}ms` }],
  });
  if (!isExceeded) {
    return inWindow(results[0]);
  }
  const current = Number(results[0]);
  const pause = continueExceeding ? ttl : ttlOf(ttl * 2 ** (current - allowed - 1));
  if (pause > ttl) {
    // If a later request has been counted, that request sets its own, longer pause.
    await client.txn({
      compare: [{ key, number: current }],
      success: [{ op: "increment", key, by: 0, ttl: pause }],
    });
  }
  return { current, ttl: pause };
}

async function read(client: Client, key: string): Promise<Count> {
  const entry = await client.get(key);
  return { current: Number(entry?.text() ?? 0), ttl: entry?.expiresInMs ?? 0 };
}

async function refund(client: Client, key: string): Promise<Count> {
  await client.txn({
    compare: [{ key, is: ">", number: 0 }],
    success: [{ op: "increment", key, by: -1 }],
  });
  return read(client, key);
}
