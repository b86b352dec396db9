/** The entry point `flotilla/session`. */
import type { ServerResponse } from "node:http";
import type { FlotillaClient } from "../api/flotilla.ts";
import { afterChange, NotDoneError } from "../base/errors.ts";
import { hasRounded, respell } from "../base/json-spelling.ts";
import { after, milliseconds, type Duration } from "../base/time.ts";
import type { Entry } from "../base/values.ts";
import { Lifetimes, timeOf, type Cookie } from "./lifetimes.ts";
import {
  checkArguments,
  prefixOf,
  report,
  segmentOf,
  textOfSegment,
  ttlOf,
  type AdapterOptions,
  type Callback,
} from "./shared.ts";
import { Flights, type PendingCall } from "./flights.ts";

type Client = Pick<FlotillaClient, "get" | "put" | "cas" | "delete"> &
  Partial<Pick<FlotillaClient, "list" | "touch">>;

/** Options of a session store. The default prefix is `sessions/`. */
export interface SessionStoreOptions extends AdapterOptions {
  /** Time to live of a session whose cookie has no expiry. The default is one day. */
  readonly ttl?: Duration | undefined;
}

/** The members of a session that the store looks at. */
export interface Session {
  readonly cookie?: Cookie;
  readonly __fastifySessionMetadata?: { readonly generation?: string };
  isModified?(): boolean;
}

/** The functions that `@fastify/session` and `express-session` call. */
export interface SessionStore {
  /** Reads a session. The result is null if it does not exist or has expired. */
  get<Data>(id: string, callback: Callback<Data | null>): void;
  /** Stores a session until its cookie expires, unless it was destroyed during its request. */
  set(id: string, session: Session, callback?: Callback<void>): void;
  /**
   * Stores a session unless it was destroyed or regenerated, which is the error `ENOENT`. Of an
   * unchanged session, it stores only the cookie.
   */
  compareAndSet(id: string, generation: string, session: Session, callback?: Callback<void>): void;
  /** Stores only the cookie of a session, and only if the session exists. */
  touch(id: string, session: Session, callback?: Callback<void>): void;
  destroy(id: string, callback?: Callback<void>): void;
  /** Reads all sessions that have not expired, by their ids. */
  all<Data>(callback: Callback<Record<string, Data>>): void;
  /** Counts the sessions that have not expired. */
  length(callback: Callback<number>): void;
  /** Destroys all sessions of this store. */
  clear(callback?: Callback<void>): void;
}

/** Returns a store for `@fastify/session`. */
export function fastifySessionStore(
  client: Client,
  options: SessionStoreOptions = {},
): SessionStore {
  return storeOf(new Sessions(client, options));
}

function storeOf(sessions: Sessions): SessionStore {
  return {
    get: <Data>(id: string, callback: Callback<Data | null>) =>
      report(sessions.get(id) as Promise<Data | null>, callback),
    set: (id, session, callback) => report(sessions.set(id, session), callback),
    compareAndSet: (id, generation, session, callback) =>
      report(sessions.compareAndSet(id, generation, session), callback),
    touch: (id, session, callback) => report(sessions.touch(id, session), callback),
    destroy: (id, callback) => report(sessions.destroy(id), callback),
    all: <Data>(callback: Callback<Record<string, Data>>) =>
      report(sessions.all() as Promise<Record<string, Data>>, callback),
    length: (callback) => report(sessions.length(), callback),
    clear: (callback) => report(sessions.clear(), callback),
  };
}

/**
 * Returns a store for `express-session`. The first argument is that module, because its stores must
 * inherit from its class `Store`.
 */
export function expressSessionStore<Store extends object>(
  expressSession: { readonly Store: abstract new () => Store },
  client: Client,
  options: SessionStoreOptions = {},
): Store & SessionStore {
  if (typeof expressSession?.Store !== "function") {
    throw new TypeError("the first argument must be the module express-session");
  }
  const store = Reflect.construct(expressSession.Store, []) as Store & {
    createSession(request: Request, data: Session): Session;
  };
  const sessions = new Sessions(client, options);
  const inherited = store.createSession;
  store.createSession = function (request, data) {
    const session = inherited.call(this, request, data);
    sessions.lifetimes.copy(data, session);
    sessions.keepAliveDuring(request, session);
    return session;
  };
  return Object.assign(store, storeOf(sessions));
}

/** Number of failed compare-and-swaps after which a save may be dropped; see `Call.yields`. */
const conflictsBeforeYielding = 10;
/** Number of failed compare-and-swaps after which a save fails. */
const saveAttemptsMax = 100;
/** Maximum grace period: a key outlives its cookie, so a slow request can still save it. */
const graceMsMax = 60_000;
/** The TTL to which a key is extended if a request still runs halfway through the grace period. */
const extendedTtlMs = 86_400_000;
const concurrentDeletesMax = 256;
/** Number and maximum length of the sessions that a store remembers from a load to its save. */
const loadsMax = 1000;
const loadLengthMax = 16_384;
/** The property that stores the session id if the key has only a hash of it. */
const idMember = "__flotillaId";

