import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";
import type { Account } from "../../../base/budget/budget.ts";
import type { LastingConnection } from "../../../base/budget/lasting-connection.ts";
import type { FairScheduler } from "../../shared/fair-scheduler.ts";
import { admissionKindOf } from "./charges.ts";

/** Maximum number of requests of one connection that are processed at the same time. */
const underWayMax = 16;
/** Maximum number of requests of one connection that wait or are processed. */
const openMax = 128;
/** Maximum size of a body that the node processes quickly, even if it is a batch. */
const shortBodyBytesMax = 1024;
/** Number of bytes of a body that Node reads at most before the request has begun. */
const bufferedBytesMax = 128 * 1024;
/** Estimated time for reading these bytes, in milliseconds. */
const bufferingMs = 0.5;
/** Estimated memory of an open connection without requests: its socket and its parser. */
export const connectionBytes = 16 * 1024;
/** Estimated memory of a pipelined request without its URL and its headers. */
const pipelinedBytes = 8 * 1024;
/** Estimated memory of the name or the value of a header, in addition to its characters. */
const headerPartBytes = 64;

/** A request that has not begun yet. */
interface WaitingRequest {
  readonly response: ServerResponse;
  readonly begin: () => void;
  /** Memory of the body, which is counted until the request begins. */
  readonly bodyBytes: number;
  /** Memory of the head of a pipelined request, which is counted until it is answered. */
  readonly headBytes: number;
}

/** Limits how many requests of one connection run at the same time. Further ones wait in order. */
export class HttpConnection {
  readonly account: Account;
  readonly lasting: LastingConnection;
  readonly #socket: Socket;
  readonly #scheduler: FairScheduler;
  readonly #waiting: WaitingRequest[] = [];
  /** Responses of the requests that are processed. */
  readonly #underWay: ServerResponse[] = [];
  #afterWaiting: (() => void) | null = null;
  /** Whether the socket is paused until the pipelined requests have begun. */
  #isPaused = false;
  #isOver = false;
  #takenBytes = 0;
  #unsentBytes = 0;
  #takenMs = performance.now();
  /** Time for which the client may leave the current answer unread, if it exceeds the limit. */
  #allowedStallMs = 0;

  constructor(
    socket: Socket,
    account: Account,
    lasting: LastingConnection,
    scheduler: FairScheduler,
  ) {
    this.lasting = lasting;
    this.#socket = socket;
    this.account = account;
    this.#scheduler = scheduler;
  }

  /**
   * Whether the client has sent more requests than may wait. The surplus requests are ignored, and
   * the connection closes after the earlier requests are answered.
   */
  get isOver(): boolean {
    return this.#isOver;
  }

  /** Whether the connection has had an answer, and has no request now. */
  get isIdle(): boolean {
    return this.#socket.bytesWritten > 0 && this.#underWay.length + this.#waiting.length === 0;
  }

  /** Whether the oldest waiting request has a small body, or none. */
  get isShort(): boolean {
    const [oldest] = this.#waiting;
    return oldest === undefined || bufferedBytesOf(oldest.response) === 0;
  }

  /** Whether the oldest waiting request renews or ends something that its client holds. */
  get isUrgent(): boolean {
    const request = this.#waiting[0]?.response.req;
    return request !== undefined && admissionKindOf(request, request.url ?? "") === "keeping";
  }

  /** Makes a request wait for its slice, in which `begin` is called. */
  received(response: ServerResponse, begin: () => void): void {
    const open = this.#underWay.length + this.#waiting.length;
    if (open === 0) {
      const bodyBytes = bufferedBytesOf(response);
      const request = { response, begin, bodyBytes, headBytes: 0 };
      if (bodyBytes === 0 || this.account.hold(bodyBytes) === null) {
        this.#waiting.push(request);
        this.#scheduler.add(this);
      } else {
        // The client has reached its memory limit. Begin at once, so that the body is counted.
        this.#begin(request);
      }
      return;
    }
    const headBytes = headBytesOf(response);
    if (open >= openMax || this.account.hold(headBytes) !== null) {
      this.#isOver = true;
      return;
    }
    this.#waiting.push({ response, begin, bodyBytes: 0, headBytes });
    // Stop reading from the socket, so that the client's next requests stay in the kernel.
    this.#socket.pause();
    this.#isPaused = true;
    if (this.#mayBegin) {
      this.#scheduler.add(this);
    }
  }

