import { FlotillaError } from "../errors.ts";

/** The largest page that nodes allow by default. */
const longPageItems = 1000;

/**
 * Chooses the size of the pages of one list. The first page has the node's default size, so that it
 * arrives soon. Later pages are long, because each costs a query to every shard.
 */
export class PageSize {
  #limit: number | undefined = longPageItems;

  /** Reads the page at `cursor`. If the node refuses long pages, asks for the default size. */
  async read<T>(cursor: string | undefined, send: (limit?: number) => Promise<T>): Promise<T> {
    if (cursor === undefined || this.#limit === undefined) {
      return send();
    }
    try {
      return await send(this.#limit);
    } catch (error) {
      if (!(error instanceof FlotillaError) || error.status !== 400) {
        throw error;
      }
      this.#limit = undefined;
      return send();
    }
  }
}
