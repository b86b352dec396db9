import { spawn, type ChildProcess } from "node:child_process";
import { randomUUID } from "node:crypto";
import { closeSync, openSync } from "node:fs";
import type { Readable } from "node:stream";
import { finished } from "node:stream/promises";
import { messageOf } from "../../../cluster/errors.ts";
import type { Lock } from "../../recipes/locks/lock.ts";
import { Exit, exitCodes, TransientExit } from "../base/failure.ts";
import type { Input } from "../base/input.ts";
import { isIgnoring } from "./process-table.ts";
import { markDescriptor, type ProcessMarks } from "./process-tree.ts";
import { systemMs } from "./supervisor.ts";
import { Watchdog } from "./watchdog.ts";

/** Without a renewal, a program gets SIGTERM when this share of the time to live remains. */
const sigtermShare = 0.25;
/** Without a renewal, a program gets SIGKILL when this share of the time to live remains. */
const sigkillShare = 0.125;
/** Leaves room for the exit code in the 1,000 bytes that a node keeps of an error. */
const errorBytesMax = 900;
/** Time to wait for the end of the standard error, which a process outside the tree may hold. */
const drainMs = 1000;
/** A start can fail for lack of resources, or while the program is being replaced. */
const transientCodes = ["EAGAIN", "EMFILE", "ENFILE", "ENOMEM", "ETXTBSY"];

/** Options of one run of the program. */
export interface RunOptions {
  /** Variables that the program gets in addition to `FLOTILLA_LOCK_TOKEN`. */
  readonly env: Readonly<Record<string, string>>;
  /** The standard input. By default, the program reads that of this process. */
  readonly stdin?: Uint8Array | AsyncIterable<Uint8Array>;
  /** Whether the standard error passes through this process, which keeps its end. */
  readonly keepsErrors?: boolean;
  /** Called when the program itself has ended. Processes that it has started may still run. */
  readonly onExit?: () => void;
}

/** How a program has ended. */
export interface ProgramEnd {
  /** The exit code. It is 1 if a signal has ended the program. */
  readonly code: number;
  /** Whether the program was stopped because its lock was lost or could not be renewed. */
  readonly wasCut: boolean;
  /** The signal that has ended the program. */
  readonly signal?: NodeJS.Signals | undefined;
  /** The end of the standard error, with `keepsErrors`. */
  readonly errors?: string | undefined;
}

/** Runs the program of a command line, and makes sure that it runs only while a lock is held. */
export class Runner {
  readonly #watchdog: Watchdog;
  readonly #words: readonly string[];
  readonly #graceMs: number;
  #inputFailure: { readonly error: unknown } | null = null;
  readonly #hasTerminal = hasTerminal();
  #pid: number | undefined;

  private constructor(watchdog: Watchdog, words: readonly string[], graceMs: number) {
    this.#watchdog = watchdog;
    this.#words = words;
    this.#graceMs = graceMs;
  }

  /** Starts the watchdog. Call `close` at the end. */
  static async start(input: Input): Promise<Runner> {
    const graceMs = input.duration("grace") ?? 10_000;
    return new Runner(await Watchdog.start(), input.rest, graceMs);
  }

  /** Whether the watchdog has ended, so that no program can run. */
  get isGone(): boolean {
    return this.#watchdog.isGone;
  }

