import { once } from "node:events";
import { unreachable } from "../../../cluster/assert.ts";
import type { NamespaceEvent } from "../../../storage/namespace/requests.ts";
import type {
  NamespaceWatch,
  WatchMessage,
  WatchSet,
} from "../../data/keyspace/namespace-service.ts";
import { etcdErrorOf, etcdErrors, own } from "./errors.ts";
import { GrpcWire } from "./grpc-wire.ts";
import { toJson } from "./json-form.ts";
import { eventMessage } from "./key-answers.ts";
import { keysOf } from "./key-requests.ts";
import {
  bigintOf,
  bytesOf,
  type Int64,
  int64Of,
  type KeysMessage,
  numberOf,
  requestBytesMax,
  schema,
} from "./messages.ts";
import { eventsInFrame, eventsInLine } from "./pieces/event-pieces.ts";
import type { ServedCall } from "./served-call.ts";
import type { CallWire } from "./wire.ts";

/** Yields the events of a large revision, from the first one on. */
type Read = () => AsyncIterable<readonly NamespaceEvent[]>;

interface CreateMessage extends KeysMessage {
  readonly start_revision: Int64;
  readonly progress_notify: boolean;
  readonly filters: readonly number[];
  readonly prev_kv: boolean;
  readonly watch_id: Int64;
  readonly fragment: boolean;
}

interface RequestMessage {
  readonly create_request: CreateMessage | null;
  readonly cancel_request: { readonly watch_id: Int64 } | null;
  readonly progress_request: object | null;
}

const requestType = schema.lookupType("WatchRequest");
const responseType = schema.lookupType("WatchResponse");
const filters = { noPut: 0, noDelete: 1 };
const noWatch = -1;
const eventType = schema.lookupType("Event");
/** Upper bound for the bytes of an event besides its keys and values. */
const eventBytes = 128;
const frameChecks = {
  checkSize(bytes: number): void {
    if (bytes >= 2 ** 31) {
      throw own("Unavailable", "a revision exceeds 2 GiB: watch with `fragment`, or no `prev_kv`");
    }
  },
  changed: () => own("Unavailable", "a compaction has overtaken a large revision"),
};

/** Many watches on one stream. */
export class EtcdWatchStream {
  readonly #served: ServedCall;
  readonly #watches: WatchSet;
  /** The watches whose clients put fragments together. */
  readonly #fragmented = new Set<bigint>();
  #nextId = 0n;
  /** The bytes that had arrived when the last watch asked for a confirmation of its own. */
  #confirmedBytes = 0;

  constructor(served: ServedCall) {
    this.#served = served;
    const { fail } = served;
    const send = (message: WatchMessage): Promise<void> | null => {
      if (message.type === "large") {
        return this.#sendLarge(message).catch(fail);
      }
      this.#forward(message);
      return served.rpc.room;
    };
    this.#watches = served.namespace.watch({ send, fail }, served.rpc.call);
  }

  /** Resolves when the call is over. The watches continue after the client's last request. */
  async run(): Promise<void> {
    const { rpc } = this.#served;
    try {
      for (let next; (next = await rpc.receive(requestType)) !== null;) {
        const { create_request, cancel_request, progress_request } = next as RequestMessage;
        // No message about an earlier watch with the same id may be waiting.
        while (this.#watches.room !== null) {
          await this.#watches.room;
        }
        if (create_request) {
          await rpc.chargeAnother();
          await this.#create(create_request);
        } else if (cancel_request) {
          this.#watches.cancel(bigintOf(cancel_request.watch_id));
        } else if (progress_request) {
          this.#watches.requestProgress();
        }
      }
      if (rpc.call.isOpen) {
        await once(rpc.call.gone, "abort");
      }
    } finally {
      this.#watches.close();
    }
  }

  async #create(message: CreateMessage): Promise<void> {
    const watch = watchOf(message);
    let id = bigintOf(message.watch_id);
    if (watch.startRevision < 0) {
      return this.#refuse(etcdErrors.compacted.message);
    }
    if (watch.end !== null && Buffer.compare(watch.start, watch.end) >= 0) {
      return this.#refuse("mvcc: watcher range is empty");
    }
    if (id === 0n) {
      do {
        id = this.#nextId++;
      } while (this.#watches.has(id));
    } else if (this.#watches.has(id)) {
      return this.#refuse("mvcc: duplicate watch ID provided on the WatchStream");
    }
    if (message.fragment) {
      this.#fragmented.add(id);
    }
    const { arrivedBytes, receivedBytes } = this.#served.rpc.input;
    const isPipelined = receivedBytes <= this.#confirmedBytes;
    this.#confirmedBytes = isPipelined ? this.#confirmedBytes : arrivedBytes;
    try {
      await this.#watches.add(id, watch, isPipelined);
    } catch (thrown) {
      this.#fragmented.delete(id);
      const error = etcdErrorOf(thrown);
      // A client gives up a cancelled watch, but repeats the watches of a stream that has failed.
      if (error === null || error.code === "Unavailable") {
        throw thrown;
      }
      await this.#refuse(`rpc error: code = ${error.code} desc = ${error.message}`);
    }
  }

