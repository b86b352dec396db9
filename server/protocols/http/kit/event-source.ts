import { randomInt } from "node:crypto";
import type { IncomingHttpHeaders, IncomingMessage, ServerResponse } from "node:http";
import { splitTarget } from "../forms/percent.ts";
import type { Problem } from "../forms/problem.ts";

/** The errors of a node that has no room for another watch. */
const fullCodes: readonly string[] = ["client_limit", "too_many_watchers", "overloaded"];

/**
 * Answers the watch of an `EventSource` with a temporary error as its only event. After an error
 * status, it would never reconnect. Returns false, and sends nothing, in all other cases.
 */
export function refuseAsEvent(
  { method, url = "", headers }: IncomingMessage,
  response: ServerResponse,
  problem: Problem,
): boolean {
  const isSource = method === "GET" && headers.accept === "text/event-stream";
  if (!isSource || !problem.retryable || splitTarget(url).path !== "/v1/watch") {
    return false;
  }
  response.writeHead(200, { "content-type": "text/event-stream", "cache-control": "no-store" });
  // An `EventSource` always waits as long as it is told, so a crowd needs long and uneven pauses.
  const retryMs = fullCodes.includes(problem.code) ? randomInt(4000, 8000) : 1000;
  response.end(
    `${streamStart(headers, retryMs)}event: error\ndata: ${JSON.stringify(problem)}\n\n`,
  );
  return true;
}

/**
 * Returns the first lines of a stream: the time after which a disconnected `EventSource`
 * reconnects, and the id at which it has resumed. By the standard, each stream begins with an empty
 * id, which the first empty line would store.
 */
export function streamStart(headers: IncomingHttpHeaders, retryMs: number): string {
  const id = headers["last-event-id"];
  return `retry: ${retryMs}\n${typeof id === "string" && id !== "" ? `id: ${id}\n` : ""}\n`;
}
