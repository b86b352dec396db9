import { Buffer } from "node:buffer";
import type { IncomingHttpHeaders } from "node:http";
import type { Call } from "../../../data/keyspace/call.ts";
import type { WriteCoalescer } from "../../../data/keyspace/write-coalescer.ts";
import type { Log } from "../../../base/runtime/log.ts";
import { problemOf } from "../forms/problem.ts";
import { sessionHeader } from "../forms/session-token.ts";
import { admissionKindOf, chargePart } from "../kit/charges.ts";
import { discardedAnswer, type Exchange } from "../kit/exchange.ts";
import { asServiceError } from "../kit/problems.ts";
import type { HeaderList } from "../kit/responses.ts";
import type { KeyHandler } from "../kv/handlers.ts";
import type { KeyReply, HttpKeyRequest } from "../kv/key-request.ts";
import type { AnswerStream } from "./answer-stream.ts";
import { answerHead, isForQueue, type RequestFrame } from "./frames.ts";

/** The combined request to which a part belongs. */
export interface CombinedRequest {
  readonly exchange: Exchange;
  readonly answers: AnswerStream;
  readonly coalescer: WriteCoalescer;
  readonly log: Log;
}

/**
 * One part of a combined request. It is a call of its own, with the same handler, limits, deadline
 * and metrics as the request would have alone.
 */
export class CombinedPart implements HttpKeyRequest, KeyReply {
  readonly id: string;
  readonly method: string;
  readonly headers: IncomingHttpHeaders;
  readonly raw: RequestFrame;
  readonly body: Uint8Array | undefined;
  readonly exchange: Call;
  readonly coalescer: WriteCoalescer;
  readonly #whole: CombinedRequest;
  readonly #index: number;

  constructor(whole: CombinedRequest, frame: RequestFrame, index: number) {
    this.exchange = whole.exchange.beginPart(index);
    this.id = this.exchange.id;
    this.method = frame.method;
    this.headers = frame.headers;
    this.raw = frame;
    this.body = frame.body;
    this.coalescer = whole.coalescer;
    this.#whole = whole;
    this.#index = index;
  }

  /** Admits the part and calls its handler. An error becomes the answer to this part alone. */
  run(handle: KeyHandler): void {
    const bytes = this.body?.length ?? 0;
    this.exchange.admissionKind = admissionKindOf(this.raw, this.#route);
    const refusal = this.exchange.admit(bytes) ?? chargePart(this.exchange, this.raw, this.#route);
    if (refusal !== null) {
      this.#fail(refusal);
      return;
    }
    this.exchange.meter?.countIn(bytes);
    try {
      handle(this, this).catch((error: unknown) => this.#fail(error));
    } catch (error) {
      this.#fail(error);
    }
  }

  commonHeaders(): HeaderList {
    return [];
  }

  /** Does nothing: the error has the revision in its member `current`. */
  tagError(): void {}

  send(status: number, headers: HeaderList, body: Uint8Array | string | null): void {
    const refusal = this.exchange.countAnswer(body?.length ?? 0);
    if (refusal !== null) {
      throw discardedAnswer(this.method, refusal);
    }
    this.exchange.meter?.countOut(body?.length ?? 0);
    this.#answer(status, headers, body ?? "");
  }

  #fail(thrown: unknown): void {
    const error = asServiceError(thrown);
    this.exchange.countFailure(error);
    if (error.status === 500) {
      const about = { request: this.id, method: this.method, error: thrown };
      this.#whole.log.error(about, "request failed");
    }
    const body = JSON.stringify(problemOf(error, this.id));
    const session = sessionHeader(this.headers, this.exchange.seen);
    this.#answer(error.status, ["Content-Type", "application/problem+json", ...session], body);
  }

  #answer(status: number, headers: HeaderList, body: Uint8Array | string): void {
    const { exchange, answers } = this.#whole;
    const bytes = typeof body === "string" ? Buffer.byteLength(body) : body.length;
    answers.add(this.exchange, answerHead(this.#index, status, headers, bytes), body);
    exchange.reportPart(this.exchange, this.method, this.#route, status);
  }

  get #route(): string {
    const { url } = this.raw;
    if (isForQueue(url)) {
      return url.startsWith("/v1/queues/") ? "/v1/queues/*" : "/v1/queues";
    }
    return url.startsWith("/v1/kv/") ? "/v1/kv/*" : "/v1/kv";
  }
}