/** A request of Express. */
interface Request {
  readonly sessionID?: string;
  readonly res?: Pick<ServerResponse, "closed" | "once">;
}

/** One operation on a session, as a function from old to new JSON. Null means no session. */
interface Call {
  /** Returns the JSON to store, or undefined to store nothing. */
  change(stored: string | null): string | null | undefined;
  /** Whether this is a blind write, which needs neither a read nor a compare-and-swap. */
  readonly isBlind?: boolean;
  /** Minimum TTL of the key, regardless of the cookie's expiry. */
  readonly ttlMsMin?: number;
  /**
   * Whether the call may be dropped under heavy contention, as if the winning write had overwritten
   * it. With "to changes", only if the winner changed the session's data and not just its cookie.
   */
  readonly yields?: "always" | "to changes" | "never";
}

/** A session's JSON, and the revision of its key. */
interface Stored {
  readonly text: string;
  readonly revision: string;
}

/**
 * Stores each session as JSON under one key. Concurrent calls for a session are batched, and
 * applied by read-modify-write with compare-and-swap, so a late save cannot undo a logout.
 */
class Sessions {
  readonly lifetimes = new Lifetimes();
  readonly #client: Client;
  readonly #prefix: string;
  readonly #ttlMs: number;
  readonly #flights: Flights<Call, string | null>;
  /** By key. A save begins with what its request has loaded, and so needs no read of its own. */
  readonly #loads = new Map<string, Stored>();

  constructor(client: Client, options: SessionStoreOptions) {
    checkArguments(client, ["get", "put", "cas", "delete"], options, ["prefix", "ttl"]);
    this.#client = client;
    this.#flights = new Flights(client, (key, calls) => this.#runBatch(key, calls));
    this.#prefix = prefixOf(options, "sessions/");
    this.#ttlMs = milliseconds(options.ttl ?? "1d");
    if (this.#ttlMs === 0) {
      throw new RangeError(
        'the "ttl" must be above 0, or a session without an expiry ends at once',
      );
    }
  }

  async get(id: string): Promise<Session | null> {
    const found = await this.#enqueue(id, { change: () => undefined, yields: "always" });
    const session = this.#parseUnlessExpired(found);
    if (session !== null) {
      Reflect.deleteProperty(session, idMember);
      this.lifetimes.loaded(id, session);
    }
    return session;
  }

