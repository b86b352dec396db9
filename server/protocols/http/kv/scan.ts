import { Readable } from "node:stream";
import type { FastifyReply, FastifyRequest } from "fastify";
import { problemOf } from "../forms/problem.ts";
import { itemBytes, metadataBytes, type RangeSizes } from "../../../../storage/commands/queries.ts";
import { itemText, jsonKey } from "../forms/json-values.ts";
import {
  checkedRange,
  type Listed,
  type Listing,
  type ScanRequest,
} from "../../../data/keyspace/listing.ts";
import {
  cursorParameter,
  directed,
  undirected,
  nextLink,
  readCursor,
  readMomentCursor,
  writeCursor,
} from "../forms/cursor.ts";
import { sessionHeader } from "../forms/session-token.ts";
import { runWork } from "../../../base/runtime/long-work.ts";
import { asServiceError } from "../kit/problems.ts";
import { ServiceError } from "../../../base/api/errors.ts";
import type { Consistency, HeldPart } from "../../../base/api/service.ts";
import {
  keyParameter,
  listParameter,
  numberParameter,
  type Parameter,
  queryForm,
  switchParameter,
  wordParameter,
} from "../forms/query.ts";
import type { Call } from "../../../data/keyspace/call.ts";
import type { Exchange } from "../kit/exchange.ts";
import { commonHeaders, sendJson, sendJsonBytes } from "../kit/responses.ts";
import { callOf, consistencyOf, readParameters, type RouteKit } from "../kit/route-kit.ts";
import { PageBody } from "./page-body.ts";

/** Returns the query parameters `start` and `end`. */
export function boundParameters(keyBytesMax: number) {
  return {
    start: keyParameter("Only keys from this one on. It begins with `prefix`.", keyBytesMax),
    end: keyParameter("Only keys before this one. It begins with `prefix`.", keyBytesMax),
  };
}

/** Returns the query parameters of a scan. */
export function scanForm(kit: RouteKit) {
  const { keyBytesMax, pageItemsDefault, pageItemsMax, pageBytesMax } = kit.config;
  return queryForm({
    ...readParameters(kit.config),
    consistency: {
      ...wordParameter(
        "How fresh the answer must be, as for one key. By default each page shows one moment. With snapshot, all pages show the same one. See docs/consistency.md.",
        ["linearizable", "lease", "session", "stale", "snapshot"],
        "linearizable",
      ),
      otherwise: null,
    } as Parameter<Consistency["type"] | "snapshot" | null>,
    prefix: keyParameter("Only keys that begin with these bytes.", keyBytesMax),
    ...boundParameters(keyBytesMax),
    delimiter: keyParameter(
      "Keys that share what goes up to its next occurrence after the prefix are listed once, in `prefixes`.",
      keyBytesMax,
    ),
    limit: numberParameter({
      description: `Keys and prefixes on a page, ${pageItemsDefault} if not given. A stream of lines has no limit unless one is given.`,
      otherwise: null,
      min: 1,
      max: pageItemsMax,
      limit: "pageItems",
    }),
    max_bytes: numberParameter({
      description: "Maximum size of the keys and values on a page. A page has at least one key.",
      otherwise: pageBytesMax,
      min: 1,
      max: pageBytesMax,
      limit: "pageBytes",
    }),
    keys_only: switchParameter("Leave out the values."),
    reverse: switchParameter("Begin with the last key. `start` is still the lower bound."),
    count: switchParameter(
      "Answer with `count` in place of the keys and prefixes. Add up the pages. `limit` makes them shorter.",
    ),
    sizes: switchParameter(
      "Count all keys, and add `size_bytes`: the size of the keys and their values. With `delimiter`, `prefixes` has both numbers for each folder. A folder can continue on the next page.",
    ),
    partial: switchParameter(
      "Leave out the shards that cannot be read, and name them in `missing_shards`. It also names a shard whose locked keys are left out. Damaged keys are left out, too, and named in `lost_ranges`.",
    ),
    skip_shard: listParameter(
      numberParameter({
        description:
          "With `partial`: a shard to leave out without trying it. That includes its readable keys, if an earlier page has lacked only some.",
        otherwise: null,
        min: 1,
        max: 2 ** 31 - 1,
      }),
    ),
    cursor: cursorParameter(),
  });
}

type ScanForm = ReturnType<ReturnType<typeof scanForm>["parse"]>;

/**
 * Answers a scan with one page of keys as JSON. If the client accepts `application/x-ndjson`, sends
 * all keys instead, as a stream with one JSON document per line.
 */
