import type { ShardId } from "../../../cluster/types.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { keyAfter } from "../../../storage/disk/key-ranges.ts";
import type { HeldPart, WatchItem, WatchRequest } from "../../base/api/service.ts";
import type { KeyOwners, PageRequester, ScanPage, WatchReader } from "./reader.ts";
import type { FeedSet, StateObserver } from "./feed-set.ts";
import { type WatchRange, rangesOf } from "./filter.ts";
import type { WatchedMove } from "./moves.ts";
import { positionAt } from "./positions.ts";
import { chunkBytesMax, type FeedReadOptions, type ShardFeed, tail } from "./shard-feed.ts";

/** The stream for which a `StateSender` works. */
export interface StateSenderOptions {
  readonly request: WatchRequest;
  readonly access: WatchReader;
  readonly feeds: FeedSet;
  /** Returns the counter of the memory for the current page. */
  readonly held: () => HeldPart;
  /** Resolves when there may be room for a page again. */
  readonly released: () => Promise<void>;
  readonly isInterrupted: () => boolean;
  /** Passes the moves of a map, or interrupts the stream. Returns whether all have been passed. */
  readonly follow: (layout: KeyOwners) => boolean;
  /** Sends the available changes of the selected keys. Returns false if there were none. */
  readonly sendChanges: (
    feeds: Iterable<ShardFeed>,
    reading: (feed: ShardFeed) => FeedReadOptions,
    selects: (key: Uint8Array) => boolean,
  ) => AsyncGenerator<WatchItem, boolean>;
  readonly sendRecords: (events: readonly ChangeEvent[]) => Generator<WatchItem>;
  /** Returns whether the client has no room for more. `woken` resolves when it has. */
  readonly pauses: () => boolean;
  /** Resolves when a feed or the map may have something new. */
  readonly woken: () => Promise<void>;
  /** Called after each attempt to read a page: with its shard if that has failed, or with null. */
  readonly onPage: (failed: ShardId | null) => void;
}

/** One reading of all watched ranges in one shard. */
interface Pass {
  readonly shard: ShardId;
  /** The ranges that remain. */
  readonly ranges: WatchRange[];
  hasBegun: boolean;
  /** Whether the shard may have received keys that belong to an earlier page and were not sent. */
  hasGaps: boolean;
}

const pageItemsMax = 1000;

/**
 * Sends the current state to one watch, shard by shard in pages. Each page is read at a later log
 * index than the previous one. Before a page, it sends the changes up to the index of this page for
 * the keys of earlier pages. So after each page, all records that were sent are consistent at one
 * index. This needs memory for one page only, and no snapshot stays open for a slow reader. (The
 * method is that of DBLog, Netflix 2019, with log indexes as watermarks.)
 *
 * A shard that receives arcs from an unfinished shard is read again, without the sent keys.
 */
export class StateSender implements StateObserver {
  readonly #options: StateSenderOptions;
  readonly #sent = new SentKeys();
  /** The shards whose keys have all been sent, as of the last move that the feeds have passed. */
  readonly #finished = new Set<ShardId>();
  #pass: Pass | null = null;
  /** Expected size of the next page. It grows if the client had no room for a larger page. */
  #pageBytes = chunkBytesMax;
  /** Whether the client had no room for the last page. */
  #lackedRoom = false;

  constructor(options: StateSenderOptions) {
    this.#options = options;
  }

