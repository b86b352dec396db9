import type { HistoryPosition } from "../../../storage/namespace/requests.ts";
import { type Bounded, RangeIndex } from "./range-index.ts";
import {
  type EventSource,
  readPage,
  readRevisions,
  Revisions,
  type RevisionPart,
  type WantedEvents,
} from "./revisions.ts";

/** Events of a follower's range. A follower reads its part of a large revision by itself. */
export type Offer = {
  /** The same for all followers that get an offer from one read, and otherwise different. */
  readonly read: symbol;
  /** Whether the follower is catching up. */
  readonly isLate: boolean;
} & (
  | { readonly revisions: Revisions }
  | { readonly span: RevisionPart; readonly revision: number }
);

/** A watch, as the feed sees it. */
export interface FeedReader extends WantedEvents, Bounded {
  /** The follower needs no revision below this one, and none below that of its cursor. */
  next: number;
  cursor: Cursor | null;
  /** Returns false if the follower has no room. It is then removed, and can be added again. */
  take(offer: Offer): boolean;
  /** Called when the follower has caught up. */
  arrive(): void;
  /** Called when a sweep has passed the follower, or its position was skipped. It must leave. */
  expire(compacted: number, revision: number): void;
  /** Called when no events can be read any more. The follower must leave. */
  fail(error: unknown): void;
}

/** One position in the history, which is read once for all followers that are there. */
export class Cursor {
  /** The first revision that the followers have not got. */
  next: number;
  /** Whether `next` is a large revision that is partly read, so that a newcomer would miss keys. */
  isInside = false;
  readonly followers = new Set<FeedReader>();
  readonly #index = new RangeIndex<FeedReader>();
  /** Covers all followers so far. A read in progress does not cover those that join meanwhile. */
  #wanted: WantedEvents;

  constructor(next: number, wanted: WantedEvents) {
    this.next = next;
    this.#wanted = wanted;
  }

  /** Adds a follower that needs no revision below `next`, and takes it from its last cursor. */
  add(follower: FeedReader): void {
    follower.cursor?.delete(follower);
    follower.cursor = this;
    this.followers.add(follower);
    this.#index.add(follower);
    const { start, end, wantPrevious } = this.#wanted;
    const isLonger = end !== null && (!follower.end || Buffer.compare(follower.end, end) > 0);
    this.#wanted = {
      start: Buffer.compare(follower.start, start) < 0 ? follower.start : start,
      end: isLonger ? follower.end : end,
      wantPrevious: wantPrevious || follower.wantPrevious,
    };
  }

  /** Removes a follower, which keeps its position. */
  delete(follower: FeedReader): void {
    follower.next = Math.max(follower.next, this.next);
    follower.cursor = null;
    this.followers.delete(follower);
    this.#index.delete(follower);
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
      for (const follower of this.#index.matching(revisions.sortedKeys)) {
        this.#offer(follower, offer, revisions.next);
      }
      this.next = revisions.next;
    }
    return revisions.revision;
  }

  #offer(follower: FeedReader, offer: Offer, next: number): void {
    // An earlier offer may have closed the stream of this follower.
    if (follower.cursor === this && follower.next < next && !follower.take(offer)) {
      this.delete(follower);
    }
  }

  /** Looks at the keys of a large revision, and tells each follower where its events are. */
  async #crossLarge(source: EventSource, isLate: boolean): Promise<number> {
    const wanted = { ...this.#wanted, wantPrevious: false };
    const spans = new Map<FeedReader, RevisionPart>();
    const first = this.next;
    const next = this.next + 1;
    for (let from: HistoryPosition = { revision: first, sub: 0 }; ; await source.shard.pause()) {
      const page = await readPage(source, wanted, from);
      const { revision, oldest, next: to } = page;
      if (oldest > first) {
        return revision;
      }
      const { sortedKeys } = new Revisions(page, page.events, next);
      for (const follower of this.#index.matching(sortedKeys)) {
        spans.set(follower, { from: spans.get(follower)?.from ?? from, to });
      }
      if (to.revision > first) {
        const common = { read: Symbol(), isLate, revision };
        spans.forEach((span, follower) => this.#offer(follower, { ...common, span }, next));
        this.next = next;
        return revision;
      }
      from = to;
    }
  }

  /**
   * Ends the followers that go on after a skipped revision. Their clients have seen changes that
   * were lost with a copy of a data directory.
   */
  #endSkipped({ skips, revision }: Revisions): void {
    for (const { first, end } of skips) {
      for (const follower of this.followers) {
        const next = Math.max(follower.next, this.next);
        if (next > first && next < end) {
          follower.expire(end, revision);
        }
      }
    }
  }

  /** Ends the followers that need a swept revision, and moves on to the first of the others. */
  #skipSwept({ oldest, compacted, revision }: Revisions): void {
    let next = revision + 1;
    for (const follower of this.followers) {
      if (follower.next < oldest) {
        follower.expire(compacted, revision);
      } else {
        next = Math.min(next, follower.next);
      }
    }
    this.next = next;
  }
}
