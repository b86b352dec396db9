import { idOf } from "../../base/binary-keys.ts";
import { NotDoneError } from "../../base/errors.ts";
import { limit } from "../../base/time.ts";
import { decodeUtf8, type Entry } from "../../base/values.ts";
import type { Caller } from "../../connection/caller.ts";
import { answerWith, foreignAnswer } from "../../connection/failed-attempt.ts";
import * as wire from "../../connection/http/wire.ts";
import { loadAll, loadNewest } from "../large/load.ts";
import type { ListOptions, RangeOptions, ReadOptions } from "../shared/options.ts";
import { consistencyQuery, isLocalRead, sessionHeaders } from "../shared/read.ts";
import { PageSize } from "./page-size.ts";
import { pagesOf, type PageReader } from "./pages.ts";

/** The `value` of an entry in a list of keys. An empty one would pass for the stored value. */
const unloaded: PropertyDescriptor = {
  enumerable: false,
  get(this: Entry): never {
    const message = `the value of ${this.key} was not loaded: list without keysOnly, or use get`;
    throw new NotDoneError({ code: "value_not_loaded", message });
  },
};

/**
 * Lists entries in the order of their keys. Each yielded array is a page, or a part of one. An
 * entry with a large value is yielded alone, and is loaded only when the consumer asks for it.
 *
 * @param jobStates gets the `job_state` of each entry that has one
 */
export async function* listEntries(
  caller: Caller,
  given: ListOptions,
  jobStates?: WeakMap<Entry, unknown>,
): AsyncGenerator<Entry[]> {
  const { keysOnly, reverse, consistency } = given;
  const { options, read } = readerOf(caller, given);
  const size = new PageSize(caller.closing, given.limit);
  const readPage: PageReader = async (cursor, { signal: ended, isAhead }) => {
    const time = limit(Infinity, options.signal ? [ended, options.signal] : [ended]);
    const pageOptions = { signal: time.signal, isAhead };
    const query = { keys_only: keysOnly, reverse, cursor };
    const send = async (items?: number) =>
      (await read({ ...query, limit: items }, pageOptions.signal, isAhead)).body;
    return size.read(cursor, pageOptions, send).finally(() => time.end());
  };
  for await (const page of pagesOf(readPage, undefined, () => size.needsNext)) {
    if (!("items" in page)) {
      throw foreignAnswer(caller.endpoints.urls.join());
    }
    const run: Entry[] = [];
    for (const item of itemsOf(page, reverse)) {
      if (size.left === 0) {
        break;
      }
      const entry = wire.entryOf(item);
      if (item["is_folder"] === true) {
        Object.assign(entry, { isFolder: true });
      }
      if (keysOnly === true && entry.large === undefined) {
        Object.defineProperty(entry, "value", unloaded);
      }
      if (item["job_state"] !== undefined) {
        jobStates?.set(entry, item["job_state"]);
      }
      if (entry.large === undefined || keysOnly === true) {
        run.push(entry);
        size.left -= 1;
        continue;
      }
      yield run.splice(0);
      // A snapshot must not show the value that has replaced this one.
      const loaded =
        consistency === "snapshot"
          ? await loadAll(caller, [entry], options).then(() => entry)
          : await loadNewest(caller, entry, options);
      size.left -= Number(loaded !== null);
      yield loaded === null ? [] : [loaded];
    }
    yield run;
    if (size.left === 0) {
      return;
    }
  }
}

/** Returns the keys and the folders of a page in the order of their list. */
function itemsOf(page: wire.Document, reverse = false): readonly wire.Document[] {
  const items = wire.listOf(page["items"]);
  const folders = wire.listOf(page["prefixes"]).map((each) => ({ ...each, is_folder: true }));
  if (folders.length === 0) {
    return items;
  }
  return [...items, ...folders]
    .map((item) => ({ item, name: String.fromCharCode(...wire.keyOf(item)) }))
    .sort((a, b) => (a.name < b.name === reverse ? 1 : -1))
    .map(({ item }) => item);
}

/** A number of keys, and the size of these keys and their values. */
export interface Size {
  count: number;
  sizeBytes: number;
}

/** The size of a range, and that of each folder in it, in the order of their keys. */
export interface Sizes extends Size {
  folders: (Size & Pick<Entry, "key" | "keyBytes">)[];
}

/** Counts keys, with as many requests as that needs. Without `sizes`, only `count` is set. */
export async function countKeys(
  caller: Caller,
  given: RangeOptions,
  sizes = false,
): Promise<Sizes> {
  const { read } = readerOf(caller, given);
  const total: Size = { count: 0, sizeBytes: 0 };
  const folders = new Map<string, Sizes["folders"][number]>();
  const add = (sum: Size, part: wire.Document): void => {
    sum.count += Number(part["count"]);
    sum.sizeBytes += Number(part["size_bytes"] ?? 0);
  };
  let cursor: string | undefined;
  do {
    const page = answerWith(await read({ count: true, sizes, cursor }), "count");
    add(total, page);
    for (const part of wire.listOf(page["prefixes"])) {
      const keyBytes = wire.keyOf(part);
      const empty = { key: decodeUtf8(keyBytes), keyBytes, count: 0, sizeBytes: 0 };
      const folder = folders.get(idOf(keyBytes)) ?? empty;
      add(folder, part);
      folders.set(idOf(keyBytes), folder);
    }
    cursor = wire.nextCursorOf(page);
  } while (cursor !== undefined);
  return { ...total, folders: [...folders.values()] };
}

/** Returns a function that reads the body of a page, and the options for reads of its keys. */
function readerOf(caller: Caller, given: RangeOptions) {
  const { prefix, start, end, delimiter, consistency } = given;
  const isSnapshot = consistency === "snapshot";
  const options = (isSnapshot ? { ...given, consistency: "linearizable" } : given) as ReadOptions;
  const how = {
    headers: sessionHeaders(caller, options),
    isLocal: isLocalRead(options),
  };
  const range = { prefix, start, end, delimiter, ...consistencyQuery(options), consistency };
  const read = (query: wire.QueryParameters, signal = options.signal, isAhead = false) => {
    const path = wire.pathWith(wire.paths.range, { ...range, ...query });
    const request = { method: "GET", kind: "repeatable", path, isAhead, ...how } as const;
    return caller.call(request, signal ? { ...options, signal } : options);
  };
  return { options, read };
}
