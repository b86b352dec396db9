import type { Caller } from "../caller.ts";
import { loadAll, loadNewest } from "../large/load.ts";
import type { Entry } from "../values.ts";
import * as wire from "../wire.ts";
import type { ListOptions, RangeOptions, ReadOptions } from "./options.ts";
import { PageSize } from "./page-size.ts";
import { consistencyQuery, isLocalRead, sessionHeaders } from "./read.ts";

/** Lists entries in the order of their keys. Reads them in pages, while the loop runs. */
export async function* listEntries(caller: Caller, given: ListOptions): AsyncGenerator<Entry> {
  const { keysOnly, reverse, consistency } = given;
  const { options, read } = readerOf(caller, given);
  const size = new PageSize();
  let cursor: string | undefined;
  do {
    const query = { keys_only: keysOnly, reverse, cursor };
    const page = await size.read(cursor, (limit) => read({ ...query, limit }));
    for (const item of wire.listOf(page["items"])) {
      let entry: Entry | null = wire.entryOf(item);
      if (entry.large !== undefined && keysOnly !== true) {
        // A snapshot must not show the value that has replaced this one.
        entry =
          consistency === "snapshot"
            ? await loadAll(caller, [entry], options).then(() => entry)
            : await loadNewest(caller, entry, options);
      }
      options.signal?.throwIfAborted();
      if (entry !== null) {
        yield entry;
      }
    }
    cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
  } while (cursor !== undefined);
}

/** Counts keys, with as many requests as that needs. */
export async function countKeys(caller: Caller, given: RangeOptions): Promise<number> {
  const { read } = readerOf(caller, given);
  let count = 0;
  let cursor: string | undefined;
  do {
    const page = await read({ count: true, cursor });
    count += Number(page["count"]);
    cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
  } while (cursor !== undefined);
  return count;
}

/** Returns a function that reads a page of the range, and the options for reads of its keys. */
function readerOf(caller: Caller, given: RangeOptions) {
  const { prefix, start, end, consistency } = given;
  const isSnapshot = consistency === "snapshot";
  const options = (isSnapshot ? { ...given, consistency: "linearizable" } : given) as ReadOptions;
  const how = { headers: sessionHeaders(caller, options), isLocal: isLocalRead(options) };
  const range = { prefix, start, end, ...consistencyQuery(options), consistency };
  const read = async (query: wire.Query) => {
    const path = wire.pathWith(wire.paths.range, { ...range, ...query });
    const { body } = await caller.call(
      { method: "GET", kind: "repeatable", path, ...how },
      options,
    );
    return wire.parseDocument(body);
  };
  return { options, read };
}
