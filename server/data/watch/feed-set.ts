import { metaShard, type ShardId } from "../../../cluster/types.ts";
import type { HeldPart, WatchPosition, WatchPositions } from "../../base/api/service.ts";
import type { KeyOwners, WatchReader } from "./reader.ts";
import type { ChangeChunk, WantedChanges } from "./changes.ts";
import { exactKeysOf } from "./filter.ts";
import type { WatchHub } from "./hub.ts";
import { lastMoveOf, remembersSince, type WatchedMove } from "./moves.ts";
import { positionAt } from "./positions.ts";
import { type FeedReadOptions, ShardFeed, type ShardFeedOptions } from "./shard-feed.ts";

interface FeedSetOptions {
  readonly access: WatchReader;
  readonly hub: Pick<WatchHub, "awaitShard">;
  readonly wanted: WantedChanges;
  /** Called when `take` or `follow` may get further. */
  readonly wake: () => void;
  readonly held: (shard: ShardId) => HeldPart;
  /** Called when a move has added or removed a feed. */
  readonly onRegrouped: () => void;
}

/** Follows the feeds of a watch that has not sent the whole state yet. */
export interface StateObserver {
  /** Called when the watch has passed a move of watched keys. */
  onMove(move: WatchedMove): void;
  onRemoved(shard: ShardId): void;
}

/**
 * The result of following the moves of a map. `waiting`: a feed must first read on. `gone`: some
 * changes cannot be found.
 */
export type FollowResult = "done" | "waiting" | "gone";

/** A move counts as that of another cluster if this many confirmed reads of the map lack it. */
const mapReadsMax = 10;

/**
 * The feeds of one watch, which follow its keys from shard to shard; see README.md.
 *
 * The cluster moves arcs one move at a time, and the watch passes the moves in the same order. It
 * has a feed for each shard that owned watched keys after the last move that it has passed.
 */
export class FeedSet {
  /** Set while the state is being sent. Shards without sent keys then need no feed. */
  observer: StateObserver | null = null;
  readonly #options: FeedSetOptions;
  readonly #feedOptions: ShardFeedOptions;
  readonly #feeds = new Map<ShardId, ShardFeed>();
  #passed = 0;
  /** The last map whose moves have all been passed. */
  #followed: KeyOwners | null = null;
  /** The feed of the next move's taker, until the position of its activation is known. */
  #joining: ShardFeed | null = null;
  /** The results of `WatchHub.awaitShard` for the shards with a feed. */
  readonly #awaited = new Map<ShardId, () => void>();
  /** The positions of a resumed watch in shards that have been deleted. */
  readonly #deleted = new Map<ShardId, WatchPosition>();
  #isClosed = false;

  constructor(options: FeedSetOptions) {
    const { access, wanted, wake, held } = options;
    this.#options = options;
    this.#feedOptions = { access, wanted, wake, held, barrier: (feed) => this.#barrierOf(feed) };
  }

  get all(): Iterable<ShardFeed> {
    return this.#feeds.values();
  }

  get(shard: ShardId): ShardFeed | undefined {
    return this.#feeds.get(shard);
  }

