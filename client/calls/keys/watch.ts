import { messageOf } from "../../../cluster/errors.ts";
import { stoppableBatches } from "../../base/cancellation.ts";
import {
  FlotillaError,
  hasCode,
  isOfOutage,
  moreInformative,
  NotDoneError,
  type FailureDetails,
} from "../../base/errors.ts";
import { now, sleep, unlessAborted } from "../../base/time.ts";
import { decodeUtf8, keyBytes, type Entry } from "../../base/values.ts";
import {
  isAtCapacity,
  pauseWhileFullMs,
  rateLimitPauseMs,
  withJitter,
} from "../../connection/backoff.ts";
import { signalsOf, type Caller } from "../../connection/caller.ts";
import { ConnectionReporter } from "../../connection/connection-state.ts";
import { type EventReader, receive, recordWorking } from "../../connection/event-connection.ts";
import { failureOfEvent, unanswered } from "../../connection/failed-attempt.ts";
import type { ServerSentEvent } from "../../connection/http/server-sent-events.ts";
import * as wire from "../../connection/http/wire.ts";
import type { Endpoint } from "../../connection/nodes/endpoint.ts";
import { ErrorReporter } from "../../connection/transient-errors.ts";
import { TlsError } from "../../connection/transport/transport.ts";
import { notShared } from "../../connection/watch-stream.ts";
import { watchStreamsOf, type WatchStreams } from "../../connection/watch-streams.ts";
import { loadWithRetries } from "../large/load.ts";
import type { WatchOptions } from "../shared/options.ts";

/** Something that a watch reports. */
export type WatchEvent = {
  /**
   * Position in the stream of changes. To continue from here in a later watch, pass it as `after`.
   */
  readonly position: string;
  /** The transaction that has made this change, if any. Its other changes have the same id. */
  readonly transactionId?: string;
  /** With the option `previous`: the entry before the change. Null if the key did not exist. */
  readonly previous?: Entry | null;
} & (
  | { readonly type: "put"; readonly key: string; readonly entry: Entry }
  /** The key was deleted, or its time to live has ended. */
  | {
      readonly type: "delete" | "expire";
      readonly key: string;
      /** The exact key if it is not UTF-8. */
      readonly keyBytes?: Uint8Array;
      readonly revision: string;
    }
  /** All existing entries have been reported. From now on, every change is reported. */
  | { readonly type: "synced" }
  /**
   * The cluster no longer has the changes since the last event. Discard your copy: all existing
   * entries follow as `put`, and then `synced`. This is rare.
   */
  | { readonly type: "reset" }
);

const pauseMsMin = 10;
const pauseMsMax = 1000;

/** Gets the place of each event in its log entry. `synced` then also marks the end of an entry. */
export type EntryMarks = WeakMap<WatchEvent, Pick<ServerSentEvent, "shard" | "hasMore">>;

/** The state that the connections of one watch share. */
interface WatchState extends EventReader {
  readonly options: WatchOptions;
  readonly streams: WatchStreams;
  /** Whether the program listens to `reporter`, and so waits for nodes however long it takes. */
  readonly hasListener: boolean;
  /** Returns whether the watch must reconnect after an error that normally ends it. */
  readonly survives: (error: unknown) => boolean;
  readonly marks: EntryMarks | undefined;
  /** The id of the last event, after which the next connection continues. */
  position: string | undefined;
  isSynced: boolean;
  /**
   * The last refusal by a node at its limit in this round, and the number of such rounds before.
   */
  full: { refusal: unknown; readonly rounds: number };
}

/**
 * Reports changes until `signal` is aborted. When a node fails, the watch continues on another node
 * after the last received event. Therefore, no change is lost or reported twice.
 *
 * If no node has ever answered this client, its addresses may be wrong. The watch then rejects
 * after the client's time limit. With `hasListener`, it keeps trying.
 */
export function watch(
  caller: Caller,
  options: WatchOptions,
  hasListener = options.onConnection !== undefined,
  survives: WatchState["survives"] = () => false,
  marks?: EntryMarks,
): AsyncGenerator<WatchEvent> {
  const start = (signal: AbortSignal) => {
    const reporter = new ConnectionReporter(options.onConnection);
    const streams = watchStreamsOf(caller);
    streams.watchCount += Number(!signal.aborted);
    signal.addEventListener("abort", () => {
      streams.watchCount -= 1;
      reporter.end();
    });
    const state: WatchState = {
      caller,
      options,
      streams,
      signal,
      reporter,
      hasListener,
      survives,
      marks,
      hasAnswered: false,
      isSuspect: false,
      position: options.after,
      isSynced: options.after !== undefined,
      full: { refusal: null, rounds: 0 },
    };
    return eventsOf(state, hasListener ? Infinity : now() + caller.timeoutMs);
  };
  return stoppableBatches(signalsOf(caller, options), start, () => {});
}

