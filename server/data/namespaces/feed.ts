import { ServiceError } from "../../base/api/errors.ts";
import { pause, type Timer, type Timers } from "../../base/runtime/timers.ts";
import { HistoryCursor, type FeedWatcher } from "./cursor.ts";
import type { EventSource } from "./revisions.ts";
import { allKeys } from "./rights.ts";

/** The dependencies of a `NamespaceFeed`. */
export interface NamespaceFeedOptions extends EventSource {
  readonly timers: Timers;
  /** Throws if the namespace has been deleted. */
  readonly checkExists: () => void;
}

/** Time for which a replica waits for the next revision. */
const pollMs = 500;
/** Time after which a failed read is repeated. */
const retryMs = 100;
/** Time for which new watches of old revisions wait, so that several can share one read. */
const gatherMs = 50;
/** Maximum number of such waits in a row, while further watches keep arriving. */
const gatherRoundsMax = 10;
/** Number of revisions that are cheap enough to read for one watch. */
const nearRevisions = 32;

/** Returns whether a read that has failed with this error can succeed later. */
function isTemporary(error: unknown): boolean {
  const codes = ["no_leader", "overloaded", "client_limit"];
  return error instanceof ServiceError && codes.includes(error.code);
}

/**
 * Reads the events of a namespace for all watches on this node. Those that keep up share the live
 * cursor. The others share late cursors, which merge when they meet, and end in the live one.
 */
export class NamespaceFeed {
  readonly #options: NamespaceFeedOptions;
  #live: HistoryCursor | null = null;
  /** The cursors that are catching up, in the order in which they get their turn. */
  readonly #late = new Set<HistoryCursor>();
  /** The watchers that get a cursor before the next late read. */
  readonly #waiting = new Set<FeedWatcher>();
  /** The watchers that wait until `#gathered` fires. */
  readonly #gathering = new Set<FeedWatcher>();
  #gathered: Timer | null = null;
  #isCatchingUp = false;
  /** The revision that a replica has reported last. */
  #head = 0;
  /** The functions that wait for a revision, and a bound below all these revisions. */
  readonly #alarms = new Map<() => void, number>();
  #alarmMin = Infinity;

  constructor(options: NamespaceFeedOptions) {
    this.#options = options;
  }

