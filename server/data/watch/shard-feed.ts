import type { NodeId, ShardId } from "../../../cluster/types.ts";
import { unlessMalformed } from "../../../storage/codec/wire-codec.ts";
import type { HeldPart, WatchPosition } from "../../base/api/service.ts";
import type { WatchReader } from "./reader.ts";
import {
  type ChangeChunk,
  type ChangeSource,
  chunkBytes,
  chunkUpTo,
  knows,
  readChanges,
  uncountedBytesMax,
  type WantedChanges,
} from "./changes.ts";
import { decodeAnswer, encodePoll, type WatchAnswer } from "./codec.ts";
import { lastMoveOf, movesOf, type ShardMoves } from "./moves.ts";
import { firstPosition, indexNeeded, positionAt } from "./positions.ts";

/** The parts that all feeds of a watch share. */
export interface ShardFeedOptions {
  readonly wanted: WantedChanges;
  readonly access: WatchReader;
  /** Called when the next call of `take` may return something new. */
  readonly wake: () => void;
  /** Returns the counter of the memory for changes from other nodes. */
  readonly held: (shard: ShardId) => HeldPart;
  /** Returns the last index that the feed may read now, given its `moves`. */
  readonly barrier: (feed: ShardFeed) => number;
}

/** The way in which a feed is read. */
export interface FeedReadOptions {
  /**
   * Whether the caller knows that the position of the shard has advanced. Other nodes then answer
   * at once instead of waiting for a change.
   */
  readonly isUrgent: boolean;
  /** The last index to read. */
  readonly until: number;
}

/** Maximum size of the changes that one poll returns, and of a page of the initial state. */
export const chunkBytesMax = 256 * 1024;
/**
 * Maximum size in bytes of the changes that one read from the replica on this node returns. Such a
 * read needs no network, so it can be small.
 */
const ownChunkBytesMax = 32 * 1024;
/** Time after which another node answers a poll even without a change. */
const pollWaitMs = 10_000;
/** Additional time for the answer of another node to arrive. */
const pollGraceMs = 5000;
/** The options of a watch that waits for future changes. */
export const tail: FeedReadOptions = { isUrgent: false, until: Infinity };
/**
 * If the reachable replicas no longer have the changes, the feed waits for the unreachable nodes
 * for this number of pauses of 100 ms.
 */
const unreachablePausesMax = 10;
/** Time in which a feed tries all other replicas once, while the one here is cut off. */
const roundMs = 1000;
const noMoves: ShardMoves = [];

/**
 * The changes of one shard for one watch, starting at a position. The feed reads them in chunks
 * from the history of a replica, on this node or on another one. It buffers at most one chunk, so a
 * slow reader needs no more memory.
 *
 * Once the feed has read all changes of the replica on this node, it is `current`. It then does
 * nothing until the hub reports a matching change. While the feed is `current`, its position is the
 * last entry that the replica has applied.
 */
export class ShardFeed {
  readonly shard: ShardId;
  readonly #options: ShardFeedOptions;
  #position: WatchPosition = firstPosition;
  /** The replica on this node if the feed has read all its matching changes, otherwise null. */
  #current: ChangeSource | null = null;
  #fetched: ChangeChunk | null = null;
  /** Counts a fetched chunk until the reader asks for the next one. Null if none is counted. */
  #held: HeldPart | null = null;
  /** Size of the chunk for which the client had no room. The next poll reserves it first. */
  #refusedBytes = 0;
  #moves = noMoves;
  /** The task that runs in the background, or null. `waits` if it is a long poll. */
  #task: { readonly waits: boolean } | null = null;
  #isGone = false;
  #isClosed = false;
  /** Counter that selects the node for the next poll. */
  #next = 0;
  /** The result of the last attempt to get changes: from the replica `here`, or from another. */
  #contact: "unknown" | "here" | "served" | "failing" = "unknown";
  /** The latest poll, until it has ended. */
  #poll: { readonly to: NodeId; readonly abandon: () => void } | null = null;

  constructor(shard: ShardId, options: ShardFeedOptions) {
    this.shard = shard;
    this.#options = options;
  }

  /** The position up to which all matching changes were read. */
  get position(): WatchPosition {
    return this.#current === null ? this.#position : positionAt(this.#current.position);
  }