export async function scan(
  kit: RouteKit,
  given: ScanForm,
  request: FastifyRequest,
  reply: FastifyReply,
): Promise<void> {
  const form = given.sizes ? { ...given, count: true } : given;
  if (form.sizes && form.partial) {
    throw new ServiceError("bad_request", "sizes cannot be partial");
  }
  const wantsLines = request.headers.accept?.includes("application/x-ndjson") === true;
  if (form.count && wantsLines) {
    throw new ServiceError("bad_request", "count needs pages of JSON");
  }
  const limit = form.limit ?? (wantsLines || form.count ? Infinity : kit.config.pageItemsDefault);
  const call = callOf(request, form.timeout);
  const range = await rangeOfForm(kit, form, request, { call, limit, wantsLines });
  if (form.count) {
    const { count, sizes, next, listing } = await kit.keyspace[form.sizes ? "sizes" : "count"](
      range,
      call,
    );
    const { rest, links } = endOfPage(kit, request, range, next, listing);
    const more = form.sizes && jsonSizes(sizes, form.delimiter !== null);
    sendJson(reply, request.exchange, 200, { items: [], count, ...more, ...rest }, links);
    return;
  }
  if (wantsLines) {
    // Read the first page before the status is sent, so that an error still gets its own status.
    const pages = { kit, call, held: call.part() };
    sendLines(request, reply, lines(request.exchange, pages, range, await readLines(pages, range)));
    return;
  }
  const room = roomOfPage(request.exchange.hold, formsOfItem);
  const { body, prefixes, next, listing } = await kit.keyspace.page(range, call, async (each) => {
    const body = new PageBody((item) => itemText(item, !form.keys_only));
    const prefixes: object[] = [];
    const next = await takePage(each, range, room, (listed) =>
      "key" in listed ? body.add(listed) : prefixes.push(jsonKey(listed.prefix)),
    );
    return { body, prefixes, next, listing: each };
  });
  const { rest, links } = endOfPage(kit, request, range, next, listing);
  const others = form.delimiter === null ? rest : { prefixes, ...rest };
  await runWork(body.pendingBytes, () =>
    sendJsonBytes(reply, request.exchange, 200, body.end(others), links),
  );
}

/** An empty range has no `sizes`. */
function jsonSizes(sizes: RangeSizes | undefined, hasFolders: boolean): object {
  const prefixes = (sizes?.folders ?? []).map(({ name, count, bytes }) => ({
    ...jsonKey(Buffer.from(name, "latin1")),
    count,
    size_bytes: bytes,
  }));
  return { size_bytes: sizes?.bytes ?? 0, ...(hasFolders && { prefixes }) };
}

/** Reserves memory for a page with so many bytes of keys and values, and of metadata. */
type PageRoom = (contentBytes: number, otherBytes: number) => boolean;

/**
 * Returns the room of a page whose keys and values exist in several `forms`. A page that is read
 * again takes the place of the earlier one.
 */
function roomOfPage(hold: Call["hold"], forms: number): PageRoom {
  let heldBytes = 0;
  return (contentBytes, otherBytes) => {
    const missingBytes = forms * contentBytes + otherBytes - heldBytes;
    if (missingBytes < heldAtOnceBytes) {
      return true;
    }
    const hasRoom = hold(missingBytes) === null;
    heldBytes += hasRoom ? missingBytes : 0;
    return hasRoom;
  };
}

/**
 * Passes results to `add` until the page is full or the client has no room. Resolves to the
 * position of the next page, or to null.
 */
async function takePage(
  listing: Listing,
  { limit, bytesMax }: ScanRequest,
  room: PageRoom,
  add: (listed: Listed) => unknown,
): Promise<Uint8Array | null> {
  let bytes = 0;
  let count = 0;
  let otherBytes = 0;
  await listing.forEach((listed) => {
    const isItem = "key" in listed;
    add(listed);
    bytes += isItem ? listed.key.length + listed.record.value.length : listed.prefix.length;
    otherBytes += isItem ? metadataBytes(listed) : 0;
    return room(bytes, otherBytes) && ++count < limit && bytes < bytesMax;
  });
  return (await listing.hasMore()) ? listing.position : null;
}

/** Returns the fields and headers that say what a page lacks. `next` is null on the last page. */
function endOfPage(
  kit: RouteKit,
  request: FastifyRequest,
  { moment, reverse = false, partial }: ScanRequest,
  next: Uint8Array | null,
  listing: Listing | null,
) {
  const tag = moment && (kit.keyspace.clusterTag ?? "");
  const cursor = next && directed(writeCursor(next, moment, tag), reverse);
  const lost = listing?.lostKeys ?? [];
  const rest = {
    more: cursor !== null,
    ...(partial ? { missing_shards: listing?.missingShards } : {}),
    ...(lost.length > 0 ? { lost_ranges: lost.map(jsonLost) } : {}),
    ...(cursor === null ? {} : { next_cursor: cursor }),
  };
  return { rest, links: cursor === null ? [] : [...nextLink(request.raw, cursor)] };
}

function jsonLost({ shard, start, end }: Listing["lostKeys"][number]): object {
  return { shard, range_start: jsonKey(start), ...(end !== null && { range_end: jsonKey(end) }) };
}

