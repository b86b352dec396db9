/** The entry point `flotilla/session`. */
import type { PutOptions } from "../calls/options.ts";
import { NotDoneError } from "../errors.ts";
import type { FlotillaClient } from "../flotilla.ts";
import { milliseconds, type Duration } from "../time.ts";
import {
  checkArguments,
  prefixOf,
  report,
  segmentOf,
  ttlOf,
  type AdapterOptions,
  type Callback,
} from "./shared.ts";

type Client = Pick<FlotillaClient, "get" | "put" | "cas" | "delete">;

/** Options of a session store. The default prefix is `sessions/`. */
export interface SessionStoreOptions extends AdapterOptions {
  /** Time to live of a session whose cookie has no expiry. The default is one day. */
  readonly ttl?: Duration | undefined;
}

/** The members of a session that the store looks at. */
export interface Session {
  readonly cookie?: { readonly expires?: Date | string | null | undefined };
  readonly __fastifySessionMetadata?: { readonly generation?: string };
  isModified?(): boolean;
}

/** The functions that `@fastify/session` and `express-session` call. */
export interface SessionStore {
  /** Reads a session. The result is null if it does not exist or has expired. */
  get<Data>(id: string, callback: Callback<Data | null>): void;
  /** Stores a session until its cookie expires. */
  set(id: string, session: Session, callback?: Callback<void>): void;
  /**
   * Stores a session unless it was destroyed or regenerated, which is the error `ENOENT`. Of an
   * unchanged session, it stores only the cookie.
   */
  compareAndSet(id: string, generation: string, session: Session, callback?: Callback<void>): void;
  /** Stores only the cookie of a session, and only if the session exists. */
  touch(id: string, session: Session, callback?: Callback<void>): void;
  destroy(id: string, callback?: Callback<void>): void;
}

/** Returns a store for `@fastify/session`. */
export function fastifySessionStore(
  client: Client,
  options: SessionStoreOptions = {},
): SessionStore {
  const sessions = new Sessions(client, options);
  return {
    get: <Data>(id: string, callback: Callback<Data | null>) =>
      report(sessions.get(id) as Promise<Data | null>, callback),
    set: (id, session, callback) => report(sessions.set(id, session), callback),
    compareAndSet: (id, generation, session, callback) =>
      report(sessions.compareAndSet(id, generation, session), callback),
    touch: (id, session, callback) => report(sessions.touch(id, session), callback),
    destroy: (id, callback) => report(sessions.destroy(id), callback),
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
  const store = Reflect.construct(expressSession.Store, []) as Store;
  return Object.assign(store, fastifySessionStore(client, options));
}

/** Races after which a changed session gives way to another change of its generation. */
const racesBeforeGivingWay = 10;
/** Races after which a save fails. */
const saveAttemptsMax = 100;

class Sessions {
  readonly #client: Client;
  readonly #prefix: string;
  readonly #ttlMs: number;

  constructor(client: Client, options: SessionStoreOptions) {
    checkArguments(client, ["get", "put", "cas", "delete"], options, ["prefix", "ttl"]);
    this.#client = client;
    this.#prefix = prefixOf(options, "sessions/");
    this.#ttlMs = milliseconds(options.ttl ?? "1d");
  }

  async get(id: string): Promise<Session | null> {
    return (await this.#read(id))?.session ?? null;
  }

  async set(id: string, session: Session): Promise<void> {
    await this.#client.put(this.#keyOf(id), JSON.stringify(session), this.#optionsOf(session));
  }

  async compareAndSet(id: string, generation: string, session: Session): Promise<void> {
    const text = JSON.stringify(session);
    const isRegenerated = generationOf(id, session) !== generation;
    const isTouch = !isRegenerated && session.isModified?.() === false;
    let firstData: string | undefined;
    for (let lost = 0; lost < saveAttemptsMax; lost++) {
      const stored = await this.#read(id);
      if (stored === null || generationOf(id, stored.session) !== generation) {
        const error = new Error("the session has been destroyed or regenerated");
        throw Object.assign(error, { code: "ENOENT" });
      }
      const data = JSON.stringify({ ...stored.session, cookie: undefined });
      firstData ??= data;
      // The last write wins, and this one counts as made just before one that has replaced it.
      // Every write replaces a touch, but a touch does not replace a change.
      const isReplaced = isTouch ? lost > 0 : lost >= racesBeforeGivingWay && data !== firstData;
      if (isReplaced && !isRegenerated) {
        return;
      }
      const value = isTouch ? touched(stored.session, session) : text;
      const options = this.#optionsOf(session);
      if ((await this.#client.cas(this.#keyOf(id), stored.revision, value, options)).swapped) {
        return;
      }
    }
    const message = "the session was not saved, because other requests keep saving it";
    throw new NotDoneError({ code: "conflict", message });
  }

  async touch(id: string, session: Session): Promise<void> {
    const stored = await this.#read(id);
    if (stored !== null) {
      // A write that wins against this one has destroyed the session, or has set its own expiry.
      const text = touched(stored.session, session);
      await this.#client.cas(this.#keyOf(id), stored.revision, text, this.#optionsOf(session));
    }
  }

  async destroy(id: string): Promise<void> {
    await this.#client.delete(this.#keyOf(id));
  }

  async #read(id: string): Promise<{ session: Session; revision: string } | null> {
    const entry = await this.#client.get(this.#keyOf(id));
    if (entry === null) {
      return null;
    }
    // A key can expire late, for example after a restart. The date of the cookie is exact.
    const session = entry.json<Session>();
    return this.#remainingMs(session) > 0 ? { session, revision: entry.revision } : null;
  }

  #remainingMs({ cookie }: Session): number {
    const ms = new Date(cookie?.expires || NaN).getTime() - Date.now();
    return Number.isNaN(ms) ? this.#ttlMs : ms;
  }

  #optionsOf(session: Session): PutOptions {
    return { ttl: ttlOf(this.#remainingMs(session)), contentType: "application/json" };
  }

  #keyOf(id: string): string {
    return this.#prefix + segmentOf(id);
  }
}

/** Returns the text of a stored session with the cookie of a request. */
function touched(stored: Session, { cookie }: Session): string {
  return JSON.stringify({ ...stored, cookie });
}

/** `@fastify/session` keeps the id when it regenerates a session, and changes the generation. */
function generationOf(id: string, session: Session): string {
  return session.__fastifySessionMetadata?.generation ?? id;
}
