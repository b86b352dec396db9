import { ServiceError } from "../../base/api/errors.ts";
import { pause, type Timer, type Timers } from "../../base/runtime/timers.ts";
import { HistoryCursor, type FeedWatcher } from "./cursor.ts";
import type { EventSource } from "./revisions.ts";
import { allKeys } from "./rights.ts";

interface NamespaceFeedOptions extends EventSource {
  readonly timers: Timers;
  /** Throws if the namespace has been deleted. */
  readonly checkExists: () => void;
}

/** Timeout of the long poll for the next revision. */
const pollMs = 500;
const retryMs = 100;
/** New watches of old revisions are delayed by this time, so that several can share one read. */
const gatherMs = 50;
/** Maximum number of such waits in a row, while further watches keep arriving. */
const gatherRoundsMax = 10;
/** A watch that is fewer revisions behind than this catches up at once, without that delay. */
const nearRevisions = 32;

/** Returns whether a read that has failed with this error can succeed later. */
function isTemporary(error: unknown): boolean {
  const codes = ["no_leader", "overloaded", "client_limit"];
  return error instanceof ServiceError && codes.includes(error.code);
}

/**
 * Reads a namespace's events once for all watches on this node. Those that are up to date share the
 * live cursor. The others share catch-up cursors, which merge and finally join the live one.
 */
export class NamespaceFeed {
  readonly #options: NamespaceFeedOptions;
  #live: HistoryCursor | null = null;
  /** The catch-up cursors, in round-robin order. */
  readonly #catchingUp = new Set<HistoryCursor>();
  /** The watchers that will be assigned a cursor before the next catch-up read. */
  readonly #waiting = new Set<FeedWatcher>();
  /** The watchers that wait until `#gatherTimer` fires. */
  readonly #gathering = new Set<FeedWatcher>();
  #gatherTimer: Timer | null = null;
  #isCatchingUp = false;
  /** The revision that a replica has reported last. */
  #head = 0;
  /** Callbacks that wait for a revision, and a lower bound of these revisions. */
  readonly #alarms = new Map<() => void, number>();
  #alarmMin = Infinity;

  constructor(options: NamespaceFeedOptions) {
    this.#options = options;
  }

  /** The revision up to which all watchers on the live cursor have received their events. */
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
    if (this.#gatherTimer === null) {
      this.#gather(1);
    }
  }

  #gather(round: number): void {
    const { size } = this.#gathering;
    this.#gatherTimer = this.#options.timers.after(gatherMs, () => {
      if (this.#gathering.size > size && round < gatherRoundsMax) {
        return this.#gather(round + 1);
      }
      this.#gatherTimer = null;
      this.#gathering.forEach((each) => this.resume(each));
      this.#gathering.clear();
    });
  }

  /** Resumes a watcher that had refused events because its client was slow. */
  resume(watcher: FeedWatcher): void {
    if (!this.#tryJoinLive(watcher, watcher.next)) {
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
  #tryJoinLive(watcher: FeedWatcher, next: number): boolean {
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
      void this.#runLive(this.#live);
    }
  }

  async #runLive(live: HistoryCursor): Promise<void> {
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
    for (let turn = 0; this.#catchingUp.size + this.#waiting.size > 0; turn++) {
      await this.#options.shard.pause();
      this.#placeWaiting();
      const sorted = this.#mergeCursors();
      const [cursor] = turn % 2 === 0 ? sorted : this.#catchingUp;
      if (cursor === undefined) {
        continue;
      }
      this.#catchingUp.delete(cursor);
      const until = sorted[sorted.indexOf(cursor) + 1]?.next ?? Infinity;
      if ((await this.#advance(cursor, until)) && cursor.next > this.#head) {
        this.#startLive(cursor.next);
      }
      for (const watcher of cursor.watchers) {
        if (!this.#tryJoinLive(watcher, cursor.next)) {
          this.#catchingUp.add(cursor);
          break;
        }
      }
    }
    this.#isCatchingUp = false;
  }

  /** A watcher joins an older cursor if that at most doubles the revisions that it waits for. */
  #placeWaiting(): void {
    const waiting = [...this.#waiting].sort((a, b) => a.next - b.next);
    const ahead = [...this.#catchingUp].sort((a, b) => b.next - a.next);
    let cursor: HistoryCursor | undefined;
    this.#waiting.clear();
    for (const watcher of waiting.filter((each) => !this.#tryJoinLive(each, each.next))) {
      const { next } = watcher;
      while ((ahead.at(-1)?.next ?? Infinity) <= next) {
        cursor = ahead.pop();
      }
      if (cursor === undefined || next - cursor.next > Math.max(nearRevisions, this.#head - next)) {
        cursor = new HistoryCursor(next, watcher);
        this.#catchingUp.add(cursor);
      }
      cursor.add(watcher);
    }
  }

  /**
   * Merges catch-up cursors at the same revision, drops empty ones, and returns the rest sorted.
   */
  #mergeCursors(): readonly HistoryCursor[] {
    const sorted = [...this.#catchingUp].sort(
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
        this.#catchingUp.delete(cursor);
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
