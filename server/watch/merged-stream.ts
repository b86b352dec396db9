import { assert } from "../../cluster/assert.ts";
import { metaShard, type ShardId } from "../../cluster/types.ts";
import type { ChangeEvent } from "../../storage/commands/commands.ts";
import type { ScanItem } from "../../storage/commands/queries.ts";
import { keyAfter } from "../../storage/disk/key-ranges.ts";
import {
  type HeldPart,
  holdFreely,
  type WatchItem,
  type WatchPosition,
  type WatchPositions,
  type WatchRequest,
  type WatchStream,
} from "../api/service.ts";
import type { PageReader, ScanPage, WatchAccess } from "./access.ts";
import { chunkBytesMax, ShardFeed } from "./shard-feed.ts";
import { eventBytes, positionAfter, uncountedBytesMax, type Wanted } from "./changes.ts";
import { type KeyRange, rangesOf, selectorsOf } from "./filter.ts";
import type { ChangeSink } from "./hub.ts";
import { comparePositions, positionAt } from "./positions.ts";
import type { WatchReserve } from "./reserve.ts";

/** The dependencies and limits of one watch. */
export interface MergedStreamOptions {
  readonly request: WatchRequest;
  readonly access: WatchAccess;
  readonly reserve: WatchReserve;
  /** Counts that all watches of a node share. */
  readonly counts: WatchCounts;
  /** Called once when the watch has ended for any reason. */
  readonly onEnd: () => void;
}

/** Counts of all watches since the start of the node. */
export interface WatchCounts {
  /** Number of changes and of records of the initial state that readers have received. */
  events: number;
  /** Number of times that a watch had to send the whole state again. */
  resets: number;
}

/**
 * Reasons for which a watch cannot send the next change: it must send the whole state again, or it
 * has ended.
 */
type Interruption = "reset" | "ended";

const pageItemsMax = 1000;
const uncounted: HeldPart = { hold: holdFreely, release: () => {} };
const nowhere: WatchPositions = new Map();

/**
 * The stream of one watch. It merges the changes of all shards of the watch, and gives each change
 * the positions from which a client can resume. The stream reads changes only when its reader asks
 * for the next item.
 *
 * A watch may first send the current state. The stream sends it shard by shard in pages, and each
 * page is read at a later log index than the previous one. Before the stream sends a page, it sends
 * the changes up to the index of this page for the keys of earlier pages. So after each page, all
 * records that were sent are consistent at one index. This needs memory for one page only, and no
 * snapshot stays open for a slow reader. (The method is that of DBLog, Netflix 2019, with log
 * indexes as watermarks.)
 */
export class MergedStream implements ChangeSink, WatchStream {
  readonly #options: MergedStreamOptions;
  readonly #wanted: Wanted;
  /**
   * The source of changes for each shard, in ascending order of the shards. Empty until this node
   * knows the shards.
   */
  #feeds: ReadonlyMap<ShardId, ShardFeed> = new Map();
  #interruption: Interruption | null = null;
  #mustTellState = false;
  #isProgressDue = false;
  #isRead = false;
  readonly #parts = new Map<ShardId | "page", HeldPart>();
  /** Size of the changes that were sent since the last filler. */
  #toldBytes = 0;
  /** The position of the reader within the chunk that is being sent. Null between two chunks. */
  #within: { readonly feed: ShardFeed; readonly position: WatchPosition } | null = null;
  #lastTold: WatchPositions = nowhere;
  /** Whether `#wake` was called since the last wait. */
  #isAwake = false;
  #resume: (() => void) | null = null;

