import { assert } from "../../../cluster/assert.ts";
import { metaShard, type ShardId } from "../../../cluster/types.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import type { ServiceError } from "../../base/api/errors.ts";
import {
  type EntryMark,
  type HeldPart,
  holdFreely,
  type WatchItem,
  type WatchPosition,
  type WatchPositions,
  type WatchRequest,
  type WatchStream,
} from "../../base/api/service.ts";
import type { KeyOwners, WatchReader } from "./reader.ts";
import { eventBytes, positionAfter, uncountedBytesMax } from "./changes.ts";
import { FeedSet } from "./feed-set.ts";
import type { ChangeSink, WatchHub } from "./hub.ts";
import { comparePositions } from "./positions.ts";
import type { WatchReserve } from "./reserve.ts";
import { type FeedReadOptions, type ShardFeed, tail } from "./shard-feed.ts";
import { StateSender } from "./state-sender.ts";

interface MergedStreamOptions {
  readonly request: WatchRequest;
  readonly access: WatchReader;
  readonly hub: Pick<WatchHub, "awaitShard">;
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

/** Why a watch cannot continue: it must send the whole state again, or it has ended. */
type Interruption = "reset" | "ended";

const uncounted: HeldPart = { hold: holdFreely, release: () => {} };
const nowhere: WatchPositions = new Map();

/**
 * The stream of one watch. It merges the changes of all shards of the watch, and gives each change
 * the positions from which a client can resume. The stream reads changes only when its reader asks
 * for the next item. A watch may first send the current state; see `StateSender`.
 */
export class MergedStream implements ChangeSink, WatchStream {
  readonly #options: MergedStreamOptions;
  #feeds: FeedSet;
  #interruption: Interruption | null = null;
  #mustTellState = false;
  #isProgressDue = false;
  #isRead = false;
  readonly #parts = new Map<ShardId | "page", HeldPart>();
  /** Size of the changes that were sent since the last filler. */
  #sentBytes = 0;
  /** The position of the reader within the chunk that is being sent. Null between two chunks. */
  #within: { readonly feed: ShardFeed; readonly position: WatchPosition } | null = null;
  #lastTold: WatchPositions = nowhere;
  /** Whether `#wake` was called since the last wait. */
  #isAwake = false;
  #resume: (() => void) | null = null;
  /** The shard whose last page of the state could not be read, or null. */
  #unread: ShardId | null = null;
  /** Number of consecutive checks at which a shard has delivered nothing. */
  #stalledChecks = 0;
  #failure: ServiceError | null = null;
  #isLive = false;