  /**
   * Extends the TTL during a long request, whose save would mistake an expired key for a logout.
   */
  keepAliveDuring({ sessionID: id, res }: Request, { cookie }: Session): void {
    const delayMs = timeOf(cookie?.expires) - Date.now() + graceOf(cookie) / 2;
    if (id !== undefined && res?.closed === false && delayMs < extendedTtlMs) {
      const hold: Call = { change: (stored) => stored ?? undefined, ttlMsMin: extendedTtlMs };
      const timer = after(delayMs, () => void this.#enqueue(id, hold).catch(() => {}));
      res.once("close", () => timer.cancel());
    }
  }

  async set(id: string, session: Session): Promise<void> {
    const text = serializeSession(id, session);
    if (!("req" in session && this.lifetimes.has(id, session))) {
      await this.#enqueue(id, { change: () => text, isBlind: true });
    } else {
      const chooseCookie = this.#cookieChooser(id, session);
      await this.#enqueue(id, {
        change: (stored) => (stored === null ? undefined : withCookie(text, chooseCookie(stored))),
        yields: this.lifetimes.isChosen(id, session) ? "never" : "to changes",
      });
    }
    this.lifetimes.saved(id, session);
  }

  async compareAndSet(id: string, generation: string, session: Session): Promise<void> {
    const text = serializeSession(id, session);
    const isRegenerated = generationOf(id, session) !== generation;
    const isTouch = !isRegenerated && session.isModified?.() === false;
    const isChosen = isRegenerated || this.lifetimes.isChosen(id, session);
    const chooseCookie = this.#cookieChooser(id, session);
    let cookie: Cookie | undefined;
    await this.#enqueue(id, {
      change: (stored) => {
        if (stored === null || generationOf(id, parse(stored)) !== generation) {
          const error = new Error("the session has been destroyed or regenerated");
          throw Object.assign(error, { code: "ENOENT" });
        }
        // Keep the cookie of a changed session as it is if the store has not loaded that session.
        if (isRegenerated || !(isTouch || "sessionId" in session)) {
          return text;
        }
        cookie = chooseCookie(stored);
        return withCookie(isTouch ? stored : text, cookie);
      },
      yields: isChosen ? "never" : isTouch ? "always" : "to changes",
    });
    // The plugin sends this cookie to the browser next.
    if (
      "sessionId" in session &&
      timeOf(cookie?.expires) > (timeOf(session.cookie?.expires) || 0)
    ) {
      const expires = new Date(timeOf(cookie?.expires));
      Object.assign(session.cookie ?? {}, { expires, originalMaxAge: cookie?.originalMaxAge });
    }
  }

  async touch(id: string, session: Session): Promise<void> {
    const chooseCookie = this.#cookieChooser(id, session);
    await this.#enqueue(id, {
      change: (stored) =>
        stored !== null && this.#parseUnlessExpired(stored)
          ? withCookie(stored, chooseCookie(stored))
          : undefined,
      yields: this.lifetimes.isChosen(id, session) ? "never" : "always",
    });
  }

  async destroy(id: string): Promise<void> {
    await this.#enqueue(id, { change: () => null, isBlind: true });
  }

  async all(): Promise<Record<string, Session>> {
    const all = Object.create(null) as Record<string, Session>;
    await this.#forEach((id, session) => (all[id] = session));
    return all;
  }

  async length(): Promise<number> {
    let length = 0;
    await this.#forEach(() => length++);
    return length;
  }

  clear(): Promise<void> {
    return this.#flights.alone(async () => {
      const keys: string[] = [];
      let hasBegun = false;
      const flush = (): Promise<unknown> => {
        hasBegun = true;
        return Promise.all(keys.splice(0).map((key) => this.#client.delete(key)));
      };
      try {
        for await (const { key } of this.#entries(true)) {
          if (keys.push(key) >= concurrentDeletesMax) {
            await flush();
          }
        }
        await flush();
      } catch (error) {
        throw hasBegun ? afterChange(error) : error;
      }
    });
  }

  async #forEach(visit: (id: string, session: Session) => unknown): Promise<void> {
    await this.#flights.settled();
    for await (const entry of this.#entries(false)) {
      const text = storedOf(entry);
      const session = isSession(text) ? this.#parseUnlessExpired(text) : null;
      if (session !== null) {
        const segment = entry.key.slice(this.#prefix.length);
        const id = textOfSegment(segment) ?? String(Reflect.get(session, idMember) ?? segment);
        Reflect.deleteProperty(session, idMember);
        visit(id, session);
      }
    }
  }

  /** Keys with a separator belong to other stores, such as one with a longer prefix. */
  async *#entries(keysOnly: boolean): AsyncGenerator<Entry> {
    if (this.#client.list === undefined) {
      throw new TypeError("all, length and clear need a client that has the method list");
    }
    for await (const entry of this.#client.list({ prefix: this.#prefix, keysOnly })) {
      if (!/[/|]/.test(entry.key.slice(this.#prefix.length))) {
        yield entry;
      }
    }
  }

  /** Queues a call behind earlier ones for the session. Resolves to the JSON before its change. */
  #enqueue(id: string, call: Call): Promise<string | null> {
    return this.#flights.add(this.#prefix + segmentOf(id), call);
  }

  /**
   * Applies a batch of calls with one read and one write. Retries if another process wrote first.
   */
  async #runBatch(key: string, calls: readonly PendingCall<Call, string | null>[]): Promise<void> {
    const isBlind = calls.some(({ call }) => call.isBlind);
    const ttlMsMin = calls.find(({ call }) => call.ttlMsMin)?.call.ttlMsMin ?? 0;
    let firstData: string | undefined;
    const loaded = this.#loads.get(key);
    this.#loads.delete(key);
    for (let conflicts = 0; conflicts < saveAttemptsMax; conflicts++) {
      // Only a conditional write proves that the loaded session is still the stored one.
      const guess = conflicts === 0 && !isBlind ? loaded : undefined;
      const stored = calls[0]?.call.isBlind ? null : (guess ?? (await this.#read(key)));
      const { text, answer } = applyAll(calls, stored?.text ?? null);
      if (text === undefined && guess !== undefined) {
        continue;
      }
      if (text === undefined) {
        this.#remember(key, stored);
        return answer();
      }
      if (text === null) {
        return this.#client.delete(key).then(answer);
      }
      const ttl = Math.max(this.#keyTtlOf(parse(text)), ttlMsMin);
      const options = { ttl, contentType: "application/json" };
      if (isBlind || stored === null) {
        return this.#client.put(key, text, options).then(answer);
      }
      // Compare without the cookie, to see whether competing writes change the session's data.
      const data = conflicts === 0 ? undefined : withCookie(stored.text, undefined);
      firstData ??= data;
      const droppable = ["always", ...(data === firstData ? [] : ["to changes"])];
      const yields =
        conflicts >= conflictsBeforeYielding &&
        calls.every(({ call }) => droppable.includes(call.yields ?? ""));
      if (yields || (await this.#replace(key, stored, text, options))) {
        return answer();
      }
    }
    const message = "the session was not saved, because other requests keep saving it";
    throw new NotDoneError({ code: "conflict", message });
  }

  async #read(key: string): Promise<Stored | null> {
    const entry = await this.#client.get(key);
    const text = storedOf(entry);
    return entry === null || text === null ? null : { text, revision: entry.revision };
  }

  #remember(key: string, stored: Stored | null): void {
    const isSmall = stored !== null && stored.text.length <= loadLengthMax;
    if (isSmall && this.#loads.set(key, stored).size > loadsMax) {
      const [oldest = ""] = this.#loads.keys();
      this.#loads.delete(oldest);
    }
  }

  /** Stores JSON unless the key has changed. A touch keeps the revision, so it hinders no save. */
  async #replace(
    key: string,
    { text: before, revision }: Stored,
    text: string,
    options: { readonly ttl: number },
  ): Promise<boolean> {
    if (text === before && this.#client.touch !== undefined) {
      return this.#client.touch(key, options.ttl, { ifRevision: revision });
    }
    return (await this.#client.cas(key, revision, text, options)).swapped;
  }

  /**
   * Returns a function that picks the request's cookie or the stored one. The later expiry wins, so
   * a slow request cannot shorten a session, unless the application set the lifetime explicitly.
   */
  #cookieChooser(id: string, session: Session): (stored: string) => Cookie | undefined {
    const own = parse(JSON.stringify({ cookie: session.cookie }));
    const isChosen = this.lifetimes.isChosen(id, session);
    return (text) => {
      const stored = parse(text);
      const isCurrent = timeOf(own.cookie?.originalExpires) === timeOf(stored.cookie?.expires);
      const isOlder = !isChosen && !isCurrent && this.#expiryOf(own) < this.#expiryOf(stored);
      return (isOlder ? stored : own).cookie;
    };
  }

  /** Checks the cookie's own expiry, because the key outlives it by the grace period. */
  #parseUnlessExpired(text: string | null): Session | null {
    const session = text === null ? null : parse(text);
    return session !== null && this.#expiryOf(session) > Date.now() ? session : null;
  }

  #expiryOf({ cookie }: Session): number {
    const ms = timeOf(cookie?.expires);
    return Number.isNaN(ms) ? Date.now() + this.#ttlMs : ms;
  }

  #keyTtlOf({ cookie }: Session): number {
    const ms = timeOf(cookie?.expires) - Date.now();
    return ttlOf(Number.isNaN(ms) ? this.#ttlMs : ms + graceOf(cookie));
  }
}

