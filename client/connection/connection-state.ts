import { after, type Timer } from "../base/time.ts";

/** Whether the client is in contact with a node that works. */
export type ConnectionState =
  | { readonly isConnected: true }
  /** `reason` describes the most informative attempt. The client keeps trying. */
  | { readonly isConnected: false; readonly reason: string };

/** Options of calls that wait for a long time. */
export interface ConnectionOptions {
  /**
   * Called when the client has lost contact with the cluster, and when it has contact again. A
   * quick move to another node is not reported. A watch reports its loss once more when it learns
   * that a shard has stopped.
   */
  readonly onConnection?: ((state: ConnectionState) => unknown) | undefined;
}

/** Interval at which a client that receives nothing checks whether its node still works. */
export const checkMs = 2000;
/** Time in which the client can move to another node before it reports a lost connection. */
const moveMs = 1000;

/** Reports each change of a connection once. */
export class ConnectionReporter {
  readonly #listener: ConnectionOptions["onConnection"];
  #timer: Timer | null = null;
  #reason = "";
  #isReported = false;
  #isExplained = false;
  #isEnded = false;

  constructor(listener: ConnectionOptions["onConnection"]) {
    this.#listener = listener;
  }

  /** Records that a node works. */
  connected(): void {
    this.#timer?.cancel();
    this.#timer = null;
    this.#isExplained = false;
    if (this.#isReported && !this.#isEnded) {
      this.#isReported = false;
      callSafely(() => this.#listener?.({ isConnected: true }));
    }
  }

  /** Records a failure. It is reported unless `connected` follows soon. */
  failed(reason: string): void {
    this.#reason = reason;
    if (!this.#isEnded) {
      this.#timer ??= after(moveMs, () => this.#report());
    }
  }

  /** Records a failure that no other node can make up for, and reports it at once. */
  lost(reason: string): void {
    this.#reason = reason;
    this.#timer?.cancel();
    this.#report();
  }

  /** Like `failed`. If the loss was reported before its cause was known, reports it once more. */
  explain(cause: string): void {
    this.failed(cause);
    if (this.#isReported && !this.#isExplained) {
      this.#isReported = false;
      this.#report();
    }
    this.#isExplained = true;
  }

  #report(): void {
    if (!this.#isReported && !this.#isEnded) {
      this.#isReported = true;
      callSafely(() => this.#listener?.({ isConnected: false, reason: this.#reason }));
    }
  }

  end(): void {
    this.#isEnded = true;
    this.#timer?.cancel();
  }
}

/** Calls a function of the user. If it throws or rejects, passes the error to `onError`. */
export function callSafely(call: () => unknown, onError = logError): void {
  try {
    Promise.resolve(call()).catch(onError);
  } catch (error) {
    onError(error);
  }
}

/** Prints an error that no caller can receive. */
export function logError(error: unknown): void {
  console.error("flotilla: error in the background:", error);
}
