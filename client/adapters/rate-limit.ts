/** The entry point `flotilla/rate-limit`. */
import type { FlotillaClient } from "../api/flotilla.ts";
import { CircuitBreaker } from "./circuit-breaker.ts";
import {
  checkArguments,
  prefixOf,
  report,
  segmentOf,
  ttlOf,
  type AdapterOptions,
  type Callback,
} from "./shared.ts";
import { Flights, type PendingCall } from "./flights.ts";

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
  readonly skipOnError?: boolean;
  readonly groupId?: string;
  readonly max?: unknown;
  readonly timeWindow?: unknown;
  readonly routeInfo?: {
    readonly method?: string | string[];
    readonly url?: string;
    readonly constraints?: object;
  };
}

/** A request to count, with its limit. */
interface Request {
  readonly windowMs: number;
  readonly max: number;
  readonly settings: Settings;
}

type Call = Request | "read" | "refund";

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
  const breaker = new CircuitBreaker(client);
  const observed = breaker.observing(client);
  const flights = new Flights<Call, Count>(client, (key, calls) => run(observed, key, calls));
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
      report(this.#call(key, { windowMs, max: Number(max), settings: this.#settings }), callback);
    }

    read(key: string, callback: Callback<Count>): void {
      report(this.#call(key, "read"), callback);
    }

    decr(key: string, callback: Callback<Count>): void {
      report(this.#call(key, "refund"), callback);
    }

    child(settings: Settings): RateLimitStore {
      return new Store(settings, this.#name);
    }

    /** A `keyGenerator` may also return a number. */
    async #call(key: string | number, call: Call): Promise<Count> {
      const { timeWindow, skipOnError } = this.#settings;
      if (typeof call === "object") {
        // Version 9 passes the limit in the place of the window.
        if (typeof timeWindow === "number" && timeWindow !== call.windowMs) {
          throw new TypeError("this store needs @fastify/rate-limit 10 or later");
        }
        if (call.windowMs <= 0) {
          return { current: 1, ttl: 0 };
        }
      }
      const whole = this.#scope + segmentOf(String(key));
      const result = flights.add(whole, call);
      return skipOnError ? breaker.wait(whole, call === "read" ? "read" : "write", result) : result;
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

/** Answers the calls of a flight. Neighbouring requests with the same limit are one write. */
async function run(
  client: Client,
  key: string,
  calls: readonly PendingCall<Call, Count>[],
): Promise<void> {
  let last: Count | undefined;
  let counted: Count[] = [];
  for (const [at, waiting] of calls.entries()) {
    const { call } = waiting;
    if (typeof call === "object") {
      if (counted.length === 0) {
        counted = (await count(client, key, call, alikeFrom(calls, at, call))).reverse();
      }
      last = counted.pop();
    }
    last ??= await read(client, key);
    if (call === "refund") {
      last = await refund(client, key, last);
    }
    waiting.resolve({ ...last });
  }
}

/** Returns the number of requests up to the next refund or the next other limit. */
function alikeFrom(
  calls: readonly PendingCall<Call, Count>[],
  start: number,
  first: Request,
): number {
  let alike = 1;
  for (let at = start + 1; at < calls.length; at++) {
    const call = calls[at]?.call;
    if (call !== "read") {
      const { windowMs, max, settings } = typeof call === "object" ? call : ({} as Request);
      if (windowMs !== first.windowMs || max !== first.max || settings !== first.settings) {
        break;
      }
      alike++;
    }
  }
  return alike;
}

/** Counts `by` requests, and returns the answer to each. */
async function count(
  client: Client,
  key: string,
  { windowMs, max, settings: { continueExceeding, exponentialBackoff } }: Request,
  by: number,
): Promise<Count[]> {
  const ttl = ttlOf(windowMs);
  const restarts = (continueExceeding || exponentialBackoff) && Number.isFinite(max);
  const allowed = restarts ? Math.max(0, Math.floor(max)) : Infinity;
  const add = () => client.increment(key, { by, ttl: `new:${ttl}ms`, withExpiry: true });
  let added = await add();
  if (added.expiresInMs === 0) {
    // The window had ended. The read deletes it, and the requests count in the next one.
    await read(client, key);
    added = await add();
  }
  const { value: sum, expiresInMs } = added;
  const first = Number(sum) - by + 1;
  const pauseAt = (current: number): number =>
    continueExceeding ? ttl : ttlOf(ttl * 2 ** (current - allowed - 1));
  if (sum > allowed) {
    const pause = (is: "=" | ">=", number: bigint) =>
      client.txn({
        compare: [{ key, is, number }],
        success: [{ op: "increment", key, by: 0, ttl: pauseAt(Number(number)) }],
      });
    const [latest = sum] = (await pause(">=", sum)).results;
    if (pauseAt(Number(latest)) > pauseAt(Number(sum))) {
      // This may have replaced the longer pause of a later request. Still later ones set their own.
      await pause("=", latest);
    }
  }
  return Array.from({ length: by }, (_, at) => {
    const current = first + at;
    return { current, ttl: current > allowed ? pauseAt(current) : (expiresInMs ?? ttl) };
  });
}

/** Reads a window. If its time has run out, deletes it, because the node does so a moment later. */
async function read(client: Client, key: string): Promise<Count> {
  const entry = await client.get(key);
  if (entry?.expiresInMs === 0) {
    await client.txn({
      compare: [{ key, createRevision: entry.createRevision }],
      success: [{ op: "delete", key }],
    });
    return { current: 0, ttl: 0 };
  }
  return { current: Number(entry?.text() ?? 0), ttl: entry?.expiresInMs ?? 0 };
}

async function refund(client: Client, key: string, before: Count): Promise<Count> {
  const { results } = await client.txn({
    compare: [{ key, is: ">", number: 0 }],
    success: [{ op: "increment", key, by: -1 }],
  });
  return { current: Number(results[0] ?? 0), ttl: before.ttl };
}
