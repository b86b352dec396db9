import { Buffer } from "node:buffer";
import type { FastifyReply, FastifyRequest, onSendHookHandler } from "fastify";
import { sessionHeader } from "../forms/session-token.ts";
import type { Exchange } from "./exchange.ts";

/** Headers as a flat list: name, value, name, value. Node sends this form without checks. */
export type HeaderList = string[];

/** Returns the headers of every answer. They forbid caching, because data can change any time. */
export function commonHeaders(exchange: Exchange): HeaderList {
  const headers = ["Cache-Control", "no-store", "X-Request-Id", exchange.id];
  if (exchange.trace !== "") {
    headers.push("Traceresponse", exchange.trace);
  }
  const timing = exchange.serverTiming();
  if (timing !== "") {
    headers.push("Server-Timing", timing);
  }
  return headers;
}

/**
 * Maximum size of a body that is converted to text before it is sent. Node sends text together with
 * the head in one write, but a binary body in a second write. The conversion uses Latin-1, which
 * preserves every byte. For larger bodies, the conversion would cost more than the second write.
 */
const oneWriteBytesMax = 8 * 1024;

/**
 * Sends a complete answer. It bypasses Fastify's reply functions, which take more time than all the
 * rest of sending. `body` is null for HEAD requests and for 304. Text is sent as UTF-8, and
 * requires headers of ASCII characters. Throws if there is no memory for a large body.
 */
export function sendRaw(
  reply: FastifyReply,
  status: number,
  headers: HeaderList,
  body: Uint8Array | string | null,
): void {
  reply.request.exchange.holdAnswer(body?.length ?? 0);
  reply.request.exchange.meter?.countOut(body?.length ?? 0);
  reply.hijack();
  reply.raw.writeHead(status, headers);
  if (body === null) {
    reply.raw.end();
  } else if (typeof body === "string" || body.length > oneWriteBytesMax) {
    reply.raw.end(body);
  } else {
    const buffer = Buffer.from(body.buffer, body.byteOffset, body.byteLength);
    reply.raw.end(buffer.toString("latin1"), "latin1");
  }
}

type WithHeaders = Pick<FastifyRequest, "headers">;

/**
 * Returns whether a client gets the answer of an earlier request. Without an Idempotency-Key, a
 * shard has only replayed its answer to a node that has sent the command again.
 */
export function isReplay({ headers }: WithHeaders, isReplayed: boolean): boolean {
  return isReplayed && headers["idempotency-key"] !== undefined;
}

/** Returns the header that marks the answer of an earlier request; see `isReplay`. */
export function replayHeader(request: WithHeaders, isReplayed: boolean): HeaderList {
  return isReplay(request, isReplayed) ? ["Flotilla-Replayed", "true"] : [];
}

/** Sends a JSON answer. `more` has additional headers. */
export function sendJson(
  reply: FastifyReply,
  exchange: Exchange,
  status: number,
  document: object,
  more: HeaderList = [],
): void {
  sendJsonBytes(reply, exchange, status, Buffer.from(JSON.stringify(document)), more);
}

/** Like `sendJson`, for a document that is encoded already. */
export function sendJsonBytes(
  reply: FastifyReply,
  exchange: Exchange,
  status: number,
  body: Uint8Array,
  more: HeaderList,
): void {
  const headers = commonHeaders(exchange);
  headers.push("Content-Type", "application/json", "Content-Length", String(body.length), ...more);
  headers.push(...sessionHeader(reply.request.headers, exchange.seen));
  sendRaw(reply, status, headers, body);
}

/** Forbids caching of an answer that Fastify sends, unless its route has a rule of its own. */
export const forbidCaching: onSendHookHandler = (_request, reply, _payload, next) => {
  if (!reply.hasHeader("cache-control")) {
    reply.header("cache-control", "no-store");
  }
  next();
};

/** Counts the large answers that Fastify sends, as `sendRaw` does for the others. */
export const holdPayload: onSendHookHandler = (request, reply, payload, next) => {
  const bytes = typeof payload === "string" || payload instanceof Buffer ? payload.length : 0;
  if (bytes > oneWriteBytesMax) {
    request.exchange.holdAnswer(bytes);
  }
  if (reply.statusCode < 400) {
    request.exchange.meter?.countOut(bytes);
  }
  next();
};
