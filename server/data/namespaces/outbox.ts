import type { HeldPart } from "../../base/api/service.ts";
import type { WaitingPart } from "../keyspace/call.ts";
import type { WatchMessage } from "../keyspace/namespace-service.ts";
import type { EventOffer } from "./cursor.ts";
import type { RevisionEvents } from "./revisions.ts";

/** Returns a message when its turn has come, or null if there is nothing to send. */
export type PendingMessage = () => WatchMessage | null;

interface OutboxOptions {
  readonly send: (message: WatchMessage) => Promise<void> | null;
  /** Counts the memory of the waiting messages. */
  readonly memory: HeldPart;
  /** Counts a large message that is sent at once, until the client has taken it. */
  readonly reserve: WaitingPart;
  /** Called when everything is sent, and the client has room again. */
  readonly onRoom: () => void;
  readonly onError: (error: unknown) => void;
}

/** A stream whose waiting events have this size accepts no events of a further read. */
const waitingBytesMax = 2 * 1024 * 1024;
/** Estimated memory of a waiting message. */
const pendingBytes = 128;
/** Size of a message that the memory of the stream itself covers. */
const freeBytes = 8 * 1024;
/** Time after which a stream fails that gets no memory for a message. */
const reserveWaitMs = 60_000;

/** Sends the messages of a stream in order, each when the client has room for it. */
export class StreamOutbox {
  readonly #options: OutboxOptions;
  readonly #queue = new Set<PendingMessage>();
  #room: PromiseWithResolvers<void> | null = null;
  /** The last read of which the stream has taken events, and the last whose memory it counts. */
  #taken: symbol | null = null;
  #counted: symbol | null = null;
  #bytes = 0;
  #reservedBytes = 0;
  #isReserving = false;
  #isClosed = false;

  constructor(options: OutboxOptions) {
    this.#options = options;
  }

  /** Resolves when a message would be sent at once. Null if that is so now. */
  get room(): Promise<void> | null {
    return this.#room?.promise ?? null;
  }

  /**
   * Returns whether a message with these events may be posted, and counts its memory. A stream
   * without room still accepts the rest of a read that it has begun. It also accepts a little for
   * watches that catch up, because the others would otherwise use all room.
   *
   * @param sizeOf returns the size of the events that the message takes from a read
   */
  accepts(offer: EventOffer, sizeOf: (revisions: RevisionEvents) => number): boolean {
    const { read, isLate } = offer;
    if (this.#isReserving || (this.#room === null && !this.#reserveFor(offer, sizeOf))) {
      return false;
    }
    if (this.#room !== null) {
      const isNew = read !== this.#counted && "revisions" in offer;
      const bytes = pendingBytes + (isNew ? offer.revisions.bytes : 0);
      const isWelcome = read === this.#taken || (isLate && this.#bytes < waitingBytesMax);
      if (!isWelcome || this.#options.memory.hold(bytes) !== null) {
        return false;
      }
      this.#bytes += bytes;
      this.#counted = read;
    }
    this.#taken = read;
    return true;
  }

  post(pending: PendingMessage): void {
    if (this.#room !== null) {
      this.#queue.add(pending);
      return;
    }
    const room = this.#send(pending);
    if (room !== null && !this.#isClosed) {
      this.#waitFor(this.#reservedBytes === 0 ? room : room.then(() => this.#unreserve()));
    } else if (this.#reservedBytes > 0) {
      this.#unreserve();
    }
  }

  /** Drops all messages, also future ones. */
  close(): void {
    this.#isClosed = true;
    this.#reset();
  }

  /**
   * Returns false if the memory for a message must be awaited. The stream holds no events
   * meanwhile, and afterwards keeps the memory for its next message.
   */
  #reserveFor(offer: EventOffer, sizeOf: (revisions: RevisionEvents) => number): boolean {
    const coveredBytes = Math.max(freeBytes, this.#reservedBytes);
    const mayExceed = "revisions" in offer && offer.revisions.bytes > coveredBytes;
    const bytes = mayExceed ? sizeOf(offer.revisions) : 0;
    if (bytes <= coveredBytes) {
      return true;
    }
    this.#unreserve();
    this.#reservedBytes = bytes;
    const reserved = this.#options.reserve.wait(bytes, reserveWaitMs);
    if (reserved !== null) {
      this.#isReserving = true;
      this.#waitFor(reserved);
    }
    return reserved === null;
  }

  #unreserve(): void {
    this.#reservedBytes = 0;
    this.#options.reserve.release();
  }

  #waitFor(room: Promise<void>): void {
    this.#room = Promise.withResolvers();
    this.#drain(room).catch(this.#options.onError);
  }

  async #drain(first: Promise<void>): Promise<void> {
    await first;
    for (const pending of this.#queue) {
      this.#queue.delete(pending);
      const room = this.#send(pending);
      if (room !== null) {
        await room;
      }
      // Building the message may have ended the watch for which the memory was reserved.
      this.#unreserve();
    }
    this.#reset();
    this.#options.onRoom();
  }

  #send(pending: PendingMessage): Promise<void> | null {
    const message = this.#isClosed ? null : pending();
    return message && this.#options.send(message);
  }

  #reset(): void {
    this.#queue.clear();
    this.#options.memory.release();
    this.#bytes = 0;
    this.#isReserving = false;
    this.#room?.resolve();
    this.#room = null;
  }
}
