import { spawn, type ChildProcess } from "node:child_process";

/**
 * Tells whether a signal for `flotilla` has reached its programs, too, as one from Ctrl-C or from
 * systemd does. The probe is a process that is started like them, and that such a signal ends.
 */
export class SignalProbe {
  readonly #process: ChildProcess;
  readonly #end: Promise<void>;
  #answer: Promise<boolean> | null = null;

  /** @param hasSession whether the programs have a session of their own. */
  constructor(hasSession: boolean) {
    const child = spawn("cat", {
      stdio: ["pipe", "pipe", "ignore"],
      detached: hasSession,
      windowsHide: true,
    });
    this.#process = child;
    this.#end = new Promise((resolve) => child.on("error", () => resolve()).once("exit", resolve));
    child.stdin?.on("error", () => {});
  }

  /** Resolves to false on a system that cannot start the probe. */
  wasSignalled(): Promise<boolean> {
    this.#answer ??= this.#ask().finally(() => {
      this.#answer = null;
    });
    return this.#answer;
  }

  /** Lets the process end. */
  close(): void {
    this.#process.kill("SIGKILL");
  }

  /** The news of an end may be late, but a process that has got such a signal cannot answer. */
  async #ask(): Promise<boolean> {
    const child = this.#process;
    if (child.pid === undefined) {
      return false;
    }
    const echo = new Promise((resolve) => child.stdout?.once("data", resolve));
    child.kill("SIGCONT");
    child.stdin?.write("\n");
    await Promise.race([echo, this.#end]);
    return child.signalCode !== null;
  }
}