  /** The shard's arc moves. They include those of every chunk that `take` has returned. */
  get moves(): ShardMoves {
    return this.#moves;
  }

  /** Whether the feed is known to read from a replica that gets new changes. */
  get isServed(): boolean {
    return this.#contact === "here" || this.#contact === "served";
  }

  /**
   * Switches away from a replica that no longer gets changes, here or on another node. Returns
   * whether the feed has found no working replica. Call this periodically.
   */
  checkHealth(isCurrent: WatchReader["isCurrent"]): boolean {
    if (this.#current !== null && !isCurrent(this.shard)) {
      this.#leave(this.position);
      this.#contact = "unknown";
      this.#options.wake();
    }
    if (this.#poll !== null && !this.#options.access.isReachable(this.#poll.to)) {
      this.#poll.abandon();
    }
    return this.#contact === "failing" || (this.#poll !== null && this.#contact !== "served");
  }

  /** Updates `moves` from the replica on this node, if there is one. */
  learnMovesHere(source = this.#options.access.source(this.shard)): void {
    if (source !== null && source.ownership.lastMove > lastMoveOf(this.#moves)) {
      this.#moves = movesOf(this.shard, source.ownership, this.#options.wanted.filter);
    }
  }

  /** Updates `moves` in the background from another node, if this node has no replica. */
  askForMoves(): void {
    const { access } = this.#options;
    if (access.source(this.shard) === null) {
      this.#inBackground(async () => {
        const known = this.#moves;
        await this.#askAnyone(null, 0);
        if (this.#moves === known) {
          await access.pause(this.shard);
        }
      });
    }
  }

  /** Whether `take` may search the changes of the replica on this node, which takes time. */
  get readsHere(): boolean {
    return this.#current === null && this.#options.access.source(this.shard) !== null;
  }

  /** Continues reading at another position. */
  seek(position: WatchPosition): void {
    this.#leave(position);
    this.#isGone = false;
    this.dropChunk();
  }

  /** Stops counting the last fetched chunk. If it was not taken, it is fetched again later. */
  dropChunk(): void {
    this.#fetched = null;
    this.#held?.release();
    this.#held = null;
  }

  /**
   * Continues reading at the current position of the shard. This position includes every write that
   * was acknowledged before the call, unless this node is a reader that is cut off. Resolves to
   * false if no replica has confirmed a position.
   */
  async seekNow(): Promise<boolean> {
    const { access } = this.#options;
    this.#moves = noMoves;
    const source = access.source(this.shard);
    if (
      source !== null &&
      ((access.isCurrent(this.shard) && (await access.confirm(this.shard))) ||
        access.standsAlone?.(this.shard) === true)
    ) {
      this.#contact = "unknown";
      this.learnMovesHere(source);
      this.seek(positionAt(source.position));
      return true;
    }
    const answer = await this.#askAnyone(null, 0);
    if (answer?.type === "changes") {
      this.seek(answer.chunk.position);
    }
    return answer?.type === "changes";
  }

  /**
   * Returns the next changes. Returns null if there are none yet, and `gone` if no replica has them
   * any more. The position may advance in any case.
   */
  take({ isUrgent, until }: FeedReadOptions): ChangeChunk | "gone" | null {
    if (isUrgent && this.#task?.waits === true) {
      // Abandon the long poll. Its answer is ignored, because the position is another object.
      this.#position = { ...this.#position };
      this.#task = null;
    }
    if (this.#fetched === null && this.#task === null) {
      this.dropChunk();
    }
    if (this.#current !== null) {
      return null;
    }
    if (this.#isGone) {
      return "gone";
    }
    const source = this.#options.access.source(this.shard);
    this.learnMovesHere(source);
    const last = Math.min(until, this.#options.barrier(this));
    if (this.#position.index >= last) {
      this.dropChunk();
      return null;
    }
    if (source !== null && this.#mayReadHere(source)) {
      return this.#takeHere(source, last);
    }
    const fetched = this.#fetched && chunkUpTo(this.#fetched, last);
    if (fetched !== null) {
      this.#fetched = null;
      this.#position = fetched.position;
      if (fetched.changes.length > 0 || isUrgent || fetched.position.index >= last) {
        return fetched;
      }
    }
    this.#inBackground(
      () =>
        isUrgent || this.#hold(this.#refusedBytes)
          ? this.#fetch(isUrgent ? 0 : pollWaitMs)
          : this.#options.access.pause(this.shard),
      !isUrgent,
    );
    return null;
  }

  /** Handles a matching change or an arc move that the hub has reported. */
  noticed(index: number): void {
    this.#continueAfter(index - 1);
    this.#options.wake();
  }

  /**
   * Handles a snapshot that has replaced the state of the replica on this node. The hub did not
   * report the changes between `index` and the snapshot.
   */
  replaced(index: number): void {
    this.#continueAfter(index);
    this.#options.wake();
  }

  /**
   * Makes a current feed read again after `index`. It never goes back, because a replica that is
   * rebuilt or replaced reports entries that the feed has already read.
   */
  #continueAfter(index: number): void {
    if (this.#current !== null) {
      this.#leave(index > this.#position.index ? positionAt(index) : this.#position);
    }
  }

  /** Handles a new cluster map. If the local replica is gone, the feed continues from another. */
  refresh(): void {
    if (this.#current !== null && this.#options.access.source(this.shard) !== this.#current) {
      this.#leave(this.position);
      this.#options.wake();
    }
  }

  close(): void {
    this.#isClosed = true;
    this.dropChunk();
  }

  #leave(position: WatchPosition): void {
    this.#position = position;
    this.#current = null;
  }

  /** Returns whether the replica on this node has the next changes, or will get them. */
  #mayReadHere(source: ChangeSource): boolean {
    const { access, wanted } = this.#options;
    return (
      knows(source, this.#position, wanted) &&
      (this.#position.index < source.position || access.isCurrent(this.shard))
    );
  }

  #takeHere(source: ChangeSource, last: number): ChangeChunk | null {
    const isCurrent = this.#options.access.isCurrent(this.shard);
    if (isCurrent) {
      this.#contact = "here";
      this.#next = 0;
      this.#poll?.abandon();
      this.#poll = null;
    }
    if (indexNeeded(this.#position) > source.position) {
      this.#inBackground(() => this.#catchUp());
      return null;
    }
    const { wanted } = this.#options;
    const read = readChanges(source, this.#position, wanted, ownChunkBytesMax);
    if (read === null) {
      // A previous value is damaged here, so the next call asks other replicas.
      this.#options.wake();
      return null;
    }
    const chunk = chunkUpTo(read, last);
    this.dropChunk();
    this.#position = chunk.position;
    if (chunk.position.index === source.position && isCurrent) {
      this.#current = source;
    } else {
      this.#options.wake();
    }
    return chunk.changes.length > 0 ? chunk : null;
  }

  /**
   * Runs a task, unless another task is running. Wakes the reader when the task has ended. The task
   * must not throw: an exception ends the process.
   */
  #inBackground(work: () => Promise<void>, waits = false): void {
    if (this.#task !== null || this.#isClosed) {
      return;
    }
    const task = { waits };
    this.#task = task;
    void work().then(() => {
      this.#task = this.#task === task ? null : this.#task;
      this.#options.wake();
    });
  }

  /** Waits until the local replica, which may lag after a restart, is at the feed's position. */
  async #catchUp(): Promise<void> {
    const { access } = this.#options;
    const position = this.#position;
    if (!(await access.confirm(this.shard))) {
      await access.pause(this.shard);
      return;
    }
    const source = access.source(this.shard);
    if (source !== null && position === this.#position) {
      // A position exists only after its entry was committed. If the replica has all committed
      // entries but not this entry, the position does not belong to this cluster.
      this.#isGone = indexNeeded(position) > source.position;
    }
  }

  /**
   * Polls the other nodes with a replica, one after the other, until one of them returns changes.
   * The changes are gone if no replica has them.
   */
  async #fetch(waitMs: number): Promise<void> {
    const { access } = this.#options;
    const after = this.#position;
    const gone = new Set<NodeId>();
    for (let pauses = 0; !this.#isClosed && this.#position === after; pauses++) {
      const source = access.source(this.shard);
      if (source !== null && this.#mayReadHere(source)) {
        this.#contact = this.#contact === "failing" ? "unknown" : this.#contact;
        return;
      }
      // A replica that is only cut off continues when it is back, so nothing is gone.
      const isCutOff = source !== null && knows(source, after, this.#options.wanted);
      const unasked = access.members(this.shard).filter((member) => !gone.has(member));
      const isOver = pauses >= unreachablePausesMax;
      if (!isCutOff && (unasked.length === 0 || (isOver && (await this.#isGoneHere(gone.size))))) {
        this.#isGone = this.#position === after;
        return;
      }
      // The silence of a long poll means "no change" only after an answer.
      const isProbe = waitMs > 0 && this.#contact !== "served";
      const answer = await this.#askAnyone(after, isProbe ? 0 : waitMs, unasked);
      if (answer?.type === "changes") {
        const { changes, position } = answer.chunk;
        // Without progress, the polled node may be behind or busy, so the next poll asks another.
        // But a feed stays with a node that it has just found, since the others may be cut off.
        const hasProgress =
          changes.length > 0 || position.index > after.index || answer.moves !== undefined;
        this.#next += hasProgress || isProbe ? 0 : 1;
        if (waitMs === 0 && !hasProgress) {
          await access.pause(this.shard);
        }
        if (this.#position === after && !this.#isClosed) {
          this.#keep(answer.chunk, waitMs === 0);
        }
        return;
      }
      if (answer?.type === "gone") {
        gone.add(answer.from);
      } else {
        await access.pause(this.shard, isCutOff ? roundMs / (unasked.length || 1) : undefined);
      }
    }
  }

  /**
   * Keeps a chunk for the reader if the client has room for it. An urgent reader gets the chunk
   * even without room, because it cannot release its page until it has the chunk.
   */
  #keep(chunk: ChangeChunk, isUrgent: boolean): void {
    const bytes = chunkBytes(chunk);
    const isKept = this.#hold(bytes) || isUrgent;
    this.#fetched = isKept ? chunk : null;
    this.#refusedBytes = isKept ? 0 : bytes;
  }

  /** Counts `bytes` instead of the previous chunk. Returns false if the client has no room. */
  #hold(bytes: number): boolean {
    this.dropChunk();
    this.#held = bytes > uncountedBytesMax ? this.#options.held(this.shard) : null;
    return (this.#held?.hold(bytes) ?? null) === null;
  }

  /**
   * Returns whether the changes count as gone although some nodes could not be asked. This is the
   * case if another node no longer has the changes, or if the replica on this node is up to date
   * and does not have them.
   */
  async #isGoneHere(othersGone: number): Promise<boolean> {
    const { access } = this.#options;
    return (
      othersGone > 0 || (access.source(this.shard) !== null && (await access.confirm(this.shard)))
    );
  }

  /** Polls one connected member. Resolves to null if there is none, or if it did not answer. */
  async #askAnyone(
    after: WatchPosition | null,
    waitMs: number,
    members = this.#options.access.members(this.shard),
  ): Promise<(WatchAnswer & { readonly from: NodeId }) | null> {
    const { shard } = this;
    const { access, wanted } = this.#options;
    const connected = members.filter((member) => access.isReachable(member));
    const to = connected[this.#next % Math.max(1, connected.length)];
    if (to === undefined) {
      this.#contact = "failing";
      return null;
    }
    const known = this.#moves.length > 0 && { lastMove: lastMoveOf(this.#moves) };
    const poll = encodePoll({ ...wanted, after, bytesMax: chunkBytesMax, waitMs, ...known });
    const { promise, resolve, reject } = Promise.withResolvers<Uint8Array | null>();
    const own = (this.#poll = { to, abandon: () => resolve(null) });
    access.ask(to, shard, poll, waitMs + pollGraceMs).then(resolve, reject);
    const answer = await promise;
    const decoded = answer === null ? null : unlessMalformed(() => decodeAnswer(answer));
    if (this.#poll === own) {
      this.#poll = null;
      this.#contact = decoded?.type === "changes" ? "served" : "failing";
      this.#next += decoded === null ? 1 : 0;
    }
    if (decoded === null) {
      return null;
    }
    const moves = (decoded.type === "changes" && decoded.moves) || [];
    this.#moves = lastMoveOf(moves) > lastMoveOf(this.#moves) ? moves : this.#moves;
    return { ...decoded, from: to };
  }
}
