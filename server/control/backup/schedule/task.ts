import { messageOf } from "../../../../cluster/errors.ts";
import type { Work } from "./store.ts";

type TaskResult<Value> =
  | { readonly type: "done"; readonly value: Value }
  | { readonly type: "failed"; readonly reason: string };

/** Time without progress after which a task is given up. */
export const stallMs = 120_000;
const reasonLengthMax = 500;

/** Work on the target. It has a result in bounded time, even if the target never answers. */
export class Task<Value> {
  readonly #clock: () => number;
  readonly #abort = new AbortController();
  readonly #startedMs: number;
  /** Resolves when the work has returned, which may be long after its result. */
  readonly returned: Promise<void>;
  #progressMs: number;
  #result: TaskResult<Value> | null = null;

  constructor(clock: () => number, run: (work: Work) => Promise<Value>) {
    this.#clock = clock;
    this.#startedMs = this.#progressMs = clock();
    const onProgress = (): void => {
      this.#progressMs = clock();
    };
    this.returned = run({ signal: this.#abort.signal, onProgress }).then(
      (value) => {
        this.#result ??= { type: "done", value };
      },
      (error: unknown) => this.cancel(messageOf(error)),
    );
  }

  /** Returns the result, or null while the work goes on. Cancels work that takes too long. */
  poll(timeoutMs: number): TaskResult<Value> | null {
    const nowMs = this.#clock();
    if (nowMs - this.#progressMs > stallMs) {
      this.cancel(`no data has moved for ${stallMs / 1000} s`);
    } else if (nowMs - this.#startedMs > timeoutMs) {
      this.cancel("it took longer than --backup-timeout");
    }
    return this.#result;
  }

  /** Aborts the work, unless it has a result. */
  cancel(reason: string): void {
    if (this.#result === null) {
      const line = reason.replace(/\p{Cc}+/gu, " ").slice(0, reasonLengthMax);
      this.#result = { type: "failed", reason: line.toWellFormed() };
      this.#abort.abort(new Error(reason));
    }
  }
}
