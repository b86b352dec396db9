import { Readable } from "node:stream";
import type { FastifyReply, FastifyRequest } from "fastify";
import { problemOf } from "../../api/errors.ts";
import {
  type LiveRecord,
  metadataBytes,
  type ScanItem,
} from "../../../storage/commands/queries.ts";
import { endOfPrefix, keyAfter } from "../../../storage/disk/key-ranges.ts";
import { jsonKey, jsonLiveRecord } from "../forms/json-values.ts";
import { MergedScan } from "./merged-scan.ts";
import { cursorParameter, nextLink, readCursor, writeCursor } from "../forms/cursor.ts";
import { runWork } from "../../runtime/long-work.ts";
import { asServiceError } from "../kit/problems.ts";
import { bytesParameter, numberParameter, queryForm, switchParameter } from "../forms/query.ts";
import type { Exchange } from "../kit/exchange.ts";
import { commonHeaders, sendJson } from "../kit/responses.ts";
import { consistencyOf, contextOf, readParameters, type RouteKit } from "../kit/route-kit.ts";

/** Returns the query parameters of a scan. */
export function scanForm(kit: RouteKit) {
  const { keyBytesMax, pageItemsDefault, pageItemsMax, pageBytesMax } = kit.config;
  return queryForm({
    ...readParameters(kit.config),
    prefix: bytesParameter("Only keys that begin with these bytes.", keyBytesMax),
    start: bytesParameter("Only keys from this one on.", keyBytesMax),
    end: bytesParameter("Only keys before this one.", keyBytesMax),
    delimiter: bytesParameter(
      "Keys that share what goes up to its next occurrence after the prefix are listed once, in `prefixes`.",
      keyBytesMax,
    ),
    limit: numberParameter({
      description: `Keys and prefixes on a page, ${pageItemsDefault} if not given. A stream of lines has no limit unless one is given.`,
      otherwise: null,
      min: 1,
      max: pageItemsMax,
    }),
    max_bytes: numberParameter({
      description: "Maximum size of the keys and values on a page. A page has at least one key.",
      otherwise: pageBytesMax,
      min: 1,
      max: pageBytesMax,
    }),
    keys_only: switchParameter("Leave out the values."),
    cursor: cursorParameter(),
  });
}

type ScanForm = ReturnType<ReturnType<typeof scanForm>["parse"]>;

/** One result of a scan: a key, or the common prefix of several keys. */
type Listed =
  | { readonly type: "item"; readonly key: Uint8Array; readonly record: LiveRecord }
  | { readonly type: "prefix"; readonly prefix: Uint8Array };

/**
 * Answers a scan with one page of keys as JSON. If the client accepts `application/x-ndjson`, sends
 * all keys instead, as a stream with one JSON document per line.
 */
export async function scan(
  kit: RouteKit,
  form: ScanForm,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const wantsLines = request.headers.accept?.includes("application/x-ndjson") === true;
  const limit = form.limit ?? (wantsLines ? Infinity : kit.config.pageItemsDefault);
  const listing = new Listing(kit, form, request, Math.min(limit, kit.config.pageItemsMax));
  if (wantsLines) {
    // Read the first key before the status is sent, so that an error still gets its own status.
    await listing.hasMore();
    sendLines(request, reply, listing, { limit, withValues: !form.keys_only });
    return;
  }
  const items: object[] = [];
  const prefixes: object[] = [];
  let bytes = 0;
  let hasRoom = true;
  while (items.length + prefixes.length < limit && bytes < form.max_bytes && hasRoom) {
    const listed = await listing.next();
    if (listed === null) {
      break;
    }
    if (listed.type === "item") {
      items.push(jsonItem(listed, !form.keys_only));
      const itemBytes = listed.key.length + listed.record.value.length;
      bytes += itemBytes;
      // If the client has reached its memory limit, end the page early instead of failing.
      hasRoom = request.exchange.hold(formsOfItem * itemBytes + metadataBytes(listed)) === null;
    } else {
      prefixes.push(jsonKey(listed.prefix));
      bytes += listed.prefix.length;
      hasRoom = request.exchange.hold(formsOfItem * listed.prefix.length) === null;
    }
  }
  const more = await listing.hasMore();
  const cursor = more ? writeCursor(listing.position) : null;
  const page = {
    items,
    ...(form.delimiter === null ? {} : { prefixes }),
    more,
    ...(cursor === null ? {} : { next_cursor: cursor }),
  };
  const links = cursor === null ? [] : [...nextLink(request.raw.url ?? "", cursor)];
  await runWork(bytes, () => sendJson(reply, request.exchange, 200, page, links));
}

/**
 * Estimated memory per byte of the keys and values on a page. Each exists in three forms: as text,
 * in the JSON document, and in the bytes of the answer.
 */
const formsOfItem = 3;
/** Number of lines that a stream and its socket keep while the client does not read. */
const bufferedLines = 4;

