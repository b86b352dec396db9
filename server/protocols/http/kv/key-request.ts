import type { IncomingHttpHeaders } from "node:http";
import type { FastifyReply } from "fastify";
import type { Call } from "../../../data/keyspace/call.ts";
import type { WriteCoalescer } from "../../../data/keyspace/write-coalescer.ts";
import type { Log } from "../../../base/runtime/log.ts";
import { sendStream, type StreamedAnswer } from "../kit/byte-stream.ts";
import { answerEarly, isReceiving } from "../kit/early-answer.ts";
import { commonHeaders, type HeaderList, sendRaw } from "../kit/responses.ts";

/** A request for one key. It is either Fastify's request, or a part of a combined request. */
export interface HttpKeyRequest {
  readonly id: string;
  readonly method: string;
  readonly headers: IncomingHttpHeaders;
  /** The target and the headers as the client has sent them. */
  readonly raw: { readonly url?: string | undefined; readonly headers: IncomingHttpHeaders };
  readonly body: unknown;
  readonly exchange: Call;
  /** Set if a write may share its command with the writes of other parts. */
  readonly coalescer?: WriteCoalescer;
}

/** Receives the answer to a `HttpKeyRequest`. */
export interface KeyReply {
  /** Returns a new list with the headers that every answer has. */
  commonHeaders(): HeaderList;
  /** Sets the ETag of the error that the handler is about to throw. */
  tagError(etag: string): void;
  /** Sends the complete answer; see `sendRaw`. */
  send(status: number, headers: HeaderList, body: Uint8Array | string | null): void;
  /** Sends a large value; see `sendStream`. Missing if the answer must fit into memory. */
  stream?(answer: StreamedAnswer, log: Log): Promise<void>;
}

/** Sends the answer to a request that has arrived alone. */
export class SingleReply implements KeyReply {
  readonly #reply: FastifyReply;

  constructor(reply: FastifyReply) {
    this.#reply = reply;
  }

  commonHeaders(): HeaderList {
    return commonHeaders(this.#reply.request.exchange);
  }

  tagError(etag: string): void {
    void this.#reply.header("etag", etag);
  }

  send(status: number, headers: HeaderList, body: Uint8Array | string | null): void {
    const reply = this.#reply;
    if ((status === 307 || status === 423) && isReceiving(reply.request.raw)) {
      // This node does not need the rest of the large body.
      const pairs = headers.flatMap((name, at) => (at % 2 === 0 ? [[name, headers[at + 1]]] : []));
      const answer = { status, headers: Object.fromEntries(pairs), body: Buffer.from(body ?? "") };
      reply.hijack();
      answerEarly(reply.request.raw, reply.raw, answer);
    } else {
      sendRaw(reply, status, headers, body);
    }
  }

  stream(answer: StreamedAnswer, log: Log): Promise<void> {
    return sendStream(this.#reply, answer, log);
  }
}
