import { noValue } from "../../../storage/namespace/history.ts";
import type { AnswerTo } from "../../../storage/namespace/messages.ts";
import {
  bytesOfVersion,
  type KeyAnswer,
  type KeyRange,
  type KeyValue,
  type Position,
  type RangeRequest,
} from "../../../storage/namespace/requests.ts";
import { ServiceError } from "../../api/errors.ts";
import type { RequestContext } from "../../api/service.ts";
import type { Freshness, NamespaceShard } from "./namespace-shard.ts";

type Page = AnswerTo<"page">;

/** The answer to a `RangeRequest`. */
export type RangeAnswer = Extract<KeyAnswer, { type: "range" }>;

/** The state that a range reads. Without `at`, the revision in the request decides. */
export interface Moment extends Freshness {
  readonly at: Position | null;
}

/** Size of an answer that the reservation of every request covers. */
const freeBytes = 8 * 1024;

/** Returns a request for all versions in a range. */
export function plainRange({ start, end }: KeyRange): RangeRequest {
  const options = { isSerializable: false, keysOnly: false, countOnly: false };
  const filters = { modRevisionMin: 0, modRevisionMax: 0 };
  const order = { sortOrder: "none", sortTarget: "key" } as const;
  const rest = { revision: 0, limit: 0, createRevisionMin: 0, createRevisionMax: 0 };
  return { type: "range", start, end, ...options, ...filters, ...order, ...rest };
}

/**
 * Reads a range page by page, at the moment of its first page. The answer is whole, or the read
 * fails because the client may not hold that much memory.
 */
export class RangeRead {
  readonly #shard: NamespaceShard;
  readonly #request: RangeRequest;
  readonly #context: RequestContext;
  readonly #order: ((a: KeyValue, b: KeyValue) => number) | null;
  /** Number of keys to keep. One more than the limit tells whether more follow. */
  readonly #kept: number;
  #kvs: KeyValue[] = [];
  #heldBytes = freeBytes;
  #bytes = 0;

  constructor(shard: NamespaceShard, request: RangeRequest, context: RequestContext) {
    this.#shard = shard;
    this.#request = request;
    this.#context = context;
    this.#order = orderOf(request);
    this.#kept = request.countOnly ? 0 : request.limit > 0 ? request.limit + 1 : Infinity;
  }

  async run(moment: Moment): Promise<RangeAnswer> {
    const { start, limit, keysOnly, sortOrder, sortTarget } = this.#request;
    const needsValues = !keysOnly || sortTarget === "value";
    const hasFilter = filtersOf(this.#request).some((bound) => bound !== 0);
    // Without an order or a filter, etcd sorts only the first keys, even by another target.
    const readsAll = this.#kept > 0 && this.#order !== null && (sortOrder !== "none" || hasFilter);
    const wanted = (): number => (readsAll ? Infinity : this.#kept - this.#kvs.length);
    const size = (): number => (hasFilter && wanted() > 0 ? Infinity : wanted());
    const first = await this.#page(start, moment, size(), !needsValues);
    let [page, seen] = [first, this.#add(first)];
    while (page.next !== null && wanted() > 0) {
      page = await this.#nextPage(page.next, first, size(), !needsValues);
      seen += this.#add(page);
    }
    const count = page.next === null ? seen : await this.#count(first, page.next, seen);
    this.#trim();
    const more = limit > 0 && this.#kvs.length > limit;
    const kvs = more ? this.#kvs.slice(0, limit) : this.#kvs;
    const shown = keysOnly && needsValues ? kvs.map((kv) => ({ ...kv, value: noValue })) : kvs;
    return { type: "range", revision: first.revision, kvs: shown, count, more };
  }

  /** Returns the number of keys in the page. */
  #add({ kvs }: Page): number {
    const [modMin, modMax, createMin, createMax] = filtersOf(this.#request);
    const isWithin = (value: number, min = 0, max = 0): boolean =>
      value >= min && (max === 0 || value <= max);
    for (const kv of kvs) {
      const isNew = isWithin(kv.modRevision, modMin, modMax);
      if (isNew && isWithin(kv.createRevision, createMin, createMax)) {
        this.#kvs.push(kv);
        this.#bytes += bytesOfVersion(kv);
      }
    }
    if (this.#kvs.length > 2 * this.#kept) {
      this.#trim();
      this.#bytes = this.#kvs.reduce((sum, kv) => sum + bytesOfVersion(kv), 0);
    }
    const refusal =
      this.#bytes > this.#heldBytes && this.#context.hold(this.#bytes - this.#heldBytes);
    if (refusal) {
      throw refusal;
    }
    this.#heldBytes = Math.max(this.#heldBytes, this.#bytes);
    return kvs.length;
  }

  #trim(): void {
    if (this.#order !== null) {
      this.#kvs.sort(this.#order);
    }
    this.#kvs.length = Math.min(this.#kvs.length, this.#kept);
  }

  /**
   * The shard knows only the present count. For the past, this corrects it by the changes since
   * then, or counts the remaining keys if they are fewer.
   */
  async #count(first: Page, rest: Uint8Array, seen: number): Promise<number> {
    const { start, end } = this.#request;
    const last = first.revision;
    if (last - first.at.revision > first.count) {
      for (let next: Uint8Array | null = rest; next !== null;) {
        const page = await this.#nextPage(next, first, Infinity, true);
        [seen, next] = [seen + page.kvs.length, page.next];
      }
      return seen;
    }
    let { count } = first;
    for (let from = first.at; from.revision <= last;) {
      await this.#pause();
      const query = { type: "growth", start, end, from, last } as const;
      const growth = await this.#shard.ask(query, { revisionMin: last }, this.#context);
      [count, from] = [count - growth.created + growth.deleted, growth.next];
    }
    return count;
  }

  async #nextPage(start: Uint8Array, first: Page, limit: number, keysOnly: boolean): Promise<Page> {
    await this.#pause();
    return this.#page(start, { at: first.at, revisionMin: first.revision }, limit, keysOnly);
  }

  #page(start: Uint8Array, moment: Moment, limit: number, keysOnly: boolean): Promise<Page> {
    const { end, revision } = this.#request;
    const query = { type: "page", start, end, at: moment.at, revision, limit, keysOnly } as const;
    return this.#shard.ask(query, moment, this.#context);
  }

  async #pause(): Promise<void> {
    await this.#shard.pause();
    if (this.#context.signal?.aborted === true) {
      throw new ServiceError("request_timeout", "the client has left before its range was read");
    }
  }
}

function filtersOf(request: RangeRequest): readonly number[] {
  const { modRevisionMin, modRevisionMax, createRevisionMin, createRevisionMax } = request;
  return [modRevisionMin, modRevisionMax, createRevisionMin, createRevisionMax];
}

/** Returns null for the order of the pages. Equal versions stay in that order. */
function orderOf(request: RangeRequest): ((a: KeyValue, b: KeyValue) => number) | null {
  const { sortOrder, sortTarget: target } = request;
  const sign = sortOrder === "descend" ? -1 : 1;
  if (target === "key" && sign === 1) {
    return null;
  }
  return target === "key" || target === "value"
    ? (a, b) => sign * Buffer.compare(a[target], b[target])
    : (a, b) => sign * (a[target] - b[target]);
}