async function rangeOfForm(
  kit: RouteKit,
  form: ScanForm,
  request: FastifyRequest,
  {
    call,
    limit,
    wantsLines,
  }: { readonly call: Call; readonly limit: number; readonly wantsLines: boolean },
): Promise<ScanRequest> {
  const { consistency } = form;
  const reverse = form.reverse && !form.count;
  const cursor = form.cursor === null ? null : undirected(form.cursor, reverse);
  const { prefix, start, end } = checkedRange(form.prefix ?? new Uint8Array(0), form);
  const from = (key: Uint8Array) => (reverse ? { end: key } : { start: key });
  const range = {
    prefix,
    start,
    end,
    reverse,
    delimiter: form.delimiter,
    keysOnly: form.keys_only,
    withGroups: true,
    limit,
    bytesMax: form.max_bytes,
    partial: partialOf(form, wantsLines),
  } as const;
  if (consistency !== "snapshot") {
    const place = cursor === null ? {} : from(readCursor(cursor, prefix, end));
    const level = consistencyOf({ ...form, consistency }, request.headers);
    return { ...range, ...place, consistency: level };
  }
  if (form.partial) {
    throw new ServiceError("bad_request", "a snapshot cannot be partial");
  }
  const read = cursor === null ? null : readMomentCursor(cursor, prefix, end);
  const place = read && { ...read, start, ...from(read.start) };
  return kit.keyspace.atMoment({ ...range, ...place, consistency: { type: "linearizable" } }, call);
}

/** Refuses the requests whose answer could not say that shards are missing. */
function partialOf({ partial, skip_shard: skipped }: ScanForm, wantsLines: boolean) {
  if (partial ? wantsLines : skipped.length > 0) {
    throw new ServiceError(
      "bad_request",
      "skip_shard needs partial, and partial needs pages of JSON",
    );
  }
  return partial ? { skipped } : undefined;
}

/**
 * Estimated memory per byte of the keys and values on a page. Each exists in three forms: as text,
 * in the JSON document, and in the bytes of the answer.
 */
const formsOfItem = 3;
/** A smaller amount needs no reservation, because that of every request covers it. */
const heldAtOnceBytes = 8 * 1024;
/** Size from which the lines of a stream are sent as one piece. */
const pieceBytes = 16 * 1024;
/** Number of pieces that a stream and its socket keep while the client does not read. */
const bufferedPieces = 4;

/** Reads the pages of a stream. `held` counts the memory of the current one. */
interface StreamPages {
  readonly kit: RouteKit;
  readonly call: Call;
  readonly held: HeldPart;
}

interface LinePage {
  readonly results: readonly Listed[];
  readonly next: Uint8Array | null;
}

function readLines({ kit, call, held }: StreamPages, range: ScanRequest): Promise<LinePage> {
  held.release();
  const room = roomOfPage(held.hold, 1);
  const page = { ...range, limit: Math.min(range.limit, kit.config.pageItemsMax) };
  return kit.keyspace.page(page, call, async (listing) => {
    const results: Listed[] = [];
    const next = await takePage(listing, page, room, (listed) => results.push(listed));
    listing.release();
    return { results, next };
  });
}

function sendLines(
  request: FastifyRequest,
  reply: FastifyReply,
  pieces: AsyncIterable<string>,
): void {
  const headers = commonHeaders(request.exchange);
  const session = () => sessionHeader(request.headers, request.exchange.seen);
  headers.push("Content-Type", "application/x-ndjson", ...session());
  request.exchange.isLasting = true;
  reply.hijack();
  reply.raw.writeHead(200, headers);
  // If the client disconnects, nothing reads this stream any more, so the scan stops.
  Readable.from(pieces)
    .once("end", () => {
      // Later pages may be newer than the header.
      const trailer = session();
      reply.raw.addTrailers(trailer.length === 0 ? [] : [trailer]);
    })
    .pipe(reply.raw);
}

async function* lines(
  exchange: Exchange,
  pages: StreamPages,
  range: ScanRequest,
  page: LinePage,
): AsyncGenerator<string> {
  try {
    for (let limit = range.limit; ;) {
      for (const { results, bytes } of piecesOf(page.results)) {
        const piece = await runWork(bytes, () =>
          results.map((it) => lineOf(it, !range.keysOnly)).join(""),
        );
        exchange.holdAnswer(bufferedPieces * piece.length);
        await exchange.meter?.pace();
        exchange.meter?.countOut(piece.length);
        yield piece;
      }
      limit -= page.results.length;
      if (page.next === null || limit === 0) {
        return;
      }
      page = await readLines(pages, {
        ...range,
        limit,
        [range.reverse ? "end" : "start"]: page.next,
      });
    }
  } catch (error) {
    // The status has already been sent, so report the error in the last line.
    yield `${JSON.stringify({ error: problemOf(asServiceError(error), exchange.id) })}\n`;
  }
}

/** Divides the results of a page into the pieces of a stream. */
function* piecesOf(all: readonly Listed[]): Generator<{ results: Listed[]; bytes: number }> {
  let piece = { results: new Array<Listed>(), bytes: 0 };
  for (const listed of all) {
    piece.results.push(listed);
    piece.bytes += "key" in listed ? itemBytes(listed) : listed.prefix.length;
    if (piece.bytes >= pieceBytes || listed === all.at(-1)) {
      yield piece;
      piece = { results: [], bytes: 0 };
    }
  }
}

function lineOf(listed: Listed, withValue: boolean): string {
  return "key" in listed
    ? `${itemText(listed, withValue)}\n`
    : `${JSON.stringify({ prefix: jsonKey(listed.prefix) })}\n`;
}