  /** Begins the oldest waiting request. Returns whether the next waiting request can begin, too. */
  beginNext(): boolean {
    const next = this.#waiting.shift();
    if (next !== undefined) {
      this.account.release(next.bodyBytes);
      this.#begin(next);
    }
    if (this.#waiting.length === 0) {
      this.#afterWaiting?.();
      this.#afterWaiting = null;
      if (this.#isPaused && !this.#isOver) {
        this.#isPaused = false;
        this.#socket.resume();
      }
    }
    return this.#mayBegin;
  }

  /** Stops reading from the socket until this connection has its slice. */
  pauseUntilSlice(): void {
    if (!this.#socket.isPaused()) {
      this.#socket.pause();
      this.#scheduler.inSlice(
        this.account,
        bufferingMs,
        () => this.#isPaused || this.#socket.resume(),
      );
    }
  }

  /**
   * Calls `run` as soon as all received requests have begun, before the body of the last one is
   * read. Ignores further calls until then.
   */
  afterWaiting(run: () => void): void {
    if (this.#waiting.length === 0) {
      run();
    } else {
      this.#afterWaiting ??= run;
    }
  }

  /** Lets the client read nothing for `ms` at a time, until `response` has ended. */
  allowStall(response: ServerResponse, ms: number): void {
    this.#allowedStallMs = ms;
    response.once("close", () => (this.#allowedStallMs = 0));
  }

  /** Returns whether the client has read nothing for `timeoutMs`, although bytes wait for it. */
  isStalled(nowMs: number, timeoutMs: number): boolean {
    const { bytesWritten, writableLength } = this.#socket;
    const takenBytes = bytesWritten - writableLength;
    const unsentBytes = writableLength === 0 ? 0 : unsentBytesOf(this.#socket);
    const hasRead = takenBytes !== this.#takenBytes || unsentBytes !== this.#unsentBytes;
    if (writableLength === 0 || hasRead) {
      this.#unsentBytes = unsentBytes;
      this.#takenBytes = takenBytes;
      this.#takenMs = nowMs;
    }
    return nowMs - this.#takenMs >= Math.max(timeoutMs, this.#allowedStallMs);
  }

  /** Ends the requests of this connection, and releases its memory. Call it when it has closed. */
  closed(): void {
    const waitingBytes = this.#waiting.reduce(
      (sum, each) => sum + each.headBytes + each.bodyBytes,
      0,
    );
    this.account.release(connectionBytes + waitingBytes);
    this.#waiting.length = 0;
    for (const response of [...this.#underWay]) {
      // Node emits this event at once only for the response that has the socket. For responses that
      // wait behind it, the event can come late or never.
      if (response.socket === null) {
        response.destroy();
        response.emit("close");
      }
    }
    this.account.close();
  }

  get #mayBegin(): boolean {
    return this.#waiting.length > 0 && this.#underWay.length < underWayMax;
  }

  #begin({ response, begin, headBytes }: WaitingRequest): void {
    this.#underWay.push(response);
    response.on("close", () => this.#answered(response, headBytes));
    begin();
  }

  #answered(response: ServerResponse, headBytes: number): void {
    const at = this.#underWay.indexOf(response);
    if (at < 0) {
      // The event has come twice; see `closed`.
      return;
    }
    this.#underWay.splice(at, 1);
    this.account.release(headBytes);
    if (this.#mayBegin) {
      this.#scheduler.add(this);
    } else if (this.#isOver && this.#underWay.length === 0) {
      this.#socket.destroySoon();
    }
  }
}

/** The fields of a socket's handle that `unsentBytesOf` reads. With TLS, the parent is TCP. */
interface Handle {
  readonly _parent?: Handle;
  readonly writeQueueSize?: number;
}

/**
 * Returns how many bytes of the current write the operating system has not accepted yet. Node has
 * no public field for this: `writableLength` falls only when a whole write has ended.
 */
function unsentBytesOf(socket: Socket): number {
  const handle = Reflect.get(socket, "_handle") as Handle | null;
  return (handle?._parent ?? handle)?.writeQueueSize ?? 0;
}

function headBytesOf({ req: { url = "", rawHeaders } }: ServerResponse): number {
  const headerBytes = rawHeaders.reduce((sum, { length }) => sum + headerPartBytes + length, 0);
  return pipelinedBytes + url.length + headerBytes;
}

/** Returns how much of a request's body can arrive while the request waits, or 0 if it is short. */
export function bufferedBytesOf({ req: { headers } }: ServerResponse): number {
  const isChunked = headers["transfer-encoding"] !== undefined;
  const bytes = isChunked ? Infinity : Number(headers["content-length"] ?? 0);
  return bytes <= shortBodyBytesMax ? 0 : Math.min(bytes, bufferedBytesMax);
}
