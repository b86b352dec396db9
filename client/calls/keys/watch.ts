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
import { after, now, sleep, unlessAborted } from "../../base/time.ts";
import { decodeUtf8, keyBytes, type Entry } from "../../base/values.ts";
import {
  isAtCapacity,
  pauseWhileFullMs,
  rateLimitPauseMs,
  withJitter,
} from "../../connection/backoff.ts";
import { signalsOf, type Caller } from "../../connection/caller.ts";
import type { Permit } from "../../connection/combining/limiter.ts";
import { checkMs, ConnectionReporter } from "../../connection/connection-state.ts";
import { foreignAnswer } from "../../connection/failed-attempt.ts";
import { parseEvents, type ServerSentEvent } from "../../connection/http/server-sent-events.ts";
import * as wire from "../../connection/http/wire.ts";
import type { Endpoint } from "../../connection/nodes/endpoint.ts";
import { ErrorReporter } from "../../connection/transient-errors.ts";
import { TlsError } from "../../connection/transport/transport.ts";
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

/**
 * Time without a byte after which the client opens a new connection, even if the node works. A
 * router may have dropped the connection without notice. Nodes send a heartbeat every 15 s.
 */
const silenceMs = 35_000;
/** Time in which a node that works must accept a watch. */
const openMsMax = 10_000;
/** Time without a byte after which a node that sends a heartbeat every second has failed. */
const missedBeatsMs = 3000;
/** Time in which this program reads the bytes that have arrived while it was busy. */
const readMs = 200;
const pauseMsMin = 10;
const pauseMsMax = 1000;

/** Gets the place of each event in its log entry. `synced` then also marks the end of an entry. */
export type EntryMarks = WeakMap<WatchEvent, Pick<ServerSentEvent, "shard" | "hasMore">>;

/** The state that the connections of one watch share. */
interface WatchState {
  readonly caller: Caller;
  readonly options: WatchOptions;
  /** Aborted when the watch ends, for whatever reason. */
  readonly signal: AbortSignal;
  readonly reporter: ConnectionReporter;
  /** Whether the program listens to `reporter`, and so waits for nodes however long it takes. */
  readonly hasListener: boolean;
  /** Returns whether the watch must reconnect after an error that normally ends it. */
  readonly survives: (error: unknown) => boolean;
  readonly marks: EntryMarks | undefined;
  /** Whether any node has answered a request of this watch. */
  hasAnswered: boolean;
  /** Whether the last node could not deliver events. If so, the next one must prove that it can. */
  isSuspect: boolean;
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
    signal.addEventListener("abort", () => reporter.end());
    const state: WatchState = {
      caller,
      options,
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
    const permit = await nextPermit(state, tried);
    if (permit === null) {
      continue;
    }
    const { endpoint } = permit;
    try {
      for await (const events of receive(state, permit)) {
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
      if (!isTemporary(error) && !state.survives(error)) {
        throw error;
      }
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
        state.isSuspect ||= code === "no_leader";
        reportFailure(reporter, error, best.message);
        caller.endpoints.failed(endpoint);
      }
    }
    tried.add(endpoint);
    if (!isEnded() && tried.size >= caller.endpoints.urls.length) {
      tried.clear();
      await sleep(endRound(state, failures), signal);
    }
  }
}

function reportFailure(reporter: ConnectionReporter, error: unknown, reason: string): void {
  if (error instanceof FlotillaError && isOfOutage(error)) {
    reporter.explain(reason);
  } else if (hasCode(error, "writes_closed")) {
    // From now on, changes may happen in another cluster.
    reporter.lost(reason);
  } else {
    reporter.failed(reason);
  }
}

