import type { AnswerTo } from "../../../storage/namespace/messages.ts";
import {
  bytesOfVersion,
  type KeyRange,
  type NamespaceEvent,
} from "../../../storage/namespace/requests.ts";
import { textOf } from "../../../storage/disk/key-ranges.ts";
import { ServiceError } from "../../api/errors.ts";
import { ownContext, type RequestContext } from "../../api/service.ts";
import type { NamespaceShard } from "./namespace-shard.ts";
import { allKeys } from "./rights.ts";

/** The events of some whole revisions. */
export interface Revisions extends Omit<AnswerTo<"events">, "type" | "next"> {
  /** The first revision that follows. */
  readonly next: number;
  /** The key of each event, with one character per byte. */
  readonly keys: readonly string[];
  /** The same keys in their own order, so that a watch of other keys need not look at each. */
  readonly sortedKeys: readonly string[];
}

/** A watch that has got all earlier events. */
export interface Follower {
  /** Offers the next revisions. Returns false if the watch cannot take them now. */
  take(revisions: Revisions): boolean;
  /** Called when the feed has ended. The watch must then read by itself. */
  drop(): void;
}

/** Time that one read of events may take. */
export const eventsTimeoutMs = 5000;
/** Time for which a replica waits for the next revision. */
const pollMs = 500;
/** Size of one revision from which each watch reads it by itself, within its client's limit. */
const sharedBytesMax = 16 * 1024 * 1024;

/** Reads the events of a range from a revision on. Waits up to `waitMs` for that revision. */
export async function readRevisions(
  shard: NamespaceShard,
  wanted: KeyRange & { readonly next: number; readonly wantPrevious: boolean },
  waitMs: number,
  context: RequestContext,
): Promise<Revisions> {
  const { start, end, next: first, wantPrevious } = wanted;
  const events: NamespaceEvent[] = [];
  for (let from = { revision: first, sub: 0 }; ; await shard.pause()) {
    const query = { type: "events", start, end, from, wantPrevious } as const;
    const isFirst = from.revision === first && from.sub === 0;
    const freshness = isFirst && waitMs === 0 ? {} : { revisionMin: from.revision };
    const page = await shard.ask(query, { ...freshness, waitMs: isFirst ? waitMs : 0 }, context);
    const { revision, compacted, oldest, next } = page;
    const bytes = page.events.reduce((sum, { current, previous }) => {
      return sum + bytesOfVersion(current) + (previous === null ? 0 : bytesOfVersion(previous));
    }, 0);
    const refusal = context.hold(bytes);
    if (refusal !== null) {
      throw refusal;
    }
    events.push(...page.events);
    if (next.sub === 0 || next.revision > first || oldest > first) {
      const whole = events.filter(({ current }) => current.modRevision < next.revision);
      const keys = whole.map(({ current }) => textOf(current.key));
      const sortedKeys = keys.toSorted();
      return { revision, compacted, oldest, events: whole, keys, sortedKeys, next: next.revision };
    }
    from = next;
  }
}

/** Reads the new events of a namespace once, for all watches on this node that keep up. */
export class Feed {
  readonly #shard: NamespaceShard;
  readonly #clock: () => number;
  #followers = new Set<Follower>();
  #next = 0;

  constructor(shard: NamespaceShard, clock: () => number) {
    this.#shard = shard;
    this.#clock = clock;
  }

  /** Adds a watch that needs no revision below `next`. Returns false if the feed is past that. */
  join(follower: Follower, next: number): boolean {
    if (this.#followers.size === 0) {
      this.#next = next;
      this.#followers = new Set([follower]);
      void this.#run(this.#followers);
      return true;
    }
    if (next >= this.#next) {
      this.#followers.add(follower);
    }
    return next >= this.#next;
  }

  leave(follower: Follower): void {
    this.#followers.delete(follower);
  }

  async #run(followers: Set<Follower>): Promise<void> {
    for (await this.#shard.pause(); followers.size > 0; await this.#shard.pause()) {
      const first = this.#next;
      const revisions = await this.#read(first);
      if (followers.size === 0) {
        return;
      }
      if (revisions === null || revisions.oldest > first) {
        const dropped = [...followers];
        followers.clear();
        dropped.forEach((follower) => follower.drop());
        return;
      }
      this.#next = revisions.next;
      for (const follower of revisions.next > first ? [...followers] : []) {
        if (followers.has(follower) && !follower.take(revisions)) {
          followers.delete(follower);
          follower.drop();
        }
      }
    }
  }

  /** Resolves to null after any failure. Each watch then meets that failure by itself. */
  #read(next: number): Promise<Revisions | null> {
    let bytesLeft = sharedBytesMax;
    const hold = (bytes: number): ServiceError | null =>
      (bytesLeft -= bytes) >= 0 ? null : new ServiceError("overloaded", "a revision is too large");
    const context = ownContext(this.#clock() + eventsTimeoutMs, { hold });
    const wanted = { ...allKeys, next, wantPrevious: true };
    return readRevisions(this.#shard, wanted, pollMs, context).catch(() => null);
  }
}
