/**
 * Detects whether a request has changed the lifetime of its session, or has kept the loaded one.
 */

/** The members of a session's cookie that the stores look at. */
export interface Cookie {
  readonly expires?: Date | string | null | undefined;
  readonly originalMaxAge?: number | null | undefined;
  /** `@fastify/session` keeps the expiry that it has loaded here. */
  readonly originalExpires?: Date | string | null | undefined;
}

interface Session {
  readonly cookie?: Cookie;
}

/** The lifetimes that a store remembers for `@fastify/session`. */
const loadsMax = 10_000;

/** The lifetimes that sessions had when their requests loaded them. */
export class Lifetimes {
  readonly #ofObjects = new WeakMap<object, { readonly id: string; readonly ms: number }>();
  /** `@fastify/session` copies what it loads, so the id and the expiry stand for the object. */
  readonly #ofLoads = new Map<string, number>();

  /** Records a session that the store has read. */
  loaded(id: string, session: Session): void {
    const ms = lifetimeOf(session);
    this.#ofObjects.set(session, { id, ms });
    if ("__fastifySessionMetadata" in session) {
      const name = `${timeOf(session.cookie?.expires)} ${id}`;
      this.#ofLoads.delete(name);
      if (this.#ofLoads.set(name, ms).size > loadsMax) {
        const [oldest = ""] = this.#ofLoads.keys();
        this.#ofLoads.delete(oldest);
      }
    }
  }

  /** Records a session that the store has written. */
  saved(id: string, session: Session): void {
    this.#ofObjects.set(session, { id, ms: lifetimeOf(session) });
  }

  /** Records that `express-session` has made a session of loaded data. */
  copy(data: object, session: object): void {
    const known = this.#ofObjects.get(data);
    if (known !== undefined) {
      this.#ofObjects.set(session, known);
    }
  }

  /** Returns whether this object was read or written under this id. */
  has(id: string, session: Session): boolean {
    return this.#ofObjects.get(session)?.id === id;
  }

  /** Returns whether the program is known to have changed the lifetime of this session. */
  isChosen(id: string, session: Session): boolean {
    const { cookie } = session;
    const isFastify = "sessionId" in session && "isModified" in session;
    const before =
      this.#ofObjects.get(session)?.ms ??
      (isFastify ? this.#ofLoads.get(`${timeOf(cookie?.originalExpires)} ${id}`) : undefined);
    if (before === undefined) {
      // A fixed date from `session.options` replaces `originalExpires`.
      return isFastify && !cookie?.originalMaxAge && Boolean(cookie?.expires);
    }
    // `express-session` loses a millisecond or so whenever it renews a cookie.
    return Math.abs(lifetimeOf(session) - before) > 20;
  }
}

/** Returns a date in milliseconds, or NaN if there is none. */
export function timeOf(date: Cookie["expires"]): number {
  return new Date(date || NaN).getTime();
}

/** Returns the maximum age, or else the fixed date, or else 0. */
function lifetimeOf({ cookie }: Session): number {
  return cookie?.expires ? cookie.originalMaxAge || timeOf(cookie.expires) : 0;
}
