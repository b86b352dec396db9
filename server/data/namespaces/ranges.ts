import { jumpMin } from "../../../cluster/jumps.ts";
import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import { noValue } from "../../../storage/namespace/history.ts";
import type { AnswerTo } from "../../../storage/namespace/messages.ts";
import {
  bytesOfVersion,
  type KeyAnswer,
  type NamespaceRange,
  type KeyValue,
  type HistoryPosition,
  type RangeRequest,
  Refused,
} from "../../../storage/namespace/requests.ts";
import type { LongList } from "../keyspace/namespace-service.ts";
import type { RequiredState } from "./namespace-shard.ts";
import type { RereadablePages, AnswerPageReader } from "./answer-reader.ts";
import { type VersionOrder, orderOf, SortWindow } from "./sort-window.ts";

type Page = AnswerTo<"page">;

/** The state that a range reads. Without `at`, the revision in the request decides. */
export interface ReadPoint extends RequiredState {
  readonly at: HistoryPosition | null;
}

/** The keys of a page that match the filters, and the key at which the page begins. */
interface Found {
  readonly start: Uint8Array;
  readonly kvs: readonly KeyValue[];
}

/** Sorted keys are yielded in batches of this size. */
const batchBytes = 256 * 1024;

/** Returns a request for all versions in a range. */
export function plainRange({ start, end }: NamespaceRange): RangeRequest {
  const options = { isSerializable: false, keysOnly: false, countOnly: false };
  const filters = { modRevisionMin: 0, modRevisionMax: 0 };
  const order = { sortOrder: "none", sortTarget: "key" } as const;
  const rest = { revision: 0, limit: 0, createRevisionMin: 0, createRevisionMax: 0 };
  return { type: "range", start, end, ...options, ...filters, ...order, ...rest };
}

/** Reads a range page by page in bounded memory. All pages see the snapshot of the first one. */
export class RangeRead implements RereadablePages {
  readBytes = 0;
  readonly #reading: AnswerPageReader;
  readonly #request: RangeRequest;
  readonly #hasFilter: boolean;
  /** Number of keys to find. One more than the limit tells whether more follow. */
  readonly #wanted: number;
  #readPoint: ReadPoint;
  #first: Pick<Page, "at" | "revision" | "count"> | null = null;
  /** Number of keys before `#rest`, which is the first key that has not been read yet. */
  #seen = 0;
  #rest: Uint8Array | null;
  #more = false;
  /** Whether a sort leaves the values out, and reads each one only when its key is returned. */
  #omitsValues = false;

  constructor(reading: AnswerPageReader, request: RangeRequest, readPoint: ReadPoint) {
    const { modRevisionMin, modRevisionMax, createRevisionMin, createRevisionMax } = request;
    this.#reading = reading;
    this.#request = request;
    this.#readPoint = readPoint;
    this.#rest = request.start;
    this.#hasFilter = modRevisionMin + modRevisionMax + createRevisionMin + createRevisionMax !== 0;
    this.#wanted = request.countOnly ? 0 : request.limit > 0 ? request.limit + 1 : Infinity;
  }

  async answer(): Promise<Extract<KeyAnswer<LongList>, { type: "range" }>> {
    const kvs = await this.#reading.list(this, "range");
    const count = this.#rest === null ? this.#seen : await this.#count();
    return { type: "range", revision: this.#first?.revision ?? 0, kvs, count, more: this.#more };
  }

  async *pages(): AsyncGenerator<readonly KeyValue[]> {
    const { limit, keysOnly, sortTarget } = this.#request;
    let left = limit > 0 ? limit : Infinity;
    for await (const { kvs } of this.#ordered()) {
      const page = kvs.length > left ? kvs.slice(0, left) : kvs;
      const hidesValues = keysOnly && sortTarget === "value";
      yield hidesValues ? page.map((kv) => ({ ...kv, value: noValue })) : page;
      left -= kvs.length;
      if (left < 0) {
        this.#more = true;
        return;
      }
    }
  }

  #ordered(): AsyncIterable<Pick<Found, "kvs">> {
    const order = this.#wanted === 0 ? null : orderOf(this.#request);
    if (order === null) {
      return this.#scan(this.#request, this.#wanted);
    }
    return this.#request.sortTarget === "key" ? this.#scanBackwards() : this.#scanSorted(order);
  }

