import type protobuf from "protobufjs";
import { chargeCall } from "../../base/budget/call-meter.ts";
import type { Config } from "../../base/config/config.ts";
import type { ListForm } from "../../data/keyspace/namespace-service.ts";
import { soon } from "../../base/runtime/timers.ts";
import { decodeRequest } from "./decode.ts";
import { type GrpcCode, EtcdError, noRoom, noRoomForAnswer } from "./errors.ts";
import { Inbox } from "./inbox.ts";
import type { PortCall } from "./port-call.ts";
import type { CallWire } from "./wire.ts";

/** The slowest client that is not disconnected reads this many bytes in a millisecond. */
const slowestBytesPerMs = 64;
/** Time after the last answer in which a client must close its side of a call. */
const lingerMs = 2000;
/** Memory of a stream's unsent messages above which the stream has no room. */
const unsentBytesMax = 16 * 1024;
/** Estimated memory of an unsent message besides its bytes. */
const messageBytes = 192;

/** The time to send or to read a message, the longest wait for room, and the largest request. */
type RpcLimits = Pick<Config, "bodyTimeoutMs" | "requestTimeoutMaxMs" | "etcdRequestBytesMax">;

/** One call of a client: reads its messages and sends its answers, within the client's limits. */
export class Rpc {
  readonly call: PortCall;
  /** The status with which the call has ended. Null until then. */
  outcome: GrpcCode | null = null;
  /** Called every second while the call lasts. */
  onTick: (() => void) | null = null;
  /** Time at which the client stops waiting for the end of the call. */
  deadlineMs = Infinity;
  readonly #wire: CallWire;
  readonly #messageTimeoutMs: number;
  readonly #waitMsMax: number;
  readonly #requestBytesMax: number;
  readonly #inbox: Inbox;
  #isAnswered = false;
  /** Memory of the messages since the output was last empty. */
  #unsentBytes = 0;
  /** Number of messages that must leave before the stream has room again. */
  #awaited = 0;
  #drained: PromiseWithResolvers<void> | null = null;
  /** Time at which the call is cut off, because its client does not read. */
  #sendByMs = Infinity;

  /** `onCrowded` is called if the call is refused while many others of its client wait. */
  constructor(wire: CallWire, call: PortCall, limits: RpcLimits, onCrowded: () => void) {
    const messageTimeoutMs = limits.bodyTimeoutMs;
    this.#wire = wire;
    this.call = call;
    this.#messageTimeoutMs = messageTimeoutMs;
    this.#waitMsMax = limits.requestTimeoutMaxMs;
    this.#requestBytesMax = limits.etcdRequestBytesMax;
    const crowded = (): void => {
      const { isCrowding } = call;
      this.fail(noRoom);
      // This call counts toward no limit, so it must not wait for its client.
      soon(() => wire.output.destroy());
      if (isCrowding) {
        onCrowded();
      }
    };
    this.#inbox = new Inbox(wire, { call, messageTimeoutMs, waitMs: () => this.#waitMs, crowded });
  }

  /** The time for which the call may wait for room. */
  get #waitMs(): number {
    return Math.min(this.#waitMsMax, Math.max(0, this.deadlineMs - performance.now()));
  }

