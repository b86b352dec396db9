import type protobuf from "protobufjs";
import type { HeldPart } from "../api/service.ts";
import type { Call } from "../keyspace/call.ts";
import { decodeRequest } from "./decode.ts";
import { type Code, EtcdError, etcdErrors } from "./errors.ts";
import type { Wire } from "./wire.ts";

/** Size up to which `Call.admit` has counted a request or an answer already. */
const smallBytes = 8 * 1024;
/** The slowest client that is not disconnected reads this many bytes in a millisecond. */
const slowestBytesPerMs = 64;
/** Time after the last answer in which a client must close its side of a call. */
const lingerMs = 2000;

/**
 * One call of a client: reads its messages and sends its answers, within the limits of the client.
 * It reads from the connection only while a caller of `receive` waits.
 */
export class Rpc {
  readonly call: Call;
  /** The status with which the call has ended. Null until then. */
  outcome: Code | null = null;
  /** Called every second while the call lasts. */
  onLook: (() => void) | null = null;
  /** Time at which the client stops waiting for the end of the call. */
  deadlineMs = Infinity;
  readonly #wire: Wire;
  readonly #patienceMs: number;
  #wake: (() => void) | null = null;
  #isReading = false;
  #hasInputEnded = false;
  #isAnswered = false;
  #incoming: HeldPart | null = null;
  #incomingBytes = 0;
  #outgoing: HeldPart | null = null;
  #drained: PromiseWithResolvers<void> | null = null;
  /** Time at which the call is cut off, because its client does not send or does not read. */
  #receiveByMs = Infinity;
  #sendByMs = Infinity;

  /** `patienceMs` is the time that a client has to complete a message, or to read one. */
  constructor(wire: Wire, call: Call, patienceMs: number) {
    this.#wire = wire;
    this.call = call;
    this.#patienceMs = patienceMs;
  }

  /** Resolves to the only message of a call that is not a stream. */
  async receiveOnly(type: protobuf.Type): Promise<object> {
    this.#receiveByMs = performance.now() + this.#patienceMs;
    const message = await this.receive(type);
    if (message !== null) {
      return message;
    }
    if (this.outcome !== null || this.#wire.absentMessage === null) {
      throw new EtcdError("Internal", "grpc: the call has no request");
    }
    return type.decode(this.#wire.absentMessage);
  }

  /** Resolves to the next message, or to null when the client sends no more or the call is over. */
  async receive(type: protobuf.Type): Promise<object | null> {
    const { reader, input } = this.#wire;
    while (this.outcome === null) {
      const bytes = reader.next();
      this.#countIncoming(reader.bufferedBytes + (bytes?.length ?? 0));
      if (bytes !== null) {
        this.#receiveByMs = Infinity;
        return decodeRequest(type, bytes);
      }
      if (reader.bufferedBytes > 0) {
        if (this.#hasInputEnded) {
          throw new EtcdError("InvalidArgument", "unexpected EOF");
        }
        this.#receiveByMs = Math.min(this.#receiveByMs, performance.now() + this.#patienceMs);
      }
      if (this.#hasInputEnded) {
        break;
      }
      if (this.#isReading) {
        input.resume();
      } else {
        this.#beginReading();
      }
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    return null;
  }

  #beginReading(): void {
    const { reader, input } = this.#wire;
    this.#isReading = true;
    input.on("data", (chunk: Buffer) => {
      if (this.outcome === null) {
        reader.push(chunk);
        if (this.#wake === null && reader.bufferedBytes > smallBytes) {
          input.pause();
        }
        this.#wakeUp();
      }
    });
    input.on("end", () => {
      this.#hasInputEnded = true;
      this.#wakeUp();
    });
  }

  #wakeUp(): void {
    this.#wake?.();
    this.#wake = null;
  }

  /** Counts the messages that are being read. The last one counts until the next `receive`. */
  #countIncoming(bytes: number): void {
    if (bytes < this.#incomingBytes) {
      this.#incoming?.release();
      this.#incomingBytes = 0;
    }
    if (bytes > smallBytes) {
      this.#incoming ??= this.call.part();
      const refusal = this.#incoming.hold(bytes - this.#incomingBytes);
      if (refusal !== null) {
        throw refusal;
      }
      this.#incomingBytes = bytes;
    }
  }

  /** Resolves when the client has room for more messages. Null if it has room now. */
  get room(): Promise<void> | null {
    return this.#drained?.promise ?? null;
  }

  /** Sends a message of a stream. Ends the call if the client's limit has no room for it. */
  send(type: protobuf.Type, message: object): void {
    if (this.outcome !== null) {
      return;
    }
    const bytes = this.#wire.encode(type, message);
    if (this.#wire.write(bytes)) {
      return;
    }
    if (this.#drained === null) {
      this.#drained = Promise.withResolvers();
      this.#sendByMs = performance.now() + this.#patienceMs;
      this.#wire.output.once("drain", () => this.#onDrain());
    }
    this.#sendByMs += bytes.length / slowestBytesPerMs;
    this.#outgoing ??= this.call.part();
    if (this.#outgoing.hold(bytes.length) !== null) {
      // After `Unavailable`, clients open a new stream and continue where they were.
      this.fail(new EtcdError("Unavailable", etcdErrors.tooManyRequests.message));
    }
  }

  #onDrain(): void {
    this.#outgoing?.release();
    this.#drained?.resolve();
    this.#drained = null;
    if (this.outcome === null) {
      this.#sendByMs = Infinity;
    }
  }

  /** Ends the call with its only answer. Throws if the client's limit has no room for it. */
  answer(type: protobuf.Type, message: object): void {
    if (this.outcome !== null) {
      return;
    }
    const bytes = this.#wire.encode(type, message);
    const refusal = this.call.countAnswer(bytes.length);
    if (refusal !== null) {
      throw refusal;
    }
    this.#wire.end(bytes);
    this.#isAnswered = true;
    this.#finish("OK", this.#patienceMs + bytes.length / slowestBytesPerMs);
  }

  /** Ends a stream with success. */
  end(): void {
    if (this.outcome === null) {
      this.#wire.end(null);
      this.#finish("OK", this.#patienceMs);
    }
  }

  fail(error: EtcdError): void {
    if (this.outcome === null) {
      this.#wire.fail(error);
      this.#finish(error.code, this.#drained === null ? lingerMs : this.#patienceMs);
    }
  }

  /** Records that the caller has sent a whole answer by itself. */
  answered(outcome: Code): void {
    this.#finish(outcome, this.#patienceMs);
  }

  /** Records that the stream or its connection has closed. */
  closed(): void {
    this.#finish(this.outcome ?? "Canceled", Infinity);
  }

  #finish(outcome: Code, closeWithinMs: number): void {
    this.outcome = outcome;
    this.#sendByMs = performance.now() + closeWithinMs;
    // After the answer, no work is left to abort, and aborting creates an exception with a stack.
    if (!this.#isAnswered) {
      this.call.close();
    }
    this.#wakeUp();
    this.#drained?.resolve();
    if (this.#isReading) {
      this.#wire.input.resume();
    }
  }

  /** Enforces the time limits. Returns true if it has cut off a client that does not read. */
  look(nowMs: number): boolean {
    if (nowMs > this.#sendByMs) {
      this.#wire.output.destroy();
      return true;
    }
    if (this.outcome === null && nowMs > Math.min(this.#receiveByMs, this.deadlineMs)) {
      this.fail(new EtcdError("DeadlineExceeded", "context deadline exceeded"));
    }
    if (this.outcome === null) {
      this.onLook?.();
    }
    return false;
  }
}
