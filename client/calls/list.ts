import type { Caller } from "../caller.ts";
import { loadAll, loadNewest } from "../large/load.ts";
import type { Entry } from "../values.ts";
import * as wire from "../wire.ts";
import type { ListOptions, ReadOptions } from "./options.ts";
import { PageSize } from "./page-size.ts";
import { consistencyQuery, isLocalRead, sessionHeaders } from "./read.ts";

/** Lists entries in the order of their keys. Reads them in pages, while the loop runs. */
export async function* listEntries(caller: Caller, given: ListOptions): AsyncGenerator<Entry> {
  const { prefix, keysOnly, consistency } = given;
  const isSnapshot = consistency === "snapshot";
  const options = (isSnapshot ? { ...given, consistency: "linearizable" } : given) as ReadOptions;
  const how = { headers: sessionHeaders(caller, options), isLocal: isLocalRead(options) };
  const size = new PageSize();
  let cursor: string | undefined;
  do {
    const query = {
      prefix,
      keys_only: keysOnly,
      ...consistencyQuery(options),
      consistency,
      cursor,
    };
    const { body } = await size.read(cursor, (limit) => {
      const path = wire.pathWith(wire.paths.range, { ...query, limit });
      return caller.call({ method: "GET", kind: "repeatable", path, ...how }, options);
    });
    const page = wire.parseDocument(body);
    for (const item of wire.listOf(page["items"])) {
      let entry: Entry | null = wire.entryOf(item);
      if (entry.large !== undefined && keysOnly !== true) {
        // A snapshot must not show the value that has replaced this one.
        entry = isSnapshot
          ? await loadAll(caller, [entry], options).then(() => entry)
          : await loadNewest(caller, entry, options);
      }
      if (entry !== null) {
        yield entry;
      }
    }
    cursor = page["more"] === true ? wire.text(page["next_cursor"]) : undefined;
  } while (cursor !== undefined);
}
