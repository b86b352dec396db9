import type { ServerResponse } from "node:http";
import type { FastifyReply } from "fastify";
import { problemOf } from "../forms/problem.ts";
import { shuttingDown } from "../../../base/api/errors.ts";
import type { HeldPart } from "../../../base/api/service.ts";
import { systemTimers } from "../../../base/runtime/timers.ts";
import { streamStart } from "./event-source.ts";
import { asServiceError } from "./problems.ts";
import { commonHeaders, type HeaderList } from "./responses.ts";
import type { Exchange } from "./exchange.ts";

/** Maximum number of sent bytes that the client has not read yet. */
const aheadBytesMax = 16 * 1024;
/**
 * Time after which the bytes that wait for a slow client count toward its memory limit. A client
 * that reads is never this slow, even when thousands of clients receive a burst of changes.
 */
const slowMs = 1000;

/** The data of an event as JSON. Large data is a Buffer, which streams share without a copy. */
export type EventData = string | Buffer;

/** Converts the data of an event to JSON. */
export function eventData(document: object): EventData {
  const text = JSON.stringify(document);
  return text.length > aheadBytesMax ? Buffer.from(text) : text;
}

/** Sends server-sent events (WHATWG HTML, 9.2) as fast as the client reads them. */
export class EventStream {
  /** Size of the events that `send` and `sendAll` have written. */
  sentBytes = 0;
  readonly #response: ServerResponse;
  readonly #exchange: Exchange;
  readonly #held: HeldPart;
  /** Continues `send` when the client has read enough, or has disconnected. */
  #resume = (): void => {};
  #isFull = false;
  #isIdle = true;
  #hasFailed = false;

  /** Sends the status and the headers. `more` has additional headers. */
  constructor(reply: FastifyReply, exchange: Exchange, more: HeaderList = []) {
    this.#response = reply.raw;
    this.#exchange = exchange;
    this.#held = exchange.part();
    const headers = commonHeaders(exchange);
    // `X-Accel-Buffering: no` makes proxies forward each event at once.
    headers.push("Content-Type", "text/event-stream", "X-Accel-Buffering", "no", ...more);
    reply.raw.once("close", () => this.#resume());
    reply.hijack();
    reply.raw.writeHead(200, headers);
    reply.raw.write(streamStart(reply.request.headers, 1000));
  }

  /**
   * Sends one event. Resolves when the client has read enough for the next event to be sent. `data`
   * must be one line. `fields` are further lines, each with its end.
   */
  send(event: string, id: string, data: EventData, fields = ""): Promise<void> {
    return this.#write(headOf(event, id, fields), data);
  }

  /** Like `send`, for one or more events with the same name and id. They share one write. */
  sendAll(event: string, id: string, all: readonly EventData[], fields = ""): Promise<void> {
    const head = headOf(event, id, fields);
    const before = all.slice(0, -1).map((data) => `${head}${data.toString()}\n\n`);
    return this.#write(before.join("") + head, all.at(-1) ?? "");
  }

  /** Writes the text before the data of an event, that data, and the end of the event. */
  async #write(head: string, data: EventData): Promise<void> {
    this.#isIdle = false;
    this.sentBytes += head.length + data.length;
    this.#exchange.meter?.countOut(head.length + data.length);
    if (this.#response.writableLength + head.length + data.length <= aheadBytesMax) {
      this.#response.write(`${head}${data.toString()}\n\n`);
      return;
    }
    this.#isFull = true;
    const timer = systemTimers.after(slowMs, () => this.#payForWaiting());
    // This function also returns if the connection closes. The caller then sees the abort.
    this.#response.write(head);
    this.#response.write(data);
    await new Promise<void>((resolve) => {
      this.#resume = resolve;
      this.#response.write("\n\n", () => resolve());
    });
    timer.cancel();
    this.#held.release();
    this.#isFull = false;
  }

  /**
   * Counts the waiting bytes toward the client's memory limit. Disconnects the client if the limit
   * is reached. The client can resume after the last event that it received.
   */
  #payForWaiting(): void {
    if (this.#held.hold(this.#response.writableLength) !== null) {
      // A pipelined response has no socket of its own yet.
      this.#response.req.socket.destroy();
    }
  }

  /**
   * Sends a comment if nothing was sent since the last call. It shows proxies and the client that
   * the connection is still alive.
   */
  beat(): void {
    if (this.#isIdle && !this.#isFull) {
      this.#response.write(": alive\n\n");
    }
    this.#isIdle = true;
  }

  /** Sends a small event without an id, at once. */
  signal(event: string, data: object = {}, fields = ""): void {
    this.#response.write(`event: ${event}\n${fields}data: ${JSON.stringify(data)}\n\n`);
  }

  /**
   * Sends an error as an event, because the status has already been sent. The event has no id, so
   * the client resumes after the last event that had one.
   */
  fail(error: unknown, requestId: string): void {
    this.#hasFailed = true;
    this.signal("error", problemOf(asServiceError(error), requestId));
  }

  /** Ends the stream. A node that stops says so first, or the stream would seem complete. */
  end(): void {
    if (this.#exchange.closing.aborted && !this.#hasFailed) {
      this.fail(shuttingDown(), this.#exchange.id);
    }
    this.#response.end();
  }
}

function headOf(event: string, id: string, fields: string): string {
  return `event: ${event}\nid: ${id}\n${fields}data: `;
}