async function* eventsOf(state: WatchState, giveUpMs: number): AsyncGenerator<WatchEvent[]> {
  const { caller, signal, reporter } = state;
  const isEnded = (): boolean => signal.aborted;
  const tried = new Set<Endpoint>();
  /** The most informative failure since the last event. */
  let best: FailureDetails | null = null;
  /** Number of nodes in a row that the settings of TLS do not fit. */
  let tlsFailures = 0;
  for (let failures = 0; !isEnded(); failures++) {
    const connection = await nextConnection(state, tried);
    if (connection === null) {
      continue;
    }
    const { endpoint } = connection;
    try {
      for await (const events of connection.events) {
        if (events.some(({ name }) => name !== "" && name !== "error")) {
          failures = 0;
          state.full = { refusal: null, rounds: 0 };
          best = null;
          tried.clear();
        }
        yield* batchesOf(state, events);
        if (isEnded()) {
          return;
        }
      }
      reporter.failed(`${endpoint.url} has ended the watch`);
    } catch (error) {
      if (isEnded()) {
        return;
      }
      if (error === notShared) {
        continue;
      }
      throwIfFinal(state, endpoint, error);
      const code = error instanceof FlotillaError ? error.code : "unreachable";
      const message = `${endpoint.url}: ${messageOf(error)}`;
      best = moreInformative<FailureDetails>(best, { code, message });
      if (hasCode(error, "rate_limited")) {
        // The node works, so the watch stays there.
        reporter.failed(message);
        printRefusal(state, error);
        await sleep(rateLimitPauseMs(error.problem["retry_after_ms"], failures), signal);
        continue;
      }
      // An error with a code of the API comes from a node, for example from one that is starting.
      state.hasAnswered ||= error instanceof FlotillaError && code !== "bad_answer";
      tlsFailures = error instanceof TlsError && giveUpMs !== Infinity ? tlsFailures + 1 : 0;
      const isOver = now() >= giveUpMs || tlsFailures >= caller.endpoints.urls.length;
      if (!state.hasAnswered && !caller.endpoints.hasAnswered && isOver) {
        throw new NotDoneError({ code: "unreachable", message, cause: error });
      }
      if (isAtCapacity(code)) {
        // The node is only at its limit of watches, so other calls need not avoid it.
        state.full.refusal = error;
        reporter.failed(message);
      } else {
        recordFailure(state, endpoint, error, best.message);
      }
    }
    tried.add(endpoint);
    if (!isEnded() && tried.size >= caller.endpoints.urls.length) {
      tried.clear();
      await sleep(endRound(state, failures), signal);
    }
  }
}

/** Throws if the error ends the watch. A runtime that refuses requests will refuse all others. */
function throwIfFinal(state: WatchState, node: Endpoint, error: unknown): void {
  const { isRetryable, failure } = unanswered(node.url, error);
  if (!isRetryable) {
    throw new NotDoneError(failure);
  }
  if (!isTemporary(error) && !state.survives(error)) {
    throw error;
  }
}

function recordFailure(state: WatchState, node: Endpoint, error: unknown, reason: string): void {
  const { caller, reporter } = state;
  state.isSuspect ||= hasCode(error, "no_leader");
  caller.endpoints.failed(node);
  if (error instanceof FlotillaError && isOfOutage(error)) {
    reporter.explain(reason);
  } else if (hasCode(error, "writes_closed")) {
    // From now on, changes may happen in another cluster.
    reporter.lost(reason);
  } else {
    reporter.failed(reason);
  }
}

/**
 * Chooses the next node, and the way to its events: a shared stream, or a connection of the watch's
 * own, for which it waits its turn. Null if that wait has ended.
 */
async function nextConnection(state: WatchState, tried: ReadonlySet<Endpoint>) {
  const { caller, options, signal, streams, position } = state;
  const key = wire.keysOf(options.key).slice(0, 1).map(keyBytes)[0] ?? null;
  await unlessAborted(caller.endpoints.discover(), [signal]).catch(() => {});
  const choose = (): Endpoint => caller.endpoints.choose(key, tried, true);
  const path = wire.watchPath(options, position === undefined);
  const endpoint = streams.choose(choose(), tried, path);
  if (endpoint !== null) {
    const [, query = ""] = path.split("?");
    const resumed =
      position === undefined || position === "" ? "" : `&after=${encodeURIComponent(position)}`;
    return { endpoint, events: streams.receive(state, endpoint, query + resumed) };
  }
  const permit = await caller.permitToOpen(choose, signal);
  if (permit === null) {
    return null;
  }
  const events = receive(state, permit.endpoint, (connection) =>
    open(state, permit.endpoint, path, connection).finally(permit.release),
  );
  return { endpoint: permit.endpoint, events };
}

