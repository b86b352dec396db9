import { randomUUID } from "node:crypto";
import { once } from "node:events";
import type { FastifyReply } from "fastify";
import type { ChangeEvent } from "../../../../storage/commands/commands.ts";
import { shuttingDown } from "../../../base/api/errors.ts";
import type { HeldPart, WatchItem, WatchStream } from "../../../base/api/service.ts";
import { Semaphore } from "../../../base/runtime/semaphore.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import { eventBytes } from "../../../data/watch/changes.ts";
import type { ChangeReceiver, StreamChange, WatchOrder } from "../../../data/watch/relay.ts";
import { problemOf } from "../forms/problem.ts";
import { chargePart } from "../kit/charges.ts";
import type { EventStream } from "../kit/event-stream.ts";
import type { Exchange } from "../kit/exchange.ts";
import { asServiceError } from "../kit/problems.ts";
import type { RouteKit } from "../kit/route-kit.ts";
import { type EventFormat, sendItem, type WatchForm, WatchIds, watchOf } from "./events.ts";

const KiB = 1024;
/** The bytes that a client may have unread: for all watches of a stream, and for each one. */
const unreadBytes = { all: 8192 * KiB, min: 16 * KiB, max: 512 * KiB };
/** Limits and metrics count each watch as this request. */
const asRequest = { method: "GET", url: "/v1/watch" };

interface SharedStreamOptions {
  readonly kit: RouteKit;
  readonly watchForm: WatchForm;
  readonly reply: FastifyReply;
  readonly events: EventStream;
}

/** One watch of a stream. */
interface Member extends EventFormat {
  readonly call: Call;
  wantPrevious: boolean;
  sentBytes: number;
  /** The number in the latest event `sent`, and the latest that the client has returned. */
  toldBytes: number;
  readBytes: number;
  /** Continues the watch if it waits for its client. */
  resume: (() => void) | null;
}

/**
 * Sends the events of many watches through one connection. Each watch is a call of its own, with
 * the rights, limits and metrics that it would have alone. A watch that is not read pauses at its
 * position, so it delays no other.
 */
export class SharedStream implements ChangeReceiver {
  readonly id: string;
  readonly user: string;
  readonly #options: SharedStreamOptions;
  readonly #exchange: Exchange;
  readonly #members = new Map<number, Member>();
  /** Lets one watch after the other write an item. */
  readonly #turns = new Semaphore(1);
  /** The changes that wait for their turn. */
  readonly #waiting = new Map<Member, ChangeEvent>();
  /** Counts the bytes that wait for the connection. */
  readonly #backlog: HeldPart;
  #sequence = -1;

  constructor(options: SharedStreamOptions) {
    this.#options = options;
    this.#exchange = options.reply.request.exchange;
    this.#backlog = this.#exchange.part();
    this.id = `${options.kit.config.nodeId}/${randomUUID()}`;
    this.user = this.#exchange.principal.user ?? "";
  }

  /** Begins the first watches. Ends all watches when `signal` is aborted. Never rejects. */
  async run(orders: readonly WatchOrder[], signal: AbortSignal): Promise<void> {
    if (!signal.aborted) {
      const over = once(signal, "abort");
      this.#options.events.signal("stream", { stream: this.id });
      this.change({ sequence: 0, orders });
      await over;
    }
    this.#sequence = Infinity;
    this.#members.forEach((_, id) => this.#end(id));
    // Nothing may be written after the end of the answer.
    await this.#turns.run(() => {});
  }

  change({ sequence, orders }: Pick<StreamChange, "sequence" | "orders">): void {
    if (sequence <= this.#sequence) {
      return;
    }
    this.#sequence = sequence;
    for (const { id, query, readBytes, ends } of orders) {
      const member = this.#members.get(id);
      if (ends || query !== null) {
        this.#end(id);
      } else if (member !== undefined) {
        member.readBytes = readBytes;
        member.resume?.();
      }
      if (!ends && query !== null) {
        void this.#serve(id, query);
      }
    }
    this.#payForBacklog();
  }