  /** The revision up to which all watchers that have arrived have got their events. */
  get revision(): number {
    return (this.#live?.next ?? 1) - 1;
  }

  /** Adds a new watcher. `revision` is the present one. */
  add(watcher: FeedWatcher, revision: number): void {
    this.#head = revision;
    if (watcher.next > revision) {
      this.#startLive(revision + 1);
    }
    if (revision - watcher.next < nearRevisions) {
      return this.resume(watcher);
    }
    this.#gathering.add(watcher);
    if (this.#gathered === null) {
      this.#gather(1);
    }
  }

  #gather(round: number): void {
    const { size } = this.#gathering;
    this.#gathered = this.#options.timers.after(gatherMs, () => {
      if (this.#gathering.size > size && round < gatherRoundsMax) {
        return this.#gather(round + 1);
      }
      this.#gathered = null;
      this.#gathering.forEach((each) => this.resume(each));
      this.#gathering.clear();
    });
  }

  /** Adds a watcher again that has refused an offer. */
  resume(watcher: FeedWatcher): void {
    if (!this.#arrive(watcher, watcher.next)) {
      this.#waiting.add(watcher);
      if (!this.#isCatchingUp) {
        void this.#catchUp();
      }
    }
  }

  leave(watcher: FeedWatcher): void {
    watcher.cursor?.delete(watcher);
    this.#waiting.delete(watcher);
    this.#gathering.delete(watcher);
  }

  /** Calls `wake` once, when the live cursor has passed a revision. Null cancels that. */
  setAlarm(wake: () => void, revision: number | null): void {
    if (revision === null) {
      this.#alarms.delete(wake);
    } else {
      this.#alarms.set(wake, revision);
      this.#alarmMin = Math.min(this.#alarmMin, revision);
    }
  }

  /** Moves a watcher at this position to the live cursor, unless that cursor is past it. */
  #arrive(watcher: FeedWatcher, next: number): boolean {
    const live = this.#live;
    if (live === null || next < live.next + Number(live.isInside)) {
      return false;
    }
    live.add(watcher);
    watcher.arrive();
    return true;
  }

  #startLive(next: number): void {
    if (this.#live === null) {
      this.#live = new HistoryCursor(next, { ...allKeys, wantPrevious: true });
      void this.#follow(this.#live);
    }
  }

  async #follow(live: HistoryCursor): Promise<void> {
    const { shard } = this.#options;
    for (await shard.pause(); live.watchers.size > 0; await shard.pause()) {
      await this.#advance(live, Infinity);
      if (this.revision >= this.#alarmMin) {
        const alarms = [...this.#alarms];
        this.#alarms.clear();
        this.#alarmMin = Infinity;
        for (const [wake, at] of alarms) {
          if (at <= this.revision) {
            wake();
          } else {
            this.setAlarm(wake, at);
          }
        }
      }
    }
    this.#live = null;
  }

  /** Reads one page at a time. Every second turn goes to the oldest cursor, so that they merge. */
  async #catchUp(): Promise<void> {
    this.#isCatchingUp = true;
    for (let turn = 0; this.#late.size + this.#waiting.size > 0; turn++) {
      await this.#options.shard.pause();
      this.#placeWaiting();
      const sorted = this.#merged();
      const [cursor] = turn % 2 === 0 ? sorted : this.#late;
      if (cursor === undefined) {
        continue;
      }
      this.#late.delete(cursor);
      const until = sorted[sorted.indexOf(cursor) + 1]?.next ?? Infinity;
      if ((await this.#advance(cursor, until)) && cursor.next > this.#head) {
        this.#startLive(cursor.next);
      }
      for (const watcher of cursor.watchers) {
        if (!this.#arrive(watcher, cursor.next)) {
          this.#late.add(cursor);
          break;
        }
      }
    }
    this.#isCatchingUp = false;
  }

  /** A watcher joins an older cursor if that at most doubles the revisions that it waits for. */
  #placeWaiting(): void {
    const waiting = [...this.#waiting].sort((a, b) => a.next - b.next);
    const ahead = [...this.#late].sort((a, b) => b.next - a.next);
    let cursor: HistoryCursor | undefined;
    this.#waiting.clear();
    for (const watcher of waiting.filter((each) => !this.#arrive(each, each.next))) {
      const { next } = watcher;
      while ((ahead.at(-1)?.next ?? Infinity) <= next) {
        cursor = ahead.pop();
      }
      if (cursor === undefined || next - cursor.next > Math.max(nearRevisions, this.#head - next)) {
        cursor = new HistoryCursor(next, watcher);
        this.#late.add(cursor);
      }
      cursor.add(watcher);
    }
  }

  /** Leaves one late cursor at each position that has watchers. Returns them in order. */
  #merged(): readonly HistoryCursor[] {
    const sorted = [...this.#late].sort(
      (a, b) => a.next - b.next || b.watchers.size - a.watchers.size,
    );
    const kept: HistoryCursor[] = [];
    for (const cursor of sorted) {
      const last = kept.at(-1);
      if (last?.next === cursor.next) {
        cursor.watchers.forEach((watcher) => last.add(watcher));
      }
      if (cursor.watchers.size > 0) {
        kept.push(cursor);
      } else {
        this.#late.delete(cursor);
      }
    }
    return kept;
  }

  /** Resolves to false if the read has failed. */
  async #advance(cursor: HistoryCursor, until: number): Promise<boolean> {
    const isLate = cursor !== this.#live;
    try {
      const waitMs = isLate ? retryMs : pollMs;
      this.#head = await cursor.advance(this.#options, { until, waitMs, isLate });
      return true;
    } catch (error) {
      try {
        this.#options.checkExists();
        if (!isTemporary(error)) {
          throw error;
        }
        await pause(this.#options.timers, retryMs);
      } catch (lasting) {
        cursor.watchers.forEach((watcher) => watcher.fail(lasting));
      }
      return false;
    }
  }
}
