import { execFile } from "node:child_process";

/** The state of a program, as `systemctl status` shows it. */
export interface Activity {
  readonly type: keyof typeof startTimeoutsMs;
  readonly text: string;
}

/** For each type of activity, the time since the last work after which the start counts as over. */
const startTimeoutsMs = {
  /** Checks or copies data, which takes as long as the data needs. */
  working: Infinity,
  /** Has all that it needs, and should serve in a moment. */
  settling: 60_000,
  /** Waits for other machines, which may start only after this one. */
  waiting: 5000,
  serving: 0,
};

/** Pauses between two checks of the activity. */
const pausesMs = { starting: 100, started: 1000, failed: 5000 };
/** Minimum time between two messages that change only the text. Each one starts a process. */
const statusMs = 1000;
/** A start asks for `byMs` more time at this interval. */
const extension = { everyMs: 5000, byMs: 60_000 };
const sendMs = { usual: 10_000, stopping: 1000 };

/** The exit code after which the service manager does not restart the program. */
export const finalExitCode = 2;

/** Returns whether a service manager has started this process, and expects messages. */
export function isManaged(): boolean {
  return Boolean(process.env["NOTIFY_SOCKET"]);
}

interface ServiceManagerOptions {
  readonly activity: () => Activity;
  /** Called if the start counts as over although the program does not serve. */
  readonly onWaiting: (text: string) => void;
  /** Called for the first of several messages in a row that could not be sent. */
  readonly onFailure: (reason: string) => void;
}

/**
 * Reports the activity of this process to systemd; see sd_notify(3). It does nothing without
 * NOTIFY_SOCKET. Node.js cannot send Unix datagrams, so it runs `systemd-notify`, one at a time.
 */
export class ServiceManager {
  readonly #options: ServiceManagerOptions;
  #workedMs = performance.now();
  #sent = { text: "", atMs: -Infinity, isReady: false };
  #isStartOver = false;
  #isFailing = false;
  #stopping: Promise<void> | null = null;

  constructor(options: ServiceManagerOptions) {
    this.#options = options;
    if (isManaged()) {
      this.#reportAfter(0);
    }
  }

  /** Reports that the process ends within `withinMs`. Resolves within a second. Never rejects. */
  stopping(withinMs: number): Promise<void> {
    const message = ["STOPPING=1", "STATUS=stopping", extensionBy(withinMs)];
    this.#stopping ??= isManaged()
      ? send(message, sendMs.stopping).catch(() => {})
      : Promise.resolve();
    return this.#stopping;
  }

  #reportAfter(ms: number): void {
    setTimeout(() => void this.#report(), ms).unref();
  }

  async #report(): Promise<void> {
    if (this.#stopping !== null) {
      return;
    }
    const { type, text } = this.#options.activity();
    const nowMs = performance.now();
    this.#workedMs = type === "working" ? nowMs : this.#workedMs;
    if (!this.#isStartOver && nowMs - this.#workedMs >= startTimeoutsMs[type]) {
      this.#isStartOver = true;
      if (type !== "serving") {
        this.#options.onWaiting(text);
      }
    }
    const [sent, isReady] = [this.#sent, this.#isStartOver];
    const dueMs = text !== sent.text ? statusMs : isReady ? Infinity : extension.everyMs;
    if (isReady !== sent.isReady || nowMs - sent.atMs >= dueMs) {
      const state = sent.isReady ? [] : [isReady ? "READY=1" : extensionBy(extension.byMs)];
      try {
        await send([...state, `STATUS=${text.replace(/\s+/g, " ").slice(0, 500)}`], sendMs.usual);
        this.#sent = { text, atMs: nowMs, isReady };
        this.#isFailing = false;
      } catch (error) {
        if (!this.#isFailing && this.#stopping === null) {
          this.#options.onFailure(String(error).replace(/\s+/g, " ").trim());
        }
        this.#isFailing = true;
      }
    }
    this.#reportAfter(pausesMs[this.#isFailing ? "failed" : isReady ? "started" : "starting"]);
  }
}

function extensionBy(ms: number): string {
  return `EXTEND_TIMEOUT_USEC=${1000 * ms}`;
}

function send(assignments: readonly string[], timeout: number): Promise<void> {
  // The other variables may hold credentials.
  const env = { PATH: process.env["PATH"], NOTIFY_SOCKET: process.env["NOTIFY_SOCKET"] };
  return new Promise((resolve, reject) => {
    execFile("systemd-notify", assignments, { env, timeout, killSignal: "SIGKILL" }, (error) =>
      error === null ? resolve() : reject(error),
    );
  });
}