  constructor(options: MergedStreamOptions) {
    this.#options = options;
    const { request } = options;
    this.#wanted = { filter: request.filter, wantPrevious: request.wantPrevious };
    request.signal.addEventListener("abort", this.#onAbort, { once: true });
  }

  [Symbol.asyncIterator](): AsyncIterator<WatchItem> {
    assert(!this.#isRead, "a watch has one reader");
    this.#isRead = true;
    return this.#items();
  }

  onChange(shard: ShardId, index: number): void {
    this.#feeds.get(shard)?.noticed(index);
  }

  onReplaced(shard: ShardId, index: number): void {
    this.#feeds.get(shard)?.replaced(index);
  }

  /**
   * Handles a new cluster map. If keys have moved between shards, the stream sends the whole state
   * again. Otherwise the feeds check whether their replicas have moved.
   */
  refresh(): void {
    if (this.#feeds.size === 0) {
      return;
    }
    const shards = this.#shards();
    if (shards.length !== this.#feeds.size || !shards.every((shard) => this.#feeds.has(shard))) {
      this.#interrupt("reset");
    }
    this.#feeds.forEach((feed) => feed.refresh());
  }

  /** Sends the current position to the reader, if the position has changed since the last item. */
  progressDue(): void {
    this.#isProgressDue = true;
    this.#wake();
  }

  /** Ends the stream. Later calls have no effect. */
  end(): void {
    if (this.#interruption !== "ended") {
      this.#interrupt("ended");
      this.#close();
      this.#options.onEnd();
    }
  }

  readonly #onAbort = (): void => this.end();

  async *#items(): AsyncGenerator<WatchItem> {
    try {
      yield* this.#begin();
      for (;;) {
        if (this.#interruption === "ended") {
          return;
        }
        if (this.#interruption === "reset") {
          yield this.#reset();
        }
        if (this.#mustTellState) {
          yield* this.#tellState();
        } else if (!(yield* this.#tellChanges(this.#feeds.values()))) {
          yield* this.#tellProgress();
          await this.#woken();
        }
      }
    } finally {
      this.end();
      this.#parts.forEach((part) => part.release());
    }
  }

  async *#begin(): AsyncGenerator<WatchItem> {
    const { access, request } = this.#options;
    // Wait for the cluster map instead of refusing the watch, because a browser's EventSource does
    // not reconnect after an error.
    while (!access.isReady && this.#interruption === null) {
      await access.pause(metaShard);
    }
    if (this.#interruption !== null) {
      return;
    }
    this.#feeds = this.#newFeeds();
    const { after, initial } = request;
    if (after === null && !initial) {
      await Promise.all([...this.#feeds.values()].map((feed) => feed.seekNow()));
      if (this.#interruption === null) {
        yield this.#told({ type: "progress", positions: this.#positions() });
      }
      return;
    }
    this.#mustTellState = after === null;
    for (const [shard, feed] of this.#feeds) {
      const position = after?.get(shard);
      if (position !== undefined) {
        feed.seek(position);
      } else if (after !== null) {
        this.#interrupt("reset");
      }
    }
    this.#lastTold = after ?? nowhere;
  }

  /**
   * Starts again with the current shards, and returns the item that tells the reader to discard its
   * state.
   */
  #reset(): WatchItem {
    this.#feeds.forEach((feed) => feed.close());
    this.#feeds = this.#newFeeds();
    this.#within = null;
    this.#interruption = null;
    this.#mustTellState = true;
    this.#options.counts.resets += 1;
    return { type: "reset", positions: nowhere };
  }

  async *#tellState(): AsyncGenerator<WatchItem> {
    const finished: ShardFeed[] = [];
    for (const feed of this.#feeds.values()) {
      yield* this.#tellShard(feed, finished);
      if (this.#interruption !== null) {
        return;
      }
      finished.push(feed);
    }
    this.#mustTellState = false;
    yield this.#told({ type: "synced", positions: this.#positions() });
  }

  /**
   * Sends the current state of one shard.
   *
   * @param finished the shards whose state is complete. Their new changes are sent between the
   *   pages
   */
  async *#tellShard(feed: ShardFeed, finished: readonly ShardFeed[]): AsyncGenerator<WatchItem> {
    const ranges = [...rangesOf(this.#wanted.filter)];
    for (let isFirst = true; ranges.length > 0 && this.#interruption === null; isFirst = false) {
      yield* this.#tellNextPage(feed, ranges, isFirst);
      if (ranges.length > 0) {
        yield* this.#tellChanges(finished);
      }
    }
  }

  /**
   * Sends the first page of `ranges`, and removes its keys from them. Each page has a generator of
   * its own, because a waiting generator keeps its variables alive.
   */
  async *#tellNextPage(
    feed: ShardFeed,
    ranges: KeyRange[],
    isFirst: boolean,
  ): AsyncGenerator<WatchItem> {
    const [range] = ranges;
    const page = range && (await this.#page(feed.shard, range));
    if (range === undefined || page === undefined || page === null) {
      return;
    }
    if (!isFirst) {
      yield* this.#tellChangesUpTo(feed, page.appliedIndex, range.start);
    }
    yield* this.#tellPage(page.items);
    yield* this.#tellFiller();
    // The reader has received the page.
    this.#held("page").release();
    if (this.#interruption !== null) {
      return;
    }
    feed.seek(positionAt(page.appliedIndex));
    const last = page.items.at(-1);
    if (page.more && last !== undefined) {
      ranges[0] = { ...range, start: keyAfter(last.key) };
    } else {
      ranges.shift();
    }
  }

  /** Reads the next page of the state. Resolves to null if the stream is interrupted. */
  async #page(shard: ShardId, { start, end }: KeyRange): Promise<ScanPage | null> {
    const { access, request } = this.#options;
    const limits = { limit: pageItemsMax, bytesMax: chunkBytesMax, keysOnly: false };
    // Reserve the expected size of the page first. Otherwise thousands of watches of a client that
    // has reached its limit would read pages again and again, only to discard them.
    let expectedBytes = chunkBytesMax;
    const held = this.#held("page");
    const hold: PageReader["hold"] = (bytes) => {
      const missingBytes = Math.max(0, bytes - expectedBytes);
      expectedBytes += missingBytes;
      return missingBytes === 0 ? null : held.hold(missingBytes);
    };
    const reader = { signal: request.signal, hold };
    while (this.#interruption === null) {
      const query = { type: "scan", start, end, ...limits } as const;
      const page =
        held.hold(expectedBytes) === null ? await access.scan(shard, query, reader) : null;
      if (page !== null) {
        return page;
      }
      // Hold nothing while waiting, so that the watches of a client cannot block each other.
      held.release();
      this.#feeds.forEach((feed) => feed.dropChunk());
      await access.pause(shard);
    }
    return null;
  }

  async *#tellPage(items: readonly ScanItem[]): AsyncGenerator<WatchItem> {
    for (const { key, record } of items) {
      if (this.#interruption !== null) {
        return;
      }
      const revision = record.modRevision;
      const event: ChangeEvent = { kind: "put", key, record, previous: null, revision };
      yield this.#change(event, nowhere);
    }
  }

