/** The entry point `flotilla/rate-limit`. */
import type { FlotillaClient } from "../flotilla.ts";
import {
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
  readonly routeInfo?: { readonly method?: string | string[]; readonly url?: string };
}

/**
 * Returns a class for the option `store` of `@fastify/rate-limit`. The default prefix is
 * `rate-limits/`.
 */
export function rateLimitStore(
  client: Client,
  options: AdapterOptions = {},
): new (settings: object) => RateLimitStore {
  const prefix = prefixOf(options, "rate-limits/");
  return class Store implements RateLimitStore {
    readonly #settings: Settings;
    readonly #scope: string;

    constructor(settings: Settings) {
      this.#settings = settings;
      this.#scope = `${prefix}${segmentOf(limitNameOf(settings))}|`;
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
      return new Store(settings);
    }

    /** A `keyGenerator` may also return a number. */
    #keyOf(key: string | number): string {
      return this.#scope + segmentOf(String(key));
    }
  };
}

/** Returns a name of a limit that is the same in all processes. The global limit has none. */
function limitNameOf({ routeInfo, groupId, max, timeWindow }: Settings): string {
  if (routeInfo === undefined) {
    return "";
  }
  if (groupId) {
    return `group ${groupId}`;
  }
  if (routeInfo.url !== undefined) {
    return `${String(routeInfo.method)} ${routeInfo.url}`;
  }
  // Only their numbers tell the limits of `createRateLimit` and `rateLimit` apart.
  return [max, timeWindow].map((each) => (typeof each === "number" ? each : "any")).join(" in ");
}

async function count(
  client: Client,
  key: string,
  { continueExceeding, exponentialBackoff }: Settings,
  windowMs: number,
  max: number,
): Promise<Count> {
  const ttl = ttlOf(windowMs);
  // Only a read tells when the window ends. If it fails, the request is counted all the same.
  const reading = client.get(key).catch(() => null);
  const inWindow = async (sum: bigint): Promise<Count> => ({
    current: Number(sum),
    ttl: sum === 1n ? ttl : ((await reading)?.expiresInMs ?? ttl),
  });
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
