import { messageOf } from "../../../cluster/errors.ts";
import type { Caller } from "../../connection/caller.ts";
import type { WatchOptions } from "../shared/options.ts";
import type { Place } from "../../connection/combining/gate.ts";
import { checkMs, ConnectionReporter } from "../../connection/connection-state.ts";
import { stoppableRuns } from "../../base/cancellation.ts";
import { foreignAnswer } from "../../connection/failed-attempt.ts";
import { isFull, limitedPauseMs, pauseWhileFullMs, spread } from "../../connection/backoff.ts";
import type { Endpoint } from "../../connection/nodes/endpoints.ts";
import {
  FlotillaError,
  hasCode,
  moreInformative,
  NotDoneError,
  type FailureDetails,
} from "../../base/errors.ts";
import { signalsOf } from "../large/attempts.ts";
import { loadPatiently } from "../large/load.ts";
import { parseEvents, type ServerSentEvent } from "../../connection/http/server-sent-events.ts";
import { Setbacks } from "../../connection/transient-errors.ts";
import { after, now, sleep, unlessAborted } from "../../base/time.ts";
import { TlsError } from "../../connection/transport/transport.ts";
import { keyBytes, textOf, type Entry } from "../../base/values.ts";
import {
  answerNames,
  documentOf,
  entryOf,
  headerNames,
  keyOf,
  keysOf,
  text,
  transactionIdOf,
  watchPath,
} from "../../connection/http/wire.ts";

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

/** The state that the connections of one watch share. */
interface Watching {
  readonly caller: Caller;
  readonly options: WatchOptions;
  /** Aborted when the watch ends, for whatever reason. */
  readonly signal: AbortSignal;
  readonly reporter: ConnectionReporter;
  /** Whether the program listens to `reporter`, and so waits for nodes however long it takes. */
  readonly hasListener: boolean;
  /** Returns whether the watch goes on after an error that would end a plain one. */
  readonly outlasts: (error: unknown) => boolean;
  /** Whether any node has answered a request of this watch. */
  hasAnswered: boolean;
  /** Whether the last node has failed to deliver. The next one must then show that it can. */
  isInDoubt: boolean;
  /** The id of the last event, after which the next connection continues. */
  position: string | undefined;
  isSynced: boolean;
  /** The error of a node of this round that had no room, and the number of such rounds before. */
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
  outlasts: Watching["outlasts"] = () => false,
): AsyncGenerator<WatchEvent> {
  const start = (signal: AbortSignal) => {
    const reporter = new ConnectionReporter(options.onConnection);
    signal.addEventListener("abort", () => reporter.end());
    const watching: Watching = {
      caller,
      options,
      signal,
      reporter,
      hasListener,
      outlasts,
      hasAnswered: false,
      isInDoubt: false,
      position: options.after,
      isSynced: options.after !== undefined,
      full: { refusal: null, rounds: 0 },
    };
    return follow(watching, hasListener ? Infinity : now() + caller.timeoutMs);
  };
  return stoppableRuns(signalsOf(caller, options), start, () => {});
}

async function* follow(watching: Watching, giveUpMs: number): AsyncGenerator<WatchEvent[]> {
  const { caller, signal, reporter } = watching;
  const isEnded = (): boolean => signal.aborted;
  const tried = new Set<Endpoint>();
  /** The most informative failure since the last event. */
  let best: FailureDetails | null = null;
  /** Number of nodes in a row that the settings of TLS do not fit. */
  let misfits = 0;
  for (let failures = 0; !isEnded(); failures++) {
    const place = await nextPlace(watching, tried);
    if (place === null) {
      continue;
    }
    const { endpoint } = place;
    try {
      for await (const events of receive(watching, place)) {
        if (events.some(({ name }) => name !== "" && name !== "error")) {
          failures = 0;
          watching.full = { refusal: null, rounds: 0 };
          best = null;
          tried.clear();
        }
        yield* runsOf(watching, events);
        if (isEnded()) {
          return;
        }
      }
      reporter.failed(`${endpoint.url} has ended the watch`);
    } catch (error) {
      if (isEnded()) {
        return;
      }
      if (!isTemporary(error) && !watching.outlasts(error)) {
        throw error;
      }
      const code = error instanceof FlotillaError ? error.code : "unreachable";
      const message = `${endpoint.url}: ${messageOf(error)}`;
      best = moreInformative<FailureDetails>(best, { code, message });
      if (hasCode(error, "rate_limited")) {
        // The node works, so the watch stays there.
        reporter.failed(message);
        printRefusal(watching, error);
        await sleep(limitedPauseMs(error.problem["retry_after_ms"], failures), signal);
        continue;
      }
      // An error with a code of the API comes from a node, for example from one that is starting.
      watching.hasAnswered ||= error instanceof FlotillaError && code !== "bad_answer";
      misfits = error instanceof TlsError && giveUpMs !== Infinity ? misfits + 1 : 0;
      const isOver = now() >= giveUpMs || misfits >= caller.endpoints.urls.length;
      if (!watching.hasAnswered && !caller.endpoints.hasAnswered && isOver) {
        throw new NotDoneError({ code: "unreachable", message, cause: error });
      }
      if (isFull(code)) {
        // Other calls still have room on this node, so they need not avoid it.
        watching.full.refusal = error;
        reporter.failed(message);
      } else {
        watching.isInDoubt ||= code === "no_leader";
        // From now on, changes may happen in another cluster.
        reporter[code === "writes_closed" ? "lost" : "failed"](best.message);
        caller.endpoints.failed(endpoint);
      }
    }
    tried.add(endpoint);
    if (!isEnded() && tried.size >= caller.endpoints.urls.length) {
      tried.clear();
      await sleep(endRound(watching, failures), signal);
    }
  }
}