/** Ends a round in which all nodes have failed. Returns the pause before the next one. */
function endRound(state: WatchState, failures: number): number {
  const { refusal, rounds } = state.full;
  if (refusal === null) {
    return withJitter(Math.min(pauseMsMax, pauseMsMin * 2 ** failures));
  }
  printRefusal(state, refusal);
  state.full = { refusal: null, rounds: rounds + 1 };
  return pauseWhileFullMs(rounds);
}

/** The printed refusals of each client, which may have thousands of refused watches. */
const refusals = new WeakMap<Caller, ErrorReporter>();

/** Prints why a watch is refused, unless the program has a listener that gets the reason. */
function printRefusal({ caller, hasListener }: WatchState, error: unknown): void {
  if (!hasListener) {
    const printed = refusals.get(caller) ?? new ErrorReporter("a watch");
    refusals.set(caller, printed);
    printed.report(error);
  }
}

/**
 * Yields the events to report. It flushes them before an error, and before it loads a large value.
 */
async function* batchesOf(state: WatchState, events: readonly ServerSentEvent[]) {
  const { caller, options, signal, reporter, marks } = state;
  const run: WatchEvent[] = [];
  for (const { name, id, data, shard, hasMore } of events) {
    state.position = id === "" ? state.position : id;
    try {
      const isMarked = marks !== undefined && shard !== "";
      const known = eventOf(name, data, state.position ?? "", state.isSynced && !isMarked);
      if (known?.type === "put" && known.entry.large !== undefined) {
        yield run.splice(0);
        await loadWithRetries(caller, known.entry, { ...options, signal });
      }
      if (name === "live") {
        yield run.splice(0);
        recordWorking(state);
      }
      if (known !== null) {
        state.isSynced ||= known.type === "synced";
        // The other shards of a node may deliver while one does not.
        if (!state.isSuspect && !signal.aborted) {
          reporter.connected();
        }
        marks?.set(known, { shard, hasMore });
        run.push(known);
      }
    } catch (error) {
      yield run;
      throw error;
    }
  }
  yield run;
}

/** Asks a node for the events after the last one. `connection` ends the stream. */
async function open(state: WatchState, endpoint: Endpoint, path: string, connection: AbortSignal) {
  const { caller, signal, position } = state;
  signal.throwIfAborted();
  const resumed = position === undefined ? {} : { [wire.headerNames.lastEventId]: position };
  const headers = { ...resumed, [wire.headerNames.liveness]: "true" };
  return caller.direct.open(endpoint.url, path, headers, connection);
}

/**
 * Returns the event to report, or null if there is nothing to report. The first `progress` of a
 * watch without `initial` means the same as `synced`.
 */
function eventOf(
  name: string,
  data: string,
  position: string,
  isSynced: boolean,
): WatchEvent | null {
  switch (name) {
    case "put": {
      const document = wire.documentOf(JSON.parse(data));
      const entry = wire.entryOf(document);
      return {
        type: "put",
        key: entry.key,
        entry,
        position,
        ...detailsOf(entry.keyBytes, document),
      };
    }
    case "delete":
    case "expire": {
      const document = wire.documentOf(JSON.parse(data));
      const revision = wire.text(document["revision"]);
      const bytes = wire.keyOf(document);
      return {
        type: name,
        key: decodeUtf8(bytes),
        ...("key64" in document && { keyBytes: bytes }),
        revision,
        position,
        ...detailsOf(bytes, document),
      };
    }
    case "synced":
    case "reset":
      return { type: name, position };
    case "progress":
      return isSynced ? null : { type: "synced", position };
    case "error":
      throw new NotDoneError(failureOfEvent(data));
    default:
      return null;
  }
}

function detailsOf(key: Uint8Array, document: wire.Document) {
  return { ...wire.transactionIdOf(document), ...wire.previousOf(key, document) };
}

/**
 * Returns whether another connection may continue the watch. A node ends a watch when the client's
 * token expires. That error has no status, and the next connection uses the client's current token.
 * An error with a status means that the node has refused the current token, so the watch ends.
 */
function isTemporary(error: unknown): boolean {
  return (
    !(error instanceof FlotillaError) ||
    error.problem["retryable"] !== false ||
    (error.code === "unauthenticated" && error.status === undefined)
  );
}
