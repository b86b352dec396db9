import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { TestContext } from "node:test";
import { listen } from "../support/sockets.ts";

/** Answers one request, or breaks the connection. */
export type Step = (request: IncomingMessage, response: ServerResponse) => void;

/** A scripted node, and the requests about keys that it has received. */
export interface ScriptedNode {
  readonly url: string;
  /**
   * The idempotency key of each received request. Null for a request without an idempotency key.
   */
  readonly keys: (string | null)[];
  /** Stops the answers to `/v1/cluster`, too. */
  freeze(): void;
}

/**
 * Starts an HTTP server in place of a node. It handles each request about a key with the next step
 * of `script`, and repeats the last step. It answers requests to `/v1/cluster` with 404.
 */
export async function startScriptedNode(
  context: TestContext,
  ...script: readonly Step[]
): Promise<ScriptedNode> {
  const keys: (string | null)[] = [];
  let isFrozen = false;
  const server = createServer((request, response) => {
    if (request.url?.startsWith("/v1/cluster") === true) {
      if (!isFrozen) {
        response.writeHead(404).end();
      }
      return;
    }
    const step = script[Math.min(keys.length, script.length - 1)];
    keys.push(String(request.headers["idempotency-key"] ?? "") || null);
    request.resume();
    step?.(request, response);
  });
  return {
    url: `http://${await listen(context, server)}`,
    keys,
    freeze: () => void (isFrozen = true),
  };
}

/** Closes the connection after the request has arrived. */
export const breaksOff: Step = (request) => request.socket.destroy();

/** Never answers. */
export const isSilent: Step = () => {};

/** Answers with a JSON document. */
export function answers(status: number, document: object): Step {
  return (_request, response) => {
    response.writeHead(status, { "content-type": "application/json" });
    response.end(JSON.stringify(document));
  };
}

/** Answers with an error of the API. */
export function refuses(
  status: number,
  code: string,
  { retryable = false, applied = "no" }: { retryable?: boolean; applied?: string } = {},
): Step {
  return answers(status, { code, status, retryable, applied, detail: `${code} by script` });
}

/** Sends events and ends the connection. */
export function sends(
  ...events: readonly (readonly [name: string, id: string, data?: object, fields?: string])[]
): Step {
  return (_request, response) => {
    response.writeHead(200, { "content-type": "text/event-stream" });
    for (const [name, id, data = {}, fields = ""] of events) {
      response.write(`event: ${name}\nid: ${id}\n${fields}data: ${JSON.stringify(data)}\n\n`);
    }
    response.end();
  };
}

/** Returns the event of a put whose value is its revision. */
export const put = (key: string, revision: string) =>
  ["put", `v1~${revision}`, { key, value: revision, encoding: "utf8", revision }] as const;