  beat(): void {
    this.#options.events.beat();
    this.#payForBacklog();
  }

  /** Disconnects a client that has no room for the backlog. It can resume its watches. */
  #payForBacklog(): void {
    const { reply } = this.#options;
    const changes = new Set(this.#waiting.values()).values();
    const bytes = changes.reduce((sum, each) => sum + eventBytes(each), reply.raw.writableLength);
    this.#backlog.release();
    if (bytes > 0 && this.#backlog.hold(bytes) !== null) {
      reply.request.socket.destroy();
    }
  }

  #end(id: number): void {
    const member = this.#members.get(id);
    this.#members.delete(id);
    member?.call.close();
    member?.resume?.();
  }

  async #serve(id: number, query: string): Promise<void> {
    const { kit } = this.#options;
    const call = this.#exchange.beginPart(id);
    const member: Member = {
      call,
      ids: new WatchIds(kit.keyspace),
      tag: `watch: ${id}\n`,
      wantPrevious: false,
      marksEntries: true,
      sentBytes: 0,
      toldBytes: 0,
      readBytes: 0,
      resume: null,
    };
    this.#members.set(id, member);
    let status = 0;
    try {
      const items = await this.#begin(member, query);
      status = 200;
      this.#signal(member, "open");
      for await (const item of items) {
        await this.#exchange.nextSlice();
        await this.#sendInTurn(member, item);
      }
      // A watch that is still wanted ends without an error only if the node stops.
      if (call.isOpen) {
        throw shuttingDown();
      }
    } catch (thrown) {
      const error = asServiceError(thrown);
      status ||= error.status;
      this.#signal(member, "error", problemOf(error, call.id));
    }
    if (call.isOpen) {
      this.#end(id);
    }
    call.end();
    this.#exchange.reportPart(call, asRequest.method, asRequest.url, status);
  }

  #begin(member: Member, query: string): Promise<WatchStream> {
    const { kit, watchForm } = this.#options;
    const { call } = member;
    const watch = watchOf(watchForm.parse(query), member.ids);
    const bytes = kit.keyspace.watchBytes(watch.selectors) + 2 * query.length;
    const refusal = call.hold(bytes) ?? chargePart(call, asRequest, asRequest.url);
    if (refusal !== null) {
      throw refusal;
    }
    member.wantPrevious = watch.wantPrevious;
    const hooks = {
      signal: call.gone,
      onLive: () => this.#signal(member, "live"),
      nextSlice: () => this.#exchange.nextSlice(),
      room: () => this.#room(member),
    };
    return kit.keyspace.watch({ ...watch, ...hooks }, call);
  }

  async #sendInTurn(member: Member, item: WatchItem): Promise<void> {
    const { events } = this.#options;
    if (item.type === "change") {
      this.#waiting.set(member, item.event);
    }
    await this.#turns.run(async () => {
      await member.call.meter?.pace();
      this.#waiting.delete(member);
      if (member.call.isOpen) {
        const before = events.sentBytes;
        await sendItem(events, item, member);
        member.sentBytes += events.sentBytes - before;
        member.call.meter?.countOut(events.sentBytes - before);
      }
    });
  }

  /** Asks the client to confirm what it reads, and pauses a watch that is too far ahead. */
  #room(member: Member): Promise<void> | null {
    const { all, min, max } = unreadBytes;
    const aheadMax = Math.min(Math.max(all / this.#members.size, min), max);
    if (member.sentBytes - member.toldBytes >= aheadMax / 2) {
      member.toldBytes = member.sentBytes;
      this.#signal(member, "sent", { read_bytes: member.toldBytes });
    }
    const isAhead = member.call.isOpen && member.sentBytes - member.readBytes >= aheadMax;
    return isAhead ? new Promise((resolve) => (member.resume = resolve)) : null;
  }

  #signal({ call, tag }: Member, event: string, data?: object): void {
    if (call.isOpen) {
      this.#options.events.signal(event, data, tag);
    }
  }
}