  constructor(options: MergedStreamOptions) {
    this.#options = options;
    this.#feeds = this.#newFeeds();
    options.request.signal.addEventListener("abort", this.#onAbort, { once: true });
    options.request.lost?.addEventListener("abort", this.#onAbort, { once: true });
  }

  [Symbol.asyncIterator](): AsyncIterator<WatchItem> {
    assert(!this.#isRead, "a watch has one reader");
    this.#isRead = true;
    return this.#items();
  }

  onChange(shard: ShardId, index: number): void {
    this.#feeds.get(shard)?.noticed(index);
    // A shard without a feed may be the taker of a move that the watch waits for.
    this.#wake();
  }

  onReplaced(shard: ShardId, index: number): void {
    this.#feeds.get(shard)?.replaced(index);
    this.#wake();
  }

  /** Handles a new cluster map, in which replicas and keys may have moved. */
  refresh(): void {
    for (const feed of this.#feeds.all) {
      feed.refresh();
    }
    this.#wake();
  }

  /**
   * Switches away from replicas that get no changes. Fails the stream if a shard has had no working
   * replica at more than `checksMax` consecutive calls, and the request asks for that. A watch that
   * has not been live yet does not wait for a lost shard.
   */
  checkHealth(isCurrent: WatchReader["isCurrent"], checksMax: number): void {
    const { access, request } = this.#options;
    const stalled = access.isReady
      ? (this.#feeds.checkHealth(isCurrent) ?? this.#unread)
      : metaShard;
    this.#stalledChecks = stalled === null ? 0 : this.#stalledChecks + 1;
    if (stalled === null) {
      return;
    }
    const isHopeless =
      !this.#isLive && access.isLost?.(stalled) === true && access.standsAlone?.(stalled) !== true;
    if ((isHopeless || this.#stalledChecks > checksMax) && request.failsIfStalled === true) {
      this.#failure = access.stallError(stalled);
      this.end();
    }
  }

  /** Sends the current position to the reader, if the position has changed since the last item. */
  progressDue(): void {
    this.#isProgressDue = true;
    this.#wake();
  }

  /** Tells the reader to discard its state, and sends the whole state again. */
  reset(): void {
    this.#interrupt("reset");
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
      while (this.#interruption !== "ended") {
        if (this.#pauses()) {
          await this.#woken();
          continue;
        }
        if (this.#interruption === "reset") {
          yield this.#reset();
        }
        if (this.#mustTellState) {
          yield* this.#tellState();
          continue;
        }
        this.#follow(this.#options.access.layout());
        const hasTold = yield* this.#sendChanges(this.#feeds.all);
        if (!this.#isLive && this.#interruption === null && this.#feeds.isServed) {
          this.#isLive = true;
          this.#options.request.onLive?.();
        }
        if (!hasTold && this.#interruption === null) {
          yield* this.#tellProgress();
          await this.#woken();
        }
      }
      if (this.#failure !== null) {
        throw this.#failure;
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
    const { after, initial } = request;
    if (after === null && !initial) {
      await this.#feeds.beginNow();
      if (this.#interruption === null) {
        yield this.#told({ type: "progress", positions: this.#positions() });
      }
      return;
    }
    this.#mustTellState = after === null;
    if (after !== null && (request.isForeign?.() || !(await this.#feeds.beginAfter(after)))) {
      this.#interrupt("reset");
    }
    this.#lastTold = after ?? nowhere;
  }

  /** Returns whether the watch must wait for its client. If so, it leaves its memory to others. */
  #pauses(): boolean {
    const room = this.#options.request.room?.() ?? null;
    if (room !== null) {
      [...this.#feeds.all].forEach((feed) => feed.dropChunk());
      void room.then(() => this.#wake());
    }
    return room !== null;
  }

  /** Restarts with the current shards. Returns the item that makes the reader drop its state. */
  #reset(): WatchItem {
    this.#feeds.close();
    this.#feeds = this.#newFeeds();
    this.#within = null;
    this.#interruption = null;
    this.#mustTellState = true;
    this.#options.counts.resets += 1;
    return { type: "reset", positions: nowhere };
  }

  async *#tellState(): AsyncGenerator<WatchItem> {
    const { request, access } = this.#options;
    yield* new StateSender({
      request,
      access,
      feeds: this.#feeds,
      held: () => this.#held("page"),
      released: () => this.#options.reserve.released(),
      isInterrupted: () => this.#interruption !== null,
      follow: (layout) => this.#follow(layout),
      sendChanges: (...what) => this.#sendChanges(...what),
      sendRecords: (events) => this.#sendRecords(events),
      pauses: () => this.#pauses(),
      woken: () => this.#woken(),
      onPage: (failed) => (this.#unread = failed),
    }).sendState();
    if (this.#interruption === null) {
      this.#mustTellState = false;
      yield this.#told({ type: "synced", positions: this.#positions() });
    }
  }

  /** Sends records in runs. A run has one record, or is so small that it needs no accounting. */
  *#sendRecords(events: readonly ChangeEvent[]): Generator<WatchItem> {
    for (let from = 0; from < events.length;) {
      if (this.#interruption !== null) {
        return;
      }
      const run: ChangeEvent[] = [];
      let bytes = 0;
      for (let event; (event = events[from]) !== undefined; from++) {
        if (run.length > 0 && bytes + eventBytes(event) > uncountedBytesMax) {
          break;
        }
        bytes += eventBytes(event);
        run.push(event);
      }
      this.#options.counts.events += run.length;
      this.#sentBytes += bytes;
      yield { type: "records", events: run, positions: nowhere };
    }
    yield* this.#tellFiller();
  }

  /** Passes the arc moves that the feeds have reached. Returns whether the map has no others. */
  #follow(layout: KeyOwners): boolean {
    const following = this.#feeds.follow(layout);
    if (following === "gone") {
      this.#interrupt("reset");
    }
    return following === "done";
  }

  /** Sends all available changes, one feed after the other. Returns false if there were none. */
  async *#sendChanges(
    feeds: Iterable<ShardFeed>,
    reading: (feed: ShardFeed) => FeedReadOptions = () => tail,
    selects: (key: Uint8Array) => boolean = () => true,
  ): AsyncGenerator<WatchItem, boolean> {
    let hasTold = false;
    for (const feed of feeds) {
      // Otherwise a watch that nobody reads would get a chunk of every shard.
      while (hasTold && !this.#mustTellState && this.#interruption === null && this.#pauses()) {
        await this.#woken();
      }
      const slice = this.#sliceFor(feed);
      if (slice !== null) {
        await slice;
      }
      if (this.#interruption !== null) {
        return true;
      }
      const wasWithin = feed.position.events > 0;
      const chunk = this.#feeds.take(feed, reading(feed));
      if (chunk === "gone") {
        this.#interrupt("reset");
        return true;
      }
      const { shard } = feed;
      const changes = chunk?.changes ?? [];
      const isWithin = feed.position.events > 0;
      if (wasWithin && !isWithin && changes.length === 0 && !this.#mustTellState) {
        // The last read has ended within an entry whose other changes do not match.
        const entry = { shard, hasMore: false };
        yield this.#told({ type: "progress", positions: this.#positions(), entry });
      }
      for (const [at, change] of changes.entries()) {
        if (this.#interruption !== null) {
          return true;
        }
        hasTold = true;
        this.#within = { feed, position: positionAfter(change) };
        if (selects(change.event.key)) {
          const next = changes[at + 1];
          const hasMore = next === undefined ? isWithin : next.index === change.index;
          yield this.#told(this.#change(change.event, { shard, hasMore }));
        }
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
    if (this.#sentBytes > uncountedBytesMax) {
      this.#sentBytes = 0;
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

  #change(event: ChangeEvent, entry: EntryMark): WatchItem {
    this.#options.counts.events += 1;
    this.#sentBytes += eventBytes(event);
    return { type: "change", event, positions: this.#positions(), entry };
  }

  #told(item: WatchItem): WatchItem {
    this.#lastTold = item.positions;
    return item;
  }

  #positions(): WatchPositions {
    if (this.#mustTellState) {
      return nowhere;
    }
    const positions = this.#feeds.positions();
    const within = this.#within;
    return within === null ? positions : positions.set(within.feed.shard, within.position);
  }

  #newFeeds(): FeedSet {
    const { access, hub, request } = this.#options;
    return new FeedSet({
      access,
      hub,
      wanted: { filter: request.filter, wantPrevious: request.wantPrevious },
      wake: () => this.#wake(),
      held: (shard) => this.#held(shard),
      // The reader's id must not keep naming a shard that will be deleted.
      onRegrouped: () => this.progressDue(),
    });
  }

  #interrupt(reason: Interruption): void {
    if (this.#interruption !== "ended") {
      this.#interruption = reason;
    }
    this.#wake();
  }

  #close(): void {
    this.#options.request.signal.removeEventListener("abort", this.#onAbort);
    this.#feeds.close();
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
