import type { Socket } from "node:net";

/**
 * Replaces the timer with which Node closes an idle connection. Node starts that timer after each
 * answer and cancels it at the next request, which takes 2 % of the time of a write. This class
 * only records the timeout, and its owner checks it periodically. The socket no longer emits the
 * event `timeout`, and `setTimeout` ignores its callback.
 */
export class IdleTimeout {
  readonly #socket: Socket;
  /** Zero while the connection has a request, or if idle connections stay open. */
  #timeoutMs = 0;
  /** Time of the first check after the last change of the timeout or the last input, or null. */
  #sinceMs: number | null = null;
  #bytesRead = 0;

  constructor(socket: Socket) {
    this.#socket = socket;
    socket.setTimeout = (timeoutMs) => {
      this.#timeoutMs = timeoutMs;
      this.#sinceMs = null;
      return socket;
    };
  }

  /** Returns whether the connection has been idle for its whole timeout. Call this periodically. */
  hasExpired(nowMs: number): boolean {
    const { bytesRead } = this.#socket;
    if (this.#sinceMs === null || bytesRead !== this.#bytesRead) {
      this.#sinceMs = nowMs;
      this.#bytesRead = bytesRead;
    }
    return this.#timeoutMs > 0 && nowMs - this.#sinceMs >= this.#timeoutMs;
  }
}
