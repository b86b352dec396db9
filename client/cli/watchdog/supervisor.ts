import { after, type Timer } from "../../base/time.ts";
import { ProcessTree, signalAll, type ProcessMarks } from "./process-tree.ts";

/** A message from `flotilla` to the watchdog. Times are those of `systemMs`. */
export type WatchdogOrder =
  /** A program is about to start. `graceMs` is the time between a request to end and SIGKILL. */
  | { readonly type: "begin"; readonly marks: ProcessMarks; readonly graceMs: number }
  | { readonly type: "started"; readonly pid: number }
  /** Unless a later deadline arrives, the program gets SIGTERM and SIGKILL at these times. */
  | { readonly type: "deadline"; readonly termAtMs: number; readonly killAtMs: number }
  /** Passes a signal to the program alone, which may go on. */
  | { readonly type: "pass"; readonly signal: NodeJS.Signals }
  /** Ends all processes, first with this signal. */
  | { readonly type: "stop"; readonly signal: NodeJS.Signals }
  /** The lock is lost, or nobody renews it. */
  | { readonly type: "lost" }
  /** The program itself has ended. Its children may still run. */
  | { readonly type: "exited" };

/** A message from the watchdog to `flotilla`. */
export type WatchdogReport =
  | { readonly type: "ready" }
  | { readonly type: "note"; readonly text: string }
  /** All processes have ended. `wasCut`: the program was stopped because its lock was ending. */
  | { readonly type: "ended"; readonly wasCut: boolean };

/** Interval of the search for new processes while the program runs. */
const followMs = 500;
/** Interval of the search while processes are expected to end. */
const endingMs = 25;
/** Time in which children can end by themselves after the program, for example `tee`. */
const lingerMs = 1000;
/** Time between SIGTERM and SIGKILL when the lock is lost. */
const lostGraceMs = 500;
/** Time after SIGKILL at which a note names the processes that still run. */
const survivalMs = 3000;

/** Returns the time on a monotonic clock that all processes of this machine share. */
export function systemMs(): number {
  return Number(process.hrtime.bigint() / 1000n) / 1000;
}

/** Ends the processes of one program when it is told to, or when the program's lock runs out. */
export class Supervisor {
  readonly #tree: ProcessTree;
  readonly #graceMs: number;
  readonly #report: (report: WatchdogReport) => void;
  #deadline = { termAtMs: Infinity, killAtMs: Infinity };
  #killAtMs = Infinity;
  #lingerUntilMs = Infinity;
  #hasExited = false;
  #isLockLost = false;
  #wasCut = false;
  #hasWarned = false;
  #hasEnded = false;
  #timer: Timer | null = null;

  constructor(marks: ProcessMarks, graceMs: number, report: (report: WatchdogReport) => void) {
    this.#tree = new ProcessTree(marks);
    this.#graceMs = graceMs;
    this.#report = report;
  }

  /** Carries out an order. Orders after the report `ended` have no effect. */
  handle(order: Exclude<WatchdogOrder, { type: "begin" }>): void {
    if (this.#hasEnded) {
      return;
    }
    switch (order.type) {
      case "started":
        this.#tree.addRoot(order.pid);
        break;
      case "deadline":
        this.#deadline = order;
        break;
      case "pass":
        this.#tree.signalRoot(order.signal);
        break;
      case "stop":
        this.#stop(order.signal, this.#graceMs);
        break;
      case "lost":
        this.#stopForLostLock(Math.min(lostGraceMs, this.#graceMs));
        break;
      case "exited":
        this.#hasExited = true;
        this.#lingerUntilMs = systemMs() + lingerMs;
    }
    this.#check();
  }

  /** Sends a signal to all processes, and returns their number. */
  #stop(signal: NodeJS.Signals, graceMs: number): number {
    const pids = this.#tree.find();
    signalAll(pids, signal);
    this.#killAtMs = Math.min(this.#killAtMs, systemMs() + graceMs);
    return pids.length;
  }

  #stopForLostLock(graceMs: number): void {
    this.#isLockLost = true;
    const count = this.#stop("SIGTERM", graceMs);
    this.#wasCut ||= count > 0 && !this.#hasExited;
  }

  #check(): void {
    this.#timer?.cancel();
    if (!this.#isLockLost && systemMs() >= this.#deadline.termAtMs) {
      this.#stopForLostLock(this.#graceMs);
    }
    const killAtMs = Math.min(this.#killAtMs, this.#deadline.killAtMs);
    const isEnding = this.#hasExited || this.#killAtMs < Infinity;
    const pids = isEnding ? this.#tree.find() : [];
    if (this.#hasExited && pids.length === 0) {
      this.#hasEnded = true;
      this.#report({ type: "ended", wasCut: this.#wasCut });
      return;
    }
    if (!isEnding) {
      this.#tree.follow();
    } else if (systemMs() >= killAtMs) {
      this.#kill(pids, killAtMs);
    } else if (systemMs() >= this.#lingerUntilMs) {
      this.#lingerUntilMs = Infinity;
      this.#report({ type: "note", text: `ending what the command has left: ${listed(pids)}` });
      this.#stop("SIGTERM", this.#graceMs);
    }
    const pauseMs = pids.length > 0 ? endingMs : followMs;
    const dueMs = this.#isLockLost ? Infinity : this.#deadline.termAtMs - systemMs();
    this.#timer = after(Math.min(pauseMs, dueMs), () => this.#check());
  }

  #kill(pids: readonly number[], sinceMs: number): void {
    signalAll(pids, "SIGKILL");
    if (pids.length > 0 && !this.#hasWarned && systemMs() > sinceMs + survivalMs) {
      this.#hasWarned = true;
      this.#report({ type: "note", text: `waiting for ${listed(pids)}, which cannot be killed` });
    }
  }
}

function listed(pids: readonly number[]): string {
  const more = pids.length > 10 ? ", …" : "";
  return `${pids.length === 1 ? "process" : "processes"} ${pids.slice(0, 10).join(", ")}${more}`;
}