  /** Waits until the call is admitted. Returns null if it is admitted at once. */
  enter(): Promise<void> | null {
    const admitted = this.call.enter(this.#waitMs);
    return admitted && this.#inbox.queue(admitted);
  }

  /**
   * Charges an admitted call to its user. A call over the limit waits for its turn within its
   * deadline, because clients of etcd take a refusal as final. Returns null if it need not wait.
   */
  charge(isFree: boolean): Promise<void> | null {
    const { call } = this;
    const meter = call.userMeter;
    if (meter === null || chargeCall(call, meter, isFree ? "free" : "at_once")) {
      return null;
    }
    if (!meter.hasRoom) {
      throw noRoom;
    }
    const waiting = call.waitIn(meter.line, meter.takeInLine, this.#waitMs);
    if (waiting === null) {
      return null;
    }
    call.stepAside();
    // Otherwise, such calls would take all streams of a connection, and leave none for renewals.
    call.countLasting(1);
    return this.#inbox
      .queue(waiting)
      .finally(() => call.countLasting(-1))
      .then(() => this.enter() ?? undefined);
  }

  /** Charges a further operation of a stream. It waits in the same line as the user's calls. */
  chargeAnother(): Promise<void> | null {
    const { call } = this;
    const meter = call.userMeter;
    const waiting = meter && call.waitIn(meter.line, meter.takeInLine, Infinity);
    if (waiting !== null) {
      meter?.countPause();
    }
    return waiting;
  }

  /** Resolves to whether the request is small, as soon as its first bytes show that. */
  isSmall(): Promise<boolean> {
    this.#inbox.dueMs = performance.now() + this.#messageTimeoutMs;
    return this.#inbox.isNextSmall();
  }

  /** Resolves to the only message of a call that is not a stream. */
  async receiveOnly(type: protobuf.Type): Promise<object> {
    this.#inbox.dueMs = performance.now() + this.#messageTimeoutMs;
    const bytes = await this.#inbox.next();
    if (bytes !== null) {
      this.call.meter?.countIn(bytes.length);
      return decodeRequest(type, bytes, this.#requestBytesMax);
    }
    if (this.outcome !== null || this.#wire.absentMessage === null) {
      throw new EtcdError("Internal", "grpc: the call has no request");
    }
    return type.decode(this.#wire.absentMessage);
  }

  /** Resolves to the next message, or to null when the client sends no more or the call is over. */
  async receive(type: protobuf.Type): Promise<object | null> {
    const bytes = await this.#inbox.next();
    this.call.meter?.countIn(bytes?.length ?? 0);
    return bytes && decodeRequest(type, bytes, this.#requestBytesMax);
  }

  /** Number of bytes that the client has sent so far, and how many of them `receive` has used. */
  get input(): { readonly arrivedBytes: number; readonly receivedBytes: number } {
    const { arrivedBytes } = this.#inbox;
    return { arrivedBytes, receivedBytes: arrivedBytes - this.#wire.reader.bufferedBytes };
  }

  /** Resolves when the client and its limit have room for more messages. Null if they have now. */
  get room(): Promise<void> | null {
    return this.#drained?.promise ?? this.call.meter?.pace() ?? null;
  }

  /** Sends a message of a stream. The caller counts a large one until the stream has room. */
  send(type: protobuf.Type, message: object): void {
    if (this.outcome !== null) {
      return;
    }
    const bytes = this.#wire.encode(type, message);
    this.call.meter?.countOut(bytes.length);
    const earlierBytes = this.#wire.output.writableLength === 0 ? 0 : this.#unsentBytes;
    this.#unsentBytes = earlierBytes + messageBytes + bytes.length;
    if (this.#drained === null) {
      if (this.#unsentBytes <= unsentBytesMax) {
        this.#wire.write(bytes);
        return;
      }
      this.#drained = Promise.withResolvers();
      this.#sendByMs = performance.now() + this.#messageTimeoutMs;
    }
    this.#sendByMs += bytes.length / slowestBytesPerMs;
    this.#awaited += 1;
    this.#wire.write(bytes, () => --this.#awaited === 0 && this.#onDrain());
  }

  /** Writes pieces as fast as the client reads them. The caller counts their memory. */
  async sendPieces(encode: (wire: CallWire) => AsyncIterable<Uint8Array>): Promise<void> {
    const { output } = this.#wire;
    for await (const piece of encode(this.#wire)) {
      if (this.call.isLasting) {
        await this.call.meter?.pace();
      }
      this.call.meter?.countOut(piece.length);
      if (this.outcome === null && piece.length > 0 && !this.#wire.write(piece)) {
        this.#drained = Promise.withResolvers();
        const waitMs = this.#messageTimeoutMs + output.writableLength / slowestBytesPerMs;
        this.#sendByMs = performance.now() + waitMs;
        output.once("drain", () => this.#onDrain());
        await this.#drained.promise;
      }
      if (this.outcome !== null) {
        return;
      }
    }
  }

  #onDrain(): void {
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
      throw refusal.code === "body_too_large" ? refusal : noRoomForAnswer;
    }
    this.call.meter?.countOut(bytes.length);
    this.#wire.end(bytes);
    this.#isAnswered = true;
    this.#finish("OK", this.#messageTimeoutMs + bytes.length / slowestBytesPerMs);
  }

  /** The form of the long lists in an answer. */
  get lists(): ListForm {
    return this.#wire.lists;
  }

  /** Ends the call with an answer that has long lists, as fast as the client reads it. */
  async answerInPieces(type: protobuf.Type, message: object, hasWritten: boolean): Promise<void> {
    await this.sendPieces((wire) => wire.pieces(type, message, hasWritten));
    if (this.outcome === null) {
      this.#isAnswered = true;
      this.end();
    }
  }

  /** Ends a stream with success. */
  end(): void {
    if (this.outcome === null) {
      this.#wire.end(null);
      this.#finish("OK", this.#messageTimeoutMs);
    }
  }

  fail(error: EtcdError): void {
    if (this.outcome === null) {
      const { output } = this.#wire;
      this.#wire.fail(error);
      // The sender stops counting its unsent bytes now.
      if (this.#drained !== null && this.call.hold(output.writableLength) !== null) {
        soon(() => output.destroy());
      }
      this.#finish(error.code, this.#drained === null ? lingerMs : this.#messageTimeoutMs);
    }
  }

  /** Records that the caller has sent a whole answer by itself. */
  answered(outcome: GrpcCode): void {
    this.#finish(outcome, this.#messageTimeoutMs);
  }

  /** Records that the stream or its connection has closed. */
  closed(): void {
    this.#finish(this.outcome ?? "Canceled", Infinity);
  }

  #finish(outcome: GrpcCode, closeWithinMs: number): void {
    this.outcome = outcome;
    this.#sendByMs = performance.now() + closeWithinMs;
    // After the answer, no work is left to abort, and aborting creates an exception with a stack.
    if (!this.#isAnswered) {
      this.call.close();
    }
    this.#inbox.close();
    this.#drained?.resolve();
  }

  /** Enforces the time limits. Returns true if it has cut off a client that does not read. */
  checkTimeouts(nowMs: number): boolean {
    if (nowMs > this.#sendByMs) {
      this.#wire.output.destroy();
      return true;
    }
    if (this.outcome === null && nowMs > Math.min(this.#inbox.dueMs, this.deadlineMs)) {
      this.fail(new EtcdError("DeadlineExceeded", "context deadline exceeded"));
    }
    if (this.outcome === null) {
      this.onTick?.();
    }
    return false;
  }
}
