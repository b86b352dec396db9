import type { HistoryPosition } from "../../../storage/namespace/requests.ts";
import { type HasKeyRange, RangeIndex } from "./range-index.ts";
import {
  type EventSource,
  readPage,
  readRevisions,
  RevisionEvents,
  type RevisionPart,
  type WantedEvents,
} from "./revisions.ts";

/** Events in a watcher's range. Of a large revision, it gets only the part that it must read. */
export type EventOffer = {
  /** The same for all watchers that get an offer from one read, and otherwise different. */
  readonly read: symbol;
  /** Whether the watcher is catching up. */
  readonly isLate: boolean;
} & (
  | { readonly revisions: RevisionEvents }
  | { readonly span: RevisionPart; readonly revision: number }
);

/** A watch, as the feed sees it. */
export interface FeedWatcher extends WantedEvents, HasKeyRange {
  /** The watcher needs no revision below this one, and none below that of its cursor. */
  next: number;
  cursor: HistoryCursor | null;
  /** Returns false if the watcher has no room. It is then removed, and can be added again. */
  take(offer: EventOffer): boolean;
  /** Called when the watcher has caught up. */
  arrive(): void;
  /** Called when the watcher's position was compacted or skipped. It must then leave. */
  expire(compacted: number, revision: number): void;
  /** Called when no events can be read any more. The watcher must leave. */
  fail(error: unknown): void;
}

/** One position in the history, which is read once for all watchers that are there. */
export class HistoryCursor {
  /** The first revision that the watchers have not got. */
  next: number;
  /** Whether `next` is a large revision that is partly read, so that a newcomer would miss keys. */
  isInside = false;
  readonly watchers = new Set<FeedWatcher>();
  readonly #index = new RangeIndex<FeedWatcher>();
  /** Covers all watchers so far. A read in progress does not cover those that join meanwhile. */
  #wanted: WantedEvents;

  constructor(next: number, wanted: WantedEvents) {
    this.next = next;
    this.#wanted = wanted;
  }

  /** Adds a watcher that needs no revision below `next`, and takes it from its last cursor. */
  add(watcher: FeedWatcher): void {
    watcher.cursor?.delete(watcher);
    watcher.cursor = this;
    this.watchers.add(watcher);
    this.#index.add(watcher);
    const { start, end, wantPrevious } = this.#wanted;
    const isLonger = end !== null && (!watcher.end || Buffer.compare(watcher.end, end) > 0);
    this.#wanted = {
      start: Buffer.compare(watcher.start, start) < 0 ? watcher.start : start,
      end: isLonger ? watcher.end : end,
      wantPrevious: wantPrevious || watcher.wantPrevious,
    };
  }

  /** Removes a watcher, which keeps its position. */
  delete(watcher: FeedWatcher): void {
    watcher.next = Math.max(watcher.next, this.next);
    watcher.cursor = null;
    this.watchers.delete(watcher);
    this.#index.delete(watcher);
  }

  /** Offers the next revisions below `until`. Resolves to the revision of the replica. */
  async advance(
    source: EventSource,
    { until, waitMs, isLate }: { until: number; waitMs: number; isLate: boolean },
  ): Promise<number> {
    const first = this.next;
    const revisions = await readRevisions(source, this.#wanted, [first, until], waitMs);
    if (revisions === null) {
      this.isInside = true;
      return this.#crossLarge(source, isLate).finally(() => (this.isInside = false));
    }
    if (revisions.oldest > first) {
      this.#skipSwept(revisions);
    } else {
      this.#endSkipped(revisions);
      const offer = { read: Symbol(), isLate, revisions };
      for (const watcher of this.#index.matching(revisions.sortedKeys)) {
        this.#offer(watcher, offer, revisions.next);
      }
      this.next = revisions.next;
    }
    return revisions.revision;
  }

  #offer(watcher: FeedWatcher, offer: EventOffer, next: number): void {
    // An earlier offer may have closed the stream of this watcher.
    if (watcher.cursor === this && watcher.next < next && !watcher.take(offer)) {
      this.delete(watcher);
    }
  }

  /** Looks at the keys of a large revision, and tells each watcher where its events are. */
  async #crossLarge(source: EventSource, isLate: boolean): Promise<number> {
    const wanted = { ...this.#wanted, wantPrevious: false };
    const spans = new Map<FeedWatcher, RevisionPart>();
    const first = this.next;
    const next = this.next + 1;
    for (let from: HistoryPosition = { revision: first, sub: 0 }; ; await source.shard.pause()) {
      const page = await readPage(source, wanted, from);
      const { revision, oldest, next: to } = page;
      if (oldest > first) {
        return revision;
      }
      const { sortedKeys } = new RevisionEvents(page, page.events, next);
      for (const watcher of this.#index.matching(sortedKeys)) {
        spans.set(watcher, { from: spans.get(watcher)?.from ?? from, to });
      }
      if (to.revision > first) {
        const common = { read: Symbol(), isLate, revision };
        spans.forEach((span, watcher) => this.#offer(watcher, { ...common, span }, next));
        this.next = next;
        return revision;
      }
      from = to;
    }
  }

  /**
   * Ends the watchers that go on after a skipped revision. Their clients have seen changes that
   * were lost with a copy of a data directory.
   */
  #endSkipped({ skips, revision }: RevisionEvents): void {
    for (const { first, end } of skips) {
      for (const watcher of this.watchers) {
        const next = Math.max(watcher.next, this.next);
        if (next > first && next < end) {
          watcher.expire(end, revision);
        }
      }
    }
  }

  /** Ends the watchers that need a swept revision, and moves on to the first of the others. */
  #skipSwept({ oldest, compacted, revision }: RevisionEvents): void {
    let next = revision + 1;
    for (const watcher of this.watchers) {
      if (watcher.next < oldest) {
        watcher.expire(compacted, revision);
      } else {
        next = Math.min(next, watcher.next);
      }
    }
    this.next = next;
  }
}
