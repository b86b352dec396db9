import type { NodeId, Revision, ShardId } from "../../../cluster/types.ts";
import * as field from "../../../storage/codec/fields.ts";
import type { Timers } from "../../base/runtime/timers.ts";
import { formOf } from "../../routing/peer-calls.ts";
import type { WatchReader } from "./reader.ts";
import type { WatchHub } from "./hub.ts";

/** The place of a request in the queue of a lock. */
export interface LockPlace {
  readonly lock: Uint8Array;
  readonly owner: string;
  /** Revision of the command by which the request joined the queue. */
  readonly asked: Revision;
}

interface LockWakeupsOptions {
  readonly access: Pick<
    WatchReader,
    "shardOf" | "source" | "members" | "isReachable" | "ask" | "pause"
  >;
  readonly hub: WatchHub;
  readonly timers: Timers;
  /** Maximum number of polls from other nodes that wait at the same time. */
  readonly pollsMax: number;
}

/**
 * First byte of a poll that waits for a lock. A poll for changes starts with its version instead,
 * which is a smaller number.
 */
const pollMark = 0x4c;
const placeField = field.struct<LockPlace>({
  lock: field.bytes,
  owner: field.text,
  asked: field.revision,
});
const placeForm = formOf(field.versioned("a poll that waits for a lock", pollMark, placeField));
/** Time after which a poll is answered even if the lock has not passed to the request. */
const pollWaitMs = 10_000;
/** Additional time for the answer of another node to arrive. */
const pollGraceMs = 5000;

/**
 * Wakes requests that wait for a lock. A request wakes when a replica on this node applies the
 * entry that passes the lock to it. If this node has no replica of the shard, it polls a node that
 * has one. The cost does not depend on the length of the queue, because only the request that gets
 * the lock wakes. When a lock moves to another shard, all its requests wake once.
 */
export class LockWakeups {
  readonly #options: LockWakeupsOptions;
  readonly #polls = new Set<() => void>();
  /** For each request that waits on this node, a function that wakes it if its lock has moved. */
  readonly #moveChecks = new Set<() => void>();
  #next = 0;

  constructor(options: LockWakeupsOptions) {
    this.#options = options;
  }

  /** Number of waiting polls from other nodes. */
  get pollCount(): number {
    return this.#polls.size;
  }

  /**
   * Resolves when the request may have got the lock or lost its place in the queue, when the lock
   * has moved to another shard, after `waitMs`, or when the signal is aborted. The caller must then
   * ask the leader, because the result may be outdated.
   */
  async wait(place: LockPlace, waitMs: number, signal: AbortSignal): Promise<void> {
    const { access, timers } = this.#options;
    let isOver = waitMs <= 0 || signal.aborted;
    const over = Promise.withResolvers<void>();
    const end = (): void => {
      isOver = true;
      over.resolve();
    };
    const timer = timers.after(Math.max(1, waitMs), end);
    signal.addEventListener("abort", end, { once: true });
    const shard = access.shardOf(place.lock);
    const follow = (): void => {
      if (access.shardOf(place.lock) !== shard) {
        end();
      }
    };
    this.#moveChecks.add(follow);
    while (!isOver && !(await this.#hasPassed(shard, place, over.promise))) {
      // Repeat the check. The replica may have moved to another node, a snapshot may have
      // replaced its state, or it may have activated the lock.
    }
    this.#moveChecks.delete(follow);
    timer.cancel();
    signal.removeEventListener("abort", end);
  }

  /**
   * Answers a poll from another node when the lock has passed to the request, or after
   * `pollWaitMs`. Resolves to null if this node cannot serve the poll. Rejects with a CodecError if
   * the poll is malformed.
   */
  async answer(shard: ShardId, bytes: Uint8Array): Promise<Uint8Array | null> {
    const place = placeForm.decode(bytes);
    if (this.#options.access.source(shard) === null || this.#polls.size >= this.#options.pollsMax) {
      return null;
    }
    const stop = Promise.withResolvers<void>();
    this.#polls.add(stop.resolve);
    const hasPassed = await this.#hasComeHere(shard, place, stop.promise);
    this.#polls.delete(stop.resolve);
    return Uint8Array.of(hasPassed ? 1 : 0);
  }

  /** Handles a new cluster map. */
  refresh(): void {
    this.#moveChecks.forEach((follow) => follow());
  }

  /** Answers all waiting polls. */
  stop(): void {
    for (const stop of [...this.#polls]) {
      stop();
    }
  }

  /**
   * Resolves to true when the lock has passed to the request. Resolves to false after some seconds,
   * or when `over` resolves.
   */
  #hasPassed(shard: ShardId, place: LockPlace, over: Promise<void>): Promise<boolean> {
    const isHere = this.#options.access.source(shard) !== null;
    return isHere ? this.#hasComeHere(shard, place, over) : this.#hasComeThere(shard, place, over);
  }

  async #hasComeHere(shard: ShardId, place: LockPlace, over: Promise<void>): Promise<boolean> {
    const { access, hub, timers } = this.#options;
    const told = Promise.withResolvers<boolean>();
    const timer = timers.after(pollWaitMs, () => told.resolve(false));
    const leave = hub.awaitWakeup(shard, place.lock, place.owner, {
      onWakeup: () => told.resolve(true),
      onReplaced: (replaced) => replaced === shard && told.resolve(false),
    });
    const holder = access.source(shard)?.lockHolder(place.lock) ?? null;
    const isHolder = holder?.owner === place.owner && holder.token > place.asked;
    const hasPassed = isHolder || (await Promise.race([told.promise, over.then(() => false)]));
    leave();
    timer.cancel();
    return hasPassed;
  }

  async #hasComeThere(shard: ShardId, place: LockPlace, over: Promise<void>): Promise<boolean> {
    const { access } = this.#options;
    const to = this.#anyMember(shard);
    const answer =
      to === null
        ? Promise.resolve(null)
        : access.ask(to, shard, placeForm.encode(place), pollWaitMs + pollGraceMs);
    const answered = await Promise.race([answer, over.then(() => "over" as const)]);
    if (answered === null) {
      this.#next += 1;
      await Promise.race([access.pause(shard), over]);
    }
    return answered !== "over" && answered?.[0] === 1;
  }

  #anyMember(shard: ShardId): NodeId | null {
    const { access } = this.#options;
    const connected = access.members(shard).filter((member) => access.isReachable(member));
    return connected[this.#next % Math.max(1, connected.length)] ?? null;
  }
}

/** Returns whether a poll from another node waits for a lock. Other polls wait for changes. */
export function isWakeupPoll(poll: Uint8Array): boolean {
  return poll[0] === pollMark;
}
