import type { WaitingPart } from "../../data/keyspace/call.ts";
import { EtcdError } from "./errors.ts";
import type { PortCall } from "./port-call.ts";
import { smallBytes, type CallWire } from "./wire.ts";

/** Estimated memory of a call that waits for its admission. */
const waitingBytes = 8 * 1024;
/** The most that a client can have sent to a paused call: HTTP/2 lets it send 64 KiB ahead. */
const pausedBytes = smallBytes + 64 * 1024;

/** What an inbox needs of its call. */
export interface InboxOwner {
  readonly call: PortCall;
  /** Time that a client has to complete a message. */
  readonly messageTimeoutMs: number;
  /** Returns the time for which the call may still wait for room. */
  waitMs(): number;
  /** Called if the call is refused because too many others are waiting. */
  crowded(): void;
}

/**
 * Reads the messages of one call. It reads a large message only after it has reserved the whole
 * length, so half-read messages cannot block each other. Until then, flow control stops the client.
 */
export class Inbox {
  /** Time at which the call is cut off, because its client does not send. */
  dueMs = Infinity;
  /** Number of bytes that the client has sent so far. */
  arrivedBytes = 0;
  readonly #wire: CallWire;
  readonly #owner: InboxOwner;
  #wake: (() => void) | null = null;
  /** Room for the message that is being read. */
  #reservedBytes = 0;
  /** Counts the last large message, until the next one is asked for. */
  #last: WaitingPart | null = null;
  #isQueued = false;
  #isPaused = false;
  #hasEnded = false;
  #isClosed = false;

  constructor(wire: CallWire, owner: InboxOwner) {
    this.#wire = wire;
    this.#owner = owner;
    wire.input.on("data", (chunk: Buffer) => this.#arrived(chunk));
    wire.input.on("end", () => {
      this.#hasEnded = true;
      this.#wakeUp();
    });
  }

  /** Counts the call as pending until `admitted` settles. */
  async queue(admitted: Promise<void>): Promise<void> {
    this.#isQueued = true;
    this.#count();
    try {
      await admitted;
    } finally {
      this.#isQueued = false;
      this.#count();
    }
  }

  /** Waits for the beginning of the next message, and resolves to whether it is small. */
  async isNextSmall(): Promise<boolean> {
    const { reader } = this.#wire;
    while (reader.announcedBytes === 0 && !(this.#hasEnded || this.#isClosed || this.#isPaused)) {
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    this.dueMs = Infinity;
    return reader.announcedBytes <= smallBytes;
  }

  /** Resolves to the next message, or to null when the client sends no more or after `close`. */
  async next(): Promise<Buffer | null> {
    const { reader } = this.#wire;
    const { call, messageTimeoutMs } = this.#owner;
    this.#last?.release();
    call.unreserve();
    while (!this.#isClosed) {
      if (reader.bufferedBytes > 0) {
        const slice = call.nextSlice(reader.announcedBytes <= smallBytes);
        if (slice !== null) {
          await slice;
        }
        if (this.#reservedBytes === 0 && reader.announcedBytes > smallBytes) {
          await this.#reserve(reader.announcedBytes);
        }
      }
      const message = this.#isClosed ? null : reader.next();
      if (message !== null) {
        this.dueMs = Infinity;
        return this.#reservedBytes === 0 ? message : this.#keep(message);
      }
      if (this.#hasEnded || this.#isClosed) {
        break;
      }
      if (reader.bufferedBytes + this.#reservedBytes > 0) {
        this.dueMs = Math.min(this.dueMs, performance.now() + messageTimeoutMs);
      }
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
        this.#resume();
      });
    }
    if (reader.bufferedBytes > 0 && !this.#isClosed) {
      throw new EtcdError("InvalidArgument", "unexpected EOF");
    }
    return null;
  }

  /** Discards all further input. */
  close(): void {
    this.#isClosed = true;
    this.#wakeUp();
    this.#resume();
  }

  async #reserve(bytes: number): Promise<void> {
    this.dueMs = Infinity;
    await this.#owner.call.reserve(bytes, this.#owner.waitMs());
    this.#reservedBytes = bytes;
  }

  /** Counts a large message in the node's budget. */
  async #keep(message: Buffer): Promise<Buffer> {
    const { call } = this.#owner;
    this.#reservedBytes = 0;
    call.unreserve(message.length);
    this.#last ??= call.part();
    await this.#last.wait(message.length, this.#owner.waitMs());
    return message;
  }

  #arrived(chunk: Buffer): void {
    const { reader, input } = this.#wire;
    if (this.#isClosed) {
      return;
    }
    reader.push(chunk);
    this.arrivedBytes += chunk.length;
    if (reader.bufferedBytes > Math.max(smallBytes, this.#reservedBytes)) {
      this.#isPaused = true;
      // A paused stream would read 64 KiB more, and let the client send as much again.
      Object.assign(Reflect.get(input.pause(), "_readableState"), { highWaterMark: 0 });
    }
    if (this.#isPaused || this.#isQueued) {
      this.#count();
    }
    this.#wakeUp();
  }

  #resume(): void {
    if (this.#isPaused) {
      this.#isPaused = false;
      this.#count();
      this.#wire.input.resume();
    }
  }

  #count(): void {
    const queuedBytes = this.#isQueued ? waitingBytes : 0;
    const readBytes = this.#isQueued ? this.#wire.reader.bufferedBytes : 0;
    const bytes = queuedBytes + (this.#isPaused ? pausedBytes : readBytes);
    if (!this.#owner.call.countWaiting(this.#isClosed ? 0 : bytes)) {
      this.#owner.crowded();
    }
  }

  #wakeUp(): void {
    this.#wake?.();
    this.#wake = null;
  }
}
