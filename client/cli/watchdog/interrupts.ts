import { constants } from "node:os";
import { now } from "../../base/time.ts";

const signals = ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"] as const;

/**
 * A signal that is repeated within this time counts once. A signal for a process group arrives
 * twice if a launcher such as `npx` passes it on.
 */
const echoMs = 300;

/** Catches the signals that ask this process to end, so that it can clean up first. */
export class Interrupts {
  /** Called for each signal. `isFirst` is false for all later ones. */
  onSignal: ((signal: NodeJS.Signals, isFirst: boolean) => void) | null = null;
  readonly #stop = new AbortController();
  #last: { readonly signal: NodeJS.Signals; readonly atMs: number } | null = null;

  constructor() {
    signals.forEach((signal) => process.on(signal, this.#receive));
  }

  /** Aborted by the first signal. */
  get signal(): AbortSignal {
    return this.#stop.signal;
  }

  /** The latest signal, or null. */
  get last(): NodeJS.Signals | null {
    return this.#last?.signal ?? null;
  }

  hasArrived(): boolean {
    return this.#last !== null;
  }

  /** Returns null for the error of a wait that a signal has ended. Throws any other error. */
  readonly ignore = (error: unknown): null => {
    if (!this.hasArrived()) {
      throw error;
    }
    return null;
  };

  /** Makes this process end by the latest signal, so that a shell sees that it was interrupted. */
  endBySignal(): void {
    const { last } = this;
    if (last === null) {
      return;
    }
    process.exitCode = 128 + constants.signals[last];
    // SIGQUIT would write a core dump, and Windows cannot send signals.
    if (last !== "SIGQUIT" && process.platform !== "win32") {
      process.once("exit", () => process.off(last, this.#receive).kill(process.pid, last));
    }
  }

  readonly #receive = (signal: NodeJS.Signals): void => {
    const last = this.#last;
    if (last?.signal !== signal || now() - last.atMs > echoMs) {
      this.#last = { signal, atMs: now() };
      this.#stop.abort();
      this.onSignal?.(signal, last === null);
    }
  };
}
