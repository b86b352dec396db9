import { now, soon } from "../time.ts";
import * as wire from "../wire.ts";

/** Reads the page of a list at `cursor`. Resolves to its body. */
export type PageReader = (cursor: string | undefined, signal: AbortSignal) => Promise<Uint8Array>;

/** A reader of the pages that takes longer has held up the request for the next one. */
const stallMs = 1000;

/**
 * Yields the pages of a list. Many callers want only the first one. From the second one on, the
 * next page is requested while the caller handles this one. Only the body of that one page waits in
 * memory. A failure is thrown when its page is due, and leaving the loop cancels the request.
 *
 * @param onPage sees a page before the next one is requested
 */
export async function* pagesOf(
  read: PageReader,
  onPage: (page: wire.Document) => void = () => {},
): AsyncGenerator<wire.Document> {
  const stop = new AbortController();
  const parsed = async (body: Promise<Uint8Array>) => wire.parseDocument(await body);
  try {
    let page = await parsed(read(undefined, stop.signal));
    onPage(page);
    yield page;
    if (page["more"] !== true) {
      return;
    }
    page = await parsed(read(wire.text(page["next_cursor"]), stop.signal));
    for (onPage(page); page["more"] === true; onPage(page)) {
      const cursor = wire.text(page["next_cursor"]);
      const startedMs = now();
      let next = read(cursor, stop.signal);
      next.catch(() => {});
      // Writing to a file never returns to the event loop, so the request must leave first.
      await new Promise<void>((resolve) => soon(resolve));
      yield page;
      if (now() - startedMs > stallMs) {
        // A full pipe can block the whole process, until the time of the request is up.
        next = next.catch(() => read(cursor, stop.signal));
      }
      page = await parsed(next);
    }
    yield page;
  } finally {
    stop.abort();
  }
}
