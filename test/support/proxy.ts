import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { TestContext } from "node:test";
import { listen } from "./sockets.ts";

/** Starts a proxy that hides the addresses of the nodes, so that a client cannot bypass it. */
export async function startProxy(
  context: TestContext,
  handle: (incoming: IncomingMessage, response: ServerResponse) => unknown,
): Promise<string> {
  const server = createServer((incoming, response) =>
    incoming.url?.startsWith("/v1/cluster")
      ? response.writeHead(404).end()
      : handle(incoming, response),
  );
  return `http://${await listen(context, server)}`;
}

/** Sends a request on to a node, and resolves to its answer. A failure ends `response` instead. */
export function forward(target: string, incoming: IncomingMessage, response: ServerResponse) {
  const { url: path, method, headers } = incoming;
  return new Promise<IncomingMessage>((resolve) => {
    const onward = request(target, { path, method, headers }, resolve);
    response.on("close", () => response.writableEnded || onward.destroy());
    incoming.pipe(onward.on("error", () => response.destroy()));
  });
}

/** Returns a function that passes an answer on as it arrives. */
export const passOn = (response: ServerResponse) => (answer: IncomingMessage) =>
  void answer.pipe(response.writeHead(answer.statusCode ?? 500, answer.headers));
