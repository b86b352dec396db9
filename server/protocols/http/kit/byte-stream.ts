import type { ServerResponse } from "node:http";
import type { FastifyReply } from "fastify";
import type { Log } from "../../../base/runtime/log.ts";
import type { HeaderList } from "./responses.ts";

const pacedBytes = 64 * 1024;

/** An answer whose body is too large for memory. Its headers have the `Content-Length`. */
export interface StreamedAnswer {
  readonly status: number;
  readonly headers: HeaderList;
  readonly pieces: AsyncIterable<Uint8Array>;
}

/**
 * Sends an answer as fast as the client reads it. An error before the first piece is thrown, so
 * that it gets its own status. A later error closes the connection, and the client notices that
 * bytes are missing.
 */
export async function sendStream(
  reply: FastifyReply,
  { status, headers, pieces }: StreamedAnswer,
  log: Log,
): Promise<void> {
  const { raw: response, request } = reply;
  try {
    for await (const piece of pieces) {
      if (!request.exchange.isOpen) {
        return;
      }
      if (!response.headersSent) {
        reply.hijack();
        response.writeHead(status, headers);
      }
      // A user with a limit gets small writes, so that its pauses are short.
      const step = request.exchange.userMeter?.hasLimit === true ? pacedBytes : piece.length;
      for (let at = 0; at < piece.length && request.exchange.isOpen; at += step) {
        const bytes = piece.subarray(at, at + step);
        await request.exchange.meter?.pace();
        request.exchange.meter?.countOut(bytes.length);
        await write(response, bytes);
      }
    }
    response.end();
  } catch (error) {
    if (!response.headersSent) {
      throw error;
    }
    if (request.exchange.isOpen) {
      log.warn({ request: request.id, error }, "download failed; closing its connection");
    }
    response.destroy();
  }
}

/** Resolves when the operating system has accepted the bytes, or the connection has closed. */
function write(response: ServerResponse, bytes: Uint8Array): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      response.off("close", done);
      resolve();
    };
    response.on("close", done).write(bytes, done);
  });
}
