import { soon } from "../../base/time.ts";
import { decodeUtf8 } from "../../base/values.ts";
import * as wire from "../../connection/http/wire.ts";

/** Options of the request for a page. */
export interface PageOptions {
  readonly signal: AbortSignal;
  /** See `ApiRequest.isAhead`. */
  readonly isAhead: boolean;
}

/** Reads the page of a list at `cursor`. Resolves to its body. */
export type PageReader = (cursor: string | undefined, options: PageOptions) => Promise<Uint8Array>;

/**
 * Yields the pages of a list. Many callers want only the first one. From the second one on, the
 * next page is requested while the caller handles this one. Only the body of that one page waits in
 * memory. If that request fails, the page is requested again when it is due. Leaving the loop
 * cancels it.
 *
 * @param onPage sees a page before the next one is requested
 * @param needsNext returns false if the next page must not be requested before it is due
 */
export async function* pagesOf(
  read: PageReader,
  onPage?: (page: wire.Document) => void,
  needsNext: () => boolean = () => true,
): AsyncGenerator<wire.Document> {
  const stop = new AbortController();
  const due = { signal: stop.signal, isAhead: false };
  const begin = async (cursor: string) => {
    const request = { body: read(cursor, { ...due, isAhead: true }).catch(() => null) };
    // Writing to a file never returns to the event loop, so the request must leave first.
    await new Promise<void>((resolve) => soon(resolve));
    return request;
  };
  try {
    let body = await read(undefined, due);
    for (let isFirst = true; ; isFirst = false) {
      const text = decodeUtf8(body);
      const mayReadAhead = !isFirst && needsNext();
      // The node can work on the next page while this one is parsed.
      const early = mayReadAhead && onPage === undefined ? cursorAtEndOf(text) : null;
      let next = early === null ? null : await begin(early);
      const page = wire.documentOf(JSON.parse(text));
      onPage?.(page);
      if (page["more"] !== true) {
        yield page;
        return;
      }
      const cursor = wire.text(page["next_cursor"]);
      next ??= mayReadAhead ? await begin(cursor) : null;
      yield page;
      body = (await next?.body) ?? (await read(cursor, due));
    }
  } finally {
    stop.abort();
  }
}

/** Returns `next_cursor` if it is the last member of a page, as nodes write it. */
function cursorAtEndOf(text: string): string | null {
  return /,"next_cursor":"([\w-]+)"\}$/.exec(text.slice(text.lastIndexOf(",")))?.[1] ?? null;
}
