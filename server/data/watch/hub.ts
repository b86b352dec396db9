import type { ShardId } from "../../../cluster/types.ts";
import type { ChangeEvent } from "../../../storage/commands/commands.ts";
import { latin1Of } from "../../../storage/disk/key-ranges.ts";
import { PrefixTree } from "../../../storage/disk/prefix-tree.ts";
import type { KeySelector, WatchFilter } from "../../base/api/service.ts";
import { nameOf, selectorsOf } from "./filter.ts";

/** The changes that one log entry made. */
export interface ShardChanges {
  readonly shard: ShardId;
  readonly index: number;
  readonly events: readonly ChangeEvent[];
}

/**
 * A subscriber to the changes of some keys. The hub calls it while a replica applies an entry, so
 * the methods must be fast and must not throw.
 */
export interface ChangeSink {
  /** Called at least once for each entry that changes watched keys, or the shard's arcs. */
  onChange(shard: ShardId, index: number): void;
  /**
   * Called when a snapshot has replaced the state of a replica. The hub did not report the changes
   * between `index` and the snapshot.
   */
  onReplaced(shard: ShardId, index: number): void;
}

/**
 * A request that waits for a lock. The hub calls it while a replica applies an entry, so the
 * methods must be fast and must not throw.
 */
export interface LockWaiter {
  onWakeup(): void;
  /**
   * Called when a snapshot has replaced the state of a replica, or when its arcs have changed. The
   * lock may have passed to the request without a call of `onWakeup`.
   */
  onReplaced(shard: ShardId): void;
}

/**
 * Reports changes to the watches on this node when a replica on this node applies them. Each watch
 * receives the changes in the order of the log. A replica that is rebuilt reports old ones again.
 * The cost of a change does not grow with the number of watches. The hub looks up the changed key
 * once among the watched keys, and once among the watched prefixes.
 */
export class WatchHub {
  readonly #listeners = new Set<(changes: ShardChanges) => void>();
  readonly #sinks = new Set<ChangeSink>();
  readonly #keys = new Map<string, Set<ChangeSink>>();
  readonly #prefixes = new PrefixTree<Set<ChangeSink>>();
  /** Requests that wait for a lock. The key combines shard, lock and owner. */
  readonly #waiters = new Map<string, Set<LockWaiter>>();
  /** Number of watches and waits that need the changes of each shard. No count is 0. */
  readonly #awaited = new Map<ShardId, number>();

  get sinkCount(): number {
    return this.#sinks.size;
  }

  /** Whether there are watches or requests that wait for a lock. */
  get isWatched(): boolean {
    return this.#sinks.size > 0 || this.#waiters.size > 0;
  }

  /** Returns whether a watch or a wait needs the next change of a shard. */
  isAwaited(shard: ShardId): boolean {
    return this.#awaited.has(shard);
  }

  /** Makes `isAwaited` true for a shard, until the first call of the returned function. */
  awaitShard(shard: ShardId): () => void {
    let isCounted = true;
    this.#countAwaited(shard, 1);
    return () => {
      if (isCounted) {
        isCounted = false;
        this.#countAwaited(shard, -1);
      }
    };
  }

  #countAwaited(shard: ShardId, change: number): void {
    const count = (this.#awaited.get(shard) ?? 0) + change;
    if (count === 0) {
      this.#awaited.delete(shard);
    } else {
      this.#awaited.set(shard, count);
    }
  }

  /** Adds a new subscriber. Returns the function that removes it. */
  add(filter: WatchFilter, sink: ChangeSink): () => void {
    this.#sinks.add(sink);
    const leaving = selectorsOf(filter).map((selector) => this.#select(selector, sink));
    return () => {
      if (this.#sinks.delete(sink)) {
        leaving.forEach((leave) => leave());
      }
    };
  }

  /** Calls `listener` with the changes of each log entry. Returns the function that removes it. */
  listen(listener: (changes: ShardChanges) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  publish(changes: ShardChanges): void {
    for (const listener of this.#listeners) {
      listener(changes);
    }
    const { shard, index, events } = changes;
    if (this.#sinks.size === 0) {
      return;
    }
    const affected = new Set<ReadonlySet<ChangeSink> | undefined>();
    for (const event of events) {
      const key = latin1Of(event.key);
      affected.add(this.#keys.get(key));
      this.#prefixes.forPrefixesOf(key, (sinks) => affected.add(sinks));
    }
    for (const sinks of affected) {
      sinks?.forEach((sink) => sink.onChange(shard, index));
    }
  }

  replaced(shard: ShardId, index: number): void {
    for (const sink of this.#sinks) {
      sink.onReplaced(shard, index);
    }
    this.#alertWaiters(shard);
  }

  /** Reports that the entry at `index` releases or activates arcs. */
  moved(shard: ShardId, index: number): void {
    for (const sink of this.#sinks) {
      sink.onChange(shard, index);
    }
    this.#alertWaiters(shard);
  }

  #alertWaiters(shard: ShardId): void {
    for (const waiter of [...this.#waiters.values()].flatMap((waiters) => [...waiters])) {
      waiter.onReplaced(shard);
    }
  }

  /** Registers a request that waits for a lock. Returns the function that removes it. */
  awaitWakeup(shard: ShardId, lock: Uint8Array, owner: string, waiter: LockWaiter): () => void {
    const place = placeOf(shard, lock, owner);
    const waiters = this.#waiters.get(place) ?? new Set();
    this.#waiters.set(place, waiters);
    waiters.add(waiter);
    const leaveShard = this.awaitShard(shard);
    return () => {
      leaveShard();
      waiters.delete(waiter);
      if (waiters.size === 0 && this.#waiters.get(place) === waiters) {
        this.#waiters.delete(place);
      }
    };
  }

  /**
   * Wakes the requests of an owner that wait for a lock, because the lock has passed to the owner
   * or the owner has lost its place in the queue.
   */
  wakeLockWaiter(shard: ShardId, lock: Uint8Array, owner: string): void {
    if (this.#waiters.size > 0) {
      this.#waiters.get(placeOf(shard, lock, owner))?.forEach((waiter) => waiter.onWakeup());
    }
  }

  #select(selector: KeySelector, sink: ChangeSink): () => void {
    const text = latin1Of(nameOf(selector));
    const byText = selector.type === "key" ? this.#keys : this.#prefixes;
    const sinks = byText.get(text) ?? new Set();
    byText.set(text, sinks);
    sinks.add(sink);
    return () => {
      sinks.delete(sink);
      if (sinks.size === 0) {
        byText.delete(text);
      }
    };
  }
}

function placeOf(shard: ShardId, lock: Uint8Array, owner: string): string {
  return `${shard} ${lock.length} ${latin1Of(lock)}${owner}`;
}
