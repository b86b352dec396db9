import { hasCode } from "../base/errors.ts";
import { isWorker } from "../base/runtime.ts";
import { now } from "../base/time.ts";
import type { Caller } from "./caller.ts";
import { perCohort } from "./cohort.ts";
import type { EventReader } from "./event-connection.ts";
import type { ServerSentEvent } from "./http/server-sent-events.ts";
import { headerNames } from "./http/wire.ts";
import type { Endpoint } from "./nodes/endpoint.ts";
import { hasXhr } from "./transport/xhr.ts";
import { WatchStream } from "./watch-stream.ts";

/** Lengths of a path: up to which every proxy takes it, and up to which it fits into a body. */
const pathLengthMax = { alone: 2000, shared: 512 * 1024 };
/** Time for which each watch has its own connection to an address that has refused a stream. */
const aloneMs = 10_000;
/** Number of requests to a Worker whose streams a client remembers. */
const recentMax = 16;

/** Decides which watches of a client share which stream. */
export class WatchStreams {
  /** Number of watches that have begun and not ended. */
  watchCount = 0;
  readonly #caller: Caller;
  readonly #streams = new Set<WatchStream>();
  /** The streams that further watches may join. */
  readonly #joinable = new Set<WatchStream>();
  readonly #aloneUntilMs = new Map<string, number>();

  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Whether the client has enough streams. With `fetch`, it may have only six connections. */
  get #hasEnough(): boolean {
    return this.#streams.size >= (this.#caller.transport.mayResend ? 3 : 6);
  }

  /**
   * Returns the node whose stream a watch should use, or null if it needs a connection of its own.
   * A client's only watch gets one, because that needs no further requests. But all tabs of a
   * browser have only six connections together, so a page takes no second one.
   */
  choose(best: Endpoint, tried: ReadonlySet<Endpoint>, path: string): Endpoint | null {
    const used = this.#hasEnough ? [...this.#joinable].map((it) => it.options.endpoint) : [];
    const endpoint = used.includes(best) ? best : (used.find((it) => !tried.has(it)) ?? best);
    const isAlone =
      (this.watchCount === 1 && !hasXhr() && path.length <= pathLengthMax.alone) ||
      path.length > pathLengthMax.shared ||
      now() < (this.#aloneUntilMs.get(endpoint.url) ?? 0);
    return isAlone ? null : endpoint;
  }

  /** Yields the events of a watch from the stream of a node and of the current token. */
  async *receive(
    reader: EventReader,
    endpoint: Endpoint,
    query: string,
  ): AsyncGenerator<ServerSentEvent[]> {
    const { credentials } = this.#caller;
    const identity = await credentials.headers([reader.signal]);
    try {
      yield* this.#streamTo(endpoint, identity).join(query, reader);
    } catch (error) {
      const isRefused = hasCode(error, "unauthenticated") && error.status !== undefined;
      const renewed = isRefused ? await credentials.headers([reader.signal]) : identity;
      if (tokenOf(renewed) === tokenOf(identity)) {
        throw error;
      }
      yield* this.#streamTo(endpoint, renewed).join(query, reader);
    }
  }

  #streamTo(endpoint: Endpoint, identity: Readonly<Record<string, string>>): WatchStream {
    const fits = ({ options }: WatchStream): boolean =>
      options.endpoint === endpoint && tokenOf(options.identity) === tokenOf(identity);
    const found = [...this.#joinable].find(fits);
    if (found !== undefined) {
      return found;
    }
    const stream: WatchStream = new WatchStream({
      caller: this.#caller,
      endpoint,
      identity,
      onTrouble: (isUseless) => {
        // A new connection to the same address may lead to another node, or to another cluster.
        if (isUseless || !this.#hasEnough) {
          this.#joinable.delete(stream);
        }
      },
      onEnd: (isRefused) => {
        this.#streams.delete(stream);
        this.#joinable.delete(stream);
        if (isRefused) {
          this.#aloneUntilMs.set(endpoint.url, now() + aloneMs);
        }
      },
    });
    this.#streams.add(stream);
    this.#joinable.add(stream);
    return stream;
  }
}

function tokenOf(identity: Readonly<Record<string, string>>): string | undefined {
  return identity[headerNames.authorization];
}

/** The streams of a Worker's latest requests, each with a body that was made in its request. */
const recent = new WeakMap<Caller, readonly { streams: WatchStreams; mark: Response }[]>();

/**
 * Returns the streams that a watch may share. In an edge runtime, a stream vanishes with its
 * request. A Worker can tell which are of the current request, so they serve all its cohorts.
 */
export const watchStreamsOf: (caller: Caller) => WatchStreams = perCohort((caller: Caller) => {
  if (!isWorker) {
    return new WatchStreams(caller);
  }
  const known = recent.get(caller) ?? [];
  const own = known.find(({ mark }) => isOfThisRequest(mark));
  const streams = own?.streams ?? new WatchStreams(caller);
  const others = known.filter((each) => each !== own).slice(0, recentMax - 1);
  recent.set(caller, [{ streams, mark: new Response("-") }, ...others]);
  return streams;
});

/** A Worker must not touch a body of another request. */
function isOfThisRequest(mark: Response): boolean {
  try {
    mark.clone();
    return true;
  } catch {
    return false;
  }
}
