import { now, soon } from "../time.ts";
import { textOf } from "../values.ts";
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
  onPage?: (page: wire.Document) => void,
): AsyncGenerator<wire.Document> {
  const stop = new AbortController();
  const begin = async (cursor: string) => {
    const request = { startedMs: now(), body: read(cursor, stop.signal) };
    request.body.catch(() => {});
    // Writing to a file never returns to the event loop, so the request must leave first.
    await new Promise<void>((resolve) => soon(resolve));
    return request;
  };
  try {
    let body = await read(undefined, stop.signal);
    for (let isFirst = true; ; isFirst = false) {
      const text = textOf(body);
      // The node can work on the next page while this one is parsed.
      const early = isFirst || onPage !== undefined ? null : cursorAtEndOf(text);
      let next = early === null ? null : await begin(early);
      const page = wire.documentOf(JSON.parse(text));
      onPage?.(page);
      if (page["more"] !== true) {
        yield page;
        return;
      }
      const cursor = wire.text(page["next_cursor"]);
      next ??= isFirst ? null : await begin(cursor);
      yield page;
      const again = (): Promise<Uint8Array> => read(cursor, stop.signal);
      if (next === null) {
        body = await again();
      } else {
        // A full pipe can block the whole process, until the time of the request is up.
        body = await (now() - next.startedMs > stallMs ? next.body.catch(again) : next.body);
      }
    }
  } finally {
    stop.abort();
  }
}

/** Returns `next_cursor` if it is the last member of a page, as nodes write it. */
function cursorAtEndOf(text: string): string | null {
  return /,"next_cursor":"([\w-]+)"\}$/.exec(text.slice(text.lastIndexOf(",")))?.[1] ?? null;
}
