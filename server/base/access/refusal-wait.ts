import { pause, systemTimers } from "../runtime/timers.ts";
import type { AccessControl } from "./access-control.ts";

/** Minimum time between two questions to the meta shard about unknown clients. */
const askAgainMs = 100;

/**
 * Lets requests wait for the newest users and roles before they are refused. They share one query
 * at a time, so that wrong tokens cannot overload the meta shard.
 */
export class RefusalWait {
  readonly #access: Pick<AccessControl, "catchUp">;
  readonly #isPaced: boolean;
  /** The next question to the meta shard. All new requests wait for it. */
  #question: Promise<boolean> | null = null;
  /** Resolves when the next question may begin. */
  #mayAsk: Promise<unknown> = Promise.resolve();

  /** Questions about the rights of known clients follow each other without a pause. */
  constructor(access: Pick<AccessControl, "catchUp">, about: "clients" | "rights") {
    this.#access = access;
    this.#isPaced = about === "clients";
  }

  /** Resolves to the result of a `catchUp` that begins after this call. */
  next(): Promise<boolean> {
    this.#question ??= this.#askMetaShard();
    return this.#question;
  }

  async #askMetaShard(): Promise<boolean> {
    await this.#mayAsk;
    // Later requests must ask again, because this answer may not include their tokens yet.
    this.#question = null;
    const answer = this.#access.catchUp();
    const ended = Promise.allSettled([answer]);
    this.#mayAsk = this.#isPaced ? ended.then(() => pause(systemTimers, askAgainMs)) : ended;
    return answer;
  }
}