  async #refuse(reason: string): Promise<void> {
    const { namespace, rpc } = this.#served;
    const { revision } = await namespace.status(false, rpc.call);
    this.#watches.refuse(reason, revision);
  }

  #sendLarge({ id, revision, read }: Extract<WatchMessage, { type: "large" }>): Promise<void> {
    const { rpc, header } = this.#served;
    const head = { header: header(revision), watch_id: int64Of(id) };
    const encode = this.#fragmented.has(id) ? inFragments : inOneMessage;
    return rpc.sendPieces((wire) => encode(wire, head, read));
  }

  #forward(message: Exclude<WatchMessage, { type: "large" }>): void {
    const { revision } = message;
    const watch_id = message.id === null ? noWatch : int64Of(message.id);
    switch (message.type) {
      case "created":
        return this.#send(revision, { watch_id, created: true });
      case "refused": {
        const cancel_reason = message.reason;
        return this.#send(revision, { watch_id, created: true, canceled: true, cancel_reason });
      }
      case "progress":
        return this.#send(revision, { watch_id });
      case "compacted":
        this.#fragmented.delete(message.id);
        // etcd leaves the revision out of this header.
        return this.#send(0, { watch_id, canceled: true, compact_revision: message.compacted });
      case "cancelled":
        this.#fragmented.delete(message.id);
        return this.#send(revision, { watch_id, canceled: true });
      case "events": {
        const { id, events } = message;
        const parts = this.#fragmented.has(id) ? fragmentsOf(events) : [events];
        return parts.forEach((part, at) => {
          const fragment = at < parts.length - 1;
          this.#send(revision, { watch_id, fragment, events: part.map(eventMessage) });
        });
      }
      default:
        return unreachable(message);
    }
  }

  #send(revision: number, fields: object): void {
    this.#served.rpc.send(responseType, { header: this.#served.header(revision), ...fields });
  }
}

function watchOf(message: CreateMessage): NamespaceWatch {
  // The copies do not keep the buffer of the connection in memory.
  const key = message.key.length === 0 ? Uint8Array.of(0) : new Uint8Array(bytesOf(message.key));
  return {
    ...keysOf({ key, range_end: new Uint8Array(bytesOf(message.range_end)) }),
    startRevision: numberOf(message.start_revision),
    wantPrevious: message.prev_kv,
    wantsPuts: !message.filters.includes(filters.noPut),
    wantsDeletions: !message.filters.includes(filters.noDelete),
    wantsProgress: message.progress_notify,
  };
}

/** Splits events into parts that are no larger than a request, unless they have a single event. */
export function fragmentsOf(events: readonly NamespaceEvent[]): readonly NamespaceEvent[][] {
  const parts: NamespaceEvent[][] = [];
  let partBytes = Infinity;
  for (const event of events) {
    const { current, previous } = event;
    const values = current.value.length + (previous?.value.length ?? 0);
    const bytes = eventBytes + 2 * current.key.length + values;
    if (partBytes + bytes > requestBytesMax) {
      parts.push([]);
      partBytes = 0;
    }
    parts.at(-1)?.push(event);
    partBytes += bytes;
  }
  return parts;
}

/** Encodes a large revision as fragments that have the fields of `head`. */
async function* inFragments(wire: CallWire, head: object, read: Read): AsyncIterable<Buffer> {
  const encode = (part: readonly NamespaceEvent[], fragment: boolean): Buffer =>
    wire.encode(responseType, { ...head, fragment, events: part.map(eventMessage) });
  // One event is kept back, because a message without events would look like progress.
  let last: readonly NamespaceEvent[] = [];
  for await (const page of read()) {
    const events = [...last, ...page];
    last = events.splice(-1);
    for (const part of fragmentsOf(events)) {
      yield encode(part, true);
    }
  }
  if (last.length > 0) {
    yield encode(last, false);
  }
}

/** Encodes a large revision as the pieces of one message that has the fields of `head`. */
function inOneMessage(wire: CallWire, head: object, read: Read): AsyncIterable<Uint8Array> {
  const first = wire.encode(responseType, head);
  const readAs = <Piece>(encode: (events: readonly object[]) => Piece) =>
    async function* (): AsyncIterable<Piece> {
      for await (const events of read()) {
        yield encode(events.map(eventMessage));
      }
    };
  const asBytes = readAs((events) => responseType.encode({ events }).finish());
  const asJson = readAs((events) => events.map((event) => toJson(eventType, event)));
  return wire instanceof GrpcWire
    ? eventsInFrame(first, asBytes, frameChecks)
    : eventsInLine(first, asJson);
}
