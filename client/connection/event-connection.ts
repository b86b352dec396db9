import { after, now, sleep } from "../base/time.ts";
import type { Caller } from "./caller.ts";
import { checkMs, type ConnectionReporter } from "./connection-state.ts";
import { foreignAnswer } from "./failed-attempt.ts";
import { parseEvents, type ServerSentEvent } from "./http/server-sent-events.ts";
import { answerNames } from "./http/wire.ts";
import type { Endpoint } from "./nodes/endpoint.ts";
import type { HttpAnswer } from "./transport/transport.ts";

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

/** The reader of a stream of events, and what it knows of the nodes. */
export interface EventReader {
  readonly caller: Caller;
  /** Aborted when the reader ends, for whatever reason. */
  readonly signal: AbortSignal;
  readonly reporter: ConnectionReporter;
  /** Whether any node has answered a request of this reader. */
  hasAnswered: boolean;
  /** Whether the last node could not deliver events. If so, the next one must prove that it can. */
  isSuspect: boolean;
}

/** Receives events through one connection, until it ends or the node no longer works. */
export async function* receive(
  state: EventReader,
  endpoint: Endpoint,
  open: (connection: AbortSignal) => Promise<HttpAnswer>,
): AsyncGenerator<ServerSentEvent[]> {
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
    const answer = await open(connection.signal);
    isOpen = state.hasAnswered = true;
    if (answer.header("content-type")?.startsWith("text/event-stream") === false) {
      connection.abort(foreignAnswer(endpoint.url));
      connection.signal.throwIfAborted();
    }
    hasLiveness = answer.header(answerNames.liveness) === "true";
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

/** Records that the node delivers the changes of all shards. */
export function recordWorking(state: EventReader): void {
  state.isSuspect = false;
  state.reporter.connected();
}
