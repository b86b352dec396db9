import { isError } from "../../cluster/diagnosis/connection.ts";
import { changedKey, idOf } from "../base/binary-keys.ts";
import { NotDoneError } from "../base/errors.ts";
import type { PrefixScope } from "../base/prefix-scope.ts";
import { isEdge } from "../base/runtime.ts";
import { now, sleep } from "../base/time.ts";
import { decodeUtf8, keyBytes, type Entry, type Key } from "../base/values.ts";
import { watch, type EntryMarks } from "../calls/keys/watch.ts";
import type { MirrorOptions } from "../calls/shared/options.ts";
import type { Caller } from "../connection/caller.ts";
import { callSafely, logError, type ConnectionState } from "../connection/connection-state.ts";
import { isTransient, warn } from "../connection/transient-errors.ts";
import { MirrorLoader } from "./mirror-loader.ts";

/** Interval of a mirror's timer in an edge runtime. Without it, the mirror has lost its request. */
const pulseMs = 1000;
const missedPulsesMax = 3;

/** A change that waits for the other ones of its log entry. `entry` is null after a deletion. */
interface Change {
  readonly shard: string;
  readonly key: Key;
  readonly entry: Entry | null;
}

/**
 * A copy of some keys in memory. The client applies every change to the copy as soon as it receives
 * the change, and those of one log entry together. Reads need no request to the cluster.
 */
export class Mirror implements AsyncDisposable, Iterable<Entry> {
  readonly #closing = new AbortController();
  readonly #options: MirrorOptions;
  #entries = new Map<string, Entry>();
  /** The state that arrives first, or after a reset. It replaces `#entries` when it is complete. */
  #arriving: Map<string, Entry> | null = new Map();
  #held: Change[] = [];
  #failure: Error | null = null;
  #following: Promise<void> = Promise.resolve();
  #hasContact = true;
  /** Whether the copy is complete, and the watch has not ended. */
  #isFollowing = false;
  #pulseAtMs = now();

  private constructor(options: MirrorOptions) {
    this.#options = options;
  }