  /**
   * Sends the changes up to `index` of all keys below `end`. These keys belong to earlier pages,
   * which were read at the position of the feed.
   */
  async *#tellChangesUpTo(
    feed: ShardFeed,
    index: number,
    end: Uint8Array,
  ): AsyncGenerator<WatchItem> {
    while (this.#interruption === null && feed.position.index < index) {
      const slice = this.#sliceFor(feed);
      if (slice !== null) {
        await slice;
      }
      const chunk = feed.take({ hurries: true });
      if (chunk === "gone") {
        this.#interrupt("reset");
        return;
      }
      for (const { index: at, event } of chunk?.changes ?? []) {
        if (at <= index && Buffer.compare(event.key, end) < 0 && this.#interruption === null) {
          yield this.#change(event, nowhere);
        }
      }
      if (chunk === null && feed.position.index < index) {
        await this.#woken();
      }
    }
  }

  /** Sends all available changes, one feed after the other. Returns false if there were none. */
  async *#tellChanges(feeds: Iterable<ShardFeed>): AsyncGenerator<WatchItem, boolean> {
    let hasTold = false;
    for (const feed of feeds) {
      const slice = this.#sliceFor(feed);
      if (slice !== null) {
        await slice;
      }
      if (this.#interruption !== null) {
        return true;
      }
      const chunk = feed.take();
      if (chunk === "gone") {
        this.#interrupt("reset");
        return true;
      }
      for (const change of chunk?.changes ?? []) {
        if (this.#interruption !== null) {
          return true;
        }
        hasTold = true;
        this.#within = { feed, position: positionAfter(change) };
        yield this.#told(this.#change(change.event, this.#positions()));
      }
      if (this.#interruption === null) {
        this.#within = null;
      }
    }
    yield* this.#tellFiller();
    return hasTold;
  }

  /**
   * Resolves when a feed may be read. Returns null if it may be read at once. Do not await null:
   * all watches of a change would then continue before the first one has used any time.
   */
  #sliceFor(feed: ShardFeed): Promise<void> | null {
    return feed.readsHere ? (this.#options.request.nextSlice?.() ?? null) : null;
  }

  *#tellFiller(): Generator<WatchItem> {
    if (this.#toldBytes > uncountedBytesMax) {
      this.#toldBytes = 0;
      yield { type: "filler", positions: nowhere };
    }
  }

  /** Returns the counter of the memory for the current page, or for the changes of a shard. */
  #held(of: ShardId | "page"): HeldPart {
    const { request, reserve } = this.#options;
    const held = this.#parts.get(of) ?? reserve.extend(request.part?.() ?? uncounted);
    this.#parts.set(of, held);
    return held;
  }

  *#tellProgress(): Generator<WatchItem> {
    if (!this.#isProgressDue) {
      return;
    }
    this.#isProgressDue = false;
    const positions = this.#positions();
    for (const [shard, position] of positions) {
      const told = this.#lastTold.get(shard);
      if (told === undefined || comparePositions(told, position) < 0) {
        yield this.#told({ type: "progress", positions });
        return;
      }
    }
  }

  #change(event: ChangeEvent, positions: WatchPositions): WatchItem {
    this.#options.counts.events += 1;
    this.#toldBytes += eventBytes(event);
    return { type: "change", event, positions };
  }

  #told(item: WatchItem): WatchItem {
    this.#lastTold = item.positions;
    return item;
  }

  #positions(): WatchPositions {
    if (this.#mustTellState) {
      return nowhere;
    }
    const positions = new Map<ShardId, WatchPosition>();
    for (const [shard, feed] of this.#feeds) {
      const position = this.#within?.feed === feed ? this.#within.position : feed.position;
      positions.set(shard, position);
    }
    return positions;
  }

  #shards(): readonly ShardId[] {
    const { access, request } = this.#options;
    const shards = selectorsOf(request.filter).map((selector) =>
      selector.type === "key" ? access.shardOf(selector.key) : null,
    );
    return shards.every((shard) => shard !== null)
      ? [...new Set(shards)].sort((a, b) => a - b)
      : access.shards();
  }

  #newFeeds(): ReadonlyMap<ShardId, ShardFeed> {
    const { access } = this.#options;
    const wake = (): void => this.#wake();
    return new Map(
      this.#shards().map((shard) => [
        shard,
        new ShardFeed({ shard, wanted: this.#wanted, access, wake, held: () => this.#held(shard) }),
      ]),
    );
  }

  #interrupt(reason: Interruption): void {
    if (this.#interruption !== "ended") {
      this.#interruption = reason;
    }
    this.#wake();
  }

  #close(): void {
    this.#options.request.signal.removeEventListener("abort", this.#onAbort);
    this.#feeds.forEach((feed) => feed.close());
  }

  #wake(): void {
    this.#isAwake = true;
    this.#resume?.();
  }

  /** Resolves when `#wake` is called, or at once if it was called since the last wait. */
  async #woken(): Promise<void> {
    if (!this.#isAwake) {
      await new Promise<void>((resolve) => (this.#resume = resolve));
      this.#resume = null;
    }
    this.#isAwake = false;
  }
}