  /** Runs the program, and resolves when it and all processes that it has started have ended. */
  async run(lock: Lock, options: RunOptions): Promise<ProgramEnd> {
    if (lock.remainingMs <= sigtermShare * lock.ttlMs) {
      return { code: exitCodes.error, wasCut: true };
    }
    this.#inputFailure = null;
    const watchdog = this.#watchdog;
    const path = watchdog.markPath;
    const hasSession = !this.#hasTerminal;
    const marks = { id: randomUUID(), path: canOpen(path) ? path : null, hasSession };
    const ended = watchdog.begin(marks, this.#graceMs);
    const extend = (): void => {
      const endMs = systemMs() + lock.remainingMs;
      const termAtMs = endMs - sigtermShare * lock.ttlMs;
      watchdog.order({ type: "deadline", termAtMs, killAtMs: endMs - sigkillShare * lock.ttlMs });
    };
    const lose = (): void => watchdog.order({ type: "lost" });
    extend();
    lock.onRenewed = extend;
    lock.signal.addEventListener("abort", lose);
    let tail: (() => Promise<string>) | undefined;
    const exit = await this.#exitOf(() => {
      const child = this.#spawn(lock, marks, options);
      tail = child.stderr === null ? undefined : relay(child.stderr);
      return child;
    });
    options.onExit?.();
    watchdog.order({ type: "exited" });
    const wasCut = await ended;
    lock.onRenewed = null;
    lock.signal.removeEventListener("abort", lose);
    const errors = await tail?.();
    if ("error" in exit) {
      const isTransient = transientCodes.includes(
        String((exit.error as NodeJS.ErrnoException).code),
      );
      const text = `${this.#words[0]} cannot be started`;
      throw isTransient
        ? new TransientExit(exitCodes.usage, `${text}: ${messageOf(exit.error)}`)
        : new Exit(exitCodes.usage, text);
    }
    this.#checkInput();
    if (wasCut) {
      watchdog.check();
    }
    return { ...exit, wasCut, errors };
  }

  /**
   * Passes on a signal that this process has received. At a terminal, Ctrl-C and Ctrl-\ have
   * already reached all processes, and an interactive program may go on after them.
   */
  pass(signal: NodeJS.Signals): void {
    const isKey = this.#hasTerminal && (signal === "SIGINT" || signal === "SIGQUIT");
    this.#watchdog.order({ type: isKey ? "pass" : "stop", signal });
  }

  /** Ends all processes of the program: first with `signal`, and after `--grace` with SIGKILL. */
  stop(signal: NodeJS.Signals): void {
    this.#watchdog.order({ type: "stop", signal });
  }

  /** Returns whether the program certainly takes no notice of a signal. */
  ignores(signal: NodeJS.Signals): boolean {
    return this.#pid !== undefined && isIgnoring(this.#pid, signal);
  }

  /** Lets the watchdog end. */
  close(): void {
    this.#watchdog.close();
  }

  #checkInput(): void {
    if (this.#inputFailure !== null) {
      throw this.#inputFailure.error;
    }
  }

  /** Returns an error if the program cannot be started. */
  #exitOf(
    start: () => ChildProcess,
  ): Promise<Pick<ProgramEnd, "code" | "signal"> | { error: unknown }> {
    return new Promise<Pick<ProgramEnd, "code" | "signal">>((resolve, reject) => {
      const child = start();
      this.#pid = child.pid;
      child
        .once("error", reject)
        .once("exit", (code, signal) =>
          resolve({ code: code ?? exitCodes.error, signal: signal ?? undefined }),
        );
      if (child.pid !== undefined) {
        this.#watchdog.order({ type: "started", pid: child.pid });
      }
    }).catch((error: unknown) => ({ error }));
  }

  #spawn(lock: Lock, marks: ProcessMarks, { env, stdin, keepsErrors }: RunOptions): ChildProcess {
    const [program = "", ...args] = this.#words;
    const mark = marks.path === null ? [] : [openSync(marks.path, "r")];
    const unused = Array<"ignore">(mark.length * (markDescriptor - 3)).fill("ignore");
    // Keep the ids of outer runs, so that their watchdogs find these processes, too.
    const runs = `${process.env["FLOTILLA_LOCK_RUNS"] ?? ""} ${marks.id}`.trim();
    try {
      const child = spawn(program, args, {
        stdio: [
          stdin === undefined ? "inherit" : "pipe",
          "inherit",
          keepsErrors === true ? "pipe" : "inherit",
          ...unused,
          ...mark,
        ],
        env: { ...process.env, ...env, FLOTILLA_LOCK_TOKEN: lock.token, FLOTILLA_LOCK_RUNS: runs },
        detached: marks.hasSession,
      });
      // Ignore the error that occurs if the program ends without reading its input.
      child.stdin?.on("error", () => {});
      if (stdin instanceof Uint8Array) {
        child.stdin?.end(stdin);
      } else if (stdin !== undefined) {
        void this.#feed(child, stdin);
      }
      return child;
    } finally {
      mark.forEach((descriptor) => closeSync(descriptor));
    }
  }

  /** If the input fails, stops the program. It must not take half of the input for all of it. */
  async #feed({ stdin }: ChildProcess, chunks: AsyncIterable<Uint8Array>): Promise<void> {
    try {
      for await (const chunk of chunks) {
        if (await new Promise((resolve) => stdin?.write(chunk, resolve))) {
          return;
        }
      }
      stdin?.end();
    } catch (error) {
      if (stdin?.destroyed === false) {
        this.#inputFailure = { error };
        this.stop("SIGTERM");
      }
    }
  }
}

/** Copies a stream to the standard error. The returned function ends that, and gives its end. */
function relay(stream: Readable): () => Promise<string> {
  let tail = Buffer.alloc(0);
  stream.on("data", (chunk: Buffer) => {
    tail = Buffer.concat([tail, chunk]).subarray(-errorBytesMax);
    stream.pause();
    process.stderr.write(chunk, () => stream.resume());
  });
  return async () => {
    await finished(stream, { signal: AbortSignal.timeout(drainMs) }).catch(() => stream.destroy());
    return tail.toString().replaceAll("\ufffd", "").trim();
  };
}

/** With a terminal, a program stays in this process group, so that it can use the terminal. */
export function hasTerminal(): boolean {
  return process.platform === "win32" || canOpen("/dev/tty");
}

function canOpen(path: string): boolean {
  try {
    closeSync(openSync(path, "r"));
    return true;
  } catch {
    return false;
  }
}
