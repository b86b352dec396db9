import { constants, openSync, writeSync } from "node:fs";
import { codeOf, messageOf } from "../errors.ts";

/** Maximum number of bytes that wait for a slow reader. */
const waitingBytesMax = 4 * 1024 * 1024;
const retryMs = 20;
/** Time for which a process that exits waits for a slow reader. */
const exitMs = 2000;

/** Receives the beginning and the end of each period in which an output loses lines. */
export interface LossEvents {
  readonly onBegin?: (reason: string) => void;
  readonly onEnd: (lines: number, reason: string) => void;
}

/** Counts the lines that one log has lost. Its events come later, so they may write to that log. */
export class LostLines {
  /** Called with each loss. */
  onLost: (lines: number) => void = () => {};
  readonly #events: LossEvents;
  #total = 0;
  #period: { lines: number; readonly reason: string } | null = null;

  constructor(events: LossEvents) {
    this.#events = events;
  }

  /** Number of lost lines since the start of the process. */
  get total(): number {
    return this.#total;
  }

  /** Records lines that will never be written. */
  add(lines: number, cause: unknown): void {
    if (this.#period === null) {
      const reason = messageOf(cause);
      this.#period = { lines: 0, reason };
      queueMicrotask(() => this.#events.onBegin?.(reason));
    }
    this.#period.lines += lines;
    this.#total += lines;
    this.onLost(lines);
  }

  /** Records that the output works, and that no line waits. */
  end(): void {
    const period = this.#period;
    this.#period = null;
    if (period !== null) {
      queueMicrotask(() => this.#events.onEnd(period.lines, period.reason));
    }
  }
}

/**
 * Writes whole lines to a standard stream. It never throws, and never waits for a reader. It drops
 * a line if the stream is closed, its disk is full, or too much waits already.
 */
export class LineOutput {
  readonly #descriptor: number;
  readonly #waiting: { readonly bytes: Buffer; readonly lost: LostLines }[] = [];
  /** The logs that have lost lines since the stream last worked. */
  readonly #losing = new Set<LostLines>();
  #waitingBytes = 0;
  /** Number of bytes of the first waiting line that are written. */
  #offset = 0;
  /** Whether the stream ends with a part of a dropped line. */
  #isTorn = false;
  #isBroken = false;
  #timer: NodeJS.Timeout | null = null;

  constructor(name: "stdout" | "stderr") {
    // Node.js makes a pipe or a socket non-blocking when it creates the stream.
    const stream = process[name].on("error", () => {});
    this.#descriptor = stream.isTTY ? reopened(stream.fd) : stream.fd;
    process.on("exit", () => this.#finish());
  }

  /** Whether lines wait for a slow reader. */
  get isBehind(): boolean {
    return this.#waiting.length > 0;
  }

  /** Whether the last write has failed. */
  get isBroken(): boolean {
    return this.#isBroken;
  }

  /** Writes a line that has its line end. `lost` counts the line if it is dropped. */
  write(line: string, lost: LostLines): void {
    const bytes = Buffer.from(line);
    if (this.#waitingBytes + bytes.length > waitingBytesMax) {
      this.#drop(lost, "the reader of the output is too slow");
      return;
    }
    this.#waiting.push({ bytes, lost });
    this.#waitingBytes += bytes.length;
    this.#writeOrRetry();
  }

  #writeOrRetry(): void {
    if (!this.#writeWaiting()) {
      this.#timer ??= setTimeout(() => {
        this.#timer = null;
        this.#writeOrRetry();
      }, retryMs).unref();
    }
  }

  /** Returns false if lines must wait for the reader. */
  #writeWaiting(): boolean {
    let works = false;
    for (let line = this.#waiting[0]; line !== undefined; line = this.#waiting[0]) {
      try {
        this.#writeRest(line.bytes);
        works = true;
        this.#isBroken = false;
      } catch (error) {
        if (codeOf(error) === "EAGAIN") {
          return false;
        }
        works = false;
        this.#isBroken = true;
        this.#isTorn ||= this.#offset > 0;
        this.#drop(line.lost, error);
      }
      this.#waiting.shift();
      this.#waitingBytes -= line.bytes.length;
      this.#offset = 0;
    }
    if (works) {
      this.#losing.forEach((lost) => lost.end());
      this.#losing.clear();
    }
    return true;
  }

  #writeRest(bytes: Buffer): void {
    if (this.#isTorn) {
      writeSync(this.#descriptor, "\n");
      this.#isTorn = false;
    }
    while (this.#offset < bytes.length) {
      this.#offset += writeSync(this.#descriptor, bytes, this.#offset);
    }
  }

  #drop(lost: LostLines, cause: unknown): void {
    this.#losing.add(lost);
    lost.add(1, cause);
  }

  #finish(): void {
    const endMs = performance.now() + exitMs;
    while (!this.#writeWaiting() && performance.now() < endMs) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, retryMs);
    }
  }
}

/** Returns a descriptor of a terminal that does not block after Ctrl-S, if the system has one. */
function reopened(descriptor: number): number {
  try {
    const { O_WRONLY, O_NONBLOCK, O_NOCTTY } = constants;
    return openSync(`/proc/self/fd/${descriptor}`, O_WRONLY | O_NONBLOCK | O_NOCTTY);
  } catch {
    return descriptor;
  }
}
