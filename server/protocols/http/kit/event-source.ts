import type { IncomingMessage, ServerResponse } from "node:http";
import { splitTarget } from "../forms/percent.ts";
import type { Problem } from "../forms/problem.ts";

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
  response.end(`retry: 1000\n\nevent: error\ndata: ${JSON.stringify(problem)}\n\n`);
  return true;
}