/** Chooses the next node, and waits for the watch's turn to connect. Null if the wait has ended. */
async function nextPlace({ caller, options, signal }: Watching, tried: ReadonlySet<Endpoint>) {
  const key = keysOf(options.key).slice(0, 1).map(keyBytes)[0] ?? null;
  await unlessAborted(caller.endpoints.discover(), [signal]).catch(() => {});
  return caller.placeToOpen(() => caller.endpoints.choose(key, tried, true), signal);
}

/** Ends a round in which all nodes have failed. Returns the pause before the next one. */
function endRound(watching: Watching, failures: number): number {
  const { refusal, rounds } = watching.full;
  if (refusal === null) {
    return spread(Math.min(pauseMsMax, pauseMsMin * 2 ** failures));
  }
  printRefusal(watching, refusal);
  watching.full = { refusal: null, rounds: rounds + 1 };
  return pauseWhileFullMs(rounds);
}

/** The printed refusals of each client, which may have thousands of refused watches. */
const refusals = new WeakMap<Caller, Setbacks>();

/** Prints why a watch is refused, unless the program has a listener that gets the reason. */
function printRefusal({ caller, hasListener }: Watching, error: unknown): void {
  if (!hasListener) {
    const printed = refusals.get(caller) ?? new Setbacks("a watch");
    refusals.set(caller, printed);
    printed.report(error);
  }
}

/** Yields the events to report. Those before an error or a large value are a run of their own. */
async function* runsOf(watching: Watching, events: readonly ServerSentEvent[]) {
  const { caller, options, signal, reporter } = watching;
  const run: WatchEvent[] = [];
  for (const { name, id, data } of events) {
    watching.position = id === "" ? watching.position : id;
    try {
      const known = eventOf(name, data, watching.position ?? "", watching.isSynced);
      if (known?.type === "put" && known.entry.large !== undefined) {
        yield run.splice(0);
        await loadPatiently(caller, known.entry, { ...options, signal });
      }
      if (name === "live") {
        yield run.splice(0);
        recordWorking(watching);
      }
      if (known !== null) {
        watching.isSynced ||= known.type === "synced";
        // The other shards of a node may deliver while one does not.
        if (!watching.isInDoubt && !signal.aborted) {
          reporter.connected();
        }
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
async function* receive(watching: Watching, { endpoint, leave }: Place) {
  const { caller, signal, reporter } = watching;
  const connection = new AbortController();
  const end = (): void => {
    timer.cancel();
    connection.abort();
  };
  /** Time since which the client waits for data. Null while the user handles an event. */
  let waitingSinceMs: number | null = now();
  let isOpen = false;
  /** Whether the stream itself shows that it works. With release 0.4.0, only `/readyz` does. */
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
      watching.isInDoubt = !(await caller.isReady(endpoint.url)) && waitingSinceMs === sinceMs;
      if (watching.isInDoubt) {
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
    const answer = await open(watching, endpoint, connection.signal).finally(leave);
    isOpen = watching.hasAnswered = true;
    if (answer.header("content-type")?.startsWith("text/event-stream") === false) {
      connection.abort(foreignAnswer(endpoint.url));
      connection.signal.throwIfAborted();
    }
    hasLiveness = answer.header(answerNames.liveness) === "true";
    // A node that is cut off from the others accepts a watch, but has no changes to send.
    if (!hasLiveness && (!watching.isInDoubt || (await caller.isReady(endpoint.url)))) {
      recordWorking(watching);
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
async function open(watching: Watching, endpoint: Endpoint, connection: AbortSignal) {
  const { caller, options, signal, position } = watching;
  signal.throwIfAborted();
  const resumed = position === undefined ? {} : { [headerNames.lastEventId]: position };
  const headers = { ...resumed, [headerNames.liveness]: "true" };
  return caller.open(endpoint, watchPath(options, position === undefined), headers, connection);
}

function recordWorking(watching: Watching): void {
  watching.isInDoubt = false;
  watching.reporter.connected();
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
      const document = documentOf(JSON.parse(data));
      const entry = entryOf(document);
      return { type: "put", key: entry.key, entry, position, ...transactionIdOf(document) };
    }
    case "delete":
    case "expire": {
      const document = documentOf(JSON.parse(data));
      const revision = text(document["revision"]);
      const bytes = keyOf(document);
      return {
        type: name,
        key: textOf(bytes),
        ...("key64" in document && { keyBytes: bytes }),
        revision,
        position,
        ...transactionIdOf(document),
      };
    }
    case "synced":
    case "reset":
      return { type: name, position };
    case "progress":
      return isSynced ? null : { type: "synced", position };
    case "error": {
      const problem = documentOf(JSON.parse(data));
      const message = text(problem["detail"] ?? problem["title"]);
      throw new NotDoneError({ code: text(problem["code"]), message, problem });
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