/** Applies calls in order. Returns the JSON to store, if any, and a function that settles them. */
function applyAll(
  calls: readonly PendingCall<Call, string | null>[],
  stored: string | null,
): { text: string | null | undefined; answer: () => void } {
  let text: string | null | undefined;
  const answers = calls.map((waiting) => {
    const found = text === undefined ? stored : text;
    try {
      const changed = waiting.call.change(found);
      text = changed === undefined ? text : changed;
      return () => waiting.resolve(found);
    } catch (error) {
      return () => waiting.reject(error);
    }
  });
  return { text, answer: () => answers.forEach((answer) => answer()) };
}

function graceOf(cookie: Cookie | undefined): number {
  return Math.min(cookie?.originalMaxAge || timeOf(cookie?.expires) - Date.now(), graceMsMax);
}

function storedOf(entry: Entry | null): string | null {
  return entry === null || entry.expiresInMs === 0 ? null : entry.text();
}

function serializeSession(id: string, session: Session): string {
  const isDigest = textOfSegment(segmentOf(id)) === null;
  return JSON.stringify(isDigest ? { ...session, [idMember]: id } : session);
}

/** Another program may have written any value under the prefix. */
function isSession(text: string | null): boolean {
  try {
    return text !== null && text.trimStart().startsWith("{") && parse(text) !== null;
  } catch {
    return false;
  }
}

function parse(text: string): Session {
  return JSON.parse(text) as Session;
}

function withCookie(text: string, cookie: Cookie | undefined): string {
  const session = { ...parse(text), cookie };
  const json = JSON.stringify(session);
  // A program in another language may have written numbers that JavaScript rounds.
  return hasRounded(text) ? respell(json, session, text) : json;
}

/** `@fastify/session` keeps the id when it regenerates a session, and changes the generation. */
function generationOf(id: string, session: Session): string {
  return session.__fastifySessionMetadata?.generation ?? id;
}
