import { FlotillaError } from "../errors.ts";
import type { PageTerms } from "./pages.ts";
import { afterLimit } from "./rounds.ts";

/** The usual page, and the largest one that nodes allow by default. */
const usualPageItems = 100;
const longPageItems = 1000;
/** Size of a long page. A slow link must carry it in time, and a user's limit must pay for it. */
const longPageBytes = 512 * 1024;

/**
 * Chooses the size of the pages of one list. The first page has the node's default size, so that it
 * arrives soon. Later pages of small entries are long, because each costs a query to every shard.
 */
export class PageSize {
  readonly #closing: AbortSignal;
  #limit: number | undefined;
  #mayBeLong = true;

  constructor(closing: AbortSignal) {
    this.#closing = closing;
  }

  /** Reads the page at `cursor`. After a long page that is refused or too slow, none is long. */
  async read(
    cursor: string | undefined,
    { signal, isAhead }: PageTerms,
    send: (limit?: number) => Promise<Uint8Array>,
  ): Promise<Uint8Array> {
    const limit = this.#limit;
    const mayWait = cursor !== undefined && !isAhead;
    try {
      const signals = [signal, this.#closing];
      const body = await (mayWait ? afterLimit(signals, () => send(limit)) : send(limit));
      const fitting = Math.floor(((limit ?? usualPageItems) * longPageBytes) / body.length);
      const isLong = this.#mayBeLong && fitting > usualPageItems;
      this.#limit = isLong ? Math.min(fitting, longPageItems) : undefined;
      return body;
    } catch (error) {
      if (limit === undefined || isAhead || !mayBeTooLong(error)) {
        throw error;
      }
      this.#mayBeLong = false;
      this.#limit = undefined;
      return this.read(cursor, { signal, isAhead }, send);
    }
  }
}

function mayBeTooLong(error: unknown): boolean {
  return error instanceof FlotillaError && (error.status === 400 || error.code === "timeout");
}