/** Number of results that a scan lists before it lets other requests continue. */
const resultsPerTurn = 16;

/**
 * Lists the keys of a range. Keys with the same beginning up to the delimiter are listed as one
 * prefix.
 */
class Listing {
  readonly #scan: MergedScan;
  readonly #exchange: Exchange;
  #count = 0;
  readonly #prefixLength: number;
  readonly #delimiter: Uint8Array | null;
  /** The key at which the next page starts. */
  position: Uint8Array;

  constructor(kit: RouteKit, form: ScanForm, request: FastifyRequest, limit: number) {
    const prefix = form.prefix ?? new Uint8Array(0);
    const end = lower(form.end, endOfPrefix(prefix));
    const start = form.cursor === null ? form.start : readCursor(form.cursor, prefix, end);
    this.position = higher(prefix, start);
    this.#prefixLength = prefix.length;
    this.#delimiter =
      form.delimiter === null || form.delimiter.length === 0 ? null : form.delimiter;
    const consistency = consistencyOf(form.consistency, request.headers);
    this.#exchange = request.exchange;
    this.#scan = new MergedScan({
      service: kit.service,
      shards: kit.service.shardsOf(prefix),
      start: this.position,
      end,
      keysOnly: form.keys_only,
      limit,
      bytesMax: form.max_bytes,
      consistency,
      context: () => contextOf(kit, request, form.timeout, request.exchange.gone),
      part: () => request.exchange.part(),
    });
  }

  async hasMore(): Promise<boolean> {
    return (await this.#scan.peek()) !== null;
  }

  async next(): Promise<Listed | null> {
    this.#count += 1;
    if (this.#count % resultsPerTurn === 0) {
      await this.#exchange.nextTurn();
    }
    const item = await this.#scan.peek();
    if (item === null) {
      return null;
    }
    const folded = this.#fold(item);
    if (folded === null) {
      await this.#scan.take();
      this.position = keyAfter(item.key);
      return { type: "item", ...item };
    }
    const end = endOfPrefix(folded);
    if (end === null) {
      await this.#takeAll();
    } else {
      await this.#scan.skipTo(end);
      this.position = end;
    }
    return { type: "prefix", prefix: folded };
  }

  #fold({ key }: ScanItem): Uint8Array | null {
    if (this.#delimiter === null) {
      return null;
    }
    const at = Buffer.from(key.buffer, key.byteOffset, key.byteLength).indexOf(
      this.#delimiter,
      this.#prefixLength,
    );
    return at < 0 ? null : key.subarray(0, at + this.#delimiter.length);
  }

  /**
   * Skips all remaining keys. The current prefix has only 0xff bytes, so all remaining keys begin
   * with it.
   */
  async #takeAll(): Promise<void> {
    while ((await this.#scan.peek()) !== null) {
      await this.#scan.take();
    }
  }
}

interface LineOptions {
  readonly limit: number;
  readonly withValues: boolean;
}

function sendLines(
  request: FastifyRequest,
  reply: FastifyReply,
  listing: Listing,
  options: LineOptions,
): void {
  const headers = commonHeaders(request.exchange);
  headers.push("Content-Type", "application/x-ndjson");
  reply.hijack();
  reply.raw.writeHead(200, headers);
  // If the client disconnects, nothing reads this stream any more, so the scan stops.
  Readable.from(lines(request.exchange, listing, options)).pipe(reply.raw);
}

async function* lines(
  exchange: Exchange,
  listing: Listing,
  { limit, withValues }: LineOptions,
): AsyncGenerator<string> {
  try {
    for (let count = 0; count < limit; count++) {
      const listed = await listing.next();
      if (listed === null) {
        return;
      }
      const bytes = listed.type === "item" ? listed.record.value.length : 0;
      exchange.holdAnswer(bytes);
      const line = await runWork(bytes, () => lineOf(listed, withValues));
      exchange.holdAnswer(bufferedLines * line.length);
      yield line;
    }
  } catch (error) {
    // The status has already been sent, so report the error in the last line.
    yield `${JSON.stringify({ error: problemOf(asServiceError(error), exchange.id) })}\n`;
  }
}

function lineOf(listed: Listed, withValue: boolean): string {
  const line =
    listed.type === "item" ? jsonItem(listed, withValue) : { prefix: jsonKey(listed.prefix) };
  return `${JSON.stringify(line)}\n`;
}

function jsonItem(item: ScanItem, withValue: boolean): object {
  return { ...jsonKey(item.key), ...jsonLiveRecord(item.record, withValue) };
}

function higher(a: Uint8Array, b: Uint8Array | null): Uint8Array {
  return b !== null && Buffer.compare(b, a) > 0 ? b : a;
}

function lower(a: Uint8Array | null, b: Uint8Array | null): Uint8Array | null {
  if (a === null || b === null) {
    return a ?? b;
  }
  return Buffer.compare(a, b) < 0 ? a : b;
}