  /** Resolves when the copy is complete. Applications call `Flotilla.mirror` instead. */
  static async open(caller: Caller, options: MirrorOptions, scope?: PrefixScope): Promise<Mirror> {
    const { signal } = options;
    const mirror = new Mirror(options);
    const close = (): void => mirror.#closing.abort();
    signal?.addEventListener("abort", close);
    if (signal?.aborted === true) {
      close();
    }
    void (isEdge && mirror.#pulse());
    await new Promise<void>((resolve, reject) => {
      let onFailure: (error: unknown) => void = reject;
      const onSynced = (): void => {
        onFailure = (error) => mirror.#report(error);
        resolve();
      };
      mirror.#following = mirror
        .#follow(caller, onSynced, scope)
        .catch((error: unknown) => {
          mirror.#failure = isError(error) ? error : new Error(String(error));
          onFailure(error);
        })
        .finally(() => {
          mirror.#isFollowing = false;
          close();
          signal?.removeEventListener("abort", close);
        });
    });
    return mirror;
  }

  /**
   * Whether the copy receives changes. While this is false, reads return the last known entries,
   * which may be outdated.
   */
  get isConnected(): boolean {
    return this.#hasContact && this.#isFollowing && this.#failure === null && !this.#isOrphaned;
  }

  /** Number of keys. */
  get size(): number {
    return this.#present().size;
  }

  /** Returns an entry, or null if there is no such key. */
  get(key: Key): Entry | null {
    return this.#present().get(idOf(key)) ?? null;
  }

  /** Iterates over all entries, in no particular order. */
  [Symbol.iterator](): Iterator<Entry> {
    return this.#present().values();
  }

  /** Stops following the changes. */
  async close(): Promise<void> {
    this.#closing.abort();
    // In an edge runtime, the watch may have vanished with its request.
    await (isEdge || this.#following);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Returns the entries. Throws if the watch has ended with an error, because the entries are then
   * no longer updated.
   */
  #present(): ReadonlyMap<string, Entry> {
    if (this.#failure !== null) {
      throw this.#failure;
    }
    if (this.#isOrphaned) {
      const message = "a mirror gets no changes after the end of its request; use get instead";
      throw new NotDoneError({ code: "closed", message });
    }
    return this.#entries;
  }

  /** Whether an edge runtime has dropped the timers and the connection of the mirror. */
  get #isOrphaned(): boolean {
    const isOpen = !this.#closing.signal.aborted;
    return isEdge && isOpen && now() - this.#pulseAtMs > missedPulsesMax * pulseMs;
  }

  async #pulse(): Promise<void> {
    while (!this.#closing.signal.aborted) {
      this.#pulseAtMs = now();
      await sleep(pulseMs, this.#closing.signal);
    }
  }

  async #follow(caller: Caller, onSynced: () => void, scope?: PrefixScope): Promise<void> {
    let isComplete = false;
    const { prefix, key, onConnection: listener } = this.#options;
    const what = {
      ...(prefix === undefined ? {} : { prefix }),
      ...(key === undefined ? {} : { key }),
    };
    const onConnection = (state: ConnectionState): unknown => {
      this.#hasContact = state.isConnected;
      if (listener === undefined && isComplete && !state.isConnected) {
        warn(`a mirror is not connected, and keeps trying: ${state.reason}`);
      }
      return listener?.(state);
    };
    const { signal } = this.#closing;
    const how = { initial: true, signal, onConnection, largeBytesMax: 0 };
    const loader = new MirrorLoader(caller, signal, this.#options.largeBytesMax);
    // A program that waits for the first copy must learn why there is none.
    const survives = (error: unknown): boolean =>
      (isComplete || listener !== undefined) && isTransient(caller, error);
    const marks: EntryMarks = new WeakMap();
    const events = watch(caller, { ...what, ...how }, listener !== undefined, survives, marks);
    for await (const event of events) {
      const { shard = "", hasMore = false } = marks.get(event) ?? {};
      if (event.type === "reset") {
        this.#arriving = new Map();
        this.#held = [];
        loader.reset();
        this.#isFollowing = false;
      } else if (event.type !== "synced") {
        const whole = await loader.entryAfter(event);
        if (whole !== undefined) {
          const changed = scope?.shortKey(changedKey(event)) ?? changedKey(event);
          this.#add({ shard, key: changed, entry: scope?.result(whole) ?? whole });
        }
      } else if (this.#arriving !== null) {
        this.#isFollowing = true;
        this.#replace(this.#arriving, isComplete);
        this.#arriving = null;
        isComplete = true;
        onSynced();
      }
      if (!hasMore && !signal.aborted && !caller.closing.aborted) {
        this.#applyHeld(shard);
      }
    }
    if (!isComplete) {
      throw new NotDoneError({
        code: "closed",
        message: "the mirror was closed before it was complete",
      });
    }
  }

  #onChange(key: Key, entry: Entry | null): void {
    const bytes = keyBytes(key);
    callSafely(
      () => this.#options.onChange?.(decodeUtf8(bytes), entry, bytes),
      (error) => this.#report(error),
    );
  }

  #report(error: unknown): void {
    callSafely(() => (this.#options.onError ?? logError)(error));
  }

  #add(change: Change): void {
    if (this.#arriving === null) {
      this.#held.push(change);
    } else {
      apply(change, this.#arriving);
    }
  }

  /** Applies the changes of a shard, and then reports them. Release 0.8.0 names no shard. */
  #applyHeld(shard: string): void {
    const isDue = (change: Change): boolean => shard === "" || change.shard === shard;
    const due = this.#held.filter(isDue);
    this.#held = this.#held.filter((change) => !isDue(change));
    due.forEach((change) => apply(change, this.#entries));
    due.forEach(({ key, entry }) => this.#onChange(key, entry));
  }

  /** Replaces all entries. If `reports` is true, reports the differences as changes. */
  #replace(next: ReadonlyMap<string, Entry>, reports: boolean): void {
    const before = this.#entries;
    this.#entries = new Map(next);
    if (!reports) {
      return;
    }
    for (const [id, entry] of before) {
      if (!next.has(id)) {
        this.#onChange(entry.keyBytes, null);
      }
    }
    for (const [id, entry] of next) {
      if (before.get(id)?.revision !== entry.revision) {
        this.#onChange(entry.keyBytes, entry);
      }
    }
  }
}

function apply({ key, entry }: Change, entries: Map<string, Entry>): void {
  if (entry === null) {
    entries.delete(idOf(key));
  } else {
    entries.set(idOf(key), entry);
  }
}