  /** Sends the whole state, unless the stream is interrupted. The feeds continue after it. */
  async *sendState(): AsyncGenerator<WatchItem> {
    const { access, feeds, isInterrupted } = this.#options;
    feeds.observer = this;
    while (!isInterrupted()) {
      const layout = access.layout();
      yield* this.#catchUp(layout, null);
      const shard = feeds.ownersIn(layout).find((owner) => !this.#finished.has(owner));
      if (shard === undefined) {
        break;
      }
      yield* this.#tellShard(shard);
      this.#options.onPage(null);
    }
    feeds.observer = null;
  }

  onMove({ from, to }: WatchedMove): void {
    if (!this.#finished.has(from)) {
      this.onRemoved(to);
    }
  }

  onRemoved(shard: ShardId): void {
    this.#finished.delete(shard);
    if (this.#pass?.shard === shard) {
      this.#pass.hasGaps ||= this.#pass.hasBegun;
    }
  }

  async *#tellShard(shard: ShardId): AsyncGenerator<WatchItem> {
    const { access, request, feeds, isInterrupted, sendChanges } = this.#options;
    const pass = { shard, ranges: [...rangesOf(request.filter)], hasBegun: false, hasGaps: false };
    this.#pass = pass;
    while (!isInterrupted() && feeds.ownersIn(access.layout()).includes(shard)) {
      if (this.#options.pauses()) {
        await this.#options.woken();
        continue;
      }
      const hasTold = yield* this.#sendNextPage(pass);
      if (pass.ranges.length === 0) {
        if (!pass.hasGaps) {
          this.#finished.add(shard);
        }
        return;
      }
      if (hasTold) {
        const others = [...feeds.all].filter((feed) => feed.shard !== shard);
        yield* sendChanges(others, () => tail, this.#isSent);
      }
    }
  }

  readonly #isSent = (key: Uint8Array): boolean => this.#sent.has(key);

  /**
   * Sends the first page of the remaining ranges, and removes its keys from them. Returns false if
   * it must be tried again. Each page has a generator of its own, because a waiting generator keeps
   * its variables alive.
   */
  async *#sendNextPage(pass: Pass): AsyncGenerator<WatchItem, boolean> {
    const { access, feeds, held, isInterrupted, sendRecords } = this.#options;
    const { shard, ranges } = pass;
    const [range] = ranges;
    // A reader that is cut off reads its own replica, which may be behind the previous page.
    const since = feeds.get(shard)?.position.index ?? 0;
    const page = range === undefined ? null : await this.#page(shard, range);
    const layout = access.layout();
    const fits = page !== null && page.appliedIndex >= since && isOf(layout, shard, page);
    this.#options.onPage(fits || this.#lackedRoom ? null : shard);
    if (range === undefined || !fits) {
      // Hold nothing while waiting, so that the watches of a client cannot block each other.
      held().release();
      [...feeds.all].forEach((feed) => feed.dropChunk());
      await (this.#lackedRoom ? this.#options.released() : access.pause(shard));
      return false;
    }
    yield* this.#catchUp(layout, { shard, index: page.appliedIndex });
    yield* sendRecords(this.#unsentOf(page));
    // The reader has received the page.
    held().release();
    if (isInterrupted()) {
      return false;
    }
    const feed = feeds.get(shard);
    if (feed === undefined) {
      feeds.add(shard, positionAt(page.appliedIndex));
    } else {
      feed.dropChunk();
    }
    const last = page.items.at(-1);
    const rest = page.more && last !== undefined ? [{ ...range, start: keyAfter(last.key) }] : [];
    this.#sent.add(layout, shard, { start: range.start, end: rest[0]?.start ?? range.end });
    ranges.splice(0, 1, ...rest);
    pass.hasBegun = true;
    return true;
  }

  #unsentOf({ items }: ScanPage): readonly ChangeEvent[] {
    return items
      .filter(({ key }) => !this.#sent.has(key))
      .map(({ key, record }) => {
        return { kind: "put", key, record, previous: null, revision: record.modRevision };
      });
  }

  /** Reads a page. Resolves to null if the client has no room, or if no replica has answered. */
  async #page(shard: ShardId, { start, end }: WatchRange): Promise<ScanPage | null> {
    const { access, request } = this.#options;
    const limits = { limit: pageItemsMax, bytesMax: chunkBytesMax, keysOnly: false };
    // Reserve the expected size of the page first. Otherwise thousands of watches of a client that
    // has reached its limit would read pages again and again, only to discard them.
    const held = this.#options.held();
    const hold: PageRequester["hold"] = (bytes) => {
      const missingBytes = Math.max(0, bytes - this.#pageBytes);
      this.#pageBytes += missingBytes;
      const refusal = missingBytes === 0 ? null : held.hold(missingBytes);
      this.#lackedRoom = refusal !== null;
      return refusal;
    };
    const query = { type: "scan", start, end, ...limits } as const;
    const reader = { signal: request.signal, hold };
    this.#lackedRoom = held.hold(this.#pageBytes) !== null;
    const page = this.#lackedRoom ? null : await access.scan(shard, query, reader);
    this.#pageBytes = page === null ? this.#pageBytes : chunkBytesMax;
    return page;
  }

  /**
   * Sends the changes of sent keys until the moves of a map have been passed, and until the feed of
   * a page's shard has reached that page.
   */
  async *#catchUp(
    layout: KeyOwners,
    page: { readonly shard: ShardId; readonly index: number } | null,
  ): AsyncGenerator<WatchItem> {
    const { feeds, isInterrupted, follow, sendChanges, woken } = this.#options;
    const untilOf = ({ shard }: ShardFeed): number | null =>
      shard === page?.shard ? page.index : null;
    const reading = (feed: ShardFeed): FeedReadOptions => {
      return { isUrgent: true, until: untilOf(feed) ?? Infinity };
    };
    while (!isInterrupted()) {
      const isFollowed = follow(layout);
      const due = [...feeds.all].filter(
        (feed) =>
          feed.position.index < (untilOf(feed) ?? 0) ||
          (!isFollowed && feeds.hasMoved(feed.shard, layout)),
      );
      if (isFollowed && due.length === 0) {
        return;
      }
      if (!(yield* sendChanges(due, reading, this.#isSent))) {
        await woken();
      }
    }
  }
}

/** Returns whether a page was read while its shard had the arcs that a map assigns to it. */
function isOf(layout: KeyOwners, shard: ShardId, { lastMove = 0 }: ScanPage): boolean {
  return lastMove === layout.lastMoves.get(shard);
}

/** The ranges that were sent of each shard while the cluster had one ring. */
interface Period {
  readonly layout: KeyOwners;
  readonly ranges: Map<ShardId, WatchRange[]>;
}

/**
 * The keys that the pages of a watch's state have covered, whether they existed or not. A page
 * covers those keys of its range that its shard owned then, wherever they are now.
 */
class SentKeys {
  readonly #periods: Period[] = [];

  /** Adds a page. It must follow the previous page of its shard, or be the shard's first again. */
  add(layout: KeyOwners, shard: ShardId, range: WatchRange): void {
    let period = this.#periods.at(-1);
    if (period?.layout.lastMove !== layout.lastMove) {
      period = { layout, ranges: new Map() };
      this.#periods.push(period);
    }
    const ranges = period.ranges.get(shard) ?? [];
    period.ranges.set(shard, ranges);
    const last = ranges.at(-1);
    if (last !== undefined && last.end !== null && Buffer.compare(last.end, range.start) <= 0) {
      ranges[ranges.length - 1] = { start: last.start, end: range.end };
    } else {
      ranges.push(range);
    }
  }

  /** Returns whether a page has covered a watched key. */
  has(key: Uint8Array): boolean {
    const covers = ({ start, end }: WatchRange): boolean =>
      Buffer.compare(start, key) <= 0 && (end === null || Buffer.compare(key, end) < 0);
    return this.#periods.some(({ layout, ranges }) =>
      ranges.get(layout.shardOf(key))?.some(covers),
    );
  }
}
