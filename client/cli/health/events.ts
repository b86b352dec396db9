import { FlotillaError } from "../../base/errors.ts";
import { after, sleep } from "../../base/time.ts";
import { keyBytes } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import { parseEvents, type ServerSentEvent } from "../../connection/http/server-sent-events.ts";
import { headerNames, parseDocument, paths, text } from "../../connection/http/wire.ts";
import type { Endpoint } from "../../connection/nodes/endpoint.ts";
import { reasonOf, type Input } from "../base/input.ts";
import { formatOf, note, write } from "../base/output.ts";
import type { Connection } from "../connect/settings.ts";

/** Time without a byte after which a connection counts as lost. Heartbeats come every 15 s. */
const silenceMs = 35_000;
const pauseMs = 500;

/** Prints what happens in the cluster: the latest events, then new ones. */
export async function events(input: Input, { caller }: Connection): Promise<void> {
  const isJson = formatOf(input) === "json";
  const max = input.count("count", Number.MAX_SAFE_INTEGER);
  if (max === 0) {
    return;
  }
  // Fail like other commands if no node answers, and learn the other nodes while one does.
  await caller.call({ method: "GET", path: paths.nodes, kind: "repeatable" });
  await caller.endpoints.learn().catch(() => {});
  let count = 0;
  for await (const { data } of follow(caller)) {
    const document = parseDocument(keyBytes(data));
    const at = new Date(text(document["at"])).toLocaleTimeString("sv");
    await write(isJson ? `${data}\n` : `${at}  ${text(document["detail"])}\n`);
    if (++count >= max) {
      return;
    }
  }
}

/** Yields the events of one node, and continues with another node when it fails. */
async function* follow(caller: Caller): AsyncGenerator<ServerSentEvent> {
  const tried = new Set<Endpoint>();
  /** Each node numbers its own events. */
  const lastIds = new Map<string, string>();
  for (let isConnected = true; ; await sleep(pauseMs, caller.closing)) {
    const endpoint = caller.endpoints.choose(null, tried);
    const lastId = lastIds.get(endpoint.url);
    const headers = lastId === undefined ? {} : { [headerNames.lastEventId]: lastId };
    const connection = new AbortController();
    const end = (): void => connection.abort(new Error("the node is silent"));
    let silence = after(silenceMs, end);
    const timed = async function* (chunks: AsyncIterable<Uint8Array>) {
      for await (const chunk of chunks) {
        silence.cancel();
        yield chunk;
        silence = after(silenceMs, end);
      }
    };
    let reason = "the node has ended the stream";
    try {
      const answer = await caller.direct.open(
        endpoint.url,
        paths.events,
        headers,
        connection.signal,
      );
      if (!isConnected) {
        note(`connected to ${endpoint.url}; the events that this node has seen follow`);
      }
      isConnected = true;
      for await (const events of parseEvents(timed(answer.chunks()))) {
        for (const event of events.filter(({ name }) => name === "message")) {
          lastIds.set(endpoint.url, event.id);
          yield event;
        }
      }
    } catch (error) {
      if (error instanceof FlotillaError && error.problem["retryable"] === false) {
        throw error;
      }
      reason = reasonOf(error);
    } finally {
      silence.cancel();
      end();
    }
    if (isConnected) {
      note(`not connected: ${endpoint.url}: ${reason}`);
    }
    isConnected = false;
    if (tried.add(endpoint).size >= caller.endpoints.urls.length) {
      tried.clear();
    }
  }
}