  /** Whether every change of a watched key is known to arrive. */
  get isServed(): boolean {
    const { access } = this.#options;
    return (
      [...this.all].every((feed) => feed.isServed) &&
      (!this.#lacksMove || access.isCurrent(metaShard))
    );
  }

  /** Checks the source of each feed. Returns a shard whose changes do not arrive, or null. */
  checkHealth(isCurrent: WatchReader["isCurrent"]): ShardId | null {
    let stalled = this.#joining?.checkHealth(isCurrent) === true ? this.#joining.shard : null;
    for (const feed of this.#feeds.values()) {
      stalled = feed.checkHealth(isCurrent) ? feed.shard : stalled;
    }
    return stalled ?? (!isCurrent(metaShard) && this.#lacksMove ? metaShard : null);
  }

  /** Whether keys have moved to a shard that the watch can only find in a newer map. */
  get #lacksMove(): boolean {
    const { lastMove } = this.#options.access.layout();
    return (
      this.#passed > lastMove || [...this.all].some(({ moves }) => lastMoveOf(moves) > lastMove)
    );
  }

  /** Returns the positions of all feeds. The meta shard stands for the last passed move. */
  positions(): Map<ShardId, WatchPosition> {
    const positions = new Map<ShardId, WatchPosition>();
    if (this.#passed > 0) {
      positions.set(metaShard, positionAt(this.#passed));
    }
    this.#feeds.forEach((feed, shard) => positions.set(shard, feed.position));
    return positions;
  }

  /** Returns the shards to which a map assigns watched keys, in ascending order. */
  ownersIn(layout: KeyOwners): readonly ShardId[] {
    const owners = exactKeysOf(this.#options.wanted.filter)?.map((key) => layout.shardOf(key));
    return owners === undefined ? layout.shards : [...new Set(owners)].sort((a, b) => a - b);
  }

  /** Returns whether the map has moves of a shard that the watch has not passed. */
  hasMoved(shard: ShardId, layout: KeyOwners): boolean {
    return (layout.lastMoves.get(shard) ?? Infinity) > this.#passed;
  }

  /** Adds the feed of a shard, whose moves up to the position must have been passed. */
  add(shard: ShardId, position: WatchPosition): void {
    const feed = this.#newFeed(shard);
    feed.seek(position);
    this.#feeds.set(shard, feed);
  }

  /** Begins after every write that was acknowledged before the call. */
  async beginNow(): Promise<void> {
    const { access } = this.#options;
    /** The last move of each shard at the position of its feed. It must be that of the map. */
    const sought = new Map<ShardId, number | null>();
    const seek = async (shard: ShardId): Promise<void> => {
      const feed = this.#feeds.get(shard) ?? this.#newFeed(shard);
      this.#feeds.set(shard, feed);
      if (sought.has(shard)) {
        await access.pause(shard);
      }
      sought.set(shard, (await feed.seekNow()) ? lastMoveOf(feed.moves) : null);
    };
    while (!this.#isClosed) {
      const layout = access.layout();
      const owners = new Set(this.ownersIn(layout));
      const open = [...owners].filter((shard) => sought.get(shard) !== layout.lastMoves.get(shard));
      if (open.length === 0) {
        for (const feed of this.#feeds.values()) {
          if (!owners.has(feed.shard)) {
            this.#remove(feed);
          }
        }
        this.#passed = layout.lastMove;
        return;
      }
      await Promise.all(open.map(seek));
    }
  }

  /** Begins after these positions. Resolves to false if they name a move of another cluster. */
  async beginAfter(positions: WatchPositions): Promise<boolean> {
    const { access } = this.#options;
    this.#passed = positions.get(metaShard)?.index ?? 0;
    for (let looks = 0; access.layout().lastMove < this.#passed;) {
      if (this.#isClosed || looks >= mapReadsMax) {
        return false;
      }
      looks += Number(await access.confirm(metaShard));
      await access.pause(metaShard);
    }
    const layout = access.layout();
    const owners = new Set(this.ownersIn(layout));
    for (const [shard, position] of positions) {
      if (!layout.lastMoves.has(shard)) {
        this.#deleted.set(shard, position);
      } else if (owners.has(shard) || this.hasMoved(shard, layout)) {
        this.add(shard, position);
      }
    }
    return true;
  }

  /** Returns the next changes of a feed, like `ShardFeed.take`. Send them before any other call. */
  take(feed: ShardFeed, reading: FeedReadOptions): ChangeChunk | "gone" | null {
    const before = feed.position.index;
    const chunk = feed.take(reading);
    const isAwaited = reading.isUrgent || lastMoveOf(feed.moves) > this.#passed;
    if (isAwaited && feed.position.index > before) {
      this.#options.wake();
    }
    return chunk;
  }

  /** Passes the moves of a map that the feeds have reached. Maps must not go back in time. */
  follow(layout: KeyOwners): FollowResult {
    while (this.#followed !== layout) {
      const next = this.#nextMove(layout);
      if (next === null) {
        const isWhole = this.ownersIn(layout).every((shard) => this.#feeds.has(shard));
        if (!isWhole && this.observer === null) {
          return "gone";
        }
        this.#passed = layout.lastMove;
        this.#followed = layout;
      } else {
        const passing = typeof next === "string" ? next : this.#pass(next, layout);
        if (passing !== "done") {
          return passing;
        }
      }
    }
    return "done";
  }

  close(): void {
    this.#isClosed = true;
    this.#awaited.forEach((leave) => leave());
    this.#joining?.close();
    this.#feeds.forEach((feed) => feed.close());
  }

  /**
   * Returns the first move of the map that concerns a feed and has not been passed, or null.
   * Removes the feeds whose shards have no watched keys any more.
   */
  #nextMove(layout: KeyOwners): WatchedMove | "waiting" | "gone" | null {
    let [first, isKnown]: [WatchedMove | null, boolean] = [null, true];
    for (const feed of this.#feeds.values()) {
      feed.learnMovesHere();
      const { moves, shard } = feed;
      if (!remembersSince(moves, this.#passed)) {
        return "gone";
      }
      const next = moves.find(({ id }) => id > this.#passed);
      const isCurrent = lastMoveOf(moves) >= (layout.lastMoves.get(shard) ?? Infinity);
      if ((isCurrent || lastMoveOf(moves) >= this.#passed) && this.#isUnneeded(feed, next)) {
        this.#remove(feed);
      } else if (next === undefined) {
        isKnown &&= isCurrent || !this.hasMoved(shard, layout);
      } else if (next.id <= layout.lastMove && (first === null || next.id < first.id)) {
        first = next;
      }
    }
    return isKnown ? first : "waiting";
  }

  #isUnneeded({ moves, position }: ShardFeed, next: WatchedMove | undefined): boolean {
    const isAhead = ({ id, isWatched, index }: WatchedMove): boolean =>
      id > this.#passed && isWatched && index <= position.index;
    return (next?.ownedBefore ?? moves.at(-1)?.ownedAfter) === false && !moves.some(isAhead);
  }

  #pass(move: WatchedMove, layout: KeyOwners): FollowResult {
    const [donor, taker] = [this.#feeds.get(move.from), this.#feeds.get(move.to)];
    const activated = taker?.moves.find(({ id }) => id === move.id)?.index ?? 0;
    if (donor === undefined && move.isWatched && this.observer === null && !this.#isSent(move)) {
      return "gone";
    }
    if (
      (donor !== undefined && !this.#isSent(move)) ||
      (taker !== undefined && taker.position.index < activated - 1)
    ) {
      return "waiting";
    }
    const joined = taker === undefined && move.isWatched ? this.#join(move, layout) : "done";
    if (joined === "done") {
      this.#passed = move.id;
      if (move.isWatched) {
        this.observer?.onMove(move);
      }
    }
    return joined;
  }

  /** Adds the feed of a move's taker, directly before its activation. */
  #join({ id, to }: WatchedMove, layout: KeyOwners): FollowResult {
    const feed = (this.#joining ??= this.#newFeed(to));
    feed.learnMovesHere();
    if (lastMoveOf(feed.moves) < id) {
      feed.askForMoves();
      return layout.lastMoves.has(to) ? "waiting" : "gone";
    }
    const activation = feed.moves.find((move) => move.id === id);
    // A taker that had watched keys before is missing only in the id of a watch of other keys.
    if (activation === undefined || (activation.ownedBefore && this.observer === null)) {
      return "gone";
    }
    feed.seek(positionAt(activation.index - 1));
    this.#feeds.set(to, feed);
    this.#joining = null;
    this.#options.onRegrouped();
    return "done";
  }

  /** Returns whether the changes of a move's donor have been sent up to its release. */
  #isSent({ from, released }: WatchedMove): boolean {
    const position = this.#feeds.get(from)?.position ?? this.#deleted.get(from);
    return position !== undefined && position.index >= released;
  }

  /**
   * Returns the last index that a feed may read. It stops before an activation until the donor's
   * changes have been sent. A shard without watched keys stops until the move is passed, because
   * its feed may be removed before that.
   */
  #barrierOf({ shard, moves, position }: ShardFeed): number {
    if (lastMoveOf(moves) <= this.#passed) {
      return Infinity;
    }
    const activation = moves.find(
      (move) =>
        move.id > this.#passed &&
        move.index > position.index &&
        move.to === shard &&
        move.isWatched &&
        !(move.ownedBefore && this.#isSent(move)),
    );
    return remembersSince(moves, this.#passed) ? (activation?.index ?? Infinity) - 1 : 0;
  }

  #remove(feed: ShardFeed): void {
    feed.close();
    this.#feeds.delete(feed.shard);
    this.#awaited.get(feed.shard)?.();
    this.#awaited.delete(feed.shard);
    this.observer?.onRemoved(feed.shard);
    this.#options.onRegrouped();
  }

  #newFeed(shard: ShardId): ShardFeed {
    if (!this.#isClosed && !this.#awaited.has(shard)) {
      this.#awaited.set(shard, this.#options.hub.awaitShard(shard));
    }
    return new ShardFeed(shard, this.#feedOptions);
  }
}