  /** Reads in the order of the keys, until `wanted` of them have passed the filters. */
  async *#scan(range: NamespaceRange, wanted: number): AsyncGenerator<Found> {
    const { keysOnly, sortTarget } = this.#request;
    for (let start: Uint8Array | null = range.start; start !== null;) {
      const limit = this.#hasFilter && wanted > 0 ? Infinity : wanted;
      const skipsValues = this.#omitsValues || (keysOnly && sortTarget !== "value");
      const page: Page = await this.#readPage(start, range.end, limit, skipsValues);
      const kvs = this.#hasFilter
        ? page.kvs.filter((kv) => matchesFilters(this.#request, kv))
        : page.kvs;
      yield { start, kvs };
      wanted -= kvs.length;
      start = wanted > 0 ? page.next : null;
    }
  }

  /** A shard scans only forwards, so record where each page begins, and reread them in reverse. */
  async *#scanBackwards(): AsyncGenerator<Pick<Found, "kvs">> {
    const starts: Uint8Array[] = [];
    let last: readonly KeyValue[] = [];
    for await (const { start, kvs } of this.#scan(this.#request, Infinity)) {
      if (kvs.length > 0) {
        starts.push(new Uint8Array(start));
        last = kvs;
      }
    }
    yield { kvs: last.toReversed() };
    let end = starts.pop() ?? null;
    for (const start of starts.reverse()) {
      const found: KeyValue[] = [];
      // Only the first page has keys that pass, unless later writes have moved its end.
      for await (const { kvs } of this.#scan({ start, end }, Infinity)) {
        found.push(...kvs);
      }
      yield { kvs: found.reverse() };
      end = start;
    }
  }

  /** Sorts in bounded memory: each pass scans the whole range and keeps the next window of keys. */
  async *#scanSorted(order: VersionOrder): AsyncGenerator<Pick<Found, "kvs">> {
    const { sortOrder, sortTarget } = this.#request;
    // Without an order or a filter, etcd sorts only the first keys, even by another target.
    const candidates = sortOrder !== "none" || this.#hasFilter ? Infinity : this.#wanted;
    for (let left = this.#wanted, after: KeyValue | null = null; left > 0;) {
      const window: SortWindow = new SortWindow(order, after, left);
      for await (const { kvs } of this.#scan(this.#request, candidates)) {
        window.add(kvs);
        const bytesMax = window.bytes > batchBytes ? this.#reading.reserveSort() : Infinity;
        if (window.bytes > bytesMax && sortTarget !== "value" && window.hasLargeValues) {
          this.#omitsValues = true;
          window.dropValues();
        }
        window.fit(bytesMax);
      }
      const sorted = window.finish();
      yield* this.#batches(sorted);
      left = window.isWhole ? 0 : left - sorted.length;
      after = sorted.at(-1) ?? null;
    }
  }

  async *#batches(sorted: readonly KeyValue[]): AsyncGenerator<Pick<Found, "kvs">> {
    let kvs: KeyValue[] = [];
    let bytes = 0;
    for (const kv of sorted) {
      const page = this.#omitsValues
        ? await this.#readPage(kv.key, keyAfter(kv.key), 1, false)
        : null;
      for (const whole of page?.kvs ?? [kv]) {
        kvs.push(whole);
        bytes += bytesOfVersion(whole);
      }
      if (bytes >= batchBytes) {
        yield { kvs };
        [kvs, bytes] = [[], 0];
        await this.#reading.pause();
      }
    }
    yield { kvs };
  }

  /**
   * Counts the keys in the range. The shard knows only the current count. For a past revision, this
   * subtracts the net growth since then, or scans the remaining keys if that is cheaper.
   */
  async #count(): Promise<number> {
    const { start, end } = this.#request;
    const first = this.#first;
    if (first === null || first.revision - first.at.revision > first.count) {
      while (this.#rest !== null) {
        await this.#readPage(this.#rest, end, Infinity, true);
      }
      return this.#seen;
    }
    const last = first.revision;
    let { count } = first;
    for (let from = first.at; from.revision <= last;) {
      await this.#reading.pause(0);
      const query = { type: "growth", start, end, from, last } as const;
      const growth = await this.#reading.ask(query, { revisionMin: last });
      [count, from] = [count - growth.created + growth.deleted, growth.next];
    }
    return count;
  }

  async #readPage(
    start: Uint8Array,
    end: Uint8Array | null,
    limit: number,
    keysOnly: boolean,
  ): Promise<Page> {
    if (this.#first !== null) {
      await this.#reading.pause();
    }
    const { at, revisionMin = 0 } = this.#readPoint;
    const { revision } = this.#request;
    const query = { type: "page", start, end, at, revision, limit, keysOnly } as const;
    const page = await this.#reading.ask(query, this.#readPoint);
    // The replica that a recovery has revived may lack revisions that the read has seen.
    if (at !== null && page.revision - revisionMin > jumpMin / 2) {
      const { compacted } = await this.#reading.ask(
        { type: "status" },
        { ...this.#readPoint, revisionMin: page.revision },
      );
      if (compacted > revisionMin) {
        throw new Refused("compacted");
      }
    }
    if (this.#first === null) {
      this.#first = { at: page.at, revision: page.revision, count: page.count };
      this.#readPoint = { at: page.at, revisionMin: page.revision };
    }
    if (start === this.#rest) {
      this.#seen += page.kvs.length;
      this.#rest = page.next;
    }
    for (const kv of page.kvs) {
      this.readBytes += bytesOfVersion(kv);
    }
    return page;
  }
}

function matchesFilters(request: RangeRequest, { modRevision, createRevision }: KeyValue): boolean {
  const isWithin = (value: number, min: number, max: number): boolean =>
    value >= min && (max === 0 || value <= max);
  return (
    isWithin(modRevision, request.modRevisionMin, request.modRevisionMax) &&
    isWithin(createRevision, request.createRevisionMin, request.createRevisionMax)
  );
}
