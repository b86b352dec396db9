import { FlotillaError } from "../../base/errors.ts";
import { retryOnceIfRateLimited } from "../../connection/backoff.ts";
import type { PageOptions } from "./pages.ts";

/** The default size of a page, and the largest size that nodes allow by default. */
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
  /** Number of entries that the list still needs. No page is longer, if the node allows that. */
  left: number;
  #mayBeShort = true;

  constructor(closing: AbortSignal, entries = Infinity) {
    this.#closing = closing;
    this.left = entries;
  }

  /** Whether the list needs a whole page after the one that has just arrived. */
  get needsNext(): boolean {
    return this.left >= 2 * longPageItems;
  }

  /** Reads the page at `cursor`. After a long page that is refused or too slow, none is long. */
  async read(
    cursor: string | undefined,
    { signal, isAhead }: PageOptions,
    send: (limit?: number) => Promise<Uint8Array>,
  ): Promise<Uint8Array> {
    const isShort = this.#mayBeShort && this.left < (this.#limit ?? usualPageItems);
    const limit = isShort ? this.left : this.#limit;
    const mayWait = cursor !== undefined && !isAhead;
    try {
      const signals = [signal, this.#closing];
      const body = mayWait
        ? await retryOnceIfRateLimited(signals, () => send(limit))
        : await send(limit);
      const fitting = Math.floor(((limit ?? usualPageItems) * longPageBytes) / body.length);
      const isLong = this.#mayBeLong && fitting > usualPageItems;
      this.#limit = isLong ? Math.min(fitting, longPageItems) : undefined;
      return body;
    } catch (error) {
      if (limit === undefined || isAhead || !mayBeTooLong(error, limit)) {
        throw error;
      }
      this.#mayBeShort &&= limit > usualPageItems;
      this.#mayBeLong = false;
      this.#limit = undefined;
      return this.read(cursor, { signal, isAhead }, send);
    }
  }
}

function mayBeTooLong(error: unknown, limit: number): boolean {
  if (!(error instanceof FlotillaError)) {
    return false;
  }
  return error.status === 400 || (error.code === "timeout" && limit > usualPageItems);
}
