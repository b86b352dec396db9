import { messageOf } from "../../cluster/errors.ts";
import { NotDoneError } from "../base/errors.ts";
import { after, limit, onAbort, sleep, soon, type Timer } from "../base/time.ts";
import { isAtCapacity, withJitter } from "./backoff.ts";
import type { Caller } from "./caller.ts";
import { ConnectionReporter } from "./connection-state.ts";
import { type EventReader, receive } from "./event-connection.ts";
import { failureOf, failureOfEvent } from "./failed-attempt.ts";
import type { ServerSentEvent } from "./http/server-sent-events.ts";
import { currentNamesOnly, jsonBody, paths } from "./http/wire.ts";
import type { Endpoint } from "./nodes/endpoint.ts";

/** Limits of one request. A node takes 500 orders and 1 MiB. */
const ordersMax = 500;
const queriesLengthMax = 256 * 1024;
/** Attempts of a change, before the stream is given up. A proxy may choose a node that is down. */
const attemptsMax = 6;
const attemptMs = 3000;
const pauseMsMin = 50;
/** Time in which a node must accept or refuse a watch, although thousands may be ahead of it. */
const openMsMax = 30_000;
/** The answers of a proxy, or of a node of the last release, that takes no streams. */
const refusingStatuses: readonly unknown[] = [400, 403, 404, 405, 411, 413, 415, 501];

/** Ends the part of a watch in a stream that its address has refused. */
export const notShared = new Error("the address takes no shared stream");

/** The client begins, continues or ends one watch with an order. */
type Order = { readonly id: number } & { query?: string; read_bytes?: number; end?: true };

/** The place of one watch in a stream. */
interface Seat {
  readonly id: number;
  readonly reader: EventReader;
  /** The events that the watch has not taken. The node pauses the watch, which limits them. */
  readonly events: ServerSentEvent[];
  state: "asked" | "open" | "live";
  /** The number that the node gets back when the watch takes these events, or 0. */
  readBytes: number;
  /** The error that follows the events. */
  failure: { readonly error: unknown } | null;
  readonly overdue: Timer;
  wake: () => void;
}

/** The node and the token of a stream, and what its owner learns. */
interface WatchStreamOptions {
  readonly caller: Caller;
  readonly endpoint: Endpoint;
  readonly identity: Readonly<Record<string, string>>;
  /** Called when the node fails a watch. `isUseless` if it serves no other one, either. */
  readonly onTrouble: (isUseless: boolean) => void;
  readonly onEnd: (isRefused: boolean) => void;
}

/**
 * One connection that carries the events of many watches. Short requests, one at a time, add and
 * end watches, and tell the node what they have read. The stream ends with its last watch.
 */
export class WatchStream {
  readonly options: WatchStreamOptions;
  readonly #closing = new AbortController();
  readonly #seats = new Map<number, Seat>();
  /** The unsent order of each watch. */
  readonly #orders = new Map<number, Order>();
  #lastId = 0;
  #name = "";
  #sequence = 0;
  #isSending = true;

  constructor(options: WatchStreamOptions) {
    this.options = options;
    soon(() => void this.#run().catch((error: unknown) => this.#end(error)));
  }

  /** Yields the events of one watch, and throws its refusal, as a connection of its own would. */
  async *join(query: string, reader: EventReader): AsyncGenerator<ServerSentEvent[]> {
    const id = ++this.#lastId;
    const empty = { events: [], readBytes: 0, failure: null, wake: () => {} };
    const overdue = after(openMsMax, () => {
      seat.failure ??= { error: new Error("the node has not accepted the watch in time") };
      this.#leave(seat);
    });
    const seat: Seat = { id, reader, state: "asked", overdue, ...empty };
    const forget = onAbort(reader.signal, () => this.#leave(seat));
    this.#seats.set(id, seat);
    this.#order({ id, query });
    try {
      while (!reader.signal.aborted) {
        if (seat.readBytes > 0 && this.#seats.has(id)) {
          this.#order({ id, read_bytes: seat.readBytes });
          seat.readBytes = 0;
        }
        if (seat.events.length > 0) {
          yield seat.events.splice(0);
        } else if (seat.failure !== null) {
          throw seat.failure.error;
        } else {
          await new Promise<void>((resolve) => (seat.wake = resolve));
        }
      }
    } finally {
      overdue.cancel();
      forget();
      this.#leave(seat);
    }
  }

  #leave({ id, wake }: Seat, isKnownToNode = true): void {
    wake();
    if (!this.#seats.delete(id)) {
      return;
    }
    if (this.#seats.size === 0) {
      this.#end(null);
    } else if (isKnownToNode && this.#orders.get(id)?.query === undefined) {
      this.#order({ id, end: true });
    } else {
      this.#orders.delete(id);
    }
  }

  #end(error: unknown): void {
    if (this.#closing.signal.aborted) {
      return;
    }
    this.#closing.abort();
    this.options.onEnd(error === notShared);
    for (const seat of this.#seats.values()) {
      seat.failure = { error };
      seat.wake();
    }
    this.#seats.clear();
  }

