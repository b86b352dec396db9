import type { Socket } from "node:net";
import type { ClientDuplexStream, ServerDuplexStream } from "@grpc/grpc-js";
import type { Frame, Hello } from "../multiraft/interfaces/transport.ts";
import { decodeFrame, encodeClose, type Close, type StreamMessage } from "./frame-codec.ts";
import type { TransportLimits } from "./limits.ts";
import type { MessageRoute } from "./message-codec.ts";
import { WireError } from "./wire.ts";

/** The client's or the server's end of a Stream call. */
export type StreamCall = ClientDuplexStream<Buffer, Buffer> | ServerDuplexStream<Buffer, Buffer>;

/** Describes how a stream ended: with a goodbye that has a reason, or by a broken connection. */
export type StreamEnd =
  | { readonly type: "goodbye"; readonly close: Close }
  | {
      readonly type: "broken";
      /**
       * Whether data from the peer arrived shortly before the end. If so, the connection was closed
       * and did not time out.
       */
      readonly isAbrupt: boolean;
    };

interface PeerStreamOptions {
  readonly call: StreamCall;
  /** The TCP connection of the call. Null if it has closed already. */
  readonly socket: Socket | null;
  /** Identity that the peer sent in the handshake. */
  readonly theirs: Hello;
  /** Sender and receiver of the incoming frames: the peer and this node. */
  readonly route: MessageRoute;
  readonly limits: TransportLimits;
  readonly onFrame: (frame: Frame, bytes: number) => void;
  /** Called once when the stream ends, unless `close` was called before. */
  readonly onEnd: (end: StreamEnd) => void;
  /** Ends the call at once and closes its connection. */
  readonly release: () => void;
}

/** An open stream to one process of a peer. Its queue of outgoing frames is limited in bytes. */
export class PeerStream {
  readonly theirs: Hello;
  readonly socket: Socket | null;
  readonly #options: PeerStreamOptions;
  #isOpen = true;
  #queuedBytes = 0;
  #heardMs = performance.now();
  readonly #ended = Promise.withResolvers<void>();

  constructor(options: PeerStreamOptions) {
    this.#options = options;
    this.theirs = options.theirs;
    this.socket = options.socket;
    const { call } = options;
    // When a call ends, a client receives `status`, and a server receives the other events. Only
    // the first event counts.
    call.on("error", () => this.#onCallEnd());
    call.on("status", () => this.#onCallEnd());
    call.on("cancelled", () => this.#onCallEnd());
    call.on("end", () => this.#onCallEnd());
    call.on("close", () => this.#onCallEnd());
    call.on("data", (bytes: Buffer) => this.#onData(bytes));
  }

  get queuedBytes(): number {
    return this.#queuedBytes;
  }

  /** Queues an encoded frame. Returns false if the stream has ended or the queue is full. */
  send(bytes: Buffer): boolean {
    if (!this.#isOpen || this.#queuedBytes + bytes.length > this.#options.limits.queueBytesMax) {
      return false;
    }
    this.#write(bytes);
    return true;
  }

  /** Sends a goodbye, and waits up to `closeMs` for the peer to end the stream. Idempotent. */
  async close(close: Close): Promise<void> {
    if (this.#isOpen) {
      this.#isOpen = false;
      this.#write(encodeClose(close));
      this.#options.call.end();
    }
    const timer = setTimeout(() => this.#ended.resolve(), this.#options.limits.closeMs);
    await this.#ended.promise;
    clearTimeout(timer);
    this.#options.release();
  }

  #write(bytes: Buffer): void {
    this.#queuedBytes += bytes.length;
    // gRPC buffers the bytes until HTTP/2 can send them, and then runs the callback. This buffer is
    // the queue that `queueBytesMax` limits.
    this.#options.call.write(bytes, () => {
      this.#queuedBytes -= bytes.length;
    });
  }

  #onData(bytes: Buffer): void {
    if (!this.#isOpen) {
      return;
    }
    this.#heardMs = performance.now();
    let received: StreamMessage;
    try {
      received = decodeFrame(bytes, this.#options.route);
    } catch (error) {
      if (!(error instanceof WireError)) {
        throw error;
      }
      const close: Close = { reason: "bad_frame", detail: error.message };
      void this.close(close);
      this.#options.onEnd({ type: "goodbye", close });
      return;
    }
    if (received.type === "frame") {
      this.#options.onFrame(received.frame, bytes.length);
    } else {
      this.#finish({ type: "goodbye", close: received.close });
    }
  }

  #onCallEnd(): void {
    const silenceMs = performance.now() - this.#heardMs;
    const isAbrupt = silenceMs < this.#options.limits.keepaliveTimeoutMs;
    this.#finish({ type: "broken", isAbrupt });
  }

  #finish(end: StreamEnd): void {
    this.#ended.resolve();
    if (!this.#isOpen) {
      return;
    }
    this.#isOpen = false;
    this.#options.call.end();
    this.#options.release();
    this.#options.onEnd(end);
  }
}