/** Chooses the next node, and waits for the watch's turn to connect. Null if the wait has ended. */
async function nextPermit({ caller, options, signal }: WatchState, tried: ReadonlySet<Endpoint>) {
  const key = wire.keysOf(options.key).slice(0, 1).map(keyBytes)[0] ?? null;
  await unlessAborted(caller.endpoints.discover(), [signal]).catch(() => {});
  return caller.permitToOpen(() => caller.endpoints.choose(key, tried, true), signal);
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

/** Receives events through one connection, until it ends or the node no longer works. */
async function* receive(state: WatchState, { endpoint, release }: Permit) {
  const { caller, signal, reporter } = state;
  const connection = new AbortController();
  const end = (): void => {
    timer.cancel();
    connection.abort();
  };
  /** Time since which the client waits for data. Null while the user handles an event. */
  let waitingSinceMs: number | null = now();
  let isOpen = false;
  /** Whether the stream itself shows that it works. Not if a proxy drops the header. */
  let hasLiveness = false;
  const check = async (): Promise<void> => {
    void caller.endpoints.discover();
    const sinceMs = waitingSinceMs;
    const silentMs = sinceMs === null ? 0 : now() - sinceMs;
    if (silentMs > (isOpen ? silenceMs : openMsMax)) {
      connection.abort(new Error("the connection is silent"));
    } else if (hasLiveness) {
      if (silentMs > missedBeatsMs) {
        await sleep(readMs, connection.signal);
        if (waitingSinceMs === sinceMs) {
          connection.abort(new Error("the node does not answer"));
        }
      }
    } else if (silentMs >= checkMs / 2) {
      state.isSuspect = !(await caller.direct.isReady(endpoint.url)) && waitingSinceMs === sinceMs;
      if (state.isSuspect) {
        connection.abort(new Error("the node does not answer, or is not ready"));
      } else if (isOpen && !connection.signal.aborted) {
        reporter.connected();
      }
    }
    if (!connection.signal.aborted) {
      timer = after(checkMs, () => void check());
    }
  };
  async function* timed(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      waitingSinceMs = null;
      yield chunk;
      waitingSinceMs = now();
    }
  }
  let timer = after(checkMs, () => void check());
  signal.addEventListener("abort", end);
  try {
    const answer = await open(state, endpoint, connection.signal).finally(release);
    isOpen = state.hasAnswered = true;
    if (answer.header("content-type")?.startsWith("text/event-stream") === false) {
      connection.abort(foreignAnswer(endpoint.url));
      connection.signal.throwIfAborted();
    }
    hasLiveness = answer.header(wire.answerNames.liveness) === "true";
    // A node that is cut off from the others accepts a watch, but has no changes to send.
    if (!hasLiveness && (!state.isSuspect || (await caller.direct.isReady(endpoint.url)))) {
      recordWorking(state);
    }
    yield* parseEvents(timed(answer.chunks()));
  } catch (error) {
    throw connection.signal.aborted ? connection.signal.reason : error;
  } finally {
    end();
    signal.removeEventListener("abort", end);
  }
}

/** Asks a node for the events after the last one. `connection` ends the stream. */
async function open(state: WatchState, endpoint: Endpoint, connection: AbortSignal) {
  const { caller, options, signal, position } = state;
  signal.throwIfAborted();
  const resumed = position === undefined ? {} : { [wire.headerNames.lastEventId]: position };
  const headers = { ...resumed, [wire.headerNames.liveness]: "true" };
  return caller.direct.open(
    endpoint.url,
    wire.watchPath(options, position === undefined),
    headers,
    connection,
  );
}

function recordWorking(state: WatchState): void {
  state.isSuspect = false;
  state.reporter.connected();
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
      return { type: "put", key: entry.key, entry, position, ...wire.transactionIdOf(document) };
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
        ...wire.transactionIdOf(document),
      };
    }
    case "synced":
    case "reset":
      return { type: name, position };
    case "progress":
      return isSynced ? null : { type: "synced", position };
    case "error": {
      const problem = wire.documentOf(JSON.parse(data));
      const message = wire.text(problem["detail"] ?? problem["title"]);
      throw new NotDoneError({ code: wire.text(problem["code"]), message, problem });
    }
    default:
      return null;
  }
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