  async #run(): Promise<void> {
    const { caller, endpoint } = this.options;
    const { signal } = this.#closing;
    signal.throwIfAborted();
    const reporter = new ConnectionReporter(undefined);
    const reader = { caller, signal, reporter, hasAnswered: false, isSuspect: false };
    const open = (connection: AbortSignal) =>
      this.#send("POST", { watches: this.#takeOrders() }, connection);
    for await (const events of receive(reader, endpoint, open)) {
      events.forEach((event) => this.#dispatch(event));
    }
    throw new Error("the node has ended the stream");
  }

  #dispatch(event: ServerSentEvent): void {
    const { name, watch, data } = event;
    const seat = this.#seats.get(Number(watch));
    if (name === "stream") {
      this.#name = JSON.parse(data).stream;
      void this.#sendOrders();
    } else if (name === "error" && watch === "") {
      throw new NotDoneError(failureOfEvent(data));
    } else if (this.#name === "" && name !== "") {
      // After a redirect, `fetch` has sent a GET.
      throw notShared;
    } else if (seat !== undefined) {
      this.#deliver(seat, event);
    }
  }

  #deliver(seat: Seat, event: ServerSentEvent): void {
    const { name, id, data } = event;
    if (name === "open") {
      seat.state = "open";
      seat.overdue.cancel();
      seat.reader.hasAnswered = true;
      return;
    }
    if (name === "error") {
      this.#fail(seat, data);
    } else if (name === "sent") {
      seat.readBytes = JSON.parse(data).read_bytes;
    } else {
      seat.state = name === "live" ? name : seat.state;
      seat.events.push({ ...event, id: copyOf(id), data: copyOf(data) });
    }
    seat.wake();
  }

  #fail(seat: Seat, data: string): void {
    const failure = failureOfEvent(data);
    const { code, problem = {} } = failure;
    const status = seat.state === "asked" ? Number(problem["status"]) : undefined;
    seat.failure = { error: new NotDoneError({ ...failure, status }) };
    this.#leave(seat, false);
    if (problem["retryable"] === true && code !== "rate_limited") {
      const isLive = (each: Seat): boolean => each.state === "live";
      this.options.onTrouble(!isAtCapacity(code) && ![...this.#seats.values()].some(isLive));
    }
  }

  #order(order: Order): void {
    this.#orders.set(order.id, order);
    if (!this.#isSending) {
      this.#isSending = true;
      soon(() => void this.#sendOrders());
    }
  }

  #takeOrders(): readonly Order[] {
    const taken: Order[] = [];
    let length = 0;
    for (const order of this.#orders.values()) {
      if (taken.length === ordersMax || length >= queriesLengthMax) {
        break;
      }
      this.#orders.delete(order.id);
      length += order.query?.length ?? 0;
      taken.push(order);
    }
    return taken;
  }

  async #sendOrders(): Promise<void> {
    while (this.#orders.size > 0 && !this.#closing.signal.aborted) {
      await this.#change(++this.#sequence, this.#takeOrders());
    }
    this.#isSending = false;
  }

  /** Sends a change until the node has it. Ends the stream if that fails. */
  async #change(sequence: number, watches: readonly Order[]): Promise<void> {
    const { signal } = this.#closing;
    const change = { stream: this.#name, sequence, watches };
    /** The readers whose watches may be paused until this change arrives. */
    const waiting = watches.flatMap(({ id, read_bytes }) =>
      read_bytes === undefined ? [] : (this.#seats.get(id)?.reader ?? []),
    );
    for (let attempt = 0; !signal.aborted; attempt++) {
      const time = limit(attemptMs, [signal]);
      try {
        await (await this.#send("PATCH", change, time.signal)).bytes();
        waiting.filter((each) => !each.isSuspect).forEach((each) => each.reporter.connected());
        return;
      } catch (error) {
        waiting.forEach((each) => each.reporter.failed(messageOf(error)));
        if (attempt + 1 === attemptsMax) {
          // The stream works, so without the answer of a node, a proxy keeps changes from them all.
          // The error of one request must not end watches that the node has accepted.
          const isOfNode = error instanceof NotDoneError && error.code !== "bad_answer";
          this.#end(isOfNode ? new Error(error.message, { cause: error }) : notShared);
        }
      } finally {
        time.end();
      }
      await sleep(withJitter(pauseMsMin * 2 ** attempt), signal);
    }
  }

  async #send(method: "POST" | "PATCH", document: object, signal: AbortSignal) {
    const { caller, endpoint, identity } = this.options;
    const { body, headers: type } = jsonBody(document);
    const headers = { ...currentNamesOnly, ...identity, ...type };
    const url = `${endpoint.url}${paths.watch}`;
    const request = { method, url, headers, body, mayTakeLong: method === "POST" };
    const answer = await caller.transport.send(request, signal);
    if (answer.status < 300) {
      caller.credentials.wasAccepted = true;
      return answer;
    }
    const { failure } = failureOf(endpoint.url, answer, await answer.bytes());
    const isRefused = refusingStatuses.includes(answer.status) && failure.code !== "no_such_stream";
    throw isRefused ? notShared : new NotDoneError(failure);
  }
}

/** A part of a text keeps the whole text alive, which has the events of other watches, too. */
function copyOf(part: string): string {
  return ` ${part}`.slice(1);
}
