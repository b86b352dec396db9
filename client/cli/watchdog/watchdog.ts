import { spawn, type ChildProcess } from "node:child_process";
import { fileURLToPath } from "node:url";
import { exitCodes, TransientExit } from "../base/failure.ts";
import { note } from "../base/output.ts";
import type { ProcessMarks } from "./process-tree.ts";
import { Supervisor, type WatchdogOrder, type WatchdogReport } from "./supervisor.ts";

/** In a clone of the repository, the watchdog runs from its source. */
const mainUrl = new URL(import.meta.url.endsWith(".ts") ? "main.ts" : "main.js", import.meta.url);

/** The program that the watchdog supervises at present. */
interface Supervised {
  readonly marks: ProcessMarks;
  readonly graceMs: number;
  /** The latest order of each type. */
  readonly orders: Map<string, Exclude<WatchdogOrder, { type: "begin" }>>;
  readonly onEnded: (wasCut: boolean) => void;
}

/**
 * The connection to the watchdog process, which supervises one program at a time. If the watchdog
 * is killed, this process ends the program itself.
 */
export class Watchdog {
  /** Whether the watchdog process has ended. */
  isGone = false;
  readonly #process: ChildProcess;
  #supervised: Supervised | null = null;
  #substitute: Supervisor | null = null;

  private constructor(child: ChildProcess) {
    this.#process = child;
    child.on("message", (report: WatchdogReport) => this.#receive(report));
    child.on("exit", () => this.#takeOver());
  }

  /** Starts the watchdog process, and waits until it is ready. */
  static async start(): Promise<Watchdog> {
    const child = spawn(process.execPath, [fileURLToPath(mainUrl)], {
      stdio: ["ignore", "ignore", "ignore", "ipc"],
      // Options such as --inspect are meant for `flotilla` or for the program.
      env: { ...process.env, NODE_OPTIONS: "" },
      detached: true,
      windowsHide: true,
    });
    await new Promise((resolve, reject) => {
      const fail = (): void =>
        reject(new TransientExit(exitCodes.error, "the watchdog process cannot start"));
      child.once("message", resolve).on("error", fail).once("exit", fail);
    });
    return new Watchdog(child);
  }

  /** A file that only this watchdog's programs have open, as their mark. It may not exist. */
  get markPath(): string {
    return `/proc/${this.#process.pid}/comm`;
  }

  /** Throws if the watchdog process has ended. */
  check(): void {
    if (this.isGone) {
      throw new TransientExit(
        exitCodes.error,
        "the watchdog process was killed, so the command cannot run",
      );
    }
  }

  /**
   * Announces a program. Resolves after the order `exited`, when all its processes have ended. The
   * result says whether the program was stopped because its lock was ending.
   */
  begin(marks: ProcessMarks, graceMs: number): Promise<boolean> {
    this.check();
    return new Promise((onEnded) => {
      this.#supervised = { marks, graceMs, orders: new Map(), onEnded };
      this.#send({ type: "begin", marks, graceMs });
    });
  }

  /** Sends an order about the present program. */
  order(order: Exclude<WatchdogOrder, { type: "begin" }>): void {
    this.#supervised?.orders.set(order.type, order);
    this.#substitute?.handle(order);
    this.#send(order);
  }

  /** Lets the watchdog process end. */
  close(): void {
    if (this.#process.connected) {
      this.#process.disconnect();
    }
    this.#process.unref();
  }

  #send(order: WatchdogOrder): void {
    // An error means that the watchdog has ended, which `#takeOver` handles.
    this.#process.send(order, () => {});
  }

  #receive(report: WatchdogReport): void {
    if (report.type === "note") {
      note(report.text);
    } else if (report.type === "ended") {
      this.#supervised?.onEnded(report.wasCut);
      this.#supervised = null;
    }
  }

  #takeOver(): void {
    this.isGone = true;
    if (this.#supervised !== null) {
      const { marks, graceMs, orders } = this.#supervised;
      const substitute = new Supervisor(marks, graceMs, (report) => this.#receive(report));
      this.#substitute = substitute;
      orders.forEach((order) => substitute.handle(order));
      substitute.handle({ type: "lost" });
    }
  }
}
