import { type ChildProcess, fork, spawn } from "node:child_process";
import { fstatSync } from "node:fs";
import type { Readable } from "node:stream";
import type { LineOutput, LostLines } from "../../../cluster/daemon/line-output.ts";
import type { Environment } from "../../base/config/variables.ts";
import { pause, systemTimers } from "../../base/runtime/timers.ts";
import type { Assignment, JoiningProcesses, ProcessReport } from "./supervised.ts";

interface ChildOptions {
  readonly assignment: Assignment;
  readonly env: Environment;
  /** The standard output and the standard error of the supervisor. */
  readonly streams: readonly [LineOutput, LineOutput];
  readonly lost: LostLines;
  readonly onReport: (report: ProcessReport) => void;
}

const slowReaderMs = 20;

/** One run of a process of the supervisor. It does not outlive the supervisor. */
export class SupervisedChild {
  /** Resolves to the exit code, or to the signal or the error that has ended the process. */
  readonly ended: Promise<number | string>;
  /** Resolves when the output of the ended process has been passed on. */
  readonly relayed: Promise<unknown>;
  readonly #process: ChildProcess;
  #handlesSignals = false;
  #news: JoiningProcesses | null = null;

  constructor({ assignment, env, streams, lost, onReport }: ChildOptions) {
    const [, main = "", ...flags] = process.argv;
    // Node.js makes an inherited pipe blocking at each start and exit, for all who share it. A
    // stalled reader would then stop the other nodes.
    const outputs = [1, 2].map((descriptor) => (isPipe(descriptor) ? "pipe" : "inherit"));
    const child = fork(main, [`--supervised=${assignment.place.number}`, ...flags], {
      env: { ...env, NOTIFY_SOCKET: undefined },
      stdio: ["inherit", ...outputs, "ipc"],
    });
    this.#process = child;
    this.ended = new Promise((resolve) => {
      child.on("exit", (code, signal) => resolve(code ?? String(signal)));
      child.on("error", (error) => child.pid ?? resolve(error.message));
    });
    killWithParent(child);
    child.on("message", (message: ProcessReport | "listening") => {
      if (message === "listening") {
        this.#handlesSignals = true;
        child.send({ ...assignment, ...this.#news }, () => {});
      } else {
        onReport(message);
      }
    });
    this.relayed = Promise.allSettled([
      child.stdout && relay(child.stdout, streams[0], lost),
      child.stderr && relay(child.stderr, streams[1], lost),
    ]);
  }

  /** Tells the process of a change since its assignment. */
  tell(news: JoiningProcesses): void {
    this.#news = news;
    if (this.#handlesSignals) {
      this.#process.send(news, () => {});
    }
  }

  /** Makes the process read its settings again, unless it has yet to read them. */
  reload(): void {
    if (this.#handlesSignals) {
      this.#process.kill("SIGHUP");
    }
  }

  /** Sends a signal, and resumes the process if it was stopped. */
  end(signal: "SIGTERM" | "SIGKILL"): void {
    this.#process.kill(signal);
    if (process.platform !== "win32") {
      this.#process.kill("SIGCONT");
    }
  }
}

/**
 * Starts a shell that kills the child as soon as this process is gone. A child that is stopped or
 * busy cannot notice that by itself. Without a shell, the child ends when its channel closes.
 */
function killWithParent(child: ChildProcess): void {
  if (child.pid !== undefined) {
    const script = `trap '' HUP INT TERM; read line || kill -KILL ${child.pid}`;
    const shell = spawn("/bin/sh", ["-c", script], {
      stdio: ["pipe", "ignore", "ignore"],
      detached: true,
      env: {},
    }).on("error", () => {});
    shell.stdin?.on("error", () => {});
    child.on("exit", () => shell.stdin?.end("\n"));
  }
}

function isPipe(descriptor: number): boolean {
  const entry = fstatSync(descriptor);
  return entry.isFIFO() || entry.isSocket();
}

/**
 * Copies whole lines to the supervisor's output. A slow reader pauses `from`, and a closed reader
 * closes it. So the child itself counts the lines that it must drop.
 */
async function relay(from: Readable, to: LineOutput, lost: LostLines): Promise<void> {
  let rest = "";
  for await (const chunk of from.setEncoding("utf8")) {
    const text = rest + String(chunk);
    const end = text.lastIndexOf("\n") + 1;
    rest = text.slice(end);
    to.write(text.slice(0, end), lost);
    while (to.isBehind) {
      await pause(systemTimers, slowReaderMs);
    }
    if (to.isBroken) {
      from.destroy();
      return;
    }
  }
}
