import { after, type Timer } from "../../base/time.ts";
import type { Input } from "../base/input.ts";
import { Runner } from "./runner.ts";

/** Time after which a watchdog process without a program ends. Each needs about 35 MiB. */
const idleMs = 2000;

/** Has a watchdog process for each running program, and keeps only one when all have ended. */
export class RunnerPool {
  readonly #input: Input;
  readonly #idle: { readonly runner: Runner; readonly timer: Timer }[] = [];

  constructor(input: Input) {
    this.#input = input;
  }

  /** Calls `use` with a runner that nothing else uses meanwhile. */
  async lend<Result>(use: (runner: Runner) => Promise<Result>): Promise<Result> {
    // Take the latest one, so that the others become idle when there is less to do.
    const idle = this.#idle.pop();
    idle?.timer.cancel();
    const runner = idle?.runner.isGone === false ? idle.runner : await Runner.start(this.#input);
    try {
      return await use(runner);
    } finally {
      this.#idle.push({ runner, timer: after(idleMs, () => this.#dropOldest()) });
    }
  }

  /** Lets all watchdogs end. No runner may be in use. */
  close(): void {
    for (const { runner, timer } of this.#idle.splice(0)) {
      timer.cancel();
      runner.close();
    }
  }

  #dropOldest(): void {
    if (this.#idle.length > 1) {
      const oldest = this.#idle.shift();
      oldest?.timer.cancel();
      oldest?.runner.close();
    }
  }
}
